//! The task that acts on the [`plan`](super::plan). Events and the plan's deadlines wake it.
//!
//! The engine's job, a snapshot file, a purge and the wait for a turn run side by side. A purge waits
//! for apply, which may itself wait for a checkpoint.

use std::sync::Arc;
use std::time::Duration;

use derive_new::new;
use futures_util::future::OptionFuture;
use openraft::type_config::async_runtime::watch::WatchReceiver as _;
use tokio::time::{Instant, sleep, sleep_until};

use super::archive::Archiver;
use super::compaction::Compactor;
use super::plan::{EngineJob, TurnState, decide};
use super::survey::Survey;
use super::turns::{Turn, Turns};
use crate::env::BoxFuture;
use crate::node::core::Core;
use crate::node::messages::Chore;

/// A member with a stuck checkpoint holds up an idle one for this long.
const TURN_PATIENCE: Duration = Duration::from_secs(60);

/// The delay before a failed snapshot file of a volatile engine is retried.
const SNAPSHOT_RETRY: Duration = Duration::from_secs(5);

/// Raft ignores a request for a snapshot while it builds one. The request is repeated after this time.
const SNAPSHOT_REQUEST_INTERVAL: Duration = Duration::from_secs(1);

/// After an optional merge step beside this many reads, the next waits for this many times its duration.
const BUSY_READS: u64 = 1000;
const REST_FACTOR: u32 = 3;

const SPOOL_INTERVAL: Duration = Duration::from_secs(1);

/// The task that requests checkpoints, flushes and merges, and purges the log.
#[derive(new)]
pub(in crate::node) struct Maintenance {
    core: Arc<Core>,
    turns: Arc<Turns>,
    compactor: Arc<Compactor>,
    archiver: Option<Arc<Archiver>>,
}

/// What a job has achieved.
enum Done {
    Checkpoint,
    /// The next optional step of a merge may begin then.
    Merge(Instant),
    Purge {
        upto: u64,
        durable: u64,
    },
    Other,
    /// The engine or Raft has stopped.
    Stopped,
}

/// At most one job of its kind.
type Lane<'a, T> = Option<BoxFuture<'a, T>>;

/// Waits for the lane's job, or forever if it has none.
async fn finished<T>(lane: &mut Lane<'_, T>) -> T {
    let Some(job) = lane else {
        return std::future::pending().await;
    };
    let result = job.await;
    *lane = None;
    result
}

impl Maintenance {
    /// Keeps the engine durable and the log short.
    pub(in crate::node) async fn run(self) {
        tokio::select! {
            biased;
            () = self.follow_plans() => {}
            () = self.retire_spools() => {}
        }
    }

    async fn follow_plans(&self) {
        let mut survey = Survey::new(&self.core, &self.compactor, self.archiver.as_deref());
        let mut engine_job: Lane<'_, Done> = None;
        let mut snapshot_file: Lane<'_, Done> = None;
        let mut purge: Lane<'_, Done> = None;
        let mut turn_request: Lane<'_, Turn<'_>> = None;
        let mut turn = None;
        loop {
            let plan = decide(&survey.situation(self.turn_state(turn.is_some())));
            let is_checkpoint = plan.engine_job == Some(EngineJob::Checkpoint);
            if !is_checkpoint {
                turn = None;
            }
            if !plan.wants_turn {
                turn_request = None;
            } else if turn_request.is_none() {
                let request = self.turns.take_turn(Chore::Checkpoint, TURN_PATIENCE);
                turn_request = Some(Box::pin(request));
            }
            if let (Some(job), None) = (plan.engine_job, &engine_job) {
                engine_job = Some(Box::pin(self.run_engine_job(job, turn.take())));
            }
            if plan.snapshot_file && snapshot_file.is_none() {
                snapshot_file = Some(Box::pin(self.write_snapshot_file()));
            }
            if let (Some(upto), None) = (plan.purge, &purge) {
                purge = Some(Box::pin(self.purge_log(upto)));
            }

            let review = OptionFuture::from(plan.review_at.map(sleep_until));
            let done = tokio::select! {
                biased;
                done = finished(&mut engine_job) => done,
                done = finished(&mut snapshot_file) => done,
                done = finished(&mut purge) => done,
                granted = finished(&mut turn_request) => {
                    turn = Some(granted);
                    Done::Other
                }
                () = self.core.machine.flusher().backlog_changed() => Done::Other,
                () = self.core.disk.upkeep_wanted() => Done::Other,
                Some(()) = review => Done::Other,
            };
            match done {
                Done::Checkpoint => survey.checkpoint_ended(),
                Done::Merge(earliest) => survey.put_off_merge(earliest),
                Done::Purge { upto, durable } => survey.purge_requested(upto, durable),
                Done::Other => {}
                Done::Stopped => return,
            }
        }
    }

    fn turn_state(&self, has_turn: bool) -> TurnState {
        if !self.core.machine.has_durable_engine() || !self.turns.takes_turns(Chore::Checkpoint) {
            TurnState::NotNeeded
        } else if has_turn {
            TurnState::Granted
        } else {
            TurnState::Lacking
        }
    }

    async fn run_engine_job(&self, job: EngineJob, turn: Option<Turn<'_>>) -> Done {
        let machine = &self.core.machine;
        let done = match job {
            EngineJob::Checkpoint if machine.has_durable_engine() => {
                self.make_durable(turn).await.map(|()| Done::Checkpoint)
            }
            EngineJob::Checkpoint => machine.flusher().flush().await.map(|_| Done::Checkpoint),
            EngineJob::ShortWrites => machine.flusher().write_queued().await.map(|()| Done::Other),
            EngineJob::Merge { is_optional } => self.merge(is_optional).await,
        };
        done.unwrap_or(Done::Stopped)
    }

    async fn make_durable(&self, turn: Option<Turn<'_>>) -> std::io::Result<()> {
        self.core.disk.sync_begins();
        let result = self.core.machine.make_durable().await;
        drop(turn);
        self.core.disk.sync_ended();
        self.core.measure_disk().await;
        result.map(drop)
    }

    async fn write_snapshot_file(&self) -> Done {
        if let Err(error) = self.make_durable(None).await {
            // Nothing is lost: the log is not purged until a snapshot file has been written.
            tracing::warn!(%error, "cannot write a snapshot file; retrying");
            sleep(SNAPSHOT_RETRY).await;
        }
        Done::Checkpoint
    }

    async fn merge(&self, is_optional: bool) -> std::io::Result<Done> {
        let began = Instant::now();
        let reads = self.reads();
        self.core.machine.flusher().merge_deltas().await?;
        let mut earliest = Instant::now();
        if is_optional && self.reads() >= reads + BUSY_READS {
            earliest += began.elapsed() * REST_FACTOR;
        }
        Ok(Done::Merge(earliest))
    }

    fn reads(&self) -> u64 {
        let cache = self.core.machine.store().cache_counts();
        cache.hits + cache.misses
    }

    async fn purge_log(&self, upto: u64) -> Done {
        let durable = self.core.machine.durable();
        let durable = durable.map_or(0, |position| position.index());
        // Raft purges no further than the last snapshot that it knows of.
        if self.announce_snapshot(durable).await.is_none() {
            return Done::Stopped;
        }
        let is_new = upto > self.core.log.stats().purged_index;
        if is_new && self.core.raft.trigger().purge_log(upto).await.is_err() {
            return Done::Stopped;
        }
        Done::Purge { upto, durable }
    }

    /// Makes the durable state Raft's snapshot. `None` once Raft has stopped.
    async fn announce_snapshot(&self, durable: u64) -> Option<()> {
        let mut metrics = self.core.raft.data_metrics();
        let mut next_request = Instant::now();
        while metrics.borrow_watched().snapshot.map_or(0, |id| id.index) < durable {
            if Instant::now() >= next_request {
                self.core.machine.offer_durable_as_snapshot();
                self.core.raft.trigger().snapshot().await.ok()?;
                next_request = Instant::now() + SNAPSHOT_REQUEST_INTERVAL;
            }
            tokio::select! {
                biased;
                changed = metrics.changed() => changed.ok()?,
                () = sleep_until(next_request) => {}
            }
        }
        Some(())
    }

    /// Removes the snapshot files that this member has received, once the log has moved past them.
    async fn retire_spools(&self) {
        let mut changes = self.core.raft_changes.subscribe();
        loop {
            sleep(SPOOL_INTERVAL).await;
            if let Err(error) = self.core.machine.retire_spools().await {
                tracing::warn!(%error, "received snapshot files could not be removed");
            }
            if !self.core.has_peers() {
                // The core keeps the sender alive, so this cannot fail.
                drop(changes.changed().await);
            }
        }
    }
}
