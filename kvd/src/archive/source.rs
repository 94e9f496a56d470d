//! A member's applied log, as the source of new pieces and the measure of archived ones.

use std::collections::BTreeMap;
use std::io;
use std::ops::{ControlFlow, RangeInclusive};

use openraft::EntryPayload;

use super::piece::{Kind, Piece, put_entry};
use super::{Folder, Store};
use crate::raft::Entry;
use crate::raft::apply::entries::history::{HistoryHash, Span, entry_hash};
use crate::raft::apply::entries::inspect::time_after;

/// A piece ends after this many bytes of entries.
pub(crate) const PIECE_BYTES: usize = 8 << 20;

/// Gives the first few entries of a range. For a purged entry it gives none, or a later one.
pub(crate) type ReadLog = Box<dyn Fn(RangeInclusive<u64>) -> io::Result<Vec<Entry>> + Send>;

/// Whether an archived piece is part of this member's history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Relation {
    Own,
    Foreign,
    /// The piece has nothing that another history could not have too.
    Undecided,
    /// The log no longer has its last entry.
    Purged,
}

pub(crate) struct Source {
    read: ReadLog,
    applied: u64,
    /// The hashes that have been worked out so far, by the index of the next entry.
    hashes: BTreeMap<u64, HistoryHash>,
}

impl Source {
    /// `history` is the hash after entry `applied`.
    pub(crate) fn new(read: ReadLog, applied: u64, history: HistoryHash) -> Self {
        Source {
            read,
            applied,
            hashes: BTreeMap::from([(applied + 1, history)]),
        }
    }

    /// Spares reading the log back to a place whose hash this member has worked out before.
    pub(crate) fn remember(&mut self, next: u64, history: HistoryHash) {
        self.hashes.insert(next, history);
    }

    /// Returns `false` if an entry was purged before it was visited.
    fn visit(
        &self,
        range: RangeInclusive<u64>,
        mut each: impl FnMut(&Entry) -> ControlFlow<()>,
    ) -> io::Result<bool> {
        let (mut next, last) = range.into_inner();
        while next <= last {
            let entries = (self.read)(next..=last)?;
            if entries.first().is_none_or(|it| it.log_id.index != next) {
                return Ok(false);
            }
            if entries.iter().try_for_each(&mut each).is_break() {
                break;
            }
            next += entries.len() as u64;
        }
        Ok(true)
    }

    /// The hash before entry `next`, if the log still has the entries from there on.
    fn hash_before(&mut self, next: u64) -> io::Result<Option<HistoryHash>> {
        let Some((&known, &hash)) = self.hashes.range(next..).next() else {
            return Ok(None);
        };
        if known == next || hash == HistoryHash::NONE {
            return Ok(Some(hash));
        }
        let mut span = Span::default();
        let is_whole = self.visit(next..=known - 1, |entry| {
            span.push(entry);
            ControlFlow::Continue(())
        })?;
        Ok(is_whole.then(|| *self.hashes.entry(next).or_insert(hash.before(&span))))
    }

    fn entry_hash(&self, index: u64) -> io::Result<Option<u64>> {
        let entries = (self.read)(index..=index)?;
        let entry = entries.first().filter(|entry| entry.log_id.index == index);
        Ok(entry.map(entry_hash))
    }

    /// The source must have applied every entry that was committed when the piece was listed.
    pub(super) fn relation(&mut self, store: &Store, piece: &Piece) -> io::Result<Relation> {
        if piece.last > self.applied {
            return Ok(Relation::Foreign);
        }
        if piece.is_hashed() {
            return Ok(match self.hash_before(piece.last + 1)? {
                Some(hash) if hash == piece.after => Relation::Own,
                Some(_) => Relation::Foreign,
                None => Relation::Purged,
            });
        }
        if piece.kind == Kind::Base {
            return Ok(Relation::Undecided);
        }
        if self.entry_hash(piece.last)?.is_none() {
            return Ok(Relation::Purged);
        }
        let entries = piece.intact_entries(store)?.unwrap_or_default();
        for theirs in entries.iter().rev() {
            // Commands come with a random seed, so no other history has the same entry.
            let is_unique = matches!(theirs.payload, EntryPayload::Normal(_));
            match self.entry_hash(theirs.log_id.index)? {
                None => return Ok(Relation::Purged),
                Some(ours) if ours != entry_hash(theirs) => return Ok(Relation::Foreign),
                Some(_) if is_unique || theirs.log_id.index == 0 => return Ok(Relation::Own),
                Some(_) => {}
            }
        }
        Ok(Relation::Undecided)
    }

    /// A log piece with the first of these entries, and its body. `time_ms` is the time before
    /// them. Its hashes are this member's own, whatever the archive holds.
    pub(crate) fn cut(
        mut self,
        folder: Folder,
        entries: RangeInclusive<u64>,
        time_ms: u64,
    ) -> io::Result<(Piece, Vec<u8>)> {
        let first = *entries.start();
        let purged = || io::Error::other(format!("entry {first} has been purged"));
        let (mut piece, mut body) = (Piece::at(folder, Kind::Log, first, time_ms), Vec::new());
        piece.before = self.hash_before(first)?.ok_or_else(purged)?;
        piece.after = piece.before;
        let is_whole = self.visit(entries, |entry| {
            let time_ms = time_after(entry, piece.end_ms);
            // The names must show where time is reset, and where it and the hashes begin.
            let is_reset = time_ms < piece.end_ms || piece.end_ms == 0 && time_ms > 0;
            let begins_hashes = !piece.is_hashed() && piece.after != HistoryHash::NONE;
            if body.is_empty() {
                piece.begin_ms = time_ms;
            } else if is_reset || begins_hashes || body.len() >= PIECE_BYTES {
                return ControlFlow::Break(());
            }
            put_entry(&mut body, entry);
            (piece.last, piece.end_ms) = (entry.log_id.index, time_ms);
            piece.after = piece.after.after(entry);
            ControlFlow::Continue(())
        })?;
        is_whole.then_some((piece, body)).ok_or_else(purged)
    }
}
