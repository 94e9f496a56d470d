//! Where the timelines of one cluster part, and which of them an id names.

use std::io;

use xxhash_rust::xxh3::xxh3_128;

use super::folder::{Folder, Listing};
use super::piece::{Kind, Piece};
use super::trace::ancestry;
use super::{Moment, Point, Store, Timeline};
use crate::raft::Entry;
use crate::raft::apply::entries::history::entry_hash;

/// The place where one timeline became several. Nothing tells an original from its copy, so none of
/// them keeps the old id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fork {
    /// The id of the timeline before it.
    pub parent: u128,
    /// The last entry that all branches have; `None` if the archive cannot show one.
    pub shared: Option<Point>,
    /// The id of this branch, unless it goes on in a folder of its own.
    branch: u128,
    /// The time of this branch's first write after the fork.
    diverged_ms: u64,
}

impl Fork {
    /// The words for where it is.
    pub fn place(&self) -> String {
        match self.shared {
            Some(point) => format!("after {point}"),
            None => "at an unknown entry".to_owned(),
        }
    }

    pub(super) fn is_before(&self, moment: Moment) -> bool {
        match (moment, self.shared) {
            (Moment::Exact(target), Some(shared)) => target.index > shared.index,
            (Moment::Time(time_ms), Some(_)) => time_ms >= self.diverged_ms,
            (Moment::Latest, _) | (_, None) => true,
        }
    }
}

pub(super) fn has_prefix(id: u128, prefix: &str) -> bool {
    format!("{id:032x}").starts_with(prefix)
}

impl Timeline {
    /// How many of its forks an id that begins with `prefix` decides; `None` if it has no such id.
    pub(super) fn forks_named_by(&self, prefix: &str) -> Option<usize> {
        let forks = self.forks.iter().enumerate();
        let inner = forks.flat_map(|(at, fork)| [(fork.parent, at), (fork.branch, at + 1)]);
        let mut ids = [(self.folder.cluster, 0)]
            .into_iter()
            .chain(inner)
            .chain([(self.id, self.forks.len())]);
        Some(ids.find(|(id, _)| has_prefix(*id, prefix))?.1)
    }

    fn has(&self, piece: &Piece) -> bool {
        let pieces = match piece.kind {
            Kind::Base => &self.bases,
            _ => &self.logs,
        };
        pieces.binary_search(piece).is_ok()
    }

    /// The entries of one log piece from entry `index` on, each with its time. None if that fails.
    fn entries_from(&self, store: &Store, index: u64) -> io::Result<Vec<(Entry, u64)>> {
        let Some(log) = self.logs.iter().find(|log| log.covers(index)) else {
            return Ok(Vec::new());
        };
        let entries = log.intact_entries(store)?.unwrap_or_default();
        let timed = entries.iter().cloned().zip(log.times(&entries));
        Ok(timed.skip((index - log.first) as usize).collect())
    }

    /// The last entry that both have, if they have a piece in common.
    fn last_shared(&self, store: &Store, other: &Timeline) -> io::Result<Option<Point>> {
        let common = self.pieces().into_iter().filter(|piece| other.has(piece));
        let Some(end) = common.map(Piece::end).max() else {
            return Ok(None);
        };
        let ours = self.entries_from(store, end.index + 1)?;
        let theirs = other.entries_from(store, end.index + 1)?;
        let equal = (ours.iter().zip(&theirs))
            .take_while(|((ours, _), (theirs, _))| entry_hash(ours) == entry_hash(theirs));
        Ok(Some(equal.last().map_or(end, |((entry, time_ms), _)| {
            Point {
                index: entry.log_id.index,
                time_ms: *time_ms,
            }
        })))
    }

    /// The time of the first write after `point`, or an earlier time if a piece is unreadable.
    fn next_write_ms(&self, store: &Store, point: Point) -> io::Result<u64> {
        let pieces = self.pieces();
        let is_later = |piece: &&Piece| piece.last > point.index && piece.end_ms != point.time_ms;
        let Some(piece) = pieces.into_iter().find(is_later) else {
            return Ok(u64::MAX);
        };
        let entries = self.entries_from(store, piece.first.max(point.index + 1))?;
        let mut times = entries.iter().map(|(_, time_ms)| *time_ms);
        let found = times.find(|time_ms| *time_ms != point.time_ms);
        Ok(found.unwrap_or(point.time_ms + 1))
    }
}

/// Gives each timeline of one cluster its forks, and the id that follows from them.
pub(super) fn find_forks(
    store: &Store,
    listings: &[Listing],
    timelines: &mut [Timeline],
) -> io::Result<()> {
    let routes = Vec::from_iter(timelines.iter().map(|timeline| {
        let departures = ancestry(listings, timeline.folder).into_iter().rev();
        let folders = departures.map(|departure| departure.from);
        let mut route = Vec::from_iter(folders.chain([timeline.folder]));
        // A deleted folder takes its departures with it, but its branches still have one root.
        route.insert(0, Folder::first_of(timeline.folder.cluster));
        route.dedup();
        route
    }));
    let cluster = Cluster {
        store,
        listings,
        timelines,
        routes: &routes,
    };
    let mut all = Vec::new();
    for (own, route) in routes.iter().enumerate() {
        let forks = route.iter().map(|folder| cluster.fork_in(*folder, own));
        let forks = forks.filter_map(Result::transpose);
        all.push(forks.collect::<io::Result<Vec<_>>>()?);
    }
    for (timeline, forks) in timelines.iter_mut().zip(all) {
        if let Some(fork) = forks.last().filter(|fork| fork.parent == timeline.id) {
            timeline.id = fork.branch;
        }
        timeline.forks = forks;
    }
    Ok(())
}

struct Cluster<'a> {
    store: &'a Store,
    listings: &'a [Listing],
    timelines: &'a [Timeline],
    /// For each timeline, the folders that it has been written to, oldest first.
    routes: &'a [Vec<Folder>],
}

impl Cluster<'_> {
    /// `None` if timeline `number` does not pass `folder`; else the folder that it goes on in.
    fn after(&self, folder: Folder, number: usize) -> Option<Option<Folder>> {
        let route = &self.routes[number];
        let at = route.iter().position(|it| *it == folder)?;
        Some(route.get(at + 1).copied())
    }

    fn fork_in(&self, folder: Folder, own: usize) -> io::Result<Option<Fork>> {
        let (timeline, way) = (&self.timelines[own], self.after(folder, own).flatten());
        let parts = |other: &usize| {
            let theirs = self.after(folder, *other);
            *other != own && theirs.is_some_and(|theirs| theirs.is_none() || theirs != way)
        };
        let others = (0..self.timelines.len()).filter(parts);
        let others = Vec::from_iter(others.map(|other| &self.timelines[other]));
        let listings = self.listings.iter().filter(|it| it.folder == folder);
        let departures = Vec::from_iter(listings.flat_map(|it| &it.departures));
        if others.is_empty() && departures.is_empty() {
            return Ok(None);
        }
        // A departure stands in for a branch that has no pieces yet, or none in common any more.
        let recorded = |next: u64| {
            let pieces = self.listings.iter().flat_map(Listing::pieces);
            let mut ends = pieces.filter(|it| it.folder == folder).map(Piece::end);
            ends.find(|end| end.index + 1 == next)
        };
        let first_departure = departures.iter().map(|it| it.next).min();
        let mut points = Vec::new();
        for other in &others {
            let shared = timeline.last_shared(self.store, other)?;
            points.push(shared.or_else(|| recorded(first_departure?)));
        }
        let has_timeline = |to: &Folder| self.routes.iter().any(|route| route.contains(to));
        let silent = departures.iter().filter(|it| !has_timeline(&it.to));
        points.extend(silent.map(|departure| recorded(departure.next)));
        let conflict = timeline.conflict.filter(|it| it.pieces[0].folder == folder);
        points.extend(conflict.map(|conflict| Some(conflict.last_shared)));
        let shared = match points.into_iter().min() {
            Some(point) => point,
            None => first_departure.and_then(recorded),
        };
        let pieces = timeline.pieces();
        let is_own = |piece: &&&Piece| {
            shared.is_none_or(|point| piece.last > point.index)
                && others.iter().all(|other| !other.has(piece))
        };
        let first_own = pieces.iter().find(is_own).or(pieces.last());
        let name = first_own.map(|piece| piece.path()).unwrap_or_default();
        Ok(Some(Fork {
            parent: folder.id,
            shared,
            branch: xxh3_128(format!("{folder} {name}").as_bytes()),
            diverged_ms: match shared {
                Some(point) => timeline.next_write_ms(self.store, point)?,
                None => 0,
            },
        }))
    }
}
