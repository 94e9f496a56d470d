//! Which member leads, when disks are slow or priorities differ.

use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::{Node, alone, leader, shared, until};

use super::delays::{delay, release};
use super::disks::{await_status, members, succeed};

fn slow_down(node: &Node, ms: u64) {
    delay(node, "sync", Duration::from_millis(ms), "/");
}

fn await_leader(nodes: &[Node], n: usize) {
    until(&format!("node{n} leads"), || leader(nodes) == n);
}

#[test]
fn a_quick_disk_leads_before_a_priority_does() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (nodes, ports) = members(temp.path(), &["--replica-priority", "0"]);
    let preferred = (leader(&nodes) + 1) % 3;
    succeed(
        &nodes[preferred],
        &["CONFIG", "SET", "slave-priority", "10"],
    );
    await_leader(&nodes, preferred);

    slow_down(&nodes[preferred], 500);
    until("a quick member leads", || {
        succeed(&nodes[0], &["INCR", "count"]);
        leader(&nodes) != preferred
    });
    nodes[preferred].await_log("this node's disk is slow");
    await_status(ports[0], &format!("the disk of node{preferred} is slow"));
    release(&nodes[preferred]);
    await_leader(&nodes, preferred);
}

#[test]
fn equally_slow_disks_keep_their_leader() {
    // The delay is close to what the default timeouts allow, and other tests' syncs would add to it.
    let _alone = alone();
    let temp = tempfile::tempdir().unwrap();
    let (nodes, _) = members(temp.path(), &[]);
    let first = leader(&nodes);
    let term = nodes[first].info_number("raft_term");
    nodes.iter().for_each(|node| slow_down(node, 600));
    // Enough to rotate the log's file.
    let (mut client, value) = (nodes[first].client(), "x".repeat(3 << 20));
    for _ in 0..8 {
        assert_eq!(client.call(&["SET", "key", &value]), Reply::Ok);
    }
    assert_eq!(nodes[first].info_number("raft_term"), term);
    assert_eq!(client.call(&["RAFT.TRANSFER_LEADER"]), Reply::Ok);
}

#[test]
fn a_pause_of_the_process_and_a_slow_script_are_no_hang() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    // A sync then hangs after six seconds.
    let flags = ["--election-timeout=1s", "--script-time-limit=8s"];
    let (nodes, _) = members(temp.path(), &flags);
    let first = leader(&nodes);
    let (paused, term) = (
        &nodes[(first + 1) % 3],
        nodes[first].info_number("raft_term"),
    );
    // The write's sync is still running when the process stops and when it resumes.
    slow_down(paused, 60_000);
    succeed(&nodes[first], &["SET", "key", "1"]);
    paused.pause();
    let endless = nodes[first]
        .client()
        .call(&["EVAL", "while true do end", "0"]);
    assert!(endless.error_prefix().is_some());
    paused.resume();
    assert_eq!(paused.info("raft_disk_hang_seconds").unwrap(), "0.0");
    release(paused);
    succeed(paused, &["GET", "key"]);
    for node in &nodes {
        assert_eq!(node.info_number("raft_term"), term);
        assert!(!node.log().contains("hangs"));
    }
}
