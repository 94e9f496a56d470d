//! Reads the engine's files into the page cache after a start, if they fit.
//!
//! After a reboot, clients would fetch the files page by page, which takes a cloud volume ten times as
//! long as large reads do. Nothing waits for the warm-up, and its errors are ignored.

use std::fs::{self, File};
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use kvd_core::storage::Store;
use kvd_plugin_api::space;
use rustix::fs::{Advice, SeekFrom};

use crate::env::{self, Workers, disk_share};

/// Clients soon read smaller files by themselves.
const TOTAL_BYTES_MIN: u64 = 16 << 20;

/// The most that a cloud volume counts as one operation.
const READ_BYTES: u64 = 256 << 10;

/// The reads that are in flight together, as one piece of background work.
const READS_MIN: u64 = 2;
const READS_MAX: u64 = 32;

const DELETION_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the warm-up, unless the files in `dir` would take memory that the node's `budget` needs.
pub(in crate::node) fn start(dir: &Path, store: &Arc<Store>, budget: usize, workers: &dyn Workers) {
    let bytes = space::allocated_bytes(dir);
    if bytes < TOTAL_BYTES_MIN {
        return;
    }
    let room = env::available_memory().map_or(0, |free| free.saturating_sub(budget as u64));
    if bytes > room {
        tracing::info!(
            bytes,
            room,
            "the engine's files are too large to read ahead"
        );
        return;
    }
    let dir = dir.to_owned();
    let mut warm_up = WarmUp::new(Arc::downgrade(store));
    tracing::info!(bytes, "reading the engine's files ahead");
    workers.run(Box::new(move || {
        let began = env::stopwatch();
        if warm_up.read_all(&dir) {
            let took = env::stopwatch().saturating_sub(began);
            tracing::info!(
                bytes = warm_up.bytes,
                ?took,
                "read the engine's files ahead"
            );
        }
        warm_up.outlast_locks();
    }));
}

struct WarmUp {
    /// The warm-up ends with the store.
    store: Weak<Store>,
    buffer: Vec<u8>,
    /// The bytes read so far.
    bytes: u64,
    /// The reads of the next piece.
    reads: u64,
    /// Closing any descriptor of these files would release a record lock, which may be the engine's.
    locked_files: Vec<File>,
}

impl WarmUp {
    fn new(store: Weak<Store>) -> Self {
        WarmUp {
            store,
            buffer: vec![0; READ_BYTES as usize],
            bytes: 0,
            reads: READS_MIN,
            locked_files: Vec::new(),
        }
    }

    /// Returns `false` if the store has ended first.
    fn read_all(&mut self, dir: &Path) -> bool {
        for path in files_in(dir) {
            if self.has_ended() {
                break;
            }
            // The engine may have removed the file meanwhile.
            if let Err(error) = self.read_file(&path) {
                tracing::debug!(%error, file = %path.display(), "a file was not read ahead");
            }
        }
        !self.has_ended()
    }

    fn has_ended(&self) -> bool {
        self.store.strong_count() == 0
    }

    fn read_file(&mut self, path: &Path) -> io::Result<()> {
        let file = File::open(path)?;
        let result = self.read_data(&file);
        if may_have_record_lock(&file) {
            self.locked_files.push(file);
        }
        result
    }

    /// Keeps each locked file open until it is deleted, or the store has ended.
    #[expect(clippy::disallowed_methods, reason = "nothing signals a deletion")]
    fn outlast_locks(mut self) {
        while !self.locked_files.is_empty() && !self.has_ended() {
            thread::sleep(DELETION_POLL_INTERVAL);
            let has_name = |file: &File| file.metadata().is_ok_and(|meta| meta.nlink() > 0);
            self.locked_files.retain(has_name);
        }
    }

    /// Reads up to the file's present length, so that a growing file does not keep it going.
    fn read_data(&mut self, file: &File) -> io::Result<()> {
        let len = file.metadata()?.len();
        let mut offset = 0;
        while let Some(data) = next_data(file, offset..len) {
            offset = data.start;
            while offset < data.end {
                let end = data.end.min(offset + self.reads * READ_BYTES);
                self.read_piece(file, offset..end)?;
                offset = end;
            }
        }
        Ok(())
    }

    fn read_piece(&mut self, file: &File, piece: Range<u64>) -> io::Result<()> {
        let began = env::stopwatch();
        let waited_before = self.engine_waits()?;
        let reads = piece.clone().step_by(READ_BYTES as usize);
        let reads = reads.map(|at| (at, READ_BYTES.min(piece.end - at)));
        for (at, len) in reads.clone() {
            // It only starts the read early. The kernel cuts a longer range short.
            let _ = rustix::fs::fadvise(file, at, NonZeroU64::new(len), Advice::WillNeed);
        }
        for (at, len) in reads {
            file.read_exact_at(&mut self.buffer[..len as usize], at)?;
            self.bytes += len;
        }
        let took = env::stopwatch().saturating_sub(began);
        self.reads = reads_beside(self.engine_waits()? - waited_before, took);
        let backlog = (self.reads - READS_MIN) as f64 / (READS_MAX - READS_MIN) as f64;
        disk_share::note_bulk_piece();
        disk_share::yield_to_log(took, backlog);
        Ok(())
    }

    /// The total time that the engine's reads have waited for the disk.
    fn engine_waits(&self) -> io::Result<Duration> {
        let store = self.store.upgrade().ok_or(io::ErrorKind::Interrupted)?;
        let costs = store.engine().costs();
        Ok(costs.map_or(Duration::ZERO, |costs| costs.read_waits().total()))
    }
}

/// The reads of the next piece, if the engine's reads have `waited` in sum during one that `took` so
/// long. Waiting reads are the warm-up's backlog, and would otherwise crowd it out of the disk's queue.
fn reads_beside(waited: Duration, took: Duration) -> u64 {
    let waiting_reads = waited.as_nanos() / took.as_nanos().max(1);
    (waiting_reads as u64).clamp(READS_MIN, READS_MAX)
}

/// The first part of `range` that is not a hole.
fn next_data(file: &File, range: Range<u64>) -> Option<Range<u64>> {
    let start = rustix::fs::seek(file, SeekFrom::Data(range.start)).ok()?;
    let end = rustix::fs::seek(file, SeekFrom::Hole(start)).ok()?;
    Some(start..end.min(range.end)).filter(|data| !data.is_empty())
}

/// The regular files below `dir`.
fn files_in(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => files.extend(files_in(&entry.path())),
            Ok(kind) if kind.is_file() => files.push(entry.path()),
            _ => {}
        }
    }
    files
}

/// Whether a process holds a POSIX record lock on a file with this inode number, or that is unknown.
fn may_have_record_lock(file: &File) -> bool {
    let (Ok(metadata), Ok(locks)) = (file.metadata(), fs::read_to_string("/proc/locks")) else {
        return true;
    };
    let inode = format!(":{} ", metadata.ino());
    locks
        .lines()
        .any(|line| line.contains(" POSIX ") && line.contains(&inode))
}

#[cfg(test)]
mod tests {
    use kvd_core::storage::MemoryEngine;
    use rustix::fs::{FlockOperation, fcntl_lock};

    use super::*;

    const MIB: u64 = 1 << 20;

    fn store() -> Arc<Store> {
        Arc::new(Store::new(Arc::new(MemoryEngine::new())))
    }

    #[test]
    fn files_in_all_folders_are_read_without_their_holes() {
        let temp = tempfile::tempdir().unwrap();
        fs::create_dir(temp.path().join("tables")).unwrap();
        fs::write(temp.path().join("tables/1"), [1; 5000]).unwrap();
        let sparse = File::create(temp.path().join("sparse")).unwrap();
        sparse.set_len(1000 * MIB).unwrap();
        for at in [0, 500 * MIB] {
            sparse.write_all_at(&vec![1; 2 * MIB as usize], at).unwrap();
        }
        let store = store();
        let mut warm_up = WarmUp::new(Arc::downgrade(&store));
        assert!(warm_up.read_all(temp.path()));
        assert_eq!(warm_up.bytes, 4 * MIB + 5000);

        drop(store);
        assert!(!warm_up.read_all(temp.path()));
        assert_eq!(warm_up.bytes, 4 * MIB + 5000);
    }

    #[test]
    fn an_engine_keeps_its_record_lock() {
        let temp = tempfile::NamedTempFile::new().unwrap();
        assert!(!may_have_record_lock(temp.as_file()));
        fcntl_lock(temp.as_file(), FlockOperation::LockExclusive).unwrap();
        let store = store();
        let mut warm_up = WarmUp::new(Arc::downgrade(&store));
        warm_up.read_file(temp.path()).unwrap();
        assert!(may_have_record_lock(temp.as_file()));
        drop(temp);
        warm_up.outlast_locks();
    }

    #[test]
    fn pieces_grow_only_while_many_reads_wait() {
        let took = Duration::from_millis(10);
        let reads = [0, 2, 16, 400].map(|waiting| reads_beside(waiting * took, took));
        assert_eq!(reads, [READS_MIN, READS_MIN, 16, READS_MAX]);
    }
}
