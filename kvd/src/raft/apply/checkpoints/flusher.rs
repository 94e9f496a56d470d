//! The flusher, whose worker writes the table to the engine, and syncs and compacts it.
//!
//! It flushes late, since large batches are cheaper per change and skip overwritten values. The
//! backlog is bounded: applying is throttled as it grows, and stops at the limit. An engine whose reads
//! wait for its writes gets short ones as soon as they are sealed, and is synced sooner only if its
//! reads wait for that too.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kvd_core::keyspace::Sweeper;
use kvd_core::storage::Store;
use tokio::time::{Instant, sleep};

use super::flush_worker::{FlushJob, FlushWorker, Room};
use super::properties::LastProperties;
use super::schedule::{BacklogLimit, CheckpointSchedule};
use super::stalls::{Stall, Stalled, Stalls};
use super::throttle::{TARGET_PRESSURE, Throttle};
use super::write_queue::WriteQueue;
use crate::env::disk_share::{self, EngineStall};
use crate::env::{Env, Worker};
use crate::metrics::status::ColdReplay;
use crate::raft::apply::position::Position;
use crate::raft::apply::progress::{Observer, WorkerState};
use crate::raft::log::LogStore;
use crate::raft::snapshot::spool::Spool;
use crate::raft::types::LogId;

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
        disk_share::note_engine_backlog(pressure / TARGET_PRESSURE);
        if let Some(pause) = for_backlog.max(for_queue) {
            let limit = if for_queue > for_backlog {
                BacklogLimit::ShortWrites
            } else {
                self.checkpoints.tightest()
            };
            let _stall = self.begin_stall(limit);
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
            let _stall = self.begin_stall(self.checkpoints.tightest());
            // `self` keeps the sender alive, so this cannot fail.
            drop(changes.changed().await);
        }
    }

    /// Accounts for a wait until the result is dropped.
    fn begin_stall(&self, limit: BacklogLimit) -> (Stall<'_>, EngineStall) {
        (self.stalls.begin(limit), EngineStall::begin())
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
        let _stall = EngineStall::begin();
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
