//! The flusher: a worker that writes the table to the engine, and syncs and compacts it.
//!
//! It flushes late, since large batches are cheaper per change and skip overwritten values. The
//! backlog is bounded: applying is throttled as it grows, and stops at the limit. An engine whose reads
//! wait for its writes gets short ones as soon as they are sealed, and is synced sooner only if its
//! reads wait for that too.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kvd_core::crash_point;
use kvd_core::keyspace::{Failure, Sweeper};
use kvd_core::storage::{self, Caps, ErrorKind, Store};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep};

use super::properties::LastProperties;
use super::schedule::{BacklogLimit, CheckpointSchedule};
use super::stalls::{Stalled, Stalls};
use super::throttle::Throttle;
use super::write_queue::WriteQueue;
use crate::env::{Env, Worker};
use crate::exit_code;
use crate::metrics::status::ColdReplay;
use crate::raft::apply::position::Position;
use crate::raft::apply::progress::{Observer, WorkerState};
use crate::raft::log::LogStore;
use crate::raft::snapshot;
use crate::raft::snapshot::spool::Spool;
use crate::raft::types::LogId;

/// Sweep steps per job; flushes run between jobs.
const SWEEP_STEPS: usize = 16;

enum FlushJob {
    /// A checkpoint if one is due, or else the queued short writes.
    WriteDue,
    Flush {
        keys_max: usize,
        done: oneshot::Sender<bool>,
    },
    Sweep {
        done: oneshot::Sender<bool>,
    },
    Merge {
        all: bool,
        done: oneshot::Sender<bool>,
    },
    Compact {
        done: oneshot::Sender<io::Result<()>>,
    },
    Sync {
        done: oneshot::Sender<io::Result<Position>>,
    },
    SyncSmall {
        keys_max: usize,
        done: oneshot::Sender<io::Result<Position>>,
    },
    Install {
        spool: Spool,
        own: Option<LogId>,
        done: oneshot::Sender<io::Result<bool>>,
    },
    Close {
        done: oneshot::Sender<io::Result<()>>,
    },
}

/// The handle of the worker; cheap to clone.
#[derive(Clone)]
pub(crate) struct Flusher {
    worker: Worker<FlushJob>,
    asked: Arc<AtomicBool>,
    checkpointing: Arc<AtomicBool>,
    stalls: Arc<Stalls>,
    store: Arc<Store>,
    throttle: Arc<Throttle>,
    write_queue: Arc<WriteQueue>,
    properties: Arc<LastProperties>,
    room: Room,
    checkpoints: Arc<CheckpointSchedule>,
}

/// Notified when the backlog shrinks; true once the flusher has stopped.
type Room = watch::Sender<bool>;

/// The unflushed changes when a flush begins.
#[derive(Clone, Copy)]
struct Backlog {
    last_memtable: u64,
    keys: usize,
    /// The total replay work up to its end.
    work: Duration,
}

/// The worker's state.
struct FlushWorker {
    store: Arc<Store>,
    shared: Arc<WorkerState>,
    log: LogStore,
    observer: Arc<dyn Observer>,
    throttle: Arc<Throttle>,
    write_queue: Arc<WriteQueue>,
    properties: Arc<LastProperties>,
    room: Room,
    checkpoints: Arc<CheckpointSchedule>,
    checkpointing: Arc<AtomicBool>,
    sweeper: Sweeper,
}

impl Flusher {
    pub(in crate::raft::apply) fn start(
        env: &Env,
        store: Arc<Store>,
        shared: Arc<WorkerState>,
        log: LogStore,
        observer: Arc<dyn Observer>,
        replayed: Duration,
    ) -> Self {
        let room = Room::new(false);
        let asked = Arc::new(AtomicBool::new(false));
        let checkpointing = Arc::new(AtomicBool::new(false));
        let throttle = Arc::<Throttle>::default();
        let write_queue = Arc::<WriteQueue>::default();
        let properties = Arc::<LastProperties>::default();
        let checkpoints = Arc::new(CheckpointSchedule::new(store.clone(), replayed));
        let mut state = FlushWorker {
            store: store.clone(),
            shared,
            log,
            observer,
            throttle: throttle.clone(),
            write_queue: write_queue.clone(),
            properties: properties.clone(),
            room: room.clone(),
            checkpoints: checkpoints.clone(),
            checkpointing: checkpointing.clone(),
            sweeper: Sweeper::default(),
        };
        state.remember_properties();
        let again = asked.clone();
        let worker = Worker::start(&*env.workers, "kvd-store", move |jobs| {
            for job in jobs {
                if matches!(job, FlushJob::WriteDue) {
                    again.store(false, Ordering::Release);
                }
                state.throttle.flush_started(Instant::now());
                let alive = state.run(job);
                state.throttle.flush_ended(Instant::now());
                if !alive {
                    return false;
                }
            }
            true
        });
        let flusher = Flusher {
            worker,
            asked,
            checkpointing,
            stalls: Arc::new(Stalls::new()),
            store,
            throttle,
            write_queue,
            properties,
            room,
            checkpoints,
        };
        // Log replay may have left a backlog.
        flusher.wake();
        flusher
    }

    /// Reports the replay work of newly applied entries. Never blocks.
    pub(in crate::raft::apply) fn applied(&self, work: Duration) {
        self.checkpoints.add(work);
        self.wake();
    }

    /// Schedules a checkpoint or short writes, if any are due.
    fn wake(&self) {
        let is_due = self.store.counters().queued_writes > 0 || self.checkpoints.is_due();
        if is_due && !self.asked.swap(true, Ordering::AcqRel) {
            self.worker.submit(FlushJob::WriteDue);
        }
    }

    /// Applies backpressure: blocks at the backlog's limit, and throttles below it.
    pub(in crate::raft::apply) async fn room(&self) -> io::Result<()> {
        let pressure = self.below_limit().await?;
        let counters = self.store.counters();
        let now = Instant::now();
        let for_backlog = self.throttle.pause(pressure, counters.flushing_bytes, now);
        let for_queue = self.write_queue.pause(&counters, now);
        if let Some(pause) = for_backlog.max(for_queue) {
            let limit = if for_queue > for_backlog {
                BacklogLimit::ShortWrites
            } else {
                self.checkpoints.tightest()
            };
            let _stall = self.stalls.begin(limit);
            sleep(pause).await;
        }
        Ok(())
    }

    /// Waits until the backlog is below its limit, and returns its pressure, from 0 to 1.
    pub(crate) async fn below_limit(&self) -> io::Result<f64> {
        let mut changes = self.room.subscribe();
        loop {
            if *changes.borrow_and_update() {
                return Err(ended());
            }
            let pressure = self.checkpoints.pressure();
            if pressure < 1.0 {
                return Ok(pressure);
            }
            self.wake();
            let _stall = self.stalls.begin(self.checkpoints.tightest());
            // `self` keeps the sender alive, so this cannot fail.
            drop(changes.changed().await);
        }
    }

    /// The time that writes have waited for the engine.
    pub(crate) fn stalled(&self) -> Stalled {
        self.stalls.report()
    }

    /// Whether the next entries wait for the engine now.
    pub(crate) fn is_throttled(&self) -> bool {
        self.stalls.is_running()
    }

    /// Whether the backlog is at its limit, even if no entry waits.
    pub(crate) fn is_full(&self) -> bool {
        self.checkpoints.pressure() >= 1.0
    }

    /// Whether a read of the engine may have to wait for the flusher now.
    pub(crate) fn may_block_reads(&self) -> bool {
        self.store.writes_may_block_reads() && self.throttle.is_flushing()
    }

    /// The engine's properties. While it may block, they can be as old as the last checkpoint.
    pub(crate) fn engine_properties(&self) -> Vec<(String, String)> {
        if !self.may_block_reads() {
            self.properties.refresh(&**self.store.engine());
        }
        self.properties.get()
    }

    /// Whether a checkpoint is running. Its durable position is set before it ends.
    pub(crate) fn is_checkpointing(&self) -> bool {
        self.checkpointing.load(Ordering::Acquire)
    }

    /// Whether the backlog has reached this share of what makes the flusher begin a checkpoint.
    pub(crate) fn backlog_has_reached(&self, share: f64) -> bool {
        self.checkpoints.has_reached(share)
    }

    /// Flushes everything, unless that is more than `keys_max` keys when the flush begins. Then runs
    /// one sweep step, and returns whether more is left to sweep.
    pub(crate) async fn store_at_most(&self, keys_max: usize) -> bool {
        let asked = self.worker.ask(|done| FlushJob::Flush { keys_max, done });
        asked.await.unwrap_or(false)
    }

    /// Deletes some garbage; returns whether more is left.
    pub(in crate::raft::apply) async fn sweep(&self) -> bool {
        let asked = self.worker.ask(|done| FlushJob::Sweep { done });
        asked.await.unwrap_or(false)
    }

    /// Merges one key range of the deltas if that is due, or with `all` if there is any; returns
    /// whether it did.
    pub(crate) async fn merge_deltas(&self, all: bool) -> bool {
        let asked = self.worker.ask(|done| FlushJob::Merge { all, done });
        asked.await.unwrap_or(false)
    }

    /// Compacts the engine. Changes accumulate in the table meanwhile.
    pub(in crate::raft::apply) async fn compact(&self) -> io::Result<()> {
        let asked = self.worker.ask(|done| FlushJob::Compact { done });
        asked.await.ok_or_else(ended)?
    }

    /// Sets how many changes may be applied between two syncs.
    pub(crate) fn limit_unsynced(&self, changes: u64) {
        if self.checkpoints.set_changes_max(changes) {
            self.room.send_modify(|_| {});
        }
    }

    /// Also makes a changed memory budget take effect.
    pub(crate) fn set_recovery_target(&self, target: Duration) {
        self.checkpoints.set_target(target);
        self.room.send_modify(|_| {});
        self.wake();
    }

    /// The estimated time of a replay after a crash now; `None` for a volatile engine.
    pub(crate) fn replay_time(&self) -> Option<Duration> {
        self.checkpoints.replay_time()
    }

    pub(crate) fn cold_replay(&self, engine_bytes: u64) -> Option<ColdReplay> {
        self.checkpoints.cold_replay(engine_bytes)
    }

    /// Whether a shortage of disk space forces small batches.
    pub(crate) fn is_limited(&self) -> bool {
        self.checkpoints.is_limited()
    }

    /// Makes the applied state durable.
    pub(in crate::raft::apply) async fn sync(&self) -> io::Result<Position> {
        let asked = self.worker.ask(|done| FlushJob::Sync { done });
        asked.await.ok_or_else(ended)?
    }

    /// Makes the applied state durable. If more than `keys_max` keys are unflushed when the job
    /// begins, only the flushed state becomes durable.
    pub(in crate::raft::apply) async fn sync_at_most(
        &self,
        keys_max: usize,
    ) -> io::Result<Position> {
        let asked = self
            .worker
            .ask(|done| FlushJob::SyncSmall { keys_max, done });
        asked.await.ok_or_else(ended)?
    }

    /// Installs a snapshot unless the state, which ends at `own`, is as new; returns whether it
    /// did. Nothing may be applied meanwhile.
    pub(in crate::raft::apply) async fn install(
        &self,
        spool: Spool,
        own: Option<LogId>,
    ) -> io::Result<bool> {
        let asked = self
            .worker
            .ask(|done| FlushJob::Install { spool, own, done });
        asked.await.ok_or_else(ended)?
    }

    /// Flushes everything and closes the engine.
    pub(in crate::raft::apply) async fn close(&self) -> io::Result<()> {
        let asked = self.worker.ask(|done| FlushJob::Close { done });
        asked.await.ok_or_else(ended)?
    }

    /// Drops the queued jobs.
    pub(in crate::raft::apply) fn clear(&self) {
        self.worker.clear();
    }
}

fn ended() -> io::Error {
    io::Error::other("the flusher has stopped")
}

/// A rejected batch would be rejected again after a restart, so it is a configuration error.
fn exit_code_of(error: &storage::Error) -> i32 {
    match error.kind() {
        ErrorKind::TooLarge => exit_code::CONFIG,
        _ => exit_code::IO,
    }
}

impl FlushWorker {
    /// Runs one job. Returns `false` to stop the worker.
    fn run(&mut self, job: FlushJob) -> bool {
        match job {
            FlushJob::WriteDue if self.checkpoints.is_due() => {
                self.checkpoint(self.backlog(), None)
            }
            FlushJob::WriteDue => self.write_queued(),
            FlushJob::Flush { keys_max, done } => {
                let backlog = self.small_backlog(keys_max);
                match backlog.map_or(Ok(()), |backlog| self.flush(backlog)) {
                    Ok(()) => self.sweep(1, done),
                    Err(error) => self.engine_failed(&error),
                }
            }
            FlushJob::Sweep { done } => self.sweep(SWEEP_STEPS, done),
            FlushJob::Merge { all, done } => match self.store.merge_deltas(all) {
                Ok(merged) => {
                    let _ = done.send(merged);
                    true
                }
                Err(error) => self.engine_failed(&error),
            },
            FlushJob::Compact { done } => self.compact(done),
            FlushJob::Sync { done } => self.checkpoint(self.backlog(), Some(done)),
            FlushJob::SyncSmall { keys_max, done } => match self.small_backlog(keys_max) {
                Some(backlog) => self.checkpoint(backlog, Some(done)),
                None => self.sync(Some(done)),
            },
            FlushJob::Install { spool, own, done } => {
                crash_point!("install_before");
                match snapshot::install_beyond(own, &spool.path, &self.store) {
                    Ok(installed) => {
                        if let Some(position) = &installed {
                            tracing::info!(index = position.index(), "a snapshot was installed");
                            self.sweeper = Sweeper::default();
                            self.durable(position);
                            self.checkpoints.set_flushed(self.checkpoints.applied(), 0);
                            self.checkpoints.set_synced();
                            self.room.send_replace(false);
                        }
                        drop(done.send(Ok(installed.is_some())));
                        true
                    }
                    Err(error) => {
                        let reason = format!("snapshot installation: {error}");
                        self.fail(exit_code::IO, &reason);
                        drop(done.send(Err(io::Error::other(reason))));
                        false
                    }
                }
            }
            FlushJob::Close { done } => {
                let stored = self.flush(self.backlog());
                crash_point!("engine_close_before");
                let closed = stored.and_then(|()| self.store.engine().close());
                crash_point!("engine_close_after");
                self.room.send_replace(true);
                drop(done.send(closed.map_err(|error| io::Error::other(error.to_string()))));
                false
            }
        }
    }

    /// Flushes the backlog, and syncs a durable engine. `done` gets the result of the sync.
    fn checkpoint(
        &self,
        backlog: Backlog,
        done: Option<oneshot::Sender<io::Result<Position>>>,
    ) -> bool {
        let keys = backlog.keys;
        self.checkpointing.store(true, Ordering::Release);
        tracing::debug!(keys, "checkpoint started");
        let is_durable = self.store.engine().caps().contains(Caps::DURABLE);
        let alive = match self.flush(backlog) {
            Ok(()) if is_durable || done.is_some() => self.sync(done),
            Ok(()) => true,
            Err(error) => {
                self.engine_failed(&error);
                drop(done.map(|done| done.send(Err(io::Error::other(error.to_string())))));
                false
            }
        };
        tracing::debug!(keys, "checkpoint finished");
        self.checkpointing.store(false, Ordering::Release);
        alive
    }

    /// Syncs the engine and reports the result to `done`.
    fn sync(&self, done: Option<oneshot::Sender<io::Result<Position>>>) -> bool {
        let (position, alive) = match self.sync_stored() {
            Ok(position) => (position, true),
            Err(error) => {
                self.fail(exit_code_of(&error), &format!("engine sync: {error}"));
                (Err(io::Error::other(error.to_string())), false)
            }
        };
        // The receiver may be gone.
        drop(done.map(|done| done.send(position)));
        alive
    }

    /// Stops the node.
    fn fail(&self, code: i32, reason: &str) -> bool {
        self.observer.stopped(code, reason);
        self.room.send_replace(true);
        false
    }

    fn store_some(&self, wanted: u64) -> storage::Result<usize> {
        let began = Instant::now();
        let bytes = self.store.store_some(wanted)?;
        if bytes > 0 {
            self.log.phases().engine.note(began.elapsed());
            self.throttle.stored(bytes);
            self.write_queue.written(began.elapsed());
            self.room.send_replace(false);
        }
        Ok(bytes)
    }

    /// Flushes as many generations as are queued now. Other jobs come before the later ones.
    /// Returns `false` to stop the worker.
    fn write_queued(&self) -> bool {
        let is_durable = self.store.engine().caps().contains(Caps::DURABLE);
        for _ in 0..self.store.counters().queued_writes {
            let before = self.store.counters();
            if before.queued_writes == 0 {
                break;
            }
            let bytes = match self.store_some(u64::MAX) {
                Ok(bytes) => bytes,
                Err(error) => return self.engine_failed(&error),
            };
            let changes = self.store.counters().flushed_keys - before.flushed_keys;
            self.checkpoints.add_short_write(bytes, changes as usize);
            if is_durable && self.store.needs_early_sync() && !self.sync(None) {
                return false;
            }
        }
        true
    }

    fn backlog(&self) -> Backlog {
        // The work is read first, so that the flush covers all of it.
        let work = self.checkpoints.applied();
        Backlog {
            last_memtable: self.store.newest(),
            keys: self.store.waiting().changes,
            work,
        }
    }

    /// `None` if it has more than `keys_max` keys.
    fn small_backlog(&self, keys_max: usize) -> Option<Backlog> {
        let work = self.checkpoints.applied();
        let (last_memtable, keys) = self.store.seal_at_most(keys_max)?;
        Some(Backlog {
            last_memtable,
            keys,
            work,
        })
    }

    fn flush(&self, backlog: Backlog) -> storage::Result<()> {
        while self.store_some(backlog.last_memtable)? > 0 {}
        self.checkpoints.set_flushed(backlog.work, backlog.keys);
        Ok(())
    }

    fn sync_stored(&self) -> storage::Result<io::Result<Position>> {
        let mark = self.store.sync_stored()?;
        self.remember_properties();
        self.checkpoints.set_synced();
        self.room.send_replace(false);
        let position = Position::from_mark(&mark).map_err(io::Error::other);
        if let Ok(position) = &position {
            self.durable(position);
        }
        Ok(position)
    }

    fn remember_properties(&self) {
        if self.store.counters().write_weight_max.is_some() {
            self.properties.refresh(&**self.store.engine());
        }
    }

    fn durable(&self, position: &Position) {
        self.log.set_purge_floor(position.index());
        self.shared.set_durable(position.clone());
    }

    /// Deletes some garbage, and reports whether more is left.
    fn sweep(&mut self, steps: usize, done: oneshot::Sender<bool>) -> bool {
        if let Err(error) = self.store.tend() {
            return self.engine_failed(&error);
        }
        let mut more = false;
        for _ in 0..steps {
            let continued = more;
            more = match self.sweeper.step(&self.store) {
                Ok(more) => more,
                Err(Failure::Engine(error)) => return self.engine_failed(&error),
                Err(error) => return self.fail(exit_code::IO, &format!("engine: {error}")),
            };
            // Freed pages become reusable only after a sync.
            if (more || continued) && self.checkpoints.is_limited() && !self.sync(None) {
                return false;
            }
            if !more {
                break;
            }
        }
        self.shared
            .garbage
            .store(self.sweeper.backlog(), Ordering::Relaxed);
        let _ = done.send(more);
        true
    }

    fn compact(&self, done: oneshot::Sender<io::Result<()>>) -> bool {
        if let Err(error) = self.store.merge_all_deltas() {
            return self.engine_failed(&error);
        }
        if !self.sync(None) {
            return false;
        }
        let result = self.store.compact();
        let alive = match &result {
            // A copy that did not fit has left the old files as they were.
            Err(error) if matches!(error.kind(), ErrorKind::NoSpace | ErrorKind::Unsupported) => {
                true
            }
            Err(error) => self.engine_failed(error),
            Ok(()) => true,
        };
        drop(done.send(result.map_err(io::Error::other)));
        alive
    }

    fn engine_failed(&self, error: &storage::Error) -> bool {
        self.fail(exit_code_of(error), &format!("engine: {error}"))
    }
}
