//! A proposal copies its requests. Large ones wait for room, so that few are in memory twice.

use std::pin::pin;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use derive_new::new;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

pub(super) const LARGE_BYTES: usize = 256 << 10;
const COPIED_BYTES_MAX: usize = 6 << 20;

/// How often a waiting proposal checks whether the earlier ones fail.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

#[derive(new)]
pub(super) struct LargeWrites {
    #[new(value = "Semaphore::new(COPIED_BYTES_MAX)")]
    room: Semaphore,
    #[new(default)]
    executed: AtomicU64,
    #[new(default)]
    failed: AtomicU64,
}

impl LargeWrites {
    /// Gives up while proposals only fail, because their deadlines would add up. It keeps waiting
    /// while they are merely slow.
    pub(super) async fn room_for(
        &self,
        bytes: usize,
        has_leader: impl Fn() -> bool,
    ) -> Option<SemaphorePermit<'_>> {
        // One huge request leaves room for the others.
        let permits = bytes.min(COPIED_BYTES_MAX / 2) as u32;
        let mut wait = pin!(self.room.acquire_many(permits));
        loop {
            let (executed, failed) = (self.executed.load(Relaxed), self.failed.load(Relaxed));
            if let Ok(room) = timeout(CHECK_INTERVAL, wait.as_mut()).await {
                return room.ok();
            }
            if self.executed.load(Relaxed) == executed
                && (self.failed.load(Relaxed) > failed || !has_leader())
            {
                return None;
            }
        }
    }

    /// Records the end of a proposal that had room.
    pub(super) fn record(&self, was_executed: bool) {
        match was_executed {
            true => self.executed.fetch_add(1, Relaxed),
            false => self.failed.fetch_add(1, Relaxed),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_bound_holds_through_a_stall_but_not_through_failures() {
        let writes = LargeWrites::new();
        let room = |has_leader| writes.room_for(COPIED_BYTES_MAX, move || has_leader);
        let _held = [room(true).await.unwrap(), room(true).await.unwrap()];
        let (mut waiting, long) = (pin!(room(true)), 10 * CHECK_INTERVAL);
        assert!(timeout(long, waiting.as_mut()).await.is_err());
        writes.record(false);
        assert!(timeout(long, waiting).await.unwrap().is_none());
        assert!(timeout(long, room(false)).await.unwrap().is_none());
    }
}
