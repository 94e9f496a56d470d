//! Disk space for the replies that do not fit in memory.
//!
//! All clients share one file, so they need no descriptors of their own. It has no name, so a crash
//! leaves nothing behind. Pieces are appended, and each becomes a hole once it has been sent.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, Weak};
use std::{io, iter};

use kvd_core::resp::OutputBuffer;
use kvd_plugin_api::{begin_write_out, write_out_pieces};

use crate::node::disk::DiskGuard;

/// Pieces begin at multiples of this, so that a hole frees whole blocks.
const ALIGNMENT: u64 = 4096;

/// A file of this length gets no more pieces, so that a busy node stays below the file size limit.
const FILE_BYTES_MAX: u64 = 4 << 30;

/// Up to this much may wait for writeback. More would delay the log's syncs.
const DIRTY_BYTES_MAX: u64 = 16 << 20;

/// The spool of a node.
pub struct ReplySpool {
    dir: PathBuf,
    disk: Arc<DiskGuard>,
    /// The file and its length. It closes with its last piece.
    current: Mutex<(Weak<File>, u64)>,
    bytes: AtomicU64,
}

/// A piece in the spool. Dropping it frees its space, and may block.
pub(crate) struct SpooledPiece {
    spool: Arc<ReplySpool>,
    file: Arc<File>,
    offset: u64,
    len: u64,
    /// The file is never synced, so a failed writeback shows only here.
    crc: u32,
}

impl ReplySpool {
    pub(in crate::node) fn new(dir: PathBuf, disk: Arc<DiskGuard>) -> Self {
        ReplySpool {
            dir,
            disk,
            current: Mutex::default(),
            bytes: AtomicU64::new(0),
        }
    }

    /// A spool in `dir` whose disk guard has this floor, in bytes.
    #[cfg(test)]
    pub(crate) fn with_floor(dir: &std::path::Path, floor: u64) -> Self {
        let disk = DiskGuard::new(dir, dir.to_owned(), Some(floor));
        Self::new(dir.to_owned(), Arc::new(disk))
    }

    /// The size of all pieces.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Blocks. Fails rather than take more than half of the space that is left for writes.
    pub(crate) fn write(self: &Arc<Self>, piece: &OutputBuffer) -> io::Result<SpooledPiece> {
        let (len, budget) = (piece.len() as u64, self.disk.budget());
        let spare = budget.available(0).saturating_sub(budget.floor);
        if self.bytes() + 2 * len > spare || !self.disk.spend_on_file(piece.len()) {
            return Err(io::Error::new(
                io::ErrorKind::StorageFull,
                "too little disk space on this node",
            ));
        }
        let mut spooled = self.allocate(len)?;
        let (file, mut end) = (&spooled.file, spooled.offset);
        let mut crc = crc32fast::Hasher::new();
        for chunk in piece.chunks() {
            file.write_all_at(chunk, end)?;
            crc.update(chunk);
            end += chunk.len() as u64;
        }
        if self.bytes() > DIRTY_BYTES_MAX {
            begin_write_out(file, spooled.offset..end)?;
            if let Some(earlier) = spooled.offset.checked_sub(DIRTY_BYTES_MAX) {
                write_out_pieces(file, iter::once(earlier..earlier + len), 0.0)?;
            }
        }
        spooled.crc = crc.finalize();
        Ok(spooled)
    }

    fn allocate(self: &Arc<Self>, len: u64) -> io::Result<SpooledPiece> {
        let mut current = self.current.lock().expect("no panic while held");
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
            file,
            offset,
            len,
            crc: 0,
        })
    }
}

impl SpooledPiece {
    /// Blocks.
    pub(crate) fn take(self) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.len as usize];
        self.file.read_exact_at(&mut bytes, self.offset)?;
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
        // A file system without holes frees the space when the file closes.
        #[cfg(target_os = "linux")]
        {
            use rustix::fs::{FallocateFlags, fallocate};
            let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            let len = self.len.next_multiple_of(ALIGNMENT);
            let _ = fallocate(&*self.file, hole, self.offset, len);
        }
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
        assert!(Arc::ptr_eq(&first.file, &third.file));
        let names = std::fs::read_dir(temp.path()).unwrap();
        assert!(names.flatten().all(|file| file.file_name() == "BALLAST"));
        drop(second);
        assert_eq!(spool.bytes(), 10_000);
        assert_eq!(third.take().unwrap(), [3; 5000]);
        assert_eq!(first.take().unwrap(), [1; 5000]);
        assert_eq!(spool.bytes(), 0);
        assert_eq!(spool.current.lock().unwrap().0.strong_count(), 0);
    }

    #[test]
    fn a_damaged_piece_is_an_error() {
        let temp = tempfile::tempdir().unwrap();
        let spool = Arc::new(ReplySpool::with_floor(temp.path(), 0));
        let spooled = spool.write(&piece(1, 5000)).unwrap();
        spooled.file.write_all_at(&[0], 77).unwrap();
        assert!(spooled.take().is_err());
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
