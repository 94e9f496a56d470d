//! Loads the memory of several keys at once, before they are looked up one by one.
//!
//! A lookup in a large table misses the processor's caches three times in a row, and taking a lock
//! keeps the next lookup from starting meanwhile. With the locks taken first, the misses overlap.

use std::hint::black_box;

use smallvec::SmallVec;

use super::{SHARDS, Table, Version, spread};

/// About as many loads as a processor keeps in flight.
pub(in crate::storage) const PREFETCH_KEYS: usize = 16;

type Window<T> = SmallVec<T, PREFETCH_KEYS>;

/// A table with less memory in its buckets stays in the processor's caches.
const BUCKET_BYTES_MIN: usize = 512 << 10;

impl Table {
    pub(in crate::storage) fn is_worth_prefetching(&self) -> bool {
        self.bucket_bytes() >= BUCKET_BYTES_MIN
    }

    /// Changes nothing, and skips a shard that is locked.
    pub(in crate::storage) fn prefetch(&self, hashes: impl Iterator<Item = u32>) {
        // The iterator may look into the table, so it must end before a shard is locked.
        let hashes: Window<u32> = hashes.collect();
        let locked = hashes.iter().filter_map(|hash| {
            let shard = self.shards[(hash >> 24) as usize % SHARDS].try_lock();
            Some((*hash, shard.ok()?))
        });
        let locked: Window<_> = locked.collect();
        // The first candidate is nearly always the key, and choosing it needs no more loads.
        let candidates = locked
            .iter()
            .filter_map(|(hash, shard)| shard.newest.iter_hash(spread(*hash)).next());
        let candidates: Window<&Version> = candidates.collect();
        black_box(candidates.iter().fold(0, |sum, one| sum ^ one.touch()));
    }
}
