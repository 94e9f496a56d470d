//! Judges the members by their progress. [`judge`] is a pure function of their reports. It decides
//! what the status says, who attracts clients, who should lead, who may stop, and how far the
//! majority lags.
//!
//! It compares members with each other. Overload, a long command and equally slow machines delay all
//! members alike, and so are the fault of none.

mod evidence;
mod faults;
mod lag;
mod leader;
pub(super) mod report;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

pub(super) use self::evidence::{Evidence, Observed};
pub(super) use self::faults::{BEHIND_MS, Fault, Stage, is_slower};
pub(super) use self::leader::{CURRENT_LAG_MAX_MS, Move, Reason};
use crate::raft::NodeId;
use crate::raft::apply::throttle::Debt;

#[derive(Debug, Default)]
pub(super) struct Verdict {
    pub(super) leader: Option<NodeId>,
    /// The gravest fault of each member that has one.
    pub(super) faults: BTreeMap<NodeId, Fault>,
    /// The members that run, but that clients should avoid. The rest are a majority.
    pub(super) avoided: BTreeSet<NodeId>,
    /// The voters to which the leader can hand over, the best first.
    pub(super) successors: Vec<NodeId>,
    /// The handover that the leader should make.
    pub(super) next_move: Option<Move>,
    /// What the followers that a majority needs have left to apply, if they lag.
    pub(super) majority_debt: Option<Debt>,
    /// The voters that must not stop now.
    pub(super) must_stay: BTreeMap<NodeId, StopRefusal>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum StopRefusal {
    #[error("the quorum needs this node")]
    Needed,
    /// The quorum could spare both, but grants go to one member at a time.
    #[error("another member is about to stop")]
    NotItsTurn,
    /// There is no quorum to keep now, but a member may only have paused.
    #[error("the quorum may return")]
    QuorumMayReturn,
}

pub(super) fn judge(evidence: &Evidence) -> Verdict {
    let faults = faults::find(evidence);
    let ranked = leader::rank(evidence, &faults);
    let must_stay = evidence
        .voters()
        .filter_map(|(id, _)| Some((id, stop_refusal(evidence, &faults, id)?)));
    Verdict {
        leader: evidence.leader,
        avoided: avoided(evidence, &faults),
        next_move: leader::next_move(evidence, &faults, &ranked),
        successors: ranked
            .into_iter()
            .filter(|id| evidence.members[id].holds_log)
            .collect(),
        majority_debt: lag::majority_debt(evidence),
        must_stay: must_stay.collect(),
        faults,
    }
}

fn avoided(evidence: &Evidence, faults: &BTreeMap<NodeId, Fault>) -> BTreeSet<NodeId> {
    if !evidence.is_majority(|id| faults.get(&id).is_none_or(Fault::still_serves)) {
        return BTreeSet::new();
    }
    faults
        .iter()
        .filter(|(_, fault)| {
            matches!(
                fault,
                Fault::Isolated | Fault::CutOff | Fault::Behind { .. }
            )
        })
        .map(|(id, _)| *id)
        .filter(|id| evidence.leader != Some(*id))
        .collect()
}

fn stop_refusal(
    evidence: &Evidence,
    faults: &BTreeMap<NodeId, Fault>,
    own: NodeId,
) -> Option<StopRefusal> {
    // Waiting would keep nothing if no voter can ever be spared, or the quorum is lost already.
    if !evidence.is_majority(|id| id != own) {
        return None;
    }
    if !evidence.is_majority(|id| evidence.members[&id].report.is_some()) {
        return evidence
            .is_majority(|id| !evidence.members[&id].is_gone)
            .then_some(StopRefusal::QuorumMayReturn);
    }
    let claims_stop = |id| evidence.members[&id].claims_stop;
    let serves = |id| match faults.get(&id) {
        // Replicas fill up together, and a restart may be what gives them space.
        Some(Fault::ShortOfSpace) => evidence.members[&own].is_short_of_space,
        fault => fault.is_none_or(Fault::still_serves),
    };
    if !evidence.is_majority(|id| id != own && serves(id) && !claims_stop(id)) {
        return Some(StopRefusal::Needed);
    }
    let is_taken = evidence
        .voters()
        .any(|(id, _)| id != own && claims_stop(id));
    is_taken.then_some(StopRefusal::NotItsTurn)
}
