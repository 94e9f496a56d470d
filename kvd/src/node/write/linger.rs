//! Adaptive linger: briefly delays an entry so that more command batches share it.
//!
//! Closed-loop clients otherwise settle into two halves, one queueing while the other's entry
//! commits, although an entry's fixed cost is the same at any size. If fewer batches are queued
//! than were recently active, the proposer waits for the rest. If they do not arrive, it backs off
//! for an exponentially growing number of entries.
//!
//! Two or three connections take turns in the same way. If each carries many callers, a request then
//! waits for four commits: two for its connection's previous batch, and two for its own.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd_core::lock::Locked as _;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// No linger for fewer callers, whose batches may come at random times.
const CALLERS_MIN: usize = 4;

const FEW_BATCHES_MAX: usize = 16;

/// The share of all batches that is enough.
const ENOUGH_PERCENT: usize = 80;

/// The linger is at most the previous entry's duration, within these bounds. Timers have a
/// resolution of one millisecond.
const PATIENCE_MIN: Duration = Duration::from_millis(1);
const PATIENCE_MAX: Duration = Duration::from_millis(4);

/// The longest backoff, in entries.
const BACKOFF_MAX: u32 = 256;

/// Wakes the proposer once enough batches are queued.
pub(in crate::node) struct Linger {
    /// The target queue length; `usize::MAX` when not lingering.
    enough: AtomicUsize,
    reached: Notify,
    /// The batches in entries whose outcome is not known yet.
    unanswered: AtomicUsize,
    /// The most batches that were queued or unanswered at once, since the last entry began.
    peak: AtomicUsize,
    load_estimate: Mutex<LoadEstimate>,
}

impl Linger {
    pub(in crate::node) fn new() -> Self {
        Linger {
            enough: AtomicUsize::new(usize::MAX),
            reached: Notify::new(),
            unanswered: AtomicUsize::new(0),
            peak: AtomicUsize::new(0),
            load_estimate: Mutex::new(LoadEstimate::new(Instant::now())),
        }
    }

    /// Reports the queue length after a push.
    pub(in crate::node) fn pushed(&self, waiting: usize) {
        let active = waiting + self.unanswered.load(Ordering::Relaxed);
        self.peak.fetch_max(active, Ordering::Relaxed);
        if waiting >= self.enough.load(Ordering::SeqCst) {
            self.reached.notify_one();
        }
    }

    /// Counts the batches of a new entry as active, until the result is dropped.
    pub(super) fn begin_entry(self: &Arc<Self>, batches: usize, commands: usize) -> Unanswered {
        self.unanswered.fetch_add(batches, Ordering::Relaxed);
        self.peak.store(batches, Ordering::Relaxed);
        self.load_estimate.locked().last_commands = commands;
        Unanswered {
            linger: self.clone(),
            batches,
        }
    }

    /// Whether all active connections can send again in less than a slow commit.
    pub(super) fn has_few_batches(&self) -> bool {
        self.peak.load(Ordering::Relaxed) <= FEW_BATCHES_MAX
    }

    /// Lingers if fewer batches are `waiting` than were recently active. `queued_commands` is given if
    /// commits are slow. Each command then counts as a caller, and otherwise each batch.
    pub(super) async fn wait(&self, waiting: impl Fn() -> usize, queued_commands: Option<usize>) {
        let now = Instant::now();
        let queued = waiting();
        let unanswered = self.unanswered.load(Ordering::Relaxed);
        let active = self.peak.load(Ordering::Relaxed).max(queued + unanswered);
        let wanted = self
            .load_estimate
            .locked()
            .wanted(queued, active, queued_commands, now);
        let Some((enough, patience)) = wanted else {
            return;
        };
        // Clients can send only after their replies.
        let deadline = || match self.unanswered.load(Ordering::Relaxed) {
            0 => self.load_estimate.locked().answered_at + patience,
            _ => now + patience,
        };
        if deadline() <= now {
            return;
        }
        self.enough.store(enough, Ordering::SeqCst);
        let all = || async {
            // Checked after the target is published, so that no wake-up is lost.
            while waiting() < enough {
                self.reached.notified().await;
            }
        };
        // The deadline moves once, when the previous entry is answered.
        let came = timeout_at(deadline(), all()).await.is_ok()
            || Instant::now() < deadline() && timeout_at(deadline(), all()).await.is_ok();
        self.enough.store(usize::MAX, Ordering::SeqCst);
        self.load_estimate.locked().waited(came, Instant::now());
    }
}

/// The batches of one entry, as long as their outcome is not known.
pub(super) struct Unanswered {
    linger: Arc<Linger>,
    batches: usize,
}

impl Drop for Unanswered {
    fn drop(&mut self) {
        self.linger.load_estimate.locked().answered_at = Instant::now();
        self.linger
            .unanswered
            .fetch_sub(self.batches, Ordering::Relaxed);
    }
}

/// An estimate of the load, from recent entries.
struct LoadEstimate {
    /// The estimated number of active batches.
    about: usize,
    /// The commands of the last entry.
    last_commands: usize,
    taken_at: Instant,
    answered_at: Instant,
    /// The remaining backoff, and the next one, in entries.
    given_up: u32,
    give_up: u32,
}

impl LoadEstimate {
    fn new(now: Instant) -> Self {
        LoadEstimate {
            about: 0,
            last_commands: 0,
            taken_at: now,
            answered_at: now,
            given_up: 0,
            give_up: 1,
        }
    }

    /// How many batches to wait for, and how long; `None` to propose at once.
    fn wanted(
        &mut self,
        waiting: usize,
        active: usize,
        queued_commands: Option<usize>,
        now: Instant,
    ) -> Option<(usize, Duration)> {
        let patience = (now - self.taken_at).clamp(PATIENCE_MIN, PATIENCE_MAX);
        self.taken_at = now;
        // The estimate decays as clients leave.
        let before = self.about - self.about.div_ceil(8);
        self.about = before.max(active);
        let enough = (self.about * ENOUGH_PERCENT).div_ceil(100);
        let commands = queued_commands.map_or(0, |queued| queued + self.last_commands);
        if self.about.max(commands) < CALLERS_MIN || waiting >= enough {
            return None;
        }
        if self.given_up > 0 {
            self.given_up -= 1;
            return None;
        }
        Some((enough, patience))
    }

    /// Records whether a linger reached its target.
    fn waited(&mut self, came: bool, now: Instant) {
        self.taken_at = now;
        if came {
            self.give_up = 1;
        } else {
            self.given_up = self.give_up;
            self.give_up = (self.give_up * 2).min(BACKOFF_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env;

    #[tokio::test(start_paused = true)]
    async fn linger_waits_for_expected_batches() {
        let (lingering, waiting) = (Arc::new(Linger::new()), Arc::new(AtomicUsize::new(10)));
        let began = Instant::now();
        let (own, count) = (lingering.clone(), waiting.clone());
        env::spawn(async move {
            for _ in 0..6 {
                tokio::task::yield_now().await;
                own.pushed(count.fetch_add(1, Ordering::SeqCst) + 1);
            }
        });
        let _entry = lingering.begin_entry(10, 10);
        lingering
            .wait(|| waiting.load(Ordering::SeqCst), None)
            .await;
        assert_eq!(waiting.load(Ordering::SeqCst), 16);
        assert_eq!(
            began.elapsed(),
            Duration::ZERO,
            "linger ends as soon as the batches arrive"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn linger_backs_off_when_no_batches_arrive() {
        let lingering = Arc::new(Linger::new());
        let _entry = lingering.begin_entry(5, 5);
        let began = Instant::now();
        for _ in 0..1000 {
            lingering.wait(|| 5, None).await;
        }
        let waits = began.elapsed().as_millis();
        assert!((8..=14).contains(&waits), "{waits} ms for 1000 entries");
    }

    /// Whether one queued batch waits for a second connection, whose entry is answered `idle` earlier.
    async fn waits_for_second(commands: usize, is_slow: bool, idle: Duration) -> bool {
        let lingering = Arc::new(Linger::new());
        let entry = lingering.begin_entry(1, commands);
        lingering.pushed(1);
        drop(entry);
        tokio::time::advance(idle).await;
        let began = Instant::now();
        lingering.wait(|| 1, is_slow.then_some(commands)).await;
        began.elapsed() > Duration::ZERO
    }

    #[tokio::test(start_paused = true)]
    async fn two_connections_with_many_callers_share_a_slow_commit() {
        assert!(waits_for_second(5, true, Duration::ZERO).await);
        assert!(!waits_for_second(1, true, Duration::ZERO).await);
        assert!(!waits_for_second(5, false, Duration::ZERO).await);
        assert!(!waits_for_second(5, true, PATIENCE_MAX).await);
    }

    #[test]
    fn linger_is_skipped_when_no_more_batches_are_expected() {
        let now = Instant::now();
        let mut load_estimate = LoadEstimate::new(now);
        assert_eq!(load_estimate.wanted(1, 2, None, now), None);
        assert_eq!(load_estimate.wanted(8, 10, None, now), None);
        assert_eq!(
            load_estimate.wanted(7, 10, None, now),
            Some((8, PATIENCE_MIN))
        );
    }

    #[test]
    fn load_estimate_decays_after_clients_leave() {
        let now = Instant::now();
        let mut load_estimate = LoadEstimate::new(now);
        assert_eq!(load_estimate.wanted(100, 100, None, now), None);
        let entries = (0..).take_while(|_| load_estimate.wanted(10, 10, None, now).is_some());
        assert!(entries.count() < 20);
    }
}
