//! The generations of unflushed changes, and the division of the memory budget.
//!
//! ```text
//! [ sealed: being flushed ][ sealed ][ open: gets the next batch ]
//! ```
//!
//! A generation is the keys that changed between two batches. Sealing it takes a snapshot, so the
//! engine gets the whole state at one mark while later batches overwrite the table.
//!
//! A key that comes and goes within a generation never reaches the engine.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use super::Counters;
use crate::storage::key_filter::KeyFilter;
use crate::storage::runs::{self, Run};
use crate::storage::short_writes::weight_of;
use crate::storage::snapshot::Snapshot;
use crate::storage::table::{Change, Retention, Table, Version};
use crate::storage::{Caps, Mark, Op};

/// The memory that a flush takes for each key, beside its version.
pub(super) const FLUSH_OVERHEAD: usize = size_of::<Version>() + size_of::<Op<'_>>();

/// The approximate memory of an empty generation.
const GENERATION_OVERHEAD: usize = 512;

/// The limit on unflushed bytes without a budget, and for an engine that gets small batches.
const SMALL_UNFLUSHED_MAX: usize = 160 << 20;

/// With that limit, a flush is due at the first size, and a generation is sealed before the second.
const SMALL_FLUSH_BYTES: usize = 56 << 20;
const SMALL_GENERATION_MAX: usize = 64 << 20;

/// Each generation slows down scans. While the flusher is held up, as by a compaction, short
/// generations therefore double in size after every this many.
const GENERATIONS_PER_DOUBLING: usize = 64;

/// The cache of a volatile engine with fast reads. It keeps the hottest keys readable during a write.
const HOT_CACHE_BYTES: usize = 8 << 20;

/// The key filter gets at most the cache's budget divided by this.
const FILTER_PART: usize = 16;

/// What is fetched ahead may pin the limit of the unflushed changes divided by this. The cache has
/// at least twice that.
const PINNED_PART: usize = 4;

/// The size of the unflushed changes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Amount {
    /// The approximate memory used.
    pub bytes: usize,
    /// The number of changes.
    pub changes: usize,
    /// The number of sorted runs that a scan merges.
    pub layers: usize,
}

/// The memory that a store may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Budget {
    /// The limit of all memory together.
    pub total: usize,
    /// The limit for cached values, which also get no more than the rest of `total`.
    pub cache: usize,
    pub unflushed: usize,
}

impl Budget {
    /// A cache of this size beside a small backlog.
    pub(crate) fn for_cache(cache: usize) -> Self {
        Budget {
            total: usize::MAX,
            cache,
            unflushed: SMALL_UNFLUSHED_MAX,
        }
    }
}

#[derive(Default)]
pub(super) struct Generation {
    pub(super) runs: Vec<Arc<Run>>,
    /// Its first batch; `None` while it has none.
    pub(super) first: Option<u64>,
    /// The memory of its versions and runs, and of their flush.
    pub(super) bytes: usize,
    pub(super) keys: usize,
    deletions: usize,
}

impl Generation {
    fn absorb(&mut self, older: Generation) {
        self.runs.extend(older.runs);
        self.first = older.first;
        self.bytes += older.bytes;
        self.keys += older.keys;
        self.deletions += older.deletions;
    }
}

pub(super) struct Sealed {
    pub(super) generation: Generation,
    /// Its last batch.
    pub(super) sequence: u64,
    /// The state after that batch, until the flush takes it.
    pub(super) snapshot: Option<Arc<Snapshot>>,
    /// How many changes were ever applied up to it.
    changes: u64,
}

/// The state that changes with the table.
pub(super) struct Writer {
    pub(super) current: Arc<Snapshot>,
    pub(super) retention: Retention,
    pub(super) open: Generation,
    /// Oldest first.
    pub(super) sealed: VecDeque<Sealed>,
    /// The last batch that was sealed.
    sealed_sequence: u64,
    changes: u64,
    flushed_changes: u64,
    flushed_keys: u64,
    budget: Budget,
    caps: Caps,
    pub(super) filter_bytes: usize,
    /// The limit of a short write.
    pub(super) write_weight_max: Option<usize>,
}

impl Writer {
    pub(super) fn new(seed: u64, caps: Caps) -> Self {
        let mut retention = Retention::default();
        Writer {
            current: blank(Table::new(seed, 0), &mut retention, 0, OnceLock::new()),
            retention,
            open: Generation::default(),
            sealed: VecDeque::new(),
            sealed_sequence: 0,
            changes: 0,
            flushed_changes: 0,
            flushed_keys: 0,
            budget: Budget::for_cache(0),
            caps,
            filter_bytes: 0,
            write_weight_max: None,
        }
    }

    /// Starts again with an empty table, over an engine whose contents were replaced. Returns the
    /// old state, which is slow to drop.
    pub(super) fn restart(&mut self, mark: Mark) -> Writer {
        let (mut retention, sequence) = (Retention::default(), self.current.sequence() + 1);
        let table = self.current.table.successor(sequence);
        let next = Writer {
            current: blank(table, &mut retention, sequence, mark.into()),
            retention,
            open: Generation::default(),
            sealed: VecDeque::new(),
            sealed_sequence: sequence,
            flushed_changes: self.changes,
            filter_bytes: 0,
            ..*self
        };
        std::mem::replace(self, next)
    }

    /// A volatile engine holds everything in memory already, so fast reads leave little to cache. Without
    /// views, long readers need a before-image of each key. Neither kind gets large batches.
    pub(super) fn set_budget(&mut self, mut budget: Budget) {
        if !self.caps.contains(Caps::DURABLE) && self.caps.contains(Caps::FAST_READ) {
            budget.cache = self
                .write_weight_max
                .map_or(0, |_| budget.cache.min(HOT_CACHE_BYTES));
        }
        if !self.caps.contains(Caps::DURABLE.with(Caps::VIEW)) {
            budget.unflushed = budget.unflushed.min(SMALL_UNFLUSHED_MAX);
        }
        self.budget = budget;
    }

    fn is_small(&self) -> bool {
        self.budget.unflushed <= SMALL_UNFLUSHED_MAX
    }

    pub(super) fn caches(&self) -> bool {
        self.budget.cache > 0
    }

    pub(super) fn filter_bytes_max(&self) -> usize {
        self.budget.cache.min(self.budget.total) / FILTER_PART
    }

    fn generations(&self) -> impl Iterator<Item = &Generation> {
        let sealed = self.sealed.iter().map(|sealed| &sealed.generation);
        sealed.chain(self.open.first.map(|_| &self.open))
    }

    pub(super) fn counters(&self) -> Counters {
        let mut counters = Counters {
            changes: self.changes,
            flushed_changes: self.flushed_changes,
            flushed_keys: self.flushed_keys,
            flush_bytes: self.budget.unflushed / 2,
            unflushed_bytes_max: self.budget.unflushed,
            write_weight_max: self.write_weight_max,
            queued_writes: self.write_weight_max.map_or(0, |_| self.sealed.len()),
            ..Counters::default()
        };
        if self.is_small() {
            counters.flush_bytes = counters.flush_bytes.min(SMALL_FLUSH_BYTES);
        }
        for generation in self.generations() {
            counters.unflushed.bytes += generation.bytes;
            counters.unflushed.changes += generation.keys;
            counters.unflushed.layers += generation.runs.len().max(1);
            counters.deletions += generation.deletions;
        }
        let flushing = self.sealed.front().filter(|first| first.snapshot.is_none());
        counters.flushing_bytes = flushing.map_or(0, |first| first.generation.bytes);
        let table = &self.current.table;
        counters.memory = counters.unflushed.bytes
            + table.clean_bytes()
            + table.bucket_bytes()
            + self.retention.bytes()
            + self.filter_bytes;
        counters
    }

    /// Seals the open generation if a batch of about this size would make it too large.
    pub(super) fn make_room(&mut self, bytes: usize, changes: usize) {
        let doublings = (self.sealed.len() / GENERATIONS_PER_DOUBLING) as u32;
        if !self.fits_one_write(self.open.bytes + bytes, self.open.keys + changes, doublings) {
            self.seal();
        }
    }

    fn fits_one_write(&self, bytes: usize, changes: usize, doublings: u32) -> bool {
        let weight = weight_of(bytes, changes).unbounded_shr(doublings);
        (!self.is_small() || bytes <= SMALL_GENERATION_MAX)
            && self.write_weight_max.is_none_or(|max| weight <= max)
    }

    /// Joins the oldest generations as far as they fit one write. Its limit may have grown since they
    /// were sealed. No flush may be running.
    pub(super) fn join_oldest(&mut self) {
        while let (Some(first), Some(second)) = (self.sealed.front(), self.sealed.get(1)) {
            let bytes = first.generation.bytes + second.generation.bytes;
            let changes = first.generation.keys + second.generation.keys;
            if !self.fits_one_write(bytes, changes, 0) {
                break;
            }
            let oldest = self.sealed.pop_front().expect("there are two");
            self.sealed[0].generation.absorb(oldest.generation);
        }
    }

    /// Writes a batch with distinct keys, and takes a snapshot after it.
    pub(super) fn write(&mut self, changes: &mut [Change<'_>], mark: Mark) {
        let (table, sequence) = (&self.current.table, self.current.sequence() + 1);
        let written = table.write(&mut self.retention, changes, self.sealed_sequence);
        let open = &mut self.open;
        if open.first.is_none() {
            (open.first, open.bytes) = (Some(sequence), GENERATION_OVERHEAD);
        }
        open.bytes = open.bytes + written.added_bytes - written.removed_bytes;
        open.deletions += changes.iter().filter(|one| one.value.is_none()).count();
        if !written.keys.is_empty() {
            let run = Run::sorted(written.keys.into_iter());
            open.bytes += run.memory() + run.len() * FLUSH_OVERHEAD;
            open.keys += run.len();
            open.runs.push(Arc::new(run));
        }
        let (flushed, filter) = (self.current.lease.flushed, self.current.filter.clone());
        self.renew(sequence, flushed, mark.into(), filter);
    }

    pub(super) fn count_changes(&mut self, changes: usize) {
        self.changes += changes as u64;
    }

    pub(super) fn merge_runs(&mut self) {
        runs::merge_newest(&mut self.open.runs);
    }

    /// Ends the open generation, unless it is empty.
    pub(super) fn seal(&mut self) {
        if self.open.first.is_some() {
            self.sealed_sequence = self.current.sequence();
            self.sealed.push_back(Sealed {
                generation: std::mem::take(&mut self.open),
                sequence: self.sealed_sequence,
                snapshot: Some(self.current.clone()),
                changes: self.changes,
            });
        }
    }

    /// Records that the engine holds the oldest generation. Its memory counts until it is dropped.
    pub(super) fn set_flushed(&mut self) {
        let oldest = self.sealed.front_mut().expect("it is being flushed");
        oldest.generation.runs.clear();
        let flushed = oldest.sequence;
        self.flushed_changes = oldest.changes;
        self.flushed_keys += oldest.generation.keys as u64;
        self.current.table.set_flushed(flushed);
        let (mark, filter) = (self.current.mark.clone(), self.current.filter.clone());
        self.renew(self.current.sequence(), flushed, mark, filter);
    }

    pub(super) fn set_filter(&mut self, filter: Option<&Arc<KeyFilter>>) {
        let current = &self.current;
        if filter.map(Arc::as_ptr) != current.filter.as_ref().map(Arc::as_ptr) {
            let (sequence, flushed) = (current.sequence(), current.lease.flushed);
            self.renew(sequence, flushed, current.mark.clone(), filter.cloned());
        }
    }

    fn renew(
        &mut self,
        sequence: u64,
        flushed: u64,
        mark: OnceLock<Mark>,
        filter: Option<Arc<KeyFilter>>,
    ) {
        let runs = self.generations().flat_map(|generation| &generation.runs);
        self.current = Arc::new(Snapshot {
            table: self.current.table.clone(),
            runs: runs.cloned().collect(),
            lease: self.retention.lease(sequence, flushed),
            mark,
            filter,
        });
    }

    /// Frees the versions that no reader needs, and evicts down to the budget. `effort` bounds the
    /// work, in versions. Returns whether more is left to do.
    pub(super) fn trim(&mut self, effort: usize) -> bool {
        /// Eviction passes empty buckets, and dirty and recently used versions.
        const BUCKETS_PER_VERSION: usize = 32;
        let table = &self.current.table;
        let orphans = self.retention.release(table, effort);
        let unflushed: usize = self.generations().map(|generation| generation.bytes).sum();
        let (clean, buckets) = (table.clean_bytes(), table.bucket_bytes());
        let rest = unflushed + buckets + self.retention.bytes() + self.filter_bytes;
        // A cache of a given size pays for the filter, and for its share of the buckets.
        let share = buckets as u128 * clean as u128 / (clean + unflushed).max(1) as u128;
        let cache = (self.budget.cache).saturating_sub(share as usize + self.filter_bytes);
        let bytes_max = cache.min(self.budget.total.saturating_sub(rest));
        table.limit_pinned(self.budget.unflushed / PINNED_PART);
        let excess = table.trim(&mut self.retention, bytes_max, effort * BUCKETS_PER_VERSION);
        orphans || excess
    }
}

/// The first snapshot of an empty table.
fn blank(
    table: Table,
    retention: &mut Retention,
    sequence: u64,
    mark: OnceLock<Mark>,
) -> Arc<Snapshot> {
    Arc::new(Snapshot {
        table: Arc::new(table),
        lease: retention.lease(sequence, sequence),
        mark,
        runs: Vec::new(),
        filter: None,
    })
}
