//! One engine under the changes that it does not have yet, and consistent reads of both whether or
//! not the engine has views.
//!
//! Changes are visible as soon as they are [applied](Store::apply); the engine gets them
//! [later](Store::store_some), many at once, so nobody waits for it. Two threads change a store:
//! one applies, one stores. They may be the same.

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
use super::unflushed::{Amount, Frozen, Unflushed};
use super::{Caps, Engine, KeyCount, Mark, Memtable, Result};

/// An engine with changes over it, for many readers.
pub struct Store {
    engine: Arc<dyn Engine>,
    shared: Arc<Shared>,
    /// What was read lately, where anything is kept of that.
    cache: Option<Arc<Cache>>,
    /// What may be kept for long reads of an engine without views.
    kept_bytes_max: usize,
    /// What was stored, and may be looked at by readers: it is let go by who stores, and not by a
    /// reader, who would take long over it.
    stored: Mutex<Vec<Arc<Frozen>>>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    /// Readers of an engine without views have gone.
    changed: Condvar,
    /// Somebody has read since memtables were joined last.
    read: AtomicBool,
}

#[derive(Default)]
struct State {
    waiting: Unflushed,
    /// How many changes were ever applied, and how many of them the engine has got.
    changes: u64,
    stored_changes: u64,
    /// Of the newest state, applied or stored; none until it is known.
    mark: Option<Arc<Mark>>,
    /// How many keys the newest state has, over an engine without views; none while it is what the
    /// engine has.
    counted: Option<Arc<(KeyCount, i64)>>,
    /// The cache's, once it knows of all that the engine was given.
    generation: u64,
    /// The readers of an engine without views, by the number of the newest memtable that they know.
    /// What they do not know must not get into the engine under them unseen.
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

    /// Keeps values that are read, in so many bytes of memory at most; 0 keeps none. Nor is
    /// anything kept of an engine that is not durable: it has all in memory itself.
    #[must_use]
    pub fn with_cache(mut self, bytes_max: usize) -> Self {
        if self.engine.caps().contains(Caps::DURABLE) {
            self.cache = Cache::new(bytes_max).map(Arc::new);
        }
        self
    }

    /// What the cache of values has done.
    pub fn cache_counts(&self) -> CacheCounts {
        let cache = self.cache.as_ref();
        cache.map_or(CacheCounts::default(), |cache| cache.counts())
    }

    #[cfg(test)]
    pub(super) fn bound_kept(&mut self, bytes_max: usize) {
        self.kept_bytes_max = bytes_max;
    }

    /// The engine, for its names, properties and limits. Its contents may be behind.
    pub fn engine(&self) -> &Arc<dyn Engine> {
        &self.engine
    }

    /// Whether a [`ReadView`] holds back what is stored, while it is short.
    pub fn views_block_stores(&self) -> bool {
        !self.engine.caps().contains(Caps::VIEW)
    }

    /// What is kept for long reads of an engine without views takes this much, about.
    pub fn kept_bytes(&self) -> usize {
        self.shared.lock().kept_bytes()
    }

    /// How much waits for the engine.
    pub fn waiting(&self) -> Amount {
        self.shared.lock().waiting.amount()
    }

    /// So many bytes of it the engine is getting now.
    pub fn being_stored(&self) -> usize {
        self.shared.lock().waiting.taken_bytes()
    }

    /// How many changes were applied since this was opened.
    pub fn changes(&self) -> u64 {
        self.shared.lock().changes
    }

    /// How many of these changes the engine has got.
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

    /// Makes changes visible, and the mark of the state behind them; the engine gets them later.
    /// Returns how many bytes more wait for it. For the one thread that applies.
    ///
    /// # Errors
    ///
    /// The engine's own failure; nothing was applied then.
    pub fn apply(&self, layer: Memtable, mark: Mark) -> Result<usize> {
        let counted = self.count_after(&layer)?;
        let newest = Arc::new(mark.clone());
        let mut frozen = Frozen::new(layer, mark);
        let mut state = self.shared.lock();
        state.mark = Some(newest);
        state.counted = counted;
        state.changes += frozen.layer.len() as u64;
        frozen.changes = state.changes;
        Ok(state.waiting.push(frozen))
    }

    /// Without views nobody can tell later which of the memtables the engine had, so that their keys are
    /// counted as they are applied.
    fn count_after(&self, layer: &Memtable) -> Result<Option<Arc<(KeyCount, i64)>>> {
        if !self.views_block_stores() {
            return Ok(None);
        }
        let counted = self.shared.lock().counted.clone();
        let Some(tally) = layer.tally() else {
            return Ok(counted);
        };
        let before = match counted.as_deref() {
            Some((counted, number)) if counted == tally => *number,
            // The first of them since the start, or at all.
            _ => self.engine.count(tally)?,
        };
        let added = layer.added(tally, &self.latest())?;
        Ok(Some(Arc::new((tally.clone(), before + added))))
    }

    /// Makes one memtable of many small ones, so that reads look through few. For the one thread that
    /// applies, when nobody waits for it.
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
