//! Eviction in a cluster: agreement, failover and catching up.

use kvd::resp::Reply;
use kvd_tests::{
    Node, QUICK_TIMEOUTS, assert_equal_replicas, cluster_with, join, leader, shared,
    transfer_leadership, until,
};

use super::{
    LIMIT, LIMIT_BYTES, LRU, PREFIXES, await_full, await_hold, await_state, existing, fill,
};
use crate::dialogue::Dialogue as _;

#[test]
fn the_next_leader_goes_on_and_a_member_counts_again_after_a_snapshot() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let flags = [LRU, LIMIT, PREFIXES, "--max-log-bytes=64kb"];
    let mut nodes = cluster_with(temp.path(), &["redb", "fjall", "redb"], &flags);
    fill(&mut nodes[1].client(), "job:", 0..500, &["EX", "3600"]);
    fill(&mut nodes[1].client(), "cache:", 0..500, &[]);
    nodes[2].kill();
    let mut next = 500;
    let behind = nodes[1].info_number("raft_last_log_index");
    until("the log has moved on", || {
        fill(&mut nodes[1].client(), "cache:", next..next + 1000, &[]);
        next += 1000;
        nodes[0].info_number("raft_purged_index") > behind
    });
    await_full(&nodes[0], LIMIT_BYTES);
    nodes[2].start();
    assert_equal_replicas(&nodes);
    assert_eq!(nodes[2].info_number("raft_snapshots_installed"), 1);
    until("all count the same", || {
        let used = |node: &Node| node.info("used_memory_dataset");
        nodes.iter().all(|node| used(node) == used(&nodes[0]))
    });

    transfer_leadership(&nodes, 2);
    let mut client = nodes[0].client();
    fill(&mut client, "cache:", next..next + 500, &[]);
    await_full(&nodes[2], LIMIT_BYTES);
    assert_eq!(existing(&mut client, "cache:", next..next + 500), 500);
    assert_eq!(existing(&mut client, "job:", 0..500), 500);
    assert_equal_replicas(&nodes);
}

#[test]
fn a_leader_whose_settings_differ_evicts_nothing_and_the_largest_limit_counts() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let flags = [&[LRU, LIMIT][..], &[], &[LRU, LIMIT]];
    let mut nodes =
        [0, 1, 2].map(|n| Node::new(temp.path(), &format!("node{n}"), "redb").with(flags[n]));
    join(&mut nodes);
    await_hold(&nodes[0], "node1 has the policy noeviction");
    fill(&mut nodes[0].client(), "k", 0..3000, &[]);
    let mut odd = nodes[1].client();
    odd.asks(
        "CONFIG SET maxmemory-policy volatile-lru max-cache-bytes 2mb",
        "OK",
    );
    await_hold(&nodes[0], "node1 has the policy volatile-lru");
    odd.asks(
        "DBSIZE; CONFIG SET maxmemory-policy allkeys-lru",
        "3000; OK",
    );
    await_full(&nodes[0], 2 << 20);
    assert_eq!(nodes[0].info_number("maxmemory"), 2 << 20);

    // A follower's confirmation reaches the leader.
    for node in &nodes {
        node.client().asks(
            "CONFIG SET max-cache-bytes 500kb confirm-eviction yes",
            "OK",
        );
    }
    await_full(&nodes[0], 500 << 10);
}

#[test]
fn eviction_goes_on_after_the_leader_was_killed() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with(temp.path(), &["redb"; 3], &[LRU, LIMIT, QUICK_TIMEOUTS]);
    nodes.iter().for_each(|node| await_state(node, "on"));
    let dead = leader(&nodes);
    nodes[dead].kill();
    let survivor = &nodes[(dead + 1) % 3];
    let value = "x".repeat(100_000);
    for number in 0..30 {
        until("a leader serves", || {
            let reply = survivor
                .client()
                .try_call(&["SET", &format!("k{number}"), &value]);
            reply.is_ok_and(|reply| reply == Reply::Ok)
        });
    }
    until("ten keys are left", || {
        let reply = survivor.client().try_call(&["DBSIZE"]);
        reply.is_ok_and(|reply| reply == Reply::Int(10))
    });
}
