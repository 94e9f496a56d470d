//! The backlog: the applied writes that the engine has not made durable. It only measures them.
//!
//! `node/upkeep` reads it to decide on checkpoints, and the throttle to slow writes down.

use std::ops::AddAssign;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd_core::lock::Locked as _;
use kvd_core::storage::{
    Amount, Caps, Counters, DELETIONS_MAX, DELTAS_DUE, DELTAS_MAX, DeltaCounts, Store,
};
use tokio::time::Instant;

use super::gauges::{ByLimit, Gauge, Gauges};
use super::merge_debt::MergeDebt;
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

/// The lowest limits that a full disk may impose, so that deletes still make progress.
pub(crate) const UNSYNCED_MIN: u64 = 256;
const UNSYNCED_LOG_BYTES_MIN: u64 = 256 << 10;

/// So many short writes may be queued without a debt, and at most. A compaction lets them pile up.
const SHORT_WRITES_FREE: usize = 2;
const SHORT_WRITES_MAX: usize = 1024;

/// The node is *busy* while a second brings this many bytes of entries, where a change counts as some
/// bytes more.
const BUSY_BYTES: u64 = 1 << 20;
const BUSY_CHANGE_BYTES: u64 = 512;

/// The upkeep is notified at each of this many steps towards a due checkpoint, and after each step of
/// the log.
const DUE_STEPS: f64 = 32.0;
const LOG_STEP_BYTES: u64 = 1 << 20;

/// What a replay of some entries would have to do.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ReplayWork {
    pub(crate) entries: u64,
    pub(crate) log_bytes: u64,
    /// The time of applying them with a warm table.
    pub(crate) apply_time: Duration,
}

impl AddAssign for ReplayWork {
    fn add_assign(&mut self, more: Self) {
        self.entries += more.entries;
        self.log_bytes += more.log_bytes;
        self.apply_time += more.apply_time;
    }
}

impl ReplayWork {
    fn time(&self) -> Duration {
        self.apply_time + LOG_KIB_TIME.mul_f64(self.log_bytes as f64 / 1024.0)
    }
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

fn engine_keys(store: &Store) -> usize {
    let keys = store.engine().property("kvd.keys");
    keys.and_then(|keys| keys.parse().ok()).unwrap_or(0)
}

/// Without deltas, more frequent checkpoints of a large tree would stop writes nearly altogether.
fn lookup_time(store: &Store) -> Duration {
    if !store.takes_deltas() {
        return COLD_KEY_TIME;
    }
    cold_key_time_among(engine_keys(store) + store.delta_counts().changes)
}

fn cold_key_time_among(entries: usize) -> Duration {
    let millions = (entries / 1_000_000).saturating_sub(CACHED_MILLIONS);
    (COLD_KEY_TIME + COLD_TIME_PER_MILLION.mul_f64(millions as f64)).min(COLD_KEY_TIME_MAX)
}

/// The moving average of an entry's growth. One huge or preempted entry must not delay many others.
fn mean_growth(mean: f64, sample: f64) -> f64 {
    const WINDOW: f64 = 16.0;
    if mean < f64::EPSILON {
        return sample;
    }
    mean + (sample.min(WINDOW * mean) - mean) / WINDOW
}

/// What bounds the backlog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BacklogLimit {
    Memory,
    RecoveryTarget,
    DiskSpace,
    /// The queue of an engine that gets short writes.
    ShortWrites,
    /// The deltas that wait for their merge, or the engine's own merges.
    Merges,
}

impl BacklogLimit {
    pub(super) const ALL: [BacklogLimit; 5] = [
        BacklogLimit::Memory,
        BacklogLimit::RecoveryTarget,
        BacklogLimit::DiskSpace,
        BacklogLimit::ShortWrites,
        BacklogLimit::Merges,
    ];
}

/// What the disk has room for between two syncs of the engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DiskAllowance {
    pub(crate) changes: u64,
    pub(crate) log_bytes: u64,
}

/// What the upkeep needs to know of the backlog.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BacklogStatus {
    /// At 1, memory, the recovery target, the disk or the number of deletions makes a checkpoint due.
    pub(crate) due_share: f64,
    /// What the engine has not synced, or on a volatile engine not received.
    pub(crate) unsynced: Amount,
    pub(crate) has_short_writes: bool,
    pub(crate) deltas: DeltaCounts,
    /// The number of the engine's own keys, while it has deltas.
    pub(crate) engine_keys: usize,
    /// When an entry was last applied, and when the node was last busy.
    pub(crate) applied_at: Instant,
    pub(crate) busy_at: Instant,
}

/// Tracks what a crash would lose from the engine.
pub(super) struct Backlog {
    store: Arc<Store>,
    /// A volatile engine loses everything, whatever is done.
    is_durable: bool,
    reports_merge_debt: bool,
    state: Mutex<BacklogState>,
}

struct BacklogState {
    target: Duration,
    disk: DiskAllowance,
    /// The total replay work that was applied, flushed and synced.
    applied: ReplayWork,
    flushed: ReplayWork,
    synced: ReplayWork,
    /// The time of a replay's first read of a key, as of the last sync.
    cold_key_time: Duration,
    /// The [`wait_per_key`] when the last flush began.
    wait_before_flush: Duration,
    /// The keys that were flushed since the last sync.
    flushed_keys: usize,
    /// The size of the short writes since the last sync. A replay needs that memory again.
    short_write_bytes: usize,
    /// The total number of synced changes.
    synced_changes: u64,
    /// The replay time that the start left, until the first sync.
    inherited: Duration,
    inherited_changes: u64,
    /// As of the flusher's last job, since reading them may wait for the engine.
    deltas: DeltaCounts,
    engine_keys: usize,
    /// As of the upkeep's last look, since the engine merges without the flusher.
    merge_debt: Option<MergeDebt>,
    /// The gauges after the last batch, and how much a recent entry raises them on average.
    levels: ByLimit<f64>,
    entry_growth: ByLimit<f64>,
    /// The steps at which the upkeep was last notified.
    notified: [u64; 3],
    activity: Activity,
}

/// When the node has had writes.
struct Activity {
    applied_at: Instant,
    busy_at: Instant,
    /// The start of the current second, and the total weight of the writes until then.
    second: (Instant, u64),
}

impl Activity {
    fn record(&mut self, total_weight: u64, now: Instant) {
        self.applied_at = now;
        let (began, weight_before) = self.second;
        if total_weight - weight_before >= BUSY_BYTES {
            self.busy_at = now;
        }
        if now >= began + Duration::from_secs(1) {
            self.second = (now, total_weight);
        }
    }
}

impl Backlog {
    /// `replayed` is the work of the replay at the start.
    pub(super) fn new(store: Arc<Store>, replayed: ReplayWork) -> Self {
        let counters = store.counters();
        let wait = wait_per_key(&store);
        let now = Instant::now();
        let mut state = BacklogState {
            target: Values::default().recovery_target,
            disk: DiskAllowance {
                changes: u64::MAX,
                log_bytes: u64::MAX,
            },
            applied: replayed,
            flushed: ReplayWork::default(),
            synced: ReplayWork::default(),
            cold_key_time: lookup_time(&store).max(wait),
            wait_before_flush: wait,
            flushed_keys: 0,
            short_write_bytes: 0,
            synced_changes: counters.flushed_changes,
            inherited: Duration::ZERO,
            inherited_changes: counters.changes - counters.flushed_changes,
            deltas: DeltaCounts::default(),
            engine_keys: 0,
            merge_debt: None,
            levels: [f64::MAX; _],
            entry_growth: [0.0; _],
            notified: [0; _],
            activity: Activity {
                applied_at: now,
                busy_at: now,
                second: (now, 0),
            },
        };
        state.inherited = state.replay_time(&counters, state.cold_key_time);
        let backlog = Backlog {
            is_durable: store.engine().caps().contains(Caps::DURABLE),
            reports_merge_debt: MergeDebt::is_reported_by(&**store.engine()),
            store,
            state: Mutex::new(state),
        };
        backlog.count_deltas();
        backlog
    }

    pub(super) fn set_target(&self, target: Duration) {
        self.state.locked().target = target;
    }

    /// Returns whether the allowance has changed.
    pub(super) fn set_disk_allowance(&self, allowance: DiskAllowance) -> bool {
        let allowance = DiskAllowance {
            changes: allowance.changes.max(UNSYNCED_MIN),
            log_bytes: allowance.log_bytes.max(UNSYNCED_LOG_BYTES_MIN),
        };
        std::mem::replace(&mut self.state.locked().disk, allowance) != allowance
    }

    /// Whether a shortage of disk space forces small batches.
    pub(super) fn is_limited(&self) -> bool {
        self.is_durable && self.state.locked().disk.changes < LIMITED_CHANGES
    }

    /// Adds applied entries. Returns whether the upkeep should look at the backlog again.
    pub(super) fn add(&self, work: ReplayWork) -> bool {
        let counters = self.store.counters();
        let state = &mut *self.state.locked();
        let was_empty = state.applied.entries == state.flushed.entries;
        state.applied += work;
        let weight = state.applied.log_bytes + counters.changes * BUSY_CHANGE_BYTES;
        state.activity.record(weight, Instant::now());
        let gauges = self.gauges_in(state, &counters);
        for (n, gauge) in gauges.gauges.iter().enumerate() {
            let growth = gauge.now - std::mem::replace(&mut state.levels[n], gauge.now);
            // A flush has ended otherwise.
            if growth >= 0.0 {
                let sample = growth / work.entries.max(1) as f64;
                state.entry_growth[n] = mean_growth(state.entry_growth[n], sample);
            }
        }
        let steps = [
            (state.due_share(&gauges, &counters) * DUE_STEPS) as u64,
            state.applied.log_bytes / LOG_STEP_BYTES,
            counters.queued_writes as u64,
        ];
        std::mem::replace(&mut state.notified, steps) != steps || was_empty
    }

    /// Returns the work that the flush will cover.
    pub(super) fn flush_begins(&self) -> ReplayWork {
        let wait = wait_per_key(&self.store);
        let mut state = self.state.locked();
        state.wait_before_flush = wait;
        state.applied
    }

    pub(super) fn set_flushed(&self, work: ReplayWork, keys: usize) {
        let mut state = self.state.locked();
        state.flushed = work;
        if self.is_durable {
            state.flushed_keys += keys;
        }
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
            state.inherited = Duration::ZERO;
            state.inherited_changes = 0;
        }
        state.synced = state.flushed;
        state.flushed_keys = 0;
        state.synced_changes = synced_changes;
        state.short_write_bytes = 0;
    }

    /// Only the flusher may call this.
    pub(super) fn count_deltas(&self) {
        let deltas = self.store.delta_counts();
        let engine_keys = if deltas.deltas > 0 {
            engine_keys(&self.store)
        } else {
            0
        };
        let mut state = self.state.locked();
        state.deltas = deltas;
        state.engine_keys = engine_keys;
    }

    pub(super) fn update_merge_debt(&self) {
        if self.reports_merge_debt {
            let debt = MergeDebt::read(&**self.store.engine());
            let mut state = self.state.locked();
            if std::mem::replace(&mut state.merge_debt, debt) != debt {
                // The gauge jumps, which is no entry's growth.
                state.levels[BacklogLimit::Merges as usize] = f64::MAX;
            }
        }
    }

    /// The estimated time of a replay after a crash now; `None` for a volatile engine.
    pub(super) fn replay_time(&self) -> Option<Duration> {
        let counters = self.store.counters();
        let wait = wait_per_key(&self.store);
        let state = self.state.locked();
        // The gauge learns of a slow disk only at a sync, since a jump would stop all writes.
        let time = state.replay_time(&counters, state.cold_key_time.max(wait));
        self.is_durable.then_some(time)
    }

    /// The time of a replay with an empty page cache, and the target. A page is then read once for all
    /// its keys.
    pub(super) fn cold_replay(&self, engine_bytes: u64) -> Option<ColdReplay> {
        const PAGE_BYTES: u64 = 4096;
        let keys = self.status().unsynced.changes as u64;
        let wait =
            (env::uncached_read_time() / REPLAY_READS).saturating_sub(wait_per_key(&self.store));
        let time = self.replay_time()? + wait.mul_f64(keys.min(engine_bytes / PAGE_BYTES) as f64);
        Some(ColdReplay {
            estimate_ms: time.as_millis() as u64,
            target_ms: self.state.locked().target.as_millis() as u64,
        })
    }

    pub(super) fn gauges(&self) -> Gauges {
        let counters = self.store.counters();
        self.gauges_in(&self.state.locked(), &counters)
    }

    pub(super) fn status(&self) -> BacklogStatus {
        let counters = self.store.counters();
        let state = self.state.locked();
        BacklogStatus {
            due_share: state.due_share(&self.gauges_in(&state, &counters), &counters),
            unsynced: Amount {
                bytes: counters.unflushed.bytes + state.short_write_bytes,
                changes: counters.unflushed.changes + state.flushed_keys,
                ..counters.unflushed
            },
            has_short_writes: counters.queued_writes > 0,
            deltas: state.deltas,
            engine_keys: state.engine_keys,
            applied_at: state.activity.applied_at,
            busy_at: state.activity.busy_at,
        }
    }

    fn gauges_in(&self, state: &BacklogState, counters: &Counters) -> Gauges {
        let gauge = |limit| match limit {
            BacklogLimit::Memory => Gauge {
                now: counters.unflushed.bytes as f64,
                due: counters.flush_bytes as f64,
                max: counters.unflushed_bytes_max as f64,
            },
            BacklogLimit::RecoveryTarget if self.is_durable => state.recovery_gauge(counters),
            BacklogLimit::DiskSpace if self.is_durable => state.disk_gauge(counters),
            // One large batch is no queue.
            BacklogLimit::ShortWrites => Gauge {
                now: if counters.queued_writes > SHORT_WRITES_FREE {
                    counters.short_writes()
                } else {
                    counters.short_writes().min(SHORT_WRITES_FREE as f64)
                },
                due: SHORT_WRITES_FREE as f64,
                max: SHORT_WRITES_MAX as f64,
            },
            BacklogLimit::Merges => state.merge_gauge(counters),
            _ => Gauge::UNUSED,
        };
        Gauges {
            gauges: BacklogLimit::ALL.map(gauge),
            entry_growth: state.entry_growth,
            flushing_bytes: counters.flushing_bytes,
            delta_changes: state.deltas.changes,
            merge_bytes: state.merge_debt.map_or(0, |debt| debt.bytes),
        }
    }
}

impl BacklogState {
    fn replay_time(&self, counters: &Counters, cold_key_time: Duration) -> Duration {
        let keys = counters.unflushed.changes + self.flushed_keys;
        self.applied.time() - self.synced.time() + cold_key_time.mul_f64(keys as f64)
    }

    /// A backlog that existed at startup must not stop writes by itself.
    fn recovery_gauge(&self, counters: &Counters) -> Gauge {
        let limit = self.target.as_secs_f64() * REPLAY_SHARE;
        Gauge {
            now: self.replay_time(counters, self.cold_key_time).as_secs_f64(),
            due: limit * DUE_SHARE,
            max: limit.max(self.inherited.as_secs_f64() + limit * AFTER_REPLAY_SHARE),
        }
    }

    /// The used share of the disk's allowance.
    fn disk_gauge(&self, counters: &Counters) -> Gauge {
        let changes = counters.changes.saturating_sub(self.synced_changes);
        let log_bytes = self.applied.log_bytes - self.synced.log_bytes;
        let of_changes = |changes: u64| changes as f64 / self.disk.changes as f64;
        Gauge {
            now: of_changes(changes).max(log_bytes as f64 / self.disk.log_bytes as f64),
            due: 0.5,
            max: (of_changes(self.inherited_changes) + AFTER_REPLAY_SHARE).max(1.0),
        }
    }

    /// It counts checkpoints, including the part of the next one that waits in the table.
    fn merge_gauge(&self, counters: &Counters) -> Gauge {
        if let Some(debt) = self.merge_debt {
            // A quiet node's checkpoints are tiny, so the last one is no measure.
            let recovery = self.recovery_gauge(counters);
            let of_memory = counters.unflushed.bytes as f64 / counters.flush_bytes as f64;
            return debt.gauge(of_memory.max(recovery.now / recovery.due).min(2.0));
        }
        if self.deltas.deltas == 0 {
            return Gauge::UNUSED;
        }
        let next = counters.unflushed.changes as f64 / self.deltas.largest_flush as f64;
        Gauge {
            now: self.deltas.deltas as f64 + next.min(2.0),
            due: DELTAS_DUE as f64,
            max: DELTAS_MAX as f64,
        }
    }

    fn due_share(&self, gauges: &Gauges, counters: &Counters) -> f64 {
        let share = |limit| gauges.of(limit).now / gauges.of(limit).due;
        let memory_bytes = counters.unflushed.bytes + self.short_write_bytes;
        // Scans must skip the deletions in the table.
        let deletions_max = DELETIONS_MAX.max(counters.unflushed.changes / 2);
        share(BacklogLimit::RecoveryTarget)
            .max(share(BacklogLimit::DiskSpace))
            .max(memory_bytes as f64 / counters.flush_bytes as f64)
            .max(counters.deletions as f64 / deletions_max as f64)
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
