//! Notices that the data directory was removed, moved or replaced. Open files outlive their names, so
//! the node would go on acknowledging writes that no restart can find.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::data_dir::DataDir;

/// The parts of the data directory that must stay in place.
pub(in crate::node) struct Landmarks {
    identity: PathBuf,
    log: PathBuf,
    /// The log's folder at the start. While it is open, no copy can get its inode.
    opened_log: File,
    /// Folders that had files at the start, and the extension of those that count.
    filled: Vec<(PathBuf, Option<&'static str>)>,
    /// Odd while a check runs.
    checks: AtomicU64,
}

impl Landmarks {
    pub(in crate::node) fn of(dir: &DataDir) -> io::Result<Self> {
        let chunks = dir.log().join(crate::raft::log::CHUNKS);
        let mut filled = vec![(chunks, Some("wal")), (dir.engine(), None)];
        filled.retain(|(folder, extension)| has_file(folder, *extension).unwrap_or(false));
        Ok(Landmarks {
            identity: dir.path().join("NODE"),
            log: dir.log(),
            opened_log: File::open(dir.log())?,
            filled,
            checks: AtomicU64::new(0),
        })
    }

    /// A number that stays the same for as long as one check runs.
    pub(super) fn running_check(&self) -> Option<u64> {
        Some(self.checks.load(Relaxed)).filter(|count| !count.is_multiple_of(2))
    }

    /// A path that no longer leads to this node's files. It waits for the disk.
    pub(super) fn missing(&self) -> Option<PathBuf> {
        self.checks.fetch_add(1, Relaxed);
        let mut found = vec![
            (&self.log, self.has_same_log()),
            (&self.identity, fs::metadata(&self.identity).map(|_| true)),
        ];
        for (folder, extension) in &self.filled {
            found.push((folder, has_file(folder, *extension)));
        }
        self.checks.fetch_add(1, Relaxed);
        let missing = found.into_iter().find(|(_, is_there)| match is_there {
            Ok(is_there) => !is_there,
            // Other errors, such as a lack of descriptors, say nothing about the files.
            Err(error) => matches!(
                error.kind(),
                ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::StaleNetworkFileHandle
            ),
        });
        missing.map(|(path, _)| path.clone())
    }

    fn has_same_log(&self) -> io::Result<bool> {
        let (named, opened) = (fs::metadata(&self.log)?, self.opened_log.metadata()?);
        Ok((named.dev(), named.ino()) == (opened.dev(), opened.ino()))
    }
}

fn has_file(folder: &Path, extension: Option<&str>) -> io::Result<bool> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if extension.is_none_or(|wanted| path.extension().is_some_and(|it| it == wanted)) {
            return Ok(true);
        }
    }
    Ok(false)
}
