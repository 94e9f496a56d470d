//! The disk guard: refuses growth before the log or the engine runs out of space.
//!
//! ```text
//! free space < floor + reserve   on a leader, commands that may grow the data wait or get MISCONF
//!            < floor/2           a follower accepts no entries
//!            < floor/4           the ballast is released, so that deletes still find room
//! ```
//!
//! The reserve is the working space that the engine asks for. See docs/operate/sizing.md.
//!
//! Space is budgeted ahead, since an engine can fill a volume within one sync. What the log, a
//! checkpoint or a compaction holds for a while makes writes wait, and refuses none (see `budget`).

mod ballast;
mod budget;
mod meter;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use kvd_core::command::{self, Flags};
use kvd_core::lock::Locked as _;
use kvd_core::storage::Store;
use tokio::sync::{Notify, watch};

pub(in crate::node) use self::budget::{
    Budget, DEAD_BYTES_MIN, DiskRoom, SpaceVerdict, is_worth_compacting, space_for_copy,
};
use self::meter::MeterState;
use crate::env::{self, Watched as _};
use crate::log_throttle::Throttle;
use crate::raft::entry::Group;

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

/// A write's wait for room. The wait ends when this is dropped.
pub(in crate::node) struct RoomWait;

/// Admits log entries against a [`Budget`] that background tasks keep up to date.
pub(in crate::node) struct DiskGuard {
    dir: PathBuf,
    engine_dir: PathBuf,
    budget: Mutex<Budget>,
    store: Mutex<Weak<Store>>,
    below: AtomicBool,
    /// The files take memory, so a write that does not fit may end the process instead of failing.
    pub(in crate::node) is_in_memory: bool,
    meter: Mutex<MeterState>,
    /// The wait of the largest write that lacks room.
    wait: watch::Sender<Option<Weak<RoomWait>>>,
    upkeep_wanted: Notify,
    refusals: Throttle,
}

impl DiskGuard {
    /// Measures the volume of `dir`. On a full one this releases the ballast, because an engine
    /// may need space to open.
    pub(in crate::node) fn new(dir: &Path, engine_dir: PathBuf, floor: Option<u64>) -> Self {
        let total = env::usable_space(dir).map_or_else(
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
            is_in_memory: env::is_in_memory(dir),
            meter: Mutex::default(),
            wait: watch::Sender::new(None),
            upkeep_wanted: Notify::new(),
            refusals: Throttle::new(1),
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
        let mut budget = self.budget();
        budget.reserve = 0;
        budget.at_rest.reusable = 0;
        budget.available(0)
    }

    pub(in crate::node) fn floor(&self) -> u64 {
        self.lock().floor
    }

    /// Whether writes are refused, by the last measurement.
    pub(in crate::node) fn is_below(&self) -> bool {
        self.below.load(Ordering::Relaxed)
    }

    /// Whether writes wait for room, or are refused.
    pub(in crate::node) fn is_short(&self) -> bool {
        self.lock().is_short()
    }

    /// Admits `bytes` of entries on a leader, if the available space stays above the floor.
    pub(in crate::node) fn admit(&self, bytes: usize) -> SpaceVerdict {
        let mut budget = self.lock();
        budget.has_refused_entries = false;
        let verdict = budget.verdict(bytes as u64);
        if verdict == SpaceVerdict::Fits {
            budget.admitted += bytes as u64;
        }
        verdict
    }

    /// Takes back the admission of bytes that have not entered the log, so that no checkpoint would.
    pub(in crate::node) fn refund(&self, bytes: usize) {
        let mut budget = self.budget.locked();
        budget.admitted = budget.admitted.saturating_sub(bytes as u64);
    }

    /// Admits the effects of a script. It has run, so it borrows from the floor instead of waiting.
    pub(in crate::node) fn spend_on_script(&self, bytes: usize) -> bool {
        let mut budget = self.lock();
        let bytes = bytes as u64;
        let fits = match budget.verdict(bytes) {
            SpaceVerdict::Fits => true,
            SpaceVerdict::Later => budget.available_to_follower(bytes) >= budget.floor / 2,
            SpaceVerdict::Never => false,
        };
        if fits {
            budget.admitted += bytes;
        }
        fits
    }

    /// Asks the upkeep to make room for a write that fits [later](SpaceVerdict::Later).
    pub(in crate::node) fn await_room(&self, bytes: usize) -> Arc<RoomWait> {
        let wait = Arc::new(RoomWait);
        let mut budget = self.lock();
        if budget.awaited <= Some(bytes as u64) {
            budget.awaited = Some(bytes as u64);
            self.wait.send_replace(Some(Arc::downgrade(&wait)));
        }
        self.upkeep_wanted.notify_one();
        wait
    }

    /// Whether that write still has to wait.
    pub(in crate::node) fn is_awaited(&self) -> bool {
        if self.wait.current().is_none() {
            return false;
        }
        let mut budget = self.lock();
        let is_queued = self
            .wait
            .current()
            .is_some_and(|wait| wait.strong_count() > 0);
        match budget.awaited.map(|bytes| budget.verdict(bytes)) {
            Some(SpaceVerdict::Later) if is_queued => return true,
            Some(SpaceVerdict::Fits) => budget.lacked_for = Duration::ZERO,
            Some(SpaceVerdict::Later | SpaceVerdict::Never) | None => {}
        }
        budget.awaited = None;
        self.wait.send_replace(None);
        false
    }

    /// Waits until a write waits for room.
    pub(in crate::node) async fn until_awaited(&self) {
        // `self` keeps the sender alive, so this cannot fail.
        drop(self.wait.subscribe().wait_for(Option::is_some).await);
    }

    /// Waits until the upkeep should look at a short disk again. Only the upkeep may wait here.
    pub(in crate::node) async fn upkeep_wanted(&self) {
        self.upkeep_wanted.notified().await;
    }

    /// A disk that is below its floor has logged that already.
    pub(in crate::node) fn log_refusal(&self, bytes: usize) {
        if !self.is_below() && self.refusals.pass(String::new()).is_some() {
            let Budget { free, floor, .. } = self.budget();
            tracing::warn!(
                bytes,
                free,
                floor,
                "refused a write that the disk has no room for"
            );
        }
    }

    /// Admits `bytes` of entries on a follower.
    pub(in crate::node) fn spend_as_follower(&self, bytes: usize) -> bool {
        let mut budget = self.lock();
        let fits = budget.available_to_follower(bytes as u64) >= budget.floor / 2;
        if fits {
            budget.admitted += bytes as u64;
        }
        // A heartbeat says nothing about the entries.
        if bytes > 0 {
            budget.has_refused_entries = !fits;
        }
        fits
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
        let mut after = *budget;
        after.free = free;
        after.at_rest.reusable = 0;
        let fits = after.available(0) >= floor;
        if fits {
            budget.free = free;
        }
        fits
    }

    /// An engine sync begins that covers everything admitted so far.
    pub(in crate::node) fn sync_begins(&self) {
        let mut budget = self.lock();
        budget.syncing += std::mem::take(&mut budget.admitted);
        self.meter.locked().is_syncing = true;
    }

    /// That sync has ended. The caller must measure the disk next.
    pub(in crate::node) fn sync_ended(&self) {
        self.meter.locked().is_syncing = false;
    }

    /// Sets the size that the engine would have after a compaction; `None` if none would begin.
    pub(in crate::node) fn set_compacted_size(&self, bytes: Option<u64>) {
        self.lock().compacted = bytes;
    }

    /// Sets space aside for a compaction's copy, until called with `None`.
    pub(in crate::node) fn set_compacting(&self, copy_bytes: Option<u64>) {
        let mut budget = self.lock();
        budget.compaction_peak = copy_bytes.map_or(0, |bytes| budget.engine + bytes);
        if copy_bytes.is_some() {
            self.meter.locked().compaction_begins(&budget);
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::fixtures::group;

    #[test]
    fn a_wait_for_room_ends_with_its_write() {
        let temp = tempfile::tempdir().unwrap();
        let guard = DiskGuard::new(temp.path(), temp.path().join("engine"), Some(16 << 20));
        guard.lock().free = 20 << 20;
        guard.lock().transient = 100 << 20;
        assert_eq!(guard.admit(10 << 20), SpaceVerdict::Later);
        let large = guard.await_room(10 << 20);
        drop(guard.await_room(5 << 20));
        assert!(guard.is_awaited());
        drop(large);
        assert!(!guard.is_awaited());
        assert!(!guard.is_short());
    }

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
