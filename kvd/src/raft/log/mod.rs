//! The Raft log: openraft's storage traits over a [`Journal`], with group commit and fail-stop.
//!
//! At most one flush is in progress. Records that arrive meanwhile share the next flush, which
//! starts as soon as the current one ends. So a single writer waits for one sync, and concurrent
//! writers share one. Entries, votes and truncations form one sequence of records, and each
//! completes only when its flush has ended.
//!
//! After a failed write or sync nothing more is written: all waiters get the error, and the process
//! is asked to exit. The operating system may already have dropped the pages that it failed to
//! write, so a second sync would report success for data that is gone. The next open compares the last
//! file with the disk for the same reason.

mod check;
mod chunk;
mod copy;
mod files;
mod flush_mark;
mod format;
mod hold;
mod journal;
mod pending;
mod preallocation;
mod rebuild;
mod record;
mod removal;
mod restart;
mod scan;
mod store;
mod torn;
mod writer;

pub use check::{Change, End};
pub use copy::{copy, exists};
pub use files::FileJournal;
pub use format::{Identity, OpenError};
pub use hold::{HELD_LOGS_MAX, HELD_TIME_MAX, Hold};
pub use journal::{Flushed, Journal, JournalState, MemoryDisk, MemoryJournal, SyncJob, Visit};
pub(crate) use rebuild::purge_stopped;
pub use rebuild::{Contents, rebuild};
pub use record::Body;
pub(crate) use restart::{REJOIN, check_torn_end, kept_after_snapshot};
pub use restart::{RestartError, RestartState, check_restart};
#[doc(hidden)]
pub use scan::fuzz_log;
pub use scan::{Record, Scan, scan};
pub(crate) use scan::{Scanned, scan_of};
pub(crate) use store::CHUNKS;
pub use store::{LogStats, LogStore, OnFatal};

/// The descriptors to reserve for the chunk files of a log with this purge threshold. They cover a
/// hold for a snapshot transfer.
pub(crate) fn open_files_max(log_bytes_max: u64) -> usize {
    let bytes = log_bytes_max.saturating_mul(HELD_LOGS_MAX + 1);
    usize::try_from(bytes.div_ceil(files::CHUNK_BYTES)).unwrap_or(usize::MAX)
}

/// The size of a log with this many chunk files.
pub(crate) fn bytes_of_files(files: usize) -> u64 {
    files::CHUNK_BYTES.saturating_mul(files as u64)
}

#[cfg(test)]
pub(super) use store::tests::held;

#[cfg(test)]
mod suite_tests;
