//! The state machine's progress, published by its workers and read by the rest of the node.

use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd_core::keyspace::{ExpiryFloor, Lookups};
use kvd_core::lock::Locked as _;
use kvd_core::resp::Reply;
use kvd_core::work::RunningCommand;
use tokio::sync::watch;
use tokio::time::Instant;

use super::cache::Cache;
use super::costs::BatchCosts;
use super::entries::digests::Digests;
use super::entries::executor::Executor;
use super::position::Position;
use crate::env::Watched as _;
use crate::metrics::command_times::CommandTimes;
use crate::raft::large::LargeChanges;
use crate::routing::Routing;

/// The state machine's progress.
#[derive(Debug, Clone, Copy)]
pub struct ApplyProgress {
    /// Index of the last applied entry.
    pub index: u64,
    /// Its term.
    pub term: u64,
    /// Replicated time.
    pub time_ms: u64,
    /// The last index of the latest snapshot installed since startup; 0 for none. Entries up to it
    /// may not have been applied here individually.
    pub installed: u64,
    /// The index of the last entry with a timestamp; 0 if none was applied since startup.
    pub stamped: u64,
    /// When it was applied here.
    pub at: Instant,
    /// Some expired keys were left for the next entry to remove.
    pub due_left: bool,
    /// Some keys may have an expiry.
    pub expiring: bool,
}

/// The state machine's notifications to the node.
pub trait Observer: Send + Sync {
    /// A command batch from `origin` was applied.
    fn applied(&self, origin: u64, sequence: u64, index: u64, replies: &[Reply]);

    /// As [`applied`](Self::applied), with the times that the commands took on this node.
    #[doc(hidden)]
    fn applied_in(
        &self,
        origin: u64,
        sequence: u64,
        index: u64,
        replies: &[Reply],
        _times: &CommandTimes,
    ) {
        self.applied(origin, sequence, index, replies);
    }

    /// The reads of a command batch have looked keys up. `origin` is `None` if this node has appended
    /// the batch for a client of its own.
    #[doc(hidden)]
    fn looked_up(&self, _origin: Option<u64>, _lookups: Lookups) {}

    /// So many keys were evicted.
    #[doc(hidden)]
    fn evicted(&self, _keys: u64) {}

    /// The state machine has stopped permanently, with this exit code.
    fn stopped(&self, code: i32, reason: &str);
}

/// The state shared between the workers and the handle.
pub(super) struct WorkerState {
    pub(super) position: Mutex<Position>,
    /// The newest durable position: the purge floor.
    pub(super) durable: Mutex<Option<Position>>,
    pub(super) progress: watch::Sender<ApplyProgress>,
    /// The index and the level of `position`, which every request needs.
    pub(super) applied_index: AtomicU64,
    pub(super) level: AtomicU16,
    /// See `StateMachine::has_changed_nothing`.
    pub(super) has_changed_nothing: AtomicBool,
    /// An index, and the floor that holds in its state.
    pub(super) expiry_floor: Mutex<(u64, ExpiryFloor)>,
    pub(super) large_changes: Mutex<Option<LargeChanges>>,
    pub(super) digests: Digests,
    /// The index of the entry whose responder is being called, and the times of its batches. The
    /// released `Applied` has no place for them.
    pub(super) answered_times: Mutex<(u64, Vec<CommandTimes>)>,
    /// Snapshots installed since startup.
    pub(super) installations: AtomicU64,
    /// The entries up to this index may have been applied before the start.
    pub(super) last_index_at_start: u64,
    /// Expired keys removed since startup.
    pub(super) expired: AtomicU64,
    /// Deleted collections whose pages are still in the engine.
    pub(super) garbage: AtomicU64,
    /// A database may have a search index.
    pub(super) has_indexes: AtomicBool,
    pub(super) script_timing: ApplyTiming,
    /// For the entries without scripts.
    pub(super) command_timing: ApplyTiming,
    pub(super) running: Arc<RunningCommand>,
    pub(super) costs: Arc<BatchCosts>,
    pub(super) cache: Arc<Cache>,
    pub(super) routing: Arc<Routing>,
}

/// An apply that takes this long is a long one.
const LONG_APPLY: Duration = Duration::from_secs(1);

/// The flush of a long apply may hold up later entries for this multiple of its duration.
const FLUSH_FACTOR: u32 = 4;

/// A rehearsal counts as part of its apply, up to this multiple of it. A script that is slow but
/// changes little causes no long flush.
const REHEARSAL_FACTOR: u32 = 8;

/// Times entries, to tell a long apply, which is worth waiting for, from a stalled engine.
#[derive(Default)]
pub(super) struct ApplyTiming(Mutex<Timing>);

#[derive(Default)]
struct Timing {
    running_since: Option<Instant>,
    /// When the last long apply should have been flushed.
    flushed_by: Option<Instant>,
}

impl ApplyTiming {
    /// `apply` also returns the time that its entries took before their append.
    pub(super) fn measure<T>(&self, apply: impl FnOnce() -> (T, Duration)) -> T {
        let began = Instant::now();
        self.0.locked().running_since = Some(began);
        let (result, rehearsed) = apply();
        let (took, mut timing) = (began.elapsed(), self.0.locked());
        timing.running_since = None;
        let took = took + rehearsed.min(REHEARSAL_FACTOR * took);
        if took >= LONG_APPLY {
            timing.flushed_by = Some(Instant::now() + FLUSH_FACTOR * took);
        }
        result
    }

    pub(super) fn running_for(&self) -> Option<Duration> {
        self.0.locked().running_since.map(|since| since.elapsed())
    }

    /// An apply that exceeds `limit` counts as stalled.
    pub(super) fn is_long(&self, limit: Duration) -> bool {
        let timing = self.0.locked();
        let is_long = |since: Instant| (LONG_APPLY..limit).contains(&since.elapsed());
        timing.running_since.is_some_and(is_long)
            || timing.flushed_by.is_some_and(|by| Instant::now() < by)
    }
}

impl WorkerState {
    /// Raises the durable position. It never falls, as the log may be purged up to it.
    pub(super) fn set_durable(&self, position: Position) {
        let mut durable = self.durable.locked();
        let stands = durable.as_ref().and_then(|durable| durable.log_id);
        if position.log_id >= stands {
            *durable = Some(position);
        }
    }

    /// Publishes the executor's position, and the index of a snapshot just installed.
    pub(super) fn publish(&self, executor: &Executor, installed: Option<u64>) {
        let position = executor.position();
        {
            let mut shared = self.position.locked();
            if shared.membership.log_id() != position.membership.log_id() {
                shared.membership = position.membership.clone();
            }
            (shared.log_id, shared.time_ms, shared.level) =
                (position.log_id, position.time_ms, position.level);
        }
        self.level.store(position.level, Ordering::Release);
        self.applied_index
            .store(position.index(), Ordering::Release);
        self.has_changed_nothing
            .store(executor.has_changed_nothing, Ordering::Relaxed);
        *self.expiry_floor.locked() = (position.index(), executor.expiry_floor());
        *self.large_changes.locked() = executor.large_changes;
        self.has_indexes
            .store(executor.has_indexes(), Ordering::Relaxed);
        let (before, now) = (self.progress.current(), Instant::now());
        // Without a new timestamp from a leader, time is still measured from the last one.
        let told = installed.is_none() && executor.stamped() != before.stamped;
        let gone_on = before.time_ms + now.duration_since(before.at).as_millis() as u64;
        let behind = Duration::from_millis(gone_on.saturating_sub(position.time_ms));
        let at = match told || before.time_ms == 0 || position.time_ms < before.time_ms {
            true => now,
            false => now.checked_sub(behind).unwrap_or(now),
        };
        let installed = installed.unwrap_or(before.installed);
        self.progress.send_replace(ApplyProgress {
            index: position.index(),
            term: position.log_id.map_or(0, |id| id.leader_id.term),
            time_ms: position.time_ms,
            installed,
            stamped: executor.stamped(),
            at,
            due_left: executor.due_left(),
            expiring: executor.expiring(),
        });
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_long_rehearsal_counts_only_if_its_result_is_large() {
        for (publishing_ms, is_long) in [(1, false), (300, true)] {
            let timing = ApplyTiming::default();
            timing.measure(|| {
                // The clock moves at the first poll.
                tokio::time::advance(Duration::from_millis(publishing_ms)).now_or_never();
                ((), Duration::from_secs(2))
            });
            assert_eq!(timing.is_long(Duration::MAX), is_long);
        }
    }
}
