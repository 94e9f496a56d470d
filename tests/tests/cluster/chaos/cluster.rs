//! Members that reach each other through proxies, and whose disks and clocks can be made to fail.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::proxy::{Id, Wires, source_address};
use kvd_tests::{Client, Node, PATIENCE, env_number, until};
use rand::Rng as _;
use rand::rngs::StdRng;

use super::disks::{Armed, FLOOR_BYTES, Mount};
use super::membership::Change;
use super::report::Report;
use crate::preload::preload;

/// The fault state of a member.
#[derive(Default)]
pub(super) struct State {
    id: Arc<Mutex<Id>>,
    /// The address of its proxy.
    pub(super) addr: String,
    paused: bool,
    pub(super) hangs: bool,
    /// Its disk failed or was full since it last started, so it may exit.
    pub(super) fallible: bool,
    /// The fault injected into its disk.
    pub(super) armed: Option<Armed>,
    /// Its log was damaged: it cannot start until it is replaced.
    pub(super) damaged: bool,
    /// A file that fills its disk.
    pub(super) filler: Option<PathBuf>,
}

/// How long the administrator waits for a reply before the next fault is injected.
pub(super) const SHORTLY: Duration = Duration::from_secs(1);

/// How long commands wait for a leader.
const HOLD_MS: &str = "2000";

/// kvd's default election timeout.
pub(super) const ELECTION_MS: u64 = 250;

/// Entries between two log purges are few, so that members catch up by snapshots as well.
const LOG_BYTES: &str = "100000";

/// A cluster with fault injection.
pub(super) struct Cluster<'a> {
    pub(super) nodes: Vec<Node>,
    pub(super) wires: Arc<Wires>,
    pub(super) states: Vec<State>,
    /// The membership change in progress.
    pub(super) change: Option<Change>,
    pub(super) report: &'a Mutex<Report>,
    root: PathBuf,
    pub(super) mounts: Vec<Mount>,
}

impl<'a> Cluster<'a> {
    pub(super) fn start(root: &Path, backends: &[&str], report: &'a Mutex<Report>) -> Self {
        // The sync notes contain canonical paths.
        let root = root.canonicalize().unwrap();
        let mut cluster = Cluster {
            nodes: Vec::new(),
            wires: Arc::default(),
            states: Vec::new(),
            change: None,
            report,
            root,
            mounts: Vec::new(),
        };
        for (n, backend) in backends.iter().enumerate() {
            cluster.add(n, backend);
        }
        for n in 1..cluster.nodes.len() {
            cluster.join(n);
        }
        // A node that restarts with an empty disk waits to be added, instead of bootstrapping its
        // own cluster.
        cluster.nodes[0].set_env("KVD_NO_BOOTSTRAP", Some("true"));
        cluster
    }

    /// Starts one more node.
    fn add(&mut self, n: usize, backend: &str) {
        let disk = self.root.join(format!("disk{n}"));
        fs::create_dir(&disk).unwrap();
        self.mounts.extend(Mount::over(&disk));
        let mut node = Node::new(&disk, &format!("node{n}"), backend).with_deltas();
        set_timeouts(&mut node, ELECTION_MS);
        let id = Arc::<Mutex<Id>>::default();
        let proxy = self.wires.proxy(node.raft_port, id.clone()).unwrap();
        let addr = format!("127.0.0.1:{proxy}");
        let floor = FLOOR_BYTES.to_string();
        let mut node = node
            .with(&["--announce-raft-addr", &addr])
            .with(&["--hold", HOLD_MS])
            .env("KVD_MAX_LOG_BYTES", LOG_BYTES)
            // Small enough to force checkpoints and evictions.
            .with(&["--maxmemory", "1mb", "--min-free-bytes", &floor])
            .log_in(&self.root);
        if env_number("KVD_CHAOS_TLS").is_some_and(|tls| tls != 0) {
            let source = source_address(node.raft_port).to_string();
            node = node
                .with_tls()
                .with(&["--tls-raft", "require", "--tls-auth-clients", "yes"])
                .env("SOURCE_ADDRESS", &source);
        }
        if env_number("KVD_CHAOS_COLD").is_some_and(|cold| cold != 0) {
            node.set_env("KVD_SLOW_READS", self.root.to_str());
        }
        let shims = ["slow_io", "fail_io", "lose_unsynced", "clock", "source"].map(preload);
        let shims = shims.map(|shim| shim.to_str().unwrap().to_owned());
        let dir = node.dir.clone();
        node.set_env("LD_PRELOAD", Some(&shims.join(":")));
        node.set_env("KVD_FAIL_DIR", dir.to_str());
        node.set_env("KVD_FAIL_ARMED", self.beside(n, "fails").to_str());
        node.set_env("KVD_SLOW_ARMED", self.beside(n, "slow").to_str());
        node.set_env("KVD_POWER_DIR", dir.to_str());
        node.set_env("KVD_POWER_NOTES", self.beside(n, "notes").to_str());
        node.set_env("KVD_CLOCK", self.beside(n, "clock").to_str());
        if n > 0 {
            node.set_env("KVD_NO_BOOTSTRAP", Some("true"));
        }
        node.start();
        self.nodes.push(node);
        self.states.push(State {
            id,
            addr,
            ..State::default()
        });
        self.learn_id(n);
    }

    /// Restarts all members of a healed cluster with this election timeout.
    pub(super) fn restart_with_timeout(&mut self, election_ms: u64) {
        for n in 0..self.nodes.len() {
            self.kill(n);
            set_timeouts(&mut self.nodes[n], election_ms);
        }
        self.settle();
    }

    pub(super) fn id(&self, n: usize) -> Id {
        *self.states[n].id.lock().unwrap()
    }

    /// A node that restarts with an empty disk has a new identity.
    pub(super) fn learn_id(&self, n: usize) {
        let text = self.nodes[n].info("raft_node_id").unwrap();
        *self.states[n].id.lock().unwrap() = Id::from_str_radix(&text, 16).unwrap();
    }

    /// The path of a member's auxiliary file, outside its disk.
    pub(super) fn beside(&self, n: usize, what: &str) -> PathBuf {
        self.root.join(format!("node{n}.{what}"))
    }

    pub(super) fn happened(&self, what: &'static str) {
        self.report.lock().unwrap().happened(what, 1);
    }

    /// Whether it is running, and neither paused nor hung.
    pub(super) fn awake(&self, n: usize) -> bool {
        self.nodes[n].pid().is_some() && !self.states[n].paused && !self.states[n].hangs
    }

    /// Checks that a member exits only after a disk fault, and logs why.
    pub(super) fn look_after(&mut self, n: usize) {
        let Some(status) = self.nodes[n].exited() else {
            return;
        };
        let log = self.nodes[n].log();
        let last = log
            .lines()
            .rfind(|line| line.contains("ERROR") || line.starts_with("kvd: "));
        let last = last.unwrap_or_default();
        let blames_disk = ["Input/output error", "No space left on device"]
            .iter()
            .any(|error| last.contains(error));
        let allowed = self.states[n].fallible && status.code() == Some(exit::IO) && blames_disk;
        assert!(allowed, "node{n} ended with {status}: {last}");
        self.nodes[n].kill();
        self.forget_what_fired(n);
        self.happened("exits after a disk error");
    }

    /// Checks all members. Like a supervisor, restarts some of those that exited, even if their
    /// disk still fails.
    pub(super) fn supervise(&mut self, random: &mut StdRng) {
        for n in 0..self.nodes.len() {
            self.look_after(n);
            let state = &self.states[n];
            let down = self.nodes[n].pid().is_none() && !state.damaged;
            if down && random.next_u64().is_multiple_of(3) {
                self.nodes[n].spawn();
                self.happened("restarts during faults");
            }
        }
    }

    pub(super) fn kill(&mut self, n: usize) {
        self.look_after(n);
        self.nodes[n].kill();
        self.forget_what_fired(n);
        self.states[n].paused = false;
        if self.states[n].hangs {
            self.end_delay(n);
        }
    }

    pub(super) fn pause(&mut self, n: usize) {
        self.nodes[n].pause();
        self.states[n].paused = true;
    }

    pub(super) fn set_clock(&self, n: usize, off_ms: i64) {
        // Replace the file atomically, since the node may read it at any time.
        let file = self.beside(n, "clock");
        let new = file.with_extension("clock-new");
        fs::write(&new, off_ms.to_string()).unwrap();
        fs::rename(&new, &file).unwrap();
    }

    /// Requests a leadership transfer, which may well fail.
    pub(super) fn hand_over(&self, from: usize, to: usize) {
        let call = ["RAFT.TRANSFER_LEADER", &format!("node{to}")];
        if self.ask(from, &call, SHORTLY) == Some(Reply::Ok) {
            self.happened("leadership transfers");
        }
    }

    pub(super) fn ask(&self, n: usize, call: &[&str], patience: Duration) -> Option<Reply> {
        let mut client = Client::connect(&self.nodes[n].addr()).ok()?;
        client.set_patience(patience);
        client.try_call(call).ok()
    }

    /// Heals links, disks and processes. A membership change continues.
    pub(super) fn mend(&mut self) {
        self.wires.heal();
        for n in 0..self.nodes.len() {
            self.mend_disk(n);
            if std::mem::take(&mut self.states[n].paused) {
                self.nodes[n].resume();
            }
        }
        for n in 0..self.nodes.len() {
            if self.nodes[n].pid().is_some() {
                self.answers_or_ends(n);
            }
            let state = &self.states[n];
            if self.nodes[n].pid().is_none() && !state.damaged {
                self.nodes[n].start();
                self.states[n].fallible = false;
            }
        }
    }

    /// Waits until a process replies, or has exited because of an earlier disk fault.
    fn answers_or_ends(&mut self, n: usize) {
        // A failed sync must stop the node.
        let must_end = self.states[n]
            .armed
            .take()
            .is_some_and(|armed| armed.has_failed);
        let what = if must_end {
            format!("node{n} has ended, since a sync failed")
        } else {
            format!("node{n} answers, or has ended")
        };
        until(&what, || {
            let answers = || {
                let client = Client::connect(&self.nodes[n].addr()).ok();
                let reply = client.and_then(|mut client| client.try_call(&["PING"]).ok());
                reply.is_some_and(|reply| reply.error_prefix() != Some("LOADING"))
            };
            let answers = !must_end && answers();
            answers || self.nodes[n].exited().is_some()
        });
        self.look_after(n);
    }

    /// Heals everything and waits until every node is a member with a leader.
    pub(super) fn settle(&mut self) {
        for n in 0..self.nodes.len() {
            self.set_clock(n, 0);
        }
        self.mend();
        self.finish_change();
        for n in 0..self.nodes.len() {
            until("it has a leader", || {
                // A node can answer between a failed call to its disk and its exit.
                if self.nodes.iter_mut().any(|node| node.exited().is_some()) {
                    self.mend();
                }
                let leader = self.nodes[n].info("raft_leader");
                leader.is_some_and(|leader| !leader.is_empty())
            });
        }
    }

    /// Checks that the members' own comparison finds equal contents.
    pub(super) fn compare(&self) {
        let mut verdict = None;
        until("all members compare their contents", || {
            let reply = self.ask(0, &["RAFT.COMPARE"], PATIENCE);
            if let Some(Reply::Array(parts)) = &reply {
                verdict = parts.get(1).cloned();
            }
            verdict.is_some() && verdict != Some(Reply::bulk("incomplete"))
        });
        assert_eq!(verdict, Some(Reply::bulk("equal")), "the members differ");
    }

    /// Stops all nodes and verifies their files.
    pub(super) fn verify(&mut self) {
        for node in &mut self.nodes {
            assert_eq!(node.terminate(), Some(exit::OK), "{}", node.dir.display());
            let dir = node.dir.to_str().unwrap();
            for what in ["log", "data"] {
                let output = kvd_tests::kvd(&[what, "verify", dir]);
                let said = String::from_utf8_lossy(&output.stderr);
                let code = output.status.code();
                assert_eq!(code, Some(exit::OK), "{what} verify: {said}");
            }
        }
    }

    /// Counts events in the members' logs.
    pub(super) fn read_logs(&self) {
        let mut report = self.report.lock().unwrap();
        for node in &self.nodes {
            for line in node.log().lines() {
                for (words, what) in [
                    ("this node leads", "leaders elected"),
                    ("a snapshot was installed", "snapshots installed"),
                    ("an unfinished write at the end", "torn tails truncated"),
                    (
                        "entries that a snapshot replaced",
                        "logs that a snapshot replaced",
                    ),
                    ("the disk hangs:", "hangs reported"),
                    ("handing leadership over", "transfers away from a disk"),
                    ("the disk is nearly full", "disks nearly full"),
                ] {
                    if line.contains(words) {
                        report.happened(what, 1);
                    }
                }
            }
        }
    }

    /// Saves all files for debugging.
    pub(super) fn keep_evidence(&mut self, to: &Path) {
        for (n, node) in self.nodes.iter_mut().enumerate() {
            if let Some(pid) = node.pid() {
                let threads = threads(pid);
                drop(fs::write(
                    self.root.join(format!("node{n}.threads")),
                    threads,
                ));
            }
            node.kill();
        }
        drop(fs::remove_dir_all(to));
        let copied = std::process::Command::new("cp")
            .arg("-a")
            .arg(&self.root)
            .arg(to)
            .status();
        println!("evidence in {}: {copied:?}", to.display());
    }
}

/// Sets the timeouts of later starts, in the ratio of their defaults.
fn set_timeouts(node: &mut Node, election_ms: u64) {
    let heartbeat_ms = election_ms * 3 / 10;
    node.set_env("KVD_ELECTION_TIMEOUT", Some(&format!("{election_ms}ms")));
    node.set_env("KVD_HEARTBEAT_INTERVAL", Some(&format!("{heartbeat_ms}ms")));
}

/// The kernel's wait state of each thread of a process.
fn threads(pid: u32) -> String {
    let of = |dir: &Path, what: &str| fs::read_to_string(dir.join(what)).unwrap_or_default();
    let process = PathBuf::from(format!("/proc/{pid}"));
    let status = of(&process, "status");
    let state = status.lines().find(|line| line.starts_with("State:"));
    let mut told = format!("{}\n", state.unwrap_or("gone"));
    // Threads may exit at any time.
    let tasks = fs::read_dir(process.join("task")).into_iter().flatten();
    for task in tasks.flatten() {
        let files = ["comm", "wchan", "syscall"];
        let lines = files.map(|what| of(&task.path(), what).trim().to_owned());
        told += &format!("{}\n", lines.join("\t"));
    }
    told
}

impl Drop for Cluster<'_> {
    fn drop(&mut self) {
        // Stop the nodes before their disks are removed.
        for node in &mut self.nodes {
            node.kill();
        }
    }
}
