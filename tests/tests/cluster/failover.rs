//! Writes wait for a new leader instead of failing. The tests assert that, and print
//! the waits for docs/benchmarks.md.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kvd::resp::Reply;
use kvd_tests::{
    Client, Node, QUICK_TIMEOUTS, StopAtEnd, assert_equal_replicas, cluster_with, join, leader,
    pause, rounds, shared, until,
};

use crate::slow::delays::{HANG, delay, release};
use crate::slow::disks::members;

fn other_than(nodes: &[Node], gone: usize) -> &Node {
    &nodes[(gone + 1) % nodes.len()]
}

/// Makes 20 writes through one connection, and returns the longest time without a success, counted
/// from `since`.
fn longest_gap(client: &mut Client, since: Instant) -> Duration {
    let (mut last, mut longest) = (since, Duration::ZERO);
    for n in 0..20 {
        let reply = client.call(&["SET", "gap", &n.to_string()]);
        assert_eq!(reply, Reply::Ok, "held, and never refused");
        longest = longest.max(last.elapsed());
        last = Instant::now();
    }
    assert_eq!(client.call(&["GET", "gap"]), Reply::bulk("19"));
    longest
}

fn report(what: &str, mut gaps: Vec<Duration>) {
    gaps.sort_unstable();
    let (median, max) = (gaps[gaps.len() / 2], gaps[gaps.len() - 1]);
    println!(
        "{what}: longest time without a successful write, {} times: median {median:?}, maximum {max:?}",
        gaps.len()
    );
}

#[test]
fn a_write_waits_for_the_next_leader_after_a_kill_or_a_handover() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with(temp.path(), &["redb", "redb", "redb"], &[QUICK_TIMEOUTS]);
    let (mut killed, mut handed) = (Vec::new(), Vec::new());
    for round in 0..rounds(1, 20) {
        let first = leader(&nodes);
        let mut client = other_than(&nodes, first).client();
        client.call(&["SET", "gap", "first"]);
        let began = Instant::now();
        nodes[first].kill();
        killed.push(longest_gap(&mut client, began));
        assert_ne!(leader(&nodes), first);
        nodes[first].start();
        assert_equal_replicas(&nodes);
        let to = format!("node{}", round % nodes.len());
        let mut client = other_than(&nodes, round).client();
        client.call(&["SET", "gap", "second"]);
        let mut operator = nodes[first].client();
        let began = Instant::now();
        std::thread::scope(|scope| {
            scope.spawn(|| handed.push(longest_gap(&mut client, began)));
            assert_eq!(operator.call(&["RAFT.TRANSFER_LEADER", &to]), Reply::Ok);
        });
        assert_equal_replicas(&nodes);
    }
    report("kill -9 of the leader", killed);
    report("handover of leadership", handed);
}

#[test]
fn a_write_waits_for_the_next_leader_when_disks_hang_or_are_slow() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (mut nodes, _) = members(temp.path(), &["--hold", "30s"]);
    let (mut hung, mut slow) = (Vec::new(), Vec::new());
    for _ in 0..rounds(1, 20) {
        let first = leader(&nodes);
        let mut client = other_than(&nodes, first).client();
        delay(&nodes[first], "sync", HANG, "/");
        hung.push(longest_gap(&mut client, Instant::now()));
        release(&nodes[first]);
        assert_equal_replicas(&nodes);

        let first = leader(&nodes);
        let mut client = other_than(&nodes, first).client();
        for node in &nodes {
            delay(node, "sync", Duration::from_millis(600), "/");
        }
        assert_eq!(client.call(&["SET", "gap", "first"]), Reply::Ok);
        let began = Instant::now();
        nodes[first].kill();
        assert_eq!(client.call(&["SET", "gap", "second"]), Reply::Ok);
        slow.push(began.elapsed());
        nodes.iter().for_each(release);
        nodes[first].start();
        assert_equal_replicas(&nodes);
    }
    report("the leader's syncs hang", hung);
    report("kill -9 of the leader while all syncs take 0.6 s", slow);
}

/// With several checkpoints and log purges per second, failover must not wait for them.
#[test]
fn a_write_waits_for_the_next_leader_during_log_purges() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes: Vec<Node> = (0..3)
        .map(|n| Node::new(temp.path(), &format!("node{n}"), "redb").with(&[QUICK_TIMEOUTS]))
        .map(|node| node.with(&["--max-log-bytes", "300000"]))
        .collect();
    join(&mut nodes);
    let addrs: Vec<String> = nodes.iter().map(Node::addr).collect();
    let stop = AtomicBool::new(false);
    let mut killed = Vec::new();
    std::thread::scope(|scope| {
        let _stop = StopAtEnd(&stop);
        for writer in 0..2 {
            let (addrs, stop) = (&addrs, &stop);
            scope.spawn(move || {
                let value = "x".repeat(10_000);
                let mut n = writer;
                while !stop.load(Ordering::Relaxed) {
                    n += 1;
                    let Ok(mut client) = Client::connect(&addrs[n % 3]) else {
                        continue;
                    };
                    while !stop.load(Ordering::Relaxed) {
                        n += 1;
                        let key = format!("load:{}", n % 1000);
                        if client.try_call(&["SET", &key, &value]).is_err() {
                            break;
                        }
                        pause("limits the rate of writes", Duration::from_millis(5));
                    }
                }
            });
        }
        for _ in 0..rounds(1, 20) {
            let first = leader(&nodes);
            let survivor = other_than(&nodes, first);
            let cut = survivor.info_number("raft_purged_index");
            until("the log is purged", || {
                survivor.info_number("raft_purged_index") > cut
            });
            // A restarted member may still need a snapshot, and the survivors are no majority until then.
            let committed = nodes[first].info_number("raft_commit_index");
            until("every member has caught up", || {
                let is_applied = |node: &Node| node.info_number("raft_applied_index") >= committed;
                nodes.iter().all(is_applied)
            });
            let mut client = survivor.client();
            client.call(&["SET", "gap", "first"]);
            let began = Instant::now();
            nodes[first].kill();
            killed.push(longest_gap(&mut client, began));
            nodes[first].start();
        }
    });
    assert_equal_replicas(&nodes);
    report("kill -9 of the leader during log purges", killed);
}
