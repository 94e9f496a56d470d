//! Remembers for which waiters a batch has ended, so that none of them ends it again and again.

use std::collections::BTreeMap;

/// The yields of one batch, or of all chains of closed connections. A batch is given by its ticket.
#[derive(Default)]
pub(crate) struct Yields {
    /// By the ticket of the waiter.
    by_waiter: BTreeMap<u64, Yield>,
}

struct Yield {
    /// A ticket from its time. It does not concern the batches that have arrived later.
    at: u64,
    /// Apply has found a job for the waiter. If it still waits, another node's worker has taken that.
    had_job: bool,
}

impl Yields {
    fn to(&self, waiter: u64, batch: u64) -> Option<&Yield> {
        self.by_waiter.get(&waiter).filter(|found| batch < found.at)
    }

    /// Whether `batch` has ended for this waiter before.
    pub(super) fn has_tried(&self, waiter: u64, batch: u64) -> bool {
        self.to(waiter, batch).is_some()
    }

    /// Whether `batch` may still end for this waiter.
    pub(super) fn counts(&self, waiter: u64, batch: u64) -> bool {
        waiter < batch && !self.to(waiter, batch).is_some_and(|found| found.had_job)
    }

    /// Whether `batch` has ended for at least `count` waiters.
    pub(super) fn has_reached(&self, count: usize, batch: u64) -> bool {
        let own = self.by_waiter.values().filter(|found| batch < found.at);
        own.take(count).count() == count
    }

    /// Records that a batch has ended for `waiter`. `now` is a new ticket.
    pub(super) fn record(&mut self, waiter: u64, now: u64, had_job: bool) {
        self.by_waiter.insert(waiter, Yield { at: now, had_job });
    }

    /// Forgets what concerns only the batches before `oldest`.
    pub(crate) fn forget_before(&mut self, oldest: u64) {
        self.by_waiter.retain(|_, found| oldest < found.at);
    }
}
