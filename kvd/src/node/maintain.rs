//! Background upkeep: flushes and syncs the engine, and purges the log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::type_config::async_runtime::watch::WatchReceiver as _;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use super::core::Core;
use super::membership::CAUGHT_UP_LAG_MAX;
use crate::env::Watched as _;
use crate::raft::log::HELD_LOGS_MAX;
use crate::raft::{LogId, NodeId};
use crate::storage::Caps;

/// A trickle of writes is flushed after this long, so that the engine sees deletes and FLUSHALL.
const FLUSH_INTERVAL: Duration = Duration::from_secs(15);

/// The engine's sync interval when idle and under load. It bounds the replay after a crash and how
/// long freed pages stay unusable; longer intervals write each page less often.
const SYNC_INTERVAL_IDLE: Duration = Duration::from_secs(2);
const SYNC_INTERVAL_BUSY: Duration = Duration::from_secs(60);

/// How long Raft may take to learn of an existing snapshot; on timeout the log is purged only up to
/// the previous one.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);

/// The delay before a failed snapshot of a volatile engine is retried.
const SNAPSHOT_RETRY: Duration = Duration::from_secs(5);

/// Log growth that triggers an engine sync.
const SYNCED_BYTES: u64 = 64 << 20;

impl Core {
    /// Keeps the engine durable and the log short.
    pub(super) async fn run_upkeep(self: Arc<Self>) {
        let mut every = interval(Duration::from_millis(250));
        every.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let durable_engine = self.machine.store().engine().caps().contains(Caps::DURABLE);
        let log_bytes_max = self.settings.log_bytes_max;
        // What an earlier run left counts as well.
        let stats = self.log.stats();
        let (mut kept, mut purged_at) = (stats.bytes, stats.appended_bytes);
        let mut synced = Instant::now();
        let (mut synced_bytes, mut applied_before) = (stats.appended_bytes, 0);
        let mut flushed = (0, Instant::now());
        let (mut compactions, mut purge_again) = (0, false);
        // `held_back` is the log offset since which snapshot transfers have blocked purges.
        let (mut last_purge, mut held_back) = (0, None::<u64>);
        loop {
            every.tick().await;
            let applied = self.machine.progress().current().index;
            let durable = self
                .machine
                .durable()
                .map_or(0, |position| position.index());
            let appended = self.log.stats().appended_bytes;
            // Where space is short, the log gives back what it can.
            let short = self.disk.is_below() && kept + (appended - purged_at) > 0;
            // A purge that a snapshot transfer blocked is repeated when the transfer ends.
            let hold_released = held_back.is_some() && self.held_from().is_none();
            let disk = self.disk.budget();
            let bytes_max = match disk.is_low() {
                true => log_bytes_max.min(disk.floor / 8),
                false => log_bytes_max,
            };
            // A compaction returns the log's space too. Under load that takes two purges, as the
            // first only closes the open chunk.
            let completed = self.compaction.completed.load(Ordering::Relaxed);
            let compacted = std::mem::replace(&mut compactions, completed) != completed;
            let reclaim = std::mem::replace(&mut purge_again, compacted) || compacted;
            let purge_due =
                short || hold_released || reclaim || kept + (appended - purged_at) > bytes_max;
            let idle = applied == applied_before;
            applied_before = applied;
            let interval = match idle {
                true => SYNC_INTERVAL_IDLE,
                false => SYNC_INTERVAL_BUSY,
            };
            let sync_due = durable_engine
                && (synced.elapsed() >= interval
                    || appended - synced_bytes >= SYNCED_BYTES
                    || disk.needs_sync());
            if applied > durable && (sync_due || purge_due) {
                self.disk.sync_begins();
                let kept = self.machine.make_durable().await;
                self.sync_ended().await;
                if let Err(error) = kept {
                    if durable_engine {
                        return;
                    }
                    // The log has all of it, and stays until a file of the state could be written.
                    tracing::warn!(%error, "cannot write a snapshot file; retrying");
                    sleep(SNAPSHOT_RETRY).await;
                    continue;
                }
                (synced, synced_bytes) = (Instant::now(), appended);
            } else if applied <= durable && (sync_due || synced.elapsed() >= SYNC_INTERVAL_IDLE) {
                // Entries that a leader sends again and again must not count for ever.
                self.disk.sync_begins();
                self.sync_ended().await;
                synced = Instant::now();
            }
            if purge_due {
                let held = held_back.map_or(0, |since| appended - since);
                if short || held > HELD_LOGS_MAX.saturating_mul(log_bytes_max) {
                    self.log.give_up_holds();
                }
                held_back = self.held_from().map(|_| held_back.unwrap_or(appended));
                // A compaction alone is no reason to make a lagging follower take a snapshot.
                let at_least = if reclaim && !disk.is_low() {
                    0
                } else {
                    last_purge
                };
                match self.purge_log(at_least).await {
                    Some(cut) => last_purge = cut,
                    None => return,
                }
                (kept, purged_at) = (0, appended);
            }
            let flushed_changes = self.machine.store().stored_changes();
            if flushed_changes != flushed.0 {
                flushed = (flushed_changes, Instant::now());
            }
            if idle || flushed.1.elapsed() >= FLUSH_INTERVAL {
                self.machine.store_all().await;
                flushed.1 = Instant::now();
            }
            if let Err(error) = self.machine.retire_spools().await {
                tracing::warn!(%error, "received snapshot files could not be removed");
            }
        }
    }

    /// Each follower's match index; `None` unless this node leads.
    fn matched(&self) -> Option<BTreeMap<NodeId, u64>> {
        let metrics = self.raft.data_metrics();
        let metrics = metrics.borrow_watched();
        let replication = metrics.replication.as_ref()?;
        let index = |id: &Option<LogId>| id.map_or(0, |id| id.index);
        Some(replication.iter().map(|(n, id)| (*n, index(id))).collect())
    }

    /// The last entry that running snapshot transfers allow to be purged, if there are any.
    fn held_from(&self) -> Option<u64> {
        let matched = self.matched().unwrap_or_default();
        self.log.held_from(&matched, CAUGHT_UP_LAG_MAX)
    }

    /// Purges the log up to the durable state. Entries after `last_purge` that a follower still
    /// needs are kept, so an absent member at most doubles the log before it needs a snapshot.
    /// Returns the durable index; `None` once Raft has stopped.
    async fn purge_log(&self, last_purge: u64) -> Option<u64> {
        let durable = self
            .machine
            .durable()
            .map_or(0, |position| position.index());
        self.raft.trigger().snapshot().await.ok()?;
        // Raft cuts no further than the last snapshot that it knows of.
        let mut raft_state = self.raft.data_metrics();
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
        if upto > 0 {
            self.raft.trigger().purge_log(upto).await.ok()?;
        }
        Some(durable)
    }
}
