//! An engine and its unflushed changes.
//!
//! Changes are visible once [applied](Store::apply) and are [flushed](Store::store_some) later in
//! large batches, so clients never wait for the engine. One thread applies and one flushes; they
//! may be the same.

mod flush;
mod pins;
mod read;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};

use self::pins::Readers;
pub use self::read::{Latest, ReadView};
use super::before_images::KEPT_BYTES_MAX;
use super::cache::{Cache, CacheCounts};
use super::recency::Recency;
use super::unflushed::{Amount, Frozen, Unflushed};
use super::{Caps, Engine, KeyCount, Mark, Memtable, Result};

/// An engine with changes over it, for many readers.
pub struct Store {
    engine: Arc<dyn Engine>,
    shared: Arc<Shared>,
    /// The read cache, if enabled.
    cache: Option<Arc<Cache>>,
    /// The memory limit of before-images.
    kept_bytes_max: usize,
    /// Flushed memtables that readers still hold. The flusher frees them, since that is slow.
    stored: Mutex<Vec<Arc<Frozen>>>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    /// Readers of an engine without views have gone.
    changed: Condvar,
    /// There was a read since the last memtable merge.
    read: AtomicBool,
    recency: Recency,
}

#[derive(Default)]
struct State {
    waiting: Unflushed,
    /// How many changes were ever applied, and how many of them the engine has got.
    changes: u64,
    stored_changes: u64,
    /// The mark of the newest state; `None` until first needed.
    mark: Option<Arc<Mark>>,
    /// The newest key count, for an engine without views; `None` while it equals the engine's.
    counted: Option<Arc<[(KeyCount, i64)]>>,
    /// The cache generation that includes every completed flush.
    generation: u64,
    /// Readers of an engine without views, by the newest memtable they hold. Later memtables may be
    /// flushed only with before-images.
    readers: BTreeMap<u64, Readers>,
    /// The engine's contents are being replaced: an engine without views has no readers meanwhile.
    replacing: bool,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic while held")
    }

    fn wait<'t>(&self, state: MutexGuard<'t, State>) -> MutexGuard<'t, State> {
        self.changed.wait(state).expect("no panic while held")
    }
}

impl Store {
    /// Takes an opened engine.
    pub fn new(engine: Arc<dyn Engine>) -> Self {
        Store {
            engine,
            shared: Arc::default(),
            cache: None,
            kept_bytes_max: KEPT_BYTES_MAX,
            stored: Mutex::default(),
        }
    }

    /// Enables a read cache of at most `bytes_max`; 0 disables it. A volatile engine gets none.
    #[must_use]
    pub fn with_cache(mut self, bytes_max: usize) -> Self {
        if self.engine.caps().contains(Caps::DURABLE) {
            self.cache = Cache::new(bytes_max).map(Arc::new);
        }
        self
    }

    /// The read cache's statistics.
    pub fn cache_counts(&self) -> CacheCounts {
        let cache = self.cache.as_ref();
        cache.map_or(CacheCounts::default(), |cache| cache.counts())
    }

    #[cfg(test)]
    pub(super) fn bound_kept(&mut self, bytes_max: usize) {
        self.kept_bytes_max = bytes_max;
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

    /// The size of the unflushed changes.
    pub fn waiting(&self) -> Amount {
        self.shared.lock().waiting.amount()
    }

    /// The size of the running flush, in bytes.
    pub fn being_stored(&self) -> usize {
        self.shared.lock().waiting.taken_bytes()
    }

    /// How many changes were applied since this was opened.
    pub fn changes(&self) -> u64 {
        self.shared.lock().changes
    }

    /// How many of those changes have been flushed.
    pub fn stored_changes(&self) -> u64 {
        self.shared.lock().stored_changes
    }

    /// The mark of the newest state.
    ///
    /// # Errors
    ///
    /// The engine's own failure.
    pub fn mark(&self) -> Result<Mark> {
        let mut state = self.shared.lock();
        Ok(Mark::clone(&*self.newest_mark(&mut state)?))
    }

    fn newest_mark(&self, state: &mut State) -> Result<Arc<Mark>> {
        match &state.mark {
            Some(mark) => Ok(mark.clone()),
            None => {
                let mark = Arc::new(self.engine.mark()?);
                Ok(state.mark.insert(mark).clone())
            }
        }
    }

    /// Makes a memtable and its mark visible, and returns its size in bytes. Only the apply thread
    /// may call this.
    ///
    /// # Errors
    ///
    /// The engine's own failure; nothing was applied then.
    pub fn apply(&self, layer: Memtable, mark: Mark) -> Result<usize> {
        let counted = self.count_after(&layer)?;
        self.shared
            .recency
            .record(&layer, self.newest() + 1, self.waiting().changes);
        let newest = Arc::new(mark.clone());
        let mut frozen = Frozen::new(layer, mark);
        let mut state = self.shared.lock();
        state.mark = Some(newest);
        state.counted = counted;
        state.changes += frozen.layer.len() as u64;
        frozen.changes = state.changes;
        Ok(state.waiting.push(frozen))
    }

    /// Without views a reader cannot tell which memtables are flushed, so keys are counted at apply
    /// time.
    fn count_after(&self, layer: &Memtable) -> Result<Option<Arc<[(KeyCount, i64)]>>> {
        if !self.views_block_stores() {
            return Ok(None);
        }
        let counted = self.shared.lock().counted.clone();
        if layer.counts().is_empty() {
            return Ok(counted);
        }
        let after = layer.counts().iter().map(|count| {
            let before = match read::number_of(counted.as_deref(), count) {
                Some(number) => number,
                // No memtable has changed these keys yet.
                None => self.engine.count(count)?,
            };
            Ok((count.clone(), before + layer.added(count, &self.latest())?))
        });
        after.collect::<Result<_>>().map(Some)
    }

    /// Merges small memtables, so that reads search few. The apply thread calls this after
    /// replying.
    pub fn tidy(&self) {
        let read = self.shared.read.swap(false, Ordering::Relaxed);
        loop {
            let joining = self.shared.lock().waiting.to_merge(read);
            let Some(joining) = joining else { return };
            let joined = joining.join();
            self.shared.lock().waiting.joined(joined, &joining);
        }
    }

    /// The number of the newest memtable; they are counted as they are applied.
    pub fn newest(&self) -> u64 {
        self.shared.lock().waiting.number()
    }
}
