//! Client connections under pressure: long pipelines, too many sockets, a full disk.

use std::net::{Shutdown, TcpStream};

use kvd::resp::Reply;
use kvd_tests::{Client, Node, cluster, free_bytes, join, leader, request, rounds, shared, until};

use crate::dialogue::shown;

#[test]
fn a_client_may_write_its_whole_pipeline_before_it_reads() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb", "redb"]);
    let (value, pairs) = ("v".repeat(1000), rounds(20_000, 100_000));
    let pair = [request(&["SET", "k", &value]), request(&["GET", "k"])].concat();
    for node in &nodes {
        let mut client = node.client();
        client.send_raw(&pair.repeat(pairs)).unwrap();
        client.split_writer().shutdown(Shutdown::Write).unwrap();
        for _ in 0..pairs {
            assert_eq!(client.receive().unwrap(), Reply::Ok);
            assert_eq!(client.receive().unwrap(), Reply::bulk_from(&value));
        }
        assert!(client.receive().is_err());
    }
}

#[test]
fn a_client_blocked_in_send_gets_an_error_past_the_query_buffer_limit() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let limit = ["--client-query-buffer-limit", "1mb"];
    let mut node = Node::new(temp.path(), "node0", "redb").with(&limit);
    node.start();
    let (mut client, text) = (node.client(), "x".repeat(10_000));
    client
        .send_raw(&request(&["ECHO", &text]).repeat(10_000))
        .unwrap();
    let error = loop {
        match client.receive().unwrap() {
            Reply::Error(error) => break error,
            reply => assert_eq!(reply, Reply::bulk_from(&text)),
        }
    };
    assert!(error.contains("query buffer limit of 1048576"), "{error}");
    assert!(client.receive().is_err());
    assert_eq!(node.client().call(&["PING"]), Reply::pong());
}

#[test]
fn idle_connections_leave_descriptors_for_the_log_the_engine_and_peers() {
    const FILES: u64 = 256;
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "fjall").open_files_max(FILES);
    let mut peer = Node::new(temp.path(), "node1", "redb");
    node.start();
    peer.start();
    let maxclients = node.info_number("maxclients");
    assert!((FILES / 4..FILES).contains(&maxclients), "{maxclients}");

    let mut writer = node.client();
    let refused = writer.call(&["CONFIG", "SET", "maxclients", "10000"]);
    let hint = format!("number of clients, try with {maxclients}");
    assert!(
        matches!(&refused, Reply::Error(text) if text.ends_with(&hint)),
        "{refused:?}"
    );
    for accepted in [10, maxclients] {
        let reply = writer.call(&["CONFIG", "SET", "maxclients", &accepted.to_string()]);
        assert_eq!(reply, Reply::Ok);
    }

    let flood = |addr: String| (0..FILES + 10).map(move |_| TcpStream::connect(&addr).unwrap());
    let _idle: Vec<_> = flood(node.addr()).chain(flood(node.raft_addr())).collect();
    let rejected = node.client().receive().unwrap();
    assert_eq!(rejected, Reply::error("ERR max number of clients reached"));

    // The follower dials the flooded Raft port, and the writes need a new log chunk.
    assert_eq!(
        writer.call(&["JOIN", "node1", &peer.raft_addr()]),
        Reply::Ok
    );
    let (mut forwarded, value) = (peer.client(), "v".repeat(1 << 20));
    for n in 0..20 {
        assert_eq!(forwarded.call(&["SET", &n.to_string(), &value]), Reply::Ok);
    }
    assert!(!writer.call(&["BACKUP", "OPEN"]).is_error());
    assert_eq!(node.terminate(), Some(0));
    let log = node.log();
    assert!(log.contains("maxclients reduced") && !log.contains("Too many open files"));
}

/// The connections that a node has accepted on its Raft port.
fn accepted_peers(node: &Node) -> usize {
    let port: u16 = node
        .raft_addr()
        .rsplit(':')
        .next()
        .unwrap()
        .parse()
        .unwrap();
    let local = format!(":{port:04X}");
    let sockets = std::fs::read_to_string("/proc/net/tcp").unwrap();
    let accepted = sockets.lines().filter(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        // An established socket has no inode while it is in the listener's queue.
        fields[1].ends_with(&local) && fields[3] == "01" && fields[9] != "0"
    });
    accepted.count()
}

#[test]
fn seven_members_with_256_descriptors_are_healthy() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes: Vec<Node> = (0..7)
        .map(|n| Node::new(temp.path(), &format!("node{n}"), "redb").open_files_max(256))
        .collect();
    join(&mut nodes);
    for node in &nodes {
        // The status takes a while to name a link that is not accepted.
        until("all links are accepted, and the cluster is healthy", || {
            let status = node.client().call(&["RAFT.STATUS"]);
            shown(&status).contains("Healthy") && accepted_peers(node) >= 3 * 6
        });
        assert_eq!(node.info_number("maxclients"), 80);
    }
}

#[test]
fn exec_on_a_full_disk_is_one_error_on_leader_and_follower() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    // A follower accepts entries down to half the floor, so only a leader finds this disk full.
    let floor = (free_bytes(temp.path()) / 2 * 3).to_string();
    let mut nodes = ["node0", "node1"]
        .map(|name| Node::new(temp.path(), name, "redb").with(&["--min-free-bytes", &floor]));
    join(&mut nodes);
    leader(&nodes);
    for mut client in nodes.iter().map(Node::client) {
        let reply = exec(&mut client, &[&["DEL", "a"], &["SET", "b", "1"]]);
        assert_eq!(reply.error_prefix(), Some("MISCONF"), "{reply:?}");
        let reply = exec(&mut client, &[&["DEL", "a"]]);
        assert_eq!(reply, Reply::Array(vec![Reply::Int(0)]));
    }
}

fn exec(client: &mut Client, commands: &[&[&str]]) -> Reply {
    assert_eq!(client.call(&["MULTI"]), Reply::Ok);
    for command in commands {
        assert_eq!(client.call(command), Reply::queued());
    }
    client.call(&["EXEC"])
}
