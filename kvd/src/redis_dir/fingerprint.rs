//! Hashes of a file, or of a folder with its files. They guard against accidents, not forgery.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use xxhash_rust::xxh3::Xxh3;

use crate::env::NotingProgress;

const BUFFER_BYTES: usize = 256 << 10;

/// The files that hold the contents of one of Redis's names.
pub(super) struct Parts {
    /// The file itself, or the files of the folder in the order of their names.
    paths: Vec<PathBuf>,
    is_folder: bool,
}

impl Parts {
    /// `None` if the path is absent, or a folder without files.
    pub(super) fn of(path: &Path) -> io::Result<Option<Self>> {
        let is_folder = match fs::metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            metadata => metadata?.is_dir(),
        };
        let mut paths = Vec::new();
        if is_folder {
            for entry in fs::read_dir(path)? {
                paths.push(entry?.path());
            }
            paths.sort();
        } else {
            paths.push(path.to_owned());
        }
        // Reading a pipe or a device might never end.
        paths.retain(|path| path.is_file());
        Ok((!paths.is_empty()).then_some(Parts { paths, is_folder }))
    }

    /// Changes with every write, but also with a copy, a rename or a new owner.
    pub(super) fn metadata_hash(&self) -> io::Result<u128> {
        let mut hasher = Xxh3::new();
        for path in &self.paths {
            let metadata = fs::metadata(path)?;
            self.hash_name(path, &mut hasher);
            for number in [metadata.ino(), metadata.len()] {
                hasher.update(&number.to_le_bytes());
            }
            for time in [
                metadata.mtime(),
                metadata.mtime_nsec(),
                metadata.ctime(),
                metadata.ctime_nsec(),
            ] {
                hasher.update(&time.to_le_bytes());
            }
        }
        Ok(hasher.digest128())
    }

    /// Changes when a file is written or another takes its place. It survives a rename, a link, and
    /// a new owner or mode.
    pub(super) fn placement_hash(&self) -> io::Result<u64> {
        let mut hasher = Xxh3::new();
        for path in &self.paths {
            let metadata = fs::metadata(path)?;
            hasher.update(&metadata.ino().to_le_bytes());
            for time in [metadata.mtime(), metadata.mtime_nsec()] {
                hasher.update(&time.to_le_bytes());
            }
        }
        Ok(hasher.digest())
    }

    /// Reads all files.
    pub(super) fn contents_hash(&self) -> io::Result<u128> {
        let mut hasher = Xxh3::new();
        let mut buffer = vec![0; BUFFER_BYTES];
        for path in &self.paths {
            self.hash_name(path, &mut hasher);
            let mut file = NotingProgress(File::open(path)?);
            loop {
                match file.read(&mut buffer) {
                    Ok(0) => break,
                    Ok(count) => hasher.update(&buffer[..count]),
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(hasher.digest128())
    }

    /// The names in a folder are part of its contents. A single file keeps its hash when it is renamed.
    fn hash_name(&self, path: &Path, hasher: &mut Xxh3) {
        if self.is_folder {
            hasher.update(path.file_name().unwrap_or_default().as_bytes());
            hasher.update(&[0]);
        }
    }
}

/// Tells a file from every copy of it; `None` on a file system without birth times.
pub(super) fn birth_hash(path: &Path) -> Option<u64> {
    let metadata = fs::metadata(path).ok()?;
    let born = metadata.created().ok()?.duration_since(UNIX_EPOCH).ok()?;
    let mut hasher = Xxh3::new();
    hasher.update(&metadata.ino().to_le_bytes());
    hasher.update(&born.as_nanos().to_le_bytes());
    Some(hasher.digest())
}
