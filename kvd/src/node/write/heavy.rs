//! Limits long batches, so that a short one waits for little of their work.
//!
//! Those in flight have a limit on their expected time. *Heavy* ones are those that apply has deferred,
//! and the later parts of their pipelines. Only one entry in flight has any. It takes about as many as
//! last fitted, so that few are logged in vain.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd_core::lock::Locked as _;
use tokio::time::Instant;

use super::job::Job;
use crate::admission::WorkClass;

/// While the table has no room for a heavy entry, the next waits this long in the queue, where short
/// batches can pass it. In the log they would wait with it.
const ROOM_WAIT_MAX: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct LongBatches(Mutex<LongState>);

#[derive(Default, Clone, Copy)]
struct LongState {
    time_in_flight: Duration,
    /// When long batches last left or ended.
    served_at: Option<Instant>,
    has_heavy_in_flight: bool,
    heavy_fitted: usize,
    heavy_ended_at: Option<Instant>,
}

/// An entry in flight that has long batches.
pub(super) struct LongEntry {
    batches: Arc<LongBatches>,
    time: Duration,
    has_heavy: bool,
}

/// The long batches that the next entry may take.
pub(super) struct LongAllowance {
    pub(super) heavy: usize,
    time_in_flight: Duration,
    time_max: Duration,
}

impl LongAllowance {
    pub(super) const UNLIMITED: Self = LongAllowance {
        heavy: usize::MAX,
        time_in_flight: Duration::ZERO,
        time_max: Duration::MAX,
    };

    /// Counts the job if it is allowed. A single one may exceed the time.
    pub(super) fn admits(&mut self, job: &Job) -> bool {
        let has_time = self.time_in_flight.is_zero()
            || self.time_in_flight + job.expected_time <= self.time_max;
        if !has_time || job.group.is_heavy && self.heavy == 0 {
            return false;
        }
        self.time_in_flight += job.expected_time;
        self.heavy -= usize::from(job.group.is_heavy);
        true
    }
}

impl LongBatches {
    pub(super) fn allowance(
        &self,
        time_max: Duration,
        lacks_room: impl FnOnce() -> bool,
    ) -> LongAllowance {
        let state = *self.0.locked();
        let may_wait = state
            .heavy_ended_at
            .is_some_and(|at| at.elapsed() < ROOM_WAIT_MAX);
        let heavy = if state.has_heavy_in_flight || may_wait && lacks_room() {
            0
        } else {
            1 + 2 * state.heavy_fitted
        };
        LongAllowance {
            heavy,
            time_in_flight: state.time_in_flight,
            time_max,
        }
    }

    /// Whether long batches have had a turn since `job` arrived.
    pub(super) fn have_passed(&self, job: &Job) -> bool {
        self.0.locked().served_at > Some(job.ticket.arrived)
    }

    /// `None` if all `jobs` are short.
    pub(super) fn begin_entry(self: &Arc<Self>, jobs: &[Job]) -> Option<LongEntry> {
        if jobs.iter().all(|job| job.ticket.class == WorkClass::Short) {
            return None;
        }
        let entry = LongEntry {
            batches: self.clone(),
            time: jobs.iter().map(|job| job.expected_time).sum(),
            has_heavy: jobs.iter().any(|job| job.group.is_heavy),
        };
        let mut state = self.0.locked();
        state.time_in_flight += entry.time;
        state.has_heavy_in_flight |= entry.has_heavy;
        state.served_at = Some(Instant::now());
        Some(entry)
    }
}

impl LongEntry {
    /// Apply has executed `heavy_fitted` of its heavy batches, at least in part.
    pub(super) fn end(self, heavy_fitted: usize) {
        let mut state = self.batches.0.locked();
        state.served_at = Some(Instant::now());
        if self.has_heavy {
            state.heavy_fitted = heavy_fitted;
            state.heavy_ended_at = state.served_at;
        }
    }
}

impl Drop for LongEntry {
    fn drop(&mut self) {
        let mut state = self.batches.0.locked();
        state.time_in_flight -= self.time;
        state.has_heavy_in_flight &= !self.has_heavy;
    }
}
