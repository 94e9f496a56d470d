//! Sorts the pieces of one cluster into timelines, by following their hashes back from each end.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Mutex;

use kvd_core::lock::Locked as _;

use super::folder::{Departure, Folder, Listing, newest_first};
use super::piece::{Kind, Piece};
use super::{Store, Timeline};
use crate::raft::apply::entries::history::HistoryHash;

/// The hashes at entries within log pieces. Only reading the piece gives them, which a base and
/// every overlap need once.
#[derive(Default)]
pub(crate) struct InnerHashes(Mutex<BTreeMap<(Piece, u64), HistoryHash>>);

impl InnerHashes {
    /// `None` if the piece is damaged.
    fn at(&self, store: &Store, log: &Piece, index: u64) -> io::Result<Option<HistoryHash>> {
        let known = || self.0.locked();
        if let Some(hash) = known().get(&(*log, index)) {
            return Ok(Some(*hash));
        }
        let hash = log.intact_entries(store)?.map(|entries| {
            let earlier = entries.iter().take_while(|it| it.log_id.index <= index);
            earlier.fold(log.before, HistoryHash::after)
        });
        known().extend(hash.map(|hash| ((*log, index), hash)));
        Ok(hash)
    }
}

/// The timelines in the folders of one cluster, without their forks.
///
/// A folder that is still in use has a timeline of its own, even if another history continues it.
pub(super) fn timelines(
    store: &Store,
    listings: &[Listing],
    inner: &InnerHashes,
) -> io::Result<Vec<Timeline>> {
    let pieces = newest_first(listings.iter().flat_map(Listing::pieces));
    let in_use = listings.iter().filter(|it| it.departures.is_empty());
    let mut ends = in_use.filter_map(|it| pieces.iter().find(|piece| piece.folder == it.folder));
    let (mut timelines, mut sorted) = (Vec::new(), BTreeSet::new());
    let mut others = pieces.iter();
    while let Some(end) = ends
        .next()
        .or_else(|| others.find(|piece| !sorted.contains(**piece)))
    {
        let mut trace = Trace::new(store, inner, listings, end);
        for piece in pieces.iter().filter(|it| it.last <= end.last && *it != end) {
            if trace.includes(piece)? {
                trace.add(piece);
            }
        }
        sorted.extend(trace.pieces.iter().copied());
        timelines.push(trace.finish(listings));
    }
    Ok(timelines)
}

/// The departures that lead back from `folder` to the cluster's first, as far as they still exist.
pub(super) fn ancestry(listings: &[Listing], mut folder: Folder) -> Vec<Departure> {
    let mut path = Vec::new();
    let all = || listings.iter().flat_map(|listing| &listing.departures);
    while let Some(departure) = all().find(|it| it.to == folder && !path.contains(*it)) {
        folder = path.push_mut(*departure).from;
    }
    path
}

/// One timeline, while it is being followed from its end. Pieces come [`newest_first`].
struct Trace<'a> {
    store: &'a Store,
    inner: &'a InnerHashes,
    end: Folder,
    /// Where hashes cannot tell, the pieces of these folders count if they end before this entry.
    folders: BTreeMap<Folder, u64>,
    pieces: Vec<Piece>,
    /// The hashes that the names of those pieces give, by index.
    hashes: BTreeMap<u64, HistoryHash>,
    /// The log piece that reaches furthest back.
    oldest_log: Option<Piece>,
}

impl<'a> Trace<'a> {
    fn new(store: &'a Store, inner: &'a InnerHashes, listings: &[Listing], end: &Piece) -> Self {
        // Retention takes a folder's first pieces, and then its parent no longer leads up to it.
        let reaches_back = |departure: &Departure| {
            let child = listings.iter().filter(|it| it.folder == departure.to);
            let mut pieces = child.flat_map(|it| it.pieces().chain(&it.gaps));
            pieces.any(|piece| piece.first <= departure.next)
        };
        let parents = ancestry(listings, end.folder).into_iter();
        let parents = parents.take_while(reaches_back);
        let mut folders = BTreeMap::from_iter(parents.map(|it| (it.from, it.next)));
        folders.insert(end.folder, u64::MAX);
        let mut trace = Trace {
            store,
            inner,
            end: end.folder,
            folders,
            pieces: Vec::new(),
            hashes: BTreeMap::new(),
            oldest_log: None,
        };
        trace.add(end);
        trace
    }

    fn add(&mut self, piece: &Piece) {
        self.pieces.push(*piece);
        if piece.is_hashed() {
            self.hashes.insert(piece.last, piece.after);
        }
        if piece.kind == Kind::Log {
            if piece.is_hashed() {
                let before = piece.first.saturating_sub(1);
                self.hashes.insert(before, piece.before);
            }
            if self.oldest_log.is_none_or(|it| piece.first < it.first) {
                self.oldest_log = Some(*piece);
            }
        }
    }

    fn includes(&self, piece: &Piece) -> io::Result<bool> {
        let proven = self.ends_alike(piece)?;
        Ok(proven.unwrap_or_else(|| self.is_in_folders(piece)))
    }

    fn is_in_folders(&self, piece: &Piece) -> bool {
        let limit = self.folders.get(&piece.folder);
        limit.is_some_and(|next| piece.last < *next)
    }

    /// `None` before a hole, around a damaged piece, and among pieces without hashes.
    fn ends_alike(&self, piece: &Piece) -> io::Result<Option<bool>> {
        let index = piece.last;
        let covering = self.oldest_log.filter(|log| log.covers(index));
        let ours = match (self.hashes.get(&index), covering) {
            (Some(hash), _) => Some(*hash),
            (None, Some(log)) if log.is_hashed() || piece.is_hashed() => {
                self.inner.at(self.store, &log, index)?
            }
            _ => None,
        };
        let theirs = match ours {
            // The first entry with a hash ends a piece that has none in its name.
            Some(_) if !piece.is_hashed() && piece.kind == Kind::Log => {
                self.inner.at(self.store, piece, index)?
            }
            _ => Some(piece.after),
        };
        Ok(ours.zip(theirs).map(|(ours, theirs)| ours == theirs))
    }

    fn finish(mut self, listings: &[Listing]) -> Timeline {
        let gaps = listings.iter().flat_map(|listing| &listing.gaps);
        let mut gaps = Vec::from_iter(gaps.filter(|gap| self.is_in_folders(gap)).copied());
        gaps.sort();
        self.pieces.sort();
        let (bases, logs) = (self.pieces.into_iter()).partition(|it| it.kind == Kind::Base);
        Timeline {
            id: self.end.id,
            folder: self.end,
            bases,
            logs,
            gaps,
            ..Timeline::default()
        }
    }
}
