//! Injects random faults into real processes under load, then checks the clients' histories.
//!
//! By default each kind of fault is injected once. `tests/soak chaos` runs for ten minutes.

mod bugs;
mod cache;
mod clients;
mod cluster;
mod collections;
mod disks;
mod documents;
mod faults;
mod liveness;
mod membership;
mod pipelines;
mod report;
mod staying;

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use kvd::outcome::Fate;
use kvd::resp::Reply;
use kvd_tests::history::{self, Op, Record, keys};
use kvd_tests::workloads::cache::CLIENTS as CACHE_CLIENTS;
use kvd_tests::workloads::pipelines::CLIENTS as PIPELINE_CLIENTS;
use kvd_tests::{
    Node, assert_equal_replicas, env_number, leader, leave_out, pause, repository, shared, until,
};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use self::cache::CacheLoad;
use self::clients::{Shared, Worker};
use self::cluster::{Cluster, ELECTION_MS};
use self::collections::Collections;
use self::disks::Mount;
use self::documents::Author;
use self::faults::{Deck, FAULTS};
use self::pipelines::PipelineLoad;
use self::report::Report;
use self::staying::{DEPOSITIONS, StayingReaders};

const CLIENTS: u64 = 5;

/// The members' engines, stretch by stretch.
const ENGINES: [&str; 5] = [
    "redb,sled,fjall",
    "redb,redb,redb",
    "fjall,fjall,memory",
    "sled,sled,sled",
    EACH_ENGINE,
];

/// Five members, which some partition shapes need, covering all engines.
const EACH_ENGINE: &str = "redb,sled,fjall,memory,fjall";

/// Longer histories are slow to check and find no more.
const STRETCH_SECONDS_MAX: u64 = 45;

/// In a run that injects each fault kind once, a kind that was not injected within this time is an
/// error.
const EACH_FAULT_SECONDS_MAX: u64 = 300;

/// The delay in each direction of a long link, on which a leader has several entries in flight.
const LONG_LINK_MS: u64 = 15;

/// In a timed stretch with leases, one step in this many deposes the leader.
const STEPS_PER_DEPOSITION: u64 = 6;

/// Which faults are in this run.
fn faults() -> Vec<&'static str> {
    let known = |name: &str| FAULTS.iter().copied().find(|known| *known == name);
    let mut faults: Vec<_> = match std::env::var("KVD_CHAOS_FAULTS") {
        Ok(names) => names
            .split(',')
            .map(|name| known(name).unwrap_or_else(|| panic!("no fault '{name}' among {FAULTS:?}")))
            .collect(),
        Err(_) => FAULTS.to_vec(),
    };
    // This fault needs a separate disk per node.
    if faults.contains(&"disk-full") && !Mount::is_possible() {
        leave_out("the fault disk-full", "this user cannot mount a tmpfs");
        faults.retain(|name| *name != "disk-full");
    }
    assert!(!faults.is_empty(), "no fault is left");
    faults
}

/// One stretch of a run: some seconds of faults, then healing, then the checks.
struct Stretch<'a> {
    engines: &'a str,
    faults: &'a [&'static str],
    /// Its duration; `None` runs until every fault kind has been injected.
    seconds: Option<u64>,
    seed: u64,
    has_long_links: bool,
    /// The members read at the level `lease`, and readers stay on deposed leaders.
    has_leases: bool,
    /// The members evict the keys of a small cache.
    has_cache: bool,
    report: &'a Mutex<Report>,
}

impl Stretch<'_> {
    /// The command that reruns only this stretch.
    fn command(&self) -> String {
        let (seed, engines) = (self.seed, self.engines);
        let seconds = self
            .seconds
            .map(|seconds| format!(" KVD_CHAOS_SECONDS={seconds}"));
        let mut told = format!("KVD_SEED={seed} KVD_CHAOS_ENGINES={engines}");
        told += &seconds.unwrap_or_default();
        told += &format!(" KVD_CHAOS_LONG_LINKS={}", u8::from(self.has_long_links));
        told += &format!(" KVD_CHAOS_LEASES={}", u8::from(self.has_leases));
        told += &format!(" KVD_CHAOS_CACHE={}", u8::from(self.has_cache));
        if self.has_leases {
            told += &format!(" KVD_CHAOS_ELECTION_MS={}", self.election_ms());
        }
        if self.faults.len() < FAULTS.len() {
            told += &format!(" KVD_CHAOS_FAULTS={}", self.faults.join(","));
        }
        told
    }

    /// The election timeout while faults are injected.
    fn election_ms(&self) -> u64 {
        if !self.has_leases {
            return ELECTION_MS;
        }
        // With the default, an election takes longer than a lease lasts, even if no voter keeps its
        // promise. Only long links need that much time.
        let usual = if self.has_long_links {
            ELECTION_MS
        } else {
            40 + self.seed % 3 * 10
        };
        env_number("KVD_CHAOS_ELECTION_MS").unwrap_or(usual)
    }

    /// Runs the stretch and adds its findings to the report. Returns whether there were none.
    fn run(&self) -> bool {
        println!("{}", self.command());
        let temp = tempfile::tempdir().unwrap();
        let engines: Vec<&str> = self.engines.split(',').collect();
        let mut cluster = Cluster::start(temp.path(), &engines, self.report);
        let addrs = cluster.nodes.iter().map(Node::preferred_addr).collect();
        let collections = Collections::create(&mut cluster.nodes[0].client());
        documents::create(&mut cluster.nodes[0].client());
        let pipelines = PipelineLoad::create(&mut cluster.nodes[0].client());
        if self.has_long_links {
            cluster
                .wires
                .set_latency(Duration::from_millis(LONG_LINK_MS));
        }
        let authors = documents::INDEXES.map(|index| Mutex::new(Author::new(index, self.seed)));
        let staying = StayingReaders::new(engines.len());
        let cache = CacheLoad::new(temp.path(), self.seed);
        let mut shared = Shared::new(addrs, self.report);
        shared.cache = self.has_cache.then_some(&cache);
        shared.staying = self.has_leases.then_some(&staying);
        shared.collections = Some(&collections);
        shared.pipelines = Some(&pipelines);
        shared.authors = &authors;
        let done = catch_unwind(AssertUnwindSafe(|| {
            if self.has_cache {
                cluster
                    .nodes
                    .iter_mut()
                    .for_each(|node| cache.configure(node));
                cluster.restart_with_timeout(ELECTION_MS);
                CacheLoad::await_start(&cluster.nodes);
            }
            if self.has_leases {
                for node in &mut cluster.nodes {
                    node.set_env("KVD_READ_LEVEL", Some("lease"));
                }
                cluster.restart_with_timeout(self.election_ms());
            }
            let workers = self.disturb(&mut cluster, &shared);
            // The checks need a leader that stays, also on a busy machine.
            if self.election_ms() < ELECTION_MS {
                cluster.restart_with_timeout(ELECTION_MS);
            }
            self.judge(&mut cluster, &shared, workers);
        }));
        cluster.read_logs();
        let Err(panic) = done else {
            return true;
        };
        let evidence = format!("chaos-{}", self.seed);
        let evidence = Path::new(env!("CARGO_TARGET_TMPDIR")).join(evidence);
        cluster.keep_evidence(&evidence);
        let history =
            shared.record.lock().unwrap().lines() + &collections.lines() + &pipelines.lines();
        std::fs::write(evidence.join("history"), history).unwrap();
        let mut report = self.report.lock().unwrap();
        report.found(format!("{}\n{}", self.command(), text(&*panic)));
        false
    }

    /// Runs the clients while injecting faults.
    fn disturb<'a>(&self, cluster: &mut Cluster<'_>, shared: &'a Shared<'a>) -> Vec<Worker<'a>> {
        let mut random = StdRng::seed_from_u64(self.seed);
        let mut deck = Deck::new(self.faults, &mut random);
        let began = Instant::now();
        let workers = work(shared, self.seed, || {
            if self.has_long_links
                && let Some(pipelines) = shared.pipelines
            {
                until("entries overlap", || pipelines.overlapped() > 0);
            }
            if let Some(staying) = shared.staying {
                for way in DEPOSITIONS {
                    staying.depose(cluster, way);
                }
            }
            let (limit, pause_ms_max) = match self.seconds {
                Some(seconds) => (seconds, 1300),
                None => (EACH_FAULT_SECONDS_MAX, 400),
            };
            while began.elapsed() < Duration::from_secs(limit) {
                let pause_ms = 100 + random.next_u64() % pause_ms_max;
                pause("the time between faults", Duration::from_millis(pause_ms));
                cluster.supervise(&mut random);
                cluster.administer(&mut random);
                if random.next_u64().is_multiple_of(4) {
                    cluster.mend();
                    continue;
                }
                if let Some(staying) = shared.staying {
                    let chance = random.next_u64();
                    if self.seconds.is_some() && chance.is_multiple_of(STEPS_PER_DEPOSITION) {
                        let way = random.next_u64() as usize % DEPOSITIONS.len();
                        staying.depose(cluster, DEPOSITIONS[way]);
                        continue;
                    }
                    staying.watch_leader(cluster);
                }
                let name = match (deck.deal(), self.seconds) {
                    (Some(name), _) => name,
                    (None, Some(_)) => deck.again(&mut random),
                    (None, None) => break,
                };
                let injected = cluster.fault(name, &mut random);
                self.report.lock().unwrap().fault(name, injected);
                if !injected && self.seconds.is_none() {
                    deck.put_back(name);
                }
            }
            cluster.settle();
        });
        let mut report = self.report.lock().unwrap();
        report.stretch(self.engines, began.elapsed().as_secs());
        drop(report);
        workers
    }

    /// Checks all guarantees.
    fn judge(&self, cluster: &mut Cluster<'_>, shared: &Shared<'_>, workers: Vec<Worker<'_>>) {
        if let Some(staying) = shared.staying {
            let counts = staying.check().unwrap_or_else(|error| panic!("{error}"));
            self.report.lock().unwrap().exercised(counts);
        }
        let count = cluster.nodes.len();
        for (n, mut worker) in workers.into_iter().enumerate() {
            let settled = worker.settle(&mut cluster.nodes[n % count].client());
            settled.unwrap_or_else(|error| panic!("{error}"));
        }
        assert_equal_replicas(&cluster.nodes);
        cluster.compare();
        let term = cluster.nodes[0].info_number("raft_term");
        cluster.report.lock().unwrap().happened("terms", term);
        let mut record = shared.record.lock().unwrap();
        read_all(cluster, &mut record);
        let checked = record.check();
        // Release the lock before a panic, since the history is saved afterwards.
        drop(record);
        checked.unwrap_or_else(|error| panic!("{error}"));
        if let Some(collections) = shared.collections {
            let checked = collections.check(&mut cluster.nodes[count - 1].client());
            let counts = checked.unwrap_or_else(|error| panic!("{error}"));
            self.report.lock().unwrap().exercised(counts);
        }
        if let Some(pipelines) = shared.pipelines {
            let checked = pipelines.check(&mut cluster.nodes[0].client());
            let counts = checked.unwrap_or_else(|error| panic!("{error}"));
            let mut report = self.report.lock().unwrap();
            report.exercised(counts);
            report.happened(
                "entries overlapped, at least",
                pipelines.overlapped() as u64,
            );
        }
        if let Some(cache) = shared.cache {
            let noticed = cache
                .check(&cluster.nodes)
                .unwrap_or_else(|error| panic!("{error}"));
            self.report
                .lock()
                .unwrap()
                .exercised(vec![("evicted-keys", noticed)]);
        }
        for author in shared.authors {
            let count = author.lock().unwrap().settle(&cluster.nodes);
            self.report.lock().unwrap().exercised(vec![count]);
        }
        cluster.verify();
    }
}

/// The message of a panic.
fn text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
    text.unwrap_or_else(|| "a panic without a message".to_owned())
}

/// Runs the clients while `meanwhile` runs.
fn work<'a>(shared: &'a Shared<'a>, seed: u64, meanwhile: impl FnOnce()) -> Vec<Worker<'a>> {
    let workers = (0..CLIENTS).map(|id| Worker::new(shared, id as usize, seed * CLIENTS + id));
    let mut workers: Vec<Worker<'_>> = workers.collect();
    shared.report.lock().unwrap().begins();
    std::thread::scope(|scope| {
        // Stops the clients on drop, even after a failed check.
        struct Stop<'a>(&'a Shared<'a>);
        impl Drop for Stop<'_> {
            fn drop(&mut self) {
                self.0.stop.store(true, Ordering::Relaxed);
            }
        }
        let _stop = Stop(shared);
        for worker in &mut workers {
            scope.spawn(|| worker.run());
        }
        if let Some(collections) = shared.collections {
            for id in 0..collections::CLIENTS {
                scope.spawn(move || collections.run(shared, id, seed * CLIENTS + id as u64));
            }
        }
        if let Some(pipelines) = shared.pipelines {
            for id in 0..PIPELINE_CLIENTS {
                scope.spawn(move || pipelines.run(shared, id, seed * CLIENTS + id as u64));
            }
        }
        if let Some(cache) = shared.cache {
            for id in 0..CACHE_CLIENTS {
                scope.spawn(move || cache.run(shared, id, seed * CLIENTS + id as u64));
            }
        }
        if let Some(staying) = shared.staying {
            for n in 0..shared.addrs.len() {
                scope.spawn(move || staying.write(shared, n));
                scope.spawn(move || staying.read(shared, n));
            }
        }
        for author in shared.authors {
            scope.spawn(move || author.lock().unwrap().run(shared));
        }
        meanwhile();
    });
    shared.stop.store(false, Ordering::Relaxed);
    workers
}

/// Reads every key from every member.
fn read_all(cluster: &Cluster<'_>, record: &mut Record) {
    for node in &cluster.nodes {
        let mut client = node.client();
        for key in keys() {
            let began = record.begin();
            let reply = client.call(&["GET", key]);
            let fate = history::fate(Some(&reply));
            record.end(key, Op::Get, began, Some(&reply), fate);
        }
    }
}

/// The commit that is tested.
fn version() -> String {
    let described = Command::new("git")
        .args(["describe", "--always", "--dirty"])
        .current_dir(repository())
        .output();
    let described = described.ok().filter(|output| output.status.success());
    described.map_or("unknown".to_owned(), |output| {
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    })
}

#[test]
fn histories_of_real_processes_under_faults_are_linearizable() {
    let _shared = shared();
    let (seconds, seed) = (
        env_number("KVD_CHAOS_SECONDS"),
        env_number("KVD_SEED").unwrap_or(1),
    );
    let (told, faults) = (std::env::var("KVD_CHAOS_ENGINES").ok(), faults());
    let engines: Vec<&str> = match (&told, seconds) {
        (Some(told), _) => told.split(';').collect(),
        (None, Some(_)) => ENGINES.to_vec(),
        (None, None) => vec![EACH_ENGINE],
    };
    let report = Mutex::new(Report::new());
    {
        let mut report = report.lock().unwrap();
        report.run.insert("version", version());
        report.run.insert("seed", seed.to_string());
        let unix_s = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
        report.run.insert("began (Unix time)", unix_s.to_string());
    }
    let mut left = seconds;
    for n in 0.. {
        let stretch = Stretch {
            engines: engines[n as usize % engines.len()],
            faults: &faults,
            seconds: left.map(|left| left.min(STRETCH_SECONDS_MAX)),
            seed: seed + n,
            has_long_links: env_number("KVD_CHAOS_LONG_LINKS").unwrap_or(n % 2) != 0,
            has_leases: env_number("KVD_CHAOS_LEASES").map_or(n % 3 == 2, |leases| leases != 0),
            has_cache: env_number("KVD_CHAOS_CACHE").map_or(n % 3 == 1, |cache| cache != 0),
            report: &report,
        };
        let well = stretch.run();
        left = left.map(|left| left.saturating_sub(STRETCH_SECONDS_MAX));
        if !well || left.is_none_or(|left| left == 0) {
            break;
        }
    }
    let report = report.into_inner().unwrap();
    println!("{report}");
    let file = std::env::var_os("KVD_CHAOS_REPORT").map_or_else(
        || Path::new(env!("CARGO_TARGET_TMPDIR")).join("chaos.json"),
        |file| repository().join(file),
    );
    std::fs::write(&file, format!("{:#}\n", report.json())).unwrap();
    println!("the same as JSON: {}", file.display());
    assert!(report.is_clean(), "a consistency check failed");
    let idle = report.idle_workloads();
    assert!(idle.is_empty(), "never exercised: {idle:?}");
    let never: Vec<&&str> = { faults.iter() }
        .filter(|name| report.injected(name) == 0)
        .collect();
    assert!(
        seconds.is_some() || never.is_empty(),
        "never injected: {never:?}"
    );
}

/// The default run above is one stretch on short links. These faults strike entries in flight.
#[test]
fn overlapping_entries_on_long_links_survive_changes_of_leader() {
    let _shared = shared();
    let report = Mutex::new(Report::new());
    let stretch = Stretch {
        engines: "redb,redb,redb",
        faults: &["kill-leader", "isolate-leader", "lossy-wire", "handover"],
        seconds: None,
        seed: env_number("KVD_SEED").unwrap_or(1),
        has_long_links: true,
        has_leases: false,
        has_cache: false,
        report: &report,
    };
    let is_clean = stretch.run();
    println!("{}", report.lock().unwrap());
    assert!(is_clean, "a consistency check failed");
}

/// The default run has no leases either. Each stretch with them begins with every deposition.
#[test]
fn readers_that_stay_on_a_deposed_leader_see_nothing_stale_under_leases() {
    let _shared = shared();
    let report = Mutex::new(Report::new());
    let stretch = Stretch {
        engines: "redb,redb,redb",
        faults: &["kill", "one-way", "clock"],
        seconds: None,
        seed: env_number("KVD_SEED").unwrap_or(1),
        has_long_links: false,
        has_leases: true,
        has_cache: false,
        report: &report,
    };
    let is_clean = stretch.run();
    println!("{}", report.lock().unwrap());
    assert!(is_clean, "a consistency check failed");
}

/// Nor does the default run have a cache.
#[test]
fn a_full_cache_loses_only_logged_victims_beside_queues_and_locks() {
    let _shared = shared();
    let report = Mutex::new(Report::new());
    let stretch = Stretch {
        engines: "redb,sled,fjall",
        faults: &[
            "kill-leader",
            "isolate-leader",
            "pause-leader",
            "power-all",
            "handover",
            "replace",
        ],
        seconds: None,
        seed: env_number("KVD_SEED").unwrap_or(1),
        has_long_links: false,
        has_leases: false,
        has_cache: true,
        report: &report,
    };
    let is_clean = stretch.run();
    let report = report.lock().unwrap();
    println!("{report}");
    assert!(is_clean, "a consistency check failed");
    assert!(!report.idle_workloads().contains(&"evicted-keys"));
}

/// The origin of a forwarded write learns its outcome from its own log, but cannot see entries that
/// it received in a snapshot.
#[test]
fn a_forwarded_write_hidden_by_a_snapshot_is_unknown_and_not_repeated() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let report = Mutex::new(Report::new());
    let cluster = Cluster::start(temp.path(), &["redb", "redb", "redb"], &report);
    assert_eq!(leader(&cluster.nodes), 0);
    cluster.nodes[2].keep_clients_when_cut_off();
    let mut origin = cluster.nodes[2].client();
    assert_eq!(origin.call(&["SET", "counter", "0"]), Reply::Ok);
    // The third member can reach the leader, but not the reverse.
    cluster.wires.cut(cluster.id(0), cluster.id(2));
    let value = "x".repeat(20_000);
    let counter = Reply::bulk("1");
    std::thread::scope(|scope| {
        let answer = scope.spawn(|| origin.call(&["INCR", "counter"]));
        let mut client = cluster.nodes[0].client();
        until("the leader has taken the write", || {
            client.call(&["GET", "counter"]) == counter
        });
        let entry = cluster.nodes[0].info_number("raft_last_log_index");
        for n in [0, 1] {
            until("the log is purged past it", || {
                let key = format!("load:{}", n % 50);
                assert_eq!(client.call(&["SET", &key, &value]), Reply::Ok);
                cluster.nodes[n].info_number("raft_purged_index") > entry
            });
        }
        until("the answer is lost", || {
            let log = cluster.nodes[2].log();
            log.contains("kind=Request error=no data from the peer")
        });
        // Elect another leader, which has only a snapshot to send to the third member.
        cluster.nodes[0].pause();
        let answer = answer.join().unwrap();
        assert_eq!(
            history::fate(Some(&answer)),
            Some(Fate::Unknown),
            "{answer:?}"
        );
    });
    cluster.nodes[0].resume();
    cluster.wires.heal();
    assert_equal_replicas(&cluster.nodes);
    let mut reader = cluster.nodes[1].client();
    assert_eq!(reader.call(&["GET", "counter"]), counter);
}
