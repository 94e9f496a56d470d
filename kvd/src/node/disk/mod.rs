//! The disk guard: refuses growth before the log or the engine runs out of space.
//!
//! ```text
//! free space < floor + reserve   a leader answers MISCONF to commands that may grow the data
//!            < floor/2           a follower accepts no entries
//!            < floor/4           the ballast is released, so that deletes still find room
//! ```
//!
//! The reserve is the working space that the engine asks for. See docs/operate/sizing.md.
//!
//! Space is budgeted ahead, since an engine can fill a volume within one sync.

mod ballast;
mod budget;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use kvd_core::command::{self, Flags};
use kvd_core::lock::Locked as _;
use kvd_core::storage::{Call, Caps, Store};
use kvd_plugin_api::space;
use tokio::time::{Instant, sleep};

pub(in crate::node) use self::budget::{Budget, DiskRoom};
use crate::env::{self, Workers};
use crate::raft::apply::state_machine::StateMachine;
use crate::raft::entry::Group;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long, and in which steps, a write waits for a sync before it is refused.
const WAIT_MAX: Duration = Duration::from_secs(1);
const WAIT_STEP: Duration = Duration::from_millis(10);

/// A slow measurement is followed by a pause of this many times its duration.
const REST_FACTOR: u32 = 5;

/// The default floor is the volume's size divided by this, within these bounds.
const FLOOR_DIVISOR: u64 = 20;
const FLOOR_MIN: u64 = 16 << 20;
const FLOOR_MAX: u64 = 256 << 20;

/// What a node that takes no more writes leaves free for its next start.
const STOPPING_FLOOR: u64 = 4 << 20;

/// When a file is written.
#[derive(Clone, Copy)]
pub(in crate::node) enum FilePhase {
    Serving,
    Stopping,
}

/// The free space assumed on a file system that reports none.
const UNKNOWN_FREE: u64 = i64::MAX as u64;

/// Admits log entries against a [`Budget`] that background tasks keep up to date.
pub(in crate::node) struct DiskGuard {
    dir: PathBuf,
    engine_dir: PathBuf,
    budget: Mutex<Budget>,
    store: Mutex<Weak<Store>>,
    below: AtomicBool,
}

impl DiskGuard {
    /// Measures the volume of `dir`. On a full one this releases the ballast, because an engine
    /// may need space to open.
    pub(in crate::node) fn new(dir: &Path, engine_dir: PathBuf, floor: Option<u64>) -> Self {
        let total = space::volume(dir).map_or_else(
            |error| {
                tracing::warn!(%error, "cannot measure free space: the disk guard is off");
                0
            },
            |volume| volume.total_bytes,
        );
        let floor = floor.unwrap_or((total / FLOOR_DIVISOR).clamp(FLOOR_MIN, FLOOR_MAX));
        let guard = DiskGuard {
            dir: dir.to_owned(),
            engine_dir,
            budget: Mutex::new(Budget {
                floor,
                free: UNKNOWN_FREE,
                ..Budget::default()
            }),
            store: Mutex::default(),
            below: AtomicBool::new(false),
        };
        guard.measure_volume();
        guard
    }

    fn lock(&self) -> MutexGuard<'_, Budget> {
        let store = self.store.locked().upgrade();
        let unflushed = store.map_or(0, |store| store.waiting().bytes);
        let mut budget = self.budget.locked();
        budget.unflushed = unflushed as u64;
        budget
    }

    pub(in crate::node) fn budget(&self) -> Budget {
        *self.lock()
    }

    /// The free space less what admitted entries will take.
    pub(in crate::node) fn free(&self) -> u64 {
        Budget {
            reserve: 0,
            reusable: 0,
            ..self.budget()
        }
        .available(0)
    }

    pub(in crate::node) fn floor(&self) -> u64 {
        self.lock().floor
    }

    /// Whether the last measurement was below the floor.
    pub(in crate::node) fn is_below(&self) -> bool {
        self.below.load(Ordering::Relaxed)
    }

    /// Briefly delays a burst that only the estimates for unsynced writes would refuse.
    pub(in crate::node) async fn wait_for_space(&self, bytes: usize) {
        let mut waited = Duration::ZERO;
        while waited < WAIT_MAX && self.budget().may_fit_soon(bytes as u64) {
            sleep(WAIT_STEP).await;
            waited += WAIT_STEP;
        }
    }

    /// Admits `bytes` of entries on a leader, if the available space stays above the floor.
    pub(in crate::node) fn spend(&self, bytes: usize) -> bool {
        self.spend_if(bytes, |budget, bytes| {
            budget.available(bytes) >= budget.floor
        })
    }

    /// Admits `bytes` of entries on a follower.
    pub(in crate::node) fn spend_as_follower(&self, bytes: usize) -> bool {
        self.spend_if(bytes, |budget, bytes| {
            budget.available_to_follower(bytes) >= budget.floor / 2
        })
    }

    /// Admits `bytes` of a temporary file, if the free space stays above the floor.
    pub(in crate::node) fn spend_on_file(&self, bytes: usize) -> bool {
        self.spend_on_file_of(FilePhase::Serving, bytes)
    }

    /// Admits `bytes` of a file, if that leaves the space that the node needs in this phase.
    pub(in crate::node) fn spend_on_file_of(&self, phase: FilePhase, bytes: usize) -> bool {
        let mut budget = self.lock();
        let floor = match phase {
            FilePhase::Serving => budget.floor,
            FilePhase::Stopping => budget.floor.min(STOPPING_FLOOR),
        };
        let free = budget.free.saturating_sub(bytes as u64);
        let fits = Budget {
            free,
            reusable: 0,
            ..*budget
        }
        .available(0)
            >= floor;
        if fits {
            budget.free = free;
        }
        fits
    }

    fn spend_if(&self, bytes: usize, fits: fn(&Budget, u64) -> bool) -> bool {
        let mut budget = self.lock();
        let fits = fits(&budget, bytes as u64);
        if fits {
            budget.admitted += bytes as u64;
        }
        fits
    }

    /// An engine sync begins that covers everything admitted so far.
    pub(in crate::node) fn sync_begins(&self) {
        let mut budget = self.lock();
        budget.syncing += std::mem::take(&mut budget.admitted);
    }

    /// Sets space aside for a compaction's copy, until called with `None`.
    pub(in crate::node) fn set_compacting(&self, copy_bytes: Option<u64>) {
        let mut budget = self.lock();
        budget.compaction_peak = copy_bytes.map_or(0, |bytes| budget.engine + bytes);
    }

    fn measure_volume(&self) {
        let Ok(volume) = space::volume(&self.dir) else {
            return;
        };
        self.lock().free = volume.free_bytes;
        let budget @ Budget {
            free,
            floor,
            reserve,
            ..
        } = self.budget();
        ballast::adjust(&self.dir, free, floor);
        if budget.compaction_peak > 0 {
            // The copy is temporary, and no reason to transfer leadership.
            return;
        }
        let below = budget.is_below();
        match (self.below.swap(below, Ordering::Relaxed), below) {
            (false, true) => tracing::error!(
                free,
                floor,
                reserve,
                "the disk is nearly full: commands that may grow the data are refused"
            ),
            (true, false) => tracing::info!(free, floor, "the disk has enough free space again"),
            _ => {}
        }
    }
}

/// Whether any command of a batch may grow the data.
pub(in crate::node) fn grows(group: &Group) -> bool {
    let (mut args, mut commands) = (Vec::new(), group.commands());
    while let Ok(true) = commands.next_into(&mut args) {
        if command::lookup(&args).is_ok_and(|spec| spec.has(Flags::DENYOOM)) {
            return true;
        }
    }
    false
}

impl DiskGuard {
    /// Keeps the measurements current for as long as `machine` runs. Awaits `on_below` each time that
    /// the space falls below the floor.
    pub(in crate::node) async fn run<F: Future<Output = ()>>(
        self: &Arc<Self>,
        machine: &StateMachine,
        workers: &dyn Workers,
        on_below: impl Fn() -> F,
    ) {
        *self.store.locked() = Arc::downgrade(machine.store());
        self.set_compacting(None);
        // Calls into the engine may block for long, and must not delay the volume's measurement.
        tokio::join!(
            self.watch_volume(machine, workers, on_below),
            self.watch_engine(machine, workers),
            self.watch_reusable(machine, workers)
        );
    }

    async fn watch_volume<F: Future<Output = ()>>(
        self: &Arc<Self>,
        machine: &StateMachine,
        workers: &dyn Workers,
        on_below: impl Fn() -> F,
    ) {
        let durable = machine.has_durable_engine();
        let mut was_below = false;
        loop {
            if !durable {
                // A volatile engine writes nothing until the log is purged.
                self.lock().admitted = 0;
            }
            let guard = self.clone();
            env::blocking(workers, move || guard.measure_volume()).await;
            machine
                .flusher()
                .limit_unsynced(self.budget().unsynced_changes_max());
            let below = self.is_below();
            if below && !was_below {
                on_below().await;
            }
            was_below = below;
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn watch_engine(self: &Arc<Self>, machine: &StateMachine, workers: &dyn Workers) {
        loop {
            let started = Instant::now();
            self.measure(machine, workers).await;
            let budget = self.budget();
            let rest = started.elapsed() * REST_FACTOR;
            let plenty = budget.available(0) / 16 > budget.floor;
            sleep(match plenty {
                true => 10 * rest.clamp(POLL_INTERVAL, 10 * POLL_INTERVAL),
                false => rest.clamp(POLL_INTERVAL, 10 * POLL_INTERVAL),
            })
            .await;
        }
    }

    /// While space is short, asks the engine after each sync how much of its files it can reuse.
    async fn watch_reusable(&self, machine: &StateMachine, workers: &dyn Workers) {
        let engine = machine.store().engine();
        let Some(costs) = engine.costs() else { return };
        let mut measured_at = None;
        loop {
            let started = Instant::now();
            let budget = Budget {
                reusable: 0,
                ..self.budget()
            };
            let version =
                Some([Call::Sync, Call::Compact, Call::Replace].map(|call| costs.of(call).calls));
            if budget.reserve == 0 || !budget.is_low() {
                self.lock().reusable = 0;
                measured_at = None;
            } else if measured_at != version {
                measured_at = version;
                let engine = engine.clone();
                let ask = move || engine.property(space::REUSABLE_BYTES)?.parse().ok();
                let reusable = env::blocking(workers, ask).await;
                self.lock().reusable = reusable.flatten().unwrap_or(0);
            }
            sleep(POLL_INTERVAL.max(started.elapsed() * REST_FACTOR)).await;
        }
    }

    /// Measures the engine's files, its reserve and the volume now.
    pub(in crate::node) async fn measure(
        self: &Arc<Self>,
        machine: &StateMachine,
        workers: &dyn Workers,
    ) {
        let (guard, engine) = (self.clone(), machine.store().engine().clone());
        let snapshots = machine.snapshot_dir().clone();
        let measure = move || {
            let listed = engine
                .properties()
                .into_iter()
                .find(|name| name == space::RESERVE_BYTES);
            let mut reserve = listed.and_then(|name| engine.property(&name)?.parse().ok());
            let mut bytes = space::allocated_bytes(&guard.engine_dir);
            if !engine.caps().contains(Caps::DURABLE) {
                // The state is in a snapshot file, and the next one is written beside it.
                let newest = snapshots.complete().unwrap_or_default().pop();
                bytes = newest.map_or(0, |(_, path)| space::allocated_bytes(&path));
                reserve = Some(bytes);
            }
            {
                let mut budget = guard.lock();
                (budget.engine, budget.reserve) = (bytes, reserve.unwrap_or(0));
            }
            guard.measure_volume();
        };
        env::blocking(workers, measure).await;
    }

    /// The sync announced by [`DiskGuard::sync_begins`] has ended, and has been measured.
    pub(in crate::node) fn sync_ended(&self) {
        let mut budget = self.lock();
        let written = std::mem::take(&mut budget.syncing);
        budget.reusable = budget.reusable.saturating_sub(written);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::fixtures::group;

    #[test]
    fn removals_do_not_grow_the_data() {
        for (request, growing) in [
            (&["SET", "a", "1"][..], true),
            (&["APPEND", "a", "1"], true),
            (&["DEL", "a"], false),
            (&["GETDEL", "a"], false),
            (&["EXPIRE", "a", "1"], false),
            (&["FLUSHALL"], false),
        ] {
            assert_eq!(grows(&group(request)), growing, "{request:?}");
        }
    }
}
