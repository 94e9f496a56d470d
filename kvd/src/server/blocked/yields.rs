//! Remembers for which waiters a batch has ended, so that none of them ends it again and again.

use std::collections::BTreeMap;

/// A waiter that two ends of a batch have not served no longer counts for it. The workers of other nodes
/// may be taking all its jobs.
const YIELDS_MAX: u32 = 2;

/// The yields of one batch, or of all chains of closed connections. A batch is given by its ticket.
#[derive(Default)]
pub(crate) struct Yields {
    by_waiter: BTreeMap<u64, WaiterYields>,
}

struct WaiterYields {
    count: u32,
    /// A ticket from the time of the first. They do not concern the batches that have arrived later.
    since: u64,
}

impl Yields {
    /// How often `batch` has ended for the waiter with this ticket.
    pub(super) fn to(&self, waiter: u64, batch: u64) -> u32 {
        let yields = self.by_waiter.get(&waiter);
        yields
            .filter(|yields| batch < yields.since)
            .map_or(0, |yields| yields.count)
    }

    /// Whether `batch` may still end for that waiter.
    pub(super) fn counts(&self, waiter: u64, batch: u64) -> bool {
        waiter < batch && self.to(waiter, batch) < YIELDS_MAX
    }

    /// Whether `batch` has ended for at least `count` waiters.
    pub(super) fn has_served(&self, count: usize, batch: u64) -> bool {
        let own = self.by_waiter.values();
        own.filter(|yields| batch < yields.since)
            .take(count)
            .count()
            == count
    }

    /// Records that `batch` has ended for `waiter`. `now` is a new ticket.
    pub(super) fn record(&mut self, waiter: u64, batch: u64, now: u64) {
        let first = WaiterYields {
            count: 1,
            since: now,
        };
        match self.by_waiter.get_mut(&waiter) {
            Some(yields) if batch < yields.since => yields.count += 1,
            _ => drop(self.by_waiter.insert(waiter, first)),
        }
    }

    /// Forgets what concerns only the batches before `oldest`.
    pub(crate) fn forget_before(&mut self, oldest: u64) {
        self.by_waiter.retain(|_, yields| oldest < yields.since);
    }
}
