//! What apply shares with eviction: the count, the times of reads, the stored rule and the debt.
//!
//! Apply feeds all of this, and no result of an entry depends on it. While eviction is off, it costs an
//! apply one uncontended lock, and a read one atomic load.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwapOption;
use kvd_core::eviction::{CacheMeter, Pause, StoredRule};
use kvd_core::keyspace::{Databases, Failure, ReadStamps, View};
use kvd_core::lock::Locked as _;
use kvd_core::storage::{self, Mark, Memtable, Read, Store};
use tokio::sync::Notify;

use super::throttle::Debt;

/// The replicated state that eviction depends on.
#[derive(Debug, Clone, Default)]
pub(crate) struct CacheState {
    pub(crate) rule: Option<StoredRule>,
    pub(crate) pause: Option<Pause>,
    /// See [`StoredRule::imports`].
    pub(crate) imports: u64,
}

impl CacheState {
    pub(crate) fn read(read: &dyn Read) -> Result<Self, Failure> {
        let databases = Databases::read(read)?;
        Ok(CacheState {
            rule: StoredRule::read(&View::new(read, 0, 0)?)?,
            pause: Pause::of(&databases),
            imports: StoredRule::imports_in(&databases),
        })
    }

    /// [`Self::imports`] without the one that is running.
    pub(crate) fn ended_imports(&self) -> u64 {
        let running = u64::from(self.pause == Some(Pause::Import));
        self.imports.saturating_sub(running)
    }

    /// Whether the state differs between two tables, apart from its rule.
    pub(crate) fn differs(before: &Databases, after: &Databases) -> bool {
        Pause::of(before) != Pause::of(after)
            || StoredRule::imports_in(before) != StoredRule::imports_in(after)
    }
}

/// What the leader holds the use to, while it evicts.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Bounds {
    pub(crate) limit_bytes: u64,
    /// Writes are slowed above this. It exceeds the limit while an earlier excess is being evicted.
    pub(crate) ceiling_bytes: u64,
}

#[derive(Default)]
pub(crate) struct Cache {
    pub(crate) meter: CacheMeter,
    /// Wakes the evictor, when the state has changed or the use exceeds the limit.
    pub(crate) wake: Notify,
    /// The time that writes have waited for eviction, in microseconds.
    pub(crate) throttled_us: AtomicU64,
    state: Mutex<Arc<CacheState>>,
    reads: ArcSwapOption<ReadStamps>,
    has_reads: AtomicBool,
    bounds: Mutex<Option<Bounds>>,
    has_bounds: AtomicBool,
}

impl Cache {
    /// As [`Store::apply`]. `databases` is the table after these changes.
    pub(super) fn apply(
        &self,
        store: &Store,
        memtable: Memtable,
        mark: Mark,
        databases: &Databases,
    ) -> storage::Result<usize> {
        let index = mark.index;
        let bytes = self.meter.apply(store, memtable, mark, databases)?;
        if let Some(reads) = self.reads() {
            reads.advance(index);
        }
        if let Some((bounds, used_bytes)) = self.bounded_use()
            && used_bytes > bounds.limit_bytes
        {
            self.wake.notify_one();
        }
        Ok(bytes)
    }

    pub(crate) fn state(&self) -> Arc<CacheState> {
        self.state.locked().clone()
    }

    pub(super) fn set_state(&self, state: CacheState) {
        *self.state.locked() = Arc::new(state);
        self.wake.notify_one();
    }

    /// Where reads are recorded, if the policy needs that.
    #[inline]
    pub(crate) fn reads(&self) -> Option<Arc<ReadStamps>> {
        self.has_reads
            .load(Relaxed)
            .then(|| self.reads.load_full())?
    }

    pub(crate) fn set_reads(&self, reads: Option<Arc<ReadStamps>>) {
        self.has_reads.store(reads.is_some(), Relaxed);
        self.reads.store(reads);
    }

    /// `None` unless this node evicts now.
    pub(crate) fn set_bounds(&self, bounds: Option<Bounds>) {
        *self.bounds.locked() = bounds;
        self.has_bounds.store(bounds.is_some(), Relaxed);
    }

    /// `None` unless this node evicts, and writes have outrun it.
    pub(crate) fn debt(&self) -> Option<Debt> {
        let (bounds, used_bytes) = self.bounded_use()?;
        let excess_bytes = used_bytes.checked_sub(bounds.ceiling_bytes)?;
        Debt::of_eviction(excess_bytes as f64 / bounds.limit_bytes as f64)
    }

    fn bounded_use(&self) -> Option<(Bounds, u64)> {
        let bounds = self
            .has_bounds
            .load(Relaxed)
            .then(|| *self.bounds.locked())?;
        bounds.zip(self.meter.total_bytes())
    }
}
