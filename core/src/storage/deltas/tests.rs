use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::delta::Delta;
use super::format::{Kind, PREFIX};
use super::view::DeltaView;
use super::{DeltaEngine, DeltaLimits};
use crate::storage::fixtures::{ALL, collect, entries, mark};
use crate::storage::test_engine::TestEngine;
use crate::storage::{Caps, Engine, Error, ErrorKind, MemoryEngine, Op, Range, Read};

type Model = BTreeMap<Vec<u8>, Vec<u8>>;
type Changes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

const CHANGES_MIN: usize = 16;
const ROOMY: DeltaLimits = DeltaLimits::CONTINUED;

/// An engine that asks for deltas, counts the writes of its own keys, and can fail.
struct Bench {
    engine: Arc<TestEngine>,
    own_writes: Arc<AtomicUsize>,
    /// The write that counts this down to 0 fails, after a sync of the earlier ones.
    writes_left: Arc<AtomicUsize>,
}

impl Bench {
    fn new() -> Self {
        let own_writes = Arc::new(AtomicUsize::new(0));
        let writes_left = Arc::new(AtomicUsize::new(usize::MAX));
        let (own, left) = (own_writes.clone(), writes_left.clone());
        let caps = Caps::DURABLE.with(Caps::VIEW);
        let mut engine = TestEngine::new(caps, move |memory, batch, mark| {
            if left.fetch_sub(1, SeqCst) == 1 {
                memory.sync()?;
                return Err(Error::new(ErrorKind::Io, "the process ends"));
            }
            let is_own = |op: &&Op<'_>| matches!(op, Op::Put(key, _) if *key < PREFIX);
            own.fetch_add(batch.iter().filter(is_own).count(), SeqCst);
            memory.write(batch, mark)
        });
        engine.memory = MemoryEngine::new().with_deltas(CHANGES_MIN);
        Bench {
            engine: Arc::new(engine),
            own_writes,
            writes_left,
        }
    }

    fn open(&self) -> DeltaEngine {
        let deltas = DeltaEngine::new(self.engine.clone());
        deltas.set_limits(ROOMY);
        deltas
    }

    fn has_delta_keys(&self) -> bool {
        let theirs = Range {
            from: PREFIX,
            ..ALL
        };
        !collect(&*self.engine, theirs, 1).is_empty()
    }
}

fn key(n: usize) -> Vec<u8> {
    // Some keys are prefixes of others, and the smallest key after another.
    [format!("{:04}", n / 3).as_bytes(), &[0; 2][..n % 3]].concat()
}

fn ops(changes: &Changes) -> Vec<Op<'_>> {
    let ops = changes.iter().map(|(key, value)| match value {
        Some(value) => Op::Put(key, value),
        None => Op::Delete(key),
    });
    ops.collect()
}

fn fill(deltas: &DeltaEngine, keys: std::ops::Range<usize>, index: u64) {
    let value = |n| (key(n), Some(vec![index as u8; 100]));
    let changes: Changes = keys.map(value).collect();
    deltas.write(&ops(&changes), &mark(index)).unwrap();
}

fn merge_all(deltas: &DeltaEngine) {
    while deltas.merge().unwrap() {}
}

const KEYS: usize = 600;

fn check(read: &dyn Read, model: &Model, random: &mut StdRng) {
    let all: Vec<_> = model.clone().into_iter().collect();
    assert!(entries(read) == all);
    for _ in 0..20 {
        let (key, mut found) = (key(random.random_range(0..KEYS)), None);
        let exists = read.get(&key, &mut |value| found = Some(value.to_vec()));
        assert_eq!(exists.unwrap(), found.is_some());
        assert!(found.as_ref() == model.get(&key));
    }
    for _ in 0..6 {
        let [from, to] = [(); 2].map(|()| key(random.random_range(0..KEYS)));
        let range = Range {
            from: &from,
            to: random.random_bool(0.8).then_some(&to),
            reverse: random.random(),
        };
        let is_inside = |key: &[u8]| key >= range.from && range.to.is_none_or(|to| key < to);
        let inside = all.iter().filter(|(key, _)| is_inside(key));
        let mut expected: Vec<_> = inside.cloned().collect();
        if range.reverse {
            expected.reverse();
        }
        let limit = 1 << random.random_range(0..10);
        expected.truncate(limit);
        assert!(collect(read, range, limit) == expected, "{range:?}");
    }
}

fn random_changes(random: &mut StdRng, index: u64) -> Changes {
    let count = 1 << random.random_range(0..9);
    let width = random.random_range(1..=KEYS);
    let first = random.random_range(0..=KEYS - width);
    if random.random_bool(0.15) {
        let deleted = (first..first + width).filter(|_| random.random_bool(0.99));
        return deleted.map(|n| (key(n), None)).collect();
    }
    let change = |_| {
        let bytes = match random.random_range(0..200) {
            0 => Some(70_000),
            1..3 => Some(random.random_range(16_200..16_400)),
            3..10 => Some(random.random_range(1000..34_000)),
            10..50 => None,
            50..60 => Some(0),
            _ => Some(random.random_range(1..400)),
        };
        let value = bytes.map(|bytes| vec![index as u8; bytes]);
        (key(first + random.random_range(0..width)), value)
    };
    (0..count).map(change).collect()
}

#[test]
fn random_writes_merges_and_crashes_match_a_model() {
    let (mut most_deltas, mut crashes) = (0, 0);
    for seed in 0..8 {
        let random = &mut StdRng::seed_from_u64(seed);
        let bench = Bench::new();
        let (mut deltas, mut model) = (bench.open(), Model::new());
        let mut held = (deltas.view().unwrap(), model.clone());
        for index in 1..80 {
            let (mut next, before) = (model.clone(), deltas.mark().unwrap());
            let crash_at = random.random_bool(0.2).then(|| random.random_range(1..4));
            bench
                .writes_left
                .store(crash_at.unwrap_or(usize::MAX), SeqCst);
            let (done, after) = match random.random_range(0..20) {
                0..4 => (deltas.merge_step(), before.clone()),
                4..6 => {
                    let first = random.random_range(0..KEYS);
                    let (from, to) = (key(first), key(first + random.random_range(0..100)));
                    next.retain(|key, _| !(&from..&to).contains(&key));
                    // Not in ascending order, and within the range.
                    next.insert(from.clone(), vec![7]);
                    let batch = [Op::DeleteRange(&from, &to), Op::Put(&from, &[7])];
                    (deltas.write(&batch, &mark(index)), mark(index))
                }
                other => {
                    let mut limits = ROOMY;
                    match other {
                        6 if index % 2 == 0 => limits.bytes = 0,
                        7 | 8 => (limits.free_bytes, limits.step_changes) = (0, 20),
                        _ => {}
                    }
                    deltas.set_limits(limits);
                    let changes = random_changes(random, index);
                    for (key, value) in changes.clone() {
                        match value {
                            Some(value) => next.insert(key, value),
                            None => next.remove(&key),
                        };
                    }
                    (deltas.write(&ops(&changes), &mark(index)), mark(index))
                }
            };
            if done.is_ok() {
                assert_eq!(deltas.mark().unwrap(), after);
                model = next;
            } else {
                crashes += 1;
                bench.engine.memory.crash();
                deltas = bench.open();
                assert_eq!(deltas.mark().unwrap(), before);
            }
            check(&deltas, &model, random);
            most_deltas = most_deltas.max(deltas.counts().deltas);
            if index % 8 == 0 {
                check(&*held.0, &held.1, random);
                held = (deltas.view().unwrap(), model.clone());
            }
        }
        bench.writes_left.store(usize::MAX, SeqCst);
        deltas.set_limits(ROOMY);
        merge_all(&deltas);
        check(&*bench.engine, &model, random);
    }
    assert!(
        most_deltas >= 10 && crashes >= 20,
        "{most_deltas} {crashes}"
    );
}

#[test]
fn chunks_that_were_written_ahead_of_a_crash_are_invisible_and_get_deleted() {
    for earlier_deltas in 0..2 {
        let bench = Bench::new();
        let deltas = bench.open();
        fill(&deltas, 0..1 + earlier_deltas * CHANGES_MIN, 1);
        let before = entries(&deltas);
        let changes: Changes = (0..3000).map(|n| (key(n), Some(vec![2; 1000]))).collect();
        // The leftovers of earlier crashes, one piece, and then the index.
        bench.writes_left.store(3, SeqCst);
        deltas.write(&ops(&changes), &mark(2)).unwrap_err();
        assert!(bench.engine.memory.len() > 50);
        let deltas = bench.open();
        assert_eq!(deltas.mark().unwrap(), mark(1));
        assert_eq!(entries(&deltas), before);
        fill(&deltas, 0..CHANGES_MIN, 3);
        assert!(bench.engine.memory.len() < 10);
    }
}

#[test]
fn a_chunk_grows_with_its_values_and_only_those_above_16_kib_go_to_their_pages() {
    let sizes = [
        (100, 8000),
        (400, 16_256),
        (1000, 32_640),
        (3968, 32_640),
        (16_256, 32_640),
    ];
    for (value_bytes, chunk_bytes) in sizes {
        let bench = Bench::new();
        let deltas = bench.open();
        let mut changes: Changes = (0..200)
            .map(|n| (key(n), Some(vec![1; value_bytes])))
            .collect();
        changes.insert(key(200), Some(vec![1; 16_384]));
        deltas.write(&ops(&changes), &mark(1)).unwrap();
        assert_eq!(bench.own_writes.load(SeqCst), 1, "{value_bytes}");
        let stored = Delta::load_all(&*bench.engine).unwrap();
        let (_, full_chunks) = stored[0].chunks.split_last().unwrap();
        for chunk in full_chunks {
            let room = chunk_bytes - chunk.bytes as usize;
            assert!(room < value_bytes + 10, "{value_bytes}: {}", chunk.bytes);
        }
    }
}

#[test]
fn a_small_flush_becomes_a_delta_if_its_cuts_would_rewrite_many_bytes() {
    for (value_bytes, expected_deltas) in [(100, 6), (4000, 7)] {
        let deltas = Bench::new().open();
        for index in 1..=6 {
            let value = |n| (key(n), Some(vec![1; value_bytes]));
            let changes: Changes = (0..64).map(value).collect();
            deltas.write(&ops(&changes), &mark(index)).unwrap();
        }
        fill(&deltas, 0..CHANGES_MIN - 1, 7);
        assert_eq!(deltas.counts().deltas, expected_deltas);
    }
}

#[test]
fn a_key_that_changes_in_every_flush_is_rarely_written_to_its_page() {
    let bench = Bench::new();
    let deltas = bench.open();
    for index in 1..=60 {
        fill(&deltas, 0..KEYS, index);
        while ROOMY.is_merge_due(&deltas.counts(), KEYS) && deltas.merge().unwrap() {}
        assert!(deltas.counts().changes <= 2 * (KEYS + 4));
    }
    assert!(bench.own_writes.load(SeqCst) < 60 * KEYS / 3);
}

#[test]
fn a_flush_merges_when_the_deltas_have_reached_a_limit() {
    let little_memory = DeltaLimits {
        memory: 1000,
        ..ROOMY
    };
    for limits in [ROOMY, little_memory] {
        let deltas = Bench::new().open();
        deltas.set_limits(limits);
        for index in 1..100 {
            fill(&deltas, 0..40, index);
            let counts = deltas.counts();
            assert!((1..=48).contains(&counts.deltas));
            // Twice the limit, and the new delta.
            assert!(counts.memory / 3 <= limits.memory);
        }
    }
}

#[test]
fn a_delta_is_begun_only_if_the_engine_asks_and_the_node_allows_it() {
    let silent = DeltaEngine::new(Arc::new(MemoryEngine::new()));
    silent.set_limits(ROOMY);
    fill(&silent, 0..KEYS, 1);
    assert_eq!(silent.counts().deltas, 0);

    let bench = Bench::new();
    fill(&DeltaEngine::new(bench.engine.clone()), 0..KEYS, 1);
    fill(&bench.open(), 0..CHANGES_MIN - 1, 2);
    assert!(!bench.has_delta_keys());
    fill(&bench.open(), 0..CHANGES_MIN, 3);
    // A start or a tool continues the deltas that it finds.
    let deltas = DeltaEngine::new(bench.engine.clone());
    fill(&deltas, 0..CHANGES_MIN, 4);
    assert_eq!(deltas.counts().deltas, 2);
    deltas.set_limits(DeltaLimits { bytes: 0, ..ROOMY });
    fill(&deltas, 0..KEYS, 5);
    assert!(!bench.has_delta_keys());
}

#[test]
fn a_disk_without_room_for_a_merge_gets_only_the_keys_that_change() {
    let bench = Bench::new();
    let deltas = bench.open();
    fill(&deltas, 0..KEYS, 1);
    deltas.set_limits(DeltaLimits {
        bytes: 0,
        free_bytes: 1000,
        ..ROOMY
    });
    assert!(!deltas.merge().unwrap());
    let writes_left = bench.writes_left.load(SeqCst);
    let changes: Changes = (0..KEYS / 2).map(|n| (key(2 * n), None)).collect();
    deltas.write(&ops(&changes), &mark(2)).unwrap();
    assert_eq!(bench.writes_left.load(SeqCst), writes_left - 1);
    assert_eq!(bench.own_writes.load(SeqCst), 0);
    assert_eq!(deltas.counts().changes, KEYS / 2);
}

#[test]
fn a_sweep_or_a_small_flush_takes_one_write_and_adds_no_delta() {
    let bench = Bench::new();
    let deltas = bench.open();
    fill(&deltas, 0..KEYS, 1);
    let writes_left = bench.writes_left.load(SeqCst);
    let ranges: Vec<_> = (0..100).map(|n| (key(4 * n), key(4 * n + 2))).collect();
    let batch = ranges.iter().map(|(from, to)| Op::DeleteRange(from, to));
    deltas.write(&batch.collect::<Vec<_>>(), &mark(1)).unwrap();
    fill(&deltas, 500..510, 2);
    assert_eq!(bench.writes_left.load(SeqCst), writes_left - 2);
    let counts = deltas.counts();
    assert_eq!((counts.deltas, counts.changes), (1, KEYS - 210));
}

#[test]
fn a_small_flush_of_keys_that_many_deltas_have_becomes_a_delta() {
    let deltas = Bench::new().open();
    // With more deltas, the flushes would merge.
    for index in 1..=20 {
        fill(&deltas, 0..CHANGES_MIN, index);
    }
    fill(&deltas, 0..CHANGES_MIN - 1, 21);
    assert_eq!(deltas.counts().deltas, 21);
}

#[test]
fn deletions_that_empty_a_range_leave_nothing_for_scans_to_skip() {
    let deltas = Bench::new().open();
    fill(&deltas, 0..KEYS, 1);
    let change = |n| (key(n), (n >= 400).then(|| vec![2]));
    let changes: Changes = (0..KEYS).map(change).collect();
    deltas.write(&ops(&changes), &mark(2)).unwrap();
    let counts = deltas.counts();
    assert_eq!((counts.changes, counts.deletions), (400, 0));
    // These have survivors between them.
    let changes: Changes = (200..300).map(|n| (key(2 * n), None)).collect();
    deltas.write(&ops(&changes), &mark(3)).unwrap();
    assert_eq!(deltas.counts().deletions, 100);
}

#[test]
fn a_gap_between_keys_is_loaded_once_and_hides_neither_of_them() {
    let bench = Bench::new();
    let stored: Vec<usize> = (0..100).chain(106..200).collect();
    let changes: Changes = stored.iter().map(|n| (key(*n), Some(vec![1]))).collect();
    bench.open().write(&ops(&changes), &mark(1)).unwrap();
    let view = Arc::new(DeltaView {
        engine: bench.engine.view().unwrap(),
        deltas: Delta::load_all(&*bench.engine).unwrap(),
    });
    let scan = |from: usize, to: usize, reverse| {
        let range = Range {
            from: &key(from),
            to: Some(&key(to)),
            reverse,
        };
        collect(&view, range, usize::MAX).len()
    };
    let chunks_in_gap = || view.deltas[0].chunks_to_scan(&key(100), &key(106)).len();

    assert_eq!(chunks_in_gap(), 1);
    assert_eq!(scan(102, 103, false), 0);
    assert_eq!(chunks_in_gap(), 0);
    for from in 97..109 {
        for to in from..109 {
            let inside = stored.iter().filter(|n| (from..to).contains(*n)).count();
            assert_eq!(scan(from, to, false), inside, "{from}..{to}");
            assert_eq!(scan(from, to, true), inside, "{from}..{to}");
        }
    }
}

#[test]
fn a_missing_or_shortened_row_is_reported_as_damage() {
    let rows = [Kind::Chunk, Kind::Filter, Kind::Index].map(|kind| kind.key(0, 0));
    let deleted = rows[..2].iter().map(|row| Op::Delete(row));
    for damage in deleted.chain(rows.iter().map(|row| Op::Put(row, b"cut"))) {
        let bench = Bench::new();
        fill(&bench.open(), 0..KEYS, 1);
        bench.engine.write(&[damage], &mark(1)).unwrap();
        let error = bench.open().get(&key(0), &mut |_| {}).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Corruption);
    }
}

#[test]
fn the_stored_form_stays_the_same() {
    let bench = Bench::new();
    let change = |n| (key(n), (n % 5 > 0).then(|| vec![n as u8; n]));
    let changes: Changes = (0..200).map(change).collect();
    bench.open().write(&ops(&changes), &mark(1)).unwrap();
    let rows = entries(&*bench.engine);
    let bytes: Vec<u8> = rows
        .into_iter()
        .flat_map(|(k, v)| [k, v].concat())
        .collect();
    assert_eq!(crc32fast::hash(&bytes), 1_172_034_309);
}

#[test]
fn a_reader_beside_the_flusher_sees_whole_flushes() {
    let (deltas, is_done) = (Bench::new().open(), AtomicBool::new(false));
    fill(&deltas, 0..100, 1);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(SeqCst) {
                let view = deltas.view().unwrap();
                let seen = entries(&*view);
                assert_eq!(seen.len(), 100);
                let index = view.mark().index as u8;
                assert!(seen.iter().all(|(_, value)| value[0] == index));
                assert_eq!(entries(&deltas).len(), 100);
            }
        });
        for index in 2..200 {
            fill(&deltas, 0..100, index);
            match index % 3 {
                0 => merge_all(&deltas),
                _ => deltas.merge_step().unwrap(),
            }
        }
        is_done.store(true, SeqCst);
    });
}

#[test]
fn an_engine_that_asks_for_deltas_takes_them_until_the_limits_forbid_it() {
    let deltas = DeltaEngine::new(Bench::new().engine);
    assert!(deltas.takes_deltas());
    deltas.set_limits(DeltaLimits { bytes: 0, ..ROOMY });
    assert!(!deltas.takes_deltas());
    assert!(!DeltaEngine::new(Arc::new(MemoryEngine::new())).takes_deltas());
}
