//! Clusters: bootstrap, JOIN, reads and writes on every node, and member failures.

use kvd::resp::Reply;
use kvd_tests::{
    Client, Node, QUICK_TIMEOUTS, assert_equal_replicas, assert_error, cluster, cluster_with, join,
    leader, rounds, shared, until,
};

#[test]
fn three_members_serve_reads_and_writes_on_every_node() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb", "redb", "redb"]);
    for (n, node) in nodes.iter().enumerate() {
        let key = format!("key{n}");
        assert_eq!(node.client().call(&["SET", &key, "value"]), Reply::Ok);
        // Linearizable by default: no node may miss an acknowledged write.
        for other in &nodes {
            assert_eq!(other.client().call(&["GET", &key]), Reply::bulk("value"));
        }
    }
    assert_equal_replicas(&nodes);
}

#[test]
fn join_is_idempotent_and_refuses_a_node_with_data() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb", "redb"]);
    let again = nodes[1].raft_addr();
    assert_eq!(
        nodes[1].client().call(&["JOIN", "node1", &again]),
        Reply::Ok
    );
    let mut full = Node::new(temp.path(), "full", "redb");
    full.start();
    assert_eq!(full.client().call(&["SET", "own", "data"]), Reply::Ok);
    assert_error(
        nodes[0].client().call(&["JOIN", "full", &full.raft_addr()]),
        "holds data of its own",
    );
    assert_eq!(full.client().call(&["GET", "own"]), Reply::bulk("data"));
    assert_eq!(nodes[0].client().call(&["SET", "still", "here"]), Reply::Ok);
}

#[test]
fn acknowledged_writes_survive_a_leader_kill() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with(temp.path(), &["redb", "redb", "redb"], &[QUICK_TIMEOUTS]);
    let mut client = nodes[0].client();
    for n in 0..100 {
        let key = format!("key{n}");
        assert_eq!(client.call(&["SET", &key, "value"]), Reply::Ok);
    }
    let first = leader(&nodes);
    nodes[first].kill();
    let second = leader(&nodes);
    assert_ne!(first, second);
    let survivor = nodes.iter().position(|node| node.pid().is_some()).unwrap();
    let mut client = nodes[survivor].client();
    assert_eq!(client.call(&["SET", "after", "the loss"]), Reply::Ok);
    for n in 0..100 {
        assert_eq!(
            client.call(&["GET", &format!("key{n}")]),
            Reply::bulk("value")
        );
    }
    nodes[first].start();
    assert_equal_replicas(&nodes);
}

#[test]
fn wait_counts_the_other_members_that_have_the_write() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster(temp.path(), &["redb", "sled", "memory"]);
    let first = leader(&nodes);
    // On the leader, and on a follower, which forwards it.
    for node in [first, (first + 1) % 3] {
        let mut client = nodes[node].client();
        assert_eq!(client.call(&["SET", "a", "1"]), Reply::Ok);
        assert_eq!(client.call(&["WAIT", "2", "20000"]), Reply::Int(2));
    }
    nodes[(first + 2) % 3].kill();
    for node in [first, (first + 1) % 3] {
        let mut client = nodes[node].client();
        assert_eq!(client.call(&["SET", "a", "2"]), Reply::Ok);
        assert_eq!(client.call(&["WAIT", "1", "0"]), Reply::Int(1));
        assert_eq!(client.call(&["WAIT", "2", "100"]), Reply::Int(1));
    }
}

/// The members' health as `client` sees it, one line each.
fn member_lines(client: &mut Client) -> Vec<String> {
    match client.call(&["CLUSTER", "NODES"]) {
        Reply::Bulk(text) => String::from_utf8_lossy(&text)
            .lines()
            .map(str::to_owned)
            .collect(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn every_member_reports_a_dead_member_as_failed() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with(temp.path(), &["redb", "redb", "redb"], &[QUICK_TIMEOUTS]);
    let first = leader(&nodes);
    let (gone, other) = ((first + 1) % 3, (first + 2) % 3);
    let (_, port) = { nodes[gone].addr() }
        .rsplit_once(':')
        .map(|(h, p)| (h.to_owned(), p.to_owned()))
        .unwrap();
    let slots = |client: &mut Client| format!("{:?}", client.call(&["CLUSTER", "SLOTS"]));
    // A follower hears of a new member's health a moment after its JOIN.
    until("the member is listed", || {
        slots(&mut nodes[other].client()).contains(&port)
    });
    nodes[gone].kill();
    for node in [first, other] {
        let mut client = nodes[node].client();
        until("the member is shown as failed", || {
            let lines = member_lines(&mut client);
            let failed =
                |line: &&String| line.contains("slave,fail") && line.contains(" disconnected");
            let failed: Vec<&String> = lines.iter().filter(failed).collect();
            failed.len() == 1 && failed[0].contains(&format!(":{port}@"))
        });
        // Clients that read from replicas are not sent to the dead member.
        let slots = slots(&mut client);
        assert!(!slots.contains(&port), "{slots}");
    }
    assert_eq!(nodes[first].info("connected_slaves").as_deref(), Some("1"));
}

#[test]
fn a_node_without_a_quorum_reports_no_leader() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with(temp.path(), &["redb", "redb", "redb"], &[QUICK_TIMEOUTS]);
    let first = leader(&nodes);
    let (gone, left) = ((first + 1) % 3, (first + 2) % 3);
    nodes[left].keep_clients_when_cut_off();
    let mut client = nodes[left].client();
    // The client now counts as cluster-aware and is redirected to the leader.
    assert_eq!(member_lines(&mut client).len(), 3);
    let moved = client.call(&["SET", "a", "1"]);
    assert_eq!(moved.error_prefix(), Some("MOVED"));
    nodes[gone].kill();
    nodes[first].kill();
    until("the leader is shown as down", || {
        nodes[left].info("master_link_status").as_deref() == Some("down")
    });
    let Reply::Bulk(info) = client.call(&["CLUSTER", "INFO"]) else {
        panic!("INFO is text");
    };
    assert!(info.starts_with(b"cluster_enabled:1\r\ncluster_state:fail"));
    for request in [&["SET", "a", "2"][..], &["GET", "a"], &["CLUSTER", "SLOTS"]] {
        let down = client.call(request);
        assert_eq!(
            down.error_prefix(),
            Some("CLUSTERDOWN"),
            "{request:?}: {down:?}"
        );
    }
}

#[test]
fn reads_and_writes_continue_after_a_leadership_transfer() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb", "redb", "redb"]);
    let mut client = nodes[0].client();
    let leads = |n: usize| nodes[n].info("raft_role").as_deref() == Some("leader");
    for (n, node) in nodes.iter().enumerate() {
        // Any node forwards the command.
        let asked = &nodes[(n + 1) % 3];
        let name = format!("node{n}");
        assert_eq!(
            asked.client().call(&["RAFT.TRANSFER_LEADER", &name]),
            Reply::Ok
        );
        assert!(leads(n));
        assert_eq!(client.call(&["SET", "a", &name]), Reply::Ok);
        assert_eq!(node.client().call(&["GET", "a"]), Reply::bulk(name));
    }
    assert_eq!(nodes[1].client().call(&["CLUSTER", "FAILOVER"]), Reply::Ok);
    assert!(leads(1));
    assert_eq!(
        nodes[1].client().call(&["CLUSTER", "FAILOVER"]),
        Reply::error("ERR You should send CLUSTER FAILOVER to a replica")
    );
    assert_eq!(client.call(&["RAFT.TRANSFER_LEADER"]), Reply::Ok);
    assert!(!leads(1));
    assert_eq!(
        client.call(&["RAFT.TRANSFER_LEADER", "nobody"]),
        Reply::error("ERR invalid target node id")
    );
    let Reply::Array(links) = client.call(&["CLUSTER", "LINKS"]) else {
        panic!("links are a list");
    };
    assert_eq!(links.len(), 2);
}

#[test]
fn redisraft_commands_add_and_remove_members() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster(temp.path(), &["redb", "redb"]);
    let mut third = Node::new(temp.path(), "node2", "redb");
    third.start();
    nodes.push(third);
    let mut client = nodes[0].client();
    let added = client.call(&["RAFT.NODE", "ADD", "0", &nodes[2].raft_addr()]);
    let Reply::Array(fields) = added else {
        panic!("{added:?}");
    };
    let id = nodes[2].info("raft_node_id").unwrap();
    // The other two members can commit the change before the new one has it.
    until("the new member knows that it votes", || {
        nodes[2].info("raft_is_voting").as_deref() == Some("yes")
    });
    for (field, value) in [
        ("raft_state", "up"),
        ("raft_num_nodes", "3"),
        ("raft_num_voting_nodes", "3"),
        ("raft_leader_id", &nodes[0].info("raft_node_id").unwrap()),
    ] {
        assert_eq!(nodes[2].info(field).as_deref(), Some(value), "{field}");
    }
    assert_eq!(fields[0], Reply::bulk(id.clone()));
    assert_eq!(
        fields[1],
        Reply::bulk(nodes[0].info("raft_cluster_id").unwrap())
    );
    assert_eq!(client.call(&["SET", "a", "1"]), Reply::Ok);
    assert_eq!(nodes[2].client().call(&["GET", "a"]), Reply::bulk("1"));
    assert_eq!(client.call(&["RAFT.NODE", "REMOVE", &id]), Reply::Ok);
    assert_eq!(
        client.call(&["RAFT.NODE", "REMOVE", &id]),
        Reply::error("ERR node id does not exist")
    );
    assert!(nodes[2].client().call(&["GET", "a"]).is_error());
}

#[test]
fn redisraft_commands_bootstrap_and_join_a_cluster() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = ["node0", "node1"]
        .map(|name| Node::new(temp.path(), name, "redb").with(&["--no-bootstrap", QUICK_TIMEOUTS]));
    for node in &mut nodes {
        node.start();
    }
    let founded = nodes[0].client().call(&["RAFT.CLUSTER", "INIT"]);
    let cluster = nodes[0].info("raft_cluster_id").unwrap();
    assert_eq!(founded, Reply::simple(format!("OK {cluster}")));
    assert_eq!(nodes[0].client().call(&["SET", "a", "1"]), Reply::Ok);
    let addr = nodes[0].raft_addr();
    let enter = ["RAFT.CLUSTER", "JOIN", &addr];
    assert_eq!(nodes[1].client().call(&enter), Reply::Ok);
    assert_eq!(nodes[1].client().call(&["GET", "a"]), Reply::bulk("1"));
    assert_eq!(nodes[0].info_number("raft_num_voting_nodes"), 2);
    // They remain members, even after a restart.
    nodes[0].kill();
    nodes[0].start();
    for node in &nodes {
        for command in [&["RAFT.CLUSTER", "INIT"][..], &enter] {
            assert_eq!(
                node.client().call(command),
                Reply::error("ERR Already cluster member")
            );
        }
    }
    assert_eq!(nodes[0].client().call(&["GET", "a"]), Reply::bulk("1"));
}

#[test]
fn local_reads_need_no_leader_unless_staleness_is_limited() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = ["node0", "node1", "node2"]
        .map(|name| Node::new(temp.path(), name, "redb").with(&[QUICK_TIMEOUTS]));
    nodes[2] =
        Node::new(temp.path(), "node2", "redb").with(&["--max-staleness", "1000", QUICK_TIMEOUTS]);
    join(&mut nodes);
    assert_eq!(nodes[0].client().call(&["SET", "a", "1"]), Reply::Ok);
    let mut local: Vec<_> = nodes.iter().map(Node::client).collect();
    for client in &mut local {
        assert_eq!(client.call(&["READONLY"]), Reply::Ok);
        until("the write arrives", || {
            client.call(&["GET", "a"]) == Reply::bulk("1")
        });
    }
    // Node 1 has no staleness limit and node 2 has one. Neither has a quorum.
    nodes[0].kill();
    nodes[1].pause();
    until("node 2 is too stale to serve reads", || {
        local[2].call(&["GET", "a"]).error_prefix() == Some("MASTERDOWN")
    });
    nodes[1].resume();
    until("there is a leader again", || {
        local[2].call(&["GET", "a"]) == Reply::bulk("1")
    });
    nodes[2].kill();
    until("node 1 has no leader", || {
        nodes[1].info("raft_leader").as_deref() == Some("")
    });
    assert!(nodes[1].client().call(&["GET", "a"]).is_error());
    assert_eq!(local[1].call(&["GET", "a"]), Reply::bulk("1"));
}

#[test]
fn a_retry_with_a_token_applies_once_across_a_failover() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with(temp.path(), &["redb", "memory", "sled"], &[QUICK_TIMEOUTS]);
    let mut client = nodes[1].client();
    let Reply::Bulk(token) = client.call(&["ONCE.TOKEN"]) else {
        panic!("a token is issued");
    };
    let token = String::from_utf8(token.to_vec()).unwrap();
    let once = |node: &Node, sequence: &str, by: &str| {
        node.client()
            .call(&["ONCE", &token, sequence, "INCRBY", "counter", by])
    };
    // A client that loses its connection before the reply retries its command.
    client
        .send(&["ONCE", &token, "1", "INCRBY", "counter", "5"])
        .unwrap();
    drop(client);
    assert_eq!(once(&nodes[2], "1", "5"), Reply::Int(5));
    let first = leader(&nodes);
    nodes[first].kill();
    let survivor = &nodes[(first + 1) % 3];
    assert_eq!(once(survivor, "1", "5"), Reply::Int(5));
    assert_eq!(once(survivor, "2", "1"), Reply::Int(6));
    nodes[first].start();
    assert_eq!(once(&nodes[first], "2", "1"), Reply::Int(6));
    assert_eq!(
        nodes[first].client().call(&["GET", "counter"]),
        Reply::bulk("6")
    );
    assert_equal_replicas(&nodes);
}

#[test]
fn a_learner_serves_reads_and_does_not_count_for_quorum() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with(temp.path(), &["redb", "redb"], &[QUICK_TIMEOUTS]);
    nodes.push(Node::new(temp.path(), "replica", "redb").with(&[QUICK_TIMEOUTS]));
    nodes[2].start();
    let addr = nodes[2].raft_addr();
    let mut client = nodes[1].client();
    let join = ["JOIN", "replica", &addr, "NONVOTER"];
    assert_eq!(client.call(&join), Reply::Ok);
    assert_eq!(client.call(&join), Reply::Ok);
    assert_eq!(client.call(&["SET", "a", "1"]), Reply::Ok);
    assert_eq!(nodes[2].client().call(&["GET", "a"]), Reply::bulk("1"));
    assert_eq!(nodes[2].client().call(&["SET", "a", "2"]), Reply::Ok);
    assert_eq!(nodes[2].info("raft_role").as_deref(), Some("learner"));
    assert_eq!(
        client.call(&["RAFT.TRANSFER_LEADER", "replica"]),
        Reply::error("ERR invalid target node id")
    );
    nodes[2].kill();
    nodes[2].start();
    assert_eq!(nodes[2].client().call(&["GET", "a"]), Reply::bulk("2"));
    // As a voter, it forms a majority of three with one other member.
    assert_eq!(client.call(&["JOIN", "replica", &addr]), Reply::Ok);
    assert_error(client.call(&join), "is a voter already");
    nodes[0].kill();
    assert_eq!(nodes[2].client().call(&["SET", "a", "3"]), Reply::Ok);
}

#[test]
fn the_join_flag_adds_a_node_without_a_command() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let first = Node::new(temp.path(), "node0", "redb");
    let addr = first.raft_addr();
    let mut second = Node::new(temp.path(), "node1", "redb").with(&["--join", &addr]);
    // Start it before the node that it will join.
    second.start();
    match second.client().call(&["GET", "a"]) {
        Reply::Error(text) => assert!(text.starts_with("NOCLUSTER"), "{text}"),
        other => panic!("{other:?}"),
    }
    let mut nodes = [first, second];
    nodes[0].start();
    until("the node is added", || {
        nodes[0].info("raft_members").as_deref() == Some("2")
    });
    until("it serves", || {
        nodes[1].client().call(&["SET", "a", "1"]) == Reply::Ok
    });
    // Later starts change nothing.
    nodes[1].kill();
    nodes[1].start();
    assert_eq!(nodes[1].client().call(&["GET", "a"]), Reply::bulk("1"));
    assert_eq!(nodes[0].info("raft_members").as_deref(), Some("2"));
}

#[test]
fn a_cluster_bootstraps_from_its_initial_members() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes: Vec<Node> = ["c", "a", "b"]
        .iter()
        .map(|name| Node::new(temp.path(), name, "redb"))
        .collect();
    let list: Vec<String> = ["c", "a", "b"]
        .iter()
        .zip(&nodes)
        .map(|(name, node)| format!("{name}={}", node.raft_addr()))
        .collect();
    let list = list.join(",");
    nodes = nodes
        .into_iter()
        .map(|node| node.with(&["--initial-members", &list]))
        .collect();
    for node in &mut nodes {
        node.start();
    }
    for node in &nodes {
        until("all are members", || {
            node.info("raft_members").as_deref() == Some("3")
        });
    }
    let cluster = nodes[0].info("raft_cluster_id");
    assert!(
        nodes
            .iter()
            .all(|node| node.info("raft_cluster_id") == cluster)
    );
    assert_eq!(nodes[0].client().call(&["SET", "a", "1"]), Reply::Ok);
    assert_equal_replicas(&nodes);
}

#[test]
fn a_member_can_restart_at_new_addresses() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with(temp.path(), &["redb", "redb", "redb"], &[QUICK_TIMEOUTS]);
    for n in [2, 0] {
        // A follower, and the leader.
        let moved = Node::new(temp.path(), &format!("node{n}"), "redb").with(&[QUICK_TIMEOUTS]);
        nodes[n].kill();
        (nodes[n].port, nodes[n].raft_port) = (moved.port, moved.raft_port);
        nodes[n].start();
        let raft = format!("raft={}", nodes[n].raft_addr());
        let client = format!("client={}", nodes[n].addr());
        for node in &nodes {
            until("all members know the new address", || {
                (0..3).any(|m| {
                    node.info(&format!("raft_member{m}"))
                        .is_some_and(|line| line.contains(&raft) && line.contains(&client))
                })
            });
        }
        assert_eq!(nodes[n].client().call(&["SET", "a", "1"]), Reply::Ok);
    }
    assert_equal_replicas(&nodes);
    // They form a majority at their new addresses.
    nodes[1].kill();
    assert_eq!(nodes[0].client().call(&["SET", "a", "2"]), Reply::Ok);
    assert_eq!(nodes[2].client().call(&["GET", "a"]), Reply::bulk("2"));
}

#[test]
fn members_reconnect_after_most_or_all_change_address() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with(temp.path(), &["redb", "redb", "redb"], &[QUICK_TIMEOUTS]);
    for moving in [&[0, 1][..], &[0, 1, 2]] {
        assert!(!nodes[0].client().call(&["INCR", "a"]).is_error());
        for node in &mut nodes {
            node.kill();
        }
        for n in moving {
            let moved = Node::new(temp.path(), &format!("node{n}"), "redb").with(&[QUICK_TIMEOUTS]);
            (nodes[*n].port, nodes[*n].raft_port) = (moved.port, moved.raft_port);
        }
        // If all addresses changed, the members need a hint that they can all reach.
        let hint = nodes[0].raft_addr();
        for node in &mut nodes {
            let all = moving.len() == 3;
            node.set_env("KVD_JOIN", all.then_some(&*hint));
            node.spawn();
        }
        until("every node knows the leader", || {
            nodes.iter().all(|node| {
                let master = node.info("raft_leader");
                master.is_some_and(|leader| !leader.is_empty())
            })
        });
        let written = nodes[2].client().call(&["INCR", "a"]);
        assert!(matches!(written, Reply::Int(_)), "{written:?}");
        for node in &nodes {
            until("all members know all addresses", || {
                nodes.iter().all(|moved| {
                    let raft = format!("raft={}", moved.raft_addr());
                    (0..3).any(|m| {
                        let line = node.info(&format!("raft_member{m}"));
                        line.is_some_and(|line| line.contains(&raft))
                    })
                })
            });
        }
        assert_equal_replicas(&nodes);
    }
    assert_eq!(nodes[1].client().call(&["GET", "a"]), Reply::bulk("4"));
}

/// A leader that trusted a lease would serve a stale read: a voter that it counted on has
/// restarted, forgotten the lease, and elected another leader.
#[test]
fn a_paused_leader_serves_no_stale_read_after_a_voter_restart() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with(temp.path(), &["redb", "redb", "redb"], &[QUICK_TIMEOUTS]);
    for round in 0..rounds(1, 10) {
        let (before, after) = (format!("before{round}"), format!("after{round}"));
        let paused = leader(&nodes);
        let (voter, other) = ((paused + 1) % 3, (paused + 2) % 3);
        let mut reader = nodes[paused].client();
        assert_eq!(reader.call(&["SET", "a", &before]), Reply::Ok);
        nodes[paused].pause();
        nodes[voter].kill();
        nodes[voter].start();
        let mut writer = nodes[other].client();
        until("another leader takes the write", || {
            writer.call(&["SET", "a", &after]) == Reply::Ok
        });
        // The read waits in the socket, so it is the first thing that the old leader sees on
        // resuming.
        reader.send(&["GET", "a"]).unwrap();
        nodes[paused].resume();
        assert_eq!(reader.receive().unwrap(), Reply::bulk(after));
        assert_equal_replicas(&nodes);
    }
}

#[test]
fn the_address_in_join_overrides_the_members_own() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut first = Node::new(temp.path(), "node0", "redb");
    first.start();
    let mut second = Node::new(temp.path(), "node1", "redb");
    let announced = format!("127.0.0.2:{}", second.raft_port);
    second = second.with(&["--announce-raft-addr", &announced]);
    second.start();
    let addr = second.raft_addr();
    assert_eq!(first.client().call(&["JOIN", "node1", &addr]), Reply::Ok);
    second.kill();
    second.start();
    assert_eq!(second.client().call(&["SET", "a", "1"]), Reply::Ok);
    let line = (0..2)
        .filter_map(|n| first.info(&format!("raft_member{n}")))
        .find(|line| line.contains("name=node1"))
        .unwrap();
    assert!(line.contains(&format!("raft={addr}")), "{line}");
    // A single-node cluster takes its addresses from its flags at each start.
    let other = Node::new(temp.path(), "other", "redb");
    let mut alone = Node::new(temp.path(), "alone", "redb");
    alone.start();
    alone.kill();
    alone.port = other.port;
    alone.start();
    until("the new address is announced", || {
        alone
            .info("raft_member0")
            .is_some_and(|line| line.contains(&format!("client={}", alone.addr())))
    });
}

#[test]
fn info_reports_each_phase_of_a_write() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb", "sled", "memory"]);
    let first = leader(&nodes);
    let phase = |node: &Node, phase: &str| {
        let text = node.info(&format!("raft_phase_{phase}")).unwrap();
        let field = |name: &str| {
            let mut fields = text.split(',').map(|field| field.split_once('=').unwrap());
            let found = fields.find(|(field, _)| *field == name).unwrap();
            found.1.parse::<f64>().unwrap()
        };
        let [average, p50, p99, longest] = ["avg_us", "p50_us", "p99_us", "max_us"].map(field);
        assert!(average <= longest && p50 <= p99, "{phase}: {text}");
        field("count")
    };
    let phases = ["queue", "append", "fsync", "quorum", "apply", "engine"];
    let before = phases.map(|name| phase(&nodes[first], name));
    let mut client = nodes[first].client();
    for n in 0..50 {
        assert_eq!(client.call(&["SET", "a", &n.to_string()]), Reply::Ok);
    }
    for (name, before) in phases.into_iter().zip(before) {
        // The engine receives applied changes later, in batches.
        if name == "engine" {
            until("the engine has it", || phase(&nodes[first], name) > before);
            continue;
        }
        let since = phase(&nodes[first], name) - before;
        assert!(since >= 50.0, "{name}: {since}");
    }
    // A follower reports the replication phases too.
    let follower = &nodes[(first + 1) % 3];
    for name in ["fsync", "quorum", "apply", "engine"] {
        until(name, || phase(follower, name) > 0.0);
    }
}

/// A sole voter reads without contacting peers. That must end before a second voter could commit
/// anything, and resumes when the last other voter is removed.
#[test]
fn only_a_sole_voter_reads_without_a_quorum_check() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes =
        vec![Node::new(temp.path(), "node0", "memory").with(&["--hold", "1000", QUICK_TIMEOUTS])];
    nodes.push(Node::new(temp.path(), "node1", "memory").with(&[QUICK_TIMEOUTS]));
    for node in &mut nodes {
        node.start();
    }
    let mut client = nodes[0].client();
    assert_eq!(client.call(&["SET", "key", "value"]), Reply::Ok);
    assert_eq!(client.call(&["GET", "key"]), Reply::bulk("value"));
    let again = nodes[1].raft_addr();
    assert_eq!(client.call(&["JOIN", "node1", &again]), Reply::Ok);
    assert_eq!(client.call(&["GET", "key"]), Reply::bulk("value"));
    nodes[1].pause();
    match client.call(&["GET", "key"]) {
        Reply::Error(text) => assert!(text.starts_with("CLUSTERDOWN"), "{text}"),
        other => panic!("a leader without a majority answered {other:?}"),
    }
    nodes[1].resume();
    until("reads work again", || {
        nodes[0].client().call(&["GET", "key"]) == Reply::bulk("value")
    });
    let mut client = nodes[0].client();
    assert_eq!(client.call(&["LEAVE", "node1"]), Reply::Ok);
    nodes[1].kill();
    assert_eq!(client.call(&["SET", "key", "other"]), Reply::Ok);
    assert_eq!(client.call(&["GET", "key"]), Reply::bulk("other"));
}

/// The tests that pause a member rely on it answering nothing afterwards.
#[test]
fn a_paused_node_has_no_running_thread() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "memory");
    node.start();
    let threads = format!("/proc/{}/task", node.pid().unwrap());
    for _ in 0..50 {
        node.pause();
        for thread in std::fs::read_dir(&threads).unwrap() {
            let status = std::fs::read_to_string(thread.unwrap().path().join("status"));
            // An idle worker may have exited just before the signal.
            let is_running =
                |status: &String| status.contains("State:\tR") || status.contains("State:\tS");
            assert!(!status.as_ref().is_ok_and(is_running), "{status:?}");
        }
        node.resume();
    }
}
