//! One node's files in a backup directory.
//!
//! A backup is named `kvd-TIME-NODE-INDEX.snap`, and the names are the only record of earlier
//! backups. They hold the node's random id rather than its name, so that neither another cluster
//! nor a wiped node can delete these files as its own.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use x509_cert::der::DateTime;

use crate::env::note_progress;
use crate::fs::sync_dir;
use crate::raft::snapshot::spool::Spool;
use crate::raft::{NodeId, snapshot};

/// A complete backup. The order is by log index first, which a wrong clock cannot disturb.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BackupFile {
    pub(super) index: u64,
    pub(super) time_ms: u64,
    pub(super) bytes: u64,
    pub(super) path: PathBuf,
}

impl BackupFile {
    /// Whether it has no keys. Only a small file is read to find out.
    pub(super) fn is_empty(&self) -> bool {
        const EMPTY_BYTES_MAX: u64 = 16 << 20;
        self.bytes <= EMPTY_BYTES_MAX
            && snapshot::describe(&self.path).is_ok_and(|(_, _, keys, _)| keys == 0)
    }
}

pub(super) struct BackupDir {
    pub(super) path: PathBuf,
    pub(super) node: NodeId,
}

impl BackupDir {
    /// This node's backups, oldest first.
    pub(super) fn list(&self) -> io::Result<Vec<BackupFile>> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            note_progress();
            if let Some((time_ms, index)) =
                entry.file_name().to_str().and_then(|name| self.parse(name))
                && let Ok(metadata) = entry.metadata()
                && metadata.is_file()
            {
                files.push(BackupFile {
                    index,
                    time_ms,
                    bytes: metadata.len(),
                    path: entry.path(),
                });
            }
        }
        files.sort();
        Ok(files)
    }

    /// Stores a snapshot. It gets its final name only once it is synced and verified.
    pub(super) fn add(&self, spool: Spool, index: u64, time_ms: u64) -> io::Result<BackupFile> {
        if !self.path.exists() {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&self.path)?;
            sync_dir(&self.path.join(".."))?;
        }
        let name = self
            .name(time_ms, index)
            .ok_or_else(|| io::Error::other("the system clock is out of range"))?;
        // The name is fixed, so this replaces what a crash left.
        let partial = self.path.join(format!(".kvd-{:016x}.part", self.node));
        let partial = snapshot::relocate(spool, partial)?;
        snapshot::verify(&partial.path)?;
        let path = self.path.join(name);
        fs::rename(&partial.path, &path)?;
        sync_dir(&self.path)?;
        Ok(BackupFile {
            index,
            time_ms,
            bytes: partial.bytes,
            path,
        })
    }

    /// Deletes the oldest backups until `keep` are left, including `newest`.
    pub(super) fn prune(&self, newest: &BackupFile, keep: usize) -> io::Result<()> {
        let older = self
            .list()?
            .into_iter()
            .filter(|file| file.path != newest.path);
        // No gradual truncation: another program may still be uploading the file.
        older
            .rev()
            .skip(keep.saturating_sub(1))
            .try_for_each(|file| fs::remove_file(file.path).map(|()| note_progress()))
    }

    fn name(&self, time_ms: u64, index: u64) -> Option<String> {
        let time = DateTime::from_unix_duration(Duration::from_millis(time_ms)).ok()?;
        let time = time.to_string().replace(['-', ':', 'Z'], "");
        Some(format!(
            "kvd-{time}.{:03}Z-{:016x}-{index}.snap",
            time_ms % 1000,
            self.node
        ))
    }

    /// The time and index in a name, if [`Self::name`] produces exactly that name from them.
    fn parse(&self, name: &str) -> Option<(u64, u64)> {
        let stem = name.strip_prefix("kvd-")?.strip_suffix(".snap")?;
        let index = stem.rsplit_once('-')?.1.parse().ok()?;
        let year = stem.get(..4)?.parse().ok()?;
        let [month, day, hour, minute, second] =
            [4, 6, 9, 11, 13].map(|at| stem.get(at..at + 2)?.parse().ok());
        let time = DateTime::new(year, month?, day?, hour?, minute?, second?).ok()?;
        let time_ms =
            time.unix_duration().as_secs() * 1000 + stem.get(16..19)?.parse::<u64>().ok()?;
        (self.name(time_ms, index)? == name).then_some((time_ms, index))
    }
}
