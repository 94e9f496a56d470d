//! Clusters that are copied and rolled back while they write to one archive.

mod rebuilds;

use std::collections::{BTreeMap, BTreeSet};

use kvd_core::keyspace::snapshot;
use kvd_core::level::{EMPTY_REPLACEMENT_LEVEL, HISTORY_LEVEL};
use openraft::EntryPayload;

use crate::archive::piece::{Kind, Piece};
use crate::archive::*;
use crate::env::Random;
use crate::progress::hidden;
use crate::raft::apply::entries::executor::Executor;
use crate::raft::apply::entries::history::HistoryHash;
use crate::raft::apply::position::Position;
use crate::raft::codec::Payload;
use crate::raft::entry::{self, Group, Stamp};
use crate::raft::fixtures::{executor, group, stamp};
use crate::raft::{Entry, Proposal, log_id};

const CLUSTER: u128 = 0xc1 << 120;

/// What a copy of a cluster's directories holds.
#[derive(Clone)]
struct Cluster {
    id: u128,
    entries: Vec<Entry>,
    /// The first entry that is not purged.
    kept: usize,
    level: u16,
}

/// A leader's place in the archive.
#[derive(Clone, Copy)]
struct Leader {
    folder: Folder,
    next: u64,
}

struct World {
    root: tempfile::TempDir,
    store: Store,
    random: Random,
    now_ms: u64,
    /// Every state that a cluster has had, as a snapshot.
    states: BTreeSet<Vec<u8>>,
}

fn state_of(executor: &Executor) -> Vec<u8> {
    let (view, mut bytes) = (executor.store().read().unwrap(), Vec::new());
    snapshot::write(&view, view.mark(), &mut bytes).unwrap();
    bytes
}

impl Cluster {
    fn applied(&self) -> u64 {
        self.entries.len() as u64 - 1
    }

    fn executed(&self) -> Executor {
        let mut executor = executor();
        executor.apply(self.entries.iter()).unwrap();
        executor
    }

    fn source(&self) -> Source {
        let history = (self.entries.iter()).fold(HistoryHash::NONE, HistoryHash::after);
        let log = self.entries[self.kept..].to_vec();
        let read = move |range: std::ops::RangeInclusive<u64>| {
            let wanted = log.iter().filter(|it| range.contains(&it.log_id.index));
            Ok(wanted.take(2).cloned().collect())
        };
        Source::new(Box::new(read), self.applied(), history)
    }
}

impl World {
    fn new(seed: u64) -> Self {
        let root = tempfile::tempdir().unwrap();
        World {
            store: Store::open(&Location::Directory(root.path().to_owned()), 0).unwrap(),
            root,
            random: Random::from_seed(seed),
            now_ms: 1000,
            states: BTreeSet::new(),
        }
    }

    fn below(&self, bound: usize) -> usize {
        (self.random.next() % bound as u64) as usize
    }

    fn append(&mut self, cluster: &mut Cluster, term: u64, payload: Payload) {
        let log_id = log_id(term, cluster.entries.len() as u64);
        cluster.entries.push(Entry { log_id, payload });
        self.states.insert(state_of(&cluster.executed()));
    }

    fn bootstrap(&mut self, level: u16) -> Cluster {
        let mut cluster = self.empty(level);
        self.write(&mut cluster, 1);
        cluster
    }

    fn empty(&mut self, level: u16) -> Cluster {
        let (entries, kept) = (Vec::new(), 0);
        let mut cluster = Cluster {
            id: CLUSTER,
            entries,
            kept,
            level,
        };
        self.append(&mut cluster, 0, EntryPayload::Blank);
        self.elect(&mut cluster);
        cluster
    }

    fn elect(&mut self, cluster: &mut Cluster) {
        let term = cluster.entries.last().unwrap().log_id.leader_id.term;
        self.append(cluster, term + 1, EntryPayload::Blank);
    }

    fn write(&mut self, cluster: &mut Cluster, count: usize) {
        for _ in 0..count {
            let write = group(&["APPEND", "writes", &format!("{},", self.now_ms)]);
            self.propose(cluster, write);
        }
    }

    fn propose(&mut self, cluster: &mut Cluster, batch: Group) {
        self.now_ms += 1000;
        let stamp = Stamp {
            seed: self.random.next(),
            ..stamp(cluster.level, self.now_ms)
        };
        let proposal = Proposal::new(entry::encode(stamp, &[batch]));
        let term = cluster.entries.last().unwrap().log_id.leader_id.term;
        self.append(cluster, term, EntryPayload::Normal(proposal));
    }

    fn judge<T>(&self, cluster: &Cluster, compare: impl FnOnce(&mut Judge<'_>) -> T) -> T {
        compare(&mut Judge {
            store: &self.store,
            inner: &InnerHashes::default(),
            source: cluster.source(),
        })
    }

    fn claim(&self, cluster: &Cluster, last_used: Option<Folder>) -> Leader {
        let listings = Listing::of_cluster(&self.store, cluster.id).unwrap();
        let unused = Folder {
            cluster: cluster.id,
            id: u128::from(self.random.next()) << 64,
        };
        let claim = self.judge(cluster, |judge| judge.claim(&listings, last_used, unused));
        let Claim {
            folder,
            end,
            departure,
        } = claim.unwrap();
        departure.inspect(|it| it.write(&self.store).unwrap());
        let next = end.map_or(0, |piece| piece.last + 1);
        Leader { folder, next }
    }

    /// Archives the entries up to `last`, without a look at the archive.
    fn copy(&self, cluster: &Cluster, leader: &mut Leader, last: u64) {
        if leader.next < cluster.kept as u64 {
            leader.next = self.take_base(cluster, leader.folder) + 1;
        }
        while leader.next <= last {
            let earlier = &cluster.entries[..leader.next as usize];
            let time_after = crate::raft::apply::entries::inspect::time_after;
            let time_ms = earlier.iter().fold(0, |ms, entry| time_after(entry, ms));
            let source = cluster.source();
            let (piece, body) = source
                .cut(leader.folder, leader.next..=last, time_ms)
                .unwrap();
            (piece.write(&self.store, &mut |out| out.write_all(&body))).unwrap();
            leader.next = piece.last + 1;
        }
    }

    fn take_base(&self, cluster: &Cluster, folder: Folder) -> u64 {
        let executor = cluster.executed();
        let mark = executor.store().mark().unwrap();
        let base = Piece {
            before: Position::history_of(&mark),
            after: Position::history_of(&mark),
            ..Piece::at(folder, Kind::Base, mark.index, Position::time_of(&mark))
        };
        let state = state_of(&executor);
        (base.write(&self.store, &mut |out| out.write_all(&state))).unwrap();
        mark.index
    }

    /// Leaves a folder that has another history, archives everything, and expires what is older
    /// than `retention_ms`.
    fn tend(&self, cluster: &Cluster, leader: &mut Leader, retention_ms: u64) {
        let own = |leader: &Leader| {
            let listing = Listing::read(&self.store, leader.folder).unwrap();
            self.judge(cluster, |judge| judge.own_timeline(&listing).unwrap())
        };
        if own(leader).is_none() {
            *leader = self.claim(cluster, Some(leader.folder));
        }
        self.copy(cluster, leader, cluster.applied());
        // A purged log cannot be compared, so another history may show only beside the new pieces.
        if own(leader).is_none() {
            *leader = self.claim(cluster, Some(leader.folder));
            self.copy(cluster, leader, cluster.applied());
        }
        let mut timeline = own(leader).expect("nobody else has written meanwhile");
        if timeline.lacks_base_for(leader.next) {
            self.take_base(cluster, leader.folder);
        }
        // The files are all new, so only replicated time counts.
        let pieces = timeline.bases.iter_mut().chain(&mut timeline.logs);
        pieces.for_each(|piece| piece.modified_ms = piece.end_ms);
        let expired = timeline.expired(retention_ms).into_iter().map(Piece::path);
        self.store.delete(&Vec::from_iter(expired)).unwrap();
    }

    fn started(&mut self, cluster: &mut Cluster, writes: usize) -> Leader {
        self.elect(cluster);
        let mut leader = self.claim(cluster, None);
        self.write(cluster, writes);
        self.tend(cluster, &mut leader, u64::MAX);
        leader
    }

    fn open(&self, timeline: Option<u128>) -> Archive {
        let id = timeline.map_or(String::new(), |id| format!("{id:032x}"));
        Archive::open(&Location::Directory(self.root.path().to_owned()), &id).unwrap()
    }

    fn restore(&self, timeline: Option<u128>, moment: Moment) -> Result<Vec<u8>, String> {
        restore(&self.open(timeline), moment)
    }

    /// Whether a restore gives the state that `cluster` has now.
    fn restores(&self, timeline: Option<u128>, moment: Moment, cluster: &Cluster) -> bool {
        self.restore(timeline, moment).unwrap() == state_of(&cluster.executed())
    }

    #[track_caller]
    fn refuses(&self, timeline: Option<u128>, moment: Moment, reason: &str) {
        let error = self.restore(timeline, moment).map(drop).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}

fn restore(archive: &Archive, moment: Moment) -> Result<Vec<u8>, String> {
    let plan = archive.plan(moment, hidden).map_err(|it| it.to_string())?;
    let mut executor = executor();
    if let Some((base, mark)) = &plan.base {
        let body = base.open(&archive.store).unwrap();
        crate::raft::snapshot::replace(body, mark, executor.store()).unwrap();
        executor.reload().unwrap();
    }
    let logs = plan.logs.iter();
    let entries = logs.flat_map(|log| log.entries(&archive.store).unwrap());
    let entries = BTreeMap::from_iter(entries.map(|entry| (entry.log_id.index, entry)));
    let wanted = plan.first()..=plan.target.index;
    let entries = entries.iter().filter(|(index, _)| wanted.contains(index));
    executor.apply(entries.map(|(_, entry)| entry)).unwrap();
    Ok(state_of(&executor))
}

fn at(index: u64) -> Moment {
    Moment::Exact(Target::after(index))
}

#[test]
fn a_rollback_begins_a_timeline_and_both_histories_restore() {
    for (level, writes) in [HISTORY_LEVEL, EMPTY_REPLACEMENT_LEVEL]
        .map(|it| [(it, 15), (it, 2)])
        .concat()
    {
        let mut world = World::new(1);
        let mut old = world.bootstrap(level);
        world.started(&mut old, 1);
        let (mut new, copied_ms) = (old.clone(), world.now_ms);
        world.started(&mut old, 10);
        let leader = world.started(&mut new, writes);
        assert_ne!(leader.folder.id, CLUSTER);
        assert_eq!(world.claim(&new, None).folder, leader.folder);

        let timelines = world.open(None).timelines;
        assert_eq!(timelines.len(), 2);
        for (timeline, cluster) in timelines.iter().zip([&old, &new]) {
            // Both have the blank entry of the start after the copy.
            let shared = timeline.forks[0].shared.map(|point| point.index);
            assert_eq!((timeline.forks[0].parent, shared), (CLUSTER, Some(5)));
            assert!(world.restores(Some(timeline.id), Moment::Latest, cluster));
        }
        for timeline in [None, Some(CLUSTER)] {
            for moment in [at(5), Moment::Time(copied_ms + 999)] {
                let restored = world.restore(timeline, moment).unwrap();
                assert!(world.states.contains(&restored));
            }
            let later = [copied_ms + 1000, world.now_ms].map(Moment::Time);
            for moment in [Moment::Latest, at(6), at(15), later[0], later[1]] {
                world.refuses(timeline, moment, "forks after entry 5 at");
            }
        }
    }
}

#[test]
fn a_branch_keeps_its_id_when_its_writer_moves_to_a_new_folder() {
    let mut world = World::new(1);
    let mut original = world.bootstrap(HISTORY_LEVEL);
    let mut leader = world.started(&mut original, 1);
    let (mut copy, mut other) = (original.clone(), leader);
    for (cluster, leader) in [(&mut original, &mut leader), (&mut copy, &mut other)] {
        world.write(cluster, 3);
        world.copy(cluster, leader, cluster.applied());
    }
    let id = world.open(None).timelines[0].id;
    assert!(world.restore(Some(CLUSTER), Moment::Latest).is_err());
    world.write(&mut original, 1);
    world.tend(&original, &mut leader, u64::MAX);
    for id in [id, leader.folder.id] {
        assert!(world.restores(Some(id), Moment::Latest, &original));
    }
}

#[test]
fn branches_stay_apart_when_their_parent_is_deleted() {
    let mut world = World::new(1);
    let mut original = world.bootstrap(HISTORY_LEVEL);
    let mut leader = world.started(&mut original, 1);
    let mut copy = original.clone();
    world.write(&mut original, 1);
    world.tend(&original, &mut leader, u64::MAX);
    let mut other = world.started(&mut copy, 1);
    world.tend(&original, &mut leader, u64::MAX);
    world.write(&mut copy, 2);
    world.tend(&copy, &mut other, u64::MAX);
    let parent = Folder::first_of(CLUSTER).to_string();
    std::fs::remove_dir_all(world.root.path().join(parent)).unwrap();

    // Only the copy reaches this time.
    let moment = Moment::Time(world.now_ms);
    for timeline in [None, Some(CLUSTER)] {
        world.refuses(timeline, moment, "forks at an unknown entry");
    }
    for (cluster, leader) in [(&original, leader), (&copy, other)] {
        assert!(world.restores(Some(leader.folder.id), Moment::Latest, cluster));
        assert_eq!(world.claim(cluster, None).folder, leader.folder);
    }
}

#[test]
fn a_departure_without_pieces_is_a_fork_and_is_taken_up_again() {
    let mut world = World::new(1);
    let mut old = world.bootstrap(HISTORY_LEVEL);
    world.started(&mut old, 1);
    let new = old.clone();
    world.started(&mut old, 1);
    let folder = world.claim(&new, None).folder;
    world.refuses(None, Moment::Latest, "forks after entry 4 at");
    assert_eq!(world.claim(&new, None).folder, folder);
}

#[test]
fn without_hashes_only_the_moments_after_a_visible_fork_are_refused() {
    let mut world = World::new(1);
    let mut original = world.bootstrap(EMPTY_REPLACEMENT_LEVEL);
    let mut leader = world.started(&mut original, 2);
    let (mut copy, mut other) = (original.clone(), leader);
    // As release 0.3.0 writes, without a look at what is there.
    for (cluster, leader, writes) in [(&mut original, &mut leader, 4), (&mut copy, &mut other, 2)] {
        world.elect(cluster);
        world.write(cluster, writes);
        world.copy(cluster, leader, cluster.applied());
    }
    let ranges = world.open(None).timelines[0].ranges();
    assert_eq!(Vec::from_iter(ranges.iter().map(|it| it.to.index)), [6]);
    assert!(world.states.contains(&world.restore(None, at(6)).unwrap()));
    for moment in [at(7), Moment::Latest, Moment::Time(world.now_ms - 3000)] {
        world.refuses(None, moment, "diverge after entry 6 at");
    }

    original.level = HISTORY_LEVEL;
    let upgraded = world.started(&mut original, 2).folder.id;
    assert!(world.restores(Some(upgraded), Moment::Latest, &original));
    world.refuses(None, Moment::Latest, "forks after entry 6 at");
}

#[test]
fn pieces_that_an_old_release_appends_to_another_history_are_refused() {
    // The rolled-back cluster has a lower term, a higher one, or lacks the hashes.
    for (level, old_starts, new_starts) in [(9, 2, 1), (9, 1, 2), (HISTORY_LEVEL, 1, 1)] {
        let mut world = World::new(1);
        let mut old = world.bootstrap(EMPTY_REPLACEMENT_LEVEL);
        let mut leader = world.started(&mut old, 1);
        let mut new = old.clone();
        (0..old_starts).for_each(|_| world.elect(&mut old));
        world.write(&mut old, 2);
        old.level = level;
        world.write(&mut old, 1);
        world.copy(&old, &mut leader, old.applied());
        (0..new_starts).for_each(|_| world.elect(&mut new));
        world.write(&mut new, 8);
        world.copy(&new, &mut leader, new.applied());

        world.refuses(None, Moment::Latest, "continues another history");
        assert!(world.restores(None, at(old.applied()), &old));
    }
}

#[test]
fn a_new_gap_keeps_the_history_before_it() {
    let mut timeline = super::timeline(&[5, 500], &[(0, 9), (501, 502)], &[(10, 499)]);
    let first_base = timeline.bases[0];
    assert!(!timeline.expired(100_000).contains(&&first_base));
    timeline.logs.push(super::piece(Kind::Log, 503, 700));
    assert!(timeline.expired(100_000).contains(&&first_base));
}

/// A running cluster, with its leader's place and that of a deposed one.
struct Running {
    cluster: Cluster,
    leader: Leader,
    deposed: Option<(Leader, u64)>,
}

fn run(seed: u64) {
    let mut world = World::new(seed);
    let forks = !seed.is_multiple_of(4);
    let retention_ms = [u64::MAX, u64::MAX, 8000][world.below(3)];
    let mut cluster = world.bootstrap(HISTORY_LEVEL);
    let leader = world.started(&mut cluster, 1);
    let mut copies = vec![cluster.clone()];
    let mut running = vec![Running {
        cluster,
        leader,
        deposed: None,
    }];
    for _ in 0..40 {
        let (count, chosen) = (running.len(), world.below(running.len()));
        let Running {
            cluster,
            leader,
            deposed,
        } = &mut running[chosen];
        match world.below(14) {
            0..=3 => world.write(cluster, 1 + seed as usize % 2),
            4 | 5 => world.copy(cluster, leader, cluster.applied()),
            6 => world.tend(cluster, leader, retention_ms),
            7 => _ = world.take_base(cluster, leader.folder),
            8 => {
                *deposed = Some((*leader, cluster.applied()));
                world.elect(cluster);
                let last_used = (world.below(2) == 0).then_some(leader.folder);
                *leader = world.claim(cluster, last_used);
            }
            9 => {
                let late = deposed.take();
                if let Some((mut leader, last)) = late.filter(|it| it.0.next >= cluster.kept as u64)
                {
                    world.copy(cluster, &mut leader, last);
                }
            }
            // One purge in three passes the archive's end.
            10 if world.below(3) == 0 => cluster.kept = cluster.entries.len(),
            10 => cluster.kept = cluster.kept.max(leader.next as usize),
            11 => copies.push(cluster.clone()),
            action if forks => {
                let mut cluster = copies[world.below(copies.len())].clone();
                world.elect(&mut cluster);
                let started = Running {
                    leader: world.claim(&cluster, None),
                    cluster,
                    deposed: None,
                };
                if action == 12 || count == 3 {
                    running.remove(chosen);
                }
                running.push(started);
            }
            _ => {}
        }
    }
    // Each needs a write of its own before anything tells it from the others.
    for Running { cluster, .. } in &mut running {
        world.write(cluster, 1);
    }
    for _ in 0..2 {
        for one in &mut running {
            world.tend(&one.cluster, &mut one.leader, retention_ms);
        }
    }
    for Running {
        cluster, leader, ..
    } in &running
    {
        assert!(world.restores(Some(leader.folder.id), Moment::Latest, cluster));
    }
    let all = world.open(None);
    assert!(forks || all.timelines.len() == 1 && all.timelines[0].id == CLUSTER);
    assert!(running.len() == 1 || restore(&all, Moment::Latest).is_err());
    for timeline in &all.timelines {
        let (named, ranges) = (world.open(Some(timeline.id)), timeline.ranges());
        for index in 0..=timeline.end().unwrap().index {
            let is_listed =
                (ranges.iter()).any(|it| (it.from.index..=it.to.index).contains(&index));
            let restored = restore(&named, at(index));
            assert_eq!(restored.is_ok(), is_listed, "{index}: {:?}", restored.err());
            assert!(restored.iter().all(|state| world.states.contains(state)));
            // Without a name, a restore succeeds only where every branch gives the same.
            if let (Ok(named), Ok(unnamed)) = (restored, restore(&all, at(index))) {
                assert!(named == unnamed, "entry {index}");
            }
        }
    }
}

#[test]
fn every_restore_equals_a_state_that_existed() {
    for_each_seed(16, run);
}

#[test]
fn no_load_takes_from_a_rehearsal_an_abandoned_rebuild_or_another_set() {
    for_each_seed(8, rebuilds::run);
}

fn for_each_seed(count: u64, run: fn(u64)) {
    let number = |name| std::env::var(name).ok().map(|text| text.parse().unwrap());
    let first: u64 = number("KVD_SEED").unwrap_or(0);
    for seed in first..first + number("KVD_SEEDS").unwrap_or(count) {
        println!("KVD_SEED={seed}");
        run(seed);
    }
}
