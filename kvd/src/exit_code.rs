//! The process's exit codes, which follow sysexits(3) where it has a match.

use kvd_core::storage::{self, ErrorKind};

use crate::data_dir::DataDirError;

/// Success.
pub const OK: i32 = 0;

/// `kvd log verify` or a similar command found a torn record at the end of the log.
pub const TORN: i32 = 1;

/// `kvd import` found misfits in a dry run, or differences.
#[doc(hidden)]
pub const FINDINGS: i32 = 1;
/// `kvd status` found no quorum.
pub const NO_QUORUM: i32 = 1;

/// A wrong flag, key or subcommand.
pub const USAGE: i32 = 2;

/// An address is in use or cannot be bound.
pub const ADDRESS: i32 = 69;

/// A bug: a panic, or Raft stopped unexpectedly.
pub const PANIC: i32 = 70;

/// The log or the engine could not be read or written.
pub const IO: i32 = 74;

/// Another process uses the data directory, or is moving slots.
pub const LOCKED: i32 = 75;

/// The plugin or the data directory cannot be used as it is.
pub const CONFIG: i32 = 78;

/// A signal ended `kvd import` or `kvd shard`. Shells report the same code for SIGINT.
#[doc(hidden)]
pub const INTERRUPTED: i32 = 130;

/// Standard output was closed early. Shells report the same code for SIGPIPE.
pub const UNREAD: i32 = 141;

/// The code for an engine error. An I/O error does not imply that the data is unusable.
pub fn of_engine(error: &storage::Error) -> i32 {
    match error.kind() {
        ErrorKind::Io | ErrorKind::NoSpace => IO,
        _ => CONFIG,
    }
}

/// The exit code for a data directory error.
pub fn of_data_dir(error: &DataDirError) -> i32 {
    match error {
        DataDirError::Locked(_) => LOCKED,
        DataDirError::Io { .. } => IO,
        DataDirError::Foreign { .. }
        | DataDirError::Absent(_)
        | DataDirError::HalfRebuilt(_)
        | DataDirError::HalfMigrated(_)
        | DataDirError::Backend { .. } => CONFIG,
    }
}
