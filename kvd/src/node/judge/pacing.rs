//! Spaces the leader's entries, so that a majority has little left to apply after a failover.
//!
//! At the target backlog, entries leave as fast as the follower applies them. Above it they leave more
//! slowly, but they never stop.

use std::time::Duration;

use super::evidence::Evidence;
use super::report::Upkeep;
use crate::raft::NodeId;

/// The work that a paced follower should have left.
const TARGET_BACKLOG: Duration = Duration::from_secs(1);

/// A follower with less lag, or less than an election timeout, is not waited for.
const LAG_MIN_MS: u64 = 250;

/// While a follower catches up, writes are at most this many times slower than its apply.
const SLOWDOWN_MAX: f64 = 2.0;

/// A write does not wait longer for one entry, however slow the followers are.
const SPACING_MAX: Duration = Duration::from_secs(2);

/// A shorter hang may be a slow engine's checkpoint, which more writes would only lengthen.
const HANG_PATIENCE: Duration = Duration::from_secs(15);

pub(super) fn spacing(evidence: &Evidence) -> Duration {
    // Of two voters, neither can take over alone.
    let Some(leader) = evidence
        .leader
        .filter(|leader| evidence.is_majority(|id| id != *leader))
    else {
        return Duration::ZERO;
    };
    let followers = evidence.voters().filter(|(id, _)| *id != leader);
    let mut wanted: Vec<_> = followers
        .filter_map(|(id, _)| spacing_for(evidence, leader, id))
        .collect();
    wanted.sort();
    let last_needed = evidence.peers_needed().saturating_sub(1);
    wanted.get(last_needed).copied().unwrap_or_default()
}

/// `None` for a follower that slower writes would not help.
fn spacing_for(evidence: &Evidence, leader: NodeId, id: NodeId) -> Option<Duration> {
    let member = &evidence.members[&id];
    let report = member.report.as_ref()?;
    let Some(progress) = &report.progress else {
        return Some(Duration::ZERO);
    };
    if member
        .hang
        .as_ref()
        .is_some_and(|hang| hang.has_blocked_for(HANG_PATIENCE))
        || progress.upkeep == Some(Upkeep::Rewrite)
    {
        return None;
    }
    if member.lag_ms < LAG_MIN_MS.max(evidence.election_timeout_ms) {
        return Some(Duration::ZERO);
    }
    let entries = evidence
        .report(leader)?
        .applied?
        .saturating_sub(report.applied?);
    let entry_time = Duration::from_micros(progress.entry_us);
    let slowdown = entry_time.div_duration_f64(TARGET_BACKLOG) * entries as f64;
    // The time between entries includes idle time until the follower has lagged for a while.
    let limit = Duration::from_millis(member.lag_ms / 2).min(SPACING_MAX);
    Some(entry_time.mul_f64(slowdown.min(SLOWDOWN_MAX)).min(limit))
}
