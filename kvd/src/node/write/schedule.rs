//! Decides when the next entry or forwarded request leaves. It is a pure function of the queue, of
//! what is in flight and of the throttle. `dispatch` gathers those, and acts on the decision.
//!
//! The queued batches leave together as soon as these rules allow it, in this order:
//!
//! 1. They have no [`Obstacle`]. The other rules apply only to the batches that may pass it.
//! 2. Their windows have room (see `flight`). Usually that means that the previous entry is committed.
//! 3. Waiting would not add many batches. On a long link, entries overlap, and are spread over the
//!    round trip. Otherwise an entry lingers for the clients that have just been answered (see
//!    `callers`).
//!
//! After an entry that has changed nothing, rule 2 also waits until the committed entries are applied.
//! Otherwise a busy log would keep all further such entries from being reads (see `unchanged`).
//!
//! Scripts may start while rule 2 holds their entry back (see `pipeline`).

use std::time::Duration;

use tokio::time::Instant;

use super::callers::RecentCallers;
use super::distance::CommitDelays;
use super::flight::{FlightShare, Windows};
use super::job::Eligible;
use super::pipeline::ScriptTimes;
use super::{ENTRY_BYTES_MAX, RETRY_AFTER};
use crate::raft::apply::throttle::DebtSource;

/// No linger for fewer callers, whose batches may come at random times.
const CALLERS_MIN: usize = 4;

/// This many connections can send again in less than a slow commit.
const FEW_BATCHES_MAX: usize = 16;

/// A linger ends once this share of the expected batches is queued.
const ENOUGH_PERCENT: usize = 80;

/// A linger is at most the previous entry's duration, within these bounds. Timers have a resolution of
/// one millisecond.
const PATIENCE_MIN: Duration = Duration::from_millis(1);
const PATIENCE_MAX: Duration = Duration::from_millis(4);

/// All that a decision depends on.
#[derive(Debug, Clone, Copy)]
pub(super) struct Situation {
    pub(super) now: Instant,
    /// When the previous entry or request left.
    pub(super) last_sent: Instant,
    pub(super) queue: QueueSummary,
    pub(super) windows: Windows,
    pub(super) delays: CommitDelays,
    /// `None` on a follower, whose leader delays the batches.
    pub(super) leader: Option<LeaderSituation>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct LeaderSituation {
    pub(super) is_sole_voter: bool,
    pub(super) has_changed_nothing: bool,
    pub(super) eligible: Eligible,
    pub(super) callers: RecentCallers,
    /// The linger of the previous decision.
    pub(super) linger: Option<Linger>,
    /// Known if the next scripts can run on the result of the previous entry.
    pub(super) script_times: Option<ScriptTimes>,
}

/// The queued batches. There is at least one.
#[derive(Debug, Clone, Copy)]
pub(super) struct QueueSummary {
    pub(super) batches: usize,
    pub(super) commands: usize,
    pub(super) bytes: usize,
    pub(super) has_scripts: bool,
    /// The largest share that one of them needs in a request, or in an entry on a long link.
    pub(super) share: FlightShare,
}

/// Why the leader's queued batches must wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// The throttle delays them until then, or the disk has no room for them yet.
    Delay(Instant, DebtSource),
    /// Only long batches are queued, and earlier ones must be applied first.
    LongBatches,
    /// Apply is at its hard stop.
    Engine,
}

impl Obstacle {
    pub(super) fn wait(self, now: Instant) -> WaitFor {
        // A shorter delay wakes nothing, and neither does an entry that is lost with the leadership.
        let next_look = now + RETRY_AFTER;
        match self {
            Obstacle::Delay(end, source) => WaitFor::Delay(end.min(next_look), source),
            Obstacle::LongBatches => WaitFor::QueueChange(next_look),
            Obstacle::Engine => WaitFor::EngineRoom,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    /// The queued batches leave now.
    Send(FlightShare),
    /// Their scripts start now, and the entry follows the previous one's commit.
    StartScripts,
    /// Decide again after this event, or when the leadership changes.
    Wait(WaitFor),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WaitFor {
    Time(Instant),
    /// The throttle or a lack of disk space holds the batches until then.
    Delay(Instant, DebtSource),
    /// A slot of a window is freed.
    FreedSlot,
    /// The engine's backlog falls below its limit.
    EngineRoom,
    /// A batch arrives or a long entry ends, or else this time has come.
    QueueChange(Instant),
    /// This linger ends.
    Callers(Linger),
}

/// A wait until the queue has enough batches, or else until its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Linger {
    pub(super) enough: usize,
    pub(super) end: Instant,
    began: Instant,
}

pub(super) fn decide(situation: &Situation) -> Decision {
    let Situation {
        now,
        last_sent,
        queue,
        windows,
        delays,
        leader,
    } = *situation;
    let spacing = delays.spacing();
    let (window, share) = match (leader, spacing) {
        (None, _) => (windows.forwarded, queue.share),
        (Some(_), Some(_)) => (windows.uncommitted, queue.share),
        (Some(_), None) => (windows.uncommitted, FlightShare::Usual),
    };
    if leader.is_some() && !windows.unapplied.has_room(share) {
        return Decision::Wait(WaitFor::FreedSlot);
    }
    let awaits_apply = windows.uncommitted.is_empty() && !windows.unapplied.is_empty();
    if awaits_apply && leader.is_some_and(|leader| leader.has_changed_nothing) {
        return Decision::Wait(WaitFor::FreedSlot);
    }
    if !window.has_room(share) {
        let script_times = leader.and_then(|leader| leader.script_times);
        let starts_scripts = queue.has_scripts
            && script_times.is_some_and(|times| is_worth_overlapping(times, queue.commands));
        if starts_scripts {
            return Decision::StartScripts;
        }
        return Decision::Wait(WaitFor::FreedSlot);
    }

    // Otherwise a burst would use up the window at the start of a round trip.
    if let Some(spacing) = spacing
        && !window.is_empty()
        && queue.bytes < ENTRY_BYTES_MAX
        && now < last_sent + spacing
    {
        return Decision::Wait(WaitFor::Time(last_sent + spacing));
    }
    // While clients' batches are delayed, none of them could join this entry.
    if let Some(leader) = leader
        && leader.eligible == Eligible::All
        && share == FlightShare::Usual
        && let Some(linger) = linger(situation, &leader)
    {
        return Decision::Wait(WaitFor::Callers(linger));
    }
    Decision::Send(share)
}

/// An early start closes the next entry to later batches. That pays only if the commands take about as
/// long as a commit. Otherwise each commit would serve fewer clients.
fn is_worth_overlapping(times: ScriptTimes, commands: usize) -> bool {
    let commands = u32::try_from(commands).unwrap_or(u32::MAX);
    times.per_command.saturating_mul(commands) >= times.commit / 2
}

/// Begins or continues a linger, while fewer batches are queued than were recently active.
fn linger(situation: &Situation, leader: &LeaderSituation) -> Option<Linger> {
    let (enough, began) = match leader.linger {
        Some(linger) => (linger.enough, linger.began),
        None => (batches_to_wait_for(situation, leader)?, situation.now),
    };
    let patience = (began - situation.last_sent).clamp(PATIENCE_MIN, PATIENCE_MAX);
    // Clients can send only after their replies.
    let end = leader.callers.answered_at.unwrap_or(began) + patience;
    let goes_on = situation.queue.batches < enough && situation.now < end;
    goes_on.then_some(Linger { enough, end, began })
}

fn batches_to_wait_for(situation: &Situation, leader: &LeaderSituation) -> Option<usize> {
    let callers = leader.callers;
    let is_slow = situation.delays.has_slow_commits();
    // A sole voter's entries are cheap, and usually overlap with its clients' round trips.
    let is_cheap = leader.is_sole_voter && !(is_slow && callers.active <= FEW_BATCHES_MAX);
    // Two or three connections take turns too. If each carries many callers, a request then waits for
    // four commits: two for its connection's previous batch, and two for its own.
    let mut caller_count = callers.expected;
    if is_slow {
        caller_count = caller_count.max(situation.queue.commands + callers.last_commands);
    }
    if is_cheap || callers.is_backing_off || caller_count < CALLERS_MIN {
        return None;
    }
    Some((callers.expected * ENOUGH_PERCENT).div_ceil(100))
}

#[cfg(test)]
mod tests;
