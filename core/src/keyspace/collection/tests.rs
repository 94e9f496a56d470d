//! Model tests of the trees, and the life cycle of their pages.

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::keyspace::tests::restored;
use crate::keyspace::types::hash::Hash;
use crate::keyspace::{Db, Expire, Limits, Sweeper, Txn, encoding, snapshot};
use crate::storage::fixtures::{collect, mark};
use crate::storage::{Engine, Mark, MemoryEngine, Store, between};

struct Keyspace {
    store: Store,
    /// The log index, which is also the time.
    index: u64,
    sweeper: Sweeper,
}

impl Keyspace {
    fn new() -> Self {
        let mut keyspace = Keyspace {
            store: Store::new(Arc::new(MemoryEngine::new())),
            index: 0,
            sweeper: Sweeper::default(),
        };
        keyspace.entry(|txn| txn.create_removal_history());
        keyspace
    }

    fn entry<T>(&mut self, write: impl FnOnce(&mut Txn<'_>) -> T) -> T {
        self.index += 1;
        let base = self.store.latest();
        let mut txn = Txn::new(&base, self.index, self.index, 0, Limits::default()).unwrap();
        txn.collect_removals();
        let result = write(&mut txn);
        txn.record_removals().unwrap();
        self.store
            .apply(txn.end().memtable, mark(self.index))
            .unwrap();
        if self.index.is_multiple_of(3) {
            self.store.store_all().unwrap();
        }
        result
    }

    fn edit(&mut self, change: impl FnOnce(&mut Collection<'_>)) {
        self.entry(|txn| {
            let mut collection = txn.view().collection(b"k", Kind::List).unwrap();
            change(&mut collection);
            txn.save(b"k", collection.finish(), &[]).unwrap();
        });
    }

    fn sweep(&mut self) {
        self.store.store_all().unwrap();
        while self.sweeper.step(&self.store).unwrap() {}
    }

    /// The engine's pages, owner rows and garbage rows.
    fn paged_entries(&self) -> usize {
        self.store.store_all().unwrap();
        paged_entries(&**self.store.engine())
    }

    /// Checks that a snapshot verifies, restores to the same digest, and holds what a sweep keeps.
    fn check_snapshot(&mut self) {
        let restored = restored(&self.store.read().unwrap());
        self.sweep();
        assert_eq!(paged_entries(&restored), self.paged_entries());
        let digest =
            |engine: &dyn Engine| View::new(engine, self.index, 0).unwrap().digest().unwrap();
        assert_eq!(digest(&restored), digest(&**self.store.engine()));
    }
}

fn paged_entries(engine: &dyn Engine) -> usize {
    let range = between(&[encoding::PAGE], &[encoding::GARBAGE + 1]);
    collect(engine, range, usize::MAX).len()
}

/// Bytes that depend only on `n`. Long common prefixes force long separators and deep trees.
fn text(n: u32) -> Vec<u8> {
    let padding = match n % 64 {
        0 => 40_000,
        other => [0, 0, 7, 30, 300, 300, 1020, 1021][other as usize % 8],
    };
    [&vec![b'x'; padding][..], &n.to_be_bytes()].concat()
}

#[test]
fn a_sorted_tree_equals_a_map_and_frees_every_page() {
    let (mut keyspace, mut random) = (Keyspace::new(), StdRng::seed_from_u64(1));
    let (mut model, mut height) = (BTreeMap::new(), 0);
    for round in 0..600 {
        keyspace.edit(|tree| {
            for _ in 0..random.random_range(1..20) {
                let (key, value) = (
                    text(random.random_range(0..900)),
                    text(random.random_range(0..12)),
                );
                let key = match model.keys().next() {
                    Some(first) if random.random_ratio(1, 8) => Vec::clone(first),
                    _ => key,
                };
                assert_eq!(
                    tree.get(Tree::MAIN, &key).unwrap().map(Vec::from).as_ref(),
                    model.get(&key)
                );
                assert_eq!(
                    tree.rank(Tree::MAIN, &key).unwrap(),
                    model.range(..key.clone()).count() as u64
                );
                let (old, expected) =
                    match random.random_ratio(if round % 300 < 120 { 9 } else { 0 }, 10) {
                        true => (tree.put(Tree::MAIN, &key, &value), model.insert(key, value)),
                        false => (tree.remove(Tree::MAIN, &key), model.remove(&key)),
                    };
                assert_eq!(old.unwrap().map(Vec::from), expected);
            }
            height = height.max(tree.root(Tree::MAIN)[0]);
            if round % 20 == 0 {
                let entries = tree
                    .entries(Tree::MAIN, 0..u64::MAX, false)
                    .map(Result::unwrap);
                assert!(
                    entries
                        .map(|entry| (entry.key.to_vec(), entry.value.to_vec()))
                        .eq(model.clone())
                );
            }
        });
        if round % 100 == 0 {
            keyspace.check_snapshot();
        }
    }
    assert!((3..12).contains(&height), "{height}");
    keyspace.edit(|tree| tree.remove_range(Tree::MAIN, 0..u64::MAX).unwrap());
    assert_eq!(keyspace.paged_entries(), 0);
}

#[test]
fn bulk_removals_keep_the_other_keys_and_free_every_page() {
    let mut keyspace = Keyspace::new();
    let mut random = StdRng::seed_from_u64(5);
    for percent in [3, 30, 95] {
        let mut kept: Vec<Vec<u8>> = (0..900).map(text).collect();
        keyspace.edit(|tree| {
            for key in &kept {
                tree.put(Tree::MAIN, key, b"v").unwrap();
            }
        });
        kept.sort();
        while !kept.is_empty() {
            let run = random.random_range(0..kept.len());
            let mut removed: Vec<_> = kept.drain(run..kept.len().min(run + 30)).collect();
            removed.extend(kept.extract_if(.., |_| random.random_ratio(percent, 100)));
            removed.sort();
            keyspace.edit(|tree| {
                tree.remove_all(Tree::MAIN, &removed).unwrap();
                assert_eq!(tree.len(Tree::MAIN), kept.len() as u64);
                for (rank, key) in (0..).zip(&kept) {
                    assert_eq!(tree.rank(Tree::MAIN, key).unwrap(), rank);
                }
            });
            keyspace.check_snapshot();
        }
        assert_eq!(keyspace.paged_entries(), 0);
    }
}

#[test]
fn an_unsorted_tree_equals_a_vector() {
    let (mut keyspace, mut random) = (Keyspace::new(), StdRng::seed_from_u64(2));
    let mut model: Vec<Vec<u8>> = Vec::new();
    for round in 0..4000 {
        keyspace.edit(|tree| {
            let (len, value) = (model.len(), text(random.random()));
            let at = [0, len, random.random_range(0..=len)][random.random_range(0..3)];
            let end = len.min(at + random.random_range(0..40));
            let ranks = at as u64..end as u64;
            let read = tree
                .entries(Tree::MAIN, ranks.clone(), true)
                .map(|entry| entry.unwrap().value);
            assert!(read.eq(model[at..end].iter().rev()));
            let mut rows = tree.entries(Tree::MAIN, ranks.clone(), false);
            for expected in &model[at..end] {
                let row = rows.next_row().unwrap().unwrap();
                assert_eq!(*row.value().unwrap(), **expected);
                assert!(row.value_equals(expected).unwrap());
                assert_eq!(row.value_equals(&value).unwrap(), value == *expected);
            }
            assert!(rows.next_row().unwrap().is_none());
            if random.random_ratio(if round % 2000 < 1500 { 1 } else { 20 }, 50) {
                tree.remove_range(Tree::MAIN, ranks).unwrap();
                model.drain(at..end);
            } else if at < len && round % 23 == 0 {
                assert_eq!(tree.take(Tree::MAIN, at as u64).unwrap(), model.remove(at));
            } else if at < len && round % 5 == 0 {
                assert_eq!(
                    tree.replace(Tree::MAIN, at as u64, &value).unwrap(),
                    std::mem::replace(&mut model[at], value)
                );
            } else {
                tree.insert(Tree::MAIN, at as u64, b"", &value).unwrap();
                model.insert(at, value);
            }
            assert_eq!(tree.len(Tree::MAIN), model.len() as u64);
        });
    }
    keyspace.edit(|tree| tree.remove_range(Tree::MAIN, 0..u64::MAX).unwrap());
    assert_eq!(keyspace.paged_entries(), 0);
}

#[test]
fn pushes_at_either_end_fill_their_pages() {
    for front in [true, false] {
        let mut keyspace = Keyspace::new();
        keyspace.edit(|list| {
            (0..2000).for_each(|n| {
                list.insert(Tree::MAIN, if front { 0 } else { n }, b"", &[0; 95])
                    .unwrap()
            })
        });
        assert!((200..210).contains(&keyspace.paged_entries()));
    }
}

#[test]
fn a_sweep_resumes_within_a_collection_after_a_restart() {
    let mut keyspace = Keyspace::new();
    keyspace
        .edit(|list| (0..3500).for_each(|_| list.insert(Tree::MAIN, 0, b"", &[0; 600]).unwrap()));
    keyspace.entry(|txn| {
        txn.rename(b"k", b"other").unwrap();
        txn.set_string(b"other", b"", Expire::Clear).unwrap();
        assert!(txn.bytes() < 200);
    });
    let before = keyspace.paged_entries();
    assert!(keyspace.sweeper.step(&keyspace.store).unwrap());
    assert!((1..before).contains(&keyspace.paged_entries()));
    assert_eq!(keyspace.sweeper.backlog(), 1);
    keyspace.sweeper = Sweeper::default();
    keyspace.sweep();
    assert_eq!(
        (keyspace.paged_entries(), keyspace.sweeper.backlog()),
        (0, 0)
    );
}

#[test]
fn keys_in_several_databases_keep_their_pages_counts_and_watches() {
    let (mut keyspace, mut random) = (Keyspace::new(), StdRng::seed_from_u64(3));
    let databases = [0, 1, 15].map(|number| Db::new(number).unwrap());
    // Each key's tag, which its value holds, and the step that wrote it.
    let mut model: BTreeMap<(Db, [u8; 1]), (u32, u32)> = BTreeMap::new();
    let mut watches: Vec<((Db, [u8; 1]), u64, bool)> = Vec::new();
    for step in 0..1200_u32 {
        let [from @ (db, key), to] = [(); 2].map(|()| {
            (
                databases[random.random_range(0..3)],
                [random.random_range(0..3)],
            )
        });
        let before = model.clone();
        keyspace.entry(|txn| {
            txn.select(db);
            match random.random_range(0..12) {
                length @ 0..4 => {
                    txn.set_string(&key, &step.to_le_bytes(), Expire::Clear)
                        .unwrap();
                    txn.patch_string(&key, &[(4, &vec![1; length * 2500])])
                        .unwrap();
                    model.insert(from, (step, step));
                }
                4 => assert_eq!(txn.delete(&key).unwrap(), model.remove(&from).is_some()),
                5 | 6 if txn.copy_to(&key, to.0, &to.1).unwrap() && from != to => {
                    _ = model.insert(to, (model[&from].0, step))
                }
                7 | 8 if txn.move_to(&key, to.0, &to.1).unwrap() && from != to => {
                    let (tag, _) = model.remove(&from).unwrap();
                    model.insert(to, (tag, step));
                }
                9 => {
                    txn.flush_database().unwrap();
                    model.retain(|(of, _), _| *of != db);
                }
                10 if db != to.0 => {
                    txn.swap_databases(db, to.0).unwrap();
                    model.retain(|(of, _), _| ![db, to.0].contains(of));
                    for (old, new) in [(db, to.0), (to.0, db)] {
                        model.extend(
                            before
                                .range((old, [0])..(old, [9]))
                                .map(|((_, key), (tag, _))| ((new, *key), (*tag, step))),
                        );
                    }
                }
                _ => {
                    let savepoint = txn.savepoint();
                    txn.delete(&key).unwrap();
                    txn.flush_all().unwrap();
                    txn.rollback(savepoint);
                }
            }
        });
        keyspace.entry(|txn| {
            let view = txn.view().select(to.0).unwrap();
            let tag = model.get(&to).map(|(tag, _)| tag.to_le_bytes().to_vec());
            assert_eq!(view.substring(&to.1, |_| 0..4).unwrap(), tag);
            assert_eq!(
                view.len().unwrap(),
                model.keys().filter(|(of, _)| *of == to.0).count() as u64
            );
            for (watched, token, changed) in &mut watches {
                *changed |= before.get(watched) != model.get(watched);
                let (_, key) = *watched;
                assert_eq!(
                    view.unchanged([(key, *token)]).unwrap(),
                    !*changed,
                    "step {step}"
                );
            }
            watches.truncate(12);
            watches.insert(0, (to, view.watch(&to.1).unwrap(), false));
        });
        if step % 20 == 0 {
            keyspace.check_snapshot();
        }
    }
    keyspace.entry(|txn| txn.flush_all().unwrap());
    keyspace.sweep();
    assert_eq!(keyspace.paged_entries(), 0);
}

#[test]
fn a_chunked_string_reads_and_digests_like_a_flat_one() {
    let (mut chunked, mut flat, mut random) =
        (Keyspace::new(), Keyspace::new(), StdRng::seed_from_u64(4));
    let mut model = Vec::new();
    for step in 1..100 {
        let (at, part) = (
            random.random_range(0..step * 1500),
            vec![step as u8; random.random_range(0..2500)],
        );
        model.resize(model.len().max(at + part.len()), 0);
        model[at..][..part.len()].copy_from_slice(&part);
        let start = random.random_range(0..model.len());
        let range = start..random.random_range(start..=model.len());
        let digest = chunked.entry(|txn| {
            assert_eq!(txn.patch_string(b"k", &[(at, &part)]).unwrap(), model.len());
            assert!(txn.bytes() < 12_000);
            assert_eq!(
                txn.view()
                    .substring(b"k", |_| range.clone())
                    .unwrap()
                    .unwrap(),
                model[range]
            );
            assert_eq!(txn.view().get_string(b"k").unwrap().unwrap(), model);
            txn.view().digest().unwrap()
        });
        flat.entry(|txn| {
            txn.set_string(b"k", &model, Expire::Clear).unwrap();
            assert_eq!(txn.view().digest().unwrap(), digest);
        });
    }
}

#[test]
fn expired_fields_are_absent_while_their_removal_lags() {
    let mut keyspace = Keyspace::new();
    keyspace.entry(|txn| {
        txn.select(Db::new(3).unwrap());
        let mut hash = Hash::open(&txn.view(), b"k").unwrap();
        for n in 0..400_u64 {
            hash.set(&n.to_le_bytes(), b"value", Some(3 + n / 40))
                .unwrap();
        }
        txn.save(b"k", hash.finish().unwrap(), &[]).unwrap();
    });
    let mut bound = 0;
    for live in (0..10).rev().map(|tenths| tenths * 40) {
        keyspace.entry(|txn| {
            txn.select(Db::new(3).unwrap());
            assert_eq!(txn.view().len().unwrap(), live.min(1));
            let removed;
            (removed, bound) = txn.remove_due(bound, 15).unwrap();
            assert_eq!(removed, if live > 0 { 15 } else { 1 });
            let hash = Hash::open(&txn.view(), b"k").unwrap();
            assert_eq!(
                (hash.len().unwrap(), hash.fields(0..u64::MAX).count() as u64),
                (live, live)
            );
        });
        keyspace.check_snapshot();
    }
    assert_eq!(keyspace.paged_entries(), 0);
}

/// Short keys that are prefixes of each other or differ only in trailing zeros, on both sides of
/// the length that is compared as an integer.
#[test]
fn similar_keys_keep_their_order() {
    let (mut keyspace, mut random) = (Keyspace::new(), StdRng::seed_from_u64(5));
    let mut model = BTreeMap::new();
    keyspace.edit(|tree| {
        for _ in 0..3000 {
            let mut key = vec![0; random.random_range(0..20)];
            for byte in key.iter_mut().rev().take(random.random_range(0..5)) {
                *byte = [0, 1, 0x80, 0xff][random.random_range(0..4)];
            }
            let value = vec![0xff; [0, 1, 127, 128][random.random_range(0..4)]];
            let below = model.range(..key.clone()).count() as u64;
            assert_eq!(tree.rank(Tree::MAIN, &key).unwrap(), below);
            let old = tree.put(Tree::MAIN, &key, &value).unwrap();
            assert_eq!(old.map(Vec::from), model.insert(key, value));
        }
        let keys = tree.entries(Tree::MAIN, 0..u64::MAX, true);
        assert!(keys.map(|entry| entry.unwrap().key).eq(model.keys().rev()));
    });
}

/// One random write to one of two lists.
fn random_write(txn: &mut Txn<'_>, random: &mut StdRng) {
    let [key, other] = [[b"a", b"b"], [b"b", b"a"]][random.random_range(0..2)];
    match random.random_range(0..60) {
        0 => _ = txn.delete(key).unwrap(),
        1 | 2 => _ = txn.copy_to(key, Db::FIRST, other).unwrap(),
        choice => {
            let mut list = txn.view().collection(key, Kind::List).unwrap();
            let rank = random.random_range(0..=list.len(Tree::MAIN));
            if choice < 20 {
                list.remove_range(Tree::MAIN, rank..rank + 5).unwrap();
            } else {
                for _ in 0..5 {
                    let value = text(random.random());
                    list.insert(Tree::MAIN, rank, b"", &value).unwrap();
                }
            }
            txn.save(key, list.finish(), &[]).unwrap();
        }
    }
}

#[test]
fn stored_bytes_depend_on_neither_batches_nor_rolled_back_writes() {
    let stored = |entries_per_batch: usize, rolls_back: bool| {
        let engine = MemoryEngine::new();
        let [mut kept, mut undone] = [6, 7].map(StdRng::seed_from_u64);
        let indexes: Vec<u64> = (1..=400).collect();
        for batch in indexes.chunks(entries_per_batch) {
            let mut txn = Txn::new(&engine, batch[0], 1, 0, Limits::default()).unwrap();
            for index in batch {
                txn.begin_entry(*index, 1, 0);
                random_write(&mut txn, &mut kept);
                if rolls_back {
                    let (mut savepoint, bytes) = (txn.long_savepoint(), txn.bytes());
                    for _ in 0..4 {
                        random_write(&mut txn, &mut undone);
                        txn.compact_undo(&mut savepoint);
                    }
                    txn.rollback(savepoint.start());
                    assert_eq!(txn.bytes(), bytes);
                }
            }
            let changes = txn.end().memtable;
            changes.write_to(&engine, &Mark::default()).unwrap();
        }
        let mut snapshot = Vec::new();
        snapshot::write(&engine, &Mark::default(), &mut snapshot).unwrap();
        snapshot
    };
    let expected = stored(1, false);
    assert!(expected.len() > 10_000);
    for (entries_per_batch, rolls_back) in [(400, false), (7, true), (400, true)] {
        assert!(stored(entries_per_batch, rolls_back) == expected);
    }
}

#[test]
fn a_transaction_holds_one_version_of_each_page() {
    Keyspace::new().entry(|txn| {
        let mut savepoint = txn.long_savepoint();
        for _ in 0..3000 {
            let mut list = txn.view().collection(b"k", Kind::List).unwrap();
            list.insert(Tree::MAIN, 0, b"", &[0; 95]).unwrap();
            txn.save(b"k", list.finish(), &[]).unwrap();
            txn.compact_undo(&mut savepoint);
        }
        assert!((285_000..310_000).contains(&txn.compact_undo(&mut savepoint)));
        txn.delete(b"k").unwrap();
        assert!(txn.bytes() < 200);
    });
}
