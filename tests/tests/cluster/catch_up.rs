//! A member that was down during a log purge catches up from a snapshot, even if it is killed while
//! installing it.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::patience::Patience;
use kvd_tests::{
    Node, assert_equal_replicas, cluster_with, leader, pause, rounds, shared, until, variants,
};

use crate::preload::preload;

/// A small log, so that it is purged while a member is down.
fn small_logs(root: &Path, backends: &[&str]) -> Vec<Node> {
    cluster_with(root, backends, &["--max-log-bytes", "100000"])
}

/// Writes until the leader has purged its log beyond entry `index`.
fn write_beyond(nodes: &[Node], index: u64) {
    let first = leader(nodes);
    let mut client = nodes[first].client();
    let value = "x".repeat(40_000);
    let mut n = 0;
    until("the leader purges its log", || {
        for _ in 0..20 {
            n += 1;
            assert_eq!(
                client.call(&["SET", &format!("large:{}", n % 50), &value]),
                Reply::Ok
            );
        }
        nodes[first].info_number("raft_purged_index") > index
    });
}

#[test]
fn a_member_catches_up_by_snapshot_after_a_purge() {
    let _shared = shared();
    for backends in variants(
        &[["sled", "sled", "memory"], ["fjall", "fjall", "redb"]],
        &[
            ["redb", "redb", "redb"],
            ["redb", "redb", "sled"],
            ["redb", "sled", "fjall"],
        ],
    ) {
        let temp = tempfile::tempdir().unwrap();
        let mut nodes = small_logs(temp.path(), &backends);
        assert_eq!(nodes[0].client().call(&["SET", "early", "bird"]), Reply::Ok);
        assert_eq!(
            nodes[0]
                .client()
                .call(&["SET", "brief", "life", "EX", "100000"]),
            Reply::Ok
        );
        assert_equal_replicas(&nodes);
        let last = nodes[2].info_number("raft_last_log_index");
        nodes[2].kill();
        write_beyond(&nodes[..2], last + 1);
        nodes[2].start();
        assert_equal_replicas(&nodes);
        // Restart it, to check that the state is on its own disk.
        nodes[2].kill();
        nodes[2].start();
        assert_equal_replicas(&nodes);
        assert_eq!(
            nodes[2].client().call(&["GET", "early"]),
            Reply::bulk("bird")
        );
    }
}

/// One step of a complete snapshot install, as recorded by `preload/kill_at.c`.
#[derive(Debug)]
struct Step {
    name: String,
    path: PathBuf,
}

fn steps(trace: &Path) -> Vec<Step> {
    let text = fs::read_to_string(trace).unwrap_or_default();
    let step = |line: &str| {
        let (_, rest) = line.split_once(' ')?;
        let (name, path) = rest.split_once(' ')?;
        Some(Step {
            name: name.to_owned(),
            path: path.into(),
        })
    };
    text.lines().filter_map(step).collect()
}

/// The steps worth a kill: all that change file names or sync, and the first, middle and last of
/// each run of writes.
fn matter(steps: &[Step]) -> Vec<usize> {
    let mut matter = Vec::new();
    let mut writes = Vec::new();
    for (n, step) in steps.iter().enumerate() {
        if step.name == "write" {
            writes.push(n);
            continue;
        }
        matter.extend(ends_and_middle(&writes));
        writes.clear();
        matter.push(n);
    }
    matter
}

fn ends_and_middle(writes: &[usize]) -> Vec<usize> {
    let mut picked: Vec<usize> = [0, writes.len() / 2, writes.len().saturating_sub(1)]
        .iter()
        .filter_map(|at| writes.get(*at).copied())
        .collect();
    picked.dedup();
    picked
}

/// Lets the last node miss a log purge; the others are caught up and their log begins later.
fn be_away(nodes: &mut [Node]) {
    assert_equal_replicas(nodes);
    let away = nodes.len() - 1;
    let last = nodes[away].info_number("raft_last_log_index");
    nodes[away].kill();
    write_beyond(&nodes[..away], last + 1);
}

fn caught_up(nodes: &[Node]) -> bool {
    let applied = nodes[2].info("raft_applied_index");
    applied.is_some() && applied == nodes[0].info("raft_applied_index")
}

fn holds_snapshot(folder: &Path) -> bool {
    fs::read_dir(folder).unwrap().any(|file| {
        file.unwrap()
            .path()
            .extension()
            .is_some_and(|it| it == "snap")
    })
}

/// Kills a node at up to `kills` steps, evenly spread over those that [`matter`].
fn comes_back_after_kills_at_steps(backend: &str, kills: usize) {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path().canonicalize().unwrap();
    let mut nodes = small_logs(&root, &["redb", "redb", backend]);
    let dir = nodes[2].dir.clone();
    let snapshots = dir.join("groups/0/snapshots");
    let trace = root.join("trace");
    let library = preload("kill_at");
    nodes[2].set_env("LD_PRELOAD", library.to_str());
    nodes[2].set_env("KVD_KILL_DIR", dir.to_str());
    nodes[2].set_env("KVD_KILL_TRACE", trace.to_str());
    be_away(&mut nodes);
    nodes[2].start();
    assert_equal_replicas(&nodes);
    let durable = nodes[2]
        .info("backend_capabilities")
        .unwrap()
        .contains("durable");
    let removed = |steps: &[Step]| {
        steps
            .iter()
            .position(|step| step.name == "remove" && step.path.starts_with(&snapshots))
    };
    if durable {
        until("the received file is removed", || {
            removed(&steps(&trace)).is_some()
        });
    }
    let mut seen = steps(&trace);
    assert!(!seen.is_empty(), "{backend}: no snapshot was installed");
    let end = removed(&seen).map_or(seen.len(), |at| at + 1);
    seen.truncate(end);
    let matter = matter(&seen);
    let kills = kills.min(matter.len());
    eprintln!(
        "{backend}: {} steps, {} of them matter, killed at {kills}",
        seen.len(),
        matter.len()
    );
    let mut killed = 0;
    nodes[2].set_env("KVD_KILL_TRACE", None);
    for at in (0..kills).map(|n| matter[(2 * n + 1) * matter.len() / (2 * kills)]) {
        be_away(&mut nodes);
        nodes[2].set_env("KVD_KILL_AT", Some(&at.to_string()));
        nodes[2].spawn();
        // Steps differ slightly between runs, so the last ones may never be reached.
        until("the node is killed, or has caught up", || {
            nodes[2].exited().is_some()
                || caught_up(&nodes) && (!durable || !holds_snapshot(&snapshots))
        });
        killed += usize::from(nodes[2].exited().is_some());
        nodes[2].kill();
        nodes[2].set_env("KVD_KILL_AT", None);
        nodes[2].start();
        assert_equal_replicas(&nodes);
    }
    assert!(killed > 0);
}

#[test]
fn redb_recovers_from_kills_during_snapshot_install() {
    comes_back_after_kills_at_steps("redb", rounds(4, usize::MAX));
}

#[test]
fn sled_recovers_from_kills_during_snapshot_install() {
    comes_back_after_kills_at_steps("sled", rounds(2, 100));
}

#[test]
fn fjall_recovers_from_kills_during_snapshot_install() {
    comes_back_after_kills_at_steps("fjall", rounds(2, 100));
}

#[test]
fn a_volatile_engine_recovers_from_kills_during_snapshot_install() {
    comes_back_after_kills_at_steps("memory", rounds(2, 100));
}

/// Each entry exceeds the log's size limit, so each is purged once it is durable. A purge that
/// starts between an entry's append and its apply stops short of it, so allow a few tries.
#[test]
fn a_purge_reaches_the_latest_durable_state() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = small_logs(temp.path(), &["redb"]).remove(0);
    let mut client = node.client();
    let value = "x".repeat(150_000);
    let is_cut = |entry: u64| {
        let mut patience = Patience::new(Duration::from_secs(10));
        while node.info_number("raft_purged_index") < entry {
            if patience.is_over() {
                return false;
            }
            pause("polling", Duration::from_millis(20));
        }
        true
    };
    let tries = 3;
    let cut = (0..tries).any(|_| {
        assert_eq!(client.call(&["SET", "large", &value]), Reply::Ok);
        is_cut(node.info_number("raft_applied_index"))
    });
    assert!(cut, "{}", node.log());
}
