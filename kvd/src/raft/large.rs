//! The rule for large entries: Raft's thread never copies, checks or reads one in a single step.
//!
//! That thread also sends and answers the heartbeats, and one copy of 300 MB takes longer than an
//! election timeout. The work goes to another thread, or yields after each piece.

use std::time::Duration;

use crate::env::{self, Workers};

/// An entry or frame is large from this size on. A smaller one is copied within a few milliseconds.
pub(crate) const LARGE_ENTRY_BYTES: usize = 4 << 20;

/// The bytes of a large frame that are handled between two yields.
pub(crate) const PIECE_BYTES: usize = 1 << 20;

/// Runs `job`, whose work grows with `bytes`.
pub(crate) async fn on_worker_if_large<T: Send + 'static>(
    workers: &dyn Workers,
    bytes: usize,
    job: impl FnOnce() -> T + Send + 'static,
) -> T {
    if bytes < LARGE_ENTRY_BYTES {
        return job();
    }
    match env::blocking(workers, job).await {
        Some(result) => result,
        // The job has panicked or its runtime is stopping, so the process is about to end.
        None => std::future::pending().await,
    }
}

/// The time beyond the write timeout that uncommitted entries of this size get.
pub(crate) fn extra_commit_time(bytes: usize) -> Duration {
    /// A slow cloud disk, after a transfer to each follower.
    const BYTES_PER_SECOND: usize = 8 << 20;
    Duration::from_secs((bytes / BYTES_PER_SECOND) as u64)
}
