//! The flusher, whose worker writes the table to the engine, and syncs and compacts it.
//!
//! It works when the upkeep asks. The backlog is bounded whatever the upkeep does: writes are delayed
//! as it grows, and at its limit apply stops and waits for a checkpoint.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd_core::keyspace::Sweeper;
use kvd_core::lock::Locked as _;
use kvd_core::storage::Store;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::backlog::{Backlog, BacklogLimit, BacklogStatus, DiskAllowance, ReplayWork};
use super::engine_speed::EngineSpeed;
use super::flush_worker::{FlushJob, FlushWorker, Room};
use super::gauges::{Gauges, TARGET_PRESSURE};
use super::properties::LastProperties;
use super::stalls::{Stall, Stalled, Stalls};
use crate::env::disk_share::{self, BackgroundWork, EngineStall};
use crate::env::{Env, Worker};
use crate::metrics::status::ColdReplay;
use crate::raft::apply::cache::Cache;
use crate::raft::apply::position::Position;
use crate::raft::apply::progress::{Observer, WorkerState};
use crate::raft::apply::throttle::{Debt, DebtSource, WriteDelay, WriteThrottle};
use crate::raft::log::LogStore;
use crate::raft::snapshot::spool::Spool;
use crate::raft::types::LogId;

/// The handle of the worker; cheap to clone.
#[derive(Clone)]
pub(crate) struct Flusher {
    worker: Worker<FlushJob>,
    /// A [`FlushJob::MakeRoom`] is queued.
    asked_for_room: Arc<AtomicBool>,
    checkpointing: Arc<AtomicBool>,
    stalls: Arc<Stalls>,
    store: Arc<Store>,
    speed: Arc<Mutex<EngineSpeed>>,
    /// The throttle, and the last debt that the node has reported.
    throttle: Arc<Mutex<(WriteThrottle, Option<Debt>)>>,
    cache: Arc<Cache>,
    properties: Arc<LastProperties>,
    room: Room,
    backlog: Arc<Backlog>,
    backlog_changed: Arc<Notify>,
}

/// Whether the next entry may go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Clearance {
    Now,
    /// The throttle delays it until then.
    At(Instant, DebtSource),
    /// The backlog is at one of its limits.
    Stopped,
}

impl Flusher {
    pub(in crate::raft::apply) fn start(
        env: &Env,
        store: Arc<Store>,
        shared: Arc<WorkerState>,
        log: LogStore,
        observer: Arc<dyn Observer>,
        replayed: ReplayWork,
    ) -> Self {
        let room = Room::new(false);
        let asked_for_room = Arc::new(AtomicBool::new(false));
        let checkpointing = Arc::new(AtomicBool::new(false));
        let speed = Arc::<Mutex<EngineSpeed>>::default();
        let properties = Arc::<LastProperties>::default();
        let backlog = Arc::new(Backlog::new(store.clone(), replayed));
        let backlog_changed = Arc::new(Notify::new());
        let cache = shared.cache.clone();
        let mut state = FlushWorker {
            store: store.clone(),
            shared,
            log,
            observer,
            speed: speed.clone(),
            properties: properties.clone(),
            room: room.clone(),
            backlog: backlog.clone(),
            checkpointing: checkpointing.clone(),
            sweeper: Sweeper::default(),
        };
        state.remember_properties();
        let asked = asked_for_room.clone();
        let changed = backlog_changed.clone();
        let worker = Worker::start(&*env.workers, "kvd-store", move |jobs| {
            for job in jobs {
                if matches!(job, FlushJob::MakeRoom) {
                    asked.store(false, Ordering::Release);
                }
                if BackgroundWork::Engine.run(|| state.run(job)).is_err() {
                    return false;
                }
                changed.notify_one();
            }
            true
        });
        Flusher {
            worker,
            asked_for_room,
            checkpointing,
            stalls: Arc::new(Stalls::new()),
            store,
            speed,
            throttle: Arc::default(),
            cache,
            properties,
            room,
            backlog,
            backlog_changed,
        }
    }

    /// Reports newly applied entries. Never blocks.
    pub(in crate::raft::apply) fn applied(&self, work: ReplayWork) {
        if self.backlog.add(work) {
            self.backlog_changed.notify_one();
        }
    }

    /// Regular calls also keep the engine's own debt up to date.
    pub(crate) fn backlog(&self) -> BacklogStatus {
        self.backlog.update_merge_debt();
        self.backlog.status()
    }

    /// Waits until a job has ended, or until the backlog or its limits have changed noticeably. Only
    /// the upkeep may wait here.
    pub(crate) async fn backlog_changed(&self) {
        self.backlog_changed.notified().await;
    }

    /// Whether the leader may append its next entry. It must then call [`Self::spend_delay`].
    pub(crate) fn clearance(&self, now: Instant) -> Clearance {
        let gauges = self.backlog.gauges();
        if gauges.reached_limit().is_some() {
            return Clearance::Stopped;
        }
        let wait = self.update_throttle(&gauges, now, |throttle| throttle.wait(now));
        wait.map_or(Clearance::Now, |(at, source)| Clearance::At(at, source))
    }

    pub(crate) fn spend_delay(&self, entries: usize, now: Instant) {
        self.throttle.locked().0.spend(entries, now);
    }

    /// Sets the largest debt outside the backlog. Regular calls also let an unused delay fall.
    pub(crate) fn report_debt(&self, debt: Option<Debt>) {
        self.throttle.locked().1 = debt;
        self.update_throttle(&self.backlog.gauges(), Instant::now(), |_| ());
    }

    pub(crate) fn write_delay(&self) -> Option<WriteDelay> {
        self.throttle.locked().0.delay()
    }

    fn update_throttle<T>(
        &self,
        gauges: &Gauges,
        now: Instant,
        read: impl FnOnce(&WriteThrottle) -> T,
    ) -> T {
        let own = gauges.largest_debt(&self.speed.locked(), now);
        let eviction = self.cache.debt();
        let (throttle, reported) = &mut *self.throttle.locked();
        let debts = [own, eviction, *reported];
        throttle.update(Debt::largest(debts.into_iter().flatten()), now);
        read(throttle)
    }

    /// Waits until a batch may be applied. Those of its entries that this node has not proposed are
    /// `undelayed`, and spend the delay of its backlog here.
    pub(in crate::raft::apply) async fn room(&self, undelayed: usize) -> io::Result<()> {
        let pressure = self.below_limit().await?;
        disk_share::note_engine_backlog(pressure / TARGET_PRESSURE);
        if undelayed == 0 || pressure == 0.0 {
            return Ok(());
        }
        if let Clearance::At(at, DebtSource::Backlog(limit)) = self.clearance(Instant::now()) {
            let _stall = self.begin_stall(limit);
            sleep_until(at).await;
        }
        let source = self.write_delay().map(|delay| delay.source);
        if matches!(source, Some(DebtSource::Backlog(_))) {
            self.spend_delay(undelayed, Instant::now());
        }
        Ok(())
    }

    /// The hard stop: waits until the backlog is below its limits. Returns its pressure, from 0 to 1.
    pub(crate) async fn below_limit(&self) -> io::Result<f64> {
        let mut changes = self.room.subscribe();
        loop {
            if *changes.borrow_and_update() {
                return Err(ended());
            }
            let gauges = self.backlog.gauges();
            let Some(limit) = gauges.reached_limit() else {
                return Ok(gauges.pressure());
            };
            if !self.asked_for_room.swap(true, Ordering::AcqRel) {
                self.worker.submit(FlushJob::MakeRoom);
            }
            let _stall = self.begin_stall(limit);
            // `self` keeps the sender alive, so this cannot fail.
            drop(changes.changed().await);
        }
    }

    /// Accounts for a wait until the result is dropped.
    pub(crate) fn begin_stall(&self, limit: BacklogLimit) -> Stall<'_> {
        self.stalls.begin(limit)
    }

    /// The time that writes have waited for the engine.
    pub(crate) fn stalled(&self) -> Stalled {
        self.stalls.report()
    }

    /// Whether the next entries wait for the engine now. A wait for disk space need not be one.
    pub(crate) fn is_throttled(&self) -> bool {
        self.stalls.is_running() && (self.is_working() || self.is_full())
    }

    /// Whether the backlog is at its limit, even if no entry waits.
    pub(crate) fn is_full(&self) -> bool {
        self.backlog.gauges().reached_limit().is_some()
    }

    /// Whether the worker is running a job.
    pub(crate) fn is_working(&self) -> bool {
        self.speed.locked().is_working()
    }

    /// Whether a read of the engine may have to wait for the flusher now.
    pub(crate) fn may_block_reads(&self) -> bool {
        self.store.writes_may_block_reads() && self.is_working()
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

    /// Flushes everything, and runs one sweep step. Returns whether more is left to sweep.
    pub(crate) async fn flush(&self) -> io::Result<bool> {
        let asked = self.worker.ask(|done| FlushJob::Flush { done });
        asked.await.ok_or_else(ended)
    }

    /// Flushes the queued short writes. The engine is synced too if its reads would wait too long for a
    /// later sync.
    pub(crate) async fn write_queued(&self) -> io::Result<()> {
        let asked = self.worker.ask(|done| FlushJob::ShortWrites { done });
        asked.await.ok_or_else(ended)
    }

    /// Deletes some garbage; returns whether more is left.
    pub(in crate::raft::apply) async fn sweep(&self) -> bool {
        let asked = self.worker.ask(|done| FlushJob::Sweep { done });
        asked.await.unwrap_or(false)
    }

    /// Merges one key range of the deltas, and returns whether it did.
    pub(crate) async fn merge_deltas(&self) -> io::Result<bool> {
        let asked = self.worker.ask(|done| FlushJob::Merge { done });
        asked.await.ok_or_else(ended)
    }

    /// Compacts the engine. Changes accumulate in the table meanwhile.
    pub(in crate::raft::apply) async fn compact(&self) -> io::Result<()> {
        let asked = self.worker.ask(|done| FlushJob::Compact { done });
        asked.await.ok_or_else(ended)?
    }

    pub(crate) fn set_disk_allowance(&self, allowance: DiskAllowance) {
        if self.backlog.set_disk_allowance(allowance) {
            self.limits_changed();
        }
    }

    /// Also makes a changed memory budget take effect.
    pub(crate) fn set_recovery_target(&self, target: Duration) {
        self.backlog.set_target(target);
        self.limits_changed();
    }

    fn limits_changed(&self) {
        self.room.send_modify(|_| {});
        self.backlog_changed.notify_one();
    }

    /// The estimated time of a replay after a crash now; `None` for a volatile engine.
    pub(crate) fn replay_time(&self) -> Option<Duration> {
        self.backlog.replay_time()
    }

    pub(crate) fn cold_replay(&self, engine_bytes: u64) -> Option<ColdReplay> {
        self.backlog.cold_replay(engine_bytes)
    }

    /// Whether a shortage of disk space forces small batches.
    pub(crate) fn is_limited(&self) -> bool {
        self.backlog.is_limited()
    }

    /// Makes the applied state durable.
    pub(in crate::raft::apply) async fn sync(&self) -> io::Result<Position> {
        self.speed.locked().job_began(Instant::now());
        let asked = self.worker.ask(|done| FlushJob::Sync { done });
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
        asked.await.ok_or_else(ended)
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
