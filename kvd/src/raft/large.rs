//! The rule for large entries: Raft's thread never copies, checks or reads one in a single step.
//!
//! That thread also sends and answers the heartbeats, and one copy of 300 MB takes longer than an
//! election timeout. The work goes to another thread, or yields after each piece. Such an entry also
//! gets time for its size before a wait counts as a fault.

use std::time::Duration;

use kvd_core::work::ENTRY_WORK;
use tokio::time::Instant;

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

/// The changes of one large command, whose checkpoint may hold up apply for long.
///
/// Members reach that checkpoint at different times, so comparing them would find a fault in the first.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LargeChanges {
    index: u64,
    overdue_at: Instant,
}

impl LargeChanges {
    /// `None` unless the entries up to `index` have just changed far more than a bounded entry can.
    pub(crate) fn of(index: u64, bytes: usize) -> Option<Self> {
        // An engine writes scattered changes at about half the speed of the log.
        (bytes as u64 >= 4 * ENTRY_WORK).then(|| LargeChanges {
            index,
            overdue_at: Instant::now() + 2 * extra_commit_time(bytes),
        })
    }

    /// Whether they explain a wait for an engine that has synced the entries up to `durable_index`.
    pub(crate) fn explain_wait(self, durable_index: u64) -> bool {
        durable_index < self.index && Instant::now() < self.overdue_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn large_changes_explain_a_wait_until_they_are_durable_or_overdue() {
        assert!(LargeChanges::of(7, 2 * ENTRY_WORK as usize).is_none());
        let changes = LargeChanges::of(7, 80 << 20).unwrap();
        tokio::time::advance(Duration::from_secs(19)).await;
        assert!(changes.explain_wait(6) && !changes.explain_wait(7));
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(!changes.explain_wait(6));
    }
}
