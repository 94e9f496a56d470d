//! Two shards on memory engines, with the steps delivered by hand.

mod histories;

use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::command::{self, Call};
use crate::keyspace::{Limits, Phase, SlotRange, SlotUse, Txn, Verdict, View, slot, snapshot};
use crate::resp::Reply;
use crate::storage::fixtures::mark;
use crate::storage::{MemoryEngine, Store};
use crate::wire::Wire as _;

const B: u16 = 3300;
const LOW: SlotRange = SlotRange {
    first: 0,
    last: 8191,
};

struct Side {
    store: Store,
    index: u64,
    time_ms: u64,
}

impl Side {
    fn new() -> Self {
        let mut side = Side {
            store: Store::new(Arc::new(MemoryEngine::new())),
            index: 0,
            time_ms: 1_000_000,
        };
        side.entry(|txn| txn.create_removal_history());
        side
    }

    fn entry<T>(&mut self, work: impl FnOnce(&mut Txn<'_>) -> T) -> T {
        self.index += 1;
        let base = self.store.read().unwrap();
        let mut txn = Txn::new(
            &base,
            self.index,
            self.time_ms,
            self.index,
            Limits::default(),
        )
        .unwrap();
        txn.collect_removals();
        txn.remove_due(0, 1000).unwrap();
        let result = work(&mut txn);
        txn.record_removals().unwrap();
        self.time_ms = txn.replicated_ms();
        let changes = txn.end();
        drop(base);
        self.store
            .write(changes.memtable, &mark(self.index))
            .unwrap();
        result
    }

    fn run(&mut self, line: &str) -> Reply {
        let args = Vec::from_iter(line.split(' ').map(str::as_bytes));
        let spec = command::lookup(&args).unwrap();
        self.entry(|txn| command::run_write(spec, &Call::new(&args, 0), txn).unwrap())
    }

    fn try_step(&mut self, step: &Step) -> Reply {
        let decoded = Step::decode(&step.encode()).unwrap();
        self.entry(|txn| decoded.apply(txn).unwrap())
    }

    #[track_caller]
    fn step(&mut self, step: Step) -> Reply {
        let reply = self.try_step(&step);
        assert!(!reply.is_error(), "{step:?}: {reply:?}");
        reply
    }

    fn read<T>(&self, read: impl FnOnce(&View<'_>) -> T) -> T {
        let base = self.store.read().unwrap();
        read(&View::new(&base, self.time_ms, self.time_ms).unwrap())
    }

    fn state(&self) -> ShardState {
        self.read(|view| ShardState::read(view).unwrap().unwrap())
    }

    fn verdict(&self, wanted: SlotUse) -> Verdict {
        self.read(|view| view.ownership().unwrap().unwrap().verdict(wanted))
    }

    /// The records in a snapshot, which must be consistent.
    fn stored_keys(&self) -> u64 {
        let (base, mut file) = (self.store.read().unwrap(), Vec::new());
        snapshot::write(&base, base.mark(), &mut file).unwrap();
        snapshot::verify(&mut &file[..]).unwrap().keys
    }

    fn copy(&self, range: SlotRange, bytes: usize) -> (Vec<Chunk>, u128) {
        let mut copier = Copier::new(range);
        let chunks = std::iter::from_fn(|| self.read(|view| copier.next(view, bytes).unwrap()));
        (chunks.collect(), copier.digest())
    }

    fn discard(&mut self) {
        while self.state().has_leftovers() {
            self.step(Step::Discard);
        }
    }
}

/// The shard with this id, in the cluster with the same number.
fn shard(id: u64) -> Shard {
    Shard {
        id,
        name: format!("shard{id}"),
        cluster: id.into(),
        generation: 0,
        version: 0,
        is_removed: false,
        members: Vec::new(),
    }
}

/// Shard 0 with all slots, and shard 1.
fn pair() -> [Side; 2] {
    let [mut first, mut second] = [Side::new(), Side::new()];
    first.step(Step::Found(9, shard(0)));
    let mut map = first.state().map;
    map.learn_shard(&shard(1));
    second.step(Step::Enlist(1, map.clone(), Definitions::default()));
    first.step(Step::Learn(map));
    [first, second]
}

/// The first step of a move, and the `Prepare` that follows.
fn begin(source: &mut Side, range: SlotRange) -> (MoveId, Step) {
    let own = source.state().own().id;
    source.step(Step::Begin(1 - own, range));
    let details = source.state().moving().unwrap().2;
    let id = MoveId {
        source: own.into(),
        number: details.number,
    };
    let libraries = source.read(|view| libraries_digest(view).unwrap());
    (id, Step::Prepare(id, range, details.epoch, libraries))
}

fn freeze(source: &mut Side, target: &mut Side) -> MoveId {
    let (id, prepare) = begin(source, LOW);
    target.step(prepare);
    source.step(Step::Freeze(id.number));
    id
}

fn make_ready(source: &mut Side, target: &mut Side) -> MoveId {
    let id = freeze(source, target);
    let chunks = source.copy(LOW, 1 << 20).0;
    for (number, chunk) in (0..).zip(&chunks) {
        target.step(Step::Load(id, number, chunk.clone()));
    }
    target.step(Step::Ready(id, chunks.len() as u64));
    id
}

fn conclusion(source: &Side, id: MoveId) -> Step {
    let (phase, _, details) = source.state().moving().unwrap();
    let time_ms = details.decided_ms;
    Step::Conclude(id, (phase == Phase::Moved).then_some(Handover { time_ms }))
}

fn fill(side: &mut Side) {
    let elements = Vec::from_iter((0..600).map(|n| format!("element-{n:020}"))).join(" ");
    for line in [
        &format!("RPUSH {{b}}list {elements}"),
        &format!("SADD {{b}}set {elements}"),
        "SET {b}ttl x PX 5000",
        "HSET {b}hash f 1 g 2",
        "HPEXPIRE {b}hash 5000 FIELDS 1 f",
        "SET c 1",
        "COPY c c DB 3",
        "SET a stays",
        "ONCE.TOKENFOR b",
    ] {
        assert!(!side.run(line).is_error(), "{line}");
    }
}

#[test]
fn a_copy_is_hidden_and_consistent_after_every_chunk() {
    let [mut source, mut target] = pair();
    fill(&mut source);
    let id = freeze(&mut source, &mut target);
    let (chunks, digest) = source.copy(LOW, 1500);
    assert!(chunks.len() > 20);
    for (number, chunk) in (0..).zip(&chunks) {
        assert_ne!(target.copy(LOW, 1 << 20).1, digest);
        target.step(Step::Load(id, number, chunk.clone()));
        assert!(target.stored_keys() > 0);
        for line in [
            "DBSIZE",
            "KEYS *",
            "SCAN 0",
            "RANDOMKEY",
            "CLUSTER COUNTKEYSINSLOT 3300",
        ] {
            assert_eq!(target.run(line), Side::new().run(line), "{line}");
        }
    }
    assert_eq!(target.copy(LOW, 1 << 20).1, digest);
    target.step(Step::Ready(id, chunks.len() as u64));
    source.step(Step::Decide(id.number, true));
    assert_eq!(
        (source.run("DBSIZE"), source.stored_keys()),
        (Reply::Int(1), 7)
    );
    target.step(conclusion(&source, id));
    assert_eq!(target.run("DBSIZE"), Reply::Int(5));
    assert_eq!(target.run("LLEN {b}list"), Reply::Int(600));
    source.step(Step::Close(id.number));
    source.discard();
    assert_eq!(
        (source.stored_keys(), source.copy(LOW, 1 << 20)),
        (1, (Vec::new(), 0))
    );
}

#[test]
fn an_abort_in_the_middle_of_a_collection_leaves_nothing() {
    let [mut source, mut target] = pair();
    fill(&mut source);
    let id = freeze(&mut source, &mut target);
    let chunks = source.copy(LOW, 1500).0;
    for (number, chunk) in (0..).zip(&chunks[..5]) {
        target.step(Step::Load(id, number, chunk.clone()));
    }
    assert!(
        target
            .try_step(&Step::Load(id, 7, chunks[7].clone()))
            .is_error()
    );
    let mut cut = chunks[5].clone();
    cut.records.truncate(cut.records.len() - 1);
    assert!(target.try_step(&Step::Load(id, 5, cut)).is_error());
    assert_eq!(source.step(Step::Decide(id.number, false)), Reply::Int(0));
    assert_eq!(source.step(Step::Decide(id.number, true)), Reply::Int(0));
    target.step(conclusion(&source, id));
    target.discard();
    assert_eq!(target.stored_keys(), 0);
    assert_eq!(source.verdict(SlotUse::Write(B)), Verdict::Serve);
}

#[test]
fn a_key_that_expires_during_a_move_stays_expired_on_a_slower_target() {
    let [mut source, mut target] = pair();
    fill(&mut source);
    let id = make_ready(&mut source, &mut target);
    assert_eq!(source.verdict(SlotUse::Read(B)), Verdict::Serve);
    assert_eq!(source.verdict(SlotUse::Write(B)), Verdict::Hold);
    assert_eq!(target.verdict(SlotUse::Read(B)), Verdict::Hold);
    let digest = source.copy(LOW, 1 << 20).1;
    source.time_ms += 6000;
    assert_eq!(
        (source.run("GET {b}ttl"), source.run("DBSIZE")),
        (Reply::Null, Reply::Int(5))
    );
    assert_eq!(source.copy(LOW, 1 << 20).1, digest);
    source.step(Step::Decide(id.number, true));
    target.step(conclusion(&source, id));
    assert_eq!(
        (target.run("GET {b}ttl"), target.run("HLEN {b}hash")),
        (Reply::Null, Reply::Int(1))
    );
    assert_eq!(target.stored_keys(), 5);
}

#[test]
fn a_flush_ends_an_undecided_move_and_waits_for_a_ready_one() {
    let [mut source, mut target] = pair();
    fill(&mut source);
    let id = make_ready(&mut source, &mut target);
    assert_eq!(target.verdict(SlotUse::Flush), Verdict::Hold);
    source.run("FLUSHDB");
    assert_eq!(source.step(Step::Decide(id.number, true)), Reply::Int(0));
    target.step(conclusion(&source, id));
    source.step(Step::Close(id.number));
    target.discard();

    let id = freeze(&mut source, &mut target);
    assert!(target.run("IMPORT BEGIN token 1 source").is_error());
    target.run("FLUSHALL");
    assert!(target.try_step(&Step::Ready(id, 0)).is_error());
}

#[test]
fn late_and_repeated_steps_never_give_a_slot_two_owners_or_lose_a_write() {
    for seed in 0..12 {
        let (mut random, mut sides) = (StdRng::seed_from_u64(seed), pair());
        let (mut sent, mut count, mut handovers): (Vec<(usize, Step)>, i64, u32) =
            (Vec::new(), 0, 0);
        // Delivers a step among old ones, and writes wherever the slot is served.
        let mut deliver = |sides: &mut [Side; 2], to: usize, step: Step| {
            for _ in 0..random.random_range(0..3).min(sent.len()) {
                let (to, old) = &sent[sent.len() - 1 - random.random_range(0..sent.len().min(24))];
                sides[*to].try_step(old);
            }
            let reply = sides[to].try_step(&step);
            sent.push((to, step));
            let serves = |side: &&mut Side| side.verdict(SlotUse::Read(B)) == Verdict::Serve;
            let mut serving = Vec::from_iter(sides.iter_mut().filter(serves));
            assert!(serving.len() <= 1, "seed {seed}");
            if let Some(side) = serving
                .pop()
                .filter(|it| it.verdict(SlotUse::Write(B)) == Verdict::Serve)
            {
                count += 1;
                assert_eq!(side.run("INCR b"), Reply::Int(count), "seed {seed}");
            }
            // The source's leader may change at any time.
            !reply.is_error() && random.random_range(0..12) > 0
        };
        let range = SlotRange::new(B, B).unwrap();
        for _ in 0..16 {
            let from = usize::from(sides[1].state().ownership.owned.contains(B));
            sides.iter_mut().for_each(Side::discard);
            let ((id, prepare), to) = (begin(&mut sides[from], range), 1 - from);
            let is_ready = deliver(&mut sides, to, prepare)
                && deliver(&mut sides, from, Step::Freeze(id.number))
                && {
                    let chunks = sides[from].copy(range, 1).0;
                    let mut loads = (0..)
                        .zip(&chunks)
                        .map(|(n, it)| Step::Load(id, n, it.clone()));
                    loads.all(|load| deliver(&mut sides, to, load))
                        && deliver(&mut sides, to, Step::Ready(id, chunks.len() as u64))
                };
            deliver(&mut sides, from, Step::Decide(id.number, is_ready));
            handovers += u32::from(is_ready);
            let conclusion = conclusion(&sides[from], id);
            deliver(&mut sides, to, conclusion);
            deliver(&mut sides, from, Step::Close(id.number));
            assert!(
                sides.iter().all(|side| side.state().moving().is_none()),
                "seed {seed}"
            );
        }
        assert!(
            handovers > 2 && count > 30,
            "seed {seed}: {handovers}, {count}"
        );
    }
}

fn successor(id: u64) -> Shard {
    Shard {
        cluster: 77,
        generation: 1,
        ..shard(id)
    }
}

/// The cluster 77 of `copy` replaces its shard. The shards in `gone` do not answer.
fn succession(copy: &Side, gone: &[ShardId]) -> Succession {
    let (holdings, stock) = copy.read(|view| Stock::brought(view, false).unwrap());
    let state = copy.state();
    Succession {
        own: state.own().succeeded_by(77, Vec::new()),
        old_cluster: state.own().cluster,
        holdings,
        stock,
        known: state.map,
        awaited: gone.iter().map(|id| (*id, None)).collect(),
        writes: None,
        keeps_doubts: true,
    }
}

fn running(side: &Side) -> Running {
    side.read(|view| Running::read(view).unwrap())
}

#[test]
fn a_replacement_settles_an_open_move_without_losing_the_only_copy() {
    // The target is replaced after the decision, by a backup from before the move.
    let [mut source, mut target] = pair();
    fill(&mut source);
    let id = make_ready(&mut source, &mut target);
    source.step(Step::Decide(id.number, true));
    source.step(Step::Replace(successor(1), Holdings::default()));
    assert_eq!(source.run("DBSIZE"), Reply::Int(6));
    assert_eq!(source.state().map.run_at(B).epoch, 3);

    // The source is replaced while the target is ready. Only a known abort keeps the slots there.
    for is_aborted in [false, true] {
        let [mut source, mut target] = pair();
        fill(&mut source);
        let id = make_ready(&mut source, &mut target);
        if is_aborted {
            source.step(Step::Decide(id.number, false));
        }
        let holdings = source.read(|view| Holdings::read(view).unwrap());
        target.step(Step::Replace(successor(0), holdings.clone()));
        assert!(target.try_step(&begin_of_old_cluster(id)).is_error());
        let (succession, running) = (succession(&source, &[]), [running(&target)]);
        let plan = succession.plan(&running).unwrap();
        source.step(succession.conclusion(plan, None));
        let sizes = [source.run("DBSIZE"), target.run("DBSIZE")];
        assert_eq!(
            sizes,
            if is_aborted { [6, 0] } else { [1, 5] }.map(Reply::Int)
        );
        source.discard();
        assert_eq!(source.stored_keys(), if is_aborted { 7 } else { 1 });
    }
}

fn begin_of_old_cluster(id: MoveId) -> Step {
    let later = MoveId {
        number: id.number + 100,
        ..id
    };
    Step::Prepare(later, SlotRange::new(9000, 9000).unwrap(), 2, 0)
}

#[test]
fn a_map_with_a_run_for_each_slot_is_stored_and_merged_in_any_order() {
    let [mut first, _] = pair();
    let mut ours = first.state().map;
    ours.learn_shard(&shard(2));
    let mut theirs = ours.clone();
    let striped = |modulus: u16, owner| {
        move |slot: u16, run| match slot % modulus {
            0 => Run {
                owner,
                epoch: 1 + owner,
                ..run
            },
            _ => run,
        }
    };
    ours.rebuild(SlotRange::ALL.slots(), striped(2, 1));
    theirs.rebuild(SlotRange::ALL.slots(), striped(3, 2));
    let (mut one, mut other) = (ours.clone(), theirs.clone());
    one.merge(&theirs, None);
    other.merge(&ours, None);
    assert!(one == other && [4, 5, 6].map(|slot| one.run_at(slot).owner) == [1, 0, 2]);

    // No map takes a slot from its owner.
    first.step(Step::Learn(one.clone()));
    assert_eq!(first.state().map.ranges_of(0, false), [SlotRange::ALL]);
    let mut third = Side::new();
    one.learn_shard(&shard(3));
    third.step(Step::Enlist(3, one.clone(), Definitions::default()));
    assert!(third.state().map == one && one.encode().len() > 64 << 10);
}

#[test]
fn a_survey_takes_whole_slots_up_to_its_budget_and_at_least_one() {
    let mut side = Side::new();
    for line in [
        "SET b 1",
        "SET {b}2 1",
        "SET c 1",
        "COPY c c DB 3",
        "SET d 1",
    ] {
        side.run(line);
    }
    let survey = |first, budget| {
        let range = SlotRange::new(first, 16383).unwrap();
        let (range, size) = side.read(|view| survey(view, range, budget, u64::MAX).unwrap());
        (range.last, size.keys)
    };
    assert_eq!(survey(0, 0), (B - 1, 0));
    assert_eq!(survey(B, 0), (B, 2));
    assert_eq!(survey(0, 900), (slot(b"c") - 1, 2));
    assert_eq!(survey(0, 1200), (slot(b"d") - 1, 4));
    assert_eq!(survey(0, 9999), (16383, 5));
}

#[test]
fn a_move_is_aborted_if_its_target_has_been_removed() {
    let [mut source, mut target] = pair();
    fill(&mut source);
    let id = make_ready(&mut source, &mut target);
    // A third shard has removed the target.
    let mut map = source.state().map;
    map.learn_shard(&Shard {
        is_removed: true,
        ..shard(1)
    });
    source.step(Step::Learn(map));
    assert_eq!(source.step(Step::Decide(id.number, true)), Reply::Int(0));
    assert_eq!(source.run("DBSIZE"), Reply::Int(6));
}

#[test]
fn a_replacement_with_an_older_copy_of_the_moved_slots_does_not_get_them() {
    // Backups from before there were shards, and from a shard that once had all slots.
    let [mut unsharded, mut former_owner] = [Side::new(), pair().into_iter().next().unwrap()];
    for backup in [&mut unsharded, &mut former_owner] {
        backup.run("SET old 1");
        let [mut source, mut target] = pair();
        fill(&mut source);
        let id = make_ready(&mut source, &mut target);
        source.step(Step::Decide(id.number, true));
        let holdings = backup.read(|view| Holdings::read(view).unwrap());
        source.step(Step::Replace(successor(1), holdings));
        assert_eq!(source.run("DBSIZE"), Reply::Int(6));
    }
}

#[test]
fn a_replacement_that_has_served_the_moved_slots_keeps_them() {
    let [mut source, mut target] = pair();
    fill(&mut source);
    let id = make_ready(&mut source, &mut target);
    source.step(Step::Decide(id.number, true));
    target.step(conclusion(&source, id));
    let holdings = target.read(|view| Holdings::read(view).unwrap());
    source.step(Step::Replace(successor(1), holdings));
    assert_eq!(source.run("DBSIZE"), Reply::Int(1));
}

#[test]
fn a_dropped_index_is_discarded_when_a_second_shard_joins() {
    let mut first = Side::new();
    assert_eq!(first.run("FT.CREATE i SCHEMA t TAG"), Reply::Ok);
    first.run("HSET a t x");
    assert_eq!(first.run("FT.DROPINDEX i"), Reply::Ok);
    let is_indexed = |side: &Side| side.read(|view| view.databases().unwrap().any_indexed());
    assert!(is_indexed(&first));
    first.step(Step::Found(9, shard(0)));
    let mut map = first.state().map;
    map.learn_shard(&shard(1));
    first.step(Step::Learn(map));
    assert!(!is_indexed(&first));
    assert_eq!(first.stored_keys(), 1);
}
