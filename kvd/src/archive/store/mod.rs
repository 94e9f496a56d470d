//! Where an archive's objects are kept. All calls block.

mod bucket;
mod directory;

use std::io::{self, ErrorKind, Read, Write};
use std::time::Duration;

pub use self::bucket::{Bucket, BucketLimits};
use self::directory::Directory;
use crate::config::{ArchiveLocation as Location, NodeConfig};

/// How long a start waits for a store to say whether it has an archive.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// An entry of a listing.
pub struct Object {
    /// Without its folder.
    pub name: String,
    pub bytes: u64,
    /// By the store's own clock.
    pub modified_ms: u64,
}

pub(crate) type Fill<'a> = &'a mut dyn FnMut(&mut dyn Write) -> io::Result<()>;

/// Paths are relative to the archive, with `/` between their parts.
pub trait Objects: Send + Sync {
    /// The folders at the top.
    fn folders(&self) -> io::Result<Vec<String>>;
    /// The objects of a folder whose names sort after `after`, in any order.
    fn list(&self, folder: &str, after: &str) -> io::Result<Vec<Object>>;
    fn read(&self, path: &str) -> io::Result<Box<dyn Read + '_>>;
    /// The object appears whole and durable, or not at all.
    fn write(&self, path: &str, fill: Fill<'_>) -> io::Result<()>;
    /// As [`write`](Self::write), for an object of up to about `bytes`. Without that figure a
    /// bucket takes at most 78 GiB.
    fn write_sized(&self, path: &str, _bytes: u64, fill: Fill<'_>) -> io::Result<()> {
        self.write(path, fill)
    }
    /// A missing object is no error. Nor is one that the store still keeps locked: it stays, and so
    /// may those after it in its folder.
    fn delete(&self, paths: &[String]) -> io::Result<()>;
}

pub(crate) struct Store(Box<dyn Objects>);

impl Store {
    /// Does not touch the archive. Writes to a directory leave `reserve` bytes of its disk free.
    pub(crate) fn open(location: &Location, reserve: u64) -> io::Result<Self> {
        Ok(Store(match location {
            Location::Directory(root) => Box::new(Directory {
                root: root.clone(),
                reserve,
            }),
            Location::Bucket { name, prefix } => Box::new(Bucket::open(
                name,
                prefix,
                &variables(),
                BucketLimits::default(),
            )?),
        }))
    }
}

impl std::ops::Deref for Store {
    type Target = dyn Objects;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

/// Refuses a node's location that has a query, unless an archive exists there. Any other location
/// costs no request.
///
/// If the store cannot tell, only a new node is refused, so that an outage of the store keeps no
/// member from restarting. Its archiver asks again before it writes.
pub fn check_location(config: &NodeConfig, is_new_node: bool) -> io::Result<()> {
    let location = config
        .values
        .archive_settings
        .as_ref()
        .map(|it| &it.location);
    let Some(Location::Bucket { name, prefix }) = location else {
        return Ok(());
    };
    if !prefix.contains('?') {
        return Ok(());
    }
    let limits = BucketLimits {
        stall: CHECK_TIMEOUT,
        ..BucketLimits::default()
    };
    let bucket = Bucket::open(name, prefix, &variables(), limits);
    match bucket.and_then(|bucket| bucket.check_prefix()) {
        Err(error) if error.kind() != ErrorKind::Unsupported && !is_new_node => Ok(()),
        checked => checked,
    }
}

fn variables() -> Vec<(String, String)> {
    let all = std::env::vars_os();
    all.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}
