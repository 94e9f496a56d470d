//! Finds what is wrong with each member.

use std::collections::BTreeMap;

use super::evidence::Evidence;
use super::report::{Delay, Upkeep};
use crate::metrics::status::Hang;
use crate::raft::NodeId;

/// A member with this lag is behind. Pacing keeps a majority well below it.
pub(in crate::node) const BEHIND_MS: u64 = 5000;

/// One member is slower than another if it takes this many times as long.
const SLOWER_FACTOR: u64 = 4;

/// Shorter delays are never a fault.
const SLOW_MIN_MS: u64 = 25;

/// The least delay that load alone does not plausibly cause on one member.
const GRAVE_MIN_MS: u64 = 100;

/// A smaller share of lost round trips is never a fault.
const LOSS_MIN_PERMILLE: u16 = 40;

/// One link is lossier than another if it loses this many times as much. Few losses are counted, so
/// chance alone gives smaller factors.
const LOSSIER_FACTOR: u16 = 8;

/// During a large checkpoint or backup, the least delays are this many times as long.
const BULK_WRITE_FACTOR: u64 = 16;

/// After this many election timeouts, but not before [`STALL_MIN_MS`], a wait has stalled.
const STALL_TIMEOUTS: u64 = 6;
const STALL_MIN_MS: u64 = 1500;

/// The status names a former leader for this long, if no cause of its stall is found.
const SUSPICION_MS: u64 = 30_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::node) enum Fault {
    Hung(Hang),
    Unreachable,
    ShortOfSpace,
    /// Requests between it and a majority fail, in at least one direction.
    Isolated,
    /// It has no working contact with a leader that the others have.
    CutOff,
    Behind {
        ms: u64,
    },
    /// It leads, and nothing on the other members explains why an entry is not committed.
    Stalled {
        ms: u64,
    },
    Slow {
        stage: Stage,
        ms: u64,
    },
    /// It reaches no majority without links on which this share of round trips is lost.
    Lossy {
        permille: u16,
    },
    /// Commits stalled while it led.
    Suspected,
}

/// Where work waits. A delay at one stage also shows at the later ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::node) enum Stage {
    Pause,
    Sync,
    Link,
    Apply,
    Commit,
}

impl Fault {
    /// Whether the member can serve clients and complete a quorum nevertheless.
    pub(super) fn still_serves(&self) -> bool {
        matches!(
            self,
            Fault::Slow { .. } | Fault::Lossy { .. } | Fault::Suspected
        )
    }

    /// A clause for the status.
    pub(in crate::node) fn describe(&self, name: &str) -> String {
        match self {
            Fault::Hung(hang) => format!("the disk of {name} hangs: {hang}"),
            Fault::Unreachable => format!("{name} is unreachable"),
            Fault::ShortOfSpace => format!("{name} is short of disk space"),
            Fault::Isolated => format!("{name} has failing links to the other members"),
            Fault::CutOff => format!("{name} cannot reach the leader"),
            Fault::Behind { ms } => format!("{name} is {} s behind", ms / 1000),
            Fault::Stalled { ms } => format!(
                "{name} leads, but has committed nothing for {} s",
                ms / 1000
            ),
            Fault::Slow { stage, ms } => match stage {
                Stage::Pause => format!("{name} is short of CPU time: it pauses for {ms} ms"),
                Stage::Sync => format!("the disk of {name} is slow: a sync takes {ms} ms"),
                Stage::Link => format!("{name} has slow links: a round trip takes {ms} ms"),
                Stage::Apply => format!("{name} applies slowly: an entry takes {ms} ms"),
                Stage::Commit => format!("{name} leads, but a commit takes {ms} ms"),
            },
            Fault::Lossy { permille } => format!(
                "{name} loses packets: at least {}% of its round trips need a retransmission",
                permille / 10
            ),
            Fault::Suspected => {
                format!("{name} has handed leadership over, because its commits stalled")
            }
        }
    }
}

/// Whether a disk whose calls take `ms` is at fault beside one whose calls take `other_ms`.
pub(in crate::node) fn is_slower(ms: u64, other_ms: u64) -> bool {
    ms >= GRAVE_MIN_MS && ms / SLOWER_FACTOR >= other_ms
}

pub(super) fn find(evidence: &Evidence) -> BTreeMap<NodeId, Fault> {
    evidence
        .members
        .keys()
        .filter_map(|id| Some((*id, gravest(evidence, *id)?)))
        .collect()
}

fn gravest(evidence: &Evidence, id: NodeId) -> Option<Fault> {
    let member = &evidence.members[&id];
    if let Some(hang) = &member.hang {
        Some(Fault::Hung(hang.clone()))
    } else if member.report.is_none() {
        Some(Fault::Unreachable)
    } else if member.is_short_of_space {
        Some(Fault::ShortOfSpace)
    } else if is_isolated(evidence, id) {
        Some(Fault::Isolated)
    } else if is_cut_off(evidence, id) {
        Some(Fault::CutOff)
    } else if member.lag_ms >= BEHIND_MS {
        Some(Fault::Behind { ms: member.lag_ms })
    } else {
        slowness(evidence, id).or_else(|| suspicion(evidence, id))
    }
}

fn stall_ms(evidence: &Evidence) -> u64 {
    evidence
        .election_timeout_ms
        .saturating_mul(STALL_TIMEOUTS)
        .max(STALL_MIN_MS)
}

pub(super) fn is_isolated(evidence: &Evidence, id: NodeId) -> bool {
    // A hung member may answer no request, whatever the link.
    let fails = |peer| {
        evidence.requests_fail(peer, id)
            || evidence.requests_fail(id, peer) && evidence.members[&peer].hang.is_none()
    };
    !evidence.is_majority(|peer| !fails(peer))
}

fn is_cut_off(evidence: &Evidence, id: NodeId) -> bool {
    let Some(leader) = evidence.leader.filter(|leader| *leader != id) else {
        return false;
    };
    let hears_none = evidence
        .progress(id)
        .is_some_and(|progress| progress.leaderless_ms >= stall_ms(evidence));
    (hears_none || evidence.requests_fail(id, leader)) && !is_isolated(evidence, leader)
}

fn suspicion(evidence: &Evidence, id: NodeId) -> Option<Fault> {
    let trial = evidence.progress(id)?.trial?;
    (trial.is_unexplained && trial.age_ms < SUSPICION_MS).then_some(Fault::Suspected)
}

/// A stall, or else the first stage at which the member is much slower than the others, or else a
/// loss of packets that is too rare to show in the usual delays.
pub(super) fn slowness(evidence: &Evidence, id: NodeId) -> Option<Fault> {
    let progress = evidence.progress(id);
    let ms = progress.map_or(0, |progress| progress.uncommitted_ms);
    if ms >= stall_ms(evidence)
        && evidence.is_majority(|other| outpaces(evidence, other, id, Stage::Commit, ms))
    {
        return Some(Fault::Stalled { ms });
    }
    let tolerance = match progress.and_then(|progress| progress.upkeep) {
        None => 1,
        Some(Upkeep::BulkWrite) => BULK_WRITE_FACTOR,
        Some(Upkeep::Rewrite) => return None,
    };
    let delays = evidence.delays(id)?;
    let reach = evidence.reach(id).unwrap_or_default();
    let stages = [
        (Stage::Pause, delays.pause, SLOW_MIN_MS),
        (Stage::Sync, delays.sync, SLOW_MIN_MS * tolerance),
        // Distance is no fault, so the round trip must also have doubled.
        (
            Stage::Link,
            reach.round_trip,
            reach.best_ms + reach.best_ms.max(SLOW_MIN_MS),
        ),
        (Stage::Apply, delays.apply, GRAVE_MIN_MS * tolerance),
        (Stage::Commit, delays.commit, GRAVE_MIN_MS * tolerance),
    ];
    for (stage, Delay { usual_ms: ms, .. }, min_ms) in stages {
        if ms < min_ms {
            continue;
        }
        let is_quicker = |other| outpaces(evidence, other, id, stage, ms);
        let is_slow = if is_conclusive(stage, ms) {
            evidence.members.keys().copied().any(is_quicker)
        } else {
            progress.is_some() && evidence.is_majority(is_quicker)
        };
        if is_slow {
            return Some(Fault::Slow { stage, ms });
        }
    }
    packet_loss(evidence, id)
}

fn packet_loss(evidence: &Evidence, id: NodeId) -> Option<Fault> {
    let mut losses: Vec<_> = evidence
        .voters()
        .filter(|(peer, _)| *peer != id)
        .map(|(peer, _)| evidence.loss_permille(id, peer).unwrap_or(0))
        .collect();
    losses.sort_unstable();
    let permille = *losses.get(evidence.peers_needed().checked_sub(1)?)?;
    let is_lossy = permille >= LOSS_MIN_PERMILLE
        && evidence.is_majority(|other| loses_less(evidence, other, permille));
    is_lossy.then_some(Fault::Lossy { permille })
}

/// Whether a member reaches a majority over links that are known to lose much less than `permille`.
pub(super) fn loses_less(evidence: &Evidence, id: NodeId, permille: u16) -> bool {
    evidence.is_majority(|peer| {
        peer == id
            || evidence
                .loss_permille(id, peer)
                .is_some_and(|loss| loss <= permille / LOSSIER_FACTOR)
    })
}

/// Whether one quicker member proves the fault. All members sync the same entries, but at the other
/// stages a leader has more to do.
pub(super) fn is_conclusive(stage: Stage, ms: u64) -> bool {
    stage == Stage::Sync && ms >= GRAVE_MIN_MS
}

/// Whether `other` is much quicker at a stage where `slow` takes `ms`. Its high figure stands against
/// the usual one of `slow`, so that noise decides nothing.
pub(super) fn outpaces(
    evidence: &Evidence,
    other: NodeId,
    slow: NodeId,
    stage: Stage,
    ms: u64,
) -> bool {
    let Some(report) = evidence.report(other) else {
        // Its heartbeats pass, but neither its reports nor the entries do.
        return stage == Stage::Commit && evidence.members[&other].is_heard;
    };
    let is_comparable = other != slow && (report.progress.is_some() || is_conclusive(stage, ms));
    let Some(delays) = evidence.delays(other).filter(|_| is_comparable) else {
        return false;
    };
    let other_ms = match stage {
        Stage::Pause => delays.pause.high_ms,
        Stage::Sync => delays.sync.high_ms,
        Stage::Link => evidence
            .reach(other)
            .map_or(u64::MAX, |reach| reach.round_trip.high_ms),
        // Members checkpoint in turn, so the other's last checkpoint counts too.
        Stage::Apply => delays.apply.high_ms.max(report.waits.engine_write_ms),
        Stage::Commit if report.is_impaired => u64::MAX,
        Stage::Commit => {
            let distance_ms = evidence.reach(slow).unwrap_or_default().best_ms;
            evidence
                .commit_time_ms(other)
                .max(report.waits.log_ms)
                .max(distance_ms)
        }
    };
    ms / SLOWER_FACTOR >= other_ms.max(delays.pause.high_ms)
}
