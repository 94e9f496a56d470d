//! Decides when a checkpoint is due, and how close the backlog is to its limits.
//!
//! A checkpoint flushes the table and syncs the engine. Its cost grows with the data rather than with
//! the writes since the last one, so it comes as late as three limits allow: the memory budget, the
//! recovery target and free disk space.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd_core::lock::Locked as _;
use kvd_core::storage::{Caps, Counters, DELETIONS_MAX, Store};

use crate::config::Values;
use crate::env;
use crate::metrics::status::ColdReplay;
use crate::raft::apply::fetch;

/// The share of the target that the replay may take. The rest is for the start, and for error.
const REPLAY_SHARE: f64 = 0.85;

/// A checkpoint begins at this share of the replay's limit. The rest lets writes continue.
const DUE_SHARE: f64 = 0.6;

/// The share of the limit that new writes get at least while a replay's checkpoint runs. It keeps
/// the node serving, and is all that each further crash can add.
const AFTER_REPLAY_SHARE: f64 = 0.1;

/// A replay starts with an empty table, so it reads each key from the engine once.
const COLD_KEY_TIME: Duration = Duration::from_nanos(2500);

/// Among millions of keys and deltas, such a read misses the engine's cache at several levels. It then
/// takes this much longer for each million entries beyond the first two, up to the limit.
const COLD_TIME_PER_MILLION: Duration = Duration::from_nanos(700);
const CACHED_MILLIONS: usize = 2;
const COLD_KEY_TIME_MAX: Duration = Duration::from_micros(10);

/// A start reads each byte of the log to check it, and again to replay it. Log that is kept after its
/// checkpoint is only checked, which adds about 0.7 s per GB to a start.
const LOG_KIB_TIME: Duration = Duration::from_nanos(2000);

/// A disk that allows fewer unsynced changes is short of space: about 1.5 GiB are free.
pub(crate) const LIMITED_CHANGES: u64 = 3 << 16;

/// The lowest limit that a full disk may impose, so that deletes still make progress.
pub(crate) const UNSYNCED_MIN: u64 = 256;

/// The time that it would take to replay entries of `log_bytes` with a warm table.
pub(crate) fn replay_work(apply_time: Duration, log_bytes: usize) -> Duration {
    apply_time + LOG_KIB_TIME.mul_f64(log_bytes as f64 / 1024.0)
}

/// A replay has this many reads in flight on average, since it applies between its fetches.
const REPLAY_READS: u32 = fetch::READERS as u32 / 2;

/// What a replay's first read of a key costs, if it waits for the disk as often as recent reads.
fn wait_per_key(store: &Store) -> Duration {
    let wait = store
        .engine()
        .costs()
        .map(|costs| costs.read_waits().mean());
    wait.unwrap_or_default() / REPLAY_READS
}

/// Without deltas, more frequent checkpoints of a large tree would stop writes nearly altogether.
fn lookup_time(store: &Store) -> Duration {
    if !store.takes_deltas() {
        return COLD_KEY_TIME;
    }
    let in_deltas = store.delta_counts().changes;
    let keys = store.engine().property("kvd.keys");
    let keys: usize = keys.and_then(|keys| keys.parse().ok()).unwrap_or(0);
    cold_key_time_among(keys + in_deltas)
}

fn cold_key_time_among(entries: usize) -> Duration {
    let millions = (entries / 1_000_000).saturating_sub(CACHED_MILLIONS);
    (COLD_KEY_TIME + COLD_TIME_PER_MILLION.mul_f64(millions as f64)).min(COLD_KEY_TIME_MAX)
}

/// What bounds the backlog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BacklogLimit {
    Memory,
    RecoveryTarget,
    DiskSpace,
    /// The queue of an engine that gets short writes.
    ShortWrites,
}

impl BacklogLimit {
    pub(super) const ALL: [BacklogLimit; 4] = [
        BacklogLimit::Memory,
        BacklogLimit::RecoveryTarget,
        BacklogLimit::DiskSpace,
        BacklogLimit::ShortWrites,
    ];
}

/// Tracks what a crash would lose from the engine.
pub(super) struct CheckpointSchedule {
    store: Arc<Store>,
    /// A volatile engine loses everything, whatever is done.
    is_durable: bool,
    state: Mutex<ScheduleState>,
}

#[derive(Clone, Copy, Default)]
struct ScheduleState {
    target: Duration,
    /// The total replay work that was applied, flushed and synced.
    applied: Duration,
    flushed: Duration,
    synced: Duration,
    /// The time of a replay's first read of a key, as of the last sync.
    cold_key_time: Duration,
    /// The [`wait_per_key`] when the last flush began.
    wait_before_flush: Duration,
    /// The keys that were flushed since the last sync.
    flushed_keys: usize,
    /// The size of the short writes since the last sync. A replay needs that memory again.
    short_write_bytes: usize,
    /// The total number of synced changes, and how many more the disk has room for.
    synced_changes: u64,
    changes_max: u64,
    /// The replay time that the start left, until the first sync.
    inherited: Duration,
    inherited_changes: u64,
}

/// A quantity that makes a checkpoint due, and stops writes at its limit.
struct Gauge {
    limit: BacklogLimit,
    now: f64,
    due: f64,
    max: f64,
}

impl Gauge {
    /// Adjusts for a backlog that existed at startup, which alone must not stop writes.
    fn after(self, inherited: f64) -> Self {
        Gauge {
            max: self.max.max(inherited + self.max * AFTER_REPLAY_SHARE),
            ..self
        }
    }

    fn pressure(&self) -> f64 {
        match self.now >= self.max {
            true => 1.0,
            false => ((self.now - self.due) / (self.max - self.due)).max(0.0),
        }
    }
}

impl CheckpointSchedule {
    /// `replayed` is the work of the replay at the start.
    pub(super) fn new(store: Arc<Store>, replayed: Duration) -> Self {
        let counters = store.counters();
        let wait = wait_per_key(&store);
        let mut state = ScheduleState {
            target: Values::default().recovery_target,
            applied: replayed,
            cold_key_time: lookup_time(&store).max(wait),
            wait_before_flush: wait,
            synced_changes: counters.flushed_changes,
            changes_max: u64::MAX,
            inherited_changes: counters.changes - counters.flushed_changes,
            ..ScheduleState::default()
        };
        state.inherited = state.replay_time(&counters);
        CheckpointSchedule {
            is_durable: store.engine().caps().contains(Caps::DURABLE),
            store,
            state: Mutex::new(state),
        }
    }

    pub(super) fn set_target(&self, target: Duration) {
        self.state.locked().target = target;
    }

    /// Sets how many changes the disk has room for between two syncs. Returns whether that is more.
    pub(super) fn set_changes_max(&self, changes: u64) -> bool {
        let changes = changes.max(UNSYNCED_MIN);
        std::mem::replace(&mut self.state.locked().changes_max, changes) < changes
    }

    /// Whether a shortage of disk space forces small batches.
    pub(super) fn is_limited(&self) -> bool {
        self.is_durable && self.state.locked().changes_max < LIMITED_CHANGES
    }

    /// Adds the [`replay_work`] of applied entries.
    pub(super) fn add(&self, work: Duration) {
        self.state.locked().applied += work;
    }

    /// The work that a flush which begins now will cover.
    pub(super) fn applied(&self) -> Duration {
        self.state.locked().applied
    }

    pub(super) fn flush_begins(&self) {
        let wait = wait_per_key(&self.store);
        self.state.locked().wait_before_flush = wait;
    }

    pub(super) fn set_flushed(&self, work: Duration, keys: usize) {
        let mut state = self.state.locked();
        state.flushed = work;
        state.flushed_keys += keys;
    }

    /// Records a flush outside a checkpoint.
    pub(super) fn add_short_write(&self, bytes: usize, keys: usize) {
        if self.is_durable {
            let mut state = self.state.locked();
            state.short_write_bytes += bytes;
            state.flushed_keys += keys;
        }
    }

    /// Records that everything flushed is now durable.
    pub(super) fn set_synced(&self) {
        let synced_changes = self.store.stored_changes();
        let lookup = lookup_time(&self.store);
        let wait = wait_per_key(&self.store);
        let mut state = self.state.locked();
        // Reads also wait behind a checkpoint's writes, which a replay does not have.
        state.cold_key_time = lookup.max(wait.min(state.wait_before_flush));
        if synced_changes >= state.synced_changes + state.inherited_changes {
            (state.inherited, state.inherited_changes) = (Duration::ZERO, 0);
        }
        (state.synced, state.flushed_keys) = (state.flushed, 0);
        state.synced_changes = synced_changes;
        state.short_write_bytes = 0;
    }

    /// The estimated time of a replay after a crash now; `None` for a volatile engine.
    pub(super) fn replay_time(&self) -> Option<Duration> {
        let counters = self.store.counters();
        // The schedule learns of a slow disk only at a sync, since a jump would stop all writes.
        let mut state = *self.state.locked();
        state.cold_key_time = state.cold_key_time.max(wait_per_key(&self.store));
        self.is_durable.then(|| state.replay_time(&counters))
    }

    /// The same with an empty page cache, and the target. A page is then read once for all its keys.
    pub(super) fn cold_replay(&self, engine_bytes: u64) -> Option<ColdReplay> {
        const PAGE_BYTES: u64 = 4096;
        let (counters, state) = (self.store.counters(), *self.state.locked());
        let keys = (counters.unflushed.changes + state.flushed_keys) as u64;
        let wait =
            (env::uncached_read_time() / REPLAY_READS).saturating_sub(wait_per_key(&self.store));
        let time = self.replay_time()? + wait.mul_f64(keys.min(engine_bytes / PAGE_BYTES) as f64);
        Some(ColdReplay {
            estimate_ms: time.as_millis() as u64,
            target_ms: state.target.as_millis() as u64,
        })
    }

    fn gauges(&self, counters: &Counters) -> impl Iterator<Item = Gauge> + use<> {
        let memory = Gauge {
            limit: BacklogLimit::Memory,
            now: counters.unflushed.bytes as f64,
            due: counters.flush_bytes as f64,
            max: counters.unflushed_bytes_max as f64,
        };
        let state = *self.state.locked();
        let limit = state.target.as_secs_f64() * REPLAY_SHARE;
        let time = Gauge {
            limit: BacklogLimit::RecoveryTarget,
            now: state.replay_time(counters).as_secs_f64(),
            due: limit * DUE_SHARE,
            max: limit,
        };
        let room = state.changes_max;
        let disk = Gauge {
            limit: BacklogLimit::DiskSpace,
            now: counters.changes.saturating_sub(state.synced_changes) as f64,
            due: (room / 2).max(room.min(LIMITED_CHANGES)) as f64,
            max: room as f64,
        };
        let durability = [
            time.after(state.inherited.as_secs_f64()),
            disk.after(state.inherited_changes as f64),
        ];
        let count = if self.is_durable { durability.len() } else { 0 };
        durability.into_iter().take(count).chain([memory])
    }

    pub(super) fn is_due(&self) -> bool {
        self.has_reached(1.0)
    }

    /// Whether the backlog has reached this share of what makes a checkpoint due.
    pub(super) fn has_reached(&self, share: f64) -> bool {
        let counters = self.store.counters();
        let deletions_max = (DELETIONS_MAX as f64 * share) as usize;
        let unsynced_bytes = counters.unflushed.bytes + self.state.locked().short_write_bytes;
        counters.deletions > deletions_max.max(counters.unflushed.changes / 2)
            || unsynced_bytes as f64 >= counters.flush_bytes as f64 * share
            || (self.gauges(&counters)).any(|gauge| gauge.now >= gauge.due * share)
    }

    /// The limit that causes the [`pressure`](Self::pressure), or else is the closest to being due.
    pub(super) fn tightest(&self) -> BacklogLimit {
        let rank = |gauge: &Gauge| gauge.pressure() + (gauge.now / gauge.due).min(1.0);
        let gauges = self.gauges(&self.store.counters());
        let tightest = gauges.max_by(|a, b| rank(a).total_cmp(&rank(b)));
        tightest.map_or(BacklogLimit::Memory, |gauge| gauge.limit)
    }

    /// 0 until a checkpoint is due, and 1 when applying must wait for it.
    pub(super) fn pressure(&self) -> f64 {
        let gauges = self.gauges(&self.store.counters());
        gauges.map(|gauge| gauge.pressure()).fold(0.0, f64::max)
    }
}

impl ScheduleState {
    fn replay_time(&self, counters: &Counters) -> Duration {
        let keys = counters.unflushed.changes + self.flushed_keys;
        self.applied - self.synced + self.cold_key_time.mul_f64(keys as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cold_key_costs_more_among_many_entries_up_to_a_limit() {
        assert_eq!(cold_key_time_among(0), COLD_KEY_TIME);
        assert_eq!(cold_key_time_among(2_999_999), COLD_KEY_TIME);
        let among_ten_million = cold_key_time_among(10_000_000);
        assert!(COLD_KEY_TIME < among_ten_million && among_ten_million < COLD_KEY_TIME_MAX);
        assert_eq!(cold_key_time_among(usize::MAX), COLD_KEY_TIME_MAX);
    }
}
