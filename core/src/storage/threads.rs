//! The threads on which scans, read-ahead and probes wait for an engine.

use std::sync::OnceLock;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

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
    /// Runs the first function on another thread, if it gets one, and the second on this thread.
    pub beside: fn(&mut (dyn FnMut() + Send), &mut dyn FnMut()),
    pub sleep: fn(Duration),
    /// If this thread does background work: what it must call after a read that has waited so long.
    /// The threads of `each` and `beside` inherit it.
    pub read_pacer: fn() -> Option<fn(Duration)>,
}

impl ReadThreads {
    /// Runs `work`, and meanwhile repeats `poll` on another thread. `poll` returns the pause before
    /// its next call.
    pub(super) fn polling<T>(
        &self,
        mut poll: impl FnMut() -> Duration + Send,
        work: impl FnOnce() -> T,
    ) -> T {
        let (running, ended) = mpsc::channel::<()>();
        let mut repeat =
            move || while ended.recv_timeout(poll()) == Err(RecvTimeoutError::Timeout) {};
        let mut job = Some((work, running));
        let mut result = None;
        (self.beside)(&mut repeat, &mut || {
            result = job.take().map(|(work, _running)| work());
        });
        result.expect("the second function always runs")
    }

    pub(super) fn time_of(&self, work: impl FnOnce()) -> Duration {
        let began = (self.stopwatch)();
        work();
        (self.stopwatch)().saturating_sub(began)
    }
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
        let free = FREE.try_update(Relaxed, Relaxed, take).ok()?;
        Some(ThreadPermit(share(free)))
    }
}

impl Drop for ThreadPermit {
    fn drop(&mut self) {
        FREE.fetch_add(self.0, Relaxed);
    }
}
