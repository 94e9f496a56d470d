//! Finds the debt of the followers that a majority needs, so that it has little left to apply after a
//! failover. It uses only what every release since 0.6.0 reports.

use std::time::Duration;

use super::evidence::Evidence;
use super::report::Upkeep;
use crate::raft::NodeId;
use crate::raft::apply::throttle::{Debt, DebtSource};

/// A follower with less lag, or less than an election timeout, is not waited for.
const LAG_MIN_MS: u64 = 250;

/// A shorter hang may be a slow engine's checkpoint, which more writes would only lengthen.
const HANG_PATIENCE: Duration = Duration::from_secs(15);

pub(super) fn majority_debt(evidence: &Evidence) -> Option<Debt> {
    // Of two voters, neither can take over alone.
    let leader = evidence
        .leader
        .filter(|leader| evidence.is_majority(|id| id != *leader))?;
    let followers = evidence.voters().filter(|(id, _)| *id != leader);
    let mut debts: Vec<_> = followers
        .filter_map(|(id, _)| debt_of(evidence, leader, id))
        .collect();
    debts.sort_by_key(Debt::delay);
    let last_needed = evidence.peers_needed().saturating_sub(1);
    debts
        .get(last_needed)
        .copied()
        .filter(|debt| !debt.time.is_zero())
}

/// `None` for a follower that slower writes would not help.
fn debt_of(evidence: &Evidence, leader: NodeId, id: NodeId) -> Option<Debt> {
    let none = Debt::of_apply(DebtSource::Majority, 0, Duration::ZERO);
    let member = &evidence.members[&id];
    let report = member.report.as_ref()?;
    let Some(progress) = &report.progress else {
        return Some(none);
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
        return Some(none);
    }
    let entries = evidence
        .report(leader)?
        .applied?
        .saturating_sub(report.applied?);
    // The time between entries includes idle time until the follower has lagged for a while.
    let entry_time =
        Duration::from_micros(progress.entry_us).min(Duration::from_millis(member.lag_ms / 4));
    Some(Debt::of_apply(DebtSource::Majority, entries, entry_time))
}
