//! Model tests of memtables and the store, with and without engine views, and the memory engine's
//! simulated crash.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use proptest::prelude::*;

use super::fixtures::{ALL, Meter, Metered, collect, entries, mark};
use super::test_engine::TestEngine;
use super::*;

mod long_reads;
mod table;

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

/// A change that owns its bytes.
#[derive(Debug, Clone)]
enum Change {
    Put(Vec<u8>, Vec<u8>),
    Delete(Vec<u8>),
    DeleteRange(Vec<u8>, Vec<u8>),
}

impl Change {
    fn op(&self) -> Op<'_> {
        match self {
            Change::Put(key, value) => Op::Put(key, value),
            Change::Delete(key) => Op::Delete(key),
            Change::DeleteRange(from, to) => Op::DeleteRange(from, to),
        }
    }

    fn apply(&self, model: &mut Model) {
        match self {
            Change::Put(key, value) => {
                model.insert(key.clone(), value.clone());
            }
            Change::Delete(key) => {
                model.remove(key);
            }
            Change::DeleteRange(from, to) => {
                model.retain(|key, _| key < from || key >= to);
            }
        }
    }
}

/// Short keys over a small alphabet, so that changes often collide and ranges cover many keys.
fn key() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(0_u8..7, 0..3)
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        6 => (key(), any::<u8>()).prop_map(|(key, value)| Change::Put(key, vec![value])),
        3 => key().prop_map(Change::Delete),
        2 => (key(), key()).prop_map(|(from, to)| Change::DeleteRange(from, to)),
    ]
}

fn value(read: &dyn Read, key: &[u8]) -> Option<Vec<u8>> {
    let mut value = None;
    let found = read
        .get(key, &mut |bytes| value = Some(bytes.to_vec()))
        .unwrap();
    assert_eq!(found, value.is_some());
    value
}

fn expected(model: &Model, range: Range<'_>, max: usize) -> Vec<(Vec<u8>, Vec<u8>)> {
    let within = |key: &[u8]| key >= range.from && range.to.is_none_or(|to| key < to);
    let mut entries: Vec<_> = model
        .iter()
        .filter(|(key, _)| within(key))
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect();
    if range.reverse {
        entries.reverse();
    }
    entries.truncate(max);
    entries
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..Default::default() })]

    /// Reads through a stack of memtables match a map with all changes applied in order.
    #[test]
    fn stacked_memtables_match_the_model(
        base in prop::collection::vec(change(), 0..120),
        layers in prop::collection::vec(prop::collection::vec(change(), 0..30), 0..4),
        ranges in prop::collection::vec((key(), prop::option::of(key()), any::<bool>(), 1_usize..70), 8),
    ) {
        let mut model = Model::new();
        let engine = MemoryEngine::new();
        for change in &base {
            engine.write(&[change.op()], &mark(1)).unwrap();
            change.apply(&mut model);
        }
        let stored: Vec<Memtable> = layers.iter().map(|changes| {
            let mut layer = Memtable::new();
            for change in changes {
                layer.apply(change.op());
                change.apply(&mut model);
            }
            let bytes: usize = layer.points().map(|(key, value)| {
                key.len() + value.map_or(0, |value| value.len())
            }).sum();
            assert_eq!(layer.bytes(), bytes);
            layer
        }).collect();
        let stack = Stack::new(&engine, &stored);
        for first in 0..7 {
            for second in 0..7 {
                let key = [first, second];
                prop_assert_eq!(value(&stack, &key), model.get(&key[..]).cloned());
                prop_assert_eq!(value(&stack, &key[..1]), model.get(&key[..1]).cloned());
            }
        }
        for (from, to, reverse, max) in &ranges {
            let range = Range { from, to: to.as_deref(), reverse: *reverse };
            prop_assert_eq!(collect(&stack, range, *max), expected(&model, range, *max));
        }
        // Writing a memtable's batch to an engine equals overlaying the memtable.
        for layer in &stored {
            engine.write(&layer.ops(), &mark(2)).unwrap();
        }
        prop_assert_eq!(entries(&engine), expected(&model, ALL, usize::MAX));
    }

    /// A stack of memtables equals their merge, and the merge's batch.
    #[test]
    fn merged_memtables_and_their_batch_match_the_model(
        layers in prop::collection::vec(prop::collection::vec(change(), 0..20), 0..6),
        ranges_too in any::<bool>(),
    ) {
        let (mut model, mut stored) = (Model::new(), Vec::new());
        for changes in &layers {
            let mut layer = Memtable::new();
            for change in changes {
                if ranges_too || !matches!(change, Change::DeleteRange(..)) {
                    layer.apply(change.op());
                    change.apply(&mut model);
                }
            }
            stored.push(layer);
        }
        let joined = [Memtable::joined(&stored)];
        let nothing = MemoryEngine::new();
        let all = expected(&model, ALL, usize::MAX);
        prop_assert_eq!(entries(&Stack::new(&nothing, &joined)), all.clone());
        let bytes: usize = joined[0].points().map(|(key, value)| {
            key.len() + value.map_or(0, |value| value.len())
        }).sum();
        prop_assert_eq!(joined[0].bytes(), bytes);
        let engine = MemoryEngine::new();
        joined[0].write_to(&engine, &mark(1)).unwrap();
        prop_assert_eq!(entries(&engine), all);
    }

    /// Scans see each change and each undoing at once, although keys are sorted late.
    #[test]
    fn changes_are_undone_between_scans(
        changes in prop::collection::vec(change(), 0..40),
        steps in prop::collection::vec((0..6, key(), key(), any::<bool>()), 1..80),
    ) {
        let (mut layers, mut model) = ([Memtable::new()], Model::new());
        for change in &changes {
            layers[0].apply(change.op());
            change.apply(&mut model);
        }
        let (before, nothing, mut log) = (layers[0].clone(), MemoryEngine::new(), Vec::new());
        let undo = |layer: &mut Memtable, model: &mut Model, (undo, old): (Vec<Undo>, Model)| {
            undo.into_iter().rev().for_each(|undo| layer.undo(undo));
            *model = old;
        };
        for (step, key, other, scans) in steps {
            let ([layer], old) = (&mut layers, model.clone());
            match step {
                0 | 1 => {
                    log.push((vec![layer.set(&key, Some(other.clone().into()))], old));
                    model.insert(key, other);
                }
                2 => {
                    log.push((vec![layer.set(&key, None)], old));
                    model.remove(&key);
                }
                3 if key < other => {
                    log.push((layer.take_points(&key, &other), old));
                    model.retain(|kept, _| !(&key..&other).contains(&kept));
                }
                _ => log.pop().into_iter().for_each(|last| undo(layer, &mut model, last)),
            }
            if scans {
                let found = entries(&Stack::new(&nothing, &layers));
                prop_assert_eq!(found, expected(&model, ALL, usize::MAX));
            }
        }
        let [mut layer] = layers;
        log.into_iter().rev().for_each(|last| undo(&mut layer, &mut model, last));
        prop_assert_eq!(layer.ops(), before.ops());
        prop_assert_eq!((layer.len(), layer.bytes()), (before.len(), before.bytes()));
    }
}

/// A scan visits few of the base entries that a range tombstone covers.
#[test]
fn scan_seeks_past_a_removed_range() {
    let (engine, meter) = (MemoryEngine::new(), Meter::default());
    for number in 0..10_000_u32 {
        let key = number.to_be_bytes();
        engine.write(&[Op::Put(&key, b"")], &mark(1)).unwrap();
    }
    let mut layer = Memtable::new();
    layer.apply(Op::DeleteRange(
        &10_u32.to_be_bytes(),
        &9_990_u32.to_be_bytes(),
    ));
    let layers = [layer];
    let base = Metered(&engine, &meter);
    let stack = Stack::new(&base, &layers);
    for reverse in [false, true] {
        assert_eq!(
            collect(&stack, Range { reverse, ..ALL }, usize::MAX).len(),
            20
        );
        let visited = meter.scanned_entries.take();
        assert!(visited < 50, "{visited} entries were visited");
    }
}

#[test]
fn crash_reverts_to_the_last_sync() {
    let engine = MemoryEngine::new();
    engine
        .write(&[Op::Put(b"a", b"1"), Op::Put(b"b", b"1")], &mark(1))
        .unwrap();
    assert_eq!(engine.sync().unwrap(), mark(1));
    engine
        .write(
            &[Op::Put(b"a", b"2"), Op::DeleteRange(b"b", b"c")],
            &mark(2),
        )
        .unwrap();
    engine.write(&[Op::Put(b"c", b"2")], &mark(3)).unwrap();
    assert_eq!(engine.mark().unwrap(), mark(3));
    engine.crash();
    assert_eq!(engine.mark().unwrap(), mark(1));
    assert_eq!(
        entries(&engine),
        [(b"a".into(), b"1".into()), (b"b".into(), b"1".into())]
    );
}

#[test]
fn volatile_engine_is_empty_after_a_crash() {
    let engine = MemoryEngine::with_caps(Caps::VIEW);
    engine.write(&[Op::Put(b"a", b"1")], &mark(1)).unwrap();
    assert_eq!(engine.sync().unwrap(), Mark::default());
    engine.crash();
    assert!(engine.is_empty());
    assert_eq!(engine.mark().unwrap(), Mark::default());
}

#[test]
fn view_is_isolated_from_later_writes() {
    let store = Store::new(Arc::new(MemoryEngine::new()));
    assert!(!store.views_block_stores());
    write(&store, &[Op::Put(b"a", b"1")], 1);
    let view = store.read().unwrap();
    write(&store, &[Op::Put(b"a", b"2")], 2);
    assert_eq!(value(&view, b"a"), Some(b"1".to_vec()));
    assert_eq!(view.mark(), &mark(1));
    assert_eq!(value(&store.read().unwrap(), b"a"), Some(b"2".to_vec()));
}

fn let_others_go_on() {
    for _ in 0..10 {
        std::thread::yield_now();
    }
}

/// A non-atomic write, which concurrent readers can see half done. Only for engines without views.
fn in_halves(memory: &MemoryEngine, batch: &[Op<'_>], mark: &Mark) -> Result<()> {
    let before = memory.mark()?;
    for op in batch {
        memory.write(&[*op], &before)?;
        let_others_go_on();
    }
    memory.write(&[], mark)
}

/// An atomic write that yields to other threads before and after.
fn at_leisure(memory: &MemoryEngine, batch: &[Op<'_>], mark: &Mark) -> Result<()> {
    let_others_go_on();
    memory.write(batch, mark)?;
    let_others_go_on();
    Ok(())
}

fn layer(changes: &[Op<'_>]) -> Memtable {
    let mut layer = Memtable::new();
    for change in changes {
        layer.apply(*change);
    }
    layer
}

fn apply(store: &Store, changes: &[Op<'_>], index: u64) {
    store.apply(layer(changes), mark(index)).unwrap();
}

/// Applies and flushes.
fn write(store: &Store, changes: &[Op<'_>], index: u64) {
    store.write(layer(changes), &mark(index)).unwrap();
}

/// Enables the read cache, so that the tests cover it.
const CACHE_BYTES: usize = 1 << 20;

/// While one thread applies and another flushes, each view shows the state after one batch, and
/// successive views never go back.
fn reads_are_consistent_while_changes_are_stored(engine: TestEngine) {
    const APPLIED: u64 = 2000;
    let store = Store::new(Arc::new(engine)).with_cache(CACHE_BYTES);
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let (store, done) = (&store, &done);
        let read_all = move || {
            let mut last = 0;
            while last < APPLIED {
                let view = store.read().unwrap();
                let index = view.mark().index;
                assert!(index >= last);
                let expected = (index > 0).then(|| index.to_be_bytes().to_vec());
                assert_eq!(value(&view, b"a"), expected);
                std::thread::yield_now();
                assert_eq!(value(&view, b"b"), expected);
                // Each batch deletes the `k` range and adds one key to it, so one is visible.
                let kinds = collect(&view, between(b"k", b"l"), 9);
                assert_eq!(kinds.len(), usize::from(index > 0), "{kinds:?}");
                last = index;
            }
        };
        scope.spawn(read_all);
        scope.spawn(read_all);
        scope.spawn(move || {
            while !done.load(Ordering::Relaxed) {
                store.store_all().unwrap();
                std::thread::yield_now();
            }
            store.store_all().unwrap();
        });
        for index in 1..=APPLIED {
            let number = index.to_be_bytes();
            let kind = [b"k", &number[..]].concat();
            let latest = store.latest();
            let before = (index > 1).then(|| (index - 1).to_be_bytes().to_vec());
            assert_eq!(value(&latest, b"a"), before);
            assert_eq!(entries(&latest).len(), if index > 1 { 3 } else { 0 });
            let changes = [
                Op::Put(b"a", &number),
                Op::DeleteRange(b"k", b"l"),
                Op::Put(&kind, b""),
                Op::Put(b"b", &number),
            ];
            apply(store, &changes, index);
            store.tidy();
        }
        done.store(true, Ordering::Relaxed);
    });
    assert_eq!(store.waiting(), Amount::default());
    assert_eq!(store.engine().mark().unwrap(), mark(APPLIED));
    assert_eq!(
        value(&**store.engine(), b"b"),
        Some(APPLIED.to_be_bytes().to_vec())
    );
}

#[test]
fn reads_are_consistent_during_flushes_with_views() {
    let caps = Caps::DURABLE.with(Caps::VIEW);
    reads_are_consistent_while_changes_are_stored(TestEngine::new(caps, at_leisure));
}

#[test]
fn reads_are_consistent_during_flushes_without_views() {
    reads_are_consistent_while_changes_are_stored(TestEngine::new(Caps::DURABLE, in_halves));
}

/// One operation on the store in a model test.
#[derive(Debug, Clone)]
enum Step {
    Apply(Vec<Change>),
    Tidy,
    Tend,
    Cache(usize),
    LimitWrites(usize),
    Close(usize),
    Store,
    StoreAll,
    Unseen,
    Open,
    Look,
    Replace,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        12 => prop::collection::vec(change(), 0..9).prop_map(Step::Apply),
        2 => Just(Step::Tidy),
        3 => Just(Step::Tend),
        2 => prop::sample::select(&[0, 1 << 10, 1 << 12, CACHE_BYTES][..]).prop_map(Step::Cache),
        2 => (0_usize..100_000).prop_map(Step::LimitWrites),
        2 => (0_usize..4).prop_map(Step::Close),
        2 => Just(Step::Store),
        1 => Just(Step::StoreAll),
        1 => Just(Step::Unseen),
        3 => Just(Step::Open),
        6 => Just(Step::Look),
        1 => Just(Step::Replace),
    ]
}

struct Contents(std::vec::IntoIter<(Vec<u8>, Vec<u8>)>);

impl Feed for Contents {
    fn next(&mut self, out: &mut dyn FnMut(&[u8], &[u8])) -> Result<bool> {
        Ok(self.0.next().is_some_and(|(key, value)| {
            out(&key, &value);
            true
        }))
    }
}

fn looks_like(read: &dyn Read, model: &Model) {
    assert_eq!(entries(read), expected(model, ALL, usize::MAX));
    let reverse = Range {
        reverse: true,
        ..ALL
    };
    assert_eq!(collect(read, reverse, 5), expected(model, reverse, 5));
    for first in 0..7 {
        for key in [&[first][..], &[first, 0], &[first, 1]] {
            assert_eq!(value(read, key), model.get(key).cloned());
        }
    }
}

/// Regardless of when flushes happen, a new read sees everything applied, and an open view keeps
/// its state.
fn a_store_reads_as_if_nothing_waited(caps: Caps, at_length: bool, steps: &[Step]) {
    let memory = Arc::new(MemoryEngine::with_caps(caps));
    let store = Store::new(memory.clone()).with_cache(CACHE_BYTES);
    let (mut model, mut index) = (Model::new(), 0);
    let mut states = vec![(index, model.clone())];
    let mut views: Vec<(ReadView, Mark, Model)> = Vec::new();
    let open = |store: &Store| match at_length {
        true => store.read_at_length().unwrap(),
        false => store.read_lazily().unwrap(),
    };
    for step in steps {
        // These steps would deadlock on this thread's open views.
        let waits = match step {
            Step::Store | Step::StoreAll => !at_length,
            Step::Replace => true,
            _ => false,
        };
        if waits && !caps.contains(Caps::VIEW) {
            views.clear();
        }
        match step {
            Step::Apply(changes) => {
                index += 1;
                let mut layer = Memtable::new();
                for change in changes {
                    change.apply(&mut model);
                    layer.apply(change.op());
                }
                store.apply(layer, mark(index)).unwrap();
            }
            Step::Tidy => store.tidy(),
            Step::Tend => store.tend().unwrap(),
            Step::Cache(bytes) => store.set_budget(Budget::for_cache(*bytes)),
            Step::LimitWrites(weight) => store.limit_writes(*weight),
            Step::Close(nth) if *nth < views.len() => drop(views.remove(*nth)),
            Step::Close(_) => {}
            Step::Store => {
                let waited = store.waiting().layers > 0;
                assert_eq!(store.store_some(u64::MAX).unwrap() > 0, waited);
                let stored = memory.mark().unwrap().index;
                let (_, state) = states.iter().find(|(index, _)| *index == stored).unwrap();
                looks_like(&*memory, state);
            }
            Step::StoreAll => {
                store.store_all().unwrap();
                assert_eq!(store.waiting(), Amount::default());
                assert_eq!(store.engine().mark().unwrap().index, index);
                looks_like(&**store.engine(), &model);
            }
            Step::Unseen => drop(store.store_unseen(&[]).unwrap()),
            Step::Open => views.push((open(&store), store.mark().unwrap(), model.clone())),
            Step::Look => {
                looks_like(&store.latest(), &model);
                looks_like(&store.read().unwrap(), &model);
                for (view, mark, model) in &views {
                    assert_eq!(view.mark(), mark);
                    looks_like(view, model);
                }
            }
            Step::Replace => {
                index += 5;
                model.retain(|key, _| key.first() != Some(&3));
                model.insert(b"new".to_vec(), b"1".to_vec());
                let mut contents = Contents(Vec::from_iter(model.clone()).into_iter());
                store.replace(&mut contents, &mark(index)).unwrap();
                assert_eq!(store.waiting(), Amount::default());
            }
        }
        assert_eq!(store.mark().unwrap().index, index);
        states.push((index, model.clone()));
    }
    drop(views);
    let durable = store.sync().unwrap();
    store.set_budget(Budget::for_cache(0));
    store.tend().unwrap();
    assert_eq!((store.cache_counts().bytes, store.retained_bytes()), (0, 0));
    if caps.contains(Caps::DURABLE) {
        assert_eq!(durable.index, index);
        memory.crash();
        looks_like(&*memory, &model);
    }
}

/// A flush completes after the reader's snapshot of the table and before its engine view.
#[test]
fn read_is_consistent_when_a_flush_overtakes_its_snapshot() {
    let caps = Caps::DURABLE.with(Caps::VIEW);
    let engine = Arc::new(TestEngine::new(caps, at_leisure));
    let store = Arc::new(Store::new(engine.clone()).with_cache(CACHE_BYTES));
    let set = |store: &Store, keys: &[&[u8]], value: &[u8], index| {
        let changes: Vec<Op<'_>> = keys.iter().map(|key| Op::Put(key, value)).collect();
        apply(store, &changes, index);
    };
    set(&store, &[b"a", b"b"], b"1", 1);
    store.store_all().unwrap();
    let view = store.read().unwrap();
    for key in [b"a", b"b"] {
        assert_eq!(value(&view, key).as_deref(), Some(&b"1"[..]));
    }
    set(&store, &[b"a"], b"2", 2);
    let (writer, overtaken) = (Arc::downgrade(&store), AtomicBool::new(false));
    let overtake = move || {
        if !overtaken.swap(true, Ordering::Relaxed) {
            let store = writer.upgrade().unwrap();
            set(&store, &[b"a", b"b"], b"3", 3);
            store.store_all().unwrap();
        }
    };
    assert!(engine.viewed.set(Box::new(overtake)).is_ok());
    let view = store.read().unwrap();
    assert_eq!(store.engine().mark().unwrap(), mark(3));
    assert_eq!(view.mark(), &mark(2));
    assert_eq!(value(&view, b"a").as_deref(), Some(&b"2"[..]));
    assert_eq!(value(&view, b"b").as_deref(), Some(&b"1"[..]));
}

/// A read that starts after the engine's `replace` but before the table is reset sees only the old
/// contents, also where it misses the table.
#[test]
fn a_read_never_mixes_replaced_and_new_contents() {
    let caps = Caps::DURABLE.with(Caps::VIEW);
    let engine = Arc::new(TestEngine::new(caps, at_leisure));
    let store = Arc::new(Store::new(engine.clone()).with_cache(CACHE_BYTES));
    for key in [&b"a"[..], b"b"] {
        write(&store, &[Op::Put(key, b"old")], 1);
    }
    let before = store.read().unwrap();
    assert_eq!(value(&before, b"a").as_deref(), Some(&b"old"[..]));
    let (readers, looked) = (Arc::downgrade(&store), Arc::new(AtomicBool::new(false)));
    let own = looked.clone();
    let look = move || {
        let view = readers.upgrade().unwrap().read().unwrap();
        assert_eq!(view.mark(), &mark(1));
        let old = ["a", "b"].map(|key| (key.into(), b"old".to_vec()));
        assert_eq!(entries(&view), old);
        assert_eq!(value(&view, b"a").as_deref(), Some(&b"old"[..]));
        own.store(true, Ordering::Relaxed);
    };
    assert!(engine.replaced.set(Box::new(look)).is_ok());
    let contents = ["a", "b"].map(|key| (key.into(), b"new".to_vec()));
    let mut contents = Contents(Vec::from(contents).into_iter());
    store.replace(&mut contents, &mark(7)).unwrap();
    assert!(looked.load(Ordering::Relaxed));
    for key in [b"a", b"b"] {
        assert_eq!(value(&before, key).as_deref(), Some(&b"old"[..]));
        let after = value(&store.read().unwrap(), key);
        assert_eq!(after.as_deref(), Some(&b"new"[..]));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..Default::default() })]

    #[test]
    fn store_with_views_matches_the_model(steps in prop::collection::vec(step(), 1..80)) {
        a_store_reads_as_if_nothing_waited(Caps::DURABLE.with(Caps::VIEW), false, &steps);
    }

    #[test]
    fn store_without_views_matches_the_model(steps in prop::collection::vec(step(), 1..80)) {
        a_store_reads_as_if_nothing_waited(Caps::DURABLE, false, &steps);
    }

    #[test]
    fn long_reads_without_views_match_the_model(steps in prop::collection::vec(step(), 1..80)) {
        a_store_reads_as_if_nothing_waited(Caps::DURABLE, true, &steps);
    }

    #[test]
    fn volatile_store_matches_the_model(steps in prop::collection::vec(step(), 1..80)) {
        a_store_reads_as_if_nothing_waited(Caps::VIEW, false, &steps);
    }
}

/// Log index 0 equals the index of an empty engine's mark. The entry must not count as flushed.
#[test]
fn unflushed_entry_at_index_zero_is_visible() {
    let store = Store::new(Arc::new(MemoryEngine::new()));
    apply(&store, &[Op::Put(b"a", b"1")], 0);
    let view = store.read().unwrap();
    assert_eq!(view.mark(), &mark(0));
    assert_eq!(value(&view, b"a"), Some(b"1".to_vec()));
}

/// However many memtables are applied, a scan merges few runs, and the engine gets one batch.
#[test]
fn many_small_batches_make_few_runs() {
    let batches = Arc::new(AtomicUsize::new(0));
    let count = batches.clone();
    let engine = TestEngine::new(Caps::VIEW, move |memory, batch, mark| {
        count.fetch_add(1, Ordering::Relaxed);
        memory.write(batch, mark)
    });
    let store = Store::new(Arc::new(engine));
    let mut most = 0;
    for index in 1..=10_000_u64 {
        apply(&store, &[Op::Put(&index.to_be_bytes(), b"1")], index);
        store.tidy();
        most = most.max(store.waiting().layers);
    }
    assert_eq!(store.waiting().changes, 10_000);
    assert!(store.waiting().bytes > 10_000 * 9);
    store.store_all().unwrap();
    assert_eq!(batches.load(Ordering::Relaxed), 1);
    assert_eq!(entries(&**store.engine()).len(), 10_000);
    assert!(most < 40, "{most}");
}

/// A large backlog is flushed in bounded batches, each with its own mark, so a crash between two
/// leaves the state at one log index.
#[test]
fn flush_batches_are_bounded() {
    let store = Store::new(Arc::new(MemoryEngine::new()));
    let large = vec![0; 12 << 20];
    for index in 1..=7_u64 {
        apply(&store, &[Op::Put(&index.to_be_bytes(), &large)], index);
    }
    let mut stored = Vec::new();
    while store.store_some(u64::MAX).unwrap() > 0 {
        let mark = store.engine().mark().unwrap();
        assert_eq!(entries(&**store.engine()).len() as u64, mark.index);
        stored.push(mark.index);
    }
    assert_eq!(stored, [5, 7]);
}

/// A view that was opened in one thread may be closed in another, which unblocks the writer.
#[test]
fn the_flusher_continues_when_the_last_view_closes() {
    let store = Store::new(Arc::new(MemoryEngine::with_caps(Caps::DURABLE)));
    let (first, second) = (store.read().unwrap(), store.read().unwrap());
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| store.write(layer(&[Op::Put(b"a", b"1")]), &mark(1)));
        scope.spawn(move || drop(first));
        assert_eq!(value(&second, b"a"), None);
        drop(second);
        writer.join().unwrap().unwrap();
    });
    assert_eq!(store.mark().unwrap(), mark(1));
}

#[test]
fn replacement_out_of_order_is_refused() {
    let feed =
        |keys: [&str; 2]| Contents(Vec::from(keys.map(|key| (key.into(), "v".into()))).into_iter());
    let store = Store::new(Arc::new(MemoryEngine::new()));
    write(&store, &[Op::Put(b"old", b"1")], 1);
    let error = store.replace(&mut feed(["b", "a"]), &mark(2));
    assert!(error.is_err());
    assert_eq!(store.mark().unwrap(), mark(1));
    store.replace(&mut feed(["a", "b"]), &mark(2)).unwrap();
    assert_eq!(store.mark().unwrap(), mark(2));
    assert_eq!(value(&store.read().unwrap(), b"old"), None);
    assert_eq!(value(&store.read().unwrap(), b"b"), Some(b"v".to_vec()));
}

/// A memtable of puts and deletes under `prefix`, with key counting enabled for that prefix.
fn counted_layer(prefix: u8, changes: &[(u8, bool)]) -> (Memtable, KeyCount) {
    let tally = KeyCount {
        prefix: vec![prefix].into(),
        number: vec![b'~', prefix].into(),
    };
    let mut layer = Memtable::new();
    for (key, there) in changes {
        let key = [prefix, *key];
        layer.apply(match there {
            true => Op::Put(&key, b"1"),
            false => Op::Delete(&key),
        });
    }
    layer.count(tally.clone());
    (layer, tally)
}

proptest! {
    /// The key count matches the state that is read, however much of it has been flushed.
    #[test]
    fn key_count_is_independent_of_flushes(
        steps in prop::collection::vec(
            (prop::collection::vec((0_u8..12, any::<bool>()), 1..6), 0_u8..6), 1..40
        ),
        flushed_at in 0_usize..40,
        views in any::<bool>(),
    ) {
        let caps = if views { Caps::VIEW } else { Caps::DURABLE };
        let store = Store::new(Arc::new(MemoryEngine::with_caps(caps)));
        let (mut there, mut earlier) = (BTreeSet::new(), Vec::new());
        for (n, (changes, then)) in steps.iter().enumerate() {
            if n == flushed_at {
                there.clear();
            }
            let (layer, tally) = counted_layer(u8::from(n >= flushed_at), changes);
            for (key, is_there) in changes {
                match is_there {
                    true => there.insert(*key),
                    false => there.remove(key),
                };
            }
            store.apply(layer, mark(n as u64 + 1)).unwrap();
            match then {
                0 => store.store_all().unwrap(),
                1 => drop(store.store_some(store.newest() / 2).unwrap()),
                2 => store.tidy(),
                // Skip the read, so that some states are never counted.
                3 => continue,
                _ => {}
            }
            let number = there.len() as i64;
            prop_assert_eq!(store.latest().count(&tally).unwrap(), number);
            let read = store.read().unwrap();
            prop_assert_eq!(read.count(&tally).unwrap(), number);
            if views {
                earlier.push((read, tally, number));
            }
        }
        store.store_all().unwrap();
        for (read, tally, number) in &earlier {
            prop_assert_eq!(read.count(tally).unwrap(), *number);
        }
        let (_, tally) = counted_layer(u8::from(steps.len() > flushed_at), &[]);
        prop_assert_eq!(store.engine().count(&tally).unwrap(), there.len() as i64);
    }
}
