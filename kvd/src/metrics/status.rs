//! The state of a cluster as one node sees it: the JSON of `/v1/status` and `RAFT.STATUS`, which
//! the status page and `kvd status` display.
//!
//! Fields may be added but never removed, and new ones must be optional: members and subcommands
//! of different versions read each other's JSON.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::shards::ShardsStatus;
pub use crate::admission::QueueStatus;

/// The whole cluster.
#[derive(Debug, Serialize, Deserialize)]
pub struct ClusterStatus {
    pub cluster_id: String,
    /// The name of the node that answered.
    pub node: String,
    pub health: Health,
    /// The health and its causes, for display.
    pub summary: String,
    /// Whether a majority has just confirmed a leader to this node.
    pub quorum: bool,
    /// There is no quorum, but a majority of the voters is reachable and can elect a leader.
    #[serde(default)]
    pub electing: bool,
    pub leader: Option<String>,
    pub term: u64,
    pub commit_index: u64,
    /// Sorted by name.
    pub members: Vec<Member>,
    /// Newest first.
    pub elections: Vec<Election>,
    /// `None` in a cluster without shards. The other fields describe this node's own shard.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shards: Option<ShardsStatus>,
}

/// The overall verdict.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    Healthy,
    /// There is a quorum, but a member has a fault, or a shard,
    /// the archive, a member's backups, eviction or the refill of an index have a problem.
    Degraded,
    NoQuorum,
    /// The node has not joined a cluster, or was removed from it.
    NoCluster,
}

/// One member.
#[derive(Debug, Serialize, Deserialize)]
pub struct Member {
    pub name: String,
    pub id: String,
    pub role: Role,
    /// Whether it answered this node.
    pub reachable: bool,
    pub client_addr: String,
    pub raft_addr: String,
    /// Committed entries that it has not applied or, if it does not say, not received.
    pub lag: Option<u64>,
    /// How long ago another member applied the first entry that this one has not.
    pub lag_ms: Option<u64>,
    /// What is wrong with it, as a clause of the summary.
    pub fault: Option<String>,
    #[serde(flatten)]
    pub details: Details,
}

/// A member's part in the cluster. Without a quorum there is no leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    Leader,
    Follower,
    Learner,
}

/// What a member says about itself; nothing if it is unreachable or runs release 0.1.0.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Details {
    pub version: Option<String>,
    pub engine: Option<String>,
    pub engine_version: Option<String>,
    pub uptime_ms: Option<u64>,
    pub applied_index: Option<u64>,
    pub disk: Option<Disk>,
    pub commands: Option<Commands>,
    /// `None` without `--archive`.
    pub archive: Option<ArchiveStatus>,
    /// Its `--archive-max-lag`.
    pub archive_max_lag_ms: Option<u64>,
    /// Why its last backup failed, or that the running one is overdue.
    pub backup_error: Option<String>,
    /// `None` before release 0.4.0.
    pub throttling: Option<Throttling>,
    /// `None` before release 0.5.0, and for a volatile engine.
    pub cold_replay: Option<ColdReplay>,
    /// The usual time of a sync of its log; `None` before release 0.5.0.
    pub log_sync_ms: Option<u64>,
    /// An unreachable member may have this too, since it reports a hang unasked.
    pub disk_hang: Option<Hang>,
    /// Only the leader reports it.
    pub index_refill: Option<IndexRefill>,
    /// `None` if its settings leave eviction off.
    pub eviction: Option<EvictionStatus>,
    /// The queues of admission control by their names; `None` before release 0.6.0.
    pub queues: Option<BTreeMap<String, QueueStatus>>,
    #[serde(flatten)]
    pub gauges: Gauges,
}

/// Eviction as one member sees it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct EvictionStatus {
    pub state: EvictionState,
    /// Why no key is evicted now.
    pub reason: Option<String>,
    /// The member's `maxmemory-policy` and `cache-prefixes`.
    pub policy: String,
    pub prefixes: Vec<String>,
    /// The limit in force, or else the member's own.
    pub limit_bytes: u64,
    /// The size of the keys that may be evicted; `None` until they have been counted.
    pub used_bytes: Option<u64>,
    pub evicted_keys: u64,
    /// How long writes have waited for eviction while the member has led.
    pub throttled_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EvictionState {
    On,
    /// The member counts the keys, or waits for the others.
    Starting,
    /// It waits for the end of an import or a move.
    Paused,
    /// It waits for an operator.
    Held,
}

impl EvictionState {
    pub(crate) fn name(self) -> &'static str {
        match self {
            EvictionState::On => "on",
            EvictionState::Starting => "starting",
            EvictionState::Paused => "paused",
            EvictionState::Held => "held",
        }
    }
}

impl EvictionStatus {
    /// Whether keys are evicted, or will be without an operator. Job libraries warn by that.
    pub(crate) fn is_in_force(&self) -> bool {
        self.state != EvictionState::Held
    }
}

/// A search index of an older format that is being rebuilt, or waits for that.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct IndexRefill {
    /// The name of the index.
    pub index: String,
    /// The new index already takes space.
    pub has_begun: bool,
    /// The member that lacks the most disk space for it.
    pub waits_for: Option<String>,
    /// How much that member lacks.
    pub missing_bytes: u64,
    /// The fill of a new or altered index waits with it.
    pub holds_fills: bool,
}

impl IndexRefill {
    pub(crate) fn problem(&self) -> Option<String> {
        let member = self.waits_for.as_ref()?;
        let mib = self.missing_bytes.div_ceil(1 << 20);
        let mut problem = format!(
            "the refill of the search index '{}' waits for {mib} MiB more disk space on {member}",
            self.index
        );
        if self.holds_fills {
            problem += ", and below feature level 12 the fills of other indexes wait with it";
        }
        Some(problem)
    }
}

/// A call to a member's disk that has not returned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hang {
    /// The call, in words.
    pub call: String,
    /// How long it has lasted.
    pub ms: u64,
    /// It keeps the member from appending or applying entries.
    pub blocks: bool,
    /// The other voters go on without the member, and its clients should use them.
    pub sidelined: bool,
}

impl Hang {
    pub(crate) fn has_blocked_for(&self, time: Duration) -> bool {
        self.blocks && Duration::from_millis(self.ms) >= time
    }
}

impl fmt::Display for Hang {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} has not returned for {} s", self.call, self.ms / 1000)
    }
}

/// The continuous archive. A follower repeats what the leader last told it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ArchiveStatus {
    /// The id of the timeline that the cluster writes, once it is known.
    pub timeline: Option<String>,
    /// The last archived entry.
    pub index: u64,
    /// How long the oldest entry that is not archived has been waiting.
    pub lag_ms: u64,
    /// The places in the kept log where entries are missing.
    pub gaps: u64,
    /// The time of the newest base snapshot, since the Unix epoch.
    pub last_base_ms: Option<u64>,
    /// This member's failed attempts.
    pub failures: u64,
    /// Why the last attempt failed, if it did.
    pub error: Option<String>,
}

/// How much a member's writes wait for its engine.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Throttling {
    /// The share of the last minute in which writes were throttled or stopped, from 0 to 1.
    pub share: f64,
    /// That time since the start.
    pub total_ms: u64,
    /// What caused most of the share: `memory`, `recovery-target`, `disk-space` or `engine`.
    pub limit: Option<String>,
    /// What an operator can do about that limit.
    pub remedy: Option<String>,
}

/// The replay after a crash now, if the page cache were lost too.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct ColdReplay {
    pub estimate_ms: u64,
    /// The recovery target.
    pub target_ms: u64,
}

/// Figures that are up to a second old.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Gauges {
    /// In all databases.
    pub keys: Option<u64>,
    /// The resident size of the process.
    pub memory_bytes: Option<u64>,
    /// When it last wrote a backup, since the Unix epoch.
    pub last_backup_ms: Option<u64>,
}

/// A member's disk space.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Disk {
    /// The engine's files and the log.
    pub used_bytes: u64,
    pub free_bytes: u64,
    /// Whether it is too low for the data to grow.
    pub low: bool,
}

/// The commands that a member's clients ran. Element `n` counts those that took up to 2^n
/// microseconds, and more than half of that.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Commands {
    pub read: Vec<u64>,
    pub write: Vec<u64>,
    pub other: Vec<u64>,
}

/// The start of a leader's term.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Election {
    pub term: u64,
    pub leader: String,
    /// When the first of the reachable members learned of it, since the Unix epoch.
    pub time_ms: u64,
}

impl ClusterStatus {
    /// One line of JSON.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("plain data serializes")
    }
}
