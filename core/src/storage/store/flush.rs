//! The flush path: writes generations to the engine, syncs it, and replaces its contents.
//!
//! Only one thread, the flusher, may call these methods.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::lazy_view::FallbackView;
use super::{State, Store};
use crate::lock::Locked as _;
use crate::storage::before_images::{self, BeforeImages};
use crate::storage::key_filter::Filters;
use crate::storage::runs::Run;
use crate::storage::short_writes::weight_of;
use crate::storage::snapshot::Snapshot;
use crate::storage::table::Version;
use crate::storage::{Error, ErrorKind, Feed, Flow, Mark, Memtable, Op, Result, between};

/// The number of versions that the flusher handles before it yields the table to the apply thread.
const STEP_VERSIONS: usize = 2048;

impl Store {
    /// Flushes the oldest generation as one batch, unless it began after the memtable `wanted`.
    /// Returns its size in bytes; 0 if there was none.
    ///
    /// # Errors
    ///
    /// The engine's own failure; no flush may follow one.
    pub fn store_some(&self, wanted: u64) -> Result<usize> {
        self.tend()?;
        let Some((snapshot, runs, keys)) = self.take_oldest(wanted) else {
            return Ok(0);
        };
        let mut versions = Vec::with_capacity(keys);
        let filters = self.filters.locked();
        snapshot.for_each_version(&runs, |hash, version| {
            if version.value().is_some() {
                filters.insert(hash);
            }
            versions.push(version);
        });
        drop(filters);
        let (table, sequence) = (snapshot.table.clone(), snapshot.sequence());
        let mark = snapshot.marked().clone();
        drop((snapshot, runs));
        let readers = self.wait_for_readers(sequence);
        crash_point!("store_taken");
        let weight = weight_of(self.being_stored(), keys);
        self.write_under(&readers, &batch_of(&versions), &mark, Some(weight))?;
        if let Some(short_writes) = &self.short_writes {
            self.limit_writes(short_writes.weight_max());
        }
        let mut writer = self.shared.writer();
        writer.set_flushed();
        self.shared.publish(&writer);
        // Release ended leases first, so that fewer versions are retained below.
        writer.trim(0);
        drop(writer);
        crash_point!("store_dropped");
        while !versions.is_empty() {
            let step = versions.split_off(versions.len().saturating_sub(STEP_VERSIONS));
            let writer = &mut *self.shared.writer();
            let caches = writer.caches();
            table.settle(&mut writer.retention, &step, caches);
        }
        let mut writer = self.shared.writer();
        let flushed = writer.sealed.pop_front().expect("it was being flushed");
        writer.trim(STEP_VERSIONS);
        self.shared.publish(&writer);
        drop(writer);
        self.after_write();
        Ok(flushed.generation.bytes)
    }

    fn after_write(&self) {
        if let Some(short_writes) = &self.short_writes {
            short_writes.give_readers_a_turn(|| self.shared.engine_gets.load(Ordering::Relaxed));
        }
    }

    /// The snapshot, the runs and the number of keys of the oldest generation.
    fn take_oldest(&self, wanted: u64) -> Option<(Arc<Snapshot>, Vec<Arc<Run>>, usize)> {
        let is_wanted = |first: Option<u64>| first.is_some_and(|first| first <= wanted);
        let mut writer = self.shared.writer();
        if writer.sealed.is_empty() && is_wanted(writer.open.first) {
            writer.seal();
        }
        writer.join_oldest();
        let oldest = writer.sealed.front_mut()?;
        let snapshot = oldest
            .snapshot
            .take_if(|_| is_wanted(oldest.generation.first))?;
        let taken = (
            snapshot,
            oldest.generation.runs.clone(),
            oldest.generation.keys,
        );
        self.shared.publish(&writer);
        Some(taken)
    }

    /// Waits until the readers of an engine without views allow the batch `sequence` to be flushed.
    /// Returns the before-images to extend.
    fn wait_for_readers(&self, sequence: u64) -> Vec<Arc<BeforeImages>> {
        loop {
            self.limit_before_images();
            let state = self.shared.lock();
            if state.known() >= sequence {
                return state.kept_for(sequence);
            }
            drop(self.shared.wait(state));
        }
    }

    fn limit_before_images(&self) {
        let excess = self.shared.lock().over_budget(self.kept_bytes_max);
        if let Some((before, needed)) = excess {
            before.stop_capturing(needed);
        }
    }

    /// The work between flushes: builds the key filter, frees what readers no longer need, and
    /// evicts down to the budget.
    #[doc(hidden)]
    pub fn tend(&self) -> Result<()> {
        self.limit_before_images();
        self.view_closer.close_deferred();
        let mut filters = self.filters.locked();
        let lookups = self.shared.absent_lookups.swap(0, Ordering::Relaxed);
        let (table, bytes_max) = {
            let writer = self.shared.writer();
            (writer.current.table.clone(), writer.filter_bytes_max())
        };
        filters.advance(&*self.engine, &table, lookups, bytes_max)?;
        let filter_bytes = filters.memory() + self.deltas.counts().memory;
        loop {
            let mut writer = self.shared.writer();
            writer.set_filter(filters.complete());
            writer.filter_bytes = filter_bytes;
            let more = writer.trim(STEP_VERSIONS);
            self.shared.publish(&writer);
            if !more {
                return Ok(());
            }
        }
    }

    /// Merges one key range of the deltas, and returns whether it did.
    #[doc(hidden)]
    pub fn merge_deltas(&self) -> Result<bool> {
        self.deltas.merge()
    }

    /// Merges all deltas, unless the disk has no room for that.
    #[doc(hidden)]
    pub fn merge_all_deltas(&self) -> Result<()> {
        while self.deltas.merge()? {}
        Ok(())
    }

    fn write_under(
        &self,
        readers: &[Arc<BeforeImages>],
        batch: &[Op<'_>],
        mark: &Mark,
        weight: Option<usize>,
    ) -> Result<()> {
        // Readers that begin from now on can use the engine's state before or after this write.
        let fallback = self.renew_fallback(&mut self.shared.lock());
        if let Err(shared) = Arc::try_unwrap(fallback) {
            shared.capture(&*self.engine);
        }
        before_images::write_under(readers, &*self.engine, batch, || {
            self.write_to_engine(batch, mark, weight)
        })
    }

    /// Gives the next readers their own fallback, and returns that of the earlier ones.
    fn renew_fallback(&self, state: &mut State) -> Arc<FallbackView> {
        std::mem::replace(&mut state.fallback, FallbackView::new(&self.view_closer))
    }

    fn write_to_engine(&self, batch: &[Op<'_>], mark: &Mark, weight: Option<usize>) -> Result<()> {
        crash_point!("engine_write_before");
        let written = match &self.short_writes {
            Some(short_writes) => self
                .view_closer
                .during(|| short_writes.write(&*self.engine, batch, mark, weight)),
            None => self.engine.write(batch, mark),
        };
        crash_point!("engine_write_after");
        written.map_err(|error| match error.kind() {
            // The engine's limits were checked on open, and key and value sizes before the write.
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

    /// Writes changes that no reader of the newest state can see, keeping the engine's mark.
    /// Returns `false`, without writing, while a long reader's before-images
    /// are at their limit.
    ///
    /// # Errors
    ///
    /// As for [`store_some`](Self::store_some).
    pub fn store_unseen(&self, batch: &[Op<'_>]) -> Result<bool> {
        let mark = self.engine.mark()?;
        // Long readers may hold an older state, in which these keys are visible.
        let readers = {
            let state = self.shared.lock();
            let mut all = state.readers.values();
            if all.any(|readers| readers.long > 0 && readers.before.is_full()) {
                return Ok(false);
            }
            state.kept_for(u64::MAX)
        };
        let keys = self.keys_changed_by(batch)?;
        self.write_under(&readers, batch, &mark, None)?;
        self.after_write();
        let writer = &mut *self.shared.writer();
        for key in &keys {
            writer.current.table.forget(&mut writer.retention, key);
        }
        Ok(true)
    }

    fn keys_changed_by(&self, batch: &[Op<'_>]) -> Result<Vec<Vec<u8>>> {
        let mut keys = Vec::new();
        for op in batch {
            match *op {
                Op::Put(key, _) | Op::Delete(key) => keys.push(key.to_vec()),
                Op::DeleteRange(from, to) => {
                    self.engine.scan(between(from, to), &mut |key, _| {
                        keys.push(key.to_vec());
                        Flow::Continue
                    })?;
                }
            }
        }
        Ok(keys)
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
        let durable = match &self.short_writes {
            Some(short_writes) => self.view_closer.during(|| short_writes.sync(&*self.engine)),
            None => self.engine.sync(),
        };
        crash_point!("engine_sync_after");
        durable
    }

    /// Compacts the engine's files.
    #[doc(hidden)]
    pub fn compact(&self) -> Result<()> {
        self.rewrite(|| self.engine.compact())
    }

    /// Runs a call that rewrites the engine's files. It may wait for views, so they close meanwhile.
    fn rewrite(&self, call: impl FnOnce() -> Result<()>) -> Result<()> {
        let Some(short_writes) = &self.short_writes else {
            return call();
        };
        let closer = &self.view_closer;
        closer.during(|| short_writes.rewrite(call, || closer.close_deferred()))
    }

    /// Replaces the engine's contents and empties the table. Nothing may be applied meanwhile.
    ///
    /// # Errors
    ///
    /// The feed's error or the engine's own; no flush may follow one.
    pub fn replace(&self, feed: &mut dyn Feed, mark: &Mark) -> Result<()> {
        if self.views_block_stores() {
            let mut state = self.shared.lock();
            state.replacing = true;
            while !state.readers.is_empty() {
                state = self.shared.wait(state);
            }
        } else {
            // Readers get the old contents until the table is empty.
            let fallback = self.shared.lock().fallback.clone();
            fallback.capture(&*self.engine);
        }
        crash_point!("engine_replace_before");
        let replaced = self.rewrite(|| self.engine.replace(feed, mark));
        crash_point!("engine_replace_after");
        let mut before = None;
        if replaced.is_ok() {
            *self.filters.locked() = Filters::default();
            let mut writer = self.shared.writer();
            let old_writer = writer.restart(mark.clone());
            writer.trim(0);
            let mut state = self.shared.lock();
            before = Some((old_writer, self.renew_fallback(&mut state)));
            self.shared.publish_in(state, &writer);
        }
        self.shared.lock().replacing = false;
        self.shared.changed.notify_all();
        drop(before);
        replaced
    }
}

fn batch_of(versions: &[Version]) -> Vec<Op<'_>> {
    let ops = versions.iter().map(|version| match version.value() {
        Some(value) => Op::Put(version.key(), value),
        None => Op::Delete(version.key()),
    });
    ops.collect()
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
