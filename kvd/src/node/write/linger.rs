//! Adaptive linger: briefly delays an entry so that more command batches share it.
//!
//! Closed-loop clients otherwise settle into two halves, one queueing while the other's entry
//! commits, although an entry's fixed cost is the same at any size. If fewer batches are queued
//! than were recently active, the proposer waits for the rest. If they do not arrive, it backs off
//! for an exponentially growing number of entries.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use kvd_core::lock::Locked as _;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// No linger below this many active batches: a sync is as short as a client's round trip.
const GROUPS_MIN: usize = 4;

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
    load_estimate: Mutex<LoadEstimate>,
}

impl Linger {
    pub(in crate::node) fn new() -> Self {
        Linger {
            enough: AtomicUsize::new(usize::MAX),
            reached: Notify::new(),
            load_estimate: Mutex::new(LoadEstimate::new(Instant::now())),
        }
    }

    /// Reports the queue length after a push.
    pub(in crate::node) fn pushed(&self, waiting: usize) {
        if waiting >= self.enough.load(Ordering::SeqCst) {
            self.reached.notify_one();
        }
    }

    /// Lingers if few batches are `waiting` compared with those `unanswered` in earlier entries.
    pub(in crate::node) async fn wait(&self, waiting: impl Fn() -> usize, unanswered: usize) {
        let now = Instant::now();
        let Some((enough, patience)) =
            self.load_estimate
                .locked()
                .wanted(waiting(), unanswered, now)
        else {
            return;
        };
        self.enough.store(enough, Ordering::SeqCst);
        let all = async {
            // Checked after the target is published, so that no wake-up is lost.
            while waiting() < enough {
                self.reached.notified().await;
            }
        };
        let came = timeout_at(now + patience, all).await.is_ok();
        self.enough.store(usize::MAX, Ordering::SeqCst);
        self.load_estimate.locked().waited(came, Instant::now());
    }
}

/// An estimate of the load, from recent entries.
struct LoadEstimate {
    /// The estimated number of active batches.
    about: usize,
    taken_at: Instant,
    /// The remaining backoff, and the next one, in entries.
    given_up: u32,
    give_up: u32,
}

impl LoadEstimate {
    fn new(now: Instant) -> Self {
        LoadEstimate {
            about: 0,
            taken_at: now,
            given_up: 0,
            give_up: 1,
        }
    }

    /// How many batches to wait for, and how long; `None` to propose at once.
    fn wanted(
        &mut self,
        waiting: usize,
        unanswered: usize,
        now: Instant,
    ) -> Option<(usize, Duration)> {
        let patience = (now - self.taken_at).clamp(PATIENCE_MIN, PATIENCE_MAX);
        self.taken_at = now;
        // The estimate decays as clients leave.
        let before = self.about - self.about.div_ceil(8);
        self.about = before.max(waiting + unanswered);
        let enough = (self.about * ENOUGH_PERCENT).div_ceil(100);
        if self.about < GROUPS_MIN || waiting >= enough {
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
    use std::sync::Arc;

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
        lingering.wait(|| waiting.load(Ordering::SeqCst), 10).await;
        assert_eq!(waiting.load(Ordering::SeqCst), 16);
        assert_eq!(
            began.elapsed(),
            Duration::ZERO,
            "linger ends as soon as the batches arrive"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn linger_backs_off_when_no_batches_arrive() {
        let lingering = Linger::new();
        let began = Instant::now();
        for _ in 0..1000 {
            lingering.wait(|| 5, 5).await;
        }
        let waits = began.elapsed().as_millis();
        assert!((8..=14).contains(&waits), "{waits} ms for 1000 entries");
    }

    #[test]
    fn linger_is_skipped_when_no_more_batches_are_expected() {
        let now = Instant::now();
        let mut load_estimate = LoadEstimate::new(now);
        assert_eq!(load_estimate.wanted(1, 1, now), None);
        assert_eq!(load_estimate.wanted(8, 2, now), None);
        assert_eq!(load_estimate.wanted(7, 3, now), Some((8, PATIENCE_MIN)));
    }

    #[test]
    fn load_estimate_decays_after_clients_leave() {
        let now = Instant::now();
        let mut load_estimate = LoadEstimate::new(now);
        assert_eq!(load_estimate.wanted(100, 0, now), None);
        let entries = (0..).take_while(|_| load_estimate.wanted(10, 0, now).is_some());
        assert!(entries.count() < 20);
    }
}
