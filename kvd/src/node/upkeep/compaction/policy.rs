//! Decides when a compaction is worth its cost.

use std::time::Duration;

use crate::node::disk::{Budget, DEAD_BYTES_MIN, is_worth_compacting, space_for_copy};

/// Bounds on the size of a compacted engine per live byte; the first holds until it is measured.
const AMPLIFICATION_MIN: f64 = 1.1;
const AMPLIFICATION_MAX: f64 = 8.0;

/// An engine that rounds values up to a power of two takes up to this much for each live byte.
const UNMEASURED_AMPLIFICATION_MAX: u64 = 2;

/// Under heavy writes an engine works in up to this many times its compacted size, and would grow
/// back to that right after a compaction.
const WORKING_SET_FACTOR: u64 = 16;
const WORKING_SET_MIN: u64 = 64 << 20;

/// The pause after a compaction, and the longest backoff after useless ones.
const REST_MIN: Duration = Duration::from_secs(2);
const BACKOFF_MAX: Duration = Duration::from_secs(3600);

/// The history that the decision depends on. Sizes are in bytes.
#[derive(Debug, Default)]
pub(super) struct Policy {
    amplification: f64,
    /// The largest live size since the last compaction.
    live_peak: u64,
    backoff: Duration,
}

impl Policy {
    pub(super) fn observe(&mut self, live: u64) {
        self.live_peak = self.live_peak.max(live);
    }

    /// The expected size of the engine after a compaction.
    pub(super) fn compacted_size(&self, live: u64) -> u64 {
        (live as f64
            * self
                .amplification
                .clamp(AMPLIFICATION_MIN, AMPLIFICATION_MAX)) as u64
    }

    /// The most that a copy of an `engine` of this size is likely to take.
    pub(super) fn copy_bytes_max(&self, live: u64, engine: u64) -> u64 {
        if self.amplification == 0.0 {
            return (UNMEASURED_AMPLIFICATION_MAX * live).min(engine);
        }
        let copy = self.compacted_size(live).min(engine);
        copy + copy / 4
    }

    /// Whether to compact now. `quiet` means that there have been few writes lately.
    pub(super) fn is_due(&self, disk: &Budget, live: u64, quiet: bool) -> bool {
        let copy = self.compacted_size(live).min(disk.engine);
        // An engine that compresses is smaller than its data, but still shrinks in proportion.
        let kept = match live < self.live_peak / 2 {
            true => copy.min((disk.engine as f64 * live as f64 / self.live_peak as f64) as u64),
            false => copy,
        };
        let dead = disk.engine - kept;
        if dead < DEAD_BYTES_MIN || disk.free < space_for_copy(copy) {
            return false;
        }
        if disk.is_low() {
            return is_worth_compacting(disk.engine, kept);
        }
        let shrunk = live < self.live_peak / 3 * 2;
        let oversized = disk.engine > (WORKING_SET_FACTOR * copy).max(WORKING_SET_MIN);
        // Writes are being accepted, and the copy should not make them wait.
        let fits = disk.free.saturating_sub(disk.floor) >= self.copy_bytes_max(live, disk.engine);
        dead > kept && fits && (shrunk || quiet || oversized)
    }

    /// Learns the engine's overhead from its size right after a compaction.
    pub(super) fn calibrate(&mut self, live: u64, after: u64) {
        if live >= DEAD_BYTES_MIN {
            self.amplification = after as f64 / live as f64;
        }
    }

    /// Whether the last compaction has freed space, or there was none.
    pub(super) fn is_promising(&self) -> bool {
        self.backoff <= REST_MIN
    }

    /// Records a compaction, also a failed one, and returns the pause before the next.
    pub(super) fn record(&mut self, live: u64, before: u64, after: u64) -> Duration {
        self.live_peak = live;
        self.backoff = match after < before - before / 8 {
            true => REST_MIN,
            false => (self.backoff.max(REST_MIN) * 4).min(BACKOFF_MAX),
        };
        self.backoff
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn disk(engine: u64, free: u64) -> Budget {
        let mut disk = Budget::default();
        (disk.floor, disk.engine, disk.free) = (16 * MIB, engine * MIB, free * MIB);
        disk
    }

    #[test]
    fn the_working_space_of_a_busy_engine_is_left_alone_until_data_is_deleted() {
        let (mut policy, disk) = (Policy::default(), disk(400, 9000));
        policy.observe(100 * MIB);
        assert!(!policy.is_due(&disk, 100 * MIB, false));
        assert!(policy.is_due(&disk, 100 * MIB, true));
        assert!(policy.is_due(&disk, 50 * MIB, false));
        assert!(!policy.is_due(&disk, 250 * MIB, true));
    }

    #[test]
    fn an_engine_that_compresses_is_compacted_once_most_data_is_deleted() {
        let (mut policy, disk) = (Policy::default(), disk(100, 200));
        policy.observe(1000 * MIB);
        assert!(!policy.is_due(&disk, 900 * MIB, true));
        assert!(policy.is_due(&disk, 200 * MIB, false));
    }

    #[test]
    fn the_copy_must_fit() {
        assert!(!Policy::default().is_due(&disk(400, 20), 50 * MIB, true));
        assert!(Policy::default().is_due(&disk(400, 20), 5 * MIB, false));
        // The first copy may be twice as large as the data.
        assert!(!Policy::default().is_due(&disk(800, 340), 200 * MIB, true));
        assert!(Policy::default().is_due(&disk(800, 420), 200 * MIB, true));
    }

    #[test]
    fn an_engine_that_does_not_shrink_is_not_compacted_again() {
        let mut policy = Policy::default();
        policy.calibrate(100 * MIB, 400 * MIB);
        let first = policy.record(100 * MIB, 400 * MIB, 400 * MIB);
        assert!(!policy.is_due(&disk(400, 9000), 100 * MIB, true));
        assert!(policy.record(0, 400 * MIB, 400 * MIB) > first);
    }
}
