//! What a node is given at its start.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kvd_core::storage::{self, Engine};

use crate::config::{ConfigLimits, Tuning};
use crate::data_dir::{Addresses, DataDir, Identity};
use crate::env::{Env, NodeScope};
use crate::metrics::Metrics;
use crate::raft::log::LogStore;
use crate::raft::{Member, log, transport};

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
    pub(super) fn addresses(&self) -> Addresses {
        Addresses {
            raft: self.raft_addr.clone(),
            client: self.client_addr.clone(),
        }
    }

    pub(super) fn member(&self) -> Member {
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
    pub(super) entries: AtomicU64,
    pub(super) commands: AtomicU64,
    pub(super) leader_changes: AtomicU64,
    pub(super) clients: Arc<Metrics>,
}

impl NodeMetrics {
    pub(super) fn entry(&self, commands: u64) {
        self.entries.fetch_add(1, Ordering::Relaxed);
        self.commands.fetch_add(commands, Ordering::Relaxed);
    }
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

/// The parts of [`Parts`] that never change.
pub(super) struct Setup {
    pub(super) settings: Settings,
    pub(super) tuning: Tuning,
    pub(super) env: Env,
    pub(super) scope: Arc<NodeScope>,
    pub(super) raft_runtime: tokio::runtime::Handle,
    pub(super) io_runtime: tokio::runtime::Handle,
    pub(super) auth: Arc<dyn transport::Auth>,
    pub(super) fatal: OnFatal,
}

/// The data directory, for the tasks that read or update its identity.
#[derive(Clone)]
pub(super) struct SharedDir(Arc<Mutex<DataDir>>);

impl SharedDir {
    pub(super) fn new(dir: DataDir) -> Self {
        SharedDir(Arc::new(Mutex::new(dir)))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, DataDir> {
        self.0.lock().expect("no panic while held")
    }

    pub(super) fn identity(&self) -> Identity {
        self.lock().identity().clone()
    }
}
