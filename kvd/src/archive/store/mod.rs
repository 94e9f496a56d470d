//! Where an archive's objects are kept. All calls block.

mod bucket;
mod directory;

use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::{fmt, str};

use self::bucket::Bucket;
use self::directory::Directory;

/// The value of `--archive`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    Directory(PathBuf),
    Bucket { name: String, prefix: String },
}

impl str::FromStr for Location {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_mistyped = text.to_ascii_lowercase().starts_with("s3:");
        let bare = if is_mistyped { "" } else { "file" };
        let (scheme, rest) = text.split_once("://").unwrap_or((bare, text));
        match &*scheme.to_ascii_lowercase() {
            "file" if !rest.is_empty() => Ok(Location::Directory(rest.into())),
            "s3" => {
                let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
                if name.is_empty() || !name.chars().all(is_plain) {
                    return Err("needs a bucket's name after s3://; the server and the \
                                credentials come from the AWS_* variables"
                        .to_owned());
                }
                let prefix = object_store::path::Path::parse(prefix);
                Ok(Location::Bucket {
                    name: name.to_owned(),
                    prefix: prefix.map_err(|error| error.to_string())?.to_string(),
                })
            }
            _ => Err("must be a directory or s3://BUCKET/PREFIX; \
                      AWS_ENDPOINT_URL names a server other than Amazon's"
                .to_owned()),
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Directory(path) => path.display().fmt(f),
            Location::Bucket { name, prefix } if prefix.is_empty() => write!(f, "s3://{name}"),
            Location::Bucket { name, prefix } => write!(f, "s3://{name}/{prefix}"),
        }
    }
}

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
