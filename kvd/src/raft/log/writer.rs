//! The file operations of the log's flushes. They run without the journal's lock, so a slow disk
//! delays only the records that wait for it.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use kvd_core::crash_point;
use kvd_core::lock::Locked as _;

use super::chunk::{Chunk, ChunkFile};
use super::format::{self, Identity};
use super::pending::PendingRecords;
use super::preallocation::Preallocation;
use crate::env::{self, disk_share};

/// The buffer capacity that is kept between flushes.
const BUFFER_BYTES_KEPT: usize = 1 << 20;

/// A part of a flush that must be durable before the next part is written.
pub(super) enum FlushStep {
    /// The last records of a chunk, and the file that follows it.
    Rotation {
        records: PendingRecords,
        next: Arc<ChunkFile>,
    },
    /// The first record of a chunk with flush marks. A reader needs its salt to tell whether a later
    /// flush is torn.
    Header(PendingRecords),
    /// Raises the version in the `FORMAT` file of this directory.
    AllowMarks(PathBuf, Identity),
}

/// Appends records to the chunk files.
pub(super) struct Writer {
    dir: PathBuf,
    /// `None` after a failure: the operating system reports one only once, so no later sync may
    /// report success.
    tail: Mutex<Option<Tail>>,
    written: AtomicU64,
    spare: Mutex<Vec<u8>>,
}

/// The end of the last file.
struct Tail {
    file: Arc<File>,
    /// The length of its records.
    end: u64,
    preallocation: Preallocation,
}

impl Writer {
    pub(super) fn new(dir: PathBuf, open: &Chunk) -> io::Result<Self> {
        let file = open.file.handle().clone();
        let tail = Tail {
            end: open.end - open.start,
            preallocation: Preallocation::new(file.metadata()?.len(), open.has_marks()),
            file,
        };
        Ok(Writer {
            dir,
            tail: Mutex::new(Some(tail)),
            written: AtomicU64::new(open.end),
            spare: Mutex::default(),
        })
    }

    /// The log offset up to which the files have the records.
    pub(super) fn written(&self) -> u64 {
        self.written.load(Ordering::Acquire)
    }

    /// An empty buffer for the next records.
    pub(super) fn buffer(&self) -> PendingRecords {
        PendingRecords::in_buffer(std::mem::take(&mut self.spare.locked()))
    }

    /// Completes the `steps`, appends `records`, and syncs.
    pub(super) fn flush(&self, steps: Vec<FlushStep>, records: PendingRecords) -> io::Result<()> {
        let mut slot = self.tail.locked();
        let mut tail = slot
            .take()
            .ok_or_else(|| io::Error::other("an earlier flush failed"))?;
        for step in steps {
            self.complete(&mut tail, step)?;
        }
        if records.is_empty() {
            // Such a flush measures the disk.
            tail.preallocation.touch(&tail.file, tail.end)?;
            tail.file.sync_data()?;
        } else {
            self.write(&mut tail, &records)?;
            let began = env::stopwatch();
            tail.file.sync_data()?;
            let quiet_time = disk_share::note_log_sync(env::stopwatch().saturating_sub(began));
            tail.preallocation.set_sync_time(quiet_time);
        }
        *slot = Some(tail);
        let mut buffer = records.encoded;
        buffer.clear();
        buffer.shrink_to(BUFFER_BYTES_KEPT);
        *self.spare.locked() = buffer;
        Ok(())
    }

    fn complete(&self, tail: &mut Tail, step: FlushStep) -> io::Result<()> {
        match step {
            FlushStep::Rotation { records, next } => {
                // A chunk after an incomplete one would look like corruption.
                self.write(tail, &records)?;
                tail.preallocation.cut(&tail.file, tail.end)?;
                tail.file.sync_data()?;
                next.create(&self.dir)?;
                tail.file = next.handle().clone();
                tail.end = 0;
                tail.preallocation.restart(next.salt.is_some());
                crash_point!("log_chunk_closed");
                Ok(())
            }
            FlushStep::Header(records) => {
                self.write(tail, &records)?;
                tail.file.sync_data()?;
                crash_point!("log_header_synced");
                Ok(())
            }
            FlushStep::AllowMarks(dir, identity) => format::allow_marks(&dir, identity),
        }
    }

    fn write(&self, tail: &mut Tail, records: &PendingRecords) -> io::Result<()> {
        let mut len = records.encoded.len();
        if records.has_large() {
            len = tail
                .preallocation
                .write_pieces(&tail.file, tail.end, |out| records.write_to(out))?;
        } else if len > 0 {
            tail.preallocation
                .write(&tail.file, &records.encoded, tail.end)?;
        }
        tail.end += len as u64;
        self.written.fetch_add(len as u64, Ordering::Release);
        Ok(())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if let Ok(Some(tail)) = self.tail.get_mut() {
            // A reader finds the end of the file either way.
            drop(tail.preallocation.cut(&tail.file, tail.end));
        }
    }
}
