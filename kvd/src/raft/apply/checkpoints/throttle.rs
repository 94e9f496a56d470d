//! The write throttle: slows applying while the engine is behind, so that the backlog does not hit
//! its limit and stall clients before the running flush ends.
//!
//! It spreads the remaining room over the flush's expected time, so writes slow down evenly.

use std::sync::Mutex;
use std::time::Duration;

use kvd_core::lock::Locked as _;
use tokio::time::Instant;

/// The target pressure at the end of a flush. The rest is headroom for slow flushes.
pub(super) const TARGET_PRESSURE: f64 = 0.45;

/// Beyond the target, the share of the remaining headroom to use until the flush should end.
const REMAINDER_SHARE: f64 = 0.25;

/// Pauses below the timer resolution are accumulated.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// The longest single pause, since the engine may catch up meanwhile. The remainder carries over.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The limit on accumulated delay.
const DEBT_MAX: Duration = Duration::from_secs(1);

/// The limit on the credit that slow arrivals earn.
const CREDIT_MAX: Duration = Duration::from_millis(5);

/// Smaller flushes are dominated by fixed costs and say nothing about throughput.
const SAMPLE_BYTES_MIN: usize = 8 << 20;

/// The assumed seconds per byte until the first measurement.
const BYTE_FIRST_S: f64 = 1.0 / (64 << 20) as f64;

/// Tracks the flush rate and the apply rate.
#[derive(Debug, Default)]
pub(super) struct Throttle(Mutex<ThrottleState>);

#[derive(Debug, Default)]
struct ThrottleState {
    /// The moving average of seconds per flushed byte.
    byte_s: Option<f64>,
    busy: Option<Busy>,
    /// The time and the pressure of the last call of `pause`.
    asked: Option<(Instant, f64)>,
    /// The delay owed before the next entry; negative for a credit.
    debt_s: f64,
}

/// A flush in progress.
#[derive(Debug)]
struct Busy {
    from: Instant,
    /// Bytes flushed since then.
    stored: usize,
    /// The size of the running batch.
    storing: usize,
}

impl Throttle {
    /// Records the start of a flush.
    pub(super) fn flush_started(&self, now: Instant) {
        let mut state = self.0.locked();
        // The entry that made the flush due must not be paid for by the next ones.
        state.asked = None;
        state.busy = Some(Busy {
            from: now,
            stored: 0,
            storing: 0,
        });
    }

    /// Whether the flusher is running a job.
    pub(super) fn is_flushing(&self) -> bool {
        self.0.locked().busy.is_some()
    }

    /// Records that the engine was given `bytes`.
    pub(super) fn stored(&self, bytes: usize) {
        if let Some(busy) = &mut self.0.locked().busy {
            busy.stored += bytes;
        }
    }

    /// Records the end of a flush.
    pub(super) fn flush_ended(&self, now: Instant) {
        let mut state = self.0.locked();
        // The delay was owed to this flush. Other jobs may follow it without a break.
        state.debt_s = 0.0;
        if let Some(busy) = state.busy.take()
            && busy.stored >= SAMPLE_BYTES_MIN
        {
            let byte_s = now.duration_since(busy.from).as_secs_f64() / busy.stored as f64;
            let before = state.byte_s.unwrap_or(byte_s);
            state.byte_s = Some(f64::midpoint(before, byte_s));
        }
    }

    /// How long to wait before more is applied, while the engine is getting `storing` bytes. The
    /// pressure `full` is between 0 and 1.
    pub(super) fn pause(&self, full: f64, storing: usize, now: Instant) -> Option<Duration> {
        let mut state = self.0.locked();
        let (asked, was_full) = state.asked.replace((now, full)).unwrap_or((now, full));
        let byte_s = state.byte_s.unwrap_or(BYTE_FIRST_S);
        let Some(busy) = &mut state.busy else {
            state.debt_s = 0.0;
            return None;
        };
        busy.storing = storing.max(busy.storing);
        let expected_s = byte_s * busy.storing as f64;
        let busy_s = now.duration_since(busy.from).as_secs_f64();
        // An overdue flush, as with a cold cache, is assumed to need as long again as it is
        // overdue.
        let needed_s = (expected_s - busy_s).abs().max(expected_s / 8.0);
        let room = (TARGET_PRESSURE - full).max((1.0 - full) * REMAINDER_SHARE);
        let new_s = (full - was_full).max(0.0) * needed_s / room;
        let passed_s = now.duration_since(asked).as_secs_f64();
        let debt_s = state.debt_s + new_s - passed_s;
        state.debt_s = debt_s.clamp(-CREDIT_MAX.as_secs_f64(), DEBT_MAX.as_secs_f64());
        (state.debt_s >= PAUSE_MIN.as_secs_f64())
            .then(|| Duration::from_secs_f64(state.debt_s).min(PAUSE_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The changes in one flush. As many more may arrive while it runs.
    const BATCH: usize = 1 << 17;

    const CHANGE_BYTES: usize = 240;

    /// Changes per entry.
    const ENTRY: usize = 50;

    /// The result of a simulation in which clients write as fast as the throttle allows.
    struct Outcome {
        /// In seconds: the longest wait of an entry, and the engine's busy and idle time.
        longest: f64,
        busy: f64,
        idle: f64,
        /// This many of all entries waited for more than 45 ms.
        late: f64,
    }

    /// Simulates flushes that take `batches` seconds each. Without throttling, an entry arrives
    /// every `entry_s` seconds.
    fn outcome(batches: &[f64], entry_s: f64) -> Outcome {
        let (throttle, mut now) = (Throttle::default(), Instant::now());
        // Start with one small completed flush.
        throttle.flush_started(now);
        throttle.stored(CHANGE_BYTES);
        now += Duration::from_millis(50);
        throttle.flush_ended(now);
        let (mut longest, mut busy, mut idle): (f64, f64, f64) = (0.0, 0.0, 0.0);
        let (mut entries, mut late) = (0_u32, 0_u32);
        // The unflushed changes, and when the running flush ends.
        let (mut new, mut done) = (0, None);
        let mut batches = batches.iter();
        loop {
            if let Some(at) = done
                && at <= now
            {
                throttle.stored(BATCH * CHANGE_BYTES);
                throttle.flush_ended(now);
                (new, done) = (new - BATCH, None);
            }
            if done.is_none() && new >= BATCH {
                let Some(took) = batches.next() else {
                    return Outcome {
                        longest,
                        busy,
                        idle,
                        late: f64::from(late) / f64::from(entries),
                    };
                };
                throttle.flush_started(now);
                done = Some(now + Duration::from_secs_f64(*took));
                busy += took;
            }
            if done.is_none() {
                idle += entry_s;
            }
            let full = new.saturating_sub(BATCH) as f64 / (2 * BATCH) as f64;
            let waited = match done {
                Some(at) if full >= 1.0 => at - now,
                _ => {
                    let storing = done.map_or(0, |_| BATCH * CHANGE_BYTES);
                    let pause = throttle.pause(full, storing, now);
                    // Timers fire late.
                    pause.map_or(Duration::ZERO, |pause| pause + Duration::from_micros(700))
                }
            };
            longest = longest.max(waited.as_secs_f64());
            entries += 1;
            late += u32::from(waited > Duration::from_millis(45));
            now += waited + Duration::from_secs_f64(entry_s);
            new += ENTRY;
        }
    }

    #[test]
    fn a_slow_engine_stays_busy_without_long_write_stalls() {
        // The engine needs 1.9 ms per entry.
        let level = outcome(&[5.0; 20], 0.000_5);
        assert!(level.longest < 0.025, "{}", level.longest);
        assert!(level.idle < level.busy * 0.05, "{}", level.idle);
    }

    #[test]
    fn the_delay_of_a_bulk_load_ends_with_its_flush() {
        let (throttle, now) = (Throttle::default(), Instant::now());
        throttle.flush_started(now);
        throttle.pause(0.0, 1 << 30, now);
        assert_eq!(throttle.pause(0.4, 1 << 30, now), Some(PAUSE_MAX));
        throttle.flush_ended(now);
        // A merge follows.
        throttle.flush_started(now);
        assert_eq!(throttle.pause(0.0, 0, now), None);
    }

    /// As when three nodes share a disk.
    #[test]
    fn uneven_flush_times_rarely_stall_writes() {
        let batches = [12.0, 9.0, 14.0, 10.0, 16.0, 9.0, 11.0, 13.0, 8.0, 12.0].repeat(5);
        let uneven = outcome(&batches, 0.002_5);
        assert!(uneven.late < 0.000_1, "{}", uneven.late);
    }

    #[test]
    fn writes_slower_than_the_engine_are_not_throttled() {
        assert_eq!(outcome(&[2.0; 20], 0.002).longest, 0.0);
    }

    /// As when the engine's pages temporarily have to be read from disk.
    #[test]
    fn a_sudden_engine_slowdown_causes_no_long_stall() {
        let slow = outcome(&[0.5, 0.5, 20.0, 25.0, 20.0, 0.5, 0.5], 0.000_5);
        assert!(slow.longest < 0.11, "{}", slow.longest);
    }
}
