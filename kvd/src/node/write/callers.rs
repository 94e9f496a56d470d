//! Estimates how many batches will come once the previous entry is answered.
//!
//! Clients that wait for their replies settle into two halves, one queueing while the other's entry
//! commits, although an entry's fixed cost is the same at any size. So an entry *lingers* for the
//! batches that were recently active (see `schedule`).
//! Three members then serve such clients a fifth to two fifths faster.
//!
//! That only delays independent clients. Their batches arrive too, but no faster after the replies than
//! before them. So the leader backs off for a growing number of entries in two cases: a linger has
//! timed out, or a trial of several lingers has seen no faster arrivals.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd_core::lock::Locked as _;
use tokio::time::Instant;

/// The longest backoff after a linger that has timed out, in entries.
const BACKOFF_MAX: u32 = 256;

/// One linger shows little: the first finds the clients still in halves.
const TRIAL_LINGERS: u32 = 8;

/// A trial succeeds if batches have arrived this many times faster after the replies than before.
const SPEED_UP_MIN: f64 = 1.5;

/// The backoff after a failed trial, in entries. The longest keeps trials out of the 99th percentile.
const TRIAL_BACKOFF_MIN: u32 = 32;
const TRIAL_BACKOFF_MAX: u32 = 2048;

/// The estimate at one moment.
#[derive(Debug, Clone, Copy)]
pub(super) struct RecentCallers {
    /// The most batches that were queued or unanswered at once, since the last entry began.
    pub(super) active: usize,
    /// The batches that recent entries have had active at once. It decays as clients leave.
    pub(super) expected: usize,
    /// The commands of the last entry.
    pub(super) last_commands: usize,
    /// `None` while an entry is not answered.
    pub(super) answered_at: Option<Instant>,
    pub(super) is_backing_off: bool,
}

#[derive(Default)]
pub(super) struct Callers {
    /// The batches in entries whose outcome is not known yet.
    unanswered: AtomicUsize,
    /// See [`RecentCallers::active`].
    active: AtomicUsize,
    /// The length of the queue, as of the last arrival or entry.
    queued: AtomicUsize,
    history: Mutex<CallerHistory>,
}

#[derive(Default)]
struct CallerHistory {
    expected: usize,
    last_commands: usize,
    began_at: Option<Instant>,
    answer: Option<Answer>,
    /// The entries that must not linger.
    backoff: u32,
    timeout_backoff: u32,
    trial_backoff: u32,
    trial: LingerTrial,
}

/// The moment at which the last entry in flight was answered.
#[derive(Clone, Copy)]
struct Answer {
    at: Instant,
    queued: usize,
}

/// The arrivals before and after the replies, each multiplied by the other's time. That compares their
/// rates without a division by a time that may be zero.
#[derive(Default)]
struct LingerTrial {
    lingers: u32,
    before: f64,
    after: f64,
}

impl Callers {
    /// Reports the queue's length after an arrival.
    pub(super) fn arrived(&self, queued: usize) {
        let active = queued + self.unanswered.load(Ordering::Relaxed);
        self.active.fetch_max(active, Ordering::Relaxed);
        self.queued.store(queued, Ordering::Relaxed);
    }

    pub(super) fn recent(&self, queued: usize) -> RecentCallers {
        let history = self.history.locked();
        let active = self.active.load(Ordering::Relaxed);
        let unanswered = self.unanswered.load(Ordering::Relaxed);
        RecentCallers {
            active,
            expected: history.expected.max(active).max(queued + unanswered),
            last_commands: history.last_commands,
            answered_at: history.answer.map(|answer| answer.at),
            is_backing_off: history.backoff > 0,
        }
    }

    /// How long no entry has been in flight.
    pub(super) fn idle_for(&self) -> Duration {
        let answer = self.history.locked().answer;
        answer.map_or(Duration::ZERO, |answer| answer.at.elapsed())
    }

    /// Judges a linger for `wanted` batches, which has ended with `queued` ones.
    pub(super) fn linger_ended(&self, wanted: usize, queued: usize) {
        let mut history = self.history.locked();
        if queued < wanted {
            history.timeout_backoff = (2 * history.timeout_backoff).clamp(1, BACKOFF_MAX);
            // The entry that has lingered counts as well.
            history.backoff = history.timeout_backoff + 1;
        } else {
            history.timeout_backoff = 0;
        }
        history.add_to_trial(queued, Instant::now());
    }

    /// Counts the batches of a new entry as active, until the result is dropped. It has left `queued`
    /// ones behind.
    pub(super) fn begin_entry(
        self: &Arc<Self>,
        batches: usize,
        commands: usize,
        queued: usize,
    ) -> Unanswered {
        let mut history = self.history.locked();
        self.unanswered.fetch_add(batches, Ordering::Relaxed);
        self.queued.store(queued, Ordering::Relaxed);
        let active = self.active.swap(batches, Ordering::Relaxed);
        let expected = history.expected.max(active);
        history.expected = expected - expected.div_ceil(8);
        history.last_commands = commands;
        history.began_at = Some(Instant::now());
        history.answer = None;
        history.backoff = history.backoff.saturating_sub(1);
        Unanswered {
            callers: self.clone(),
            batches,
        }
    }
}

impl CallerHistory {
    fn add_to_trial(&mut self, queued: usize, now: Instant) {
        let (Some(began_at), Some(answer)) = (self.began_at, self.answer) else {
            return;
        };
        let later_batches = queued.saturating_sub(answer.queued);
        self.trial.before += answer.queued as f64 * (now - answer.at).as_secs_f64();
        self.trial.after += later_batches as f64 * (answer.at - began_at).as_secs_f64();
        self.trial.lingers += 1;
        if self.trial.lingers < TRIAL_LINGERS {
            return;
        }
        let trial = std::mem::take(&mut self.trial);
        if trial.after >= SPEED_UP_MIN * trial.before {
            self.trial_backoff = 0;
        } else {
            self.trial_backoff =
                (2 * self.trial_backoff).clamp(TRIAL_BACKOFF_MIN, TRIAL_BACKOFF_MAX);
            self.backoff = self.backoff.max(self.trial_backoff);
        }
    }
}

/// The batches of one entry, as long as their outcome is not known.
pub(super) struct Unanswered {
    callers: Arc<Callers>,
    batches: usize,
}

impl Drop for Unanswered {
    fn drop(&mut self) {
        let callers = &self.callers;
        let mut history = callers.history.locked();
        let unanswered = callers
            .unanswered
            .fetch_sub(self.batches, Ordering::Relaxed);
        if unanswered == self.batches {
            history.answer = Some(Answer {
                at: Instant::now(),
                queued: callers.queued.load(Ordering::Relaxed),
            });
        }
    }
}
