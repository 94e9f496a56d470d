//! Sets the limits of the engine's deltas, and has the flusher merge them between checkpoints.

use std::sync::Arc;
use std::time::Duration;

use derive_new::new;
use kvd_core::level::DELTAS_LEVEL;
use kvd_core::storage::DeltaLimits;
use tokio::time::{Instant, sleep};

use crate::node::disk::DiskGuard;
use crate::raft::apply::checkpoints::schedule::{LIMITED_CHANGES, UNSYNCED_MIN};
use crate::raft::apply::state_machine::StateMachine;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The node is quiet while the next this many changes take longer than the period. All deltas are
/// merged then, which makes uncached reads cheaper and frees the deltas' space.
const BUSY_CHANGES: u64 = 10_000;
const QUIET_PERIOD: Duration = Duration::from_secs(5);

/// Such a merge is not urgent. After a step beside this many reads, it pauses for this many times the
/// step's duration.
const BUSY_READS: u64 = 1000;
const REST_FACTOR: u32 = 3;

/// The deltas get the free space divided by this. A merge may need more space than it frees.
const DISK_PART: u64 = 8;

/// Their indexes get the limit of the unflushed changes divided by this.
const MEMORY_PART: usize = 8;

/// The task that merges deltas.
#[derive(new)]
pub(in crate::node) struct Merger {
    machine: StateMachine,
    disk: Arc<DiskGuard>,
}

impl Merger {
    pub(in crate::node) async fn run(self) {
        let store = self.machine.store();
        let (mut busy_changes, mut busy_at) = (store.changes(), Instant::now());
        loop {
            store.set_delta_limits(self.limits());
            if store.changes() - busy_changes >= BUSY_CHANGES {
                (busy_changes, busy_at) = (store.changes(), Instant::now());
            }
            let has_deltas = store.delta_counts().deltas > 0;
            if has_deltas && self.machine.flusher().merge_deltas(false).await {
                continue;
            }
            let (started, reads) = (Instant::now(), has_deltas.then(|| self.reads()));
            let is_quiet = busy_at.elapsed() >= QUIET_PERIOD;
            if !(has_deltas && is_quiet && self.machine.flusher().merge_deltas(true).await) {
                sleep(POLL_INTERVAL).await;
            } else if reads.is_some_and(|before| self.reads() >= before + BUSY_READS) {
                sleep(started.elapsed() * REST_FACTOR).await;
            }
        }
    }

    fn reads(&self) -> u64 {
        let cache = self.machine.store().cache_counts();
        cache.hits + cache.misses
    }

    fn limits(&self) -> DeltaLimits {
        let (disk, store) = (self.disk.budget(), self.machine.store());
        let changes_max = disk.unsynced_changes_max();
        // An earlier version refuses a mark of this level, and would not see the deltas.
        let level = self.machine.durable().map_or(0, |durable| durable.level);
        let is_allowed = level >= DELTAS_LEVEL && !disk.is_low() && changes_max >= LIMITED_CHANGES;
        let room = disk.free.saturating_sub(disk.floor);
        DeltaLimits {
            bytes: if is_allowed { room / DISK_PART } else { 0 },
            memory: store.counters().unflushed_bytes_max / MEMORY_PART,
            free_bytes: disk.free.saturating_sub(disk.floor / 4),
            step_changes: usize::try_from(changes_max.max(UNSYNCED_MIN)).unwrap_or(usize::MAX),
        }
    }
}
