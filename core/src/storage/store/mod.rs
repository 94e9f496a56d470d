//! An engine and the write-back table in front of it.
//!
//! Changes are visible once [applied](Store::apply) and are [flushed](Store::store_some) later in
//! large batches, so clients never wait for the engine. One thread applies and one flushes; they
//! may be the same.

mod apply;
mod fetch;
mod flush;
mod lazy_view;
mod pins;
mod read;
mod view_closer;
mod writer;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};

pub use self::fetch::FetchingRead;
use self::lazy_view::FallbackView;
use self::pins::Readers;
pub use self::read::{Latest, ReadView};
use self::view_closer::ViewCloser;
use self::writer::Writer;
pub use self::writer::{Amount, Budget};
use super::before_images::KEPT_BYTES_MAX;
use super::deltas::DeltaEngine;
use super::key_filter::Filters;
use super::short_writes::{FIRST_WEIGHT, ShortWrites, weight_of};
use super::snapshot::Snapshot;
use super::table::CacheCounts;
use super::{Caps, DeltaCounts, DeltaLimits, Engine, Mark, Result, threads};
use crate::lock::Locked as _;

/// An engine with its write-back table, shared by many readers.
pub struct Store {
    /// The same object as `deltas`.
    engine: Arc<dyn Engine>,
    deltas: Arc<DeltaEngine>,
    shared: Arc<Shared>,
    /// Used only by the flusher.
    filters: Mutex<Filters>,
    /// The memory limit of before-images.
    kept_bytes_max: usize,
    /// Present if the engine's reads may wait for its writes.
    short_writes: Option<ShortWrites>,
    view_closer: Arc<ViewCloser>,
}

struct Shared {
    /// Held while the table changes. Lock it before `state`; readers only try it.
    writer: Mutex<Writer>,
    /// Held while waiting for `writer`. A mutex is not fair, so without this the flusher would take it
    /// again after each step, before the waiting apply thread has woken up.
    next_writer: Mutex<()>,
    state: Mutex<State>,
    /// Separate from `state`, which a short batch holds while it is written. Raft's thread polls the
    /// counters, and sends no heartbeat while it waits. Lock it last.
    counters: Mutex<Counters>,
    /// Signalled when readers of an engine without views stop blocking flushes, or a replacement
    /// ends.
    changed: Condvar,
    /// Engine lookups that found nothing since the key filter's last build step.
    absent_lookups: AtomicU64,
    /// All point reads of the engine.
    engine_gets: AtomicU64,
}

/// The writer's published state, and the readers of an engine without views.
struct State {
    current: Arc<Snapshot>,
    /// Keyed by the batch that they read. Later batches may be flushed only with before-images.
    readers: BTreeMap<u64, Readers>,
    /// The engine's contents are being replaced: an engine without views has no readers meanwhile.
    replacing: bool,
    /// The threads that wait for [`Shared::changed`].
    waiters: usize,
    /// For the next readers of an engine with views.
    fallback: Arc<FallbackView>,
}

/// A store's backlog and memory at one moment.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counters {
    pub unflushed: Amount,
    /// The deletions among the unflushed changes, with those that have cancelled a put.
    pub deletions: usize,
    /// The part of the unflushed bytes that is being flushed.
    pub flushing_bytes: usize,
    /// The unflushed bytes at which a flush is due, and at which applying must wait for it.
    pub flush_bytes: usize,
    pub unflushed_bytes_max: usize,
    /// The size of a short write, in which each change counts as a small page; `None` without a limit.
    pub write_weight_max: Option<usize>,
    /// The generations that wait for a short write or are in one.
    pub queued_writes: usize,
    /// How many changes were ever applied, and how many of them have been flushed.
    pub changes: u64,
    pub flushed_changes: u64,
    /// The keys of all flushes. A key counts once in each.
    pub flushed_keys: u64,
    /// The memory of the table, the key filter and the deltas' indexes.
    pub memory: usize,
}

impl Counters {
    /// The unflushed changes in units of a short write; 0 without short writes.
    pub fn short_writes(&self) -> f64 {
        let weight = weight_of(self.unflushed.bytes, self.unflushed.changes);
        self.write_weight_max
            .map_or(0.0, |weight_max| weight as f64 / weight_max as f64)
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.locked()
    }

    fn wait<'t>(&self, mut state: MutexGuard<'t, State>) -> MutexGuard<'t, State> {
        state.waiters += 1;
        let mut state = self.changed.wait(state).expect("no panic while held");
        state.waiters -= 1;
        state
    }

    /// Wakes the waiting threads. A notification is a system call even if there is none.
    fn notify(&self, state: &State) {
        if state.waiters > 0 {
            self.changed.notify_all();
        }
    }

    fn writer(&self) -> MutexGuard<'_, Writer> {
        let _next = self.next_writer.locked();
        self.writer.locked()
    }

    /// Publishes the writer's snapshot and counters to readers.
    fn publish(&self, writer: &Writer) {
        self.publish_in(self.lock(), writer);
    }

    fn publish_in(&self, mut state: MutexGuard<'_, State>, writer: &Writer) {
        *self.counters.locked() = writer.counters();
        let before = std::mem::replace(&mut state.current, writer.current.clone());
        drop(state);
        drop(before);
    }
}

impl Store {
    /// Wraps an open engine.
    pub fn new(engine: Arc<dyn Engine>) -> Self {
        Self::with_seed(engine, 0)
    }

    /// The same, with a seed for the table's hash that clients do not know.
    #[doc(hidden)]
    pub fn with_seed(engine: Arc<dyn Engine>, seed: u64) -> Self {
        let writer = Writer::new(seed, engine.caps());
        let view_closer = ViewCloser::new();
        let state = State {
            current: writer.current.clone(),
            readers: BTreeMap::new(),
            replacing: false,
            waiters: 0,
            fallback: FallbackView::new(&view_closer),
        };
        let deltas = Arc::new(DeltaEngine::new(engine));
        Store {
            engine: deltas.clone(),
            deltas,
            shared: Arc::new(Shared {
                counters: Mutex::new(writer.counters()),
                writer: Mutex::new(writer),
                next_writer: Mutex::default(),
                state: Mutex::new(state),
                changed: Condvar::new(),
                absent_lookups: 0.into(),
                engine_gets: 0.into(),
            }),
            filters: Mutex::default(),
            kept_bytes_max: KEPT_BYTES_MAX,
            short_writes: None,
            view_closer,
        }
    }

    /// For a store that serves clients: measures whether a plugin's reads wait for its writes, and
    /// keeps those short if they do. The plugin can say that they never wait.
    #[doc(hidden)]
    #[must_use]
    pub fn with_short_writes(mut self) -> Self {
        if let Some(threads) = threads::lent()
            && !self.engine.has_concurrent_reads()
        {
            self.short_writes = Some(ShortWrites::new(threads));
            self.limit_writes(FIRST_WEIGHT);
        }
        self
    }

    /// Seals each generation at this weight, until a measurement gives another.
    pub(super) fn limit_writes(&self, weight_max: usize) {
        let mut writer = self.shared.writer();
        writer.write_weight_max = Some(weight_max);
        self.shared.publish(&writer);
    }

    /// Whether a read of the engine may have to wait for the flusher's calls.
    #[doc(hidden)]
    pub fn writes_may_block_reads(&self) -> bool {
        self.short_writes
            .as_ref()
            .is_some_and(ShortWrites::may_block_reads)
    }

    /// Whether the engine's reads would wait too long for its next sync if that came later.
    #[doc(hidden)]
    pub fn needs_early_sync(&self) -> bool {
        self.short_writes
            .as_ref()
            .is_some_and(ShortWrites::is_sync_due)
    }

    /// Enables a read cache of at most `bytes_max`; 0 disables it. A volatile engine with
    /// `FAST_READ` gets little or none.
    #[must_use]
    pub fn with_cache(self, bytes_max: usize) -> Self {
        self.set_budget(Budget::for_cache(bytes_max));
        self
    }

    /// A lower budget takes effect as the flusher [tends](Self::tend) and flushes the store.
    #[doc(hidden)]
    pub fn set_budget(&self, budget: Budget) {
        let mut writer = self.shared.writer();
        writer.set_budget(budget);
        writer.trim(0);
        self.shared.publish(&writer);
    }

    /// Allows deltas within these limits. Until this is called, a flush begins none.
    #[doc(hidden)]
    pub fn set_delta_limits(&self, limits: DeltaLimits) {
        self.deltas.set_limits(limits);
    }

    /// Whether a large flush would become a delta.
    #[doc(hidden)]
    pub fn takes_deltas(&self) -> bool {
        self.deltas.takes_deltas()
    }

    #[doc(hidden)]
    pub fn delta_counts(&self) -> DeltaCounts {
        self.deltas.counts()
    }

    /// The read cache's statistics.
    pub fn cache_counts(&self) -> CacheCounts {
        self.current().table.counts()
    }

    #[cfg(test)]
    pub(super) fn bound_kept(&mut self, bytes_max: usize) {
        self.kept_bytes_max = bytes_max;
    }

    #[cfg(test)]
    pub(super) fn retained_bytes(&self) -> usize {
        self.shared.writer().retention.bytes()
    }

    /// The engine, for its names, properties and limits. Its contents may be stale.
    pub fn engine(&self) -> &Arc<dyn Engine> {
        &self.engine
    }

    /// Whether a short [`ReadView`] blocks flushes.
    pub fn views_block_stores(&self) -> bool {
        !self.engine.caps().contains(Caps::VIEW)
    }

    /// The approximate memory used by before-images.
    pub fn kept_bytes(&self) -> usize {
        self.shared.lock().kept_bytes()
    }

    #[doc(hidden)]
    pub fn counters(&self) -> Counters {
        *self.shared.counters.locked()
    }

    /// The size of the unflushed changes.
    pub fn waiting(&self) -> Amount {
        self.counters().unflushed
    }

    /// The size of the running flush, in bytes.
    pub fn being_stored(&self) -> usize {
        self.counters().flushing_bytes
    }

    /// How many changes were applied since this was opened.
    pub fn changes(&self) -> u64 {
        self.counters().changes
    }

    /// How many of those changes have been flushed.
    pub fn stored_changes(&self) -> u64 {
        self.counters().flushed_changes
    }

    /// The mark of the newest state.
    ///
    /// # Errors
    ///
    /// The engine's own failure.
    pub fn mark(&self) -> Result<Mark> {
        Ok(self.marked(&self.shared.lock())?.marked().clone())
    }

    /// The sequence number of the last applied memtable.
    pub fn newest(&self) -> u64 {
        self.shared.lock().current.sequence()
    }

    fn current(&self) -> Arc<Snapshot> {
        self.shared.lock().current.clone()
    }

    /// The current snapshot, with its mark set. An unset mark means that nothing was applied or
    /// flushed yet, so the engine's mark is current.
    fn marked(&self, state: &State) -> Result<Arc<Snapshot>> {
        if state.current.mark.get().is_none() {
            let mark = self.engine.mark()?;
            state.current.mark.get_or_init(|| mark);
        }
        Ok(state.current.clone())
    }
}
