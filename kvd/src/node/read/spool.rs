//! Disk space for the replies and push messages that do not fit in memory.
//!
//! All clients share one file, so they need no descriptors of their own. It has no name, so a crash
//! leaves nothing behind. Pieces are appended, and each becomes a hole once it has been sent.
//!
//! One thread writes the file, and another reads it. If a write hangs, commands go on as on a full
//! disk, and keep neither their workers nor their views.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::{Duration, Instant};
use std::{io, iter};

use kvd_core::lock::Locked as _;
use kvd_core::resp::OutputBuffer;
use kvd_plugin_api::{begin_write_out, write_out_pieces};
use tokio::sync::oneshot;

use crate::env::{Threads, Worker, Workers};
use crate::log_throttle::Throttle;
use crate::node::disk::DiskGuard;
use crate::push::{PushSpool, StoredBytes};

/// Pieces begin at multiples of this, so that a hole frees whole blocks.
const ALIGNMENT: u64 = 4096;

/// A file of this length gets no more pieces, so that a busy node stays below the file size limit.
const FILE_BYTES_MAX: u64 = 4 << 30;

/// Up to this much may wait for writeback. More would delay the log's syncs.
const DIRTY_BYTES_MAX: u64 = 16 << 20;

/// The spool takes no pieces while one of its calls has lasted this long.
const STALL_TIME: Duration = Duration::from_secs(5);

/// A call on the file. `None` ends the thread.
type Job = Option<Box<dyn FnOnce() + Send>>;

/// The spool of a node.
pub struct ReplySpool {
    dir: PathBuf,
    disk: Arc<DiskGuard>,
    /// The file and its length. It closes with its last piece.
    current: Mutex<(Weak<File>, u64)>,
    bytes: AtomicU64,
    /// Started for the first piece.
    writer: OnceLock<Worker<Job>>,
    reader: OnceLock<Worker<Job>>,
    workers: Arc<dyn Workers>,
    /// When the writer's present call began.
    busy_since: Mutex<Option<Instant>>,
    stall_warnings: Throttle,
}

/// A piece in the spool. Dropping it frees its space.
pub(crate) struct SpooledPiece {
    spool: Arc<ReplySpool>,
    /// Present until the drop. Closing it may block.
    file: Option<Arc<File>>,
    offset: u64,
    len: u64,
    /// The file is never synced, so a failed writeback shows only here.
    crc: u32,
}

impl ReplySpool {
    pub(in crate::node) fn new(
        dir: PathBuf,
        disk: Arc<DiskGuard>,
        workers: Arc<dyn Workers>,
    ) -> Self {
        ReplySpool {
            dir,
            disk,
            current: Mutex::default(),
            bytes: AtomicU64::new(0),
            writer: OnceLock::new(),
            reader: OnceLock::new(),
            workers,
            busy_since: Mutex::default(),
            stall_warnings: Throttle::new(1),
        }
    }

    /// A spool in `dir` whose disk guard has this floor, in bytes.
    #[cfg(test)]
    pub(crate) fn with_floor(dir: &std::path::Path, floor: u64) -> Self {
        let disk = DiskGuard::new(dir, dir.to_owned(), Some(floor));
        Self::new(dir.to_owned(), Arc::new(disk), Arc::new(Threads))
    }

    /// The size of all pieces.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Blocks, but fails if the disk hangs. Also fails rather than take more than half of the space
    /// that is left for writes.
    pub(crate) fn write(self: &Arc<Self>, piece: &OutputBuffer) -> io::Result<SpooledPiece> {
        self.check_stall()?;
        let (len, budget) = (piece.len() as u64, self.disk.budget());
        let spare = budget.available(0).saturating_sub(budget.floor);
        if self.bytes() + 2 * len > spare || !self.disk.spend_on_file(piece.len()) {
            return Err(io::Error::new(
                io::ErrorKind::StorageFull,
                "too little disk space on this node",
            ));
        }
        let bytes = piece.chunks().collect::<Vec<_>>().concat();
        let crc = crc32fast::hash(&bytes);
        let (done, written) = mpsc::channel();
        self.submit(move |spool| drop(done.send(spool.append(&bytes, crc))));
        loop {
            match written.recv_timeout(STALL_TIME / 10) {
                Ok(outcome) => return outcome,
                Err(RecvTimeoutError::Timeout) => self.check_stall()?,
                Err(error) => return Err(io::Error::other(error)),
            }
        }
    }

    fn check_stall(&self) -> io::Result<()> {
        if self
            .busy_since
            .locked()
            .is_none_or(|since| real_now() - since < STALL_TIME)
        {
            return Ok(());
        }
        let text = "the disk of the reply spool does not answer";
        if self.stall_warnings.pass(text.to_owned()).is_some() {
            tracing::warn!(directory = %self.dir.display(), "{text}");
        }
        Err(io::Error::new(io::ErrorKind::TimedOut, text))
    }

    fn submit(self: &Arc<Self>, call: impl FnOnce(&Arc<Self>) + Send + 'static) {
        // A write blocks its caller, so it needs a real thread in the simulation too.
        let thread = self.writer.get_or_init(|| start(&Threads));
        let spool = self.clone();
        thread.submit(Some(Box::new(move || {
            *spool.busy_since.locked() = Some(real_now());
            call(&spool);
            *spool.busy_since.locked() = None;
        })));
    }

    fn append(self: &Arc<Self>, bytes: &[u8], crc: u32) -> io::Result<SpooledPiece> {
        let len = bytes.len() as u64;
        let spooled = self.allocate(len, crc)?;
        let (file, end) = (spooled.file(), spooled.offset + len);
        file.write_all_at(bytes, spooled.offset)?;
        if self.bytes() > DIRTY_BYTES_MAX {
            begin_write_out(file, spooled.offset..end)?;
            if let Some(earlier) = spooled.offset.checked_sub(DIRTY_BYTES_MAX) {
                write_out_pieces(file, iter::once(earlier..earlier + len), 0.0)?;
            }
        }
        Ok(spooled)
    }

    fn allocate(self: &Arc<Self>, len: u64, crc: u32) -> io::Result<SpooledPiece> {
        let mut current = self.current.locked();
        let (file, offset) = match current.0.upgrade() {
            Some(file) if current.1 < FILE_BYTES_MAX => (file, current.1),
            _ => (Arc::new(tempfile::tempfile_in(&self.dir)?), 0),
        };
        *current = (
            Arc::downgrade(&file),
            offset + len.next_multiple_of(ALIGNMENT),
        );
        self.bytes.fetch_add(len, Relaxed);
        Ok(SpooledPiece {
            spool: self.clone(),
            file: Some(file),
            offset,
            len,
            crc,
        })
    }
}

impl PushSpool for ReplySpool {
    fn store(self: Arc<Self>, bytes: Vec<u8>) -> io::Result<StoredBytes> {
        let mut buffer = OutputBuffer::new();
        buffer.put_shared(&bytes.into());
        let piece = self.write(&buffer)?;
        Ok(Box::new(move || piece.take()))
    }
}

/// The writer is a real thread, whose start times must not be compared with a simulated clock.
#[expect(clippy::disallowed_methods, reason = "times a real thread's call")]
fn real_now() -> Instant {
    Instant::now()
}

fn start(workers: &dyn Workers) -> Worker<Job> {
    Worker::<Job>::start(workers, "kvd-spool", |jobs| {
        jobs.into_iter().all(|job| job.map(|call| call()).is_some())
    })
}

impl Drop for ReplySpool {
    fn drop(&mut self) {
        for thread in [self.writer.get(), self.reader.get()].into_iter().flatten() {
            thread.submit(None);
        }
    }
}

impl SpooledPiece {
    /// Has the piece read and freed.
    pub(crate) fn take(self) -> oneshot::Receiver<io::Result<Vec<u8>>> {
        let (done, read) = oneshot::channel();
        let spool = self.spool.clone();
        let reader = spool.reader.get_or_init(|| start(&*spool.workers));
        reader.submit(Some(Box::new(move || drop(done.send(self.read())))));
        read
    }

    fn file(&self) -> &Arc<File> {
        self.file.as_ref().expect("only the drop takes it")
    }

    fn read(self) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.len as usize];
        self.file().read_exact_at(&mut bytes, self.offset)?;
        if crc32fast::hash(&bytes) != self.crc {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the checksum does not match",
            ));
        }
        Ok(bytes)
    }
}

impl Drop for SpooledPiece {
    fn drop(&mut self) {
        let (file, offset) = (self.file.take(), self.offset);
        let len = self.len.next_multiple_of(ALIGNMENT);
        self.spool.submit(move |_| {
            // A file system without holes frees the space when the file closes.
            #[cfg(target_os = "linux")]
            if let Some(file) = &file {
                use rustix::fs::{FallocateFlags, fallocate};
                let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
                let _ = fallocate(file, hole, offset, len);
            }
            drop(file);
        });
        self.spool.bytes.fetch_sub(self.len, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn piece(byte: u8, len: usize) -> OutputBuffer {
        let mut piece = OutputBuffer::new();
        piece.put(&vec![byte; len]);
        piece
    }

    #[test]
    fn pieces_share_a_nameless_file_that_closes_with_the_last() {
        let temp = tempfile::tempdir().unwrap();
        let spool = Arc::new(ReplySpool::with_floor(temp.path(), 0));
        let [first, second, third] = [1, 2, 3].map(|byte| spool.write(&piece(byte, 5000)).unwrap());
        assert!(Arc::ptr_eq(first.file(), third.file()));
        let names = std::fs::read_dir(temp.path()).unwrap();
        assert!(names.flatten().all(|file| file.file_name() == "BALLAST"));
        drop(second);
        assert_eq!(spool.bytes(), 10_000);
        assert_eq!(third.read().unwrap(), [3; 5000]);
        assert_eq!(first.read().unwrap(), [1; 5000]);
        assert_eq!(spool.bytes(), 0);
        let (done, freed) = mpsc::channel();
        spool.submit(move |_| done.send(()).unwrap());
        freed.recv().unwrap();
        assert_eq!(spool.current.lock().unwrap().0.strong_count(), 0);
    }

    #[test]
    fn a_damaged_piece_is_an_error() {
        let temp = tempfile::tempdir().unwrap();
        let spool = Arc::new(ReplySpool::with_floor(temp.path(), 0));
        let spooled = spool.write(&piece(1, 5000)).unwrap();
        spooled.file().write_all_at(&[0], 77).unwrap();
        assert!(spooled.read().is_err());
    }

    #[test]
    fn half_of_the_space_above_the_floor_stays_for_writes() {
        let temp = tempfile::tempdir().unwrap();
        let spool = Arc::new(ReplySpool::with_floor(temp.path(), 0));
        let free = spool.disk.budget().free as usize;
        assert!(spool.disk.spend_on_file(free - 100_000));
        let write = || spool.write(&piece(1, 10_000)).ok();
        assert_eq!(iter::from_fn(write).collect::<Vec<_>>().len(), 5);
    }
}
