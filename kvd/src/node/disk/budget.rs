//! The disk guard's arithmetic. Space is *available* if it is left once everything admitted is written.
//! It is *settled* if it is left once the upkeep has also given back what it holds. A write waits for
//! the first, and is refused only for lack of the second.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{FLOOR_MAX, FLOOR_MIN};
use crate::raft::apply::checkpoints::backlog::DiskAllowance;

/// The disk space that an admitted byte may take in the engine: itself, and padding or the old copy.
const ENGINE_AMPLIFICATION: u64 = 2;

/// The space that one change may take until the next sync: a copy-on-write tree copies a leaf and
/// possibly its sibling, however small the change.
const BYTES_PER_CHANGE: u64 = 8 << 10;

/// What a purge may leave of the log: the last chunk, and its zeros.
const LOG_REST_BYTES: u64 = 3 << 20;

/// The log between two checkpoints gets the spare space divided by this.
const UNSYNCED_LOG_PART: u64 = 4;

/// The log that is kept for others gets the spare space divided by this.
const KEPT_LOG_PART: u64 = 4;

/// If entries have lacked room for this long with the engine at rest, no log is kept for others. The
/// log's files are coarse, so it can take more than its part.
const KEEP_PATIENCE: Duration = Duration::from_secs(1);

/// After this long, the upkeep has nothing more to give, and writes are refused.
const WAIT_PATIENCE: Duration = Duration::from_secs(10);

/// Less dead space than this is not worth a compaction.
pub(in crate::node) const DEAD_BYTES_MIN: u64 = 4 << 20;

/// Whether the disk has room for a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::node) enum SpaceVerdict {
    Fits,
    /// It fits once the upkeep has done its work.
    Later,
    Never,
}

/// The state's files when the engine last had no job.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct AtRest {
    pub(super) state: u64,
    pub(super) reserve: u64,
    /// Dead space in the engine's files that it will reuse.
    pub(super) reusable: u64,
}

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
    /// The size of the engine's folder, or for a volatile engine of the snapshot files.
    pub(super) state: u64,
    pub(super) at_rest: AtRest,
    /// The log, snapshots in transfer, and deleted files whose space has not come back yet.
    pub(super) transient: u64,
    /// The expected size of the engine after a compaction, if the compactor is ready for one.
    pub(super) compacted: Option<u64>,
    /// The expected peak of `engine` during a running compaction; otherwise 0.
    pub(super) compaction_peak: u64,
    /// Entries admitted since the last engine sync began.
    pub(super) admitted: u64,
    /// Entries covered by a running sync.
    pub(super) syncing: u64,
    /// Entries covered by the syncs since the measurement at rest.
    pub(super) synced: u64,
    /// The size of a write that waits for room.
    pub(super) awaited: Option<u64>,
    /// This follower has refused the leader's last entries.
    pub(super) has_refused_entries: bool,
    /// For how long one of these has held while the engine was at rest.
    pub(super) lacked_for: Duration,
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
            at_rest: AtRest {
                reserve: self.at_rest.reserve,
                ..AtRest::default()
            },
            reserve: self.reserve,
            free,
            ..Budget::default()
        };
        peer.room()
    }

    /// The space left, beyond the engine's reserve, once `extra` more bytes of entries are written.
    pub(in crate::node) fn available(&self, extra: u64) -> u64 {
        // An engine that can reuse space needs no more than a copy of what it uses.
        let reserve = match self.at_rest.reusable {
            0 => self.reserve,
            reusable => self
                .reserve
                .min(self.at_rest.state.saturating_sub(reusable)),
        };
        self.left(extra, reserve, self.floor / 2)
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
        let reused = self.reusable().min(needed.saturating_add(credit_max));
        self.free
            .saturating_add(reused)
            .saturating_sub(needed)
            .saturating_sub(copy + pending + extra)
    }

    fn reusable(&self) -> u64 {
        self.at_rest.reusable.saturating_sub(self.synced)
    }

    /// This budget once the engine is at rest again, and the log is purged.
    fn after_upkeep(&self) -> Budget {
        let grown = self.state.saturating_sub(self.at_rest.state);
        Budget {
            floor: self.floor,
            free: (self.free + self.transient + grown).saturating_sub(LOG_REST_BYTES),
            reserve: self.at_rest.reserve,
            at_rest: self.at_rest,
            ..Budget::default()
        }
    }

    /// The space left once `extra` more bytes of entries are written, and the upkeep is done.
    fn settled(&self, extra: u64) -> u64 {
        self.after_upkeep().available(extra)
    }

    /// The settled space after a compaction; 0 if the engine will not be compacted.
    fn settled_after_compaction(&self, extra: u64) -> u64 {
        let before = self.after_upkeep();
        let engine = self.at_rest.state;
        let Some(copy) = self.compacted.filter(|copy| {
            is_worth_compacting(engine, *copy) && before.free >= space_for_copy(*copy)
        }) else {
            return 0;
        };
        let after = Budget {
            floor: self.floor,
            free: before.free + engine - copy,
            reserve: before.reserve.min(copy),
            ..Budget::default()
        };
        after.available(extra)
    }

    pub(super) fn verdict(&self, extra: u64) -> SpaceVerdict {
        if self.available(extra) >= self.floor {
            SpaceVerdict::Fits
        } else if self.lacked_for >= WAIT_PATIENCE {
            SpaceVerdict::Never
        } else if self
            .settled(extra)
            .max(self.settled_after_compaction(extra))
            >= self.floor
        {
            SpaceVerdict::Later
        } else {
            SpaceVerdict::Never
        }
    }

    /// Whether writes are refused or soon will be, unless the engine is compacted.
    pub(in crate::node) fn is_low(&self) -> bool {
        self.settled(self.awaited.unwrap_or(0)) / 2 < self.floor
    }

    pub(in crate::node) fn is_awaited(&self) -> bool {
        self.awaited.is_some()
    }

    /// Whether writes wait for room, or are refused.
    pub(in crate::node) fn is_short(&self) -> bool {
        self.awaited.is_some() || self.has_refused_entries || self.available(0) < self.floor
    }

    pub(super) fn add_time_at_rest(&mut self, time: Duration) {
        // The write that has waited in vain must still meet the refusal.
        let has_just_given_up =
            (WAIT_PATIENCE..WAIT_PATIENCE + KEEP_PATIENCE).contains(&self.lacked_for);
        if self.awaited.is_some() || self.has_refused_entries || has_just_given_up {
            self.lacked_for += time;
        } else if self.lacked_for < WAIT_PATIENCE || !self.is_short() {
            self.lacked_for = Duration::ZERO;
        }
    }

    /// The space above the floor that a waiting write leaves, once the upkeep is done.
    fn spare(&self) -> u64 {
        let settled = self.settled(self.awaited.unwrap_or(0));
        settled.saturating_sub(self.floor)
    }

    /// How much of the log may be kept for other members and the archive.
    pub(in crate::node) fn room_for_kept_log(&self) -> u64 {
        if self.lacked_for >= KEEP_PATIENCE {
            return 0;
        }
        self.spare() / KEPT_LOG_PART
    }

    /// What may be applied between two syncs without going below the floor.
    pub(in crate::node) fn allowance(&self) -> DiskAllowance {
        let room = (self.free + self.reusable()).saturating_sub(self.floor);
        DiskAllowance {
            // Copying every page may fit several times.
            changes: if room / 4 > self.engine {
                u64::MAX
            } else {
                room / BYTES_PER_CHANGE
            },
            // It is rounded, since each change wakes the upkeep.
            log_bytes: (self.spare() / UNSYNCED_LOG_PART + 1).next_power_of_two() / 2,
        }
    }
}

/// Whether a compaction to the size `copy` pays while space is low.
pub(in crate::node) fn is_worth_compacting(engine: u64, copy: u64) -> bool {
    let dead = engine.saturating_sub(copy);
    dead >= DEAD_BYTES_MIN && dead > engine / 5
}

/// The free space needed for a copy of this size, with a margin for the log.
pub(in crate::node) fn space_for_copy(copy: u64) -> u64 {
    copy + copy.clamp(1 << 20, 8 << 20)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// An engine of 90 MiB at rest, and 40 MiB above the floor.
    fn budget() -> Budget {
        Budget {
            floor: 10 * MIB,
            free: 50 * MIB,
            engine: 90 * MIB,
            state: 90 * MIB,
            at_rest: AtRest {
                state: 90 * MIB,
                ..AtRest::default()
            },
            ..Budget::default()
        }
    }

    fn with_reserve(free_mib: u64, reserve_mib: u64, reusable_mib: u64) -> Budget {
        let mut budget = budget();
        budget.free = free_mib * MIB;
        budget.reserve = reserve_mib * MIB;
        budget.at_rest.reserve = budget.reserve;
        budget.at_rest.reusable = reusable_mib * MIB;
        budget
    }

    #[test]
    fn admitted_entries_count_until_the_engine_has_written_them() {
        let mut budget = budget();
        budget.admitted = 6 * MIB;
        budget.syncing = 4 * MIB;
        assert_eq!(
            [0, MIB].map(|extra| budget.available(extra) / MIB),
            [20, 17]
        );
        assert_eq!(
            [1, 5, 20].map(|extra| budget.verdict(extra * MIB)),
            [SpaceVerdict::Fits, SpaceVerdict::Later, SpaceVerdict::Never]
        );
        budget.unflushed = 20 * MIB;
        assert_eq!(budget.available(0), 0);
    }

    #[test]
    fn the_space_that_the_upkeep_holds_delays_a_write_and_refuses_none() {
        let mut budget = budget();
        budget.free = 5 * MIB;
        assert_eq!(budget.verdict(1), SpaceVerdict::Never);
        let changes: [fn(&mut Budget); 3] = [
            |budget| budget.transient = 20 * MIB,
            |budget| budget.state += 20 * MIB,
            |budget| {
                budget.transient = 2 * MIB;
                budget.compacted = Some(MIB);
            },
        ];
        for change in changes {
            let mut budget = budget;
            change(&mut budget);
            assert_eq!(budget.verdict(1), SpaceVerdict::Later);
            assert!(budget.is_short());
        }
        budget.compacted = Some(20 * MIB);
        assert_eq!(
            budget.verdict(1),
            SpaceVerdict::Never,
            "the copy does not fit"
        );
    }

    #[test]
    fn a_write_that_waits_in_vain_ends_the_kept_log_and_is_then_refused() {
        let mut budget = budget();
        budget.free = 5 * MIB;
        budget.transient = 20 * MIB;
        budget.awaited = Some(1);
        assert!(budget.room_for_kept_log() > 0);
        budget.add_time_at_rest(KEEP_PATIENCE);
        assert_eq!(budget.room_for_kept_log(), 0);
        assert_eq!(budget.verdict(1), SpaceVerdict::Later);
        budget.add_time_at_rest(WAIT_PATIENCE);
        budget.awaited = None;
        budget.add_time_at_rest(Duration::ZERO);
        assert_eq!(budget.verdict(1), SpaceVerdict::Never);
        budget.free = 11 * MIB;
        budget.add_time_at_rest(Duration::ZERO);
        assert_eq!(budget.verdict(MIB), SpaceVerdict::Later);
    }

    #[test]
    fn the_reserve_stops_a_leader_and_not_a_follower() {
        let budget = with_reserve(50, 45, 0);
        assert_eq!(budget.verdict(0), SpaceVerdict::Never);
        assert_eq!(budget.available_to_follower(0), 50 * MIB);
    }

    #[test]
    fn reusable_space_admits_writes_while_the_log_has_room() {
        assert_eq!(with_reserve(9, 20, 60).available(MIB), 13 * MIB);
        assert_eq!(with_reserve(4, 20, 60).verdict(0), SpaceVerdict::Never);
    }
}
