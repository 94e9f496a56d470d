//! A Bloom filter of all the engine's keys, so that looking up a new key needs no engine read.
//!
//! The flusher builds it by scanning the engine in steps, and adds each key that it writes. Lookups
//! of absent keys pay for the steps, so a workload without them never causes a scan. Deleted keys
//! stay in the filter until it is full, and then it is built again.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use super::{Cache, SHARDS, lock};
use crate::storage::bloom::{self, BloomFilter};
use crate::storage::{Flow, Range, Read, Result};

/// A full filter takes about 4% of the absent keys for present.
const KEYS_PER_WORD: usize = 8;

/// Scanning this much costs less than one lookup.
const SCAN_BYTES_PER_LOOKUP: i64 = 2 << 10;

/// The least that a scanned entry counts.
const ENTRY_BYTES_MIN: usize = 128;

/// The longest step, since flushes wait for it.
const STEP_BYTES_MAX: i64 = 64 << 20;

/// After a scan that overflowed the filter, lookups pay this many times its cost before the next.
const OVERFLOW_PENALTY: i64 = 32;

/// One shard's part of the filter.
pub(super) struct KeyFilter {
    bloom: BloomFilter,
    keys: usize,
    /// The generation in which the scan ended. Older readers may see keys that it never met.
    complete_since: Option<u64>,
}

impl KeyFilter {
    pub(super) fn insert(&mut self, hash: u64) {
        self.keys += usize::from(self.bloom.insert(hash / SHARDS as u64));
    }

    /// Whether the key is certainly absent for a reader of `generation`.
    pub(super) fn excludes(&self, hash: u64, generation: u64) -> bool {
        self.complete_since.is_some_and(|since| since <= generation)
            && !self.bloom.may_hold(hash / SHARDS as u64)
    }
}

/// The flusher's progress in building the filter.
#[derive(Default)]
pub(super) struct Build {
    phase: Phase,
    /// The bytes that may be scanned.
    credit: i64,
}

#[derive(Default)]
enum Phase {
    #[default]
    Absent,
    Scanning {
        from: Vec<u8>,
        bytes: i64,
    },
    Complete,
}

impl Cache {
    /// Advances the filter as far as lookups have paid for. Only the flusher may call this, between
    /// two flushes.
    pub(in crate::storage) fn maintain_filter(&self, engine: &dyn Read) -> Result<()> {
        let Build { phase, credit } = &mut *lock(&self.build);
        let earned = self.absent_lookups.swap(0, Relaxed) as i64 * SCAN_BYTES_PER_LOOKUP;
        *credit = (*credit + earned).min(STEP_BYTES_MAX);
        if !matches!(phase, Phase::Absent) && self.filter_is_full() {
            self.each_filter(|filter| *filter = None);
            if let Phase::Scanning { bytes, .. } = std::mem::take(phase) {
                *credit = -OVERFLOW_PENALTY * bytes;
            }
        }
        // Lookups pay for the filter's memory too, so an idle node has none.
        let price = (SHARDS * self.filter_words * size_of::<u64>()) as i64;
        if matches!(phase, Phase::Absent) && *credit >= price.min(STEP_BYTES_MAX) {
            self.each_filter(|filter| {
                *filter = Some(KeyFilter {
                    bloom: BloomFilter::empty(self.filter_words),
                    keys: 0,
                    complete_since: None,
                });
            });
            *phase = Phase::Scanning {
                from: Vec::new(),
                bytes: 0,
            };
        }
        if let Phase::Scanning { from, bytes } = phase
            && *credit > 0
        {
            let (scanned, next) = self.scan_keys(engine, from, *credit)?;
            (*bytes, *credit) = (*bytes + scanned, *credit - scanned);
            match next {
                Some(next) => *from = next,
                None if self.filter_is_full() => {}
                None => {
                    *phase = Phase::Complete;
                    let since = Some(self.generation.load(SeqCst));
                    self.each_filter(|filter| {
                        filter
                            .iter_mut()
                            .for_each(|filter| filter.complete_since = since);
                    });
                }
            }
        }
        Ok(())
    }

    /// Adds the keys from `from` on. Returns the bytes scanned, and the next key if there is one.
    fn scan_keys(
        &self,
        engine: &dyn Read,
        from: &[u8],
        bytes_max: i64,
    ) -> Result<(i64, Option<Vec<u8>>)> {
        let (mut bytes, mut next) = (0, None);
        let range = Range {
            from,
            to: None,
            reverse: false,
        };
        engine.scan(range, &mut |key, value| {
            let hash = bloom::hash(key);
            if let Some(filter) = &mut lock(&self.of(hash).shard).filter {
                filter.insert(hash);
            }
            let is_last = bytes >= bytes_max;
            bytes += ENTRY_BYTES_MIN.max(key.len() + value.len()) as i64;
            next = is_last.then(|| key.to_vec());
            if is_last { Flow::Stop } else { Flow::Continue }
        })?;
        Ok((bytes, next))
    }

    fn filter_is_full(&self) -> bool {
        let mut keys = 0;
        self.each_filter(|filter| keys += filter.as_ref().map_or(0, |filter| filter.keys));
        keys > SHARDS * self.filter_words * KEYS_PER_WORD
    }

    fn each_filter(&self, mut visit: impl FnMut(&mut Option<KeyFilter>)) {
        for counted in &self.shards {
            visit(&mut lock(&counted.shard).filter);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeSet, VecDeque};
    use std::sync::Arc;

    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;
    use crate::storage::cache::ALWAYS;
    use crate::storage::test_engine::TestEngine;
    use crate::storage::{Caps, Engine as _, Mark, MemoryEngine, Memtable, Op, Store};

    /// The smallest cache. Its filter is full at 16,384 keys.
    const BYTES: usize = 512 << 10;

    fn engine_with(keys: u32) -> MemoryEngine {
        let engine = MemoryEngine::new();
        let keys: Vec<_> = (0..keys).map(u32::to_be_bytes).collect();
        let batch: Vec<_> = keys.iter().map(|key| Op::Put(key, b"")).collect();
        engine.write(&batch, &Mark::default()).unwrap();
        engine
    }

    fn is_excluded(cache: &Cache, n: u32, generation: u64) -> bool {
        let key = n.to_be_bytes();
        cache.get(bloom::hash(&key), &key, generation, &mut |_| {}) == Some(false)
    }

    /// Looks up 100 absent keys, lets the flusher work, and returns whether a filter is complete.
    fn pay(cache: &Cache, engine: &MemoryEngine) -> bool {
        for n in 0..100_u64 {
            assert!(!cache.exists(engine, &n.to_be_bytes()).unwrap());
        }
        cache.maintain_filter(engine).unwrap();
        matches!(lock(&cache.build).phase, Phase::Complete)
    }

    #[test]
    fn lookups_of_absent_keys_pay_for_a_filter_that_spares_later_ones() {
        let (cache, engine) = (Cache::new(BYTES).unwrap(), engine_with(5000));
        cache.maintain_filter(&engine).unwrap();
        assert_eq!(cache.counts().bytes, 0);

        assert!(!pay(&cache, &engine));
        assert!(!(0..6000).any(|n| is_excluded(&cache, n, ALWAYS)));
        let generation = cache.begin();
        assert!((0..5).any(|_| pay(&cache, &engine)));
        assert!(!(0..5000).any(|n| is_excluded(&cache, n, ALWAYS)));
        let excluded = |generation| {
            (5000..6000)
                .filter(|n| is_excluded(&cache, *n, generation))
                .count()
        };
        assert!(excluded(generation) > 950);
        assert_eq!(excluded(generation - 1), 0);

        cache.clear();
        assert_eq!(excluded(ALWAYS), 0);
    }

    #[test]
    fn a_scan_that_overflows_the_filter_is_not_repeated_at_once() {
        let (cache, engine) = (Cache::new(BYTES).unwrap(), engine_with(30_000));
        assert!(!(0..20).any(|_| pay(&cache, &engine)));
        for _ in 0..50 {
            pay(&cache, &engine);
            assert_eq!(cache.counts().bytes, 0);
        }
    }

    #[test]
    fn old_and_new_views_find_their_keys_while_filters_fill_up_and_are_rebuilt() {
        for caps in [Caps::DURABLE.with(Caps::VIEW), Caps::DURABLE] {
            let engine = TestEngine::new(caps, |memory, batch, mark| memory.write(batch, mark));
            let store = Store::new(Arc::new(engine)).with_cache(BYTES);
            let mut random = StdRng::seed_from_u64(1);
            let (mut keys, mut views) = (BTreeSet::<[u8; 4]>::new(), VecDeque::new());
            for index in 1..=120 {
                let (mut changes, latest) = (Memtable::new(), store.latest());
                for _ in 0..300 {
                    let key: [u8; 4] = random.random();
                    assert_eq!(latest.get(&key, &mut |_| {}).unwrap(), !keys.insert(key));
                    // An empty value stays out of the cache, so only the filter knows the key.
                    changes.apply(Op::Put(&key, b""));
                }
                drop(latest);
                while keys.len() > 1000 {
                    let key = *keys
                        .range(random.random::<[u8; 4]>()..)
                        .chain(&keys)
                        .next()
                        .unwrap();
                    keys.remove(&key);
                    changes.apply(Op::Delete(&key));
                }
                let data = Vec::new();
                store.apply(changes, Mark { index, data }).unwrap();
                views.push_back((store.read_at_length().unwrap(), keys.clone()));
                store.store_all().unwrap();
                if views.len() > 3 {
                    let (view, keys) = views.pop_front().unwrap();
                    assert!(keys.iter().all(|key| view.get(key, &mut |_| {}).unwrap()));
                }
                let latest = store.latest();
                assert!(keys.iter().all(|key| latest.get(key, &mut |_| {}).unwrap()));
            }
            assert!(store.cache_counts().hits > 30_000, "the filter was used");
        }
    }
}
