//! Where an archive's objects are kept. All calls block.

mod bucket;
mod directory;

use std::io::{self, Read, Write};

use self::bucket::Bucket;
use self::directory::Directory;
use crate::config::ArchiveLocation as Location;

/// An entry of a listing.
pub(crate) struct Object {
    /// Without its folder.
    pub(crate) name: String,
    pub(crate) bytes: u64,
    /// By the store's own clock.
    pub(crate) modified_ms: u64,
}

pub(crate) type Fill<'a> = &'a mut dyn FnMut(&mut dyn Write) -> io::Result<()>;

/// Paths are relative to the archive, with `/` between their parts.
pub(crate) trait Objects: Send + Sync {
    /// The folders at the top.
    fn folders(&self) -> io::Result<Vec<String>>;
    /// The objects of a folder whose names sort after `after`, in any order.
    fn list(&self, folder: &str, after: &str) -> io::Result<Vec<Object>>;
    fn exists(&self, path: &str) -> io::Result<bool>;
    fn read(&self, path: &str) -> io::Result<Box<dyn Read + '_>>;
    /// The object appears whole and durable, or not at all.
    fn write(&self, path: &str, fill: Fill<'_>) -> io::Result<()>;
    /// A missing object is no error.
    fn delete(&self, paths: &[String]) -> io::Result<()>;
}

pub(crate) struct Store(Box<dyn Objects>);

impl Store {
    /// Does no I/O. Writes to a directory leave `reserve` bytes of its disk free.
    pub(crate) fn open(location: &Location, reserve: u64) -> io::Result<Self> {
        Ok(Store(match location {
            Location::Directory(root) => Box::new(Directory {
                root: root.clone(),
                reserve,
            }),
            Location::Bucket { name, prefix } => Box::new(Bucket::open(name, prefix)?),
        }))
    }
}

impl std::ops::Deref for Store {
    type Target = dyn Objects;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}
