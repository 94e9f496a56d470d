//! Long reads of an engine without views.

use std::sync::mpsc;

use super::*;
use crate::storage::before_images::{SHORT_GETS, STEP_BYTES, STEP_ENTRIES};

/// Enough entries for a scan to need several steps.
const ENTRIES: u64 = 5 * STEP_ENTRIES as u64;

fn key_of(n: u64) -> Vec<u8> {
    [b"k", &n.to_be_bytes()[..]].concat()
}

/// A store whose engine has no views, with [`ENTRIES`].
fn filled(engine: impl Engine + 'static) -> Store {
    let store = Store::new(Arc::new(engine));
    let keys: Vec<Vec<u8>> = (0..ENTRIES).map(key_of).collect();
    let puts: Vec<Op<'_>> = keys.iter().map(|key| Op::Put(key, b"old")).collect();
    write(&store, &puts, 1);
    store
}

fn without_views() -> MemoryEngine {
    MemoryEngine::with_caps(Caps::DURABLE)
}

/// Applies a put, a delete, a range delete and an insert at scattered keys.
fn change_much(store: &Store, index: u64) {
    let (changed, removed, new) = (
        key_of(index * 7 % ENTRIES),
        key_of(index * 13 % ENTRIES),
        key_of(ENTRIES + index),
    );
    let (from, to) = (
        key_of(index * 31 % ENTRIES),
        key_of(index * 31 % ENTRIES + 3),
    );
    let changes = [
        Op::Put(&changed, b"new"),
        Op::Delete(&removed),
        Op::DeleteRange(&from, &to),
        Op::Put(&new, b"new"),
    ];
    apply(store, &changes, index);
}

fn old_entries() -> Vec<(Vec<u8>, Vec<u8>)> {
    (0..ENTRIES).map(|n| (key_of(n), b"old".to_vec())).collect()
}

/// Runs on one thread, so a flush that waited for the view would deadlock.
#[test]
fn a_long_read_keeps_its_state_while_the_engine_changes() {
    let store = filled(without_views());
    let optional = store.read_at_length().unwrap();
    let plain = store.read().unwrap();
    assert_eq!(entries(&plain), old_entries());
    let by_gets = store.read().unwrap();
    for n in 0..=SHORT_GETS as u64 {
        assert!(value(&by_gets, &key_of(n)).is_some());
    }
    for index in 2..300 {
        change_much(&store, index);
        if index % 10 == 0 {
            store.store_all().unwrap();
            assert_eq!(store.waiting(), Amount::default());
        }
    }
    assert!(store.kept_bytes() > 0);
    let changed = entries(&store.read().unwrap());
    assert_ne!(changed, old_entries());
    let reverse = Range {
        reverse: true,
        ..ALL
    };
    let backwards: Vec<_> = old_entries().into_iter().rev().collect();
    for view in [&optional, &plain, &by_gets] {
        assert_eq!(view.mark(), &mark(1));
        assert_eq!(entries(view), old_entries());
        assert_eq!(collect(view, reverse, usize::MAX), backwards);
        assert_eq!(value(view, &key_of(ENTRIES + 2)), None);
        assert_eq!(value(view, &key_of(14)), Some(b"old".to_vec()));
    }
    drop((optional, plain, by_gets));
    assert_eq!(store.kept_bytes(), 0);
}

/// Keys removed in the background stay visible to earlier readers.
#[test]
fn a_long_read_still_sees_swept_keys() {
    let store = filled(without_views());
    let view = store.read_at_length().unwrap();
    let (from, to) = (key_of(10), key_of(2000));
    assert!(store.store_unseen(&[Op::DeleteRange(&from, &to)]).unwrap());
    assert_eq!(entries(&view), old_entries());
    let left = entries(&**store.engine());
    assert_eq!(left.len() as u64, ENTRIES - 1990);
}

#[test]
fn the_sweep_waits_while_before_images_are_at_their_limit() {
    let mut store = filled(without_views());
    store.bound_kept(1);
    let view = store.read().unwrap();
    assert_eq!(entries(&view), old_entries());
    change_much(&store, 2);
    store.store_all().unwrap();
    let (from, to) = (key_of(10), key_of(2000));
    let sweep = [Op::DeleteRange(&from, &to)];
    assert!(!store.store_unseen(&sweep).unwrap());
    assert_eq!(entries(&view), old_entries());
    drop(view);
    assert!(store.store_unseen(&sweep).unwrap());
}

/// If a step ends at an engine entry that the reader cannot see, the reader's unflushed entries up
/// to that key are still emitted.
#[test]
fn a_scan_shows_an_unflushed_key_at_the_end_of_a_step() {
    for is_reverse in [false, true] {
        let last = STEP_ENTRIES as u64 - 1;
        let store = Store::new(Arc::new(without_views()));
        let keys: Vec<Vec<u8>> = (0..last).map(key_of).collect();
        let puts: Vec<Op<'_>> = keys.iter().map(|key| Op::Put(key, b"old")).collect();
        write(&store, &puts, 1);
        // The last key in scan order.
        let new: &[u8] = if is_reverse { b"a" } else { b"z" };
        apply(&store, &[Op::Put(new, b"new")], 2);
        let view = store.read_at_length().unwrap();
        let change = [Op::Put(&keys[0], b"changed")];
        apply(&store, &change, 3);
        store.store_all().unwrap();
        let range = Range {
            reverse: is_reverse,
            ..ALL
        };
        let seen = collect(&view, range, usize::MAX);
        assert_eq!(seen.len() as u64, last + 1);
        assert_eq!(seen.last().unwrap().0, new);
    }
}

/// One thread scans a view repeatedly while another flushes. Each flush waits for at most one step
/// of [`STEP_ENTRIES`], not for the view to close.
#[test]
fn the_flusher_waits_for_at_most_one_step_of_a_long_read() {
    const STORES: u64 = 50;
    let engine = TestEngine::new(Caps::empty(), MemoryEngine::write);
    let longest_scan = engine.longest_scan.clone();
    let store = filled(engine);
    let view = store.read().unwrap();
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let (store, done) = (&store, &done);
        scope.spawn(move || {
            for index in 2..2 + STORES {
                change_much(store, index);
                store.store_all().unwrap();
            }
            done.store(true, Ordering::Relaxed);
        });
        let mut scans = 0;
        // The view stays open until all flushes are done.
        while !done.load(Ordering::Relaxed) {
            assert_eq!(entries(&view), old_entries());
            scans += 1;
        }
        assert!(scans > 0);
    });
    assert_eq!(view.mark(), &mark(1));
    assert_eq!(store.engine().mark().unwrap(), mark(1 + STORES));
    drop(view);
    // The limit includes newer keys that are hidden from the view.
    let longest = longest_scan.load(Ordering::Relaxed);
    assert!(longest <= STEP_ENTRIES, "{longest} entries at once");
}

#[test]
fn a_long_scan_releases_the_engine_after_a_limited_number_of_bytes() {
    let engine = TestEngine::new(Caps::empty(), MemoryEngine::write);
    let longest_scan = engine.longest_scan.clone();
    let store = Store::new(Arc::new(engine));
    let large = vec![0; STEP_BYTES / 2];
    for n in 0..6_u64 {
        write(&store, &[Op::Put(&key_of(n), &large)], n);
    }
    let view = store.read().unwrap();
    assert_eq!(entries(&view).len(), 6);
    assert_eq!(longest_scan.load(Ordering::Relaxed), 2);
    // After several steps the view no longer blocks a flush.
    write(&store, &[Op::Delete(&key_of(5))], 9);
    assert_eq!(
        value(&view, &key_of(5)).map(|value| value.len()),
        Some(large.len())
    );
}

/// When before-images exceed their limit, a retryable read fails and flushes continue. Any other
/// read keeps its state and blocks flushes.
#[test]
fn before_images_are_bounded() {
    const BOUND: usize = 100_000;
    let mut store = filled(without_views());
    store.bound_kept(BOUND);
    let (idle, reading) = (
        store.read_at_length().unwrap(),
        store.read_at_length().unwrap(),
    );
    assert_eq!(collect(&reading, ALL, 10).len(), 10);
    let mut index = 1;
    let mut overwrite_all = || {
        for n in 0..ENTRIES {
            index += 1;
            apply(&store, &[Op::Put(&key_of(n), b"new")], index);
            if n % 64 == 0 {
                // This would deadlock if the flush waited for this thread's views.
                store.store_all().unwrap();
                assert!(store.kept_bytes() < 2 * BOUND);
            }
        }
    };
    overwrite_all();
    for view in [&idle, &reading] {
        let error = view.get(b"k", &mut |_| {}).unwrap_err();
        assert!(error.to_string().contains("try again"), "{error}");
        assert!(view.scan(ALL, &mut |_, _| Flow::Continue).is_err());
    }
    assert_eq!(store.kept_bytes(), 0);
    drop((idle, reading));

    // A read that is not retryable blocks the flusher instead.
    let view = store.read().unwrap();
    assert_eq!(entries(&view).len() as u64, ENTRIES);
    let store = &store;
    let (told, heard) = mpsc::channel();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            for n in 0..ENTRIES {
                let index = 1_000_000 + n;
                apply(store, &[Op::Put(&key_of(n), b"newer")], index);
                if n % 64 == 0 {
                    if store.kept_bytes() >= BOUND {
                        // The reader needs only the first signal.
                        let _ = told.send(());
                    }
                    store.store_all().unwrap();
                }
            }
        });
        heard.recv().unwrap();
        let all = entries(&view);
        assert!(all.iter().all(|(_, value)| value == b"new"));
        assert!(store.kept_bytes() < 2 * BOUND);
        drop(view);
    });
    assert_eq!(store.kept_bytes(), 0);
}
