//! Early rows of the expiry index, and the lookahead that moves them.

use super::*;
use crate::keyspace::types::hash::Hash;
use crate::level::EARLY_ROWS_LEVEL;

/// Applies entries as a node does.
struct Node {
    engine: MemoryEngine,
    index: u64,
    time_ms: u64,
    level: u16,
    /// The hint for `remove_due`.
    floor_ms: u64,
}

impl Node {
    fn new() -> Self {
        Node {
            engine: MemoryEngine::new(),
            index: 0,
            time_ms: 1000,
            level: EARLY_ROWS_LEVEL,
            floor_ms: 0,
        }
    }

    fn apply(&mut self, run: impl FnOnce(&mut Txn<'_>)) -> Finished {
        let databases = Databases::read(&self.engine).unwrap();
        let mut txn = Txn::begin(&self.engine, databases, self.index, self.time_ms);
        self.index += 1;
        txn.begin_entry(self.index, self.time_ms, 0);
        txn.set_level(self.level);
        txn.note_events();
        self.floor_ms = txn.remove_due(self.floor_ms, 256).unwrap().1;
        run(&mut txn);
        let finished = txn.end();
        let mark = Mark::default();
        finished.memtable.write_to(&self.engine, &mark).unwrap();
        finished
    }

    fn tick_at(&mut self, time_ms: u64) -> Finished {
        self.time_ms = time_ms;
        self.apply(|_| {})
    }

    /// Sets the keys `0..keys`, and returns how many rows changed.
    fn set_all(&mut self, keys: u32, at_ms: u64) -> usize {
        changed_rows(
            &self.apply(|txn| (0..keys).for_each(|n| set_at(txn, &n.to_be_bytes(), at_ms))),
        )
    }

    fn view(&self) -> View<'_> {
        view(&self.engine, self.time_ms)
    }

    /// Checks records, rows and counters, and returns a member that was built from the snapshot.
    fn verified_copy(&self) -> Node {
        Node {
            engine: restored(&self.engine),
            floor_ms: 0,
            ..*self
        }
    }
}

fn set_at(txn: &mut Txn<'_>, key: &[u8], at_ms: u64) {
    txn.set_string(key, b"value", Expire::At(at_ms)).unwrap();
}

fn changed_rows(finished: &Finished) -> usize {
    let keys = finished.memtable.points().map(|(key, _)| key);
    keys.filter(|key| key[0] == encoding::EXPIRY).count()
}

fn expired(finished: &Finished) -> Vec<&[u8]> {
    let events = finished.events.iter();
    let expired = events.filter(|event| event.name == "expired");
    expired.map(|event| &event.key[..]).collect()
}

#[test]
fn extending_a_ttl_changes_no_row_from_its_level_on() {
    for (level, rows) in [(EARLY_ROWS_LEVEL - 1, 20), (EARLY_ROWS_LEVEL, 0)] {
        let mut node = Node::new();
        node.level = level;
        assert_eq!(node.set_all(10, 5000), 10);
        // Shortening is free too, down to the row's time.
        for at_ms in [6000, 9000, 7000, 5000, 8000] {
            assert_eq!(node.set_all(10, at_ms), rows);
            assert_eq!(node.view().next_expiry(0).unwrap(), Some(at_ms));
            assert_eq!(node.view().average_ttl_ms().unwrap(), at_ms - 1000);
            let lookahead = Databases::read(&node.engine).unwrap().lookahead;
            assert_eq!(lookahead.is_some(), rows == 0);
        }
        assert_eq!(node.set_all(10, 4000), 20);
        node.verified_copy();
    }
}

#[test]
fn moving_a_row_is_not_a_write_and_ends_the_lookahead() {
    let mut node = Node::new();
    node.set_all(1, 5000);
    node.set_all(1, 9000);
    let key = 0_u32.to_be_bytes();
    let before = node.view().meta(&key).unwrap();
    assert_eq!(node.view().next_visit_ms().unwrap(), Some(5000));
    let moved = node.tick_at(5000);
    assert_eq!(changed_rows(&moved), 2);
    assert!(moved.events.is_empty() && moved.changed_keys().is_empty());
    assert_eq!(node.view().meta(&key).unwrap(), before);
    assert_eq!(node.view().next_visit_ms().unwrap(), None);
    assert_eq!(node.view().next_row_ms(0).unwrap(), Some(9000));
    assert!(expired(&node.tick_at(8999)).is_empty());
    assert_eq!(Databases::read(&node.engine).unwrap().lookahead, None);
    assert_eq!(expired(&node.tick_at(9000)), [key]);
}

#[test]
fn an_early_row_is_found_when_time_has_passed_the_end_of_the_lookahead() {
    let mut node = Node::new();
    node.set_all(1, 5000);
    node.set_all(1, 90_000);
    // No entry has been applied since, so the row is still at its first time.
    let late = view(&node.engine, 60_000);
    assert_eq!(late.next_expiry(60_000).unwrap(), Some(90_000));
    assert_eq!(late.average_ttl_ms().unwrap(), 30_000);
}

#[test]
fn overdue_keys_do_not_use_up_the_sample_of_the_average_ttl() {
    let mut node = Node::new();
    node.set_all(20_000, 5000);
    node.apply(|txn| set_at(txn, b"extended", 6000));
    node.apply(|txn| set_at(txn, b"extended", 90_000));
    let late = view(&node.engine, 60_000);
    assert_eq!(late.average_ttl_ms().unwrap(), 30_000);
}

#[test]
fn a_wave_of_early_rows_is_moved_before_it_is_due() {
    const WAVE: u32 = 20_000;
    let mut node = Node::new();
    node.set_all(WAVE, 5000);
    assert_eq!(node.set_all(WAVE, 90_000), 0);
    node.apply(|txn| set_at(txn, b"due", 5000));
    // Simulates the leader's ticks, at least 10 ms apart.
    while let Some(at_ms) = node.view().next_visit_ms().unwrap() {
        let time_ms = at_ms.max(node.time_ms + 10);
        assert!(time_ms < 5000);
        assert!(changed_rows(&node.tick_at(time_ms)) < 4000);
    }
    assert_eq!(expired(&node.tick_at(5000)), [b"due"]);
    assert_eq!(node.view().len().unwrap(), u64::from(WAVE));
}

#[test]
fn the_lead_grows_with_the_rows_of_all_databases() {
    let lead_ms = |rows: u64| {
        let mut databases = Databases::only(State::default());
        for db in [Db::FIRST, Db::new(9).unwrap()] {
            databases[db].state.expiring = rows / 2;
        }
        databases.lead_ms()
    };
    let leads = [0, 100_000, 1_000_000, 100_000_000].map(lead_ms);
    assert_eq!(leads, [0, 1000, 37_000, 600_000]);
}

#[test]
fn members_agree_while_the_lookahead_catches_up_with_a_clock_step() {
    let mut node = Node::new();
    let other = Db::new(3).unwrap();
    let set_both = |node: &mut Node, at_ms: fn(u32) -> u64| {
        node.apply(|txn| {
            for (db, n) in (0..6000).flat_map(|n| [(Db::FIRST, n), (other, n)]) {
                txn.in_database(db, |txn| set_at(txn, &u32::to_be_bytes(n), at_ms(n)));
            }
        });
    };
    set_both(&mut node, |n| 5000 + u64::from(n % 3));
    set_both(&mut node, |n| if n % 10 == 0 { 6000 } else { 90_000 });
    node.apply(|txn| txn.swap_databases(Db::FIRST, other).unwrap());
    node.time_ms = 7000;
    let (mut removed, mut ticks) = (0, 0);
    while node.view().next_row_ms(0).unwrap() < Some(90_000) {
        let view = node.view();
        assert_eq!((view.len().unwrap(), view.met_due()), (5400, false));
        assert_eq!(view.select(other).unwrap().expires_len().unwrap(), 5400);
        let mut copy = node.verified_copy();
        let finished = node.tick_at(7000);
        assert_eq!(copy.tick_at(7000).events, finished.events);
        assert!(entries(&copy.engine) == entries(&node.engine));
        (removed, ticks) = (removed + expired(&finished).len(), ticks + 1);
        assert!(ticks < 20);
    }
    assert!(ticks > 5);
    assert_eq!(removed, 1200);
}

#[test]
fn the_lookahead_exceeds_its_budget_to_finish_a_position() {
    let mut node = Node::new();
    node.apply(|txn| {
        for (db, n) in (0..16).flat_map(|db| (0..=255).map(move |n| (db, n))) {
            let db = Db::new(db).unwrap();
            txn.in_database(db, |txn| set_at(txn, &colliding(b'a', n), 5000));
        }
        set_at(txn, &colliding(b'a', 7), 9000);
    });
    assert_eq!(expired(&node.tick_at(5000)).len(), 256);
    assert_eq!(node.view().next_visit_ms().unwrap(), None);
    assert_eq!(node.view().len().unwrap(), 1);
}

#[test]
fn other_writes_of_a_key_with_an_early_row_keep_the_index_consistent() {
    type Write = fn(&mut Txn<'_>) -> Result<bool, Failure>;
    let writes: [(Write, u64); 8] = [
        (|txn| txn.delete(b"k"), 1),
        (|txn| txn.set_expiry(b"k", None), 1),
        (|txn| txn.rename(b"k", b"new"), 2),
        (|txn| txn.rename(b"other", b"k"), 1),
        (|txn| txn.copy(b"k", b"new"), 3),
        (|txn| txn.copy(b"k", b"other"), 2),
        (|txn| txn.move_to(b"k", Db::new(1).unwrap(), b"k"), 2),
        (
            |txn| {
                txn.set_string(b"k", &[0; 5000], Expire::Keep)
                    .map(|()| true)
            },
            2,
        ),
    ];
    for (write, expiring) in writes {
        let mut node = Node::new();
        for at_ms in [5000, 9000] {
            node.apply(|txn| [&b"k"[..], b"other"].map(|key| set_at(txn, key, at_ms))[0]);
        }
        node.apply(|txn| assert!(write(txn).unwrap()));
        node.verified_copy();
        assert!(expired(&node.tick_at(8999)).is_empty());
        node.verified_copy();
        assert_eq!(expired(&node.tick_at(9000)).len() as u64, expiring);
    }
}

#[test]
fn a_field_deadline_after_an_early_row_is_kept() {
    let mut node = Node::new();
    let set_field = |txn: &mut Txn<'_>, name: &[u8], at_ms| {
        let mut hash = Hash::open(&txn.view(), b"hash").unwrap();
        hash.set(name, b"value", at_ms).unwrap();
        txn.save(b"hash", hash.finish().unwrap(), &[]).unwrap();
    };
    node.apply(|txn| {
        set_field(txn, b"stays", None);
        txn.set_expiry(b"hash", Some(5000)).unwrap();
    });
    let extended = node.apply(|txn| {
        txn.set_expiry(b"hash", Some(9000)).unwrap();
        set_field(txn, b"also stays", None);
    });
    assert_eq!(changed_rows(&extended), 0);
    node.apply(|txn| set_field(txn, b"goes", Some(7000)));
    node.verified_copy();
    assert!(node.tick_at(6999).events.is_empty());
    assert_eq!(node.tick_at(7000).events[0].name, "hexpired");
    assert_eq!(expired(&node.tick_at(9000)), [b"hash"]);
}

#[test]
fn the_lookahead_follows_a_reset_of_time() {
    const YEAR_MS: u64 = 365 * 86_400_000;
    let mut node = Node::new();
    node.time_ms = YEAR_MS;
    node.set_all(1, YEAR_MS + 5000);
    node.set_all(1, YEAR_MS + 9000);
    (node.time_ms, node.floor_ms) = (1000, 0);
    node.apply(|txn| set_at(txn, b"k", 5000));
    assert_eq!(changed_rows(&node.apply(|txn| set_at(txn, b"k", 9000))), 0);
    node.verified_copy();
    assert_eq!(expired(&node.tick_at(9000)), [b"k"]);
}

#[test]
fn an_import_suspends_the_lookahead() {
    let mut node = Node::new();
    node.set_all(2, 5000);
    node.set_all(2, 9000);
    node.apply(|txn| {
        txn.begin_import();
        txn.stage();
        let extend = |txn: &mut Txn<'_>| [5000, 7000].map(|at_ms| set_at(txn, b"k", at_ms));
        txn.in_staging(extend).unwrap();
    });
    assert_eq!(changed_rows(&node.tick_at(8000)), 0);
    assert_eq!(node.view().next_visit_ms().unwrap(), None);
    assert_eq!(node.view().len().unwrap(), 2);
    node.verified_copy();
    node.apply(|txn| {
        txn.publish_staged().unwrap();
        txn.end_import(ImportPhase::Finished);
    });
    assert_eq!(expired(&node.tick_at(8000)), [b"k"]);
}

#[test]
fn a_snapshot_with_a_misplaced_row_is_refused() {
    let key = 0_u32.to_be_bytes();
    let [row, wrong] =
        [5000, 9000].map(|at| encoding::expiry_key(0, at, encoding::Place::of(&key), &key));
    for damage in [
        &[Op::Delete(row.as_slice()), Op::Put(wrong.as_slice(), b"")][..],
        &[Op::Delete(encoding::DATABASES_KEY)],
    ] {
        let mut node = Node::new();
        node.set_all(1, 5000);
        node.set_all(1, 9000);
        let (mut bytes, mark) = (Vec::new(), Mark::default());
        node.engine.write(damage, &mark).unwrap();
        snapshot::write(&node.engine, &mark, &mut bytes).unwrap();
        let verified = snapshot::verify(&mut &bytes[..]);
        assert!(matches!(verified, Err(StreamError::Refused { .. })));
    }
}
