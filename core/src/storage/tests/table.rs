//! Tests of the write-back table's memory use and of the engine calls that it saves.

use std::sync::Mutex;

use super::*;

const VALUE: [u8; 100] = [7; 100];

fn key_of(n: u32) -> Vec<u8> {
    [&[0], &n.to_be_bytes()[..]].concat()
}

/// A store over an engine that records its batch sizes.
struct Bench {
    store: Store,
    engine: Arc<TestEngine>,
    batches: Arc<Mutex<Vec<usize>>>,
}

impl Bench {
    fn new(caps: Caps, total: usize) -> Self {
        let batches = Arc::new(Mutex::new(Vec::new()));
        let seen = batches.clone();
        let engine = Arc::new(TestEngine::new(caps, move |memory, batch, mark| {
            seen.lock().unwrap().push(batch.len());
            memory.write(batch, mark)
        }));
        let bench = Bench {
            store: Store::new(engine.clone()),
            engine,
            batches,
        };
        bench.set_budget(total);
        bench
    }

    fn with_views(total: usize) -> Self {
        Self::new(Caps::DURABLE.with(Caps::VIEW), total)
    }

    fn set_budget(&self, total: usize) {
        self.store.set_budget(Budget {
            total,
            cache: usize::MAX,
            unflushed: total / 2,
        });
    }

    /// Puts or deletes counted keys in batches of 100.
    fn write(&self, keys: std::ops::Range<u32>, value: Option<&[u8]>) {
        for first in keys.clone().step_by(100) {
            let (mut layer, _) = counted_layer(0, &[]);
            for key in (first..keys.end.min(first + 100)).map(key_of) {
                layer.apply(value.map_or(Op::Delete(&key), |value| Op::Put(&key, value)));
            }
            let index = self.store.newest() + 1;
            self.store.apply(layer, mark(index)).unwrap();
            self.store.tidy();
        }
    }

    /// The engine reads that `f` causes.
    fn engine_reads(&self, f: impl FnOnce()) -> usize {
        let before = self.engine.gets.load(Ordering::Relaxed);
        f();
        self.engine.gets.load(Ordering::Relaxed) - before
    }

    /// Counts the keys that exist, as the apply thread sees them.
    fn read(&self, keys: std::ops::Range<u32>) -> usize {
        keys.filter_map(|n| value(&self.store.latest(), &key_of(n)))
            .count()
    }
}

#[test]
fn overwritten_versions_stay_only_for_their_readers() {
    let bench = Bench::with_views(64 << 20);
    bench.write(0..1000, Some(b"first"));
    let (unflushed, long) = (bench.store.waiting(), bench.store.read().unwrap());
    let mut retained = Vec::new();
    for _ in 0..20 {
        let short = bench.store.read().unwrap();
        bench.write(0..1000, Some(b"later"));
        drop(short);
        bench.store.tend().unwrap();
        retained.push(bench.store.retained_bytes());
    }
    assert_eq!(bench.store.waiting(), unflushed);
    retained.dedup();
    assert_eq!(retained, [1000 * 32]);
    bench.store.store_all().unwrap();
    assert_eq!(*bench.batches.lock().unwrap(), [1001]);
    assert_eq!(value(&long, &key_of(999)).unwrap(), b"first");
    drop(long);
    bench.store.tend().unwrap();
    assert_eq!(bench.store.retained_bytes(), 0);
}

#[test]
fn a_value_is_overwritten_in_place_only_if_nothing_reads_it() {
    let bench = Bench::with_views(64 << 20);
    let address_after = |new: &[u8]| {
        bench.write(0..1, Some(new));
        let mut address = 0;
        let mut note = |value: &[u8]| address = value.as_ptr().addr();
        assert!(bench.store.latest().get(&key_of(0), &mut note).unwrap());
        assert_eq!(value(&bench.store.latest(), &key_of(0)).unwrap(), new);
        address
    };
    let first = address_after(b"1");
    assert_eq!(address_after(b"2"), first);

    let reader = bench.store.read().unwrap();
    let second = address_after(b"3");
    assert_ne!(second, first);
    assert_eq!(address_after(b"4"), second);
    assert_eq!(value(&reader, &key_of(0)).unwrap(), b"2");

    // A reader of an earlier batch needs the version too.
    let reader = bench.store.read().unwrap();
    bench.write(1..2, Some(b"other"));
    assert_ne!(address_after(b"5"), second);
    assert_eq!(value(&reader, &key_of(0)).unwrap(), b"4");
}

#[test]
fn a_shared_value_is_the_newest_and_outlives_a_write() {
    let bench = Bench::with_views(64 << 20);
    bench.write(0..3, Some(b"old"));
    bench.store.store_all().unwrap();
    bench.write(1..2, None);
    let mut layers = [Memtable::new()];
    layers[0].apply(Op::Put(&key_of(2), b"new"));
    let latest = bench.store.latest();
    let [kept, deleted, replaced] =
        [0, 1, 2].map(|n| Stack::new(&latest, &layers).share(&key_of(n)));
    assert!(deleted.is_none() && replaced.is_none());
    drop(latest);
    bench.write(0..1, Some(b"new"));
    assert_eq!(kept.as_deref(), Some(&b"old"[..]));
    let newest = bench.store.read().unwrap().share(&key_of(0));
    assert_eq!(newest.as_deref(), Some(&b"new"[..]));
}

#[test]
fn counting_a_full_table_reads_no_engine_key() {
    for caps in [Caps::DURABLE.with(Caps::VIEW), Caps::DURABLE] {
        let bench = Bench::new(caps, 64 << 20);
        bench.write(0..3000, Some(&VALUE));
        bench.store.store_all().unwrap();
        bench.write(2000..5000, Some(&VALUE));
        bench.write(0..500, None);
        let (_, tally) = counted_layer(0, &[]);
        let count = || assert_eq!(bench.store.latest().count(&tally).unwrap(), 4500);
        assert_eq!(bench.engine_reads(count), 0);
    }
}

#[test]
fn keys_created_and_deleted_between_flushes_never_reach_the_engine() {
    let bench = Bench::with_views(64 << 20);
    bench.write(0..1000, Some(&VALUE));
    let between = bench.store.read().unwrap();
    bench.write(0..1000, None);
    bench.store.store_all().unwrap();
    // The key count.
    assert_eq!(*bench.batches.lock().unwrap(), [1]);
    assert_eq!(entries(&between).len(), 1001);
}

#[test]
fn the_table_keeps_to_its_budget_and_keeps_hot_keys() {
    const BUDGET: usize = 1 << 20;
    let bench = Bench::with_views(BUDGET);
    let mut hot_misses = 0;
    for first in (0..40_000).step_by(1000) {
        bench.write(first..first + 1000, Some(&VALUE));
        assert!(bench.store.counters().memory < BUDGET + BUDGET / 8);
        bench.store.store_all().unwrap();
        hot_misses += bench.engine_reads(|| assert_eq!(bench.read(0..100), 100));
    }
    assert!(hot_misses < 400, "{hot_misses} of 4,000");
    assert_eq!(bench.read(0..40_000), 40_000);
    bench.store.tend().unwrap();
    assert!((BUDGET / 2..=BUDGET).contains(&bench.store.counters().memory));

    bench.set_budget(BUDGET / 4);
    bench.store.tend().unwrap();
    assert!(bench.store.counters().memory <= BUDGET / 4);
    bench.set_budget(64 * BUDGET);
    assert_eq!(bench.read(0..40_000), 40_000);
    assert_eq!(bench.engine_reads(|| _ = bench.read(0..40_000)), 0);
}

#[test]
fn a_full_cache_admits_newly_read_keys() {
    let bench = Bench::with_views(1 << 20);
    for first in (0..20_000).step_by(1000) {
        bench.write(first..first + 1000, Some(&VALUE));
        bench.store.store_all().unwrap();
    }
    let misses = || bench.engine_reads(|| _ = bench.read(0..1000));
    let rounds: Vec<_> = (0..40).map(|_| misses()).collect();
    assert!(rounds[0] > 500 && rounds[39] < 50, "{rounds:?}");
}

#[test]
fn the_key_filter_grows_and_spares_the_lookups_of_new_keys() {
    let bench = Bench::with_views(64 << 20);
    let mut reads = 0;
    for first in (0..60_000).step_by(2000) {
        reads += bench.engine_reads(|| bench.write(first..first + 2000, Some(&VALUE)));
        bench.store.store_all().unwrap();
    }
    assert!(reads < 6000, "{reads} of 60,000");
    // With no budget left for the cache, lookups depend on the filter alone.
    let filtered = bench.store.counters().memory - bench.store.cache_counts().bytes;
    bench.set_budget(filtered);
    bench.store.tend().unwrap();
    assert_eq!(bench.read(0..70_000), 60_000);
}

#[test]
fn swept_keys_leave_the_cache() {
    let bench = Bench::with_views(64 << 20);
    bench.write(0..1000, Some(&VALUE));
    bench.store.store_all().unwrap();
    assert!(bench.store.cache_counts().bytes > 100_000);
    let (from, to) = (key_of(0), key_of(1000));
    let sweep = [Op::DeleteRange(&from, &to)];
    assert!(bench.store.store_unseen(&sweep).unwrap());
    assert!(bench.store.cache_counts().bytes < 100);
}

/// Readers fill the cache concurrently with flushes and eviction.
#[test]
fn concurrent_readers_see_one_state_under_a_small_budget() {
    const KEYS: u32 = 100;
    const ROUNDS: u64 = 400;
    for caps in [Caps::DURABLE.with(Caps::VIEW), Caps::DURABLE] {
        let bench = Bench::new(caps, 0);
        bench.store.set_budget(Budget::for_cache(12 << 10));
        let (store, done) = (&bench.store, &AtomicBool::new(false));
        // Round n writes a third of the keys, and deletes a seventh of those.
        let written = |n: u32, round: u64| (u64::from(n) + round).is_multiple_of(3);
        let value_at = |n: u32, round: u64| {
            let last = (1..=round).rev().take(3).find(|round| written(n, *round))?;
            (!(u64::from(n) + last).is_multiple_of(7)).then(|| last.to_be_bytes().to_vec())
        };
        std::thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(move || {
                    while !done.load(Ordering::Relaxed) {
                        let view = store.read().unwrap();
                        let round = view.mark().index;
                        let mut all = Vec::new();
                        for n in 0..KEYS {
                            assert_eq!(value(&view, &key_of(n)), value_at(n, round));
                            all.extend(value_at(n, round).map(|value| (key_of(n), value)));
                        }
                        assert_eq!(entries(&view), all);
                    }
                });
            }
            scope.spawn(move || {
                while !done.load(Ordering::Relaxed) {
                    store.store_all().unwrap();
                    std::thread::yield_now();
                }
            });
            for round in 1..=ROUNDS {
                let mut layer = Memtable::new();
                for n in (0..KEYS).filter(|n| written(*n, round)) {
                    layer.set(&key_of(n), value_at(n, round).map(Into::into));
                }
                store.apply(layer, mark(round)).unwrap();
                std::thread::yield_now();
            }
            done.store(true, Ordering::Relaxed);
        });
    }
}

#[test]
fn a_hit_calls_no_engine_and_a_refused_miss_is_not_counted() {
    for caps in [Caps::DURABLE.with(Caps::VIEW), Caps::DURABLE, Caps::VIEW] {
        let bench = Bench::new(caps, 1 << 20);
        bench.write(0..10, Some(&VALUE));
        bench.store.store_all().unwrap();
        assert_eq!(bench.read(9..11), 1);
        let no_view = || panic!("a view was opened");
        assert!(bench.engine.viewed.set(Box::new(no_view)).is_ok());
        let misses = bench.store.cache_counts().misses;
        let reads = bench.engine_reads(|| {
            let view = bench.store.read_lazily().unwrap();
            let exists = |n| crate::allowance::from_table(|| view.get(&key_of(n), &mut |_| {}));
            assert!(matches!(exists(9), Ok(Ok(true))));
            assert!(matches!(exists(10), Ok(Ok(false))));
            assert!(!matches!(exists(11), Ok(Ok(true) | Err(_))));
        });
        assert_eq!((reads, bench.store.cache_counts().misses), (0, misses));
    }
}

#[test]
fn short_generations_are_joined_once_writes_may_be_longer() {
    let bench = Bench::with_views(64 << 20);
    bench.store.limit_writes(1);
    bench.write(0..1000, Some(&VALUE));
    assert_eq!(bench.store.counters().queued_writes, 9);
    bench.store.store_some(u64::MAX).unwrap();
    bench.store.limit_writes(usize::MAX);
    bench.store.store_all().unwrap();
    // Each write also has the key count.
    assert_eq!(*bench.batches.lock().unwrap(), [101, 801, 101]);
}
