//! A member's clocks: a wall clock that can be set, and a clock for leases that drifts.

use std::sync::Mutex;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use kvd::env::{Clock, Random};
use tokio::time::Instant;

/// Voters time their promises by the simulation's own clock. It may run a quarter faster than a leader's.
const RATE_MIN: f64 = 0.8;
const RATE_MAX: f64 = 1.25;

pub(crate) struct MemberClock {
    began: Instant,
    offset_us: AtomicI64,
    drift: Mutex<Drift>,
}

/// The clock showed `shown` at `at`, and has run at `rate` since.
struct Drift {
    at: Instant,
    shown: Duration,
    rate: f64,
}

impl MemberClock {
    pub(crate) fn new() -> Self {
        let began = Instant::now();
        MemberClock {
            began,
            offset_us: AtomicI64::new(0),
            drift: Mutex::new(Drift {
                at: began,
                shown: Duration::ZERO,
                rate: 1.0,
            }),
        }
    }

    /// Sets the wall clock this far from the true time.
    pub(crate) fn set_offset(&self, offset_us: i64) {
        self.offset_us.store(offset_us, Ordering::Relaxed);
    }

    /// Returns the previous rate.
    pub(crate) fn set_rate(&self, rate: f64) -> f64 {
        let (at, shown) = (Instant::now(), self.since_boot());
        let mut drift = self.drift.lock().unwrap();
        std::mem::replace(&mut *drift, Drift { at, shown, rate }).rate
    }

    /// Picks a rate within the margin. Mostly it is the slowest, at which a lease lasts longest.
    pub(crate) fn drift(&self, random: &Random) {
        let share = match random.next() % 4 {
            0 => (random.next() % 101) as f64 / 100.0,
            _ => 0.0,
        };
        self.set_rate(RATE_MIN + share * (RATE_MAX - RATE_MIN));
    }
}

impl Clock for MemberClock {
    fn wall_us(&self) -> u64 {
        let since = self.began.elapsed().as_micros() as i64;
        (1_700_000_000_000_000 + since + self.offset_us.load(Ordering::Relaxed)) as u64
    }

    fn since_boot(&self) -> Duration {
        let drift = self.drift.lock().unwrap();
        drift.shown + drift.at.elapsed().mul_f64(drift.rate)
    }
}
