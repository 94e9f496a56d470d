//! A group's position in its stream: the `entries-read` and `lag` of XINFO.
//!
//! As in Redis, both count every entry that was ever added. A deletion in the middle of a stream
//! therefore makes them unknown until the group has caught up. Redis 7.0 overlooks entries that
//! were trimmed before the group read them, and its lag then never returns to zero.

use super::{Group, History, Id, Stream, increment};
use crate::keyspace::Failure;
use crate::level::Redis;

/// The facts about a stream that determine positions in it.
pub(crate) struct Extent {
    history: History,
    first_id: Id,
    len: u64,
    redis: Redis,
}

impl Stream<'_> {
    /// With the rules of Redis 7.0.
    pub(crate) fn extent(&self) -> Result<Extent, Failure> {
        Ok(Extent {
            redis: Redis::V7_0,
            history: self.history,
            first_id: self.first_entry_id()?,
            len: self.len(),
        })
    }
}

impl Extent {
    /// The same, with the rules of this release.
    pub(crate) fn following(self, redis: Redis) -> Self {
        Extent { redis, ..self }
    }

    /// Moves `group` past its next entry, `id`.
    pub(crate) fn advance(&self, group: &mut Group, id: Id) {
        let from = group.last_delivered_id;
        let is_next = match self.redis {
            Redis::V7_0 => !self.has_gap_from(id),
            Redis::V7_4 => from >= self.first_id && !self.has_gap_from(from),
        };
        let counted = group.entries_read.filter(|_| is_next);
        group.entries_read = counted.map(increment).or_else(|| self.added_through(id));
        group.last_delivered_id = id;
    }

    /// The number of entries that `group` has yet to read. Negative if a client set its counter too
    /// high.
    pub(crate) fn lag(&self, group: &Group) -> Option<i64> {
        let (added, id) = (self.history.entries_added, group.last_delivered_id);
        if added == 0 {
            return Some(0);
        }
        let is_all_unread = id.max(self.history.max_deleted_id) < self.first_id;
        if self.redis >= Redis::V7_4 && (self.len == 0 || is_all_unread) {
            return Some(self.len as i64);
        }
        let counted = group.entries_read.filter(|_| !self.has_gap_from(id));
        let read = counted.or_else(|| self.added_through(id))?;
        Some(added.wrapping_sub(read) as i64)
    }

    /// Whether a deleted entry has at least this id. Redis 7.0 ignores those before the first entry.
    fn has_gap_from(&self, id: Id) -> bool {
        let deleted = self.history.max_deleted_id;
        let from = match self.redis {
            Redis::V7_0 => id.max(self.first_id),
            Redis::V7_4 => id,
        };
        self.len > 0 && deleted != Id::ZERO && deleted >= from
    }

    /// The number of entries that were added up to `id`. It is known only at the ends of the
    /// stream.
    pub(crate) fn added_through(&self, id: Id) -> Option<u64> {
        let History {
            last_id,
            entries_added,
            max_deleted_id,
        } = self.history;
        let is_before_gap = self.len > 0 && id != Id::ZERO && id < max_deleted_id;
        if is_before_gap && self.redis >= Redis::V7_4 {
            return None;
        }
        let later = if id == last_id || (self.len == 0 && id < last_id) {
            0
        } else if id <= self.first_id && !self.has_gap_from(self.first_id) {
            self.len - u64::from(id == self.first_id)
        } else {
            return None;
        };
        entries_added.checked_sub(later)
    }
}
