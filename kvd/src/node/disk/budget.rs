//! The disk guard's arithmetic: how much space is left once everything admitted is written.

use serde::{Deserialize, Serialize};

use super::{FLOOR_MAX, FLOOR_MIN};

/// The disk space that an admitted byte may take in the engine: itself, and padding or the old copy.
const ENGINE_AMPLIFICATION: u64 = 2;

/// The space that one change may take until the next sync: a copy-on-write tree copies a leaf and
/// possibly its sibling, however small the change.
const BYTES_PER_CHANGE: u64 = 8 << 10;

/// Measurements and commitments, all in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::node) struct Budget {
    /// The free space below which the data may not grow.
    pub(in crate::node) floor: u64,
    /// Free space on the volume.
    pub(in crate::node) free: u64,
    /// The size of the engine's files.
    pub(in crate::node) engine: u64,
    /// Free space that the engine needs for its own work.
    pub(in crate::node) reserve: u64,
    /// Dead space in the engine's files that it will reuse.
    pub(super) reusable: u64,
    /// The expected peak of `engine` during a running compaction; otherwise 0.
    pub(super) compaction_peak: u64,
    /// Entries admitted since the last engine sync began.
    pub(super) admitted: u64,
    /// Entries covered by a running sync.
    pub(super) syncing: u64,
    /// The memtables, which exceed the entries when short commands create long values.
    pub(super) unflushed: u64,
}

/// The space that a member has for work that can wait. Members report it to the leader.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::node) struct DiskRoom {
    /// What is left before clients are refused, as last measured.
    pub(in crate::node) spare_bytes: u64,
    /// The part of that which unflushed writes or a running compaction may still take.
    pub(in crate::node) pending_bytes: u64,
    /// What such work must leave to clients.
    pub(in crate::node) margin_bytes: u64,
    /// A compaction holds space, which it will give back.
    pub(in crate::node) is_compacting: bool,
}

impl Budget {
    pub(in crate::node) fn room(&self) -> DiskRoom {
        DiskRoom {
            spare_bytes: self.settled(0).saturating_sub(self.floor),
            pending_bytes: self.settled(0).saturating_sub(self.available(0)),
            margin_bytes: self.floor.clamp(FLOOR_MIN, FLOOR_MAX),
            is_compacting: self.compaction_peak > 0,
        }
    }

    /// The room of a member that reports only its `free` space, if it is set up like this one.
    pub(in crate::node) fn room_of_peer(&self, free: u64) -> DiskRoom {
        let peer = Budget {
            floor: self.floor,
            reserve: self.reserve,
            free,
            ..Budget::default()
        };
        peer.room()
    }

    /// The space left, beyond the engine's reserve, once `extra` more bytes of entries are written.
    pub(in crate::node) fn available(&self, extra: u64) -> u64 {
        self.left(extra, self.reserve, self.floor / 2)
    }

    /// A follower may use the reserve, or it would not receive the deletes that free space.
    pub(super) fn available_to_follower(&self, extra: u64) -> u64 {
        self.left(extra, 0, self.floor / 4)
    }

    /// Reusable space cannot hold the log, so only `credit_max` of it counts as free.
    fn left(&self, extra: u64, reserve: u64, credit_max: u64) -> u64 {
        let pending = self.admitted + self.syncing;
        let engine = ENGINE_AMPLIFICATION * (pending.max(self.unflushed) + extra);
        let copy = self.compaction_peak.saturating_sub(self.engine);
        let needed = engine.saturating_add(reserve.saturating_sub(copy));
        let reused = self.reusable.min(needed.saturating_add(credit_max));
        self.free
            .saturating_add(reused)
            .saturating_sub(needed)
            .saturating_sub(copy + pending + extra)
    }

    /// The available space without the estimates for work in progress.
    fn settled(&self, extra: u64) -> u64 {
        Budget {
            admitted: 0,
            syncing: 0,
            unflushed: 0,
            compaction_peak: 0,
            ..*self
        }
        .available(extra)
    }

    /// Whether `extra` bytes do not fit now, but may once the work in progress is measured.
    pub(super) fn may_fit_soon(&self, extra: u64) -> bool {
        self.available(extra) < self.floor && self.settled(extra) >= self.floor
    }

    pub(super) fn is_below(&self) -> bool {
        self.settled(0) < self.floor
    }

    /// Whether writes are refused or soon will be.
    pub(in crate::node) fn is_low(&self) -> bool {
        self.settled(0) / 2 < self.floor
    }

    /// Whether a sync should replace the estimates by a measurement before they refuse a write.
    pub(in crate::node) fn needs_sync(&self) -> bool {
        let available = self.available(0);
        available / 2 < self.floor || available < self.settled(0) / 3 * 2
    }

    /// How many changes the engine can take between two syncs without going below the floor.
    pub(in crate::node) fn unsynced_changes_max(&self) -> u64 {
        let room = self
            .free
            .saturating_add(self.reusable)
            .saturating_sub(self.floor);
        match room / 4 > self.engine {
            // Copying every page fits several times.
            true => u64::MAX,
            false => room / BYTES_PER_CHANGE,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget() -> Budget {
        Budget {
            floor: 1000,
            free: 5000,
            engine: 9000,
            ..Budget::default()
        }
    }

    #[test]
    fn admitted_entries_count_until_the_engine_has_written_them() {
        let budget = Budget {
            admitted: 600,
            syncing: 400,
            ..budget()
        };
        assert_eq!((budget.available(0), budget.available(100)), (2000, 1700));
        assert_eq!(
            [100, 500, 2000].map(|extra| budget.may_fit_soon(extra)),
            [false, true, false]
        );
        assert!(budget.needs_sync() && !budget.is_low());
        assert_eq!(
            Budget {
                unflushed: 2000,
                ..budget
            }
            .available(0),
            0
        );
    }

    #[test]
    fn the_reserve_stops_a_leader_and_not_a_follower() {
        let budget = Budget {
            reserve: 4500,
            ..budget()
        };
        assert!(budget.is_below());
        assert_eq!(budget.available_to_follower(0), 5000);
    }

    #[test]
    fn reusable_space_admits_writes_while_the_log_has_room() {
        let budget = Budget {
            free: 900,
            reserve: 2000,
            reusable: 8000,
            ..budget()
        };
        assert_eq!(budget.available(100), 1300);
        assert!(
            Budget {
                free: 400,
                ..budget
            }
            .is_below()
        );
    }
}
