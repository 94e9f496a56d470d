//! What the log's disk is doing, readable while a call to it hangs.

use std::sync::Mutex;
use std::time::Duration;

use kvd_core::lock::Locked as _;
use tokio::time::Instant;

/// The usual time of a flush is the median of this many.
const FLUSHES_KEPT: usize = 5;

/// The log's running and recent calls to its disk.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LogActivity {
    /// Completed flushes.
    pub(crate) flushes: u64,
    /// The bytes of the running flush's entries.
    pub(crate) flushing: Option<u64>,
    /// The start of the running flush.
    pub(crate) flushing_since: Option<Instant>,
    reads: u64,
    readers: usize,
    /// The bytes of the entries in all flushes that have begun.
    covered: u64,
    /// Newest first.
    times: [Duration; FLUSHES_KEPT],
}

impl LogActivity {
    /// A number that stays the same for as long as one flush runs.
    pub(crate) fn running_flush(&self) -> Option<u64> {
        self.flushing.map(|_| self.flushes)
    }

    /// The same for reads.
    pub(crate) fn running_read(&self) -> Option<u64> {
        (self.readers > 0).then_some(self.reads)
    }

    pub(crate) fn last_flush_time(&self) -> Duration {
        self.times[0]
    }

    pub(crate) fn usual_flush_time(&self) -> Duration {
        let mut times = self.times;
        times.sort();
        times[FLUSHES_KEPT / 2]
    }
}

#[derive(Default)]
pub(super) struct SharedActivity(Mutex<LogActivity>);

impl SharedActivity {
    pub(super) fn current(&self) -> LogActivity {
        *self.0.locked()
    }

    pub(super) fn flush_begins(&self, appended_bytes: u64) {
        let mut activity = self.0.locked();
        activity.flushing = Some(appended_bytes.saturating_sub(activity.covered));
        activity.covered = appended_bytes;
        activity.flushing_since = Some(Instant::now());
    }

    pub(super) fn flush_ended(&self, took: Duration) {
        let mut activity = self.0.locked();
        activity.flushing = None;
        activity.flushing_since = None;
        activity.flushes += 1;
        activity.times.rotate_right(1);
        activity.times[0] = took;
    }

    pub(super) fn reading<T>(&self, read: impl FnOnce() -> T) -> T {
        self.0.locked().readers += 1;
        let result = read();
        let mut activity = self.0.locked();
        activity.readers -= 1;
        activity.reads += 1;
        result
    }
}
