//! Sizes and counts at their limits, and the peak memory that they cost.

use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::{
    Client, Node, QUICK_TIMEOUTS, assert_equal_replicas, cluster, join, leader, request, shared,
};

use crate::slow::delays::{delay, delayable};

/// The most resident memory that the node has had.
pub(super) fn peak_memory_mib(node: &Node) -> u64 {
    memory_mib(node, "VmHWM:")
}

pub(crate) fn memory_mib(node: &Node, field: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid().unwrap())).unwrap();
    let mut words = status.split_whitespace().skip_while(|word| *word != field);
    words.nth(1).unwrap().parse::<u64>().unwrap() >> 10
}

/// Asserts that the node's resident memory has never exceeded `bound_mib`.
#[track_caller]
fn assert_peak_memory(node: &Node, what: &str, bound_mib: u64) {
    let peak_mib = peak_memory_mib(node);
    eprintln!("{what}: peak memory {peak_mib} MiB");
    assert!(peak_mib <= bound_mib, "{what}: more than {bound_mib} MiB");
}

#[test]
fn the_largest_key_and_value_are_served_and_one_byte_more_is_refused() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "redb");
    node.start();
    let (key, value) = (vec![b'k'; 64 << 10], vec![b'v'; 64 << 20]);
    let mut client = node.client();
    assert_eq!(client.call(&[&b"SET"[..], b"empty", b""]), Reply::Ok);
    assert_eq!(client.call(&[&b"SET"[..], &key, b"1"]), Reply::Ok);
    assert_eq!(client.call(&[&b"SET"[..], b"large", &value]), Reply::Ok);
    for args in [
        [&b"SET"[..], &[&key[..], b"k"].concat(), b"1"],
        [&b"SET"[..], b"larger", &[&value[..], b"v"].concat()],
    ] {
        match client.call(&args) {
            Reply::Error(text) => assert!(
                text.starts_with("ERR ") && text.contains("longer than"),
                "{text}"
            ),
            other => panic!("{other:?}"),
        }
    }
    assert_peak_memory(&node, "a value of 64 MiB", 768);
    node.kill();
    node.start();
    let mut client = node.client();
    assert_eq!(client.call(&["GET", "empty"]), Reply::bulk(""));
    assert_eq!(client.call(&[&b"GET"[..], &key]), Reply::bulk("1"));
    assert_eq!(client.call(&["STRLEN", "large"]), Reply::Int(64 << 20));
    assert!(client.call(&["GET", "large"]) == Reply::bulk(value));
    assert_eq!(client.call(&["DBSIZE"]), Reply::Int(3));
}

#[test]
fn a_pipeline_of_a_hundred_thousand_commands_is_answered_in_order() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "redb");
    node.start();
    let addr = node.addr();
    let mut client = Client::connect(&addr).unwrap();
    let mut writer = client.split_writer();
    let sender = std::thread::spawn(move || {
        use std::io::Write as _;
        let command = request(&["INCR", "counter"]);
        for _ in 0..100 {
            writer.write_all(&command.repeat(1000)).unwrap();
        }
    });
    for n in 1..=100_000 {
        assert_eq!(client.receive().unwrap(), Reply::Int(n));
    }
    sender.join().unwrap();
    assert_peak_memory(&node, "100,000 pipelined commands", 160);
}

#[test]
fn five_thousand_connections_are_served_without_an_election() {
    let _shared = shared();
    let files = rustix::process::Resource::Nofile;
    let limit = rustix::process::getrlimit(files);
    let raised = rustix::process::Rlimit {
        current: limit.maximum,
        maximum: limit.maximum,
    };
    rustix::process::setrlimit(files, raised).unwrap();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "redb").with(&[QUICK_TIMEOUTS]);
    node.start();
    let term = node.info_number("raft_term");
    // A normal user cannot raise the hard limit, and the node reserves descriptors of its own.
    let count = limit.maximum.map_or(5000, |files| (files / 2).min(5000));
    let mut clients: Vec<Client> = (0..count)
        .map(|_| Client::connect(&node.addr()).unwrap())
        .collect();
    for client in &mut clients {
        client.send(&["INCR", "all"]).unwrap();
    }
    for client in &mut clients {
        assert!(matches!(client.receive().unwrap(), Reply::Int(_)));
    }
    assert_eq!(
        clients[0].call(&["GET", "all"]),
        Reply::bulk(count.to_string())
    );
    assert_eq!(node.info_number("raft_term"), term);
    assert_peak_memory(&node, "5,000 connections", 256);
}

#[test]
fn concurrent_writes_share_syncs_and_sequential_ones_do_not() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = delayable(Node::new(temp.path(), "node0", "redb"));
    node.start();
    let before = node.info_number("raft_log_syncs");
    let mut client = node.client();
    for n in 0..500 {
        assert_eq!(client.call(&["SET", &format!("key:{n}"), "1"]), Reply::Ok);
    }
    let syncs = node.info_number("raft_log_syncs") - before;
    eprintln!("one client: {syncs} syncs for 500 writes");
    assert!((500..=520).contains(&syncs), "{syncs} syncs for 500 writes");
    // On a disk without a delay, a sync may end before the next client is scheduled.
    delay(&node, "sync", Duration::from_millis(10), "groups/0/log");
    let (syncs, entries) = (
        node.info_number("raft_log_syncs"),
        node.info_number("raft_proposed_entries"),
    );
    std::thread::scope(|scope| {
        for _ in 0..50 {
            scope.spawn(|| {
                let mut client = node.client();
                for _ in 0..40 {
                    assert!(matches!(client.call(&["INCR", "shared"]), Reply::Int(_)));
                }
            });
        }
    });
    let syncs = node.info_number("raft_log_syncs") - syncs;
    let entries = node.info_number("raft_proposed_entries") - entries;
    eprintln!("fifty clients: 2000 writes, {entries} entries, {syncs} syncs");
    assert!(syncs < 1500, "{syncs} syncs for 2000 writes");
}

#[test]
fn the_replies_of_one_transaction_are_bounded() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "redb");
    node.start();
    let mut client = node.client();
    let value = vec![b'v'; 64 << 20];
    assert_eq!(client.call(&[&b"SET"[..], b"large", &value]), Reply::Ok);
    // With a write, the transaction runs as a command batch; without one, on a view.
    for first in [["SET", "other", "1"].as_slice(), ["GET", "none"].as_slice()] {
        client.send(&["MULTI"]).unwrap();
        client.send(first).unwrap();
        for _ in 0..9 {
            client.send(&["GET", "large"]).unwrap();
        }
        for _ in 0..11 {
            assert!(!client.receive().unwrap().is_error());
        }
        let Reply::Array(replies) = client.call(&["EXEC"]) else {
            panic!("a transaction answers an array");
        };
        assert_eq!(replies.len(), 10);
        assert!(
            replies[1..9]
                .iter()
                .all(|reply| *reply == Reply::Bulk(value.clone().into()))
        );
        assert!(
            matches!(&replies[9], Reply::Error(text) if text.contains("more than 537919488 bytes")),
        );
    }
    // The connection is still usable.
    assert_eq!(client.call(&["PING"]), Reply::pong());
    assert_eq!(client.call(&["GET", "other"]), Reply::bulk("1"));
    assert_peak_memory(&node, "replies up to the limit", 1536);
}

#[test]
fn forwarded_replies_may_exceed_the_peer_frame_limit() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb", "redb", "redb"]);
    let mut client = nodes[(leader(&nodes) + 1) % 3].client();
    let value = vec![b'v'; 32 << 20];
    assert_eq!(client.call(&[&b"SET"[..], b"large", &value]), Reply::Ok);
    client.send(&["MULTI"]).unwrap();
    client.send(&["INCR", "counter"]).unwrap();
    for _ in 0..5 {
        client.send(&["GET", "large"]).unwrap();
    }
    for _ in 0..7 {
        assert!(!client.receive().unwrap().is_error());
    }
    let mut replies = vec![Reply::Int(1)];
    replies.resize(6, Reply::Bulk(value.into()));
    assert!(client.call(&["EXEC"]) == Reply::Array(replies));
    assert_eq!(client.call(&["GET", "counter"]), Reply::bulk("1"));
}

/// The first value that it could not store would stop it, and again at every start.
#[test]
fn join_refuses_an_engine_with_limits_below_the_clusters() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let largest = ["--max-entry-bytes", "536870912"];
    let mut first = Node::new(temp.path(), "node0", "redb").with(&largest);
    let mut second = Node::new(temp.path(), "node1", "sled");
    first.start();
    second.start();
    let addr = second.raft_addr();
    let reply = first.client().call(&["JOIN", "node1", &addr]);
    let Reply::Error(text) = &reply else {
        panic!("{reply:?}");
    };
    for part in [
        "the engine of 'node1' takes values of 536870912 bytes at most",
        "kvd needs 536870946",
        "--max-entry-bytes",
    ] {
        assert!(text.contains(part), "{text}");
    }
    assert_eq!(first.info_number("raft_num_nodes"), 1);
}

/// This happens while a limit is changed one member at a time.
#[test]
fn followers_apply_entries_above_their_own_size_limit() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes: Vec<Node> = { ["4194304", "1048576", "67108864"].iter().enumerate() }
        .map(|(n, bytes)| {
            let node = Node::new(temp.path(), &format!("node{n}"), "redb");
            node.with(&["--max-entry-bytes", bytes])
        })
        .collect();
    join(&mut nodes);
    assert_eq!(leader(&nodes), 0);
    let value = vec![b'v'; 3 << 20];
    let mut client = nodes[0].client();
    assert_eq!(client.call(&[&b"SET"[..], b"a", &value]), Reply::Ok);
    assert_eq!(
        client.call(&["APPEND", "a", "v"]),
        Reply::Int((3 << 20) + 1)
    );
    let digest = assert_equal_replicas(&nodes);
    let length = nodes[1].client().call(&["STRLEN", "a"]);
    assert_eq!(length, Reply::Int((3 << 20) + 1));
    // The entries also replay after a restart with the lower limit.
    nodes[1].kill();
    nodes[1].start();
    assert_eq!(assert_equal_replicas(&nodes), digest);
}
