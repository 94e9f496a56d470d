//! Rewritten data takes little space, and kvd's own upkeep causes no refusal on a small volume.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use std::{fs, thread};

use kvd::resp::Reply;
use kvd_plugin_api::space::allocated_bytes;
use kvd_tests::{
    Node, assert_equal_replicas, join, leave_out, pause, request, shared, text,
    transfer_leadership, until,
};

use super::failed_syncs::enter_own_mounts;
use crate::preload::preload;
use crate::slow::delays::{HANG, delay, delayable, release};

const MIB: u64 = 1 << 20;

/// Keys whose values are written again and again.
#[derive(Clone, Copy)]
struct Load {
    keys: usize,
    value_bytes: usize,
    /// The commands of one pipeline.
    depth: usize,
}

const PAGES: Load = Load {
    keys: 100,
    value_bytes: 50_000,
    depth: 1,
};

const SESSIONS: Load = Load {
    keys: 10_000,
    value_bytes: 1000,
    depth: 100,
};

impl Load {
    /// Writes each key so many times, and expects no error. `after` gets the bytes written so far.
    fn run(self, node: &Node, rounds: usize, mut after: impl FnMut(usize)) {
        let mut client = node.client();
        let mut state = 1_u64;
        let noise: Vec<u8> = std::iter::repeat_with(|| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (state >> 56) as u8
        })
        .take(self.value_bytes)
        .collect();
        for first in (0..rounds * self.keys).step_by(self.depth) {
            let set = |n: usize| {
                let key = format!("key:{}", n % self.keys);
                let mut value = noise.clone();
                value.rotate_left(n % self.value_bytes);
                request(&[b"SET", key.as_bytes(), &value])
            };
            let pipeline: Vec<u8> = (first..first + self.depth).flat_map(set).collect();
            client.send_raw(&pipeline).unwrap();
            for n in first..first + self.depth {
                assert_eq!(client.receive().unwrap(), Reply::Ok, "{n}\n{}", node.log());
            }
            after((first + self.depth) * self.value_bytes);
        }
    }

    /// Writes each key so many times, at no more than 8 MB a second.
    fn run_evenly(self, node: &Node, rounds: usize, mut after: impl FnMut()) {
        let began = Instant::now();
        self.run(node, rounds, |bytes| {
            let due = Duration::from_secs_f64(bytes as f64 / 8e6);
            pause("the load's rate", due.saturating_sub(began.elapsed()));
            after();
        });
    }
}

fn on_volume(root: &Path, backend: &str, bytes: u64) -> Node {
    member_on_volume(root, "node0", backend, bytes)
}

fn member_on_volume(root: &Path, name: &str, backend: &str, bytes: u64) -> Node {
    Node::new(root, name, backend)
        .env("LD_PRELOAD", text(&preload("small_volume")))
        .env("SMALL_VOLUME_DIR", text(&root.join(name)))
        .env("SMALL_VOLUME_BYTES", &bytes.to_string())
}

#[test]
fn rewritten_keys_take_a_few_times_their_size() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "redb");
    node.start();
    let mut peak = 0;
    PAGES.run_evenly(&node, 24, || peak = peak.max(allocated_bytes(&node.dir)));
    let data_bytes = (PAGES.keys * PAGES.value_bytes) as u64;
    assert!(peak <= 4 * data_bytes + 48 * MIB, "{} MiB", peak / MIB);
}

#[test]
fn writes_that_change_nothing_reserve_no_space() {
    const WRITES: usize = 1000;
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = on_volume(temp.path(), "redb", 1024 * MIB);
    node.start();
    let mut client = node.client();
    assert_eq!(client.call(&["SET", "lock", "a"]), Reply::Ok);
    let value = "b".repeat(PAGES.value_bytes);
    let before = node.info_number("raft_disk_free_bytes");
    let mut lowest = before;
    for _ in 0..WRITES {
        assert_eq!(client.call(&["SET", "lock", &value, "NX"]), Reply::Null);
        lowest = lowest.min(node.info_number("raft_disk_free_bytes"));
    }
    // A logged write reserves several times its size.
    let reserved = before - lowest;
    assert!(reserved < (WRITES * value.len()) as u64, "{reserved}");
}

#[test]
fn pops_through_a_slow_follower_get_their_jobs_while_the_log_is_purged() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes =
        ["node0", "node1", "node2"].map(|name| delayable(Node::new(temp.path(), name, "redb")));
    join(&mut nodes);
    transfer_leadership(&nodes, 0);
    let [leader, _, slow] = &nodes;
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut producer = leader.client();
            let mut worker = slow.client();
            for job in (0..).take_while(|_| !is_done.load(Relaxed)) {
                let job = job.to_string();
                assert_eq!(producer.call(&["LPUSH", "jobs", &job]), Reply::Int(1));
                assert_eq!(worker.call(&["RPOP", "jobs"]), Reply::bulk(job));
            }
        });
        scope.spawn(|| {
            // The follower falls several of the leader's checkpoints behind, and then catches up.
            while !is_done.load(Relaxed) {
                delay(slow, "sync", Duration::from_millis(900), "groups/0/log");
                pause("the follower lags", Duration::from_secs(5));
                release(slow);
                pause("the follower catches up", Duration::from_secs(1));
            }
        });
        let load = scope.spawn(|| PAGES.run_evenly(leader, 24, || {})).join();
        is_done.store(true, Relaxed);
        load.unwrap();
    });
    assert_equal_replicas(&nodes);
    assert_eq!(slow.info_number("raft_snapshots_installed"), 0);
    until("every log is short", || {
        nodes
            .iter()
            .all(|node| node.info_number("raft_log_bytes") < 24 * MIB)
    });
}

#[test]
fn the_log_that_is_kept_for_a_member_outlasts_restarts_of_the_others() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = ["node0", "node1", "node2"].map(|name| Node::new(temp.path(), name, "redb"));
    join(&mut nodes);
    transfer_leadership(&nodes, 0);
    nodes[2].kill();
    PAGES.run(&nodes[0], 4, |_| {});
    for node in &nodes[..2] {
        until("the values are in the engine", || {
            node.info_number("backend_durable_behind") == 0
        });
    }
    for n in [1, 0, 1, 0] {
        nodes[n].kill();
        nodes[n].start();
    }
    nodes[2].start();
    assert_equal_replicas(&nodes);
    assert_eq!(nodes[2].info_number("raft_snapshots_installed"), 0);
}

#[test]
fn rewrites_on_a_small_volume_slow_down_instead_of_being_refused() {
    let _shared = shared();
    for backend in ["redb", "fjall"] {
        let temp = tempfile::tempdir().unwrap();
        let mut node = on_volume(temp.path(), backend, 64 * MIB);
        node.start();
        SESSIONS.run(&node, 10, |_| {});
        assert!(!node.log().contains("nearly full"), "{}", node.log());
    }
}

/// The log that is kept for the absent member must give way, on the leader and on the follower.
#[test]
fn volumes_that_fill_up_while_a_member_is_down_refuse_growth_and_take_deletions() {
    let _shared = shared();
    for value_bytes in [2_000_000, 14_000_000] {
        let temp = tempfile::tempdir().unwrap();
        let mut nodes = ["node0", "node1", "node2"]
            .map(|name| member_on_volume(temp.path(), name, "redb", 128 * MIB));
        join(&mut nodes);
        transfer_leadership(&nodes, 0);
        nodes[2].kill();
        let (mut client, value) = (nodes[0].client(), "x".repeat(value_bytes));
        let mut replies = (0..).map(|key| client.call(&["SET", &key.to_string(), &value]));
        let refusal = replies.find(Reply::is_error).unwrap();
        assert_eq!(refusal.error_prefix(), Some("MISCONF"), "{refusal:?}");
        until("a deletion is applied", || {
            !client.call(&["DEL", "0"]).is_error()
        });
    }
}

/// The container is only described to the node, and the test adds up its use as the kernel would.
#[test]
fn files_on_a_tmpfs_count_towards_the_memory_of_a_container() {
    const LIMIT: u64 = 128 * MIB;
    let _shared = shared();
    if !enter_own_mounts() {
        return leave_out("a data directory on a tmpfs", "it needs root");
    }
    let temp = tempfile::tempdir().unwrap();
    let data = temp.path().join("data");
    fs::create_dir(&data).unwrap();
    let run = |command: &[&str]| {
        let status = Command::new(command[0]).args(&command[1..]).status();
        assert!(status.unwrap().success(), "{command:?}");
    };
    run(&["mount", "-t", "tmpfs", "data", text(&data)]);
    run(&["mount", "-t", "tmpfs", "limits", "/sys/fs/cgroup"]);
    fs::create_dir("/sys/fs/cgroup/memory").unwrap();
    for file in ["memory.max", "memory/memory.limit_in_bytes"] {
        fs::write(Path::new("/sys/fs/cgroup").join(file), LIMIT.to_string()).unwrap();
    }
    let mut node = Node::new(&data, "node0", "redb");
    node.start();
    let status = format!("/proc/{}/status", node.pid().unwrap());
    let check_use = || {
        let status = fs::read_to_string(&status).unwrap();
        let line = status.lines().find(|line| line.starts_with("RssAnon:"));
        let kib: u64 = line
            .unwrap()
            .split_whitespace()
            .nth(1)
            .unwrap()
            .parse()
            .unwrap();
        let used = kib * 1024 + allocated_bytes(&node.dir);
        assert!(used < LIMIT, "{} MiB", used / MIB);
    };
    SESSIONS.run(&node, 15, |_| check_use());

    // Data that does not fit is refused.
    let (mut client, value) = (node.client(), "x".repeat(100_000));
    let replies = (0..).map(|key| client.call(&["SET", &format!("new:{key}"), &value]));
    let refusal = replies.inspect(|_| check_use()).find(Reply::is_error);
    assert_eq!(refusal.unwrap().error_prefix(), Some("MISCONF"));
    drop(node);
    run(&["umount", "--lazy", text(&data), "/sys/fs/cgroup"]);
}

/// At level 13, redb stores these values in nearly twice their size, so the copy is larger than expected.
#[test]
fn a_compaction_that_outgrows_its_estimate_causes_no_refusal() {
    const STRINGS: Load = Load {
        keys: 750,
        value_bytes: 70_000,
        depth: 10,
    };
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = on_volume(temp.path(), "redb", 256 * MIB).with(&["--max-feature-level", "13"]);
    node.start();
    for _ in 0..2 {
        STRINGS.run(&node, 1, |_| {});
        until("the strings are in the engine", || {
            node.info_number("backend_durable_behind") == 0
        });
    }
    thread::scope(|scope| {
        // It may give up for lack of space.
        let compaction = scope.spawn(|| node.client().call(&["COMPACT"]));
        while !compaction.is_finished() {
            Load {
                keys: 50,
                ..STRINGS
            }
            .run(&node, 1, |_| {});
        }
    });
    STRINGS.run(&node, 1, |_| {});
}

/// The compaction's copy holds the space for as long as its sync hangs.
#[test]
fn deletions_pass_the_writes_that_wait_for_space_but_scripts_do_not() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let libraries = [preload("small_volume"), preload("slow_io")];
    let libraries = libraries.each_ref().map(|path| text(path)).join(":");
    let node = delayable(on_volume(temp.path(), "redb", 128 * MIB));
    let mut node = node.env("LD_PRELOAD", &libraries);
    node.start();
    let values = Load {
        keys: 400,
        value_bytes: 65_000,
        ..PAGES
    };
    values.run(&node, 1, |_| {});
    until("the values are in the engine, and the log is gone", || {
        let engine = node.info_number("backend_disk_bytes");
        let files = allocated_bytes(&node.dir);
        let free = node.info_number("backend_disk_available_bytes")
            + node.info_number("backend_disk_reserve_bytes")
            + node.info_number("raft_disk_floor_bytes");
        // The ballast and the log's last chunk stay, and the node has measured all that.
        engine > 20 * MIB && files < engine + 8 * MIB && files + free > 127 * MIB
    });
    // A write needs three times its size. This one fits only without the copy.
    let bytes = (node.info_number("backend_disk_available_bytes") - 6 * MIB) / 3;
    let await_waiting = |count: usize| {
        until(&format!("{count} writes wait"), || {
            let queue = node.info("queuestat_writes").unwrap();
            queue.contains(&format!("waiting={count},"))
        });
    };
    let [mut compactor, mut writer, mut script, mut client] = [(); 4].map(|()| node.client());
    delay(&node, "sync", HANG, "groups/0/engine");
    compactor.send(&["COMPACT"]).unwrap();
    until("a compaction runs", || {
        node.info_number("backend_compacting") == 1
    });
    writer
        .send(&["SET", "large", &"x".repeat(bytes as usize)])
        .unwrap();
    await_waiting(1);
    script
        .send(&["EVAL", "return redis.call('DEL', 'key:1')", "0"])
        .unwrap();
    await_waiting(2);
    assert_eq!(client.call(&["DEL", "key:0"]), Reply::Int(1));
    assert_eq!(client.call(&["PEXPIRE", "key:2", "1"]), Reply::Int(1));
    until("a tick expires the key", || {
        client.call(&["DBSIZE"]) == Reply::Int(398)
    });
    assert_eq!(client.call(&["EXISTS", "key:1", "large"]), Reply::Int(1));
    release(&node);
    assert_eq!(writer.receive().unwrap(), Reply::Ok);
    assert_eq!(script.receive().unwrap(), Reply::Int(1));
}

#[test]
fn deleted_data_is_swept_under_a_load_that_never_pauses() {
    let _shared = shared();
    for backend in ["redb", "memory"] {
        let temp = tempfile::tempdir().unwrap();
        let mut node = Node::new(temp.path(), "node0", backend);
        node.start();
        Load { keys: 400, ..PAGES }.run(&node, 1, |_| {});
        until("the values are in the engine", || {
            node.info_number("backend_live_bytes") > 16 * MIB
        });
        let mut client = node.client();
        assert_eq!(client.call(&["FLUSHALL"]), Reply::Ok);
        until("the engine has dropped them", || {
            assert!(!client.call(&["INCR", "count"]).is_error());
            node.info_number("backend_live_bytes") < MIB
        });
    }
}
