//! Bounds the part of the log that a member keeps for the archive.

use std::collections::VecDeque;

use crate::raft::log::LogStats;

/// The precision of the bound.
const STEP_BYTES: u64 = 64 << 10;

/// The sizes of the entries that are not archived.
pub(in crate::node::upkeep) struct Backlog {
    /// An index, and the bytes of the log up to it. Oldest first.
    marks: VecDeque<(u64, u64)>,
    /// The bytes that an earlier run left. After a restart the bound counts anew, on top of these.
    inherited: u64,
}

impl Backlog {
    pub(in crate::node::upkeep) fn new(log: &LogStats) -> Self {
        Backlog {
            marks: VecDeque::from([(log.last_index, log.bytes + log.appended_bytes)]),
            inherited: log.bytes,
        }
    }

    /// The last entry that may be purged if the archive needs entry `next`, and at most about
    /// `bytes_max` may be kept for it. Call it often, since it also takes the measurements.
    pub(in crate::node::upkeep) fn purgeable(
        &mut self,
        log: &LogStats,
        next: u64,
        bytes_max: u64,
    ) -> u64 {
        let total = self.inherited + log.appended_bytes;
        if self
            .marks
            .back()
            .is_none_or(|(_, bytes)| total >= bytes + STEP_BYTES)
        {
            self.marks.push_back((log.last_index, total));
        }
        // The oldest mark stays, as the start of what is kept.
        let is_spent = |&(index, bytes): &(u64, u64)| index < next || total - bytes >= bytes_max;
        while self.marks.get(1).is_some_and(is_spent) {
            self.marks.pop_front();
        }
        let given_up = self.marks.front().filter(|mark| is_spent(mark));
        given_up
            .map_or(0, |(index, _)| *index)
            .max(next.saturating_sub(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_kept_for_the_archive_up_to_the_bound() {
        let log = |entries: u64| LogStats {
            last_index: entries,
            purged_index: 0,
            committed_index: entries,
            bytes: entries << 20,
            appended_bytes: entries << 20,
        };
        let mut backlog = Backlog::new(&log(0));
        let purgeable = (1..=30).map(|entries| backlog.purgeable(&log(entries), 4, 10 << 20));
        let expected = (1..=30_u64).map(|entries| entries.saturating_sub(10).max(3));
        assert!(purgeable.eq(expected));
        assert_eq!(backlog.purgeable(&log(30), 28, 10 << 20), 27);
        assert_eq!(backlog.purgeable(&log(30), 28, 0), 30);
    }
}
