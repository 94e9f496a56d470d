//! Forks among pieces without hashes, which only their entries can show.

use std::{fmt, io};

use openraft::EntryPayload;

use super::piece::Piece;
use super::{Point, Store, Timeline};
use crate::raft::Entry;
use crate::raft::apply::entries::history::entry_hash;

/// Two pieces that differ at one entry. Nothing tells which later pieces belong to which of them.
#[derive(Debug, Clone, Copy)]
pub struct Conflict {
    pub last_shared: Point,
    pub(super) pieces: [Piece; 2],
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [one, other] = self.pieces.map(|piece| piece.path());
        write!(
            f,
            "two histories diverge after {}, where {one} and {other} differ",
            self.last_shared
        )
    }
}

impl Timeline {
    /// The first difference between overlapping log pieces without hashes.
    pub(super) fn find_conflict(&self, store: &Store) -> io::Result<Option<Conflict>> {
        let (mut furthest, mut conflict) = (None::<&Piece>, None::<Conflict>);
        for log in self.logs.iter().filter(|log| !log.is_hashed()) {
            if conflict.is_some_and(|conflict| conflict.last_shared.index < log.first) {
                break;
            }
            if let Some(earlier) = furthest.filter(|earlier| earlier.last >= log.first)
                && let Some(last_shared) = self.before_difference(store, earlier, log)?
                && conflict.is_none_or(|conflict| last_shared < conflict.last_shared)
            {
                conflict = Some(Conflict {
                    last_shared,
                    pieces: [*earlier, *log],
                });
            }
            furthest = furthest.filter(|it| it.last >= log.last).or(Some(log));
        }
        Ok(conflict)
    }

    /// The entry before the first at which two overlapping pieces differ.
    fn before_difference(
        &self,
        store: &Store,
        earlier: &Piece,
        later: &Piece,
    ) -> io::Result<Option<Point>> {
        let ours = earlier.intact_entries(store)?.unwrap_or_default();
        let theirs = later.intact_entries(store)?.unwrap_or_default();
        let start = (later.first - earlier.first) as usize;
        let mut pairs = ours.iter().skip(start).zip(&theirs);
        let Some(at) = pairs.position(|(ours, theirs)| entry_hash(ours) != entry_hash(theirs))
        else {
            return Ok(None);
        };
        let previous = self.logs.iter().find(|log| log.last + 1 == earlier.first);
        let before_ms = previous.map_or(0, |log| log.end_ms);
        Ok(Some(Point {
            index: (later.first + at as u64).saturating_sub(1),
            time_ms: earlier
                .times(&ours[..start + at])
                .last()
                .unwrap_or(before_ms),
        }))
    }
}

/// Whether a log can have `entry` after one of `term`. Every leader begins with a blank entry.
pub(super) fn may_follow(term: u64, entry: &Entry) -> bool {
    let next = entry.log_id.leader_id.term;
    next == term || next > term && matches!(entry.payload, EntryPayload::Blank)
}
