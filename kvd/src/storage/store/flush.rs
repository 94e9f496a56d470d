//! The flush path: writes memtables to the engine, syncs it, and replaces its contents.
//!
//! Only one thread, the flusher, may call these methods.

use std::sync::Arc;

use super::Store;
use crate::storage::before_images::{self, BeforeImages};
use crate::storage::unflushed::{Frozen, FrozenList};
use crate::storage::{Error, ErrorKind, Feed, Mark, Memtable, Op, Result, memtable};

impl Store {
    /// Flushes the oldest memtables up to number `wanted` as one bounded batch. Returns their size
    /// in bytes; 0 if there were none.
    ///
    /// # Errors
    ///
    /// The engine's own failure; nothing more may be stored after one.
    pub fn store_some(&self, wanted: u64) -> Result<usize> {
        let (memtables, readers) = {
            let mut state = self.shared.lock();
            loop {
                if let Some((before, needed)) = state.over_budget(self.kept_bytes_max) {
                    drop(state);
                    before.stop_capturing(needed);
                    state = self.shared.lock();
                }
                let known = state.known();
                let memtables = state.waiting.take(wanted, known);
                let oldest = state.waiting.memtables().first();
                if !memtables.is_empty() || oldest.is_none_or(|frozen| frozen.first > wanted) {
                    let newest = memtables.last().map_or(0, |frozen| frozen.number);
                    break (memtables, state.kept_for(newest));
                }
                state = self.shared.wait(state);
            }
        };
        // Under load the apply thread holds each batch at the moment when its flush ends.
        self.retire(Vec::new());
        if let Some(cache) = &self.cache {
            cache.maintain_filter(&*self.engine)?;
        }
        let Some(newest) = memtables.last() else {
            return Ok(0);
        };
        crash_point!("store_taken");
        let generation =
            memtable::with_batch(&*self.engine, self.cache.as_deref(), &memtables, |batch| {
                self.write_under(&readers, batch, &newest.mark)?;
                Ok(self.renew_cache(batch))
            })?;
        let before = {
            let mut state = self.shared.lock();
            state.generation = generation;
            state.stored_changes = newest.changes;
            state.waiting.stored()
        };
        crash_point!("store_dropped");
        drop(before);
        let bytes = memtables.iter().map(|frozen| frozen.bytes).sum();
        self.retire(memtables);
        Ok(bytes)
    }

    /// Updates the cache with a flushed batch and returns the new generation.
    fn renew_cache(&self, batch: &[Op<'_>]) -> u64 {
        let Some(cache) = &self.cache else { return 0 };
        let generation = cache.begin();
        for op in batch {
            match op {
                Op::Put(key, value) => cache.changed(key, Some(value)),
                Op::Delete(key) => cache.changed(key, None),
                Op::DeleteRange(..) => cache.clear(),
            }
        }
        generation
    }

    /// Frees the flushed memtables that no reader holds.
    fn retire(&self, memtables: Vec<Arc<Frozen>>) {
        let mut stored = self.stored.lock().expect("no panic while held");
        stored.extend(memtables);
        stored.retain(|frozen| Arc::strong_count(frozen) > 1);
    }

    fn write_under(
        &self,
        readers: &[Arc<BeforeImages>],
        batch: &[Op<'_>],
        mark: &Mark,
    ) -> Result<()> {
        before_images::write_under(readers, &*self.engine, batch, || {
            self.write_to_engine(batch, mark)
        })
    }

    fn write_to_engine(&self, batch: &[Op<'_>], mark: &Mark) -> Result<()> {
        crash_point!("engine_write_before");
        let written = self.engine.write(batch, mark);
        crash_point!("engine_write_after");
        written.map_err(|error| match error.kind() {
            // Its limits were checked on open, and keys and values before they were accepted.
            ErrorKind::TooLarge => refused(batch, &error),
            _ => error,
        })
    }

    /// Flushes everything applied so far.
    ///
    /// # Errors
    ///
    /// As for [`store_some`](Self::store_some).
    pub fn store_all(&self) -> Result<()> {
        let wanted = self.newest();
        while self.store_some(wanted)? > 0 {}
        Ok(())
    }

    /// Writes changes that no reader of the newest state can see, keeping the engine's mark and
    /// bypassing the cache. Returns `false`, without writing, while a long reader's before-images
    /// are at their limit.
    ///
    /// # Errors
    ///
    /// As for [`store_some`](Self::store_some).
    pub fn store_unseen(&self, batch: &[Op<'_>]) -> Result<bool> {
        let mark = self.engine.mark()?;
        // Long readers may be of a state before.
        let readers = {
            let state = self.shared.lock();
            let mut all = state.readers.values();
            if all.any(|readers| readers.long > 0 && readers.before.is_full()) {
                return Ok(false);
            }
            state.kept_for(u64::MAX)
        };
        self.write_under(&readers, batch, &mark)?;
        Ok(true)
    }

    /// Applies and flushes a memtable, for a caller with exclusive use of the store.
    ///
    /// # Errors
    ///
    /// As for [`store_some`](Self::store_some).
    pub fn write(&self, layer: Memtable, mark: &Mark) -> Result<()> {
        self.apply(layer, mark.clone())?;
        self.store_all()
    }

    /// Flushes everything, syncs the engine and returns the durable mark.
    ///
    /// # Errors
    ///
    /// The engine's own failure; never called again after one.
    pub fn sync(&self) -> Result<Mark> {
        self.store_all()?;
        self.sync_stored()
    }

    /// Syncs the engine without flushing, and returns the durable mark.
    ///
    /// # Errors
    ///
    /// As for [`sync`](Self::sync).
    pub fn sync_stored(&self) -> Result<Mark> {
        crash_point!("engine_sync_before");
        let durable = self.engine.sync();
        crash_point!("engine_sync_after");
        durable
    }

    /// Replaces the engine's contents and drops all memtables. Nothing may be applied meanwhile.
    ///
    /// # Errors
    ///
    /// The feed's error or the engine's own; nothing more may be stored after one.
    pub fn replace(&self, feed: &mut dyn Feed, mark: &Mark) -> Result<()> {
        if self.views_block_stores() {
            let mut state = self.shared.lock();
            state.replacing = true;
            while !state.readers.is_empty() {
                state = self.shared.wait(state);
            }
        }
        // Before the engine holds anything else: readers of this generation, whose views may be of
        // either contents, find nothing here from now on, and add nothing.
        let generation = self.cache.as_ref().map_or(0, |cache| {
            let generation = cache.begin();
            cache.clear();
            generation
        });
        crash_point!("engine_replace_before");
        let replaced = self.engine.replace(feed, mark);
        crash_point!("engine_replace_after");
        let mut state = self.shared.lock();
        let mut before = FrozenList::default();
        if replaced.is_ok() {
            // Clearing them earlier would show readers an older state.
            before = state.waiting.clear();
            state.generation = generation;
            state.stored_changes = state.changes;
            state.mark = Some(Arc::new(mark.clone()));
            state.counted = None;
        }
        state.replacing = false;
        drop(state);
        self.shared.changed.notify_all();
        drop(before);
        replaced
    }
}

/// The error for a batch that the engine rejected although it is within its limits.
fn refused(batch: &[Op<'_>], error: &Error) -> Error {
    let bytes = |op: &Op<'_>| match op {
        Op::Put(a, b) | Op::DeleteRange(a, b) => a.len() + b.len(),
        Op::Delete(key) => key.len(),
    };
    let message = format!(
        "it refused a batch of {} changes and {} bytes as too large, which is within its limits: \
         {error}",
        batch.len(),
        batch.iter().map(bytes).sum::<usize>()
    );
    Error::new(ErrorKind::TooLarge, message)
}
