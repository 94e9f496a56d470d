//! The background threads that flush memtables and merge tables.

#![expect(
    clippy::disallowed_methods,
    reason = "an LSM tree merges its tables on threads of its own"
)]

use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::{self, JoinHandle};

use kvd_plugin_api::{Error, Result, space};
use lsm_tree::compaction::Leveled;
use lsm_tree::{AbstractTree, AnyTree};

use crate::error::from_lsm;
use crate::read_points::ReadPoints;
use crate::writeback::Writeback;

/// L0 is merged at this many runs, unless it is much smaller than its target level. A busy node's
/// runs are about 17 MB: merging fewer would rewrite the target level for little gain.
const RUNS_MIN: usize = 12;
/// L0 is merged at this many runs whatever its size, because reads check every run.
const RUNS_MAX: usize = 16;
/// Writes stall at this many runs.
const RUNS_TOO_MANY: usize = 24;
/// L0 is not worth merging while it is smaller than its target level divided by this.
const SHARE: u64 = 4;

/// The size of a table. The first level has four of them, each further one ten times more.
pub(crate) const TABLE_BYTES: u64 = 16 << 20;
const TABLES_MIN: u8 = 4;

/// A merge below L0 reads at most 50 tables of its target level and a few of the level above.
const LEVEL_MERGE_BYTES_MAX: u64 = 64 * TABLE_BYTES;

/// A merge starts only if it leaves this much free for flushes and the Raft log.
const FREE_BYTES_MIN: u64 = 12 << 20;

/// A bound on the output of the next merge, which coexists with its input until it is complete.
pub(crate) fn merge_bytes_max(tree: &AnyTree) -> u64 {
    tree.disk_space()
        .min(tree.current_version().l0().size() + LEVEL_MERGE_BYTES_MAX)
}

/// How far the merges are behind.
#[derive(Clone, Copy)]
pub(crate) struct MergeDebt {
    /// The runs that L0 can take before writes stall. A checkpoint usually adds one.
    pub(crate) runs_left: usize,
    /// The size of the next merge.
    pub(crate) bytes: u64,
}

/// A tree and its threads.
pub(crate) struct Background {
    shared: Arc<Shared>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

struct Shared {
    dir: PathBuf,
    tree: AnyTree,
    writeback: Writeback,
    read_points: Arc<ReadPoints>,
    strategy: Arc<Leveled>,
    work: Mutex<Work>,
    changed: Condvar,
    failure: OnceLock<Error>,
}

#[derive(Default)]
struct Work {
    flush: bool,
    merge: bool,
    stop: bool,
    /// No merge may start.
    paused: bool,
    /// A merge is due, but is paused or does not fit on the disk.
    deferred: bool,
}

impl Background {
    /// Starts the threads of `tree`, which is in `dir`.
    pub(crate) fn start(
        dir: &Path,
        tree: AnyTree,
        writeback: Writeback,
        read_points: Arc<ReadPoints>,
    ) -> Result<Self> {
        let shared = Arc::new(Shared {
            dir: dir.to_owned(),
            tree,
            writeback,
            read_points,
            strategy: Arc::new(
                Leveled::default()
                    .with_table_target_size(TABLE_BYTES)
                    .with_l0_threshold(TABLES_MIN),
            ),
            work: Mutex::new(Work {
                merge: true,
                ..Work::default()
            }),
            changed: Condvar::new(),
            failure: OnceLock::new(),
        });
        let background = Background {
            shared,
            threads: Mutex::new(Vec::new()),
        };
        background.spawn("fjall-flush", |shared| {
            shared.serve(|work| &mut work.flush, Shared::flush);
        })?;
        background.spawn("fjall-merge", |shared| {
            shared.serve(|work| &mut work.merge, Shared::merge);
        })?;
        Ok(background)
    }

    fn spawn(&self, name: &str, run: impl FnOnce(&Shared) + Send + 'static) -> Result<()> {
        let shared = Arc::clone(&self.shared);
        let builder = thread::Builder::new().name(name.to_owned());
        let thread = builder.spawn(move || run(&shared))?;
        lock(&self.threads).push(thread);
        Ok(())
    }

    /// The tree.
    pub(crate) fn tree(&self) -> &AnyTree {
        &self.shared.tree
    }

    /// `None` while no merge is due, or while it is deferred and so stalls no write.
    pub(crate) fn debt(&self) -> Option<MergeDebt> {
        let tree = self.tree();
        let is_deferred = lock(&self.shared.work).deferred;
        (!is_deferred && self.shared.is_merge_due()).then(|| MergeDebt {
            runs_left: RUNS_TOO_MANY.saturating_sub(tree.l0_run_count()),
            bytes: merge_bytes_max(tree),
        })
    }

    /// Returns the error of a failed background thread, if any.
    pub(crate) fn check(&self) -> Result<()> {
        self.shared.failure.get().cloned().map_or(Ok(()), Err)
    }

    /// Schedules a flush of the sealed memtables.
    pub(crate) fn flush_soon(&self) {
        self.shared.ask(|work| work.flush = true);
    }

    /// Schedules a check for due merges, after new tables were added.
    pub(crate) fn merge_soon(&self) {
        self.shared.ask(|work| work.merge = true);
    }

    /// Forbids or allows new merges; a running one finishes.
    pub(crate) fn pause_merges(&self, paused: bool) {
        lock(&self.shared.work).paused = paused;
    }

    pub(crate) fn retry_deferred_merge(&self) {
        let deferred = std::mem::take(&mut lock(&self.shared.work).deferred);
        if deferred {
            self.merge_soon();
        }
    }

    /// Flushes all sealed memtables durably.
    pub(crate) fn flush(&self) -> Result<()> {
        self.shared.flush()
    }

    /// Moves non-overlapping tables to the last level without rewriting them.
    pub(crate) fn settle(&self) -> Result<()> {
        self.shared.merge_once()
    }

    /// Stalls writes while L0 has too many runs, unless the merge has been deferred.
    pub(crate) fn wait_for_merges(&self) -> Result<()> {
        let mut work = lock(&self.shared.work);
        while self.shared.tree.l0_run_count() >= RUNS_TOO_MANY && !work.stop && !work.deferred {
            self.check()?;
            work.merge = true;
            self.shared.changed.notify_all();
            work = { self.shared.changed.wait(work) }.unwrap_or_else(PoisonError::into_inner);
        }
        self.check()
    }

    /// Stops the threads once they finish their current job.
    pub(crate) fn stop(&self) {
        self.shared.ask(|work| work.stop = true);
        for thread in lock(&self.threads).drain(..) {
            // A panic has already been recorded as a failure.
            let _ = thread.join();
        }
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Shared {
    fn ask(&self, what: impl FnOnce(&mut Work)) {
        what(&mut lock(&self.work));
        self.changed.notify_all();
    }

    /// Runs `job` on each request, until it fails or the thread is stopped.
    fn serve(&self, asked: fn(&mut Work) -> &mut bool, job: fn(&Self) -> Result<()>) {
        let mut work = lock(&self.work);
        loop {
            while !work.stop && !*asked(&mut work) {
                work = { self.changed.wait(work) }.unwrap_or_else(PoisonError::into_inner);
            }
            if work.stop {
                return;
            }
            *asked(&mut work) = false;
            drop(work);
            let done = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| job(self)));
            let done = done.unwrap_or_else(|_| {
                let kind = kvd_plugin_api::ErrorKind::Corruption;
                Err(Error::new(kind, "fjall: a background thread panicked"))
            });
            work = lock(&self.work);
            let failed = done.is_err();
            if let Err(error) = done {
                // The next write returns this error, and then the host stops.
                log::warn!("{error}");
                // Keep the first failure.
                let _ = self.failure.set(error);
            }
            self.changed.notify_all();
            if failed {
                return;
            }
        }
    }

    fn flush(&self) -> Result<()> {
        let lock = self.tree.get_flush_lock();
        if self.tree.sealed_memtable_count() > 0 {
            let oldest = self.read_points.oldest();
            let flush = || self.tree.flush(&lock, oldest);
            self.writeback.beside_flush(flush).map_err(from_lsm)?;
        }
        drop(lock);
        self.ask(|work| work.merge = true);
        Ok(())
    }

    fn merge(&self) -> Result<()> {
        while self.is_merge_due() && !lock(&self.work).stop {
            let needed = merge_bytes_max(&self.tree) + FREE_BYTES_MIN;
            let deferred = lock(&self.work).paused
                || space::volume(&self.dir).is_ok_and(|volume| volume.free_bytes < needed);
            lock(&self.work).deferred = deferred;
            if deferred {
                break;
            }
            let before = self.tree.current_version().id();
            self.merge_once()?;
            // Wake stalled writes.
            self.ask(|_| ());
            if self.tree.current_version().id() == before {
                break;
            }
        }
        Ok(())
    }

    fn merge_once(&self) -> Result<()> {
        let strategy = Arc::clone(&self.strategy);
        let oldest = self.read_points.oldest();
        self.tree.compact(strategy, oldest).map_err(from_lsm)
    }

    /// Whether a merge is worth its write amplification.
    ///
    /// The tree's own strategy merges at every four new tables. With a sync every two seconds these
    /// may be tiny, and each merge would rewrite the whole first level.
    fn is_merge_due(&self) -> bool {
        let version = self.tree.current_version();
        let new = version.l0();
        let mut levels = version.iter_levels().skip(1);
        let first = { levels.find(|level| !level.is_empty()) }.map_or(0, |level| level.size());
        if new.is_empty() {
            // The levels may still be out of proportion after a merge.
            return first > u64::from(TABLES_MIN) * TABLE_BYTES;
        }
        let is_large = new.size() >= first / SHARE;
        new.run_count() >= RUNS_MAX || (new.run_count() >= RUNS_MIN && is_large)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
