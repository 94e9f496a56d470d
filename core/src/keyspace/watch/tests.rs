//! Tokens of WATCH against a model of the changes.

use proptest::prelude::*;

use super::*;
use crate::keyspace::{Expire, Limits, Txn};
use crate::level::{SWAP_HISTORY_LEVEL, WORK_LEVEL};
use crate::storage::MemoryEngine;

fn with_history(engine: &MemoryEngine) -> Txn<'_> {
    let mut txn = Txn::new(engine, 1, 1, 0, Limits::default()).unwrap();
    txn.create_removal_history();
    txn.collect_removals();
    txn
}

fn set_and_delete(txn: &mut Txn<'_>, key: &str, times: u64) {
    for _ in 0..times {
        txn.set_string(key.as_bytes(), b"", Expire::Clear).unwrap();
        txn.delete(key.as_bytes()).unwrap();
    }
    txn.record_removals().unwrap();
}

proptest! {
    #[test]
    fn a_watch_fails_exactly_if_its_key_was_written_or_removed(
        steps in prop::collection::vec((0..8_u8, 0..3_usize), 1..24),
    ) {
        const KEYS: [&[u8]; 3] = [b"{a}0", b"{a}1", b"b"];
        let engine = MemoryEngine::new();
        let mut txn = with_history(&engine);
        // Key, token, whether the key existed, whether it has changed.
        let mut watches: Vec<(&[u8], u64, bool, bool)> = Vec::new();
        for (now, (step, key)) in (2..).zip(steps) {
            let key = KEYS[key];
            txn.begin_entry(now, now, 0);
            match step {
                0 => txn.set_string(key, b"", Expire::Clear).unwrap(),
                1 | 2 => txn.set_string(key, b"", Expire::At(now + 1)).unwrap(),
                3 => _ = txn.delete(key).unwrap(),
                4 => txn.flush_all().unwrap(),
                5 => _ = txn.remove_due(0, 1).unwrap(),
                6 => set_and_delete(&mut txn, "{a}other", 40),
                _ => {
                    let savepoint = txn.savepoint();
                    txn.set_string(key, b"", Expire::Clear).unwrap();
                    txn.flush_all().unwrap();
                    txn.rollback(savepoint);
                }
            }
            txn.record_removals().unwrap();
            let view = txn.view();
            for (watched, token, existed, changed) in &mut watches {
                *changed |= step <= 2 && *watched == key || view.exists(watched).unwrap() != *existed;
                prop_assert_eq!(view.unchanged([(*watched, *token)]).unwrap(), !*changed);
            }
            watches.extend(KEYS.map(|key| (key, view.watch(key).unwrap(), view.exists(key).unwrap(), false)));
        }
    }
}

#[test]
fn a_watch_fails_spuriously_only_in_a_busy_slot_beyond_the_history() {
    let engine = MemoryEngine::new();
    let mut txn = with_history(&engine);
    set_and_delete(&mut txn, "{a}lock", 70);
    let watches = ["{a}lock", "{a}first", "quiet"]
        .map(|key| (key, txn.view().watch(key.as_bytes()).unwrap()));
    let hold = |txn: &Txn<'_>| watches.map(|watch| txn.view().unchanged([watch]).unwrap());
    set_and_delete(&mut txn, "{a}first", 1);
    set_and_delete(&mut txn, "{a}other", REMOVALS_KEPT - 1);
    assert_eq!(hold(&txn), [true, false, true]);
    set_and_delete(&mut txn, "{a}other", 1);
    assert_eq!(hold(&txn), [false, false, true]);
}

#[test]
fn a_flush_too_large_to_list_fails_earlier_watches_only() {
    let engine = MemoryEngine::new();
    let mut txn = with_history(&engine);
    let before = txn.view().watch(b"{a}k").unwrap();
    txn.set_string(b"{a}k", &vec![0; FLUSH_BYTES_MAX], Expire::Clear)
        .unwrap();
    txn.flush_all().unwrap();
    txn.record_removals().unwrap();
    let after = txn.view().watch(b"{a}k").unwrap();
    set_and_delete(&mut txn, "{a}other", 1);
    let holds = |token| txn.view().unchanged([("{a}k", token)]).unwrap();
    assert!(!holds(before) && holds(after));
}

#[test]
fn a_watch_from_level_1_still_sees_a_removal_at_level_2() {
    let engine = MemoryEngine::new();
    let mut txn = Txn::new(&engine, 1, 1, 0, Limits::default()).unwrap();
    set_and_delete(&mut txn, "k", 1);
    let watch = [("k", txn.view().watch(b"k").unwrap())];
    txn.create_removal_history();
    txn.collect_removals();
    assert!(txn.view().unchanged(watch).unwrap());
    set_and_delete(&mut txn, "k", 1);
    assert!(!txn.view().unchanged(watch).unwrap());
}

proptest! {
    #[test]
    fn a_watch_follows_its_key_through_swaps(
        steps in prop::collection::vec((0..7_u8, 0..3_u8, 0..3_u8), 1..24),
    ) {
        let engine = MemoryEngine::new();
        let mut txn = with_history(&engine);
        txn.set_level(SWAP_HISTORY_LEVEL);
        // Database, token, whether the key has been there, whether it was set in any database.
        let mut watches: Vec<(Db, u64, bool, bool)> = Vec::new();
        for (now, (step, a, b)) in (2..).zip(steps) {
            let [a, b] = [a, b].map(|number| Db::new(number).unwrap());
            txn.begin_entry(now, now, 0);
            txn.select(a);
            match step {
                0 => txn.set_string(b"k", b"", Expire::Clear).unwrap(),
                1 => _ = txn.delete(b"k").unwrap(),
                2 => txn.flush_all().unwrap(),
                3 => set_and_delete(&mut txn, "{k}other", 40),
                _ => {
                    for filler in 0..=SWAP_LISTED_KEYS_MAX {
                        txn.set_string(&filler.to_le_bytes(), b"", Expire::Clear).unwrap();
                    }
                    txn.swap_databases(a, b).unwrap();
                }
            }
            txn.record_removals().unwrap();
            let view = txn.view();
            let exists_in = |db| view.select(db).unwrap().exists(b"k").unwrap();
            for (db, token, was_there, was_set) in &mut watches {
                *was_there |= exists_in(*db);
                *was_set |= step == 0;
                if *was_there || !*was_set {
                    prop_assert_eq!(view.unchanged([(b"k", *token)]).unwrap(), !*was_there);
                }
            }
            if !exists_in(b) {
                watches.push((b, view.select(b).unwrap().watch(b"k").unwrap(), false, false));
            }
        }
    }
}

#[test]
fn a_swap_lists_its_keys_only_below_level_12() {
    for (level, entries) in [(WORK_LEVEL, 100), (SWAP_HISTORY_LEVEL, 1)] {
        let engine = MemoryEngine::new();
        let mut txn = with_history(&engine);
        txn.set_level(level);
        for key in 0..100 {
            txn.set_string(&[key], b"", Expire::Clear).unwrap();
        }
        txn.swap_databases(Db::FIRST, Db::new(1).unwrap()).unwrap();
        txn.record_removals().unwrap();
        assert_eq!(History::expect(&txn.view()).unwrap().removals, entries);
    }
}
