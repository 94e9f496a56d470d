//! This member's measured progress, the reports of the others, and the last verdict on them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd_core::lock::Locked as _;
use tokio::time::Instant;

use super::timeline::Timeline;
use crate::node::judge::Verdict;
use crate::node::judge::report::{Fitness, MemberProgress};
use crate::raft::NodeId;

/// The ages of the milestones that a member reports, in seconds.
const MILESTONE_AGES: [u64; 4] = [2, 5, 15, 60];

/// The speed of apply is taken over at least this time.
const SPEED_TIME: Duration = Duration::from_millis(400);

#[derive(Default)]
pub(in crate::node) struct ProgressBoard {
    state: Mutex<BoardState>,
    uncommitted: Arc<UncommittedEntries>,
}

/// When each was proposed, and its bytes; the oldest first.
type UncommittedEntries = Mutex<VecDeque<(Instant, usize)>>;

#[derive(Default)]
struct BoardState {
    own: MemberProgress,
    reports: BTreeMap<NodeId, Received>,
    applied_here: Timeline,
    applied_anywhere: Timeline,
    stop_claim_end: Option<Instant>,
    verdict: Arc<Verdict>,
}

/// Another member's last report.
#[derive(Clone)]
pub(in crate::node) struct Received {
    pub(in crate::node) fitness: Fitness,
    pub(in crate::node) lag_ms: u64,
    pub(in crate::node) at: Instant,
}

/// An entry counts as uncommitted until this is dropped.
pub(in crate::node) struct UncommittedEntry(Arc<UncommittedEntries>);

impl Drop for UncommittedEntry {
    fn drop(&mut self) {
        self.0.locked().pop_front();
    }
}

impl ProgressBoard {
    /// Changes the part of this member's progress that the watchdog measures.
    pub(in crate::node) fn update(&self, change: impl FnOnce(&mut MemberProgress)) {
        change(&mut self.state.locked().own);
    }

    /// This member's progress, now that it has applied the entries up to `applied`.
    pub(super) fn progress(&self, applied: u64) -> MemberProgress {
        let mut state = self.state.locked();
        state.applied_here.record(applied);
        state.applied_anywhere.record(applied);
        let mut milestones: Vec<_> = MILESTONE_AGES
            .iter()
            .filter_map(|age| {
                state
                    .applied_anywhere
                    .point_before(Duration::from_secs(*age), u64::MAX)
            })
            .map(|(index, age)| (index, age.as_millis() as u64))
            .collect();
        milestones.dedup_by_key(|(index, _)| *index);
        let earlier = state.applied_here.point_before(SPEED_TIME, applied);
        MemberProgress {
            lag_ms: state.lag_ms(applied),
            entry_us: earlier.map_or(0, |(index, age)| age.as_micros() as u64 / (applied - index)),
            milestones,
            claims_stop: state.stop_claim_end > Some(Instant::now()),
            ..state.own.clone()
        }
    }

    /// The lag of a member that has applied the entries up to `applied` now.
    pub(super) fn lag_ms(&self, applied: u64) -> u64 {
        self.state.locked().lag_ms(applied)
    }

    /// The lag of a member whose report is at most `age` old.
    pub(in crate::node) fn lag_in(&self, fitness: &Fitness, age: Duration) -> u64 {
        let found_ms = fitness.applied.map_or(0, |applied| self.lag_ms(applied));
        let reported_ms = fitness
            .progress
            .as_ref()
            .map_or(0, |progress| progress.lag_ms);
        found_ms
            .saturating_sub(age.as_millis() as u64)
            .max(reported_ms)
    }

    pub(super) fn receive(&self, from: NodeId, fitness: Fitness, age: Duration) {
        let lag_ms = self.lag_in(&fitness, age);
        let mut state = self.state.locked();
        state.applied_anywhere.record(fitness.applied.unwrap_or(0));
        state.reports.insert(
            from,
            Received {
                fitness,
                lag_ms,
                at: Instant::now(),
            },
        );
    }

    /// A member's report, if it has arrived within `age_max`.
    pub(in crate::node) fn report_of(&self, id: NodeId, age_max: Duration) -> Option<Received> {
        self.state
            .locked()
            .reports
            .get(&id)
            .filter(|report| report.at.elapsed() <= age_max)
            .cloned()
    }

    /// Drops what is known about a former member.
    pub(in crate::node) fn forget(&self, id: NodeId) {
        let mut state = self.state.locked();
        state.reports.remove(&id);
        state.own.links.remove(&id);
    }

    /// Sets the end of this member's claim to stop, and returns the previous one.
    pub(in crate::node) fn claim_stop(&self, end: Option<Instant>) -> Option<Instant> {
        std::mem::replace(&mut self.state.locked().stop_claim_end, end)
    }

    pub(in crate::node) fn begin_commit(&self, bytes: usize) -> UncommittedEntry {
        self.uncommitted.locked().push_back((Instant::now(), bytes));
        UncommittedEntry(self.uncommitted.clone())
    }

    /// The age of the oldest uncommitted entry, and the bytes of all.
    pub(in crate::node) fn uncommitted(&self) -> Option<(Duration, usize)> {
        let entries = self.uncommitted.locked();
        let (oldest, _) = entries.front()?;
        Some((
            oldest.elapsed(),
            entries.iter().map(|(_, bytes)| bytes).sum(),
        ))
    }

    pub(in crate::node) fn publish(&self, verdict: Verdict) {
        self.state.locked().verdict = Arc::new(verdict);
    }

    /// The watchdog renews it about ten times a second.
    pub(in crate::node) fn verdict(&self) -> Arc<Verdict> {
        self.state.locked().verdict.clone()
    }

    /// The total time that this member has delayed writes, or else `leader` by its last report.
    pub(in crate::node) fn delayed_time(&self, leader: Option<NodeId>) -> Duration {
        let state = self.state.locked();
        let progress = match leader {
            Some(id) => {
                (state.reports.get(&id)).and_then(|report| report.fitness.progress.as_ref())
            }
            None => Some(&state.own),
        };
        Duration::from_micros(progress.map_or(0, |progress| progress.delayed_us))
    }
}

impl BoardState {
    fn lag_ms(&self, applied: u64) -> u64 {
        let reported = self.reports.values().filter_map(|report| {
            let milestones = report.fitness.progress.as_ref()?.milestones.iter();
            milestones
                .filter(|(index, _)| *index > applied)
                .map(|(_, age_ms)| *age_ms)
                .max()
        });
        reported.fold(
            self.applied_anywhere.time_beyond(applied).as_millis() as u64,
            u64::max,
        )
    }
}
