//! What a node is given at its start.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kvd_core::storage::{self, Engine};

use crate::config::{self, ELECTION_TIMEOUT, Released, Values};
use crate::data_dir::{Addresses, DataDir};
use crate::env::{Env, NodeScope};
use crate::metrics::Metrics;
use crate::raft::log::LogStore;
use crate::raft::{Member, log, transport};

/// The default interval between a leader's heartbeats.
pub const HEARTBEAT: Duration = config::HEARTBEAT;

/// The default range of election timeouts.
pub const ELECTION: (Duration, Duration) = (ELECTION_TIMEOUT, ELECTION_TIMEOUT.saturating_mul(2));

impl Values {
    pub(super) fn addresses(&self) -> Addresses {
        Addresses {
            raft: self.announce_raft_addr.clone(),
            client: self.announce_addr.clone(),
        }
    }

    pub(super) fn member(&self) -> Member {
        Member {
            name: self.name.clone(),
            raft_addr: self.announce_raft_addr.clone(),
            client_addr: self.announce_addr.clone(),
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
    /// Those that were appended while another was not committed.
    pub(super) overlapped_entries: AtomicU64,
    pub(super) commands: AtomicU64,
    /// The entries that were answered without an append, because they changed nothing.
    pub(super) unchanged_entries: AtomicU64,
    pub(super) unchanged_commands: AtomicU64,
    pub(super) leader_changes: AtomicU64,
    pub(super) clients: Arc<Metrics>,
}

impl NodeMetrics {
    pub(super) fn entry(&self, commands: u64) {
        self.entries.fetch_add(1, Ordering::Relaxed);
        self.commands.fetch_add(commands, Ordering::Relaxed);
    }

    pub(super) fn unchanged_entry(&self, commands: u64) {
        self.unchanged_entries.fetch_add(1, Ordering::Relaxed);
        self.unchanged_commands
            .fetch_add(commands, Ordering::Relaxed);
    }
}

/// What a node runs on. A simulation replaces these.
#[doc(hidden)]
pub struct Components {
    /// Its locked data directory.
    pub dir: DataDir,
    pub env: Env,
    /// Raft's runtime, which nothing else may block.
    pub raft_runtime: tokio::runtime::Handle,
    pub io_runtime: tokio::runtime::Handle,
    /// A runtime on a thread that never waits for the disk.
    pub watchdog_runtime: tokio::runtime::Handle,
    pub scope: Arc<NodeScope>,
    pub open_engine: OpenEngine,
    pub open_log: OpenLog,
    pub auth: Arc<dyn transport::Auth>,
    pub fatal: OnFatal,
}

/// The settings at the start, and the [`Components`] that never change.
pub(super) struct Setup {
    pub(super) settings: Values,
    pub(super) released: Released,
    pub(super) env: Env,
    pub(super) scope: Arc<NodeScope>,
    pub(super) raft_runtime: tokio::runtime::Handle,
    pub(super) io_runtime: tokio::runtime::Handle,
    pub(super) watchdog_runtime: tokio::runtime::Handle,
    pub(super) auth: Arc<dyn transport::Auth>,
    pub(super) fatal: OnFatal,
}
