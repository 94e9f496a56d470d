//! The folder that one history writes to, and its listing.

use std::{fmt, io};

use super::Store;
use super::piece::{Kind, Piece};

/// A cluster's first folder has the cluster's id, and each later one a random id.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Folder {
    pub(crate) cluster: u128,
    pub(crate) id: u128,
}

impl fmt::Display for Folder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.cluster)?;
        if self.id != self.cluster {
            write!(f, "-{:032x}", self.id)?;
        }
        Ok(())
    }
}

impl Folder {
    pub(crate) fn first_of(cluster: u128) -> Self {
        Folder {
            cluster,
            id: cluster,
        }
    }

    /// The folders of all clusters, in order.
    pub(super) fn all(store: &Store) -> io::Result<Vec<Self>> {
        let names = store.folders()?;
        let mut folders = Vec::from_iter(names.iter().filter_map(|name| Self::parse(name)));
        folders.sort();
        Ok(folders)
    }

    fn parse(name: &str) -> Option<Self> {
        let (cluster, id) = name.split_once('-').unwrap_or((name, name));
        let folder = Folder {
            cluster: u128::from_str_radix(cluster, 16).ok()?,
            id: u128::from_str_radix(id, 16).ok()?,
        };
        (folder.to_string() == name).then_some(folder)
    }
}

/// The record that a history has left a folder for a new one. Nobody writes to the old one again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Departure {
    pub(crate) from: Folder,
    pub(crate) to: Folder,
    /// The entries before this one are in the old folder; 0 if none is known to be.
    pub(crate) next: u64,
}

impl Departure {
    /// It sorts after every piece, so the listing of the log's tail finds it too.
    fn name(&self) -> String {
        format!("fork-{:020}-{:032x}", self.next, self.to.id)
    }

    fn parse(from: Folder, name: &str) -> Option<Self> {
        let (next, id) = name.strip_prefix("fork-")?.split_once('-')?;
        let departure = Departure {
            from,
            to: Folder {
                id: u128::from_str_radix(id, 16).ok()?,
                ..from
            },
            next: next.parse().ok()?,
        };
        (departure.name() == name).then_some(departure)
    }

    pub(crate) fn write(&self, store: &Store) -> io::Result<()> {
        let path = format!("{}/{}", Kind::Log.path_in(self.from), self.name());
        store.write(&path, &mut |_| Ok(()))
    }
}

/// The objects of one folder. Each list of pieces is in order.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    pub(crate) folder: Folder,
    pub(crate) bases: Vec<Piece>,
    pub(crate) logs: Vec<Piece>,
    pub(crate) gaps: Vec<Piece>,
    pub(crate) departures: Vec<Departure>,
}

impl Listing {
    pub(crate) fn read(store: &Store, folder: Folder) -> io::Result<Self> {
        let pieces = |kind: Kind| {
            let objects = store.list(&kind.path_in(folder), "")?;
            io::Result::Ok(Piece::among(&objects, folder, kind))
        };
        Ok(Listing {
            bases: pieces(Kind::Base)?,
            gaps: pieces(Kind::Gap)?,
            ..Self::read_tail(store, folder, 0)?
        })
    }

    /// Only the departures, and the log pieces that begin at entry `from` or later.
    pub(crate) fn read_tail(store: &Store, folder: Folder, from: u64) -> io::Result<Self> {
        let after = match from {
            0 => String::new(),
            _ => format!("{from:020}"),
        };
        let objects = store.list(&Kind::Log.path_in(folder), &after)?;
        let names = objects.iter().map(|object| &object.name);
        let mut departures =
            Vec::from_iter(names.filter_map(|name| Departure::parse(folder, name)));
        departures.sort_by_key(|departure| departure.to);
        Ok(Listing {
            folder,
            logs: Piece::among(&objects, folder, Kind::Log),
            departures,
            ..Listing::default()
        })
    }

    pub(crate) fn of_cluster(store: &Store, cluster: u128) -> io::Result<Vec<Self>> {
        let folders = Folder::all(store)?.into_iter();
        folders
            .filter(|folder| folder.cluster == cluster)
            .map(|folder| Self::read(store, folder))
            .collect()
    }

    pub(super) fn pieces(&self) -> impl Iterator<Item = &Piece> {
        self.bases.iter().chain(&self.logs)
    }

    /// The piece after which a writer goes on.
    pub(crate) fn end(&self) -> Option<Piece> {
        let log = self.logs.iter().max_by_key(|log| log.last);
        log.or(self.bases.last()).copied()
    }
}

/// Sorts by the last entry, from the newest down. Of pieces that end alike, the longest log is first.
pub(super) fn newest_first<'a>(pieces: impl Iterator<Item = &'a Piece>) -> Vec<&'a Piece> {
    let mut pieces = Vec::from_iter(pieces);
    pieces.sort_by_key(|piece| {
        let is_base = piece.kind == Kind::Base;
        (std::cmp::Reverse(piece.last), is_base, piece.first)
    });
    pieces
}
