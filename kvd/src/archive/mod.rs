//! The continuous archive: base snapshots and the committed log, in a directory or a bucket.
//!
//! This module has the format, which docs/internals/archive-format.md describes, and finds the pieces
//! for a moment. `node::upkeep::archive` writes an archive, and `offline::archive` replays one.

mod claim;
mod conflict;
mod folder;
mod fork;
mod histories;
mod lineage;
mod moment;
pub(crate) mod piece;
mod plan;
pub(crate) mod shard_name;
mod source;
mod store;
mod tenure;
#[cfg(test)]
mod tests;
mod timeline;
mod trace;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

pub(crate) use self::claim::{Claim, Judge};
pub use self::conflict::Conflict;
pub(crate) use self::folder::{Folder, Listing};
pub use self::fork::Fork;
pub use self::histories::History;
pub use self::lineage::{Lineage, RunningSet, Selection};
pub use self::moment::{Moment, Point, Reach, Target};
pub use self::plan::Plan;
pub(crate) use self::source::{PIECE_BYTES, Source};
pub(crate) use self::store::Store;
pub use self::store::{Bucket, BucketLimits, Objects, check_location};
pub use self::timeline::{Hole, Range, Timeline};
pub(crate) use self::trace::InnerHashes;
pub use crate::config::ArchiveLocation as Location;

/// Why a moment cannot be read from an archive.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The directory or the bucket failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The archive does not hold the moment, or holds it more than once.
    #[error("{0}")]
    Unreachable(String),
}

/// An archive that is open for reading.
pub struct Archive {
    pub(crate) store: Arc<Store>,
    /// The one that ends last comes last.
    pub timelines: Vec<Timeline>,
    is_chosen: bool,
}

impl Archive {
    /// Lists the timelines whose id begins with one of `prefixes`, and the branches of those. Commas
    /// separate the prefixes, and each must match.
    pub fn open(location: &Location, prefixes: &str) -> Result<Self, Error> {
        let store = Store::open(location, 0)?;
        let prefixes = prefixes.to_ascii_lowercase();
        let mut wanted: Vec<_> = prefixes.split(',').map(str::trim).collect();
        if wanted.iter().any(|prefix| !prefix.is_empty()) {
            wanted.retain(|prefix| !prefix.is_empty());
        }
        let folders = Folder::all(&store)?;
        let is_among = |prefix: &str, folders: &[Folder]| {
            let mut ids = folders.iter().flat_map(|it| [it.id, it.cluster]);
            ids.any(|id| fork::has_prefix(id, prefix))
        };
        // The id of a branch may be in no folder's name.
        let is_in_names = wanted.iter().all(|prefix| is_among(prefix, &folders));
        let mut timelines = Vec::new();
        for cluster in folders.chunk_by(|a, b| a.cluster == b.cluster) {
            if !is_in_names || wanted.iter().any(|prefix| is_among(prefix, cluster)) {
                timelines.extend(read_cluster(&store, cluster)?);
            }
        }
        let mut is_chosen = true;
        for prefix in &wanted {
            let named = timelines
                .iter()
                .filter(|it| it.forks_named_by(prefix).is_some());
            let clusters: BTreeSet<_> = named.map(|it| it.folder.cluster).collect();
            if clusters.is_empty() {
                return Err(Error::Unreachable(match prefix.is_empty() {
                    true => format!("{location} holds no archive; give the value of --archive"),
                    false => format!("{location} has no timeline {}", prefix.escape_debug()),
                }));
            }
            is_chosen &= !prefix.is_empty() && clusters.len() == 1;
        }
        timelines.retain_mut(|timeline| {
            let decided = wanted
                .iter()
                .filter_map(|it| timeline.forks_named_by(it))
                .max();
            timeline.undecided = decided.and_then(|count| timeline.forks.get(count).copied());
            decided.is_some()
        });
        timelines.sort_by_key(|timeline| timeline.end().map(|end| end.time_ms));
        Ok(Archive {
            store: Arc::new(store),
            timelines,
            is_chosen,
        })
    }

    /// Whether the user has named each of its clusters.
    pub fn is_chosen(&self) -> bool {
        self.is_chosen
    }

    /// The same archive with only these timelines.
    #[must_use]
    pub fn only(&self, ids: &BTreeSet<u128>) -> Self {
        let timelines = self.timelines.iter().filter(|it| ids.contains(&it.id));
        Archive {
            store: self.store.clone(),
            timelines: timelines.cloned().collect(),
            is_chosen: self.is_chosen,
        }
    }

    /// Keeps only the timelines of this shard. There is at least one.
    pub fn of_shard(mut self, name: &str) -> Result<Self, Error> {
        let all = self.describe_timelines();
        (self.timelines).retain(|timeline| timeline.shard.as_deref() == Some(name));
        match self.timelines.is_empty() {
            true => Err(Error::Unreachable(format!(
                "no timeline belongs to a shard named {}; the archive has {all}",
                name.escape_debug()
            ))),
            false => Ok(self),
        }
    }

    /// Whether the timelines belong to more than one shard.
    pub fn has_several_shards(&self) -> bool {
        let mut names = self.timelines.iter().filter_map(|it| it.shard.as_ref());
        (names.next()).is_some_and(|first| names.any(|it| it != first))
    }

    /// The timelines of each cluster, by its id.
    pub fn into_clusters(self) -> BTreeMap<u128, Archive> {
        let mut clusters = BTreeMap::new();
        for timeline in self.timelines {
            let empty = || Archive {
                store: self.store.clone(),
                timelines: Vec::new(),
                is_chosen: self.is_chosen,
            };
            let cluster = clusters.entry(timeline.folder.cluster);
            cluster.or_insert_with(empty).timelines.push(timeline);
        }
        clusters
    }

    fn describe_timelines(&self) -> String {
        Vec::from_iter(self.timelines.iter().map(Timeline::to_string)).join("; ")
    }
}

fn read_cluster(store: &Store, folders: &[Folder]) -> io::Result<Vec<Timeline>> {
    let listings = folders.iter().map(|folder| Listing::read(store, *folder));
    let listings = listings.collect::<io::Result<Vec<_>>>()?;
    let mut timelines = trace::timelines(store, &listings, &InnerHashes::default())?;
    for timeline in &mut timelines {
        timeline.conflict = timeline.find_conflict(store)?;
        let parents = trace::ancestry(&listings, timeline.folder).into_iter();
        let folders = std::iter::once(timeline.folder).chain(parents.map(|it| it.from));
        let mut names = folders.filter_map(|folder| shard_name::read(store, folder).transpose());
        timeline.shard = names.next().transpose()?;
    }
    fork::find_forks(store, &listings, &mut timelines)?;
    Ok(timelines)
}
