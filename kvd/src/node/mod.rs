//! A running member: owns its components, and handles proposals, reads, membership and shutdown.
//!
//! This is the server's only interface to consensus.

mod core;
pub(crate) mod error;
mod lifecycle;
mod membership;
mod peer;
mod read;
mod report;
mod scripts;
mod shards;
mod time;
mod timeouts;
mod types;
mod upkeep;
mod users;
mod write;

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use kvd_core::pubsub::Message;
use kvd_core::resp::Reply;
use kvd_core::storage::{Caps, Engine};
use kvd_core::{crash_point, storage};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use self::core::{Core, Leadership};
pub use self::error::StartError;
use self::lifecycle::announce::Moved;
use self::lifecycle::fence::Fence;
use self::lifecycle::startup::Running;
pub use self::membership::JOIN_INTENTS;
#[doc(hidden)]
pub use self::peer::fuzz_requests;
use self::peer::port::PeerPort;
pub(crate) use self::read::spool::{ReplySpool, SpooledPiece};
pub use self::types::{
    ConfigLimits, Early, JoinRequest, MemberStatus, ReadLevel, Reading, RedirectMode, Role, Status,
    Written,
};
use self::upkeep::budgets::Budgets;
use self::upkeep::disk::DiskGuard;
use crate::access::Access;
use crate::config::Tuning;
use crate::data_dir::{Addresses, DataDir, Stage};
use crate::env::{Env, NodeScope};
use crate::metrics::Metrics;
use crate::outcome;
use crate::push::Audience;
use crate::raft::entry::Group;
use crate::raft::log::LogStore;
use crate::raft::snapshot::spool::{SnapshotSource as _, Spool};
use crate::raft::{Member, NodeId, log, transport};
use crate::routing::Routing;
use crate::scripting::Scripts;

/// The default interval between a leader's heartbeats.
pub const HEARTBEAT: Duration = Tuning::HEARTBEAT;

/// The default range of election timeouts.
pub const ELECTION: (Duration, Duration) = (
    Tuning::ELECTION_TIMEOUT,
    Tuning::ELECTION_TIMEOUT.saturating_mul(2),
);

/// A node's settings.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The announced client address.
    pub client_addr: String,
    /// The announced Raft address.
    pub raft_addr: String,
    /// The node's name, until a cluster assigns another.
    pub name: String,
    /// How long commands wait for a leader.
    pub hold: Duration,
    /// How long an appended write may take to commit before its outcome counts as unknown.
    pub write_timeout: Duration,
    /// Size limits, checked before a command enters the log.
    pub limits: ConfigLimits,
    /// The bytes appended to the log that trigger a purge.
    pub log_bytes_max: u64,
    /// The size of the read cache, in bytes.
    pub read_cache_bytes: usize,
    /// The staleness bound of local reads, if any.
    pub staleness_max: Option<Duration>,
    /// Commands that grow the data are refused below this much free disk space. `None` means a
    /// fraction of the disk's size.
    pub free_bytes_min: Option<u64>,
    /// The Raft addresses that a node without a cluster asks to join.
    pub join: Vec<String>,
}

impl Settings {
    fn addresses(&self) -> Addresses {
        Addresses {
            raft: self.raft_addr.clone(),
            client: self.client_addr.clone(),
        }
    }

    fn member(&self) -> Member {
        Member {
            name: self.name.clone(),
            raft_addr: self.raft_addr.clone(),
            client_addr: self.client_addr.clone(),
        }
    }
}

/// Opens the engine in a directory.
pub type OpenEngine = Arc<dyn Fn(&Path) -> storage::Result<Arc<dyn Engine>> + Send + Sync>;

/// Opens the log in a directory. This is [`LogStore::open`] except in simulations.
pub type OpenLog = Arc<
    dyn Fn(&Path, log::Identity, log::OnFatal) -> Result<LogStore, log::OpenError> + Send + Sync,
>;

/// Called once when the node cannot continue: an exit code and one line.
pub type OnFatal = Arc<dyn Fn(i32, &str) + Send + Sync>;

/// A node's counters.
#[derive(Debug, Default)]
pub struct NodeMetrics {
    entries: AtomicU64,
    commands: AtomicU64,
    leader_changes: AtomicU64,
    clients: Arc<Metrics>,
}

impl NodeMetrics {
    pub(in crate::node) fn entry(&self, commands: u64) {
        self.entries.fetch_add(1, Ordering::Relaxed);
        self.commands.fetch_add(commands, Ordering::Relaxed);
    }
}

/// A running node; cheap to clone.
#[derive(Clone)]
pub struct Node {
    shared: Arc<Shared>,
}

struct Shared {
    tuning: Tuning,
    budgets: Arc<Mutex<Budgets>>,
    /// The newest feature level that the engine can store, once it has been opened.
    storable_level: std::sync::OnceLock<u16>,
    settings: Settings,
    env: Env,
    scope: Arc<NodeScope>,
    runtime: tokio::runtime::Handle,
    io: tokio::runtime::Handle,
    open_engine: OpenEngine,
    open_log: OpenLog,
    fatal: OnFatal,
    metrics: Arc<NodeMetrics>,
    dir: Mutex<DataDir>,
    fence: Fence,
    disk: Arc<DiskGuard>,
    /// The disk space needed by the last snapshot that did not fit, and when it was refused.
    lacking: Mutex<Option<(u64, Instant)>>,
    /// Announced addresses that the membership does not have yet.
    moved: Arc<Moved>,
    tls_addrs: peer::client_addrs::PeerAddrs,
    sentinel_addrs: peer::client_addrs::PeerAddrs,
    /// This node's subscribers and tracking clients.
    audience: Arc<Audience>,
    scripts: Arc<Scripts>,
    access: Arc<Access>,
    routing: Arc<Routing>,
    /// Held while a peer's Pub/Sub messages are delivered.
    publishing: Arc<tokio::sync::Mutex<()>>,
    /// Held while an RDB file is written.
    exporting: tokio::sync::Mutex<()>,
    /// `None` while the node belongs to no cluster or is being adopted by one.
    running: RwLock<Option<Running>>,
    /// Gives the transport access to Raft.
    slot: transport::RaftSlot,
    auth: Arc<dyn transport::Auth>,
    wire: transport::Limits,
    /// A client's batch may have been proposed, so no other cluster may adopt the node.
    used: AtomicBool,
    /// Serializes lifecycle changes.
    life: tokio::sync::Mutex<()>,
    stopping: watch::Sender<bool>,
    /// Raft has stopped, or is about to.
    stopped: watch::Sender<bool>,
}

/// A node's settings and components.
pub struct Parts {
    /// Its settings.
    pub settings: Settings,
    /// Its locked data directory.
    pub dir: DataDir,
    /// Its environment.
    pub doors: Env,
    /// Raft's runtime, which nothing else may block.
    pub raft_runtime: tokio::runtime::Handle,
    /// The runtime for everything else.
    pub io_runtime: tokio::runtime::Handle,
    /// The state shared by its tasks.
    pub scope: Arc<NodeScope>,
    /// Opens its engine.
    pub open_engine: OpenEngine,
    /// Opens its log.
    pub open_log: OpenLog,
    /// Proves and checks the cluster's secret.
    pub auth: Arc<dyn transport::Auth>,
    /// Called when it cannot continue.
    pub fatal: OnFatal,
}

impl Node {
    /// Starts a node: recovers the log and the state, bootstraps a cluster of one if the directory
    /// is new, and serves peers on `listener`.
    ///
    /// # Errors
    ///
    /// See [`StartError`].
    pub async fn start(
        parts: Parts,
        listener: Box<dyn crate::env::Listener>,
    ) -> Result<Self, StartError> {
        Self::start_tuned(parts, Tuning::default(), listener).await
    }

    /// [`start`](Self::start) with other than the default tuning.
    ///
    /// # Errors
    ///
    /// See [`StartError`].
    pub async fn start_tuned(
        parts: Parts,
        tuning: Tuning,
        listener: Box<dyn crate::env::Listener>,
    ) -> Result<Self, StartError> {
        let disk = DiskGuard::new(
            parts.dir.path(),
            parts.dir.engine(),
            parts.settings.free_bytes_min,
        );
        let audience = Arc::<Audience>::default();
        let shared = Arc::new(Shared {
            scripts: Arc::new(Scripts::new(tuning.script_time_limit)),
            access: Arc::default(),
            routing: Arc::default(),
            wire: timeouts::transport_limits(&tuning),
            budgets: Arc::new(Mutex::new(Budgets::new(
                &tuning,
                parts.settings.read_cache_bytes,
            ))),
            tuning,
            storable_level: Default::default(),
            settings: parts.settings,
            env: parts.doors,
            scope: parts.scope,
            runtime: parts.raft_runtime,
            io: parts.io_runtime,
            open_engine: parts.open_engine,
            open_log: parts.open_log,
            fatal: parts.fatal,
            metrics: Arc::default(),
            fence: Fence::load(parts.dir.path()),
            dir: Mutex::new(parts.dir),
            disk: Arc::new(disk),
            lacking: Mutex::default(),
            moved: Arc::default(),
            tls_addrs: Default::default(),
            sentinel_addrs: Default::default(),
            audience,
            publishing: Arc::default(),
            exporting: Default::default(),
            running: RwLock::new(None),
            slot: transport::RaftSlot::default(),
            auth: parts.auth,
            used: AtomicBool::new(false),
            life: tokio::sync::Mutex::new(()),
            stopping: watch::Sender::new(false),
            stopped: watch::Sender::new(false),
        });
        let sampler = Metrics::sample_rates(Arc::downgrade(&shared.metrics.clients));
        shared.scope.spawn_on(&shared.io, sampler);
        let node = Node { shared };
        if node.identity().addresses.is_none() {
            let addresses = node.shared.settings.addresses();
            node.shared
                .dir
                .lock()
                .expect("no panic while held")
                .update(|identity| identity.addresses = Some(addresses))?;
        }
        let identity = node.identity();
        crash_point!("addresses_noted");
        let member_of_one = identity.cluster != 0 && identity.stage != Stage::Removed;
        if let Some(reason) = node.shared.fence.reason() {
            tracing::error!("{reason}");
        } else if member_of_one {
            node.open().await?;
        } else {
            let then = match identity.stage {
                Stage::Removed => "it was removed from its cluster; start it on an empty directory",
                _ => "it serves nothing until it joins one",
            };
            tracing::warn!("this node belongs to no cluster: {then}");
        }
        node.serve_peers(listener);
        if identity.stage == Stage::Joining && !node.shared.settings.join.is_empty() {
            let members = node.shared.settings.join.clone();
            let asking = node.clone().ask_to_join(members);
            node.shared.scope.spawn_on(&node.shared.io, asking);
        } else if identity.stage == Stage::Joining && !node.tuning().bootstrap_peers.is_empty() {
            let members = node.tuning().bootstrap_peers.clone();
            let bootstrap = node.clone().bootstrap_with(members);
            node.shared.scope.spawn_on(&node.shared.io, bootstrap);
        }
        Ok(node)
    }

    /// Begins a graceful stop; [`stopping`](Self::stopping) notifies all waiters.
    pub fn shutdown(&self) {
        self.shared.stopping.send_replace(true);
    }

    /// Becomes true when a shutdown is requested.
    pub fn stopping(&self) -> watch::Receiver<bool> {
        self.shared.stopping.subscribe()
    }

    /// Transfers leadership to another member, if this one leads and there is one.
    pub async fn step_down(&self) {
        let Ok(core) = self.core() else { return };
        if matches!(core.leadership(), Leadership::Mine { .. }) && core.status().members.len() > 1 {
            match core.hand_over(None).await {
                Ok(()) => tracing::info!("leadership handed over"),
                Err(reason) => tracing::warn!(%reason, "leadership transfer failed"),
            }
        }
    }

    /// Simulates a crash: drops everything without syncing, after the tasks have ended.
    pub fn abandon(&self) {
        let running = self.shared.running.write();
        drop(running.expect("no panic while held").take());
        self.shared.slot.set(None);
    }

    /// Makes everything durable, and stops Raft.
    pub async fn stop(&self) {
        let running = self
            .shared
            .running
            .write()
            .expect("no panic while held")
            .take();
        self.shared.stopped.send_replace(true);
        self.shared.scripts.running.abort_all();
        if let Some(running) = running
            && let Err(error) = running.end().await
        {
            tracing::error!(%error, "cannot sync the engine at shutdown");
        }
        // A lifecycle change may still be running.
        if let Ok(_one) = self.shared.life.try_lock() {
            { self.shared.dir.lock().expect("no panic while held") }.let_go();
        }
    }

    /// The tuning that the node was started with.
    pub fn tuning(&self) -> &Tuning {
        &self.shared.tuning
    }

    /// The most clients that leave enough file descriptors for the log, the engine and peers.
    pub(crate) fn client_capacity(&self) -> usize {
        let log_files = crate::raft::log::open_files_max(self.shared.settings.log_bytes_max);
        crate::env::DescriptorBudget::current().clients(log_files)
    }

    /// The counters of this node's server.
    pub(crate) fn client_metrics(&self) -> &Arc<Metrics> {
        &self.shared.metrics.clients
    }

    /// This node's identity.
    pub fn identity(&self) -> crate::data_dir::Identity {
        self.shared
            .dir
            .lock()
            .expect("no panic while held")
            .identity()
            .clone()
    }

    /// Sizes that are checked before a command enters the log.
    pub fn limits(&self) -> ConfigLimits {
        self.shared.settings.limits
    }

    /// Proposes a batch. A follower forwards it, and it is held while there is no leader. `early`
    /// may see the replies first; they are still returned.
    ///
    /// # Errors
    ///
    /// One error for every command of the batch; its prefix gives the outcome.
    pub async fn propose(&self, group: Group, early: Option<Early>) -> Result<Written, Reply> {
        // Set this before looking up the core: adoption checks the flag after it has withdrawn the
        // core.
        if !group.is_internal() {
            self.core()?.check_commands(&group)?;
            self.shared.used.store(true, Ordering::SeqCst);
        }
        let core = self.core()?;
        let written = core.proposer.propose(&core, group).await?;
        if let Some(early) = early {
            early(&written.replies);
        }
        Ok(written)
    }

    /// Refuses the command `name` unless the cluster has feature level `level`.
    pub(crate) async fn await_level(&self, name: &str, level: u16) -> Result<(), Reply> {
        self.core()?.await_level(name, level).await
    }

    /// A consistent view at the freshness of `level`. A local view includes at least entry `after`.
    ///
    /// # Errors
    ///
    /// `CLUSTERDOWN` when no leader confirms in time, `LOADING`, `NOCLUSTER`.
    pub async fn read(&self, level: ReadLevel, after: u64) -> Result<Reading, Reply> {
        let core = self.core()?;
        let reading = core.barrier.read(&core, level, after).await;
        reading.map_err(|error| match level {
            ReadLevel::Linearizable if error == outcome::cluster_down() => {
                outcome::no_read_quorum()
            }
            _ => error,
        })
    }

    /// Waits until a majority confirms a leader, or this node belongs to no cluster.
    pub(crate) async fn await_quorum(&self) {
        // The node may join another cluster meanwhile.
        while let Ok(core) = self.core()
            && timeout(core.peer_timeout(), core.barrier.round(&core))
                .await
                .is_err()
        {}
    }

    /// Advances replicated time to the leader's clock.
    ///
    /// # Errors
    ///
    /// As for [`propose`](Self::propose).
    pub async fn tick(&self) -> Result<(), Reply> {
        self.core()?.tick().await
    }

    /// This node's subscribers and tracking clients.
    pub fn audience(&self) -> &Audience {
        &self.shared.audience
    }

    /// Publishes a message on all members without waiting for them. Returns the number of local
    /// receivers.
    pub fn publish(&self, message: Message) -> usize {
        let heard = self.shared.audience.topics.publish(&message);
        if let Ok(core) = self.core()
            && (core.has_peers() || core.routing.any())
        {
            core.published.add(message);
        }
        heard
    }

    /// Whether a point read may run on an I/O thread.
    pub fn reads_are_fast(&self) -> bool {
        self.core().is_ok_and(|core| {
            let store = core.machine.store();
            store.engine().caps().contains(Caps::FAST_READ)
        })
    }

    /// Raft's runtime, if this node is the leader.
    pub fn leading_runtime(&self) -> Option<tokio::runtime::Handle> {
        let core = self.core().ok()?;
        matches!(core.leadership(), Leadership::Mine { .. }).then(|| core.runtime.clone())
    }

    /// The leader, when that is another node.
    pub fn redirect(&self) -> Option<Member> {
        Some(self.other_leader()?.1)
    }

    fn other_leader(&self) -> Option<(NodeId, Member)> {
        let core = self.core().ok()?;
        match core.leadership() {
            // Do not redirect to a dead leader; wait for the next one.
            Leadership::Other { term, id, member } if core.hears_leader(term) => Some((id, member)),
            _ => None,
        }
    }

    /// The node's status, with the leader's view of the members.
    ///
    /// # Errors
    ///
    /// `CLUSTERDOWN` when there is no leader for `hold`, `NOCLUSTER`.
    pub async fn topology(&self, hold: Duration) -> Result<Status, Reply> {
        let core = self.core()?;
        let status = core
            .topology(hold)
            .await
            .ok_or_else(outcome::cluster_down)?;
        self.learn_addrs(&core, &status).await;
        Ok(status)
    }

    /// The cluster's feature level, as far as this node has applied the log.
    pub(crate) fn feature_level(&self) -> u16 {
        self.shared
            .core()
            .map_or(kvd_core::level::FIRST_LEVEL, |core| core.feature_level())
    }

    /// The members that the leader cannot reach; `None` if it does not answer.
    pub(crate) async fn absent_members(&self) -> Option<Vec<NodeId>> {
        let core = self.core().ok()?;
        core.leaders_absent(&core.status()).await
    }

    /// Reports a failed engine read, which may stop the node.
    pub fn engine_failed(&self, error: &storage::Error) {
        if let Ok(core) = self.core() {
            core.engine_failed(error);
        }
    }

    /// Sets replicated time to the voters' wall clocks, even backwards.
    pub(crate) async fn reset_time(&self) -> Reply {
        let reset = async { self.core()?.reset_time().await };
        reset.await.err().unwrap_or(Reply::Ok)
    }

    /// Adds a member.
    pub async fn join(&self, request: JoinRequest) -> Reply {
        match self.core() {
            Ok(core) => core.join(request).await,
            Err(reply) => reply,
        }
    }

    /// Removes a member.
    pub async fn leave(&self, name: String) -> Reply {
        match self.core() {
            Ok(core) => core.leave(name).await,
            Err(reply) => reply,
        }
    }

    /// Compares all members' contents after one entry of the log.
    pub async fn compare(&self) -> Reply {
        match self.core() {
            Ok(core) => core.compare().await,
            Err(reply) => reply,
        }
    }

    /// Transfers leadership to a member, or to the most suitable one.
    pub async fn transfer(&self, to: Option<NodeId>) -> Reply {
        match self.core() {
            Ok(core) => core.transfer(to).await,
            Err(reply) => reply,
        }
    }

    /// Waits up to `patience` until `wanted` members besides the leader have the entry at `index`,
    /// and returns how many do; `None` if this node belongs to no cluster.
    pub async fn replicas(&self, index: u64, wanted: u64, patience: Option<Duration>) -> u64 {
        match self.core() {
            Ok(core) => core.replicas(index, wanted, patience).await,
            Err(_) => 0,
        }
    }

    /// Writes a snapshot with every write acknowledged so far, and returns it with its last index.
    ///
    /// # Errors
    ///
    /// `CLUSTERDOWN` if no leader confirms in time, or an error if the disk failed.
    pub async fn backup(&self) -> Result<(u64, Spool), Reply> {
        let core = self.core()?;
        drop(core.barrier.read(&core, ReadLevel::Linearizable, 0).await?);
        match core.machine.spool().await {
            Ok((meta, spool)) => Ok((meta.last_log_id.map_or(0, |id| id.index), spool)),
            Err(error) => {
                tracing::error!(%error, "a backup could not be written");
                Err(Reply::error(format!(
                    "ERR the backup could not be written: {error}"
                )))
            }
        }
    }

    /// The node's state.
    pub fn status(&self) -> Status {
        match self.core() {
            Ok(core) => core.status(),
            Err(_) => {
                let identity = self.identity();
                Status {
                    id: identity.node,
                    cluster: identity.cluster,
                    member: self.shared.settings.member(),
                    role: Role::Outside,
                    leader: None,
                    term: 0,
                    members: Vec::new(),
                    last_log: 0,
                    committed: 0,
                    applied: 0,
                    snapshot: 0,
                    purged: 0,
                    loading: false,
                    disk_full: self.shared.disk.is_below(),
                    expired: 0,
                }
            }
        }
    }

    /// Changes an engine option, given as `name=value`.
    ///
    /// # Errors
    ///
    /// The reason why the option was refused.
    pub fn set_backend_option(&self, option: &str) -> Result<(), String> {
        let (name, value) = option
            .split_once('=')
            .ok_or_else(|| "argument must be name=value".to_owned())?;
        let core = self
            .core()
            .map_err(|_| "the engine is not open".to_owned())?;
        let engine = core.machine.store().engine().clone();
        engine
            .set_option(name, value)
            .map_err(|error| error.to_string())
    }

    fn core(&self) -> Result<Arc<Core>, Reply> {
        self.shared.core().ok_or_else(|| {
            if let Some(reason) = self.shared.fence.reason() {
                return Reply::error(format!("NOCLUSTER {reason}"));
            }
            let dir = self.shared.dir.lock().expect("no panic while held");
            match dir.identity().stage {
                Stage::Removed => outcome::removed(),
                _ => outcome::no_cluster(),
            }
        })
    }

    /// Opens the log and the state, and starts Raft on them.
    async fn open(&self) -> Result<(), StartError> {
        let gate = Arc::new(PeerPort { node: self.clone() });
        let running = self.shared.open(gate).await?;
        *self.shared.running.write().expect("no panic while held") = Some(running);
        self.impose_budgets();
        Ok(())
    }

    fn serve_peers(&self, listener: Box<dyn crate::env::Listener>) {
        let shared = self.shared.clone();
        let port = Arc::new(PeerPort { node: self.clone() });
        let context = Arc::new(shared.context(port.clone()));
        let service = transport::Service::new(context, shared.slot.clone(), port.clone(), port);
        // Serve until Raft has stopped, not only until shutdown begins: a leader that transfers
        // leadership must hear from its successor.
        let mut stopped = self.shared.stopped.subscribe();
        // A socket is bound to the runtime that accepted it.
        shared.scope.spawn_on(&shared.runtime, async move {
            let stop = async {
                // The node owns the sender, so this cannot fail.
                drop(stopped.wait_for(|stopped| *stopped).await);
            };
            transport::serve(service, listener, stop).await;
        });
    }
}

impl Shared {
    fn core(&self) -> Option<Arc<Core>> {
        let running = self.running.read().expect("no panic while held");
        running.as_ref().map(|running| running.core.clone())
    }

    fn context(&self, gate: Arc<PeerPort>) -> transport::Context {
        transport::Context {
            net: self.env.net.clone(),
            gate,
            auth: self.auth.clone(),
            limits: self.wire.clone(),
            io: self.io.clone(),
            raft: self.runtime.clone(),
            workers: self.env.workers.clone(),
        }
    }
}
