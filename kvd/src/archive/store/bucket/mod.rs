//! An archive in an S3-compatible bucket.
//!
//! Only requests that every store accepts are used: uploads carry a `Content-MD5`, their parts are
//! equal, and objects are deleted one by one.

mod client;
mod http;
mod lock;
mod names;
mod secrets;
mod transfer;

use std::io::{self, ErrorKind, Read};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::path::Path;
use object_store::{ObjectStore as _, ObjectStoreExt as _};

use self::client::Client;
use self::transfer::{Download, Upload};
use super::{Fill, Object, Objects};
use crate::config::QUERY_REFUSED;

const DELETES_IN_FLIGHT: usize = 16;

/// The sizes and times of a bucket's requests.
#[derive(Debug, Clone, Copy)]
pub struct BucketLimits {
    /// A request fails when it has made no progress for this long.
    pub stall: Duration,
    /// How fast buffers on the way are first assumed to pass on what they have taken.
    pub drain_bytes_per_second: u64,
    /// The size of a downloaded range, and the least size of an uploaded part.
    pub part_bytes: u64,
    /// The most parts of one upload.
    pub parts_max: u64,
}

impl Default for BucketLimits {
    fn default() -> Self {
        BucketLimits {
            stall: Duration::from_secs(30),
            drain_bytes_per_second: 128 << 10,
            part_bytes: 8 << 20,
            parts_max: 10_000,
        }
    }
}

pub struct Bucket {
    client: Client,
    prefix: String,
    limits: BucketLimits,
    /// The prefix looks like a query, and no archive has been seen there yet.
    is_suspect: AtomicBool,
}

impl Bucket {
    /// `variables` are those of the environment. Sends no request.
    pub fn open(
        name: &str,
        prefix: &str,
        variables: &[(String, String)],
        limits: BucketLimits,
    ) -> io::Result<Self> {
        Ok(Bucket {
            client: Client::new(name, prefix, variables, limits)?,
            prefix: prefix.to_owned(),
            limits,
            is_suspect: AtomicBool::new(prefix.contains('?')),
        })
    }

    /// Refuses a prefix with a query as `Unsupported`, unless it holds an archive: release 0.3.0
    /// took the query for part of a folder's name.
    pub(super) fn check_prefix(&self) -> io::Result<()> {
        if !self.is_suspect.load(Relaxed) {
            return Ok(());
        }
        let folders = self.list_folders().map_err(|error| {
            io::Error::other(format!(
                "the archive's location {QUERY_REFUSED} (cannot check whether an archive already exists \
                 there: {error})"
            ))
        })?;
        if folders.is_empty() {
            let text = format!("the archive's location {QUERY_REFUSED}");
            return Err(io::Error::new(ErrorKind::Unsupported, text));
        }
        self.is_suspect.store(false, Relaxed);
        Ok(())
    }

    fn path(&self, path: &str) -> io::Result<Path> {
        self.check_prefix()?;
        Path::parse(format!("{}/{path}", self.prefix)).map_err(io::Error::other)
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        match self.client.wait(self.client.s3().head(&self.path(path)?)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            found => found.map(|_| true),
        }
    }

    fn list_folders(&self) -> io::Result<Vec<String>> {
        let root = Path::parse(&self.prefix).map_err(io::Error::other)?;
        let listing = self.client.s3().list_with_delimiter(Some(&root));
        let listed = self.client.wait(listing)?;
        let names = listed.common_prefixes.iter().filter_map(Path::filename);
        Ok(names.map(str::to_owned).collect())
    }

    /// Stops at the first object that is still locked, since the later ones are younger.
    async fn delete_in_order(&self, paths: Vec<Path>) -> object_store::Result<()> {
        let delete = async |path: Path| self.client.s3().delete(&path).await;
        let mut outcomes = stream::iter(paths).map(delete).buffered(DELETES_IN_FLIGHT);
        while let Some(outcome) = outcomes.next().await {
            match outcome {
                Ok(()) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) if self.client.is_locked(&error) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

impl Objects for Bucket {
    fn folders(&self) -> io::Result<Vec<String>> {
        self.check_prefix()?;
        self.list_folders()
    }

    fn list(&self, folder: &str, after: &str) -> io::Result<Vec<Object>> {
        let (offset, folder) = (self.path(&format!("{folder}/{after}"))?, self.path(folder)?);
        let listed = match after {
            "" => self.client.s3().list(Some(&folder)),
            _ => self.client.s3().list_with_offset(Some(&folder), &offset),
        };
        let objects = listed.map_ok(|meta| Object {
            name: meta.location.filename().unwrap_or_default().to_owned(),
            bytes: meta.size,
            modified_ms: meta.last_modified.timestamp_millis().max(0) as u64,
        });
        self.client.wait(objects.try_collect())
    }

    fn read(&self, path: &str) -> io::Result<Box<dyn Read + '_>> {
        let download = Download::new(&self.client, self.path(path)?, self.limits);
        Ok(Box::new(download))
    }

    fn write(&self, path: &str, fill: Fill<'_>) -> io::Result<()> {
        self.write_sized(path, 0, fill)
    }

    fn write_sized(&self, path: &str, bytes: u64, fill: Fill<'_>) -> io::Result<()> {
        match Upload::new(&self.client, self.path(path)?, bytes, self.limits).run(fill) {
            // Some stores lock the name. As in a directory, the object that is there stays.
            Err(error) if error.kind() == client::LOCKED && self.exists(path)? => Ok(()),
            written => written,
        }
    }

    fn delete(&self, paths: &[String]) -> io::Result<()> {
        let folder_of = |path: &str| path.rsplit_once('/').map(|(folder, _)| folder.to_owned());
        for same_folder in paths.chunk_by(|a, b| folder_of(a) == folder_of(b)) {
            let paths = same_folder.iter().map(|path| self.path(path));
            let paths = paths.collect::<io::Result<_>>()?;
            self.client.wait(self.delete_in_order(paths))?;
        }
        Ok(())
    }
}
