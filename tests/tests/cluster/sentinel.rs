//! Sentinel discovery through a failover and the loss of the quorum.

use kvd::resp::Reply;
use kvd_tests::{Client, Node, QUICK_TIMEOUTS, cluster, cluster_with, join, leader, shared, until};

use crate::dialogue::{Dialogue as _, shown};

fn master_addr(node: &Node, name: &str) -> Reply {
    node.client()
        .call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", name])
}

fn addr_of(node: &Node) -> Reply {
    Reply::Array(vec![
        Reply::bulk("127.0.0.1"),
        Reply::bulk(node.port.to_string()),
    ])
}

fn switch_event(from: &str, to: &str) -> Reply {
    let text = format!("mymaster {from} {to}").replace(':', " ");
    Reply::Array(
        ["message", "+switch-master", &text]
            .map(Reply::bulk_from)
            .into(),
    )
}

/// The sorted flags of the instances that a query lists.
fn flags(node: &Node, query: &[&str]) -> Vec<String> {
    let mut client = node.client();
    client.call(&["HELLO", "3"]);
    let Reply::Array(instances) = client.call(&[&["SENTINEL"], query].concat()) else {
        panic!("{query:?} is not a list");
    };
    let mut flags = Vec::new();
    for instance in instances {
        if let Reply::Map(fields) = instance
            && let Some((_, Reply::Bulk(value))) = fields
                .iter()
                .find(|(name, _)| *name == Reply::bulk("flags"))
        {
            flags.push(String::from_utf8_lossy(value).into_owned());
        }
    }
    flags.sort();
    flags
}

#[test]
fn every_node_names_the_leader_and_announces_its_successor() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with(temp.path(), &["memory"; 3], &[QUICK_TIMEOUTS]);
    for node in &nodes {
        until("the node describes a healthy cluster", || {
            master_addr(node, "mymaster") == addr_of(&nodes[leader(&nodes)])
                && flags(node, &["MASTERS"]) == ["master"]
                && flags(node, &["REPLICAS", "mymaster"]) == ["slave"; 2]
                && flags(node, &["SENTINELS", "mymaster"]) == ["sentinel"; 2]
        });
    }

    let mut old = nodes.remove(leader(&nodes));
    let mut subscribers: Vec<_> = nodes.iter().map(Node::client).collect();
    for subscriber in &mut subscribers {
        subscriber.call(&["SUBSCRIBE", "+switch-master"]);
    }
    old.kill();
    let event = |new: &Node| switch_event(&old.addr(), &new.addr());
    for subscriber in &mut subscribers {
        let message = subscriber.receive().unwrap();
        assert!(nodes.iter().any(|new| event(new) == message), "{message:?}");
    }
    until("the old leader is listed as down", || {
        flags(&nodes[0], &["SLAVES", "mymaster"]) == ["s_down,slave,disconnected", "slave"]
    });

    nodes[1].kill();
    until("no master is named", || {
        master_addr(&nodes[0], "mymaster") == Reply::NullArray
    });
    until("the master is listed as down", || {
        flags(&nodes[0], &["MASTERS"]) == ["s_down,o_down,master,disconnected"]
    });
}

#[test]
fn the_master_name_is_configurable() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node", "memory")
        .with(&["--sentinel-name=jobs", "--cluster-enabled=no"]);
    node.start();
    until("the node names itself", || {
        master_addr(&node, "jobs") == addr_of(&node)
    });
    assert_eq!(master_addr(&node, "mymaster"), Reply::NullArray);
    let mut client = node.client();
    assert_eq!(
        client.call(&["SENTINEL", "MASTER", "mymaster"]),
        Reply::error("ERR No such master with that name")
    );
    assert!(!client.call(&["SENTINEL", "CKQUORUM", "jobs"]).is_error());
    assert_eq!(
        client
            .call(&["SENTINEL", "FAILOVER", "jobs"])
            .error_prefix(),
        Some("NOGOODSLAVE")
    );
}

#[test]
fn tls_clients_are_told_tls_ports() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes =
        ["node0", "node1"].map(|name| Node::new(temp.path(), name, "memory").with_tls());
    join(&mut nodes);
    let first = leader(&nodes);
    let (old, new) = (&nodes[first], &nodes[1 - first]);
    let mut views = [
        (
            Client::connect(&old.addr()).unwrap(),
            old.addr(),
            new.addr(),
        ),
        (old.tls_client(), old.tls_addr(), new.tls_addr()),
    ];
    for (client, from, _) in &mut views {
        let addr = Reply::Array(from.split(':').map(Reply::bulk_from).collect());
        assert_eq!(
            client.call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"]),
            addr
        );
        client.call(&["SUBSCRIBE", "+switch-master"]);
    }
    assert_eq!(
        old.client().call(&["SENTINEL", "FAILOVER", "mymaster"]),
        Reply::Ok
    );
    for (client, from, to) in &mut views {
        assert_eq!(client.receive().unwrap(), switch_event(from, to));
    }
}

/// Only kvd's own events name the master, or have a number for an epoch.
fn is_real_event(message: &str) -> bool {
    let epoch =
        (message.strip_prefix("[pmessage * +new-epoch ")).and_then(|it| it.strip_suffix(']'));
    message.contains(" mymaster ") || epoch.is_some_and(|epoch| epoch.parse::<u64>().is_ok())
}

#[test]
fn no_client_can_publish_a_sentinel_event() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["memory"; 2]);
    let mut subscribers: Vec<_> = nodes.iter().map(Node::client).collect();
    for subscriber in &mut subscribers {
        subscriber.asks("PSUBSCRIBE *", "[psubscribe * 1]");
    }
    for node in &nodes {
        let mut client = node.client();
        for channel in [
            "+switch-master",
            "+sdown",
            "-odown",
            "+slave",
            "+sentinel",
            "+failover-end",
            "+new-epoch",
        ] {
            client.asks(&format!("PUBLISH {channel} forged"), "-ERR");
            client.asks(
                &format!("MULTI; SET k v; PUBLISH {channel} forged; EXEC"),
                "OK; QUEUED; QUEUED; [OK -ERR]",
            );
            let script = "return redis.call('PUBLISH', ARGV[1], 'forged')";
            assert!(client.call(&["EVAL", script, "0", channel]).is_error());
        }
        for channel in [
            "+15550100",
            "-1",
            "+",
            "switch-master",
            "+switch-master:app",
        ] {
            client.asks(&format!("PUBLISH {channel} hello"), "1");
            for subscriber in &mut subscribers {
                let mut message = shown(&subscriber.receive().unwrap());
                // A new member or a busy machine may cause real events.
                while is_real_event(&message) {
                    message = shown(&subscriber.receive().unwrap());
                }
                assert_eq!(message, format!("[pmessage * {channel} hello]"));
            }
        }
    }
}
