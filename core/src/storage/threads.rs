//! The threads on which scans and read-ahead wait for a slow engine.

use std::sync::OnceLock;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use super::Stopwatch;

/// The threads of one caller, and of all together. This bounds their memory and their share of the disk.
pub(super) const OWN_MAX: usize = 32;
static FREE: AtomicUsize = AtomicUsize::new(2 * OWN_MAX);

/// What a process lends to its stores.
pub struct ReadThreads {
    pub stopwatch: Stopwatch,
    /// Calls the function with each number below the first argument, each on another thread. It
    /// skips those for which it gets none.
    pub each: fn(usize, &(dyn Fn(usize) + Sync)),
}

static THREADS: OnceLock<ReadThreads> = OnceLock::new();

/// Without this call, a reader has one read in flight.
pub fn overlap_reads_with(threads: ReadThreads) {
    THREADS.get_or_init(|| threads);
}

pub(super) fn lent() -> Option<&'static ReadThreads> {
    THREADS.get()
}

/// The right to use this many threads.
pub(super) struct ThreadPermit(pub(super) usize);

impl ThreadPermit {
    /// It never waits. One thread would gain nothing.
    pub(super) fn up_to(wanted: usize) -> Option<Self> {
        let share = |free: usize| free.min(wanted).min(OWN_MAX);
        let take = |free| (share(free) > 1).then(|| free - share(free));
        let free = FREE.fetch_update(Relaxed, Relaxed, take).ok()?;
        Some(ThreadPermit(share(free)))
    }
}

impl Drop for ThreadPermit {
    fn drop(&mut self) {
        FREE.fetch_add(self.0, Relaxed);
    }
}
