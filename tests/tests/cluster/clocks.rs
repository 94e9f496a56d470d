//! Tests with wrong clocks, and clocks that change while a node runs.

use std::path::Path;

use kvd::resp::Reply;
use kvd_tests::{Client, Node, QUICK_TIMEOUTS, done, join, leader, refused, shared, text, until};

use crate::preload::preload;

fn node(root: &Path, n: usize) -> Node {
    let mut node = Node::new(root, &format!("node{n}"), "redb");
    node.set_env("LD_PRELOAD", preload("clock").to_str());
    let clock = node.dir.with_extension("clock");
    node.set_env("KVD_CLOCK", clock.to_str());
    node
}

fn set_clock(node: &Node, off_ms: i64) {
    // Replace the file atomically, since the node may read it at any time.
    let file = node.dir.with_extension("clock");
    let new = file.with_extension("clock-new");
    std::fs::write(&new, off_ms.to_string()).unwrap();
    std::fs::rename(&new, &file).unwrap();
}

const HOUR: i64 = 3_600_000;

#[track_caller]
fn ttl_ms(client: &mut Client, key: &str) -> i64 {
    match client.call(&["PTTL", key]) {
        Reply::Int(ttl) => ttl,
        other => panic!("PTTL answered {other:?}"),
    }
}

#[test]
fn a_skewed_member_clock_is_logged_and_expires_nothing() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes: Vec<Node> = (0..3).map(|n| node(temp.path(), n)).collect();
    set_clock(&nodes[2], 2 * HOUR);
    join(&mut nodes);
    until("a member says that clocks differ", || {
        nodes.iter().any(|node| node.log().contains("clock"))
    });
    let first = leader(&nodes);
    let mut client = nodes[first].client();
    assert_eq!(client.call(&["SET", "a", "1", "PX", "600000"]), Reply::Ok);
    let mut reader = nodes[2].client();
    assert!((1..=600_000).contains(&ttl_ms(&mut reader, "a")));
    assert_eq!(reader.call(&["READONLY"]), Reply::Ok);
    assert_eq!(reader.call(&["GET", "a"]), Reply::bulk("1"));
    // As the leader, the skewed member continues from the cluster's time.
    let moved = nodes[first]
        .client()
        .call(&["RAFT.TRANSFER_LEADER", "node2"]);
    assert_eq!(moved, Reply::Ok);
    let mut client = nodes[2].client();
    assert_eq!(client.call(&["SET", "b", "1", "PX", "300"]), Reply::Ok);
    until("the key expires", || {
        client.call(&["EXISTS", "b"]) == Reply::Int(0)
    });
    assert!((500_000..=600_000).contains(&ttl_ms(&mut client, "a")));
}

#[test]
fn a_leader_clock_jump_neither_expires_keys_early_nor_stops_expiry() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes: Vec<Node> = (0..3).map(|n| node(temp.path(), n)).collect();
    join(&mut nodes);
    let mut client = nodes[0].client();
    assert_eq!(client.call(&["SET", "a", "1", "PX", "600000"]), Reply::Ok);
    for (round, off_ms) in [HOUR, -HOUR, 24 * HOUR, 0].into_iter().enumerate() {
        let first = leader(&nodes);
        set_clock(&nodes[first], off_ms);
        let mut client = nodes[(first + 1) % 3].client();
        let key = format!("short:{round}");
        assert_eq!(client.call(&["SET", &key, "1", "PX", "300"]), Reply::Ok);
        until("the key expires", || {
            client.call(&["EXISTS", &key]) == Reply::Int(0)
        });
        let left = ttl_ms(&mut client, "a");
        assert!(
            (400_000..=600_000).contains(&left),
            "after {off_ms}: {left}"
        );
        let to = format!("node{}", (first + 1) % 3);
        let moved = nodes[first].client().call(&["RAFT.TRANSFER_LEADER", &to]);
        assert_eq!(moved, Reply::Ok);
        let left = ttl_ms(&mut client, "a");
        assert!(
            (400_000..=600_000).contains(&left),
            "after {off_ms}: {left}"
        );
    }
}

const GAP: i64 = 5 * 24 * HOUR;

/// Replicated time is `off_ms` from the real time, as an absolute expiry shows.
#[track_caller]
fn time_is(node: &Node, off_ms: i64) {
    let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    let at = (now_ms + off_ms + 60_000).to_string();
    let mut client = node.client();
    assert_eq!(client.call(&["SET", "probe", "1", "PXAT", &at]), Reply::Ok);
    let left = ttl_ms(&mut client, "probe");
    assert!((1..=60_400).contains(&left), "{left}");
}

fn set_for_an_hour(node: &Node) {
    assert_eq!(
        node.client().call(&["SET", "s", "x", "EX", "3600"]),
        Reply::Ok
    );
}

#[test]
fn time_catches_up_after_downtime_or_suspension() {
    let _shared = shared();
    for count in [1, 3] {
        let temp = tempfile::tempdir().unwrap();
        let mut nodes: Vec<Node> = (0..count)
            .map(|n| node(temp.path(), n).with(&[QUICK_TIMEOUTS]))
            .collect();
        join(&mut nodes);
        set_for_an_hour(&nodes[0]);
        nodes.iter_mut().for_each(Node::kill);
        // The last of three clocks is wrong.
        let set_clocks = |nodes: &[Node], off_ms| {
            for (node, off_ms) in nodes.iter().zip([off_ms, off_ms, 50 * off_ms]) {
                set_clock(node, off_ms);
            }
        };
        set_clocks(&nodes, GAP);
        nodes.iter_mut().for_each(Node::start);
        leader(&nodes);
        let mut client = nodes[0].client();
        if count == 1 {
            assert_eq!(client.call(&["READONLY"]), Reply::Ok);
        }
        assert_eq!(client.call(&["GET", "s"]), Reply::Null);
        time_is(&nodes[0], GAP);
        until("the step is logged", || {
            nodes
                .iter()
                .any(|node| node.log().contains("stepped forward"))
        });
        set_for_an_hour(&nodes[0]);
        nodes.iter().for_each(Node::pause);
        set_clocks(&nodes, 2 * GAP);
        nodes.iter().for_each(Node::resume);
        assert_eq!(nodes[0].client().call(&["GET", "s"]), Reply::Null);
        time_is(&nodes[0], 2 * GAP);
    }
}

#[test]
fn a_clock_step_above_the_cap_needs_resettime_on_a_sole_voter() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = node(temp.path(), 0).with(&["--max-clock-step", "1h"]);
    node.start();
    set_for_an_hour(&node);
    set_clock(&node, GAP);
    assert_eq!(node.client().call(&["GET", "s"]), Reply::bulk("x"));
    until("the gap is logged", || {
        node.log().contains("--max-clock-step")
    });
    assert_eq!(node.client().call(&["RAFT.RESETTIME"]), Reply::Ok);
    time_is(&node, GAP);
}

#[test]
fn an_archived_time_is_ambiguous_after_a_reset() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (archive, restored) = (temp.path().join("archive"), temp.path().join("restored"));
    let mut node = node(temp.path(), 0).with(&["--archive", text(&archive)]);
    set_clock(&node, -HOUR);
    node.start();
    let mut client = node.client();
    assert_eq!(client.call(&["INCR", "n"]), Reply::Int(1));
    for (off_ms, count) in [(0, 2), (-HOUR / 2, 3), (-HOUR / 4, 4)] {
        set_clock(&node, off_ms);
        assert_eq!(client.call(&["RAFT.RESETTIME"]), Reply::Ok);
        assert_eq!(client.call(&["INCR", "n"]), Reply::Int(count));
    }
    node.terminate();
    let restore = |time| {
        [
            "archive",
            "restore",
            text(&archive),
            text(&restored),
            "--time",
            time,
        ]
    };
    refused(
        &restore("20m ago"),
        kvd::exit::CONFIG,
        "time was reset, so use --index",
    );
    done(&restore("50m ago"));
}

#[test]
fn resettime_permanently_undoes_a_wrong_clock_step() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes: Vec<Node> = (0..2)
        .map(|n| node(temp.path(), n).with(&[QUICK_TIMEOUTS]))
        .collect();
    nodes.iter().for_each(|node| set_clock(node, GAP));
    join(&mut nodes);
    time_is(&nodes[0], GAP);
    let mut client = nodes[1].client();
    set_clock(&nodes[1], 0);
    let refusal = format!("{:?}", client.call(&["RAFT.RESETTIME"]));
    assert!(refusal.contains("disagree"), "{refusal}");
    set_clock(&nodes[0], 0);
    assert_eq!(client.call(&["RAFT.RESETTIME"]), Reply::Ok);
    time_is(&nodes[0], 0);
    assert_eq!(client.call(&["SET", "short", "1", "PX", "50"]), Reply::Ok);
    until("expired keys are removed again", || {
        nodes[1].info_number("expired_keys") == 1
    });
    assert_eq!(client.call(&["RAFT.TRANSFER_LEADER", "node1"]), Reply::Ok);
    time_is(&nodes[1], 0);
    nodes.iter_mut().for_each(Node::kill);
    nodes.iter_mut().for_each(Node::start);
    leader(&nodes);
    time_is(&nodes[0], 0);
}

#[test]
fn slots_do_not_move_between_shards_whose_times_differ() {
    let (_shared, temp) = (kvd_tests::shared(), tempfile::tempdir().unwrap());
    let mut nodes = [0, 1].map(|n| node(temp.path(), n));
    set_clock(&nodes[1], HOUR);
    for node in nodes.chunks_mut(1) {
        join(node);
    }
    kvd_tests::shards::add(&nodes[0], &nodes[1]);
    let rebalance = ["shard", "rebalance", "--addr", &nodes[0].addr()];
    refused(&rebalance, kvd::exit::CONFIG, "correct any wrong clock");
    set_clock(&nodes[1], 0);
    refused(&rebalance, kvd::exit::CONFIG, "RAFT.RESETTIME on shard1");
    assert_eq!(nodes[1].client().call(&["RAFT.RESETTIME"]), Reply::Ok);
    done(&rebalance);
}
