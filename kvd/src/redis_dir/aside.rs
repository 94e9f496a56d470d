//! A folder for files that are in the way, and that kvd must not delete.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use crate::fs::sync_dir;

/// A number follows.
pub(super) const PREFIX: &str = "redis-files-";

/// A new folder in the data directory. It is made when the first file needs it.
pub(super) struct AsideFolder<'a> {
    directory: &'a Path,
    path: Option<PathBuf>,
}

impl<'a> AsideFolder<'a> {
    pub(super) fn new(directory: &'a Path) -> Self {
        AsideFolder {
            directory,
            path: None,
        }
    }

    /// Durably moves this file or folder of the data directory.
    pub(super) fn take(&mut self, name: &Path) -> io::Result<()> {
        self.add(name, |from, to| fs::rename(from, to))
    }

    /// Durably keeps a file that is about to be replaced.
    pub(super) fn keep(&mut self, name: &Path) -> io::Result<()> {
        self.add(name, link_or_move)
    }

    fn add(&mut self, name: &Path, how: fn(&Path, &Path) -> io::Result<()>) -> io::Result<()> {
        let folder = match self.path.clone() {
            Some(folder) => folder,
            None => self.create()?,
        };
        let path = self.directory.join(name);
        if let Err(error) = how(&path, &folder.join(name)) {
            // This fails unless the folder is empty.
            let _ = fs::remove_dir(&folder);
            let message = format!("cannot move {} aside: {error}", path.display());
            return Err(io::Error::new(error.kind(), message));
        }
        tracing::info!(file = %path.display(), to = %folder.display(), "moved Redis's file aside");
        sync_dir(self.path.insert(folder))?;
        sync_dir(self.directory)
    }

    /// An existing folder is never used again, so no move can replace a file.
    fn create(&self) -> io::Result<PathBuf> {
        let mut number = 1_u64;
        loop {
            let folder = self.directory.join(format!("{PREFIX}{number}"));
            match DirBuilder::new().mode(0o700).create(&folder) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
                created => {
                    created?;
                    sync_dir(self.directory)?;
                    return Ok(folder);
                }
            }
        }
    }
}

/// Gives a file that is about to be replaced a new name, which must be free. It also keeps the old one
/// where the file system allows, so that a kill cannot leave Redis without a file.
pub(super) fn link_or_move(from: &Path, to: &Path) -> io::Result<()> {
    fs::hard_link(from, to).or_else(|_| fs::rename(from, to))
}
