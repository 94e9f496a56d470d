//! The simulated cluster: members, disks, clocks, fault injection and invariants.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use kvd::config::{Consistency, Values};
use kvd::data_dir::{Birth, DataDir};
use kvd::env::{Env, NodeScope, Random};
use kvd::metrics::status::ClusterStatus;
use kvd::node::{Components, ConfigLimits, Node, OpenEngine, Role};
use kvd::offline;
use kvd::raft::log::LogStore;
use kvd::raft::transport::NoAuth;
use kvd::resp::Reply;
use kvd::server::RespServer;
use kvd::storage::{Caps, Costs, Engine as _, MemoryEngine};
use kvd_core::eviction::Policy;
use kvd_tests::workloads::cache;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::bugs::{Plant, planted};
use crate::clients::Client;
use crate::clock::MemberClock;
use crate::disk::{LogDisk, SimJournal, Tasks, TracedAppend, wipe};
use crate::engine;
use crate::net::{MONITOR, Wires};

/// The number of nodes in a world of one cluster. The last one is not a member at first.
pub(crate) const MEMBERS: usize = 4;

/// How long a log may take to be purged after a snapshot is installed.
const CUT_TIME: Duration = Duration::from_secs(5);

/// How long a member may take to report the status.
const STATUS_TIME: Duration = Duration::from_secs(5);

struct Running {
    node: Node,
    server: RespServer,
    scope: Arc<NodeScope>,
}

struct Member {
    dir: PathBuf,
    log: Arc<Mutex<LogDisk>>,
    engine: Arc<MemoryEngine>,
    clock: Arc<MemberClock>,
    /// How long each job of its engine is delayed.
    slow_store_ms: Arc<AtomicU64>,
    slow_apply_ms: Arc<AtomicU64>,
    running: Option<Running>,
    /// Truncations of its log until now.
    truncations: u64,
    /// Entries up to this index were compared since the node last started.
    compared: u64,
    /// Since when its log has disagreed with an applied entry.
    differs: Option<Instant>,
}

pub(crate) struct World {
    random: Random,
    pub(crate) wires: Arc<Wires>,
    members: Vec<Member>,
    /// The reasons for which nodes stopped on a fatal error.
    fatal: Arc<Mutex<Vec<String>>>,
    /// This many consecutive nodes form a cluster.
    cluster_size: usize,
    /// The id of each cluster, by its number.
    clusters: BTreeMap<usize, u128>,
    /// By cluster and term.
    pub(crate) leaders: BTreeMap<(u128, u64), u64>,
    /// The contents of each entry that was in any log, by its cluster, index and term.
    logged: BTreeMap<(u128, u64, u64), u64>,
    /// Term and contents of each entry that was applied anywhere, by its cluster and index.
    pub(crate) applied: BTreeMap<(u128, u64), (u64, u64)>,
    /// The node that is currently not a member.
    pub(crate) outside: Option<usize>,
    pub(crate) faults: u64,
    /// The read level of the members that start from now on.
    pub(crate) read_level: Consistency,
    /// The random faults that struck while a member held a lease.
    pub(crate) faults_under_lease: usize,
    /// The power losses after which an engine held deltas.
    pub(crate) crashes_with_deltas: u64,
    /// See [`Tasks::job_time`].
    pub(crate) job_time: Duration,
    pub(crate) max_log_bytes: u64,
    pub(crate) maxmemory: usize,
    /// Makes the members a cache, with the limit and the prefix of that workload.
    pub(crate) eviction_policy: Option<Policy>,
    pub(crate) write_timeout: Duration,
    /// The members whose election timeout is not the default.
    pub(crate) election_timeouts: BTreeMap<usize, Duration>,
    /// For all members, in place of the one that suits their election timeouts.
    pub(crate) heartbeat_interval: Option<Duration>,
    /// The member that was last reconnected or resumed. It may still believe that it leads.
    pub(crate) back: watch::Sender<usize>,
    _temp: tempfile::TempDir,
}

pub(crate) fn raft_addr(n: usize) -> String {
    format!("10.0.0.{n}:19000")
}

pub(crate) fn client_addr(n: usize) -> String {
    format!("10.0.0.{n}:6379")
}

pub(crate) fn name(n: usize) -> String {
    format!("node{n}")
}

fn birth(n: usize, found: bool) -> Birth {
    Birth {
        name: name(n),
        backend: "memory".to_owned(),
        found,
    }
}

/// When the run began. A process has only one run.
static BEGAN: OnceLock<Instant> = OnceLock::new();

/// For how long the run has lasted.
pub(crate) fn since_start() -> Duration {
    BEGAN.get_or_init(Instant::now).elapsed()
}

/// Whether the members of this run start with `--read-level lease`, and their clocks drift.
pub(crate) static HAS_LEASES: AtomicBool = AtomicBool::new(false);

pub(crate) fn has_leases() -> bool {
    HAS_LEASES.load(Ordering::Relaxed)
}

/// Logs an event when a single seed is traced.
macro_rules! say {
    ($($text:tt)*) => {
        if std::env::var_os("KVD_SIMULATION_QUIET").is_none() {
            eprintln!("{:>12?} {}", $crate::world::since_start(), format_args!($($text)*));
        }
    };
}
pub(crate) use say;

impl World {
    pub(crate) fn new(random: &Random, wires: Arc<Wires>, temp: tempfile::TempDir) -> Self {
        World {
            outside: Some(MEMBERS - 1),
            ..World::of_clusters(1, MEMBERS, random, wires, temp)
        }
    }

    /// The first node of each cluster bootstraps it.
    pub(crate) fn of_clusters(
        count: usize,
        cluster_size: usize,
        random: &Random,
        wires: Arc<Wires>,
        temp: tempfile::TempDir,
    ) -> Self {
        let members = (0..count * cluster_size).map(|n| Member {
            dir: temp.path().join(name(n)),
            log: Arc::default(),
            engine: Arc::new(engine::of_member(n)),
            clock: Arc::new(MemberClock::new()),
            slow_store_ms: Arc::default(),
            slow_apply_ms: Arc::default(),
            running: None,
            truncations: 0,
            compared: 0,
            differs: None,
        });
        World {
            random: Random::from_seed(random.next()),
            wires,
            members: members.collect(),
            fatal: Arc::default(),
            cluster_size,
            clusters: BTreeMap::new(),
            leaders: BTreeMap::new(),
            logged: BTreeMap::new(),
            applied: BTreeMap::new(),
            outside: None,
            faults: 0,
            read_level: if has_leases() {
                Consistency::Lease
            } else {
                Consistency::Linearizable
            },
            faults_under_lease: 0,
            crashes_with_deltas: 0,
            job_time: Duration::ZERO,
            max_log_bytes: 6000,
            // The smallest budget, so that checkpoints come all the time.
            maxmemory: 1,
            eviction_policy: None,
            write_timeout: Duration::from_secs(5),
            election_timeouts: BTreeMap::new(),
            heartbeat_interval: None,
            back: watch::Sender::new(0),
            _temp: temp,
        }
    }

    pub(crate) async fn start(&mut self, n: usize) -> Result<(), String> {
        // A node that restarts with an empty disk must not bootstrap, or clients would mistake it
        // for the cluster.
        let founds = n.is_multiple_of(self.cluster_size)
            && !self.clusters.contains_key(&(n / self.cluster_size));
        let random = Random::from_seed(self.random.next());
        let scope = NodeScope::new(random.clone(), true);
        self.drift(n);
        let member = &mut self.members[n];
        let engine_costs = Arc::new(Costs::new(|| Duration::ZERO));
        let env = Env {
            net: self.wires.at(n),
            workers: Arc::new(Tasks {
                random: random.clone(),
                slow_store_ms: member.slow_store_ms.clone(),
                engine_costs: engine_costs.clone(),
                slow_apply_ms: member.slow_apply_ms.clone(),
                job_time: self.job_time,
            }),
            clock: member.clock.clone(),
            random: random.clone(),
        };
        let birth = birth(n, founds);
        let dir = DataDir::open(&member.dir, &birth, &random).map_err(|error| error.to_string())?;
        let (engine, disk) = (member.engine.clone(), member.log.clone());
        let clock = member.clock.clone();
        let fatal = self.fatal.clone();
        let mut settings = Values {
            announce_addr: client_addr(n),
            announce_raft_addr: raft_addr(n),
            name: name(n),
            hold: Duration::from_secs(2),
            write_timeout: self.write_timeout,
            limits: ConfigLimits {
                key_bytes_max: 64 << 10,
                value_bytes_max: 1 << 20,
                group_bytes_max: 2 << 20,
            },
            max_log_bytes: self.max_log_bytes,
            // Small enough that reads cause evictions.
            read_cache_bytes: 4 << 10,
            maxmemory: Some(self.maxmemory),
            min_free_bytes: Some(0),
            protected_mode: false,
            read_level: if planted(Plant::LocalReads) {
                Consistency::Local
            } else {
                self.read_level
            },
            ..Values::default()
        };
        if let Some(election_timeout) = self.election_timeouts.get(&n) {
            // The command line scales the heartbeats in the same way.
            let factor = election_timeout.div_duration_f64(settings.election_timeout);
            settings.heartbeat_interval = settings.heartbeat_interval.mul_f64(factor);
            settings.election_timeout = *election_timeout;
        }
        if self.eviction_policy.is_some() {
            settings.maxmemory_policy = self.eviction_policy;
            settings.max_cache_bytes = Some(cache::LIMIT_BYTES);
            settings.cache_prefixes = vec![cache::PREFIX.to_owned()];
        }
        if let Some(interval) = self.heartbeat_interval {
            settings.heartbeat_interval = interval;
        }
        let components = Components {
            dir,
            env: env.clone(),
            raft_runtime: Handle::current(),
            io_runtime: Handle::current(),
            watchdog_runtime: Handle::current(),
            scope: scope.clone(),
            open_engine: Arc::new(move |_| {
                Ok(engine::opened(&engine, engine_costs.clone(), clock.clone()))
            }),
            open_log: Arc::new(move |_, _, on_fatal| {
                let journal = SimJournal::open(disk.clone(), random.clone());
                Ok(LogStore::over(Box::new(journal), on_fatal))
            }),
            auth: Arc::new(NoAuth),
            fatal: Arc::new(move |code, reason| {
                fatal
                    .lock()
                    .unwrap()
                    .push(format!("{}: {code}: {reason}", name(n)));
            }),
        };
        let starting = scope.spawn_on(&Handle::current(), async move {
            let peers = env.net.bind(&raft_addr(n)).await.expect("it can be bound");
            let clients = env
                .net
                .bind(&client_addr(n))
                .await
                .expect("it can be bound");
            let node = Node::launch(components, settings.clone(), peers).await?;
            let server = RespServer::new(node.clone(), settings, env, |_| {});
            kvd::env::spawn(server.clone().serve(clients, None));
            Ok::<_, kvd::node::StartError>((node, server))
        });
        let started = timeout(Duration::from_secs(60), starting).await;
        let started = started.map_err(|_| format!("{} does not start", name(n)))?;
        let started = started.map_err(|error| format!("{}: {error}", name(n)))?;
        let (node, server) = started.map_err(|error| format!("{}: {error}", name(n)))?;
        (member.compared, member.differs) = (0, None);
        member.running = Some(Running {
            node,
            server,
            scope,
        });
        say!("{} runs", name(n));
        Ok(())
    }

    /// Simulates a power loss on one member.
    pub(crate) async fn crash(&mut self, n: usize) {
        let member = &mut self.members[n];
        if let Some(running) = member.running.take() {
            say!("{} loses power", name(n));
            running.scope.crash().await;
            running.node.abandon();
            drop(running);
            engine::crash(&member.engine);
            self.crashes_with_deltas += u64::from(engine::has_deltas(&member.engine));
            member.log.lock().unwrap().crash(&self.random);
        }
    }

    pub(crate) fn member_with_deltas(&self) -> Option<usize> {
        self.members
            .iter()
            .position(|member| engine::has_deltas(&member.engine))
    }

    /// Shuts one member down gracefully.
    async fn stop(&mut self, n: usize) {
        let member = &mut self.members[n];
        if let Some(running) = member.running.take() {
            say!("{} shuts down", name(n));
            running.node.step_down().await;
            running.server.stop();
            let stopped = timeout(Duration::from_secs(30), running.node.stop()).await;
            running.scope.crash().await;
            running.node.abandon();
            drop(running);
            // Whatever was only in memory is lost with the process.
            if stopped.is_err() || !member.engine.caps().contains(Caps::DURABLE) {
                engine::crash(&member.engine);
            }
            if stopped.is_err() {
                member.log.lock().unwrap().crash(&self.random);
            }
        }
    }

    /// Stops a member, and gives it an empty disk.
    async fn erase(&mut self, n: usize) {
        self.crash(n).await;
        let member = &mut self.members[n];
        wipe(&member.dir);
        *member.log.lock().unwrap() = LogDisk::default();
        member.truncations = 0;
        member.engine = Arc::new(engine::of_member(n));
        member.dir = member.dir.with_extension((self.faults + 1).to_string());
    }

    /// A member that was removed restarts with an empty disk.
    pub(crate) async fn renew(&mut self, n: usize) -> Result<(), String> {
        self.erase(n).await;
        self.outside = Some(n);
        self.start(n).await
    }

    /// Erases all nodes of a cluster. The next start of its first node begins another cluster.
    pub(crate) async fn erase_cluster(&mut self, number: usize) {
        for n in number * self.cluster_size..(number + 1) * self.cluster_size {
            self.erase(n).await;
        }
        self.clusters.remove(&number);
    }

    /// Restores a backup to the empty disk of a node.
    pub(crate) fn restore(&mut self, n: usize, backup: &[u8]) -> Result<(), offline::Error> {
        let member = &self.members[n];
        let (file, engine) = (member.dir.with_extension("backup"), member.engine.clone());
        std::fs::write(&file, backup)?;
        let open: OpenEngine = Arc::new(move |_| Ok(engine.clone()));
        offline::restore_snapshot(&file, &member.dir, &birth(n, true), &open, &self.random)?;
        // The restore has written a real log.
        let (_, log) = offline::scan_log(&member.dir, &mut |_| {})?;
        *member.log.lock().unwrap() = LogDisk::restored(&log.state);
        Ok(())
    }

    pub(crate) async fn start_all(&mut self) -> Result<(), String> {
        for n in 0..self.members.len() {
            if self.members[n].running.is_none() {
                self.start(n).await?;
            }
        }
        Ok(())
    }

    fn below(&self, end: usize) -> usize {
        self.random.next() as usize % end
    }

    /// Clears the faults of all running members.
    pub(crate) fn heal(&self) {
        self.wires.heal();
        for member in &self.members {
            member.slow_store_ms.store(0, Ordering::Relaxed);
            member.slow_apply_ms.store(0, Ordering::Relaxed);
            member.log.lock().unwrap().delay = Duration::ZERO;
        }
    }

    pub(crate) fn delay_syncs(&self, n: usize, delay: Duration) {
        say!("the log of {} takes {delay:?} per sync", name(n));
        self.members[n].log.lock().unwrap().delay = delay;
    }

    pub(crate) fn delay_engine(&self, n: usize, delay: Duration) {
        say!("the engine of {} takes {delay:?} per job", name(n));
        let ms = delay.as_millis() as u64;
        self.members[n].slow_store_ms.store(ms, Ordering::Relaxed);
    }

    pub(crate) fn delay_apply(&self, n: usize, delay: Duration) {
        let ms = delay.as_millis() as u64;
        self.members[n].slow_apply_ms.store(ms, Ordering::Relaxed);
    }

    /// A member that takes itself for the leader.
    pub(crate) fn leader(&self) -> Option<usize> {
        self.members.iter().position(|member| {
            let running = member.running.as_ref();
            running.is_some_and(|running| running.node.status().role == Role::Leader)
        })
    }

    /// `None` while it is down.
    pub(crate) fn node(&self, n: usize) -> Option<&Node> {
        Some(&self.members[n].running.as_ref()?.node)
    }

    /// The status of the cluster, as a client of member `n` gets it.
    pub(crate) async fn status(&self, n: usize) -> Result<ClusterStatus, String> {
        let net = self.wires.at(MONITOR);
        let asked = async {
            Client::connect(&net, &client_addr(n))
                .await?
                .call(&["RAFT.STATUS"])
                .await
        };
        match timeout(STATUS_TIME, asked).await {
            Ok(Some(Reply::Bulk(json))) => {
                serde_json::from_slice(&json).map_err(|error| error.to_string())
            }
            other => Err(format!("no status from {}: {other:?}", name(n))),
        }
    }

    /// Suspends a running member for a while.
    pub(crate) fn pause(&self, n: usize, time: Duration) {
        let Some(running) = &self.members[n].running else {
            return;
        };
        let (scope, back) = (running.scope.clone(), self.back.clone());
        say!("{} is paused for {time:?}", name(n));
        scope.pause();
        let clock = self.members[n].clock.clone();
        let stopped_rate = planted(Plant::StoppedClock).then(|| clock.set_rate(0.0));
        tokio::spawn(async move {
            sleep(time).await;
            if let Some(rate) = stopped_rate {
                clock.set_rate(rate);
            }
            say!("{} resumes", name(n));
            scope.resume();
            back.send_replace(n);
        });
    }

    /// Sets a member's wall clock this far from the true time.
    pub(crate) fn set_clock(&self, n: usize, offset_us: i64) {
        say!("the clock of {} is off by {offset_us} us", name(n));
        self.members[n].clock.set_offset(offset_us);
        self.drift(n);
    }

    /// Changes the rate of the clock that times a member's leases.
    pub(crate) fn drift(&self, n: usize) {
        if has_leases() {
            self.members[n].clock.drift(&self.random);
        }
    }

    /// Whether member `n` runs, and has a 1 in this field of `INFO raft`.
    pub(crate) fn is_set(&self, n: usize, field: &str) -> bool {
        let info = self.node(n).map(Node::raft_info).unwrap_or_default();
        info.iter()
            .any(|(name, value)| name == field && value == "1")
    }

    /// A numeric field of member `n`'s `INFO raft`; 0 while it is down.
    pub(crate) fn count(&self, n: usize, field: &str) -> u64 {
        let info = self.node(n).map(Node::raft_info).unwrap_or_default();
        let found = info.into_iter().find(|(name, _)| name == field);
        found.map_or(0, |(_, value)| value.parse().expect("a count"))
    }

    /// How often a member's log has been truncated.
    pub(crate) fn truncations(&self, n: usize) -> u64 {
        self.members[n].log.lock().unwrap().truncations
    }

    /// The appends of all members since the last call. The first call begins to record them.
    pub(crate) fn take_appends(&self) -> Vec<TracedAppend> {
        self.members
            .iter()
            .filter_map(|member| member.log.lock().unwrap().trace.replace(Vec::new()))
            .flatten()
            .collect()
    }

    pub(crate) fn cut_off(&self, n: usize) {
        for other in 0..self.members.len() {
            self.wires.cut(n, other);
            self.wires.cut(other, n);
        }
    }

    /// Sometimes crashes a member just after it has truncated its log.
    pub(crate) async fn strike(&mut self) {
        for n in 0..MEMBERS {
            let member = &mut self.members[n];
            let truncations = member.log.lock().unwrap().truncations;
            let before = std::mem::replace(&mut member.truncations, truncations);
            if before < truncations && self.below(2) == 0 {
                self.faults += 1;
                self.crash(n).await;
            }
        }
    }

    /// Injects a random fault.
    pub(crate) async fn fault(&mut self) -> Result<(), String> {
        self.faults += 1;
        let is_leased = (0..MEMBERS).any(|n| self.is_set(n, "raft_has_lease"));
        self.faults_under_lease += usize::from(is_leased);
        let n = self.below(MEMBERS);
        match self.below(18) {
            0..=2 => self.crash(n).await,
            3 => {
                for n in 0..MEMBERS {
                    self.crash(n).await;
                }
                self.start_all().await?;
            }
            4 => self.stop(n).await,
            5 | 6 => self.start_all().await?,
            7 => {
                say!("{} is partitioned", name(n));
                self.cut_off(n);
            }
            8 => {
                let to = self.below(MEMBERS);
                say!("one-way partition from {} to {}", name(n), name(to));
                self.wires.cut(n, to);
            }
            9 => {
                let to = self.below(MEMBERS);
                say!("connections between {} and {} break", name(n), name(to));
                self.wires.reset(n, to);
            }
            10 => {
                let offset = match self.below(4) {
                    0 => 3_600_000_000,
                    1 => -3_600_000_000,
                    _ => self.below(2_000_000) as i64 - 1_000_000,
                };
                self.set_clock(n, offset);
            }
            11 => {
                let ms = match self.below(2) {
                    0 => self.below(4000) as u64,
                    _ => 0,
                };
                self.delay_engine(n, Duration::from_millis(ms));
            }
            12 | 13 => {
                // Long enough for a new leader to be elected, but short enough that the old
                // leader's entries are truncated instead of being replaced by a snapshot.
                let Some(n) = self.leader() else {
                    return Ok(());
                };
                say!("leader {} is partitioned briefly", name(n));
                self.cut_off(n);
                let back = self.back.clone();
                let (wires, ms) = (self.wires.clone(), 800 + self.below(1200) as u64);
                tokio::spawn(async move {
                    sleep(Duration::from_millis(ms)).await;
                    say!("{} is reconnected", name(n));
                    wires.heal_at(n);
                    back.send_replace(n);
                });
            }
            14 | 15 => {
                // Both shorter and longer than an election takes.
                if self.node(n).is_some() {
                    self.pause(n, Duration::from_millis(50 + self.below(3000) as u64));
                }
            }
            16 => {
                // Both shorter and longer than a hang.
                self.delay_syncs(n, Duration::from_millis(self.below(4000) as u64));
                let disk = self.members[n].log.clone();
                tokio::spawn(async move {
                    sleep(Duration::from_secs(4)).await;
                    disk.lock().unwrap().delay = Duration::ZERO;
                });
            }
            _ => {
                say!("the network heals");
                self.wires.heal();
            }
        }
        Ok(())
    }

    /// Checks the invariants.
    pub(crate) fn look(&mut self) -> Result<(), String> {
        if let Some(reason) = self.fatal.lock().unwrap().first() {
            return Err(format!("a node stopped by itself: {reason}"));
        }
        for (n, member) in self.members.iter_mut().enumerate() {
            let Some(running) = &member.running else {
                continue;
            };
            let status = running.node.status();
            if status.role == Role::Outside {
                continue;
            }
            let cluster = *self
                .clusters
                .entry(n / self.cluster_size)
                .or_insert(status.cluster);
            if status.cluster != cluster {
                return Err(format!("{} is of cluster {:032x}", name(n), status.cluster));
            }
            if status.role == Role::Leader {
                let first = *self
                    .leaders
                    .entry((cluster, status.term))
                    .or_insert(status.id);
                if first != status.id {
                    return Err(format!(
                        "{first:016x} and {:016x} led term {}",
                        status.id, status.term
                    ));
                }
            }
            let disk = member.log.lock().unwrap();
            let (mut differs, mut seen) = (None, Vec::new());
            let (mut term, mut broken) = (0, None);
            disk.entries(member.compared + 1, &mut |id, body| {
                let mut hasher = DefaultHasher::new();
                body.hash(&mut hasher);
                let (entry, before) = ((id.leader_id.term, hasher.finish()), term);
                term = entry.0;
                let first = *self
                    .logged
                    .entry((cluster, id.index, term))
                    .or_insert(entry.1);
                if term < before || first != entry.1 {
                    broken.get_or_insert((id.index, before, term));
                }
                if id.index > status.applied {
                    return;
                }
                let agreed = self.applied.get(&(cluster, id.index)).copied();
                if agreed.is_some_and(|agreed| agreed != entry) {
                    differs = Some(id.index);
                }
                seen.push(((cluster, id.index), entry));
            });
            if let Some((index, before, term)) = broken {
                return Err(format!(
                    "the log of {} has a wrong entry of term {term} at {index}, after term {before}",
                    name(n)
                ));
            }
            // An installed snapshot is ahead of the log until the log is purged.
            match differs {
                None => {
                    self.applied.extend(seen);
                    member.differs = None;
                    member.compared = status.applied.max(member.compared);
                }
                Some(index) => {
                    let since = *member.differs.get_or_insert_with(Instant::now);
                    if since.elapsed() > CUT_TIME {
                        return Err(format!("{} applied a different entry {index}", name(n)));
                    }
                }
            }
        }
        Ok(())
    }

    pub(crate) fn statuses(&self) -> String {
        let lines = self.members.iter().enumerate().map(|(n, member)| {
            let status = member.running.as_ref().map(|running| running.node.status());
            match status {
                None => format!("{} is down", name(n)),
                Some(status) => format!(
                    "{} is {:?} in term {}, log {}, applied {}, knows {} members",
                    name(n),
                    status.role,
                    status.term,
                    status.last_log,
                    status.applied,
                    status.members.len()
                ),
            }
        });
        lines.collect::<Vec<_>>().join("; ")
    }
}
