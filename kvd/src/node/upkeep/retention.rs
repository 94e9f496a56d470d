//! Bounds the part of the log that a member keeps for others: for the archive, for snapshot transfers,
//! and for members that lag or are down.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use crate::raft::log::LogStats;

/// The precision of the sizes, unless the log is smaller.
const STEP_BYTES: u64 = 64 << 10;

/// The size and the age of the log up to some of its entries.
pub(super) struct LogSizes {
    /// Oldest first.
    points: VecDeque<Point>,
    /// The end of the log, which need not be among the points.
    end: Point,
    step_bytes: u64,
    /// The bytes that an earlier run left. After a restart each bound counts anew, on top of these.
    inherited: u64,
}

#[derive(Clone, Copy)]
struct Point {
    index: u64,
    /// All bytes up to that entry, purged ones too.
    bytes: u64,
    at: Instant,
}

impl LogSizes {
    /// `bytes_min` is the smallest size that callers will ask about.
    pub(super) fn new(log: &LogStats, bytes_min: u64, now: Instant) -> Self {
        let end = Point {
            index: log.last_index,
            bytes: log.bytes + log.appended_bytes,
            at: now,
        };
        LogSizes {
            points: VecDeque::from([end]),
            end,
            step_bytes: STEP_BYTES.min(bytes_min / 8),
            inherited: log.bytes,
        }
    }

    /// Takes a measurement. The sizes are only as precise as these are frequent.
    pub(super) fn record(&mut self, log: &LogStats, now: Instant) {
        // A follower's log can be truncated.
        while self.points.len() > 1 && self.points.back().is_some_and(|p| p.index > log.last_index)
        {
            self.points.pop_back();
        }
        self.end = Point {
            index: log.last_index,
            bytes: self.inherited + log.appended_bytes,
            at: now,
        };
        let is_far = |last: &Point| self.end.bytes > last.bytes + self.step_bytes;
        if self.points.back().is_none_or(is_far) {
            self.points.push_back(self.end);
        }
        while (self.points.get(1)).is_some_and(|next| next.index <= log.purged_index) {
            self.points.pop_front();
        }
    }

    /// The bytes of the entries after `index`, rounded up.
    pub(super) fn bytes_after(&self, index: u64) -> u64 {
        if index >= self.end.index {
            return 0;
        }
        let earlier = self.points.partition_point(|point| point.index <= index);
        let before = earlier.checked_sub(1).map_or(0, |n| self.points[n].bytes);
        self.end.bytes - before
    }

    /// The last entry after which the log has at least `bytes`; 0 if none is known.
    pub(super) fn before_bytes(&self, bytes: u64) -> u64 {
        if bytes == 0 {
            return self.end.index;
        }
        self.last_where(|point| self.end.bytes - point.bytes >= bytes)
    }

    /// The last entry that is at least `age` old; 0 if none is known.
    pub(super) fn before_age(&self, age: Duration) -> u64 {
        self.last_where(|point| self.end.at - point.at >= age)
    }

    fn last_where(&self, holds: impl Fn(&Point) -> bool) -> u64 {
        let count = self.points.partition_point(holds);
        count.checked_sub(1).map_or(0, |n| self.points[n].index)
    }
}

/// What others need of the log, and how much of it may be kept for them.
#[derive(Debug, Clone, Copy)]
pub(super) struct Claims {
    /// The last entry that every other member has.
    pub(super) members_have: u64,
    /// What a member lacks is kept while it is within either bound.
    pub(super) member_bytes: u64,
    pub(super) member_age: Duration,
    /// The last entry that the archive has, and the limit of the rest.
    pub(super) archive: Option<(u64, u64)>,
    /// What the disk and the open files allow for any of them.
    pub(super) room_bytes: u64,
}

impl Claims {
    /// The last entry that may be purged.
    pub(super) fn spared(&self, sizes: &LogSizes) -> u64 {
        let too_old = sizes
            .before_bytes(self.member_bytes)
            .min(sizes.before_age(self.member_age));
        let by_members = self.members_have.max(too_old);
        let by_archive = self.archive.map_or(u64::MAX, |(archived, bytes_max)| {
            archived.max(sizes.before_bytes(bytes_max))
        });
        by_members
            .min(by_archive)
            .max(sizes.before_bytes(self.room_bytes))
    }
}

/// How much of the log snapshot transfers may hold.
#[derive(Debug, Clone, Copy)]
pub(super) struct HoldBounds {
    /// For the entries since the holds began. A hold reaches back to the last checkpoint, but the log
    /// since then is on the disk anyway, and may be longer than this.
    pub(super) growth_bytes: u64,
    /// For all held entries, because their files are open.
    pub(super) open_bytes: u64,
}

/// Follows the growth of the log while snapshot transfers hold it. Holds that overlap count as one.
#[derive(Default)]
pub(super) struct HeldGrowth {
    /// The end of the log when the holds were first seen.
    began_at: Option<u64>,
}

impl HeldGrowth {
    /// Whether the holds must be given up. `held_from` is the last entry that they can spare, if there
    /// are any.
    pub(super) fn exceeds(
        &mut self,
        bounds: HoldBounds,
        held_from: Option<u64>,
        sizes: &LogSizes,
    ) -> bool {
        let began_at = self.began_at.take().unwrap_or(sizes.end.index);
        let Some(held_from) = held_from else {
            return false;
        };
        if sizes.bytes_after(held_from.max(began_at)) > bounds.growth_bytes
            || sizes.bytes_after(held_from) > bounds.open_bytes
        {
            return true;
        }
        self.began_at = Some(began_at);
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn sizes() -> LogSizes {
        sizes_after(100)
    }

    /// A log that has got an entry of 1 MiB in each of so many seconds.
    fn sizes_after(seconds: u64) -> LogSizes {
        let log = |entries: u64| LogStats {
            last_index: entries,
            purged_index: 0,
            committed_index: entries,
            bytes: entries * MIB,
            appended_bytes: entries * MIB,
        };
        let start = Instant::now();
        let mut sizes = LogSizes::new(&log(0), MIB, start);
        for entries in 1..=seconds {
            sizes.record(&log(entries), start + Duration::from_secs(entries));
        }
        sizes
    }

    const NONE: Claims = Claims {
        members_have: u64::MAX,
        member_bytes: 10 * MIB,
        member_age: Duration::from_secs(30),
        archive: None,
        room_bytes: u64::MAX,
    };

    #[test]
    fn entries_are_kept_for_the_archive_up_to_the_bound() {
        for (archived, room_mib, spared) in [(3, 500, 90), (97, 500, 97), (3, 5, 95), (97, 0, 100)]
        {
            let claims = Claims {
                archive: Some((archived, 10 * MIB)),
                room_bytes: room_mib * MIB,
                ..NONE
            };
            assert_eq!(claims.spared(&sizes()), spared);
        }
    }

    const HOLD_BOUNDS: HoldBounds = HoldBounds {
        growth_bytes: 20 * MIB,
        open_bytes: 200 * MIB,
    };

    #[test]
    fn a_hold_is_charged_only_for_the_entries_since_it_began() {
        let mut growth = HeldGrowth::default();
        for (held_from, entries, is_given_up) in [
            (Some(5), 100, false),
            (Some(5), 120, false),
            (Some(5), 121, true),
            // The next hold begins anew, and is not charged for what its member has received.
            (Some(5), 130, false),
            (Some(145), 160, false),
            (None, 170, false),
            (Some(5), 180, false),
        ] {
            let exceeds = growth.exceeds(HOLD_BOUNDS, held_from, &sizes_after(entries));
            assert_eq!(exceeds, is_given_up, "at {entries} entries");
        }
    }

    #[test]
    fn a_hold_ends_before_the_log_has_too_many_open_files() {
        let mut growth = HeldGrowth::default();
        assert!(!growth.exceeds(HOLD_BOUNDS, Some(5), &sizes_after(205)));
        assert!(growth.exceeds(HOLD_BOUNDS, Some(5), &sizes_after(206)));
    }

    #[test]
    fn entries_are_kept_for_a_member_while_they_are_young_or_few() {
        for (members_have, member_mib, room_mib, spared) in [
            (95, 10, 500, 95),
            (5, 10, 500, 70),
            (5, 50, 500, 50),
            (5, 10, 20, 80),
        ] {
            let claims = Claims {
                members_have,
                member_bytes: member_mib * MIB,
                room_bytes: room_mib * MIB,
                ..NONE
            };
            assert_eq!(claims.spared(&sizes()), spared);
        }
    }
}
