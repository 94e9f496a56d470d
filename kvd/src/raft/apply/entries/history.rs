//! The hash that tells the histories of one cluster apart.
//!
//! A cluster id and an index do not name one history: a copied or rolled-back directory goes on
//! from an earlier entry, with the same terms. The hash covers every entry, and is stored in the
//! mark, so it survives purges and snapshots.

use std::fmt;

use kvd_core::level::HISTORY_LEVEL;
use openraft::EntryPayload;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::raft::{Entry, codec, entry};

/// The sum of the hashes of all entries since the first of [`HISTORY_LEVEL`].
///
/// An entry's hash covers its index, so the order counts. A sum can also be undone, which gives a
/// member the hash at any entry of its log. It guards against accidents, not against forgery.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HistoryHash(pub(crate) u64);

impl HistoryHash {
    /// The hash of every state below that level. It proves nothing.
    pub(crate) const NONE: Self = HistoryHash(0);

    #[must_use]
    pub(crate) fn after(self, entry: &Entry) -> Self {
        if self == Self::NONE && !begins_history(entry) {
            return self;
        }
        HistoryHash(self.0.wrapping_add(entry_hash(entry)))
    }

    /// The hash before `entries`, if this is the one after them.
    #[must_use]
    pub(crate) fn before(self, entries: &Span) -> Self {
        if self == Self::NONE || self == entries.from_none {
            return Self::NONE;
        }
        HistoryHash(self.0.wrapping_sub(entries.sum))
    }
}

impl fmt::Display for HistoryHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// What consecutive entries add to a history.
#[derive(Default)]
pub(crate) struct Span {
    sum: u64,
    /// The hash after them, if the first entry of the level is among them.
    from_none: HistoryHash,
}

impl Span {
    pub(crate) fn push(&mut self, entry: &Entry) {
        self.sum = self.sum.wrapping_add(entry_hash(entry));
        self.from_none = self.from_none.after(entry);
    }
}

fn begins_history(entry: &Entry) -> bool {
    matches!(&entry.payload, EntryPayload::Normal(proposal)
        if entry::level_of(&proposal.bytes) >= Some(HISTORY_LEVEL))
}

/// Equal for entries with the same term, index and payload.
pub(crate) fn entry_hash(entry: &Entry) -> u64 {
    let mut id = [0; 16];
    id[..8].copy_from_slice(&entry.log_id.leader_id.term.to_le_bytes());
    id[8..].copy_from_slice(&entry.log_id.index.to_le_bytes());
    let seed = xxh3_64(&id);
    match &entry.payload {
        EntryPayload::Normal(proposal) => xxh3_64_with_seed(&proposal.bytes, seed),
        other => {
            let mut bytes = Vec::new();
            codec::put_payload(&mut bytes, other);
            xxh3_64_with_seed(&bytes, seed)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::fixtures::{stamp, stamped};

    /// An entry for each level, with 0 for a blank one.
    fn entries(levels: &[u16]) -> Vec<Entry> {
        let entry = |(index, &level): (usize, &u16)| {
            let mut entry = stamped(index as u64, stamp(level, 1000), &[]);
            if level == 0 {
                entry.payload = EntryPayload::Blank;
            }
            entry
        };
        levels.iter().enumerate().map(entry).collect()
    }

    fn hash(entries: &[Entry]) -> HistoryHash {
        entries.iter().fold(HistoryHash::NONE, HistoryHash::after)
    }

    #[test]
    fn the_hash_begins_at_its_level_and_can_be_undone_to_any_entry() {
        let entries = entries(&[0, 9, 0, 10, 9, 0, 10]);
        assert_eq!(hash(&entries[..3]), HistoryHash::NONE);
        for end in 0..=entries.len() {
            assert!(end < 4 || hash(&entries[..end]) != hash(&entries[..end - 1]));
            for start in 0..=end {
                let mut span = Span::default();
                entries[start..end].iter().for_each(|it| span.push(it));
                assert_eq!(hash(&entries[..end]).before(&span), hash(&entries[..start]));
            }
        }
    }

    /// Marks and archives store it.
    #[test]
    fn the_hash_never_changes() {
        assert_eq!(hash(&entries(&[10, 0])).to_string(), "ec845d6fd2541ad3");
    }
}
