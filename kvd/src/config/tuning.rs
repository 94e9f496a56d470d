//! Settings of a node and its server that all have a usable default.

use std::time::Duration;

use super::{ArchiveSettings, MemoryPlan};

/// Timeouts, bootstrap and upgrade policy, and connection limits. Start from [`Tuning::default`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Tuning {
    /// The interval between a leader's heartbeats.
    pub heartbeat: Duration,
    /// A follower that has lost its leader starts an election after one to two times this.
    pub election_timeout: Duration,
    /// The cluster's feature level does not rise above this; `None` means the newest.
    pub feature_level_max: Option<u16>,
    /// The largest forward step of replicated time on a sole voter; `None` means any.
    pub clock_step_max: Option<Duration>,
    /// Raft addresses of the other initial members, on the node that bootstraps the cluster. It
    /// does so once all of them confirm that they have no cluster.
    pub bootstrap_peers: Vec<String>,
    /// The address advertised to TLS clients, if the node has a TLS port.
    pub(crate) announce_tls_addr: Option<String>,
    /// The address advertised to Sentinel clients, if the node has a Sentinel port.
    pub(crate) announce_sentinel_addr: Option<String>,
    /// Whether the engine is compacted when most of its space is dead.
    pub auto_compact: bool,
    /// The idle time before TCP keepalive probes are sent to a client; `None` turns them off.
    pub tcp_keepalive: Option<Duration>,
    /// The length of the client port's accept queue.
    pub tcp_backlog: u32,
    /// The most bytes of unprocessed requests that one client may have buffered.
    pub query_buffer_bytes_max: usize,
    /// A script that runs for longer is aborted.
    pub script_time_limit: Duration,
    /// The most keys that are tracked for client-side caching; 0 means no limit.
    pub tracked_keys_max: usize,
    /// The memory budget in bytes; `None` means the default.
    pub maxmemory: Option<usize>,
    /// How the budget is divided; `None` until the engine is known.
    pub(crate) memory: Option<MemoryPlan>,
    /// The limit on the time from a start after a crash to the first reply.
    pub recovery_target: Duration,
    /// The log's size was set, so it binds even if it equals the default.
    pub(crate) log_size_is_set: bool,
    pub(crate) archive: Option<ArchiveSettings>,
}

impl Tuning {
    pub(crate) const HEARTBEAT: Duration = Duration::from_millis(75);
    pub(crate) const ELECTION_TIMEOUT: Duration = Duration::from_millis(250);
}

impl Default for Tuning {
    fn default() -> Self {
        Tuning {
            heartbeat: Self::HEARTBEAT,
            election_timeout: Self::ELECTION_TIMEOUT,
            feature_level_max: None,
            clock_step_max: None,
            bootstrap_peers: Vec::new(),
            announce_tls_addr: None,
            announce_sentinel_addr: None,
            auto_compact: true,
            tracked_keys_max: 1_000_000,
            tcp_keepalive: Some(Duration::from_secs(300)),
            tcp_backlog: 511,
            query_buffer_bytes_max: 1 << 30,
            script_time_limit: Duration::from_secs(120),
            maxmemory: None,
            memory: None,
            recovery_target: Duration::from_secs(10),
            log_size_is_set: false,
            archive: None,
        }
    }
}
