//! What a member reports about itself. It travels as JSON, so that any version can add to it.
//!
//! A report should fit into one packet, so that it passes a link that loses large ones.

use std::collections::BTreeMap;

use kvd_core::keyspace::hash48;
use kvd_core::wire::Wire as _;
use serde::{Deserialize, Serialize};

use crate::config::CacheRule;
use crate::metrics::status::Hang;
use crate::raft::NodeId;

/// The default describes a member of a release before 0.5.0, which says nothing.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::node) struct Fitness {
    /// The usual time of a sync of its log.
    pub(in crate::node) sync_ms: Option<u64>,
    pub(in crate::node) waits: Waits,
    /// Its disk hangs or is nearly full, its engine is being rewritten, or it is stopping.
    pub(in crate::node) is_impaired: bool,
    /// It has recently handed leadership over because of a fault.
    pub(in crate::node) is_on_probation: bool,
    /// Its `replica-priority` is 0.
    pub(in crate::node) declines: bool,
    pub(in crate::node) applied: Option<u64>,
    /// It is connected to a majority of voters that have reported no hang.
    pub(in crate::node) has_majority: bool,
    /// The term that it leads.
    pub(in crate::node) leads: Option<u64>,
    /// `None` up to release 0.5.0.
    pub(in crate::node) progress: Option<MemberProgress>,
}

impl Fitness {
    pub(in crate::node) fn claims_stop(&self) -> bool {
        self.progress
            .as_ref()
            .is_some_and(|progress| progress.claims_stop)
    }
}

/// How long a member's running or recent calls to its disk take.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::node) struct Waits {
    pub(in crate::node) log_ms: u64,
    pub(in crate::node) engine_read_ms: u64,
    pub(in crate::node) engine_write_ms: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::node) struct MemberProgress {
    pub(in crate::node) delays: Delays,
    /// On the leader: the age of its oldest uncommitted entry, less the time that its bytes need.
    pub(in crate::node) uncommitted_ms: u64,
    /// How long ago another member applied the first entry that this one has not.
    pub(in crate::node) lag_ms: u64,
    pub(in crate::node) applied_term: u64,
    /// The recent time from one applied entry to the next.
    pub(in crate::node) entry_us: u64,
    /// Indexes that some member had applied so many milliseconds ago. A member that was away
    /// learns its lag from them.
    pub(in crate::node) milestones: Vec<(u64, u64)>,
    /// How long it has been without a leader.
    pub(in crate::node) leaderless_ms: u64,
    /// Its requests to each voter that it hears.
    pub(in crate::node) links: BTreeMap<NodeId, LinkReport>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) upkeep: Option<Upkeep>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) hang: Option<Hang>,
    /// Its last handover on trial.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) trial: Option<TrialReport>,
    /// It is stopping, has a grant to stop, or is asking for one.
    pub(in crate::node) claims_stop: bool,
    /// It waits to stop, or stops, and lets the quorum end if all voters do. From release 0.7.0.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::node) stops_with_all: bool,
    /// The total time that it has delayed writes as the leader. From release 0.8.0.
    pub(in crate::node) delayed_us: u64,
    /// Its memory budget.
    pub(in crate::node) budget_mib: u64,
    /// `None` if its settings leave eviction off. From release 0.8.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) cache: Option<CacheReport>,
}

/// A member's settings of eviction.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::node) struct CacheReport {
    pub(in crate::node) policy: String,
    /// The prefixes themselves may not fit a packet.
    pub(in crate::node) prefixes_hash: u64,
    pub(in crate::node) limit_bytes: u64,
    /// If they have just passed the guard or been confirmed, how many imports had ended by then.
    pub(in crate::node) approved_imports: Option<u64>,
}

impl CacheReport {
    pub(in crate::node) fn of(rule: &CacheRule, approved_imports: Option<u64>) -> Self {
        CacheReport {
            policy: rule.scope.policy.name().to_owned(),
            prefixes_hash: hash48(&rule.scope.prefixes.encode()),
            limit_bytes: rule.limit_bytes,
            approved_imports,
        }
    }
}

/// How long work has waited at each stage in the last few seconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::node) struct Delays {
    pub(in crate::node) pause: Delay,
    pub(in crate::node) sync: Delay,
    pub(in crate::node) commit: Delay,
    pub(in crate::node) apply: Delay,
}

/// Quantiles over time, not over calls: one stall outweighs the many quick calls after it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "[u32; 2]", into = "[u32; 2]")]
pub(in crate::node) struct Delay {
    /// The median.
    pub(in crate::node) usual_ms: u64,
    /// The upper quartile.
    pub(in crate::node) high_ms: u64,
}

impl From<[u32; 2]> for Delay {
    fn from([usual_ms, high_ms]: [u32; 2]) -> Self {
        Delay {
            usual_ms: usual_ms.into(),
            high_ms: high_ms.into(),
        }
    }
}

impl From<Delay> for [u32; 2] {
    fn from(delay: Delay) -> Self {
        [delay.usual_ms, delay.high_ms].map(|ms| ms.try_into().unwrap_or(u32::MAX))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::node) enum LinkReport {
    Works {
        round_trip: Delay,
        /// The shortest round trip in the last hour or two: the distance.
        best_ms: u32,
        /// The share of round trips that wait for a retransmission. It is measured only after a loss
        /// on some link of the member, and not up to release 0.6.0.
        #[serde(default, rename = "loss", skip_serializing_if = "Option::is_none")]
        loss_permille: Option<u16>,
    },
    /// The peer runs, but requests to it fail.
    Fails,
}

/// Work that slows any member for a while.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::node) enum Upkeep {
    /// A large checkpoint, or a large file that is written or read ahead.
    #[serde(rename = "large_checkpoint")]
    BulkWrite,
    Rewrite,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::node) struct TrialReport {
    pub(in crate::node) age_ms: u64,
    /// The trials in a row that have not helped, this one included. It is 0 once this one has.
    pub(in crate::node) failures: u32,
    /// Nothing was committed at all. Such trials back off separately, and for less time.
    pub(in crate::node) is_for_stall: bool,
    /// Commits had stalled, and no cause has been found since.
    pub(in crate::node) is_unexplained: bool,
}
