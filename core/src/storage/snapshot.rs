//! The state after one applied batch, as an overlay of the table on the engine.

use std::sync::{Arc, OnceLock};

use smallvec::SmallVec;

use super::key_filter::KeyFilter;
use super::runs::{Keys, Run};
use super::table::{Lease, PREFETCH_KEYS, Table, Version};
use super::{Flow, Mark, NextKey, Range, Read, Result, SharedValue, ShortKey};

/// Every reader of one state shares its snapshot.
pub(super) struct Snapshot {
    pub(super) table: Arc<Table>,
    pub(super) lease: Arc<Lease>,
    /// Unset until the first batch or the first reader, since reading the engine's may fail.
    pub(super) mark: OnceLock<Mark>,
    /// The keys that changed after the lease's flushed batch.
    pub(super) runs: Vec<Arc<Run>>,
    /// Holds every key that the engine had at that batch.
    pub(super) filter: Option<Arc<KeyFilter>>,
}

impl Snapshot {
    pub(super) fn sequence(&self) -> u64 {
        self.lease.sequence
    }

    /// The mark of a snapshot that was applied or has a reader.
    pub(super) fn marked(&self) -> &Mark {
        self.mark.get().expect("set before it is read")
    }

    /// Whether the engine certainly lacks a key that the table lacks.
    pub(super) fn excludes(&self, hash: u64) -> bool {
        let filter = self.filter.as_ref();
        filter.is_some_and(|filter| filter.excludes(hash))
    }

    /// Whether a read of `key` needs no engine.
    pub(super) fn knows(&self, key: &[u8]) -> bool {
        let hash = self.table.hash(key);
        self.table
            .peek(hash, key, self.sequence(), |_| ())
            .is_some()
            || self.excludes(hash)
    }

    /// `None` leaves the answer to the engine.
    fn version(&self, key: &[u8]) -> Option<Version> {
        let hash = self.table.hash(key);
        self.table.peek(hash, key, self.sequence(), Version::clone)
    }

    pub(super) fn share(&self, key: &[u8]) -> Option<SharedValue> {
        self.table.share(key, self.sequence())
    }

    pub(super) fn prefetch(&self, keys: &mut dyn Iterator<Item = ShortKey>, next_key: NextKey) {
        let table = &self.table;
        if !table.is_worth_prefetching() {
            return;
        }
        let mut window = SmallVec::<(u64, ShortKey), PREFETCH_KEYS>::new();
        loop {
            window.clear();
            for key in (&mut *keys).take(PREFETCH_KEYS) {
                window.push((table.hash(&key), key));
            }
            table.prefetch(window.iter().map(|(hash, _)| *hash as u32));
            // Neighbouring requests are alike, so the first value that names no key ends the search.
            let next_keys = window.iter().map_while(|(hash, key)| {
                let follow = |version: &Version| next_key(version.value()?);
                table.peek(*hash, key, self.sequence(), follow)?
            });
            table.prefetch(next_keys.map(|key| table.hash(&key) as u32));
            if window.len() < PREFETCH_KEYS {
                return;
            }
        }
    }

    /// Visits the written versions of the keys in `runs`, in key order, with their hashes.
    pub(super) fn for_each_version(&self, runs: &[Arc<Run>], mut out: impl FnMut(u64, Version)) {
        let (table, mut window) = (&self.table, Vec::with_capacity(PREFETCH_KEYS));
        let mut keys = Keys::all(runs).map(|key| (table.hash(key), key)).peekable();
        while keys.peek().is_some() {
            window.extend(keys.by_ref().take(PREFETCH_KEYS));
            table.prefetch(window.iter().map(|(hash, _)| *hash as u32));
            for (hash, key) in window.drain(..) {
                if let Some(version) = table.peek(hash, key, self.sequence(), Version::clone)
                    && version.is_written()
                {
                    out(hash, version);
                }
            }
        }
    }

    /// Scans this state. `base` is the engine at any moment from the flushed batch to this one.
    pub(super) fn scan(
        &self,
        base: &dyn Read,
        range: Range<'_>,
        out: &mut dyn FnMut(&[u8], &[u8]) -> Flow,
    ) -> Result<()> {
        if range.to.is_some_and(|to| range.from >= to) {
            return Ok(());
        }
        let mut changed = Keys::new(&self.runs, range);
        if changed.peek().is_none() {
            return base.scan(range, out);
        }
        let mut stopped = false;
        base.scan(range, &mut |key, value| {
            let precedes = |next: &[u8]| {
                if range.reverse {
                    next > key
                } else {
                    next < key
                }
            };
            let mut flow = self.emit_while(&mut changed, precedes, out);
            if flow == Flow::Continue {
                let is_changed = changed.peek() == Some(key) && changed.next().is_some();
                flow = match is_changed.then(|| self.version(key)).flatten() {
                    Some(version) => emit(&version, out),
                    None => out(key, value),
                };
            }
            stopped = flow == Flow::Stop;
            flow
        })?;
        if !stopped {
            self.emit_while(&mut changed, |_| true, out);
        }
        Ok(())
    }

    fn emit_while(
        &self,
        changed: &mut Keys<'_>,
        is_due: impl Fn(&[u8]) -> bool,
        out: &mut dyn FnMut(&[u8], &[u8]) -> Flow,
    ) -> Flow {
        while changed.peek().is_some_and(&is_due) {
            let version = changed.next().and_then(|key| self.version(key));
            if version.is_some_and(|version| emit(&version, out) == Flow::Stop) {
                return Flow::Stop;
            }
        }
        Flow::Continue
    }
}

fn emit(version: &Version, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Flow {
    let value = version.value();
    value.map_or(Flow::Continue, |value| out(version.key(), value))
}
