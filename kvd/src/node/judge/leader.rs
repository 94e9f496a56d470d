//! Which member should lead.
//!
//! A leader hands over if it has a fault and another voter would do much better. Some faults may
//! come from leading itself, and would follow the leadership. Such a handover is a *trial*. If it
//! does not help, all members back off from further trials.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::evidence::Evidence;
use super::faults::{
    Fault, Stage, is_conclusive, is_isolated, is_slower, loses_less, outpaces, slowness,
};
use crate::raft::NodeId;

/// A member with less lag is current. It is the bound at which pacing aims.
pub(in crate::node) const CURRENT_LAG_MAX_MS: u64 = 2000;

/// Lags that differ by less are noise.
const LAG_STEP_MS: u64 = 250;

/// About what lost packets add to the average commit. A successor must not be slower by more.
const LOSS_COST_MS: u64 = 25;

/// The wait after a trial that has not helped. It grows fourfold with each further one.
const BACK_OFF_MS: u64 = 60_000;
const STALL_BACK_OFF_MS: u64 = 10_000;
const BACK_OFF_STEPS_MAX: u32 = 3;

/// The first wait if the same member leads again, so that its trial has shown nothing.
const REPEAT_BACK_OFF_MS: u64 = 3000;

/// Older trials do not count.
const TRIAL_MEMORY_MS: u64 = 2 * 3_600_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::node) struct Move {
    pub(in crate::node) to: NodeId,
    pub(in crate::node) reason: Reason,
    /// For a trial: the trials in a row before it that have not helped.
    pub(in crate::node) failed_trials: Option<u32>,
    /// The others can elect a leader by themselves, if the transfer fails.
    pub(in crate::node) may_abdicate: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::node) enum Reason {
    Hung,
    /// It has won an election, and cannot serve until it has caught up.
    Behind,
    Isolated,
    Stalled,
    Slow(Stage),
    Lossy,
    Priority,
}

/// The other voters that the leader hears, the best successor first.
pub(super) fn rank(evidence: &Evidence, faults: &BTreeMap<NodeId, Fault>) -> Vec<NodeId> {
    let mut voters: Vec<_> = evidence
        .voters()
        .filter(|(id, member)| {
            evidence.leader != Some(*id) && (member.is_heard || member.report.is_some())
        })
        .collect();
    voters.sort_by_key(|(id, member)| {
        let report = member.report.as_ref();
        let fault = faults.get(id);
        (
            member.lag_ms / CURRENT_LAG_MAX_MS,
            member.is_silent,
            report.is_none_or(|report| report.is_impaired)
                || !fault.is_none_or(Fault::still_serves),
            fault.is_some() || member.claims_stop,
            report.is_some_and(|report| report.declines),
            member.lag_ms / LAG_STEP_MS,
            report.is_some_and(|report| report.is_on_probation),
            Reverse(member.matched),
        )
    });
    voters.into_iter().map(|(id, _)| id).collect()
}

pub(super) fn next_move(
    evidence: &Evidence,
    faults: &BTreeMap<NodeId, Fault>,
    ranked: &[NodeId],
) -> Option<Move> {
    let leader = evidence.leader?;
    let own = &evidence.members[&leader];
    let report = own.report.as_ref()?;
    let can_vote = |id: NodeId| {
        let member = &evidence.members[&id];
        id != leader
            && (member.is_heard || member.report.is_some())
            && member.hang.is_none()
            && !is_isolated(evidence, id)
    };
    let may_abdicate = evidence.is_majority(can_vote);
    let can_lead = |id: NodeId| {
        let member = &evidence.members[&id];
        can_vote(id)
            && member.lag_ms < CURRENT_LAG_MAX_MS
            && member
                .report
                .as_ref()
                .is_none_or(|report| !report.is_impaired)
            && (may_abdicate || !evidence.requests_fail(id, leader))
    };
    let move_if = |reason, suits: &dyn Fn(NodeId) -> bool| {
        let to = ranked
            .iter()
            .copied()
            .find(|id| can_lead(*id) && suits(*id))?;
        Some(Move {
            to,
            reason,
            failed_trials: None,
            may_abdicate,
        })
    };

    if let Some(hang) = own.hang.as_ref().filter(|hang| hang.blocks) {
        if hang.sidelined {
            return Some(Move {
                to: *ranked.first()?,
                reason: Reason::Hung,
                failed_trials: None,
                may_abdicate: true,
            });
        }
        // Without the others' reports, it cannot know whether their disks hang too.
        let is_blind = evidence.is_majority(|id| can_vote(id) && evidence.report(id).is_none());
        return as_trial(evidence, move_if(Reason::Stalled, &|_| is_blind)?);
    }
    if is_isolated(evidence, leader) {
        return move_if(Reason::Isolated, &|_| may_abdicate);
    }
    let is_new = report.leads > Some(report.progress.as_ref()?.applied_term);
    // Lag also grows during an election, when no member learns of commits. Without a backlog the
    // leader waits only for its first commit, and so would each successor.
    if is_new && own.has_backlog && own.lag_ms >= CURRENT_LAG_MAX_MS {
        return move_if(Reason::Behind, &|id| {
            evidence.report(id).is_some() && evidence.members[&id].lag_ms <= own.lag_ms / 4
        });
    }
    match slowness(evidence, leader) {
        Some(Fault::Slow { stage, ms }) => {
            let is_better = |id| {
                outpaces(evidence, id, leader, stage, ms)
                    && evidence.commit_time_ms(id) <= ms / 2
                    && !delays_beyond(faults.get(&id), ms / 2)
            };
            let next = move_if(Reason::Slow(stage), &is_better)?;
            if is_conclusive(stage, ms) {
                Some(next)
            } else {
                as_trial(evidence, next)
            }
        }
        // The leader's own traffic may be what congests its links, so this is a trial.
        Some(Fault::Lossy { permille }) => {
            let limit_ms = evidence.commit_time_ms(leader).saturating_add(LOSS_COST_MS);
            let is_better = |id| {
                loses_less(evidence, id, permille)
                    && !faults.contains_key(&id)
                    && evidence.commit_time_ms(id) <= limit_ms
            };
            as_trial(evidence, move_if(Reason::Lossy, &is_better)?)
        }
        Some(_) => as_trial(evidence, move_if(Reason::Stalled, &|_| may_abdicate)?),
        None => move_if(Reason::Priority, &|id| {
            report.declines && !faults.contains_key(&id) && is_preferred(evidence, id, leader)
        }),
    }
}

/// Whether a fault delays its member by more than `limit_ms`.
fn delays_beyond(fault: Option<&Fault>, limit_ms: u64) -> bool {
    matches!(fault, Some(Fault::Slow { ms, .. }) if *ms > limit_ms)
}

/// Whether a voter should take over from a leader with `replica-priority 0`. Its disk must keep up even
/// at half its speed, or leadership could move back and forth.
fn is_preferred(evidence: &Evidence, id: NodeId, leader: NodeId) -> bool {
    let sync_ms = |id| evidence.delays(id).unwrap_or_default().sync.usual_ms;
    evidence
        .report(id)
        .is_some_and(|report| !report.declines && !report.is_on_probation)
        && !is_slower(sync_ms(id).saturating_mul(2), sync_ms(leader))
}

/// `None` while the cluster backs off from trials.
fn as_trial(evidence: &Evidence, next: Move) -> Option<Move> {
    let is_for_stall = next.reason == Reason::Stalled;
    let trials = evidence
        .members
        .keys()
        .filter_map(|id| evidence.progress(*id)?.trial);
    let last = trials
        .filter(|trial| trial.age_ms < TRIAL_MEMORY_MS && trial.is_for_stall == is_for_stall)
        .min_by_key(|trial| trial.age_ms)
        .unwrap_or_default();
    if let Some(steps) = last.failures.checked_sub(1) {
        let own = evidence
            .leader
            .and_then(|leader| evidence.progress(leader)?.trial);
        let first_ms = if own == Some(last) {
            REPEAT_BACK_OFF_MS
        } else if is_for_stall {
            STALL_BACK_OFF_MS
        } else {
            BACK_OFF_MS
        };
        if last.age_ms < first_ms * 4_u64.pow(steps.min(BACK_OFF_STEPS_MAX)) {
            return None;
        }
    }
    Some(Move {
        failed_trials: Some(last.failures),
        ..next
    })
}
