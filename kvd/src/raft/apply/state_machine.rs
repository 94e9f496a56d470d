//! openraft's state machine. Blocking work runs on workers.
//!
//! openraft hands over committed entries; the apply worker executes them, publishes the changes and
//! sends the replies. The flusher writes the changes to the engine later.

mod raft_calls;

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use kvd_core::crash_point;
use kvd_core::keyspace::ExpiryFloor;
use kvd_core::lock::Locked as _;
use kvd_core::storage::{Caps, Store};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::apply_time::ApplyTime;
use super::cache::Cache;
pub(crate) use super::checkpoints::backlog::BacklogLimit;
use super::checkpoints::flusher::Flusher;
pub use super::checkpoints::recovery::recover;
use super::costs::BatchCosts;
use super::entries::deferral;
use super::entries::digests::Digests;
use super::entries::executor::{Executor, UnchangedEntry};
use super::fetch::Fetcher;
use super::jobs::{ApplyJob, SnapshotJob, run, spool};
use super::position::Position;
pub(crate) use super::progress::ApplyProgress;
use super::progress::WorkerState;
pub use super::progress::{ApplyProgress as Progress, Observer};
use super::scripts::precomputed::Precomputed;
use super::throttle::{APPLY_DEBT_TARGET, Debt, DebtSource};
use crate::env::{self, BoxFuture, Env, Watched as _, Worker, Workers};
use crate::metrics::command_times::CommandTimes;
use crate::metrics::status::ColdReplay;
use crate::raft::entry::Group;
use crate::raft::log::{Hold, LogStore};
use crate::raft::snapshot::SnapshotDir;
use crate::raft::snapshot::spool::{SnapshotMeta, SnapshotSource, Spool};
use crate::raft::types::NodeId;

/// Most entries that are applied as one batch.
pub const ENTRIES_PER_BATCH_MAX: usize = 1024;

/// The maximum bytes of entries in one batch. A single entry may be larger.
pub const BATCH_BYTES_MAX: usize = 4 << 20;

/// A batch of at most this many bytes may be applied by the thread that hands it over.
const IN_PLACE_BYTES_MAX: usize = 16 << 10;

/// The largest entry that is rehearsed in place after one that has changed nothing. Such an entry has
/// no sync to overlap with, and staying on the thread serves its pipelines a sixth faster.
const UNCHANGED_IN_PLACE_BYTES_MAX: usize = 64 << 10;

/// The state machine's handle; cheap to clone.
#[derive(Clone)]
pub struct StateMachine {
    inner: Arc<Inner>,
}

struct Inner {
    store: Arc<Store>,
    log: LogStore,
    workers: Arc<dyn Workers>,
    apply: Worker<ApplyJob>,
    flusher: Flusher,
    fetcher: Arc<Fetcher>,
    snapshots: Worker<SnapshotJob>,
    dir: Arc<SnapshotDir>,
    shared: Arc<WorkerState>,
    precomputed: Arc<Precomputed>,
    /// Small batches may be applied on Raft's thread.
    in_place: AtomicBool,
    apply_time: Mutex<ApplyTime>,
    /// The state has been made durable since Raft last asked for a snapshot.
    durable_since_snapshot: AtomicBool,
    /// Raft has stopped, and the engine is released.
    closed: AtomicBool,
}

impl StateMachine {
    /// Starts the workers over an engine and its snapshot directory, both recovered (see
    /// [`recover`]).
    ///
    /// # Errors
    ///
    /// The engine failed, or was written by a newer version.
    pub fn start(
        env: &Env,
        store: Arc<Store>,
        log: LogStore,
        dir: Arc<SnapshotDir>,
        durable: Option<Position>,
        executor: Executor,
        observer: Arc<dyn Observer>,
    ) -> Self {
        let position = executor.position().clone();
        let precomputed = executor.precomputed().clone();
        let progress = watch::Sender::new(ApplyProgress {
            index: position.index(),
            term: position.log_id.map_or(0, |id| id.leader_id.term),
            time_ms: position.time_ms,
            installed: 0,
            stamped: 0,
            at: Instant::now(),
            due_left: false,
            expiring: true,
        });
        log.set_purge_floor(durable.as_ref().map_or(0, Position::index));
        let shared = Arc::new(WorkerState {
            applied_index: position.index().into(),
            level: position.level.into(),
            has_changed_nothing: AtomicBool::new(false),
            position: Mutex::new(position),
            durable: Mutex::new(durable),
            progress,
            expiry_floor: Mutex::default(),
            large_changes: Mutex::default(),
            digests: Digests::default(),
            answered_times: Mutex::default(),
            installations: AtomicU64::new(0),
            last_index_at_start: log.stats().last_index,
            expired: AtomicU64::new(0),
            garbage: AtomicU64::new(0),
            has_indexes: executor.has_indexes().into(),
            script_timing: Default::default(),
            command_timing: Default::default(),
            running: executor.running.clone(),
            costs: executor.costs.clone(),
            cache: executor.cache.clone(),
            routing: executor.routing().clone(),
        });
        let (from, files, state) = (store.clone(), dir.clone(), shared.clone());
        let snapshots = Worker::start(&*env.workers, "kvd-snapshot", move |jobs| {
            for job in jobs {
                spool(job, &from, &files, &state.digests);
            }
            true
        });
        let (state, asked) = (shared.clone(), snapshots.clone());
        let mut executor = executor.with_on_asked(Box::new(move |position, store| {
            if state.digests.begin(position.index()) {
                let (position, view) = (position.clone(), Box::new(store.read_at_length()?));
                asked.submit(SnapshotJob::Digest { position, view });
            }
            Ok(())
        }));
        // The replay has only repeated them.
        executor.take_evicted();
        let flusher = Flusher::start(
            env,
            store.clone(),
            shared.clone(),
            log.clone(),
            observer.clone(),
            executor.take_replay_work(),
        );
        let (state, phases, later) = (shared.clone(), log.clone(), flusher.clone());
        let apply = Worker::start(&*env.workers, "kvd-apply", move |jobs| {
            for job in jobs {
                if !run(job, &mut executor, &state, &phases, &later, &*observer) {
                    return false;
                }
            }
            true
        });
        StateMachine {
            inner: Arc::new(Inner {
                fetcher: Fetcher::new(store.clone()).into(),
                store,
                log,
                workers: env.workers.clone(),
                apply,
                flusher,
                snapshots,
                dir,
                shared,
                precomputed,
                in_place: AtomicBool::new(false),
                apply_time: Mutex::default(),
                durable_since_snapshot: AtomicBool::new(false),
                closed: AtomicBool::new(false),
            }),
        }
    }

    /// The store, for reads.
    pub fn store(&self) -> &Arc<Store> {
        &self.inner.store
    }

    /// `None` while the engine's reads are quick.
    pub(crate) fn fetcher(&self) -> Option<&Arc<Fetcher>> {
        Some(&self.inner.fetcher).filter(|fetcher| fetcher.is_needed())
    }

    /// Whether a read of the engine may now wait for the disk or for a write.
    pub(crate) fn reads_may_wait(&self) -> bool {
        self.inner.fetcher.is_needed() || self.inner.flusher.may_block_reads()
    }

    /// Whether the engine keeps its contents over a restart. Otherwise snapshot files do.
    pub(crate) fn has_durable_engine(&self) -> bool {
        self.inner.store.engine().caps().contains(Caps::DURABLE)
    }

    /// Allows small batches to be applied on Raft's thread, which saves a wake-up.
    pub fn apply_in_place(&self, allowed: bool) {
        self.inner.in_place.store(allowed, Ordering::Relaxed);
        self.inner.log.set_appender_has_other_work(false);
    }

    fn may_apply_in_place(&self) -> bool {
        self.inner.in_place.load(Ordering::Relaxed) && !self.reads_may_wait()
    }

    /// Decides whether Raft's thread applies a batch of `bytes` itself.
    fn place_batch(&self, bytes: usize) -> bool {
        if !self.inner.in_place.load(Ordering::Relaxed) {
            return false;
        }
        let is_in_place = bytes <= IN_PLACE_BYTES_MAX && self.may_apply_in_place();
        // A batch comes back from each worker through Raft's thread. If that thread synced the next
        // entry meanwhile, every such step would wait for a whole sync.
        self.inner.log.set_appender_has_other_work(!is_in_place);
        is_in_place
    }

    /// The directory for snapshots received from a leader.
    pub fn snapshot_dir(&self) -> &Arc<SnapshotDir> {
        &self.inner.dir
    }

    /// Watches the apply progress.
    pub fn progress(&self) -> watch::Receiver<ApplyProgress> {
        self.inner.shared.progress.subscribe()
    }

    /// The feature level of the applied state; 0 before the first entry that carries one.
    pub(crate) fn level(&self) -> u16 {
        self.inner.shared.level.load(Ordering::Acquire)
    }

    /// The index of the last applied entry.
    pub(crate) fn applied_index(&self) -> u64 {
        self.inner.shared.applied_index.load(Ordering::Acquire)
    }

    /// Executes `proposal` on the applied state, and keeps the result for its apply. The receiver gets
    /// the replies if it has no effect, and otherwise an error. Only a sole member runs it on Raft's
    /// thread, and not for an entry that `may_be_long`.
    pub(crate) fn rehearse(
        &self,
        proposal: Bytes,
        may_be_long: bool,
    ) -> oneshot::Receiver<UnchangedEntry> {
        let bytes_max = if self.has_changed_nothing() {
            UNCHANGED_IN_PLACE_BYTES_MAX
        } else {
            IN_PLACE_BYTES_MAX
        };
        let is_in_place = !may_be_long && proposal.len() <= bytes_max && self.may_apply_in_place();
        let (unchanged, verdict) = oneshot::channel();
        let job = ApplyJob::Rehearse {
            proposal,
            unchanged,
        };
        if is_in_place {
            self.inner.apply.run(job);
        } else {
            self.inner.apply.submit(job);
        }
        verdict
    }

    /// Whether the latest entry has changed nothing. Apply sets it, and so does the proposer.
    pub(crate) fn has_changed_nothing(&self) -> bool {
        let shared = &self.inner.shared;
        shared.has_changed_nothing.load(Ordering::Relaxed)
    }

    pub(crate) fn set_has_changed_nothing(&self, has_changed_nothing: bool) {
        let flag = &self.inner.shared.has_changed_nothing;
        flag.store(has_changed_nothing, Ordering::Relaxed);
    }

    /// Whether a database may have a search index.
    pub(crate) fn has_indexes(&self) -> bool {
        self.inner.shared.has_indexes.load(Ordering::Relaxed)
    }

    /// About the work that `group` will cause, in the units of `kvd_core::work`.
    pub(crate) fn estimated_work(&self, group: &Group) -> u64 {
        deferral::estimated_work(group, self.has_indexes())
    }

    /// An applied index, and the floor that holds in its state.
    pub(crate) fn expiry_floor(&self) -> (u64, ExpiryFloor) {
        self.inner.shared.expiry_floor.locked().clone()
    }

    /// The results of this node's entries with scripts that are not applied yet.
    pub(crate) fn precomputed(&self) -> &Precomputed {
        &self.inner.precomputed
    }

    /// The times of the batches of entry `index`. Only its responder can take them.
    pub(crate) fn take_command_times(&self, index: u64) -> Vec<CommandTimes> {
        let (answered, times) = std::mem::take(&mut *self.inner.shared.answered_times.locked());
        if answered == index { times } else { Vec::new() }
    }

    /// The applied position.
    pub fn position(&self) -> Position {
        self.inner.shared.position.locked().clone()
    }

    /// The newest durable position.
    pub fn durable(&self) -> Option<Position> {
        self.inner.shared.durable.locked().clone()
    }

    /// The number of snapshots installed since startup.
    pub fn installations(&self) -> u64 {
        self.inner.shared.installations.load(Ordering::Relaxed)
    }

    /// The number of expired keys removed since startup.
    pub fn expired(&self) -> u64 {
        self.inner.shared.expired.load(Ordering::Relaxed)
    }

    /// Makes the present state durable, and raises the purge floor to it.
    ///
    /// # Errors
    ///
    /// The engine or the disk failed; the node stops then.
    pub async fn make_durable(&self) -> io::Result<Position> {
        let position = match self.has_durable_engine() {
            true => self.inner.flusher.sync().await?,
            false => self.keep_snapshot().await?,
        };
        self.inner
            .durable_since_snapshot
            .store(true, Ordering::Relaxed);
        Ok(position)
    }

    /// Lets Raft's next snapshot be the durable state as it is, without another checkpoint.
    pub(crate) fn offer_durable_as_snapshot(&self) {
        if self.durable().is_some() {
            let offered = &self.inner.durable_since_snapshot;
            offered.store(true, Ordering::Relaxed);
        }
    }

    /// Writes a snapshot file for a volatile engine.
    async fn keep_snapshot(&self) -> io::Result<Position> {
        let asked = self.inner.snapshots.ask(|done| SnapshotJob::Keep { done });
        let position = asked.await.ok_or_else(ended)??;
        self.inner.log.set_purge_floor(position.index());
        self.inner.shared.set_durable(position.clone());
        Ok(position)
    }

    /// Waits for the digest requested by entry `index`; `None` if a snapshot skipped the entry or
    /// the digest has been evicted.
    pub async fn digest_at(&self, index: u64) -> Option<Result<String, String>> {
        let mut progress = self.progress();
        // `self` keeps the sender alive, so this cannot fail.
        drop(progress.wait_for(|progress| progress.index >= index).await);
        self.inner.shared.digests.wait(index).await
    }

    /// Flushes everything and runs one sweep step; returns whether more is left to sweep.
    pub async fn store_all(&self) -> bool {
        self.inner.flusher.flush().await.unwrap_or(false)
    }

    /// Whether one entry has kept the apply worker busy for long, but less than `limit`, or is still
    /// being flushed. While a call to the disk hangs, only scripts count.
    pub(crate) fn is_in_long_apply(&self, limit: Duration, hangs: bool) -> bool {
        let shared = &self.inner.shared;
        shared.script_timing.is_long(limit) || !hangs && shared.command_timing.is_long(limit)
    }

    pub(crate) fn cache(&self) -> &Arc<Cache> {
        &self.inner.shared.cache
    }

    pub(crate) fn costs(&self) -> &Arc<BatchCosts> {
        &self.inner.shared.costs
    }

    /// The command that is being applied, and the time that its entries have taken so far.
    pub(crate) fn running_command(&self) -> Option<(&'static str, Duration)> {
        let shared = &self.inner.shared;
        let time = shared
            .command_timing
            .running_for()
            .or(shared.script_timing.running_for());
        shared.running.locked().zip(time)
    }

    /// The number of deleted collections whose pages are still in the engine.
    pub(crate) fn garbage_backlog(&self) -> u64 {
        self.inner.shared.garbage.load(Ordering::Relaxed)
    }

    /// Deletes flushed databases and deleted collections from the engine.
    pub(crate) async fn sweep(&self) {
        while self.inner.flusher.sweep().await {}
    }

    /// Returns dead space to the file system. For a volatile engine that means a new snapshot file.
    pub(crate) async fn compact(&self) -> io::Result<()> {
        match self.has_durable_engine() {
            true => self.inner.flusher.compact().await,
            false => self.make_durable().await.map(drop),
        }
    }

    pub(crate) fn flusher(&self) -> &Flusher {
        &self.inner.flusher
    }

    /// Removes received snapshot files that the log has moved past.
    ///
    /// # Errors
    ///
    /// The directory could not be read, a file not be removed, or the log has failed.
    pub async fn retire_spools(&self) -> io::Result<()> {
        if !self.has_durable_engine() {
            return Ok(());
        }
        let log = self.inner.log.stats();
        let reached = log.last_index.max(log.purged_index);
        let durable = self.durable().map_or(0, |position| position.index());
        let (workers, dir) = (&*self.inner.workers, self.inner.dir.clone());
        let listed = env::blocking(workers, move || dir.complete()).await;
        let mut old = listed.ok_or_else(ended)??;
        old.retain(|(index, _)| *index <= reached && *index <= durable);
        if old.is_empty() {
            return Ok(());
        }
        // Over a power loss the file alone proves that the state may be ahead of the log.
        self.inner.log.sync().await?;
        for (_, path) in old {
            crash_point!("retire_before");
            let removed = env::blocking(workers, move || std::fs::remove_file(path)).await;
            removed.ok_or_else(ended)??;
            crash_point!("retire_after");
        }
        Ok(())
    }

    /// Drops the queued jobs of stopped workers, which breaks reference cycles.
    pub fn abandon(&self) {
        self.inner.apply.clear();
        self.inner.flusher.clear();
        self.inner.snapshots.clear();
    }

    /// Makes everything durable and closes the engine's files; nothing can be applied after.
    ///
    /// # Errors
    ///
    /// The engine failed.
    pub async fn close(&self) -> io::Result<()> {
        self.inner.closed.store(true, Ordering::Release);
        let asked = self.inner.apply.ask(|done| ApplyJob::Close { done });
        asked.await.ok_or_else(ended)?;
        self.inner.flusher.close().await
    }

    /// The replay after a crash now. It includes the committed entries that are not applied yet.
    pub(crate) fn cold_replay(&self, engine_bytes: u64) -> Option<ColdReplay> {
        let mut replay = self.flusher().cold_replay(engine_bytes)?;
        let waiting = self.unapplied_entries();
        replay.estimate_ms += self.inner.apply_time.locked().time_of(waiting).as_millis() as u64;
        Some(replay)
    }

    /// `None` unless the committed entries will take long to apply.
    pub(crate) fn apply_debt(&self) -> Option<Debt> {
        let entry_time = self.inner.apply_time.locked().time_of(1);
        let debt = Debt::of_apply(DebtSource::Apply, self.unapplied_entries(), entry_time);
        (debt.time > APPLY_DEBT_TARGET).then_some(debt)
    }

    fn unapplied_entries(&self) -> u64 {
        let committed = self.inner.log.committed().map_or(0, |id| id.index);
        committed.saturating_sub(self.progress().current().index)
    }

    /// Whether apply may wait for the checkpoint of one large command, which is not overdue yet.
    pub(crate) fn awaits_large_checkpoint(&self) -> bool {
        let large_changes = *self.inner.shared.large_changes.locked();
        (self.flusher().is_throttled() || self.flusher().may_block_reads())
            && large_changes.is_some_and(|changes| {
                changes.explain_wait(self.durable().map_or(0, |position| position.index()))
            })
    }

    /// When the batch that is being applied began, with its waits for the log and the engine.
    pub(crate) fn applying_since(&self) -> Option<Instant> {
        self.inner.apply_time.locked().running_since
    }
}

fn ended() -> io::Error {
    io::Error::other("the apply worker has ended")
}

impl SnapshotSource for StateMachine {
    fn spool(&self) -> BoxFuture<'_, io::Result<(SnapshotMeta, Spool)>> {
        Box::pin(async {
            let asked = self.inner.snapshots.ask(|done| SnapshotJob::Send { done });
            asked.await.ok_or_else(ended)?
        })
    }

    fn hold_log(&self, member: NodeId, from: u64) -> Hold {
        self.inner.log.hold(member, from)
    }
}
