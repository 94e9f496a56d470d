//! Crashes a member at each step of a write, an election and a clean shutdown.

use kvd::resp::Reply;
use kvd_tests::{Client, info_of, shared, until, variants};

use super::{Cluster, Part, Point, Writes, arm, ends_at, run_parts};

/// Steps of a follower.
pub(super) const FOLLOWING: &[Point] = &[
    ("log_append_before", 7),
    ("log_append_begun", 7),
    ("log_append_after", 7),
    ("apply_before", 7),
    ("apply_visible", 7),
    ("apply_after", 7),
];

/// Steps of flushing applied changes to the engine.
pub(super) const STORING: &[Point] = &[
    ("store_taken", 2),
    ("engine_write_before", 2),
    ("engine_write_after", 2),
    ("store_dropped", 2),
];

/// Steps of an engine sync.
pub(super) const SYNCING: &[Point] = &[("engine_sync_before", 1), ("engine_sync_after", 1)];

/// Steps of the leader.
pub(super) const LEADING: &[Point] = &[
    ("log_append_before", 20),
    ("log_append_begun", 20),
    ("log_append_after", 20),
    ("apply_visible", 20),
];

pub(super) const VOTING: &[Point] = &[("log_vote_before", 0), ("log_vote_after", 0)];

/// Steps of sweeping old records after FLUSHALL.
pub(super) const SWEEPING: &[Point] = &[("sweep_before", 0), ("sweep_after", 0)];

/// The log rotates to a new file.
pub(super) const CHUNK_CLOSED: &[Point] = &[("log_chunk_closed", 0)];

/// A former leader truncates its unreplicated entries.
pub(super) const TRUNCATING: &[Point] = &[
    ("log_truncate_before", 0),
    ("log_truncate_begun", 0),
    ("log_truncate_after", 0),
];

/// Steps of the leader's clean shutdown.
pub(super) const STOPPING: &[Point] = &[
    ("stop_begun", 0),
    ("stop_stepped_down", 0),
    ("stop_drained", 0),
    ("end_raft_after", 0),
    ("end_log_after", 0),
    ("engine_close_before", 0),
    ("engine_close_after", 0),
    ("stop_after", 0),
];

/// The member that crashes, and one that does not.
struct Scene {
    n: usize,
    own: String,
    other: String,
}

impl Scene {
    fn of(cluster: &Cluster, n: usize) -> Self {
        Scene {
            n,
            own: cluster.nodes[n].addr(),
            other: cluster.beside(n),
        }
    }

    /// Waits until the crashing member reports 0 for this INFO field, or has exited. Continuous
    /// writes would delay its flushes for a long time.
    fn rests(&self, field: &str) {
        until(field, || {
            info_of(&self.own, field).is_none_or(|left| left == "0")
        });
    }
}

/// Crashes a follower at a failpoint while `go_on` runs, and restarts it.
fn follower_ends(cluster: &mut Cluster, point: Point, mut go_on: impl FnMut(&Scene, &mut Writes)) {
    let n = cluster.follower();
    let scene = Scene::of(cluster, n);
    cluster.nodes[n].kill();
    arm(&mut cluster.nodes[n], point);
    cluster.nodes[n].spawn();
    let Cluster { nodes, writes, .. } = cluster;
    ends_at(&mut nodes[n], point, || go_on(&scene, writes));
    nodes[n].start();
    cluster.check(point.0);
}

#[test]
fn a_member_recovers_from_a_crash_at_each_step_of_a_write() {
    let _shared = shared();
    let parts: [Part; 2] = [crash_in_checkpoints, crash_in_other_steps_of_a_write];
    run_parts(Cluster::of_redb, &parts);
}

fn crash_in_checkpoints(cluster: &mut Cluster) {
    for point in STORING {
        follower_ends(cluster, *point, |scene, writes| {
            writes.some(&scene.other);
            scene.rests("backend_waiting_changes");
        });
    }
    for point in SYNCING {
        follower_ends(cluster, *point, |scene, writes| {
            writes.some(&scene.other);
            scene.rests("backend_durable_behind");
        });
    }
}

fn crash_in_other_steps_of_a_write(cluster: &mut Cluster) {
    for point in FOLLOWING {
        follower_ends(cluster, *point, |scene, writes| {
            writes.some(&scene.other);
        });
    }
    for point in &variants(LEADING, STORING) {
        let n = cluster.follower();
        cluster.restart_armed(n, *point);
        cluster.let_lead(n);
        let scene = Scene::of(cluster, n);
        let Cluster { nodes, writes, .. } = cluster;
        ends_at(&mut nodes[n], *point, || {
            writes.some(&scene.other);
            if STORING.contains(point) {
                scene.rests("backend_waiting_changes");
            }
        });
        nodes[n].start();
        cluster.check(point.0);
    }
    let large = "x".repeat(3 << 20);
    for point in CHUNK_CLOSED {
        follower_ends(cluster, *point, |scene, writes| {
            let mut client = Client::connect(&scene.other).unwrap();
            writes.one(&mut client, &large);
        });
    }
    for point in SWEEPING {
        follower_ends(cluster, *point, |scene, writes| {
            writes.some(&scene.other);
            let mut client = Client::connect(&scene.other).unwrap();
            assert_eq!(client.call(&["FLUSHALL"]), Reply::Ok);
            writes.acknowledged.clear();
            scene.rests("backend_waiting_changes");
        });
    }
}

#[test]
fn a_member_recovers_from_a_crash_at_each_step_of_election_and_shutdown() {
    let _shared = shared();
    run_parts(Cluster::of_redb, &[crash_in_elections, crash_in_shutdowns]);
}

fn crash_in_elections(cluster: &mut Cluster) {
    for point in VOTING {
        follower_ends(cluster, *point, |scene, writes| {
            writes.some(&scene.other);
            let command = ["RAFT.TRANSFER_LEADER", &format!("node{}", scene.n)];
            let asked = Client::connect(&scene.other);
            // There may be no reply if the target of the transfer crashes.
            drop(asked.and_then(|mut asked| asked.try_call(&command)));
        });
    }
    for point in TRUNCATING {
        let n = leave_a_tail(cluster);
        arm(&mut cluster.nodes[n], *point);
        cluster.nodes[n].spawn();
        ends_at(&mut cluster.nodes[n], *point, || {});
        cluster.nodes[n].start();
        cluster.check(point.0);
    }
}

fn crash_in_shutdowns(cluster: &mut Cluster) {
    for point in STOPPING {
        let n = cluster.follower();
        cluster.restart_armed(n, *point);
        cluster.let_lead(n);
        let other = cluster.beside(n);
        // SHUTDOWN closes the connection instead of replying.
        drop(cluster.nodes[n].client().try_call(&["SHUTDOWN"]));
        let Cluster { nodes, writes, .. } = cluster;
        ends_at(&mut nodes[n], *point, || writes.some(&other));
        nodes[n].start();
        cluster.check(point.0);
    }
}

/// Makes the leader append unreplicated entries and crash, while the others continue. Returns its
/// index.
fn leave_a_tail(cluster: &mut Cluster) -> usize {
    let n = cluster.leader();
    let mut held = cluster.nodes[n].client();
    let (one, other) = ((n + 1) % 3, (n + 2) % 3);
    cluster.nodes[one].kill();
    cluster.nodes[other].kill();
    let last = cluster.nodes[n].info_number("raft_last_log_index");
    let value = format!("unreplicated after {last}");
    held.send(&["SET", "nobody", &value]).unwrap();
    // Raft counts an entry before the log has written it.
    until("the leader appends alone", || {
        let files = std::fs::read_dir(cluster.nodes[n].dir.join("groups/0/log/chunks")).unwrap();
        let mut contents = files.filter_map(|file| std::fs::read(file.ok()?.path()).ok());
        contents.any(|bytes| String::from_utf8_lossy(&bytes).contains(&value))
    });
    cluster.nodes[n].kill();
    for n in [one, other] {
        cluster.nodes[n].start();
    }
    cluster.leader();
    let addr = cluster.nodes[one].addr();
    let before = cluster.writes.acknowledged.len();
    until("the others keep serving", || {
        cluster.writes.some(&addr);
        cluster.writes.acknowledged.len() > before
    });
    n
}
