//! A group's position in its stream: the `entries-read` and `lag` of XINFO.
//!
//! As in Redis, both count every entry that was ever added. A deletion in the middle of a stream
//! therefore makes them unknown until the group has caught up.

use super::{Group, History, Id, Stream, increment};
use crate::keyspace::Failure;

/// The facts about a stream that determine positions in it.
pub(crate) struct Extent {
    history: History,
    first_id: Id,
    len: u64,
}

impl Stream<'_> {
    pub(crate) fn extent(&self) -> Result<Extent, Failure> {
        Ok(Extent {
            history: self.history,
            first_id: self.first_entry_id()?,
            len: self.len(),
        })
    }
}

impl Extent {
    /// Moves `group` past its next entry, `id`.
    pub(crate) fn advance(&self, group: &mut Group, id: Id) {
        let counted = group.entries_read.filter(|_| !self.has_gap_from(id));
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
        let counted = group.entries_read.filter(|_| !self.has_gap_from(id));
        let read = counted.or_else(|| self.added_through(id))?;
        Some(added.wrapping_sub(read) as i64)
    }

    /// Whether an entry is missing that follows the first one and has at least this id.
    fn has_gap_from(&self, id: Id) -> bool {
        self.len > 0 && self.history.max_deleted_id >= id.max(self.first_id)
    }

    /// The number of entries that were added up to `id`. It is known only at the ends of the
    /// stream.
    pub(crate) fn added_through(&self, id: Id) -> Option<u64> {
        let History {
            last_id,
            entries_added,
            ..
        } = self.history;
        let later = if id == last_id || (self.len == 0 && id < last_id) {
            0
        } else if id <= self.first_id && !self.has_gap_from(id) {
            self.len - u64::from(id == self.first_id)
        } else {
            return None;
        };
        entries_added.checked_sub(later)
    }
}
