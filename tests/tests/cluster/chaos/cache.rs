//! Drives the workload of a full cache against real nodes. Its checker reads the log from the archive.

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::workloads::cache::{CacheHistory, LIMIT_BYTES, PREFIX};
use kvd_tests::{Client, Node, done, history, leader, pause, text, until};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::clients::{PATIENCE, Shared};

pub(super) struct CacheLoad {
    history: Mutex<CacheHistory>,
    archive: PathBuf,
}

impl CacheLoad {
    pub(super) fn new(root: &Path, seed: u64) -> Self {
        CacheLoad {
            history: Mutex::new(CacheHistory::new(seed)),
            archive: root.join("archive"),
        }
    }

    /// Gives a node the settings of its next start.
    pub(super) fn configure(&self, node: &mut Node) {
        let policy = self.history.lock().unwrap().policy();
        for (variable, value) in [
            ("KVD_MAXMEMORY_POLICY", policy),
            ("KVD_MAX_CACHE_BYTES", &LIMIT_BYTES.to_string()),
            ("KVD_CACHE_PREFIXES", PREFIX),
            ("KVD_ARCHIVE", text(&self.archive)),
            ("KVD_ARCHIVE_MAX_LAG", "1s"),
        ] {
            node.set_env(variable, Some(value));
        }
    }

    /// Waits until the settings are in force, and the archive takes every further entry.
    pub(super) fn await_start(nodes: &[Node]) {
        until("eviction and the archive have begun", || {
            let leader = &nodes[leader(nodes)];
            leader.info("eviction_state").as_deref() == Some("on")
                && leader.info_number("archive_last_base_time") > 0
        });
    }

    /// Sends requests through one node after another until told to stop.
    pub(super) fn run(&self, shared: &Shared<'_>, id: usize, seed: u64) {
        let mut random = StdRng::seed_from_u64(seed);
        let mut connection = None::<Client>;
        while !shared.stopped() {
            let pause_ms = random.next_u64() % 10;
            pause("limits the rate of writes", Duration::from_millis(pause_ms));
            let Some(client) = &mut connection else {
                let addr = &shared.addrs[random.next_u64() as usize % shared.addrs.len()];
                connection = Client::connect(addr).ok();
                continue;
            };
            client.set_patience(PATIENCE);
            let request = self.history.lock().unwrap().next(id, random.next_u64());
            let fate = history::fate(self.send(client, &request).as_ref());
            shared.note("cache", false, fate);
            if fate.is_some() || random.next_u64().is_multiple_of(30) {
                connection = None;
            }
        }
    }

    /// Checks a healed cluster, and returns the number of evictions that clients noticed under the faults.
    pub(super) fn check(&self, nodes: &[Node]) -> Result<usize, String> {
        let noticed = self.history.lock().unwrap().misses();
        let counted = self.check_counts(nodes);
        self.read_archive(nodes);
        self.history.lock().unwrap().check()?;
        counted.map(|()| noticed)
    }

    fn check_counts(&self, nodes: &[Node]) -> Result<(), String> {
        let writes = self.history.lock().unwrap().final_writes();
        self.send_all(&nodes[0], &writes);
        let used_bytes = |node: &Node| node.info("used_memory_dataset")?.parse::<u64>().ok();
        until("eviction has caught up", || {
            let leader = &nodes[leader(nodes)];
            leader
                .client()
                .try_call(&["DBSIZE"])
                .is_ok_and(|reply| !reply.is_error())
                && used_bytes(leader).is_some_and(|bytes| bytes <= LIMIT_BYTES)
        });
        for node in nodes {
            until("the member has counted", || used_bytes(node).is_some());
            self.send_all(node, &CacheHistory::final_reads());
            let used_bytes = used_bytes(node).unwrap();
            self.history.lock().unwrap().check_count(used_bytes)?;
        }
        Ok(())
    }

    fn read_archive(&self, nodes: &[Node]) {
        let applied = nodes
            .iter()
            .map(|node| node.info_number("raft_applied_index"));
        let last_index = applied.max().unwrap();
        until("the archive has caught up", || {
            nodes[leader(nodes)].info_number("archive_index") >= last_index
        });
        let find = [
            "archive",
            "find",
            text(&self.archive),
            "--quick",
            "--limit=100000000",
        ];
        let sets = ["--command=set", &format!("--key={PREFIX}*")];
        let found =
            done(&[&find[..], &sets].concat()) + &done(&[&find[..], &["--command=evict"]].concat());
        let mut history = self.history.lock().unwrap();
        for line in found.lines() {
            let words: Vec<_> = line.split_whitespace().collect();
            if let [position, _time, _db, command @ ..] = &words[..]
                && let Some((index, _batch)) = position.split_once('.')
            {
                history.add_logged(index.parse().unwrap(), command);
            }
        }
    }

    fn send_all(&self, node: &Node, requests: &[Vec<String>]) {
        for request in requests {
            until("the request succeeds", || {
                let reply = self.send(&mut node.client(), request);
                reply.is_some_and(|reply| !reply.is_error())
            });
        }
    }

    fn send(&self, client: &mut Client, request: &[String]) -> Option<Reply> {
        let reply = client.try_call(request).ok();
        self.history.lock().unwrap().record(request, reply.as_ref());
        reply
    }
}
