//! Preallocation of the open chunk with zeros.
//!
//! Syncing a file that has grown also commits the file system's journal, which takes three trips to
//! the disk instead of one. So records overwrite zeros, and the length changes rarely. Trailing zeros
//! mark the end of the log (see `torn`).
//!
//! `fallocate` would not do, because the first write to each of its blocks needs the journal too.
//! Purged chunks are not reused: in one, a torn flush leaves old bytes instead of zeros, and could not
//! be told from an acknowledged flush with a flipped bit.

use std::fs::File;
use std::io::{self, BufWriter, Seek as _, SeekFrom, Write};
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use super::files::CHUNK_BYTES;

/// In a chunk without flush marks, only this limit tells a torn flush from damage. A longer flush
/// must not overwrite zeros there.
pub(super) const UNMARKED_BYTES_MAX: usize = 16 << 10;

/// Zeros double the bytes that the log writes. For larger flushes, that takes a cloud volume longer
/// than the journal does.
const MEAN_BYTES_MAX: u64 = 320 << 10;

/// On a disk whose syncs take less than this time, the journal is cheaper from this size on.
const QUICK_SYNC: Duration = Duration::from_micros(700);
const QUICK_MEAN_BYTES_MAX: u64 = 96 << 10;

/// One flush counts at most this much towards the mean, so that a large value is soon forgotten.
const SAMPLE_BYTES_MAX: u64 = 4 * MEAN_BYTES_MAX;

/// The zeros of one step last for this many flushes, within the bounds on its size. The upper bound
/// limits the delay of the flush that writes them.
const STEP_FLUSHES: u64 = 256;
const STEP_BYTES_MIN: u64 = 256 << 10;
const STEP_BYTES_MAX: u64 = 1 << 20;

/// They last for this many flushes even beyond that bound.
const STEP_FLUSHES_MIN: u64 = 8;

/// A larger write makes larger pages in the kernel's cache, and each sync then takes more CPU time.
static ZEROS: [u8; 32 << 10] = [0; _];

/// After zeros had to be given up, preallocation resumes once this many flushes have followed.
const PAUSE_FLUSHES: u32 = 64;

/// The state of the end of the file being written.
pub(super) struct Preallocation {
    /// The file's length, including preallocated zeros.
    len: u64,
    has_marks: bool,
    /// The moving average of a flush's length.
    mean_bytes: u64,
    /// The mean up to which zeros pay on this disk.
    mean_bytes_max: u64,
    /// The flushes that are left of a pause.
    paused_flushes: u32,
}

impl Preallocation {
    /// The state for a file of this length.
    pub(super) fn new(len: u64, has_marks: bool) -> Self {
        Preallocation {
            len,
            has_marks,
            mean_bytes: 0,
            mean_bytes_max: MEAN_BYTES_MAX,
            paused_flushes: 0,
        }
    }

    /// Continues in a new, empty file.
    pub(super) fn restart(&mut self, has_marks: bool) {
        self.len = 0;
        self.has_marks = has_marks;
    }

    /// Sets the time of a sync while nothing else uses the disk.
    pub(super) fn set_sync_time(&mut self, time: Duration) {
        self.mean_bytes_max = if time < QUICK_SYNC {
            QUICK_MEAN_BYTES_MAX
        } else {
            MEAN_BYTES_MAX
        };
    }

    /// Writes `bytes` at `at`, the end of the existing records.
    pub(super) fn write(&mut self, file: &File, bytes: &[u8], at: u64) -> io::Result<()> {
        if bytes.len() > UNMARKED_BYTES_MAX {
            self.before_long_write(file, at)?;
        }
        file.write_all_at(bytes, at)?;
        self.after_write(file, at, bytes.len() as u64)
    }

    /// Makes a long write at `at` in pieces. `fill` writes them, and returns their length.
    pub(super) fn write_pieces(
        &mut self,
        mut file: &File,
        at: u64,
        fill: impl FnOnce(&mut dyn Write) -> io::Result<usize>,
    ) -> io::Result<usize> {
        self.before_long_write(file, at)?;
        // Other reads and writes name their offsets, so only this one uses the file's position.
        file.seek(SeekFrom::Start(at))?;
        let mut out = BufWriter::new(file);
        let len = fill(&mut out)?;
        out.flush()?;
        self.after_write(file, at, len as u64)?;
        Ok(len)
    }

    /// Writes a zero at `end`, the end of the records, so that the next sync has to reach the disk.
    pub(super) fn touch(&mut self, file: &File, end: u64) -> io::Result<()> {
        match file.write_all_at(&[0], end) {
            Ok(()) => self.len = self.len.max(end + 1),
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Truncates the preallocated zeros, which begin at `end`.
    pub(super) fn cut(&mut self, file: &File, end: u64) -> io::Result<()> {
        if self.len > end {
            file.set_len(end)?;
            self.len = end;
        }
        Ok(())
    }

    fn before_long_write(&mut self, file: &File, at: u64) -> io::Result<()> {
        if self.has_marks {
            return Ok(());
        }
        self.paused_flushes = PAUSE_FLUSHES + 1;
        self.cut(file, at)
    }

    /// Adds zeros if a write of `bytes` at `at` has grown the file.
    fn after_write(&mut self, file: &File, at: u64, bytes: u64) -> io::Result<()> {
        self.mean_bytes = (7 * self.mean_bytes + bytes.min(SAMPLE_BYTES_MAX)) / 8;
        self.paused_flushes = self.paused_flushes.saturating_sub(1);
        if at + bytes <= self.len {
            return Ok(());
        }
        self.len = at + bytes;
        if self.paused_flushes > 0
            || self.mean_bytes > self.mean_bytes_max
            || self.len >= CHUNK_BYTES
        {
            return Ok(());
        }
        let step = if self.has_marks {
            let bounded = (STEP_FLUSHES * self.mean_bytes).clamp(STEP_BYTES_MIN, STEP_BYTES_MAX);
            bounded.max(STEP_FLUSHES_MIN * self.mean_bytes)
        } else {
            // The next long flush wastes them.
            STEP_BYTES_MIN
        };
        match self.fill(file, CHUNK_BYTES.min(self.len + step)) {
            // Records need less space, and their own write fails if they do not fit.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                self.len = file.metadata()?.len();
                self.paused_flushes = PAUSE_FLUSHES;
                Ok(())
            }
            filled => filled,
        }
    }

    fn fill(&mut self, file: &File, end: u64) -> io::Result<()> {
        while self.len < end {
            let zeros = &ZEROS[self.len as usize % ZEROS.len()..];
            file.write_all_at(zeros, self.len)?;
            self.len += zeros.len() as u64;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
