//! Background upkeep: flushes and syncs the engine, and purges the log.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use derive_new::new;
use kvd_core::lock::Locked as _;
use openraft::type_config::async_runtime::watch::WatchReceiver as _;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep, timeout};

use super::archive::{Archiver, Backlog};
use super::budgets::Budgets;
use super::compaction::Compactor;
use super::turns::{Turn, Turns};
use crate::config::LOG_BYTES;
use crate::env::{BoxFuture, DescriptorBudget, Watched as _};
use crate::node::core::{CAUGHT_UP_LAG_MAX, Core};
use crate::node::messages::Chore;
use crate::raft::log::HELD_LOGS_MAX;
use crate::raft::{LogId, NodeId, log};

const TICK: Duration = Duration::from_millis(250);

/// A trickle of writes is flushed after this long, so that the engine sees deletes and FLUSHALL.
const FLUSH_INTERVAL: Duration = Duration::from_secs(15);

/// With more unflushed keys than this, a flush is worth putting off: a short pause causes none.
const TRICKLE_KEYS_MAX: usize = 1 << 14;

/// The engine's sync interval when idle and under load. It bounds how long freed pages stay
/// unusable; longer intervals write each page less often.
const SYNC_INTERVAL_IDLE: Duration = Duration::from_secs(2);
const SYNC_INTERVAL_BUSY: Duration = Duration::from_secs(60);

/// Voters apply the same log, so their checkpoints would come due together. Each therefore asks for
/// a turn at this share of any trigger. One that is still waiting at the trigger goes ahead, so the
/// wait takes nothing from the room that writes have during a checkpoint.
const EARLY_SHARE: f64 = 0.75;

/// How long Raft may take to learn of an existing snapshot; on timeout the log is purged only up to
/// the previous one.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);

/// The delay before a failed snapshot of a volatile engine is retried.
const SNAPSHOT_RETRY: Duration = Duration::from_secs(5);

/// A log of the default size forces a checkpoint at this much per second of the recovery target.
const LOG_BYTES_PER_SECOND: u64 = 128 << 20;

/// The most that a log of the default size grows between two purges. An absent member doubles it,
/// and every chunk is an open file.
fn default_log_bytes_max(recovery_target: Duration) -> u64 {
    let files = log::open_files_max(LOG_BYTES) + DescriptorBudget::current().slack();
    let wanted = LOG_BYTES_PER_SECOND.saturating_mul(recovery_target.as_secs());
    wanted.clamp(LOG_BYTES, log::bytes_of_files(files / 3))
}

/// Waits for the next tick, or until the turn that is `queued` for has come.
async fn tick_or_turn<'a>(
    every: &mut Interval,
    queued: &mut Option<BoxFuture<'a, Turn<'a>>>,
) -> Option<Turn<'a>> {
    let Some(waiting) = queued else {
        every.tick().await;
        return None;
    };
    let turn = tokio::select! {
        biased;
        turn = waiting => turn,
        _ = every.tick() => return None,
    };
    *queued = None;
    Some(turn)
}

/// The task that requests checkpoints and purges the log.
#[derive(new)]
pub(in crate::node) struct Maintenance {
    core: Arc<Core>,
    turns: Arc<Turns>,
    compactor: Arc<Compactor>,
    archiver: Option<Arc<Archiver>>,
    budgets: Arc<Mutex<Budgets>>,
}

impl Maintenance {
    /// Keeps the engine durable and the log short. The flusher begins a checkpoint by itself when
    /// the backlog makes one due.
    pub(in crate::node) async fn run(self) {
        let mut every = interval(TICK);
        every.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let durable_engine = self.core.machine.has_durable_engine();
        let log_bytes_max = self.core.settings.max_log_bytes;
        let log_waits =
            durable_engine && !self.core.settings.log_size_is_set && log_bytes_max == LOG_BYTES;
        // The log that an earlier run left counts too.
        let stats = self.core.log.stats();
        let (mut kept, mut purged_at) = (stats.bytes, stats.appended_bytes);
        let mut synced = (self.durable_index(), Instant::now());
        let mut applied_before = (0, Instant::now());
        let mut flushed = (0, Instant::now());
        let (mut compactions, mut purge_again) = (0, false);
        // `held_back` is the log offset since which snapshot transfers have blocked purges.
        let (mut last_purge, mut held_back) = (0, None::<u64>);
        // `archive_holds` means that the last purge left entries for the archive.
        let (mut backlog, mut archive_holds) = (Backlog::new(&stats), false);
        let mut queued = None;
        loop {
            let turn = tick_or_turn(&mut every, &mut queued).await;
            let is_engine_busy = self.core.machine.flusher().is_checkpointing()
                || self.compactor.running.load(Ordering::Relaxed);
            let applied = self.core.machine.progress().current().index;
            let durable = self.durable_index();
            let mut checkpointed = durable > synced.0;
            if checkpointed {
                // It covers what was admitted before the previous one ended.
                self.sync_ended().await;
                self.core.disk.sync_begins();
                synced = (durable, Instant::now());
            }
            let appended = self.core.log.stats().appended_bytes;
            let log_bytes = kept + (appended - purged_at);
            // When disk space is low, purge as much of the log as possible.
            let short = self.core.disk.is_below() && log_bytes > 0;
            // A purge that a snapshot transfer blocked is repeated when the transfer ends.
            let hold_released = held_back.is_some() && self.held_from().is_none();
            let disk = self.core.disk.budget();
            let bytes_max = match (disk.is_low(), log_waits) {
                (true, _) => log_bytes_max.min(disk.floor / 8),
                (false, true) => {
                    let budgets = *self.budgets.locked();
                    default_log_bytes_max(budgets.recovery_target)
                }
                (false, false) => log_bytes_max,
            };
            // A compaction returns the log's space too. Under load that takes two purges, as the
            // first only closes the open chunk.
            let completed = self.compactor.completed.load(Ordering::Relaxed);
            let compacted = std::mem::replace(&mut compactions, completed) != completed;
            let reclaim = std::mem::replace(&mut purge_again, compacted) || compacted;
            let purgeable = self.purgeable(&mut backlog);
            let gives_way = archive_holds && disk.is_low() && purgeable >= last_purge;
            let purge_due = short || hold_released || reclaim || gives_way || log_bytes > bytes_max;
            if applied != applied_before.0 {
                applied_before = (applied, Instant::now());
            }
            // A turn may come right after a tick, which is too soon to call the node idle.
            let idle = applied_before.1.elapsed() >= TICK / 2;
            let is_trickle = self.core.machine.store().waiting().changes <= TRICKLE_KEYS_MAX;
            let paused = idle && (is_trickle || applied_before.1.elapsed() >= SYNC_INTERVAL_IDLE);
            let takes_turns = durable_engine && self.turns.takes_turns(Chore::Checkpoint);
            // A small checkpoint during a pause disturbs nobody, and needs no turn.
            let is_in_turn = takes_turns && !is_trickle;
            let is_in_pause = paused && !is_in_turn && synced.1.elapsed() >= SYNC_INTERVAL_IDLE;
            let must_sync = synced.1.elapsed() >= SYNC_INTERVAL_BUSY || disk.needs_sync();
            let sync_due = durable_engine && (is_in_pause || must_sync);
            let purge_near =
                (is_in_turn || log_waits) && log_bytes as f64 > bytes_max as f64 * EARLY_SHARE;
            let sync_near = synced.1.elapsed() >= SYNC_INTERVAL_BUSY.mul_f64(EARLY_SHARE)
                || paused && is_in_turn
                || self.core.machine.flusher().backlog_has_reached(EARLY_SHARE);
            let wants_turn = takes_turns
                && applied > durable
                && !is_engine_busy
                && !checkpointed
                && (sync_near || purge_near);
            let turn = turn.filter(|_| wants_turn);
            if !wants_turn {
                queued = None;
            } else if turn.is_none() && queued.is_none() {
                let turn = self.turns.take_turn(Chore::Checkpoint, SYNC_INTERVAL_BUSY);
                queued = Some(Box::pin(turn));
            }
            let purge_due = purge_due || purge_near && turn.is_some();
            if applied > durable && (sync_due || purge_due || turn.is_some()) {
                queued = None;
                self.core.disk.sync_begins();
                let machine = &self.core.machine;
                let kept = if must_sync || purge_due || turn.is_some() || !takes_turns {
                    machine.make_durable().await
                } else {
                    // A large entry that is applied meanwhile has to wait for a turn.
                    machine.make_durable_at_most(TRICKLE_KEYS_MAX).await
                };
                drop(turn);
                self.sync_ended().await;
                if let Err(error) = kept {
                    if durable_engine {
                        return;
                    }
                    // Nothing is lost: the log is not purged until a snapshot file has been
                    // written.
                    tracing::warn!(%error, "cannot write a snapshot file; retrying");
                    sleep(SNAPSHOT_RETRY).await;
                    continue;
                }
                (synced, checkpointed) = ((self.durable_index(), Instant::now()), true);
            } else if applied <= durable && (sync_due || synced.1.elapsed() >= SYNC_INTERVAL_IDLE) {
                // Otherwise entries that a leader keeps resending would count against the budget
                // forever.
                self.core.disk.sync_begins();
                self.sync_ended().await;
                synced.1 = Instant::now();
            }
            // A log that the start found may be durable already.
            let is_covered = checkpointed || applied <= durable;
            if purge_due || is_covered && log_bytes > log_bytes_max {
                let held = held_back.map_or(0, |since| appended - since);
                if short || held > HELD_LOGS_MAX.saturating_mul(log_bytes_max) {
                    self.core.log.give_up_holds();
                }
                held_back = self.held_from().map(|_| held_back.unwrap_or(appended));
                // A compaction alone is no reason to make a lagging follower take a snapshot.
                let at_least = if reclaim && !disk.is_low() {
                    0
                } else {
                    last_purge
                };
                // The archive has gone on during the checkpoint.
                let purgeable = self.purgeable(&mut backlog);
                match self.purge_log(at_least, purgeable).await {
                    Some(cut) => (last_purge, archive_holds) = (cut, purgeable < cut),
                    None => return,
                }
                (kept, purged_at) = (0, appended);
            }
            let flushed_changes = self.core.machine.store().stored_changes();
            if flushed_changes != flushed.0 {
                flushed = (flushed_changes, Instant::now());
            }
            // A volatile engine has no checkpoint that would flush a larger backlog.
            let is_cheap = is_trickle || !durable_engine;
            if is_cheap && (idle || flushed.1.elapsed() >= FLUSH_INTERVAL) {
                // This flush has no turn, and a large entry may have been applied meanwhile.
                let keys_max = if durable_engine {
                    TRICKLE_KEYS_MAX
                } else {
                    usize::MAX
                };
                self.core.machine.flusher().store_at_most(keys_max).await;
                flushed.1 = Instant::now();
            }
            if let Err(error) = self.core.machine.retire_spools().await {
                tracing::warn!(%error, "received snapshot files could not be removed");
            }
        }
    }

    /// The last entry that the archive allows to be purged. Its backlog must leave room on the disk
    /// and among the open files.
    fn purgeable(&self, backlog: &mut Backlog) -> u64 {
        let Some(archiver) = &self.archiver else {
            return u64::MAX;
        };
        let (log, disk) = (self.core.log.stats(), &self.core.disk);
        let room = match (disk.is_below(), disk.budget().is_low()) {
            (true, _) => return u64::MAX,
            (false, true) => disk.floor() / 8,
            (false, false) => disk.free().saturating_add(log.bytes) / 4,
        };
        let files = log::open_files_max(LOG_BYTES) + DescriptorBudget::current().slack();
        let room = room.min(log::bytes_of_files(files / 3));
        backlog.purgeable(
            &log,
            archiver.next(),
            archiver.backlog_bytes_max().min(room),
        )
    }

    async fn sync_ended(&self) {
        self.core.measure_disk().await;
        self.core.disk.sync_ended();
    }

    fn durable_index(&self) -> u64 {
        let durable = self.core.machine.durable();
        durable.map_or(0, |position| position.index())
    }

    /// Each follower's match index; `None` unless this node leads.
    fn matched(&self) -> Option<BTreeMap<NodeId, u64>> {
        let metrics = self.core.raft.data_metrics();
        let metrics = metrics.borrow_watched();
        let replication = metrics.replication.as_ref()?;
        let index = |id: &Option<LogId>| id.map_or(0, |id| id.index);
        Some(replication.iter().map(|(n, id)| (*n, index(id))).collect())
    }

    /// The last entry that running snapshot transfers allow to be purged, if there are any.
    fn held_from(&self) -> Option<u64> {
        let matched = self.matched().unwrap_or_default();
        self.core.log.held_from(&matched, CAUGHT_UP_LAG_MAX)
    }

    /// Purges the log up to the durable state. Entries after `last_purge` that a follower still
    /// needs are kept, so an absent member at most doubles the log before it needs a snapshot.
    /// Returns the durable index; `None` once Raft has stopped.
    async fn purge_log(&self, last_purge: u64, purgeable: u64) -> Option<u64> {
        let durable = self.durable_index();
        self.core.machine.offer_durable_as_snapshot();
        self.core.raft.trigger().snapshot().await.ok()?;
        // Raft purges no further than the last snapshot that it knows of.
        let mut raft_state = self.core.raft.data_metrics();
        let known = async {
            while raft_state
                .borrow_watched()
                .snapshot
                .map_or(0, |id| id.index)
                < durable
            {
                raft_state.changed().await.ok()?;
            }
            Some(())
        };
        if let Ok(known) = timeout(SNAPSHOT_TIMEOUT, known).await {
            known?;
        }
        let slowest = self
            .matched()
            .and_then(|matched| matched.into_values().min());
        let upto = slowest.unwrap_or(durable).max(last_purge).min(durable);
        let upto = self.held_from().map_or(upto, |held| upto.min(held));
        let upto = upto.min(purgeable);
        if upto > 0 {
            self.core.raft.trigger().purge_log(upto).await.ok()?;
        }
        Some(durable)
    }
}
