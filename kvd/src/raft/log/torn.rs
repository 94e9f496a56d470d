//! Tells a torn flush from damage, at an unreadable record of the log's last chunk.
//!
//! A flush overwrites preallocated zeros, and a power loss may persist any subset of its sectors. So
//! a record counts as torn only if it can belong to the last flush, and its end or one of its sectors
//! is zero. etcd also detects torn writes by zero sectors.

use std::io;

use super::check::{Span, next_record};
use super::flush_mark::FlushMark;
use super::preallocation::UNMARKED_BYTES_MAX;

/// The unit that a disk writes atomically.
pub(super) const SECTOR: usize = 512;

/// What an unreadable record means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FileEnd {
    /// Nothing but zeros follows.
    Zeros,
    /// A torn, unacknowledged flush.
    Torn,
    /// The record is the last one, but no part of it is missing. It may have been acknowledged.
    Doubtful,
    /// Data that was once written is missing.
    Damaged,
}

/// Classifies the last chunk, `bytes`, whose record after `span` failed with `error` at offset `read`.
pub(super) fn end_of(span: &Span, bytes: &[u8], read: usize, error: &io::Error) -> FileEnd {
    let at = bytes.len().min(span.valid as usize);
    let rest = without_zeros(&bytes[at..]).len();
    if rest == 0 {
        return FileEnd::Zeros;
    }
    let later = &bytes[at + 1..];
    if has_later_flush(span, later) {
        return FileEnd::Damaged;
    }
    let lacks_end = error.kind() == io::ErrorKind::UnexpectedEof || at + rest < read;
    if lacks_end {
        return FileEnd::Torn;
    }
    let may_be_one_flush = span.salt.is_some() || rest <= UNMARKED_BYTES_MAX;
    let lacks_sector = has_zero_sector(bytes, at, read);
    if lacks_sector && may_be_one_flush {
        FileEnd::Torn
    } else if next_record(later).is_some() {
        FileEnd::Damaged
    } else if lacks_sector {
        FileEnd::Torn
    } else {
        FileEnd::Doubtful
    }
}

/// Whether a later flush has a mark in `later`, the bytes after the first unreadable one.
fn has_later_flush(span: &Span, later: &[u8]) -> bool {
    let unreadable = span.start + span.valid;
    let marks = FlushMark::all_in(later, unreadable + 1);
    let mut marks = marks.filter(|mark| mark.flush_start() > unreadable);
    match span.salt {
        Some(salt) => marks.any(|mark| mark.salt == salt),
        // The salt is lost with the header, which is synced before anything follows it.
        None if span.valid == 0 => marks.next().is_some(),
        None => false,
    }
}

/// Whether a sector that overlaps `at..read` is zero from `at` on. The zeros must extend to the end of
/// the sector, which shows that nothing was written after them.
fn has_zero_sector(bytes: &[u8], at: usize, read: usize) -> bool {
    let mut from = at;
    while from < read.max(at + 1) {
        let to = ((from / SECTOR + 1) * SECTOR).min(bytes.len());
        if bytes[from..to].iter().all(|byte| *byte == 0) {
            return true;
        }
        from = to;
    }
    false
}

/// The data before the trailing zeros.
pub(super) fn without_zeros(bytes: &[u8]) -> &[u8] {
    let end = bytes.iter().rposition(|byte| *byte != 0);
    &bytes[..end.map_or(0, |last| last + 1)]
}

#[cfg(test)]
mod tests;
