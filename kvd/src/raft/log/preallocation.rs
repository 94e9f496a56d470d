//! Preallocation of the open chunk with zeros.
//!
//! Syncing a file that has grown also commits the file system's journal, which doubles the latency.
//! So records overwrite zeros, and the length changes rarely. Trailing zeros mark the end of the
//! log ([`end_of`]).
//!
//! In return a power loss may persist any subset of a flush's sectors. So only short flushes
//! overwrite zeros, and an unreadable record counts as a torn write only if its end or one of its
//! sectors is zero and no record lies beyond the reach of such a flush. etcd also detects torn
//! writes by zero sectors.

use std::fs::File;
use std::io::{self, BufWriter, Seek as _, SeekFrom, Write};
use std::os::unix::fs::FileExt as _;

use super::check::next_record;

/// How far ahead the file is filled with zeros.
const STEP: u64 = 256 << 10;

/// Writes longer than this do not use preallocated zeros.
const SHORT_MAX: usize = 16 << 10;

/// After a long flush, preallocation resumes once this many short ones have followed.
const CALM: u32 = 64;

/// The unit that a disk writes atomically.
const SECTOR: usize = 512;

/// The state of the end of the file being written.
pub(super) struct Preallocation {
    /// The file's length, including preallocated zeros.
    len: u64,
    /// Short flushes since the last long one.
    short: u32,
}

impl Preallocation {
    /// The state for a file of this length.
    pub(super) fn new(len: u64) -> Self {
        Preallocation { len, short: CALM }
    }

    /// Resets the state for a new, empty file.
    pub(super) fn restart(&mut self) {
        self.len = 0;
    }

    /// Writes `bytes` at `at`, the end of the existing records.
    pub(super) fn write(&mut self, file: &File, bytes: &[u8], at: u64) -> io::Result<()> {
        let end = at + bytes.len() as u64;
        if bytes.len() > SHORT_MAX {
            self.short = 0;
            self.cut(file, at)?;
        } else {
            self.short = self.short.saturating_add(1);
        }
        file.write_all_at(bytes, at)?;
        if end > self.len {
            self.len = end;
            if self.short >= CALM {
                self.extend(file)?;
            }
        }
        Ok(())
    }

    /// Makes a long write at `at` in pieces. `fill` writes them, and returns their length.
    pub(super) fn write_pieces(
        &mut self,
        mut file: &File,
        at: u64,
        fill: impl FnOnce(&mut dyn Write) -> io::Result<usize>,
    ) -> io::Result<usize> {
        self.short = 0;
        self.cut(file, at)?;
        // Other reads and writes name their offsets, so only this one uses the file's position.
        file.seek(SeekFrom::Start(at))?;
        let mut out = BufWriter::new(file);
        let len = fill(&mut out)?;
        out.flush()?;
        self.len = at + len as u64;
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

    fn extend(&mut self, file: &File) -> io::Result<()> {
        match file.write_all_at(&vec![0; STEP as usize], self.len) {
            Ok(()) => self.len += STEP,
            // Records need less space, and their own write fails if they do not fit.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                self.len = file.metadata()?.len();
                self.short = 0;
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

/// The classification of an unreadable record in the log's last file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FileEnd {
    /// Nothing but zeros follows.
    Zeros,
    /// A torn, unacknowledged flush.
    Unfinished,
    /// Data that was once written is missing.
    Damaged,
}

/// Classifies the last chunk, `bytes`, whose record at `at` failed with `error` at offset `read`.
pub(super) fn end_of(bytes: &[u8], at: usize, read: usize, error: &io::Error) -> FileEnd {
    let follow = without_zeros(&bytes[at..]).len();
    if follow == 0 {
        return FileEnd::Zeros;
    }
    if error.kind() == io::ErrorKind::UnexpectedEof {
        return FileEnd::Unfinished;
    }
    // Nothing follows the record, and its end is missing.
    if at + follow < read {
        return FileEnd::Unfinished;
    }
    if follow > SHORT_MAX && holds_a_record(&bytes[at + 1..]) {
        return FileEnd::Damaged;
    }
    // The zeros must extend to the end of the sector, which shows that nothing was written after
    // them.
    let mut from = at;
    while from < read.max(at + 1) {
        let to = ((from / SECTOR + 1) * SECTOR).min(bytes.len());
        if bytes[from..to].iter().all(|byte| *byte == 0) {
            return FileEnd::Unfinished;
        }
        from = to;
    }
    FileEnd::Damaged
}

/// Whether a whole record begins anywhere in `bytes`.
pub(super) fn holds_a_record(bytes: &[u8]) -> bool {
    next_record(bytes).is_some()
}

/// The data before the trailing zeros.
pub(super) fn without_zeros(bytes: &[u8]) -> &[u8] {
    let end = bytes.iter().rposition(|byte| *byte != 0);
    &bytes[..end.map_or(0, |last| last + 1)]
}

#[cfg(test)]
mod tests;
