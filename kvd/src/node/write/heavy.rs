//! Paces heavy batches: those that apply has deferred, and the later parts of their pipelines.
//!
//! Only one entry in flight has any, so a light batch waits for little of their work. That entry takes
//! about as many as last fitted, oldest first, so that few are logged in vain and none starves.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd_core::lock::Locked as _;
use tokio::time::Instant;

/// While the table has no room for a heavy entry, the next waits this long in the queue, where light
/// batches can pass it. In the log they would wait with it.
const ROOM_WAIT_MAX: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct HeavyBatches {
    is_in_flight: AtomicBool,
    fitted: AtomicUsize,
    ended_at: Mutex<Option<Instant>>,
}

/// The entry in flight that has heavy batches.
pub(super) struct HeavyEntry(Arc<HeavyBatches>);

impl HeavyBatches {
    /// How many the next entry may take.
    pub(super) fn allowance(&self, lacks_room: impl FnOnce() -> bool) -> usize {
        let may_wait = self
            .ended_at
            .locked()
            .is_some_and(|at| at.elapsed() < ROOM_WAIT_MAX);
        if self.is_in_flight.load(Relaxed) || may_wait && lacks_room() {
            return 0;
        }
        1 + 2 * self.fitted.load(Relaxed)
    }

    pub(super) fn begin_entry(self: &Arc<Self>) -> HeavyEntry {
        self.is_in_flight.store(true, Relaxed);
        HeavyEntry(self.clone())
    }
}

impl HeavyEntry {
    /// Apply has executed `fitted` of them, at least in part.
    pub(super) fn end(self, fitted: usize) {
        self.0.fitted.store(fitted, Relaxed);
        *self.0.ended_at.locked() = Some(Instant::now());
    }
}

impl Drop for HeavyEntry {
    fn drop(&mut self) {
        self.0.is_in_flight.store(false, Relaxed);
    }
}
