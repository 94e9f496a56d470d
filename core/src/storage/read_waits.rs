//! Measures whether an engine's reads wait for a disk.
//!
//! A read from the page cache is cheaper than a change of thread. Reads are therefore overlapped only
//! while they are *slow*.

use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use super::Stopwatch;

/// A read that takes longer has waited. An engine without optimisation needs more for its own work.
pub(super) const WAIT_NS_MIN: u64 = if cfg!(debug_assertions) {
    250_000
} else {
    60_000
};

/// Whether a read of `bytes` that `took` so long has waited. Copying a byte may take a nanosecond.
pub(super) fn has_waited(took: Duration, bytes: usize) -> bool {
    took > Duration::from_nanos(WAIT_NS_MIN + bytes as u64)
}

/// Beside a write, reads become slow only at this many times the usual limit. They also wait for the
/// engine's locks then, and more reading threads would lengthen those waits.
const BESIDE_WRITE_FACTOR: u64 = 4;

/// The averages follow about this many reads.
const WINDOW: u64 = 64;

/// Waits come in bursts, so the mean wait follows this many reads.
const MEAN_WINDOW: u64 = 2048;

/// One read counts at most this much, so that a preempted thread decides nothing.
const SAMPLE_NS_MAX: u64 = 16 * WAIT_NS_MIN;

/// The same for the length of a wait, so that a hang is soon forgotten.
const WAIT_NS_MAX: u64 = 20_000_000;

/// After this time without a wait, the table holds all that clients use.
const QUIET_NS: u64 = 5_000_000_000;

thread_local! {
    static IS_SAMPLING: Cell<bool> = const { Cell::new(false) };
}

/// Updates may be lost to other threads, which only makes the averages slower.
#[derive(Debug)]
pub struct ReadWaits {
    stopwatch: Stopwatch,
    average_ns: AtomicU64,
    is_slow: AtomicBool,
    is_writing: AtomicBool,
    last_wait_at_ns: AtomicU64,
    wait_ns: AtomicU64,
    mean_wait_ns: AtomicU64,
    total_ns: AtomicU64,
    /// A read that began earlier may have waited for a write.
    paused_until_ns: AtomicU64,
}

/// Reads that overlap its lifetime are not recorded.
pub(super) struct Pause<'a>(&'a ReadWaits);

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.0.paused_until_ns.store(self.0.now_ns(), Relaxed);
    }
}

impl ReadWaits {
    pub(super) fn new(stopwatch: Stopwatch) -> Self {
        ReadWaits {
            stopwatch,
            average_ns: 0.into(),
            is_slow: false.into(),
            is_writing: false.into(),
            last_wait_at_ns: 0.into(),
            wait_ns: 0.into(),
            mean_wait_ns: 0.into(),
            total_ns: 0.into(),
            paused_until_ns: 0.into(),
        }
    }

    pub(super) fn pause(&self) -> Pause<'_> {
        self.paused_until_ns.store(u64::MAX, Relaxed);
        Pause(self)
    }

    /// Runs reads of keys that were chosen at random. Like a replay, they miss what only the table
    /// holds, so they count for the [`mean`](Self::mean). They do not show whether clients' reads wait.
    pub fn sampling<T>(read: impl FnOnce() -> T) -> T {
        IS_SAMPLING.set(true);
        let result = read();
        IS_SAMPLING.set(false);
        result
    }

    /// Runs a call that writes or syncs. The engine gets one at a time.
    pub(super) fn beside_write<T>(&self, call: impl FnOnce() -> T) -> T {
        self.is_writing.store(true, Relaxed);
        let result = call();
        self.is_writing.store(false, Relaxed);
        result
    }

    pub(super) fn now_ns(&self) -> u64 {
        (self.stopwatch)().as_nanos() as u64
    }

    /// Records a read that has just found a value of `bytes`. Copying one may take a nanosecond.
    pub(super) fn note(&self, began_ns: u64, bytes: usize) {
        if began_ns < self.paused_until_ns.load(Relaxed) {
            return;
        }
        let now_ns = self.now_ns();
        let took_ns = now_ns.saturating_sub(began_ns + bytes as u64);
        let mut wait_ns = 0;
        if took_ns > WAIT_NS_MIN {
            wait_ns = took_ns.min(WAIT_NS_MAX);
            self.total_ns.fetch_add(took_ns, Relaxed);
        }
        follow(&self.mean_wait_ns, wait_ns, MEAN_WINDOW);
        if IS_SAMPLING.get() {
            return;
        }
        let average_ns = follow(&self.average_ns, took_ns.min(SAMPLE_NS_MAX), WINDOW);
        let limit_ns = if self.is_slow.load(Relaxed) {
            WAIT_NS_MIN / 2
        } else if self.is_writing.load(Relaxed) {
            WAIT_NS_MIN * BESIDE_WRITE_FACTOR
        } else {
            WAIT_NS_MIN
        };
        self.is_slow.store(average_ns > limit_ns, Relaxed);
        if wait_ns > 0 {
            self.last_wait_at_ns.store(now_ns, Relaxed);
            if average_ns > limit_ns {
                follow(&self.wait_ns, wait_ns, WINDOW);
            }
        }
    }

    /// The same for the step with this number in a scan. Only about one in a page counts as quick.
    pub(super) fn note_step(&self, step: usize, began_ns: u64, bytes: usize) {
        const PAGE_ROWS: usize = 16;
        if step.is_multiple_of(PAGE_ROWS) || self.now_ns() > began_ns + WAIT_NS_MIN {
            self.note(began_ns, bytes);
        }
    }

    #[inline]
    pub fn is_slow(&self) -> bool {
        self.is_slow.load(Relaxed) && self.now_ns() < self.last_wait_at_ns.load(Relaxed) + QUIET_NS
    }

    /// The usual wait when reads were last slow; zero if they never were.
    pub fn usual(&self) -> Duration {
        Duration::from_nanos(self.wait_ns.load(Relaxed))
    }

    /// The mean wait of recent reads, including those that did not wait.
    pub fn mean(&self) -> Duration {
        Duration::from_nanos(self.mean_wait_ns.load(Relaxed))
    }

    /// The sum of all waits.
    pub fn total(&self) -> Duration {
        Duration::from_nanos(self.total_ns.load(Relaxed))
    }
}

fn follow(average: &AtomicU64, sample: u64, window: u64) -> u64 {
    let next = (average.load(Relaxed) * (window - 1) + sample) / window;
    average.store(next, Relaxed);
    next
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_and_recent_waits_make_reads_slow() {
        thread_local!(static NOW_NS: Cell<u64> = const { Cell::new(0) });
        let waits = ReadWaits::new(|| Duration::from_nanos(NOW_NS.get()));
        let is_slow_after = |reads, us: u64, bytes| {
            (0..reads).for_each(|_| waits.note(NOW_NS.replace(NOW_NS.get() + 1000 * us), bytes));
            waits.is_slow()
        };
        assert!(!is_slow_after(1, 1_000_000, 0));
        assert!(!is_slow_after(100, 1000, 1_000_000));
        assert!(is_slow_after(30, 1000, 0));
        NOW_NS.set(NOW_NS.get() + QUIET_NS);
        assert!(!waits.is_slow() && is_slow_after(1, 1000, 0));
        assert!(!is_slow_after(300, 5, 0));
        let _pause = waits.pause();
        assert!(!is_slow_after(30, 1000, 0));
    }

    #[test]
    fn beside_a_write_more_reads_must_wait_before_they_are_slow() {
        thread_local!(static NOW_NS: Cell<u64> = const { Cell::new(0) });
        let waits = ReadWaits::new(|| Duration::from_nanos(NOW_NS.get()));
        let is_slow_after_waits = |reads| {
            for _ in 0..reads {
                waits.note(NOW_NS.replace(NOW_NS.get() + SAMPLE_NS_MAX), 0);
            }
            waits.is_slow()
        };
        waits.beside_write(|| {
            assert!(!is_slow_after_waits(10));
            assert!(is_slow_after_waits(10));
        });
    }

    #[test]
    fn samples_count_for_the_mean_wait_but_make_no_read_slow() {
        thread_local!(static NOW_NS: Cell<u64> = const { Cell::new(0) });
        let waits = ReadWaits::new(|| Duration::from_nanos(NOW_NS.get()));
        let wait_often = || {
            for _ in 0..10_000 {
                waits.note(NOW_NS.replace(NOW_NS.get() + 1_000_000), 0);
            }
        };
        ReadWaits::sampling(wait_often);
        assert!(!waits.is_slow());
        assert!(waits.mean() > Duration::from_micros(950));
        wait_often();
        assert!(waits.is_slow());
        ReadWaits::sampling(wait_often);
        assert!(!waits.is_slow());
    }

    #[test]
    fn the_mean_wait_follows_the_share_of_reads_that_wait() {
        thread_local!(static NOW_NS: Cell<u64> = const { Cell::new(0) });
        let waits = ReadWaits::new(|| Duration::from_nanos(NOW_NS.get()));
        let read = |reads, us: u64| {
            for _ in 0..reads {
                waits.note(NOW_NS.replace(NOW_NS.get() + 1000 * us), 0);
            }
        };
        for _ in 0..20 {
            read(900, 5);
            read(100, 1000);
        }
        assert!(waits.usual() > Duration::from_micros(900));
        assert!((80..150).contains(&waits.mean().as_micros()));
        read(10_000, 1000);
        assert!(waits.mean() > Duration::from_micros(950));
        read(20_000, 5);
        assert_eq!(waits.mean(), Duration::ZERO);
    }
}
