//! What the names of one history's pieces say: the recoverable ranges, the holes, and what has expired.

use std::fmt;

use super::piece::{Kind, Piece};
use super::{Conflict, Folder, Fork, Point};

/// The pieces of one history, with those that it shares with others. Each list is in order; log
/// pieces may overlap.
#[derive(Debug, Clone, Default)]
pub struct Timeline {
    /// The cluster's id, unless the cluster has had several histories.
    pub id: u128,
    /// The name of its shard. Only [`Archive::open`](super::Archive::open) fills in this field and
    /// the next three.
    pub shard: Option<String>,
    /// Oldest first.
    pub forks: Vec<Fork>,
    pub conflict: Option<Conflict>,
    /// The first of its forks for which the user has named no branch.
    pub(super) undecided: Option<Fork>,
    /// The folder of its last piece.
    pub(crate) folder: Folder,
    pub(crate) bases: Vec<Piece>,
    pub(crate) logs: Vec<Piece>,
    pub(crate) gaps: Vec<Piece>,
}

/// Entries to each of which the cluster can be restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Range {
    pub from: Point,
    pub to: Point,
}

/// Entries that no log piece holds, although later ones are archived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hole {
    pub first: u64,
    pub last: u64,
    /// The cluster recorded it as a gap. Otherwise a piece was lost.
    pub is_recorded: bool,
}

impl Piece {
    pub(super) fn begin(&self) -> Point {
        Point {
            index: self.first,
            time_ms: self.begin_ms,
        }
    }

    pub(super) fn end(&self) -> Point {
        Point {
            index: self.last,
            time_ms: self.end_ms,
        }
    }
}

impl fmt::Display for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "timeline {:032x}", self.id)?;
        (self.shard.as_ref()).map_or(Ok(()), |name| write!(f, " ({name})"))
    }
}

impl Timeline {
    /// The bases and the log pieces, in order.
    pub(super) fn pieces(&self) -> Vec<&Piece> {
        let mut pieces = Vec::from_iter(self.bases.iter().chain(&self.logs));
        pieces.sort();
        pieces
    }

    /// The earliest time of a piece; 0 if none has one.
    pub(super) fn start_ms(&self) -> u64 {
        let times = self.bases.iter().chain(&self.logs).map(|it| it.begin_ms);
        times.filter(|time_ms| *time_ms > 0).min().unwrap_or(0)
    }

    /// The last archived entry.
    pub fn end(&self) -> Option<Point> {
        self.bases.iter().chain(&self.logs).map(Piece::end).max()
    }

    /// The number of bases, the number of log pieces, and the bytes of both.
    pub fn size(&self) -> (usize, usize, u64) {
        let bytes = self.bases.iter().chain(&self.logs).map(|piece| piece.bytes);
        (self.bases.len(), self.logs.len(), bytes.sum())
    }

    /// A range starts at a base, or at the cluster's first entry, which needs none.
    pub fn ranges(&self) -> Vec<Range> {
        let mut ranges = Vec::<Range>::new();
        // The last entry of the pieces so far, which may reach beyond the next base.
        let mut reach = Point::default();
        for piece in self.pieces().into_iter().filter(|it| self.is_trusted(it)) {
            reach = reach.max(piece.end());
            match ranges.last_mut() {
                Some(range) if piece.first <= range.to.index + 1 => range.to = reach,
                _ if piece.kind == Kind::Base || piece.first == 0 => ranges.push(Range {
                    from: piece.begin(),
                    to: reach,
                }),
                _ => {}
            }
        }
        // The piece in which a conflict lies is good up to there.
        let conflict = self.conflict.map(|conflict| conflict.last_shared);
        for (range, shared) in ranges.iter_mut().filter_map(|it| Some((it, conflict?))) {
            if range.from.index <= shared.index && shared.index < range.to.index {
                range.to = shared;
            }
        }
        ranges
    }

    /// After a conflict, only a base with a hash says which history it is of.
    pub(super) fn is_trusted(&self, piece: &Piece) -> bool {
        let Some(conflict) = self.conflict else {
            return true;
        };
        let mut hashed = self.bases.iter().filter(|base| base.is_hashed());
        piece.first <= conflict.last_shared.index || hashed.any(|base| base.last <= piece.last)
    }

    pub fn holes(&self) -> Vec<Hole> {
        let (mut holes, mut next) = (Vec::new(), None);
        for piece in self.pieces() {
            // A base that is ahead of the log leaves no hole until later entries are archived.
            if piece.kind == Kind::Base && next.is_some() {
                continue;
            }
            if let Some(first) = next.filter(|next| *next < piece.first) {
                let mut gaps = self.gaps.iter();
                holes.push(Hole {
                    first,
                    last: piece.first - 1,
                    is_recorded: gaps.any(|gap| (gap.first..=gap.last).contains(&first)),
                });
            }
            next = next.max(Some(piece.last + 1));
        }
        // The entries after a new gap may not be archived yet.
        if let (Some(first), Some(gap)) = (next, self.gaps.iter().max_by_key(|gap| gap.last))
            && first <= gap.last
        {
            holes.push(Hole {
                first,
                last: gap.last,
                is_recorded: true,
            });
        }
        holes
    }

    /// Whether entry `index`, once it is archived, could not be restored without a new base.
    pub(crate) fn lacks_base_for(&self, index: u64) -> bool {
        let after_hole = self.holes().last().map(|hole| hole.last);
        let log_start = self.logs.first().map_or(index, |log| log.first);
        let start = after_hole.unwrap_or(log_start.saturating_sub(1));
        self.bases.last().is_none_or(|base| base.last < start)
    }

    /// The pieces that no moment of the last `retention_ms` needs, in the order to delete them.
    ///
    /// Age counts back from the newest piece, so an archive that receives nothing loses nothing.
    /// A piece must be old by replicated time and by the store's clock, since either can be wrong.
    pub(crate) fn expired(&self, retention_ms: u64) -> Vec<&Piece> {
        let pieces = self.pieces();
        let newest_written = pieces.iter().map(|piece| piece.modified_ms).max();
        let horizon = |now: Option<u64>| now.unwrap_or(0).saturating_sub(retention_ms);
        let replicated = horizon(self.end().map(|end| end.time_ms));
        let is_kept = |piece: &&&Piece| {
            piece.end_ms >= replicated || piece.modified_ms >= horizon(newest_written)
        };
        // Nothing proves that the two sides of a gap are one history, so a new gap keeps the old side.
        let gaps = Vec::from_iter(&self.gaps);
        let kept = pieces.iter().chain(&gaps).filter(is_kept);
        let needs = kept.map(|piece| match piece.kind {
            Kind::Base => piece.first,
            _ => piece.first.saturating_sub(1),
        });
        let oldest = needs.min().unwrap_or(0);
        let Some(anchor) = self.bases.iter().rfind(|base| base.last <= oldest) else {
            return Vec::new();
        };
        let bases = self.bases.iter().filter(|base| base.last < anchor.last);
        let others = self.logs.iter().chain(&self.gaps);
        Vec::from_iter(bases.chain(others.filter(|piece| piece.last <= anchor.last)))
    }
}
