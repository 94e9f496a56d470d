//! All shards as one node sees them: the JSON of `SHARD STATUS`, and part of `/v1/status`.
//!
//! Fields may be added but never removed, and new ones must be optional.

use serde::{Deserialize, Serialize};

/// The first and the last slot of a range.
pub type Slots = [u16; 2];

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ShardsStatus {
    /// Whether keys are spread over shards. Otherwise the cluster is listed as the only one.
    pub sharded: bool,
    /// The shard of the node that answered. It is not listed if it has been removed.
    pub own: String,
    /// Why that shard serves no keys: it is a restored copy, or has been replaced.
    pub fenced: Option<String>,
    /// Sorted by name.
    pub shards: Vec<ShardStatus>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ShardStatus {
    pub name: String,
    pub cluster_id: String,
    pub slots: Vec<Slots>,
    /// The slots that it lost in a replacement. No shard serves them until they are claimed.
    pub lost_slots: Vec<Slots>,
    /// Whether a member has answered. Otherwise the following fields are from an earlier answer.
    pub reachable: bool,
    pub leader: Option<String>,
    /// In all databases.
    pub keys: Option<u64>,
    pub moving: Option<MoveStatus>,
    pub members: Vec<ShardMember>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ShardMember {
    pub name: String,
    pub raft_addr: String,
    /// Its plain client port, if it has one.
    pub client_addr: Option<String>,
    pub tls_addr: Option<String>,
    pub down: bool,
}

/// A shard's side of a running move.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MoveStatus {
    pub from: String,
    pub to: String,
    pub slots: Slots,
    /// `preparing`, `frozen`, `moved` or `aborted` on the source; `importing` or `ready` on the target.
    pub phase: String,
}

impl ShardsStatus {
    /// One line of JSON.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("plain data serializes")
    }
}

impl ShardStatus {
    /// The number of slots that it serves.
    pub fn slot_count(&self) -> usize {
        let count = |[first, last]: &Slots| usize::from(last.saturating_sub(*first)) + 1;
        self.slots.iter().map(count).sum()
    }
}
