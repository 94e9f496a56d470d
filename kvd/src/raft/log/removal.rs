//! Background deletion of purged chunks: each is unlinked, then truncated in steps.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use kvd_core::lock::Locked as _;

use crate::env::disk_share;
use crate::fs::sync_dir;
use crate::raft::slow_delete::{DeletedSpace, shrink};

/// The pause after each step, which leaves the disk to other I/O.
const PAUSE: Duration = Duration::from_millis(20);

/// A file to remove. It is kept open, so that it can be truncated gradually after the unlink.
pub(super) struct PurgedFile {
    pub(super) path: PathBuf,
    pub(super) file: Arc<File>,
    pub(super) space: DeletedSpace,
}

/// The queue of files to remove; cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Removals(Arc<Shared>);

#[derive(Default)]
struct Shared {
    table: Mutex<Table>,
    changed: Condvar,
}

#[derive(Default)]
struct Table {
    files: VecDeque<PurgedFile>,
    /// The remover has stopped.
    ended: bool,
}

/// The thread that removes purged files. Dropping it waits until the queue is empty.
pub(super) struct Remover {
    removals: Removals,
    thread: Option<JoinHandle<()>>,
}

impl Removals {
    /// Queues `files` for removal in this order. Files added after the remover has stopped stay
    /// until the log is reopened.
    pub(super) fn add(&self, files: Vec<PurgedFile>) {
        let mut table = self.0.table.locked();
        if !table.ended {
            table.files.extend(files);
            self.0.changed.notify_all();
        }
    }

    /// Blocks until work is queued; returns nothing when no more will come.
    fn next(&self) -> Vec<PurgedFile> {
        let idle = |table: &mut Table| table.files.is_empty() && !table.ended;
        let waited = self.0.changed.wait_while(self.0.table.locked(), idle);
        let mut table = waited.expect("no panic while held");
        table.files.drain(..).collect()
    }

    fn end(&self) {
        self.0.table.locked().ended = true;
        self.0.changed.notify_all();
    }

    /// Pauses to leave the disk free for other I/O, unless the node stops, writes wait, or the next
    /// purge has come.
    fn pause(&self) {
        if disk_share::is_stalled() {
            return;
        }
        let goes_on = |table: &mut Table| !table.ended && table.files.is_empty();
        let waited = self
            .0
            .changed
            .wait_timeout_while(self.0.table.locked(), PAUSE, goes_on);
        drop(waited.expect("no panic while held"));
    }

    fn run(&self) {
        loop {
            let files = self.next();
            if files.is_empty() {
                return;
            }
            if let Err(error) = self.remove(files) {
                // Stop here, because a gap in the files would look like corruption.
                tracing::warn!(%error, "cannot delete purged log chunks until the next start");
                self.end();
                return;
            }
        }
    }

    fn remove(&self, files: Vec<PurgedFile>) -> io::Result<()> {
        for PurgedFile { path, .. } in &files {
            fs::remove_file(path)?;
            path.parent().map_or(Ok(()), sync_dir)?;
        }
        for PurgedFile { file, space, .. } in files {
            // A file with another hard link is still in use as a copy.
            if file.metadata()?.nlink() == 0 {
                shrink(&file, || self.pause())?;
            }
            drop(space);
        }
        Ok(())
    }
}

impl Remover {
    pub(super) fn start() -> io::Result<Self> {
        let removals = Removals::default();
        let worker = removals.clone();
        #[expect(
            clippy::disallowed_methods,
            reason = "the simulation does not use log files"
        )]
        let thread = std::thread::Builder::new()
            .name("kvd-log-remove".to_owned())
            .spawn(move || worker.run())?;
        Ok(Remover {
            removals,
            thread: Some(thread),
        })
    }

    pub(super) fn removals(&self) -> &Removals {
        &self.removals
    }
}

impl Drop for Remover {
    fn drop(&mut self) {
        self.removals.end();
        if let Some(thread) = self.thread.take() {
            // The thread has already logged any failure.
            drop(thread.join());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn purged(dir: &tempfile::TempDir, name: &str, bytes: u64) -> PurgedFile {
        let path = dir.path().join(name);
        let file = File::create(&path).unwrap();
        file.set_len(bytes).unwrap();
        PurgedFile {
            path,
            file: Arc::new(file),
            space: DeletedSpace::new(bytes),
        }
    }

    #[test]
    fn drop_waits_until_purged_files_are_unlinked_and_truncated() {
        let dir = tempfile::tempdir().unwrap();
        let files = [("a", 0), ("b", 10 * MIB + 1), ("c", 50 * MIB)];
        let files = files.map(|(name, bytes)| purged(&dir, name, bytes));
        let contents = files.each_ref().map(|purged| purged.file.clone());
        let remover = Remover::start().unwrap();
        remover.removals().add(files.into());
        let late = remover.removals().clone();
        drop(remover);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        for file in contents {
            assert_eq!(file.metadata().unwrap().len(), 0);
        }
        late.add(vec![purged(&dir, "late", 1)]);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_hard_linked_copy_of_a_purged_file_keeps_its_contents() {
        let dir = tempfile::tempdir().unwrap();
        let chunk = purged(&dir, "chunk", MIB);
        let copy = dir.path().join("copy");
        fs::hard_link(&chunk.path, &copy).unwrap();
        let remover = Remover::start().unwrap();
        remover.removals().add(vec![chunk]);
        drop(remover);
        assert_eq!(fs::metadata(copy).unwrap().len(), MIB);
    }

    #[test]
    fn a_failed_removal_keeps_all_later_files() {
        let dir = tempfile::tempdir().unwrap();
        let (gone, next) = (purged(&dir, "gone", 1), purged(&dir, "next", 1));
        fs::remove_file(&gone.path).unwrap();
        let remover = Remover::start().unwrap();
        remover.removals().add(vec![gone, next]);
        drop(remover);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
