//! One measure of what commands cost, so that apply can bound an entry.
//!
//! A unit is a byte that a command keeps in memory, or a few nanoseconds. The code that does the work
//! counts it here, and [`run_write`](crate::command::run_write) charges the sum to its transaction.
//!
//! From [`WORK_LEVEL`](crate::level::WORK_LEVEL) on, these counts are replicated behaviour. They must
//! follow from the command and the logical state alone: never from a cache, a memtable, a run of
//! commands or a member's subscribers. `tests/releases/work` has the counts of each released level.

use std::cell::Cell;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::allowance::{self, Allowance, Stopped};

/// After this much work, an entry defers all commands but light ones.
pub const ENTRY_WORK: u64 = 8 << 20;

/// The work of the light commands that may still follow.
pub(crate) const LIGHT_WORK: u64 = ENTRY_WORK / 4;

/// The most work of a read that shares an entry with its connection's writes. Every member does it,
/// while all writes wait. It allows a reply of about two thousand short elements.
pub const LOGGED_READ_WORK: u64 = ENTRY_WORK / 32;

/// The name of the command that apply executes, for the errors of the requests that wait for it.
pub type RunningCommand = Mutex<Option<&'static str>>;

/// What can be counted. Each value is its price in quarters of a unit.
#[derive(Clone, Copy)]
pub(crate) enum Work {
    /// A byte of a value or a page that is looked at.
    Read = 1,
    /// A byte of a page that is taken for a change. Commands share the upper pages of a tree.
    Edited = 2,
    /// A byte of a new value, page, result or long reply, or a step of a tight loop.
    Written = 4,
    /// A byte of JSON text that becomes a tree.
    Parsed = 8,
    /// A value that a JSON path visits.
    Visited = 12,
    /// An element or a key that a scan passes.
    Scanned = 64,
    /// A unit of `search::upkeep`.
    Indexed = 224,
}

thread_local! {
    static QUARTERS: Cell<u64> = const { Cell::new(0) };
    /// See [`stopping_above`].
    static UNITS_MAX: Cell<u64> = const { Cell::new(u64::MAX) };
}

impl Work {
    #[inline]
    pub(crate) fn count(self, amount: usize) {
        // Outside `measure` the sum only grows, and nothing reads it.
        let quarters = (amount as u64).wrapping_mul(self as u64);
        QUARTERS.set(QUARTERS.get().wrapping_add(quarters));
    }

    /// Counts work that is about to be done, but only within [`stopping_above`]. Released levels do not
    /// count it for other commands.
    #[inline]
    pub(crate) fn ask_for(self, amount: usize) -> Result<(), Stopped> {
        if UNITS_MAX.get() == u64::MAX {
            return Ok(());
        }
        self.count(amount.min(u32::MAX as usize));
        check_limit()
    }
}

/// Returns the units that `run` has counted. An enclosing call does not see them.
#[inline]
pub(crate) fn measure<T>(run: impl FnOnce() -> T) -> (T, u64) {
    let outer = QUARTERS.replace(0);
    let result = run();
    (result, QUARTERS.replace(outer) / 4)
}

/// For work that only some members do, or that is counted in another way.
#[inline]
pub(crate) fn uncounted<T>(run: impl FnOnce() -> T) -> T {
    let _outer = OuterLimit(UNITS_MAX.replace(u64::MAX));
    measure(run).0
}

/// Restores `UNITS_MAX`, also after a panic.
struct OuterLimit(u64);

impl Drop for OuterLimit {
    fn drop(&mut self) {
        UNITS_MAX.set(self.0);
    }
}

/// Runs a read, and may stop it once it has counted more than `units_max`.
///
/// Members can stop at different points, or not at all. They agree if the caller also rejects a read
/// that has ended above the limit.
pub(crate) fn stopping_above<T>(units_max: u64, read: impl FnOnce() -> T) -> Result<T, Stopped> {
    struct WorkLimit;

    impl Allowance for WorkLimit {
        fn allows(&self, _bytes: usize) -> bool {
            is_within_limit()
        }

        fn limit_time(&self, _: Duration) {}
    }

    let _outer = OuterLimit(UNITS_MAX.replace(units_max));
    measure(|| allowance::within(Arc::new(WorkLimit), 0, read)).0
}

#[inline]
fn is_within_limit() -> bool {
    QUARTERS.get() / 4 <= UNITS_MAX.get()
}

/// Fails if the read has passed the limit of [`stopping_above`]. It belongs in each loop that counts
/// work without asking its allowance for memory.
#[inline]
pub(crate) fn check_limit() -> Result<(), Stopped> {
    if is_within_limit() {
        return Ok(());
    }
    allowance::reserve(0)
}

#[cfg(test)]
mod tests;
