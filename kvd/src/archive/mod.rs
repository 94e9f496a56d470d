//! The continuous archive: base snapshots and the committed log, in a directory or a bucket.
//!
//! This module has the format, which docs/internals/archive-format.md describes, and finds the pieces
//! for a moment. `node::upkeep::archive` writes an archive, and `offline::archive` replays one.

mod moment;
pub(crate) mod piece;
mod plan;
pub(crate) mod shard_name;
mod store;
#[cfg(test)]
mod tests;
mod timeline;

use std::io;

pub use self::moment::{Moment, Point, Target};
pub use self::plan::Plan;
pub(crate) use self::store::Store;
pub use self::store::{Bucket, BucketLimits, Objects, check_location};
pub use self::timeline::{Hole, Range, Timeline};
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
    pub(crate) store: Store,
    /// The one that ends last comes last.
    pub timelines: Vec<Timeline>,
}

impl Archive {
    /// Lists the timelines whose cluster id begins with `timeline`. There is at least one.
    pub fn open(location: &Location, timeline: &str) -> Result<Self, Error> {
        let store = Store::open(location, 0)?;
        let wanted = timeline.trim().to_ascii_lowercase();
        let mut timelines = Vec::new();
        for name in store.folders()? {
            if let Some(cluster) = piece::cluster_of(&name).filter(|_| name.starts_with(&wanted)) {
                timelines.push(Timeline {
                    shard: shard_name::read(&store, cluster)?,
                    ..Timeline::list(&store, cluster)?
                });
            }
        }
        timelines.retain(|timeline| timeline.end().is_some());
        timelines.sort_by_key(|timeline| timeline.end().map(|end| end.time_ms));
        if timelines.is_empty() {
            return Err(Error::Unreachable(match wanted.is_empty() {
                true => format!("{location} holds no archive; give the value of --archive"),
                false => format!("{location} has no timeline {}", wanted.escape_debug()),
            }));
        }
        Ok(Archive { store, timelines })
    }

    /// Keeps only the timelines of this shard. There is at least one.
    pub fn of_shard(mut self, name: &str) -> Result<Self, Error> {
        let all = self.describe_timelines();
        (self.timelines).retain(|timeline| timeline.shard.as_deref() == Some(name));
        match self.timelines.is_empty() {
            true => Err(Error::Unreachable(format!(
                "no timeline is of a shard named {}; the archive has {all}",
                name.escape_debug()
            ))),
            false => Ok(self),
        }
    }

    fn describe_timelines(&self) -> String {
        Vec::from_iter(self.timelines.iter().map(Timeline::to_string)).join("; ")
    }
}
