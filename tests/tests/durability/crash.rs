//! Acknowledged writes survive `kill -9`, on every node.

use kvd::resp::Reply;
use kvd_tests::writes::{Writes, survive};
use kvd_tests::{
    Node, QUICK_TIMEOUTS, cluster, cluster_with, is_soak, leader, shared, until, variants,
};

/// Rounds of each kind of crash.
fn rounds() -> usize {
    kvd_tests::rounds(1, 20)
}

fn kill_the_only_node(nodes: &mut [Node]) {
    nodes[0].kill();
    nodes[0].start();
}

fn kill_the_leader(nodes: &mut [Node]) {
    let first = leader(nodes);
    nodes[first].kill();
    leader(nodes);
    nodes[first].start();
}

fn kill_all(nodes: &mut [Node]) {
    for node in nodes.iter_mut() {
        node.kill();
    }
    for node in nodes.iter_mut() {
        node.spawn();
    }
    for node in nodes.iter() {
        until("the node answers again", || {
            node.info("raft_role").is_some()
        });
    }
    leader(nodes);
}

fn crash_one(backend: &str) {
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster(temp.path(), &[backend]);
    let writes = Writes::default();
    for _ in 0..rounds() {
        survive(&mut nodes, &writes, kill_the_only_node);
    }
    report(&format!("the only node, {backend}"), &writes);
}

fn crash_three(backends: &[&str]) {
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with(temp.path(), backends, &[QUICK_TIMEOUTS]);
    let writes = Writes::default();
    for _ in 0..rounds() {
        survive(&mut nodes, &writes, kill_the_leader);
        survive(&mut nodes, &writes, kill_all);
    }
    report(
        &format!("the leader and all three, {}", backends.join(" ")),
        &writes,
    );
}

fn report(what: &str, writes: &Writes) {
    eprintln!(
        "{} rounds, {what}: {} acknowledged writes, none lost",
        rounds(),
        writes.count()
    );
}

#[test]
fn acknowledged_writes_survive_crashes_on_redb() {
    let _shared = shared();
    crash_one("redb");
    crash_three(&["redb", "redb", "redb"]);
}

#[test]
fn acknowledged_writes_survive_crashes_on_sled() {
    let _shared = shared();
    crash_one("sled");
    if is_soak() {
        crash_three(&["sled"; 3]);
    }
}

#[test]
fn acknowledged_writes_survive_crashes_on_fjall() {
    let _shared = shared();
    crash_one("fjall");
    if is_soak() {
        crash_three(&["fjall"; 3]);
    }
}

#[test]
fn acknowledged_writes_survive_crashes_on_a_volatile_engine() {
    let _shared = shared();
    crash_one("memory");
    if is_soak() {
        crash_three(&["memory"; 3]);
    }
}

#[test]
fn acknowledged_writes_survive_crashes_on_mixed_engines() {
    let _shared = shared();
    for backends in variants(
        &[["sled", "fjall", "memory"]],
        &[["redb", "sled", "memory"], ["redb", "sled", "fjall"]],
    ) {
        crash_three(&backends);
    }
}

#[test]
fn a_definitely_refused_write_is_never_applied() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    // A writer that is disconnected goes on to a paused node, and is never refused there.
    let flags = [
        "--hold",
        "50",
        "--disconnect-when-cut-off",
        "no",
        QUICK_TIMEOUTS,
    ];
    let mut nodes = cluster_with(temp.path(), &["redb"; 3], &flags);
    let writes = Writes::default();
    for _ in 0..rounds() {
        survive(&mut nodes, &writes, |nodes| {
            let first = leader(nodes);
            let second = (first + 1) % 3;
            let before = writes.refusals();
            // Only one of three members is left. It has writers but cannot elect a leader.
            nodes[first].pause();
            nodes[second].pause();
            until("writes are refused while nobody leads", || {
                writes.refusals() > before
            });
            nodes[second].resume();
            until("another one leads", || {
                let mut others = [second, (first + 2) % 3].into_iter();
                others.any(|n| nodes[n].info("raft_role").as_deref() == Some("leader"))
            });
            nodes[first].resume();
            let to = format!("node{first}");
            until("leadership moves back", || {
                nodes[second].client().call(&["RAFT.TRANSFER_LEADER", &to]) == Reply::Ok
            });
            nodes[first].kill();
            nodes[first].start();
        });
    }
    report("refused writes did not happen", &writes);
    println!("refused: {}", writes.refusals());
}
