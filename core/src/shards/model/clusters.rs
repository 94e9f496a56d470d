//! Every state of one cluster that the search has met. Each is computed once, by the real steps.

use std::collections::HashMap;
use std::rc::Rc;

use crate::command::{self, Call};
use crate::keyspace::{Limits, SlotRange, SlotUse, Txn, View};
use crate::shards::label::Excerpt;
use crate::shards::{Chunk, Copier, Holdings, Running, ShardState, Step, Stock, libraries_digest};
use crate::wire::Wire as _;

/// The slots move in two halves. Each has one key, to which every write appends its number.
pub(super) const HALVES: [(SlotRange, &str); 2] = [
    (
        SlotRange {
            first: 0,
            last: 8191,
        },
        "b",
    ),
    (
        SlotRange {
            first: 8192,
            last: 16383,
        },
        "a",
    ),
];

/// One bit for each write.
pub(super) type WriteSet = u8;

/// A position in [`Clusters`].
pub(super) type ClusterAt = u32;

const TIME_MS: u64 = 1_000_000;

#[derive(Clone, Default)]
struct Disk {
    id: u128,
    entries: Excerpt,
    /// Stands for the log's index, of which only the order of moves matters.
    moves: u64,
}

pub(super) struct Cluster {
    disk: Disk,
    pub(super) state: ShardState,
    /// The stored writes of each half, hidden or not.
    pub(super) data: [WriteSet; 2],
    pub(super) answer: Running,
    pub(super) brought: (Holdings, Stock),
}

impl Cluster {
    pub(super) fn id(&self) -> u128 {
        self.disk.id
    }

    pub(super) fn is_fenced(&self) -> bool {
        self.state.is_copy_in(self.id()) || self.state.divergence().is_some()
    }

    pub(super) fn serves(&self, wanted: fn(u16) -> SlotUse, half: usize) -> bool {
        !self.is_fenced() && self.state.ownership.serves(wanted(HALVES[half].0.first))
    }

    pub(super) fn owns(&self, half: usize) -> bool {
        self.state.ownership.owned.contains(HALVES[half].0.first)
    }

    pub(super) fn libraries(&self) -> u128 {
        libraries_digest(&self.disk.view()).unwrap()
    }

    pub(super) fn copy(&self, range: SlotRange) -> Option<Chunk> {
        Copier::new(range).next(&self.disk.view(), 1 << 20).unwrap()
    }
}

impl Disk {
    fn view(&self) -> View<'_> {
        View::new(&self.entries, TIME_MS, TIME_MS).unwrap()
    }

    fn change<T>(&mut self, level: u16, work: impl FnOnce(&mut Txn<'_>) -> T) -> T {
        let txn = Txn::new(&self.entries, self.moves, TIME_MS, 0, Limits::default());
        let mut txn = txn.unwrap();
        txn.set_level(level);
        let result = work(&mut txn);
        let changes = txn.end().memtable;
        assert_eq!(changes.ranges().count(), 0);
        for (key, value) in changes.points() {
            match value {
                Some(value) => self.entries.0.insert(key.to_vec(), value.to_vec()),
                None => self.entries.0.remove(key),
            };
        }
        result
    }

    fn apply(&mut self, level: u16, step: Step) -> bool {
        self.moves += u64::from(matches!(step, Step::Begin(..)));
        !self
            .change(level, |txn| step.apply(txn).unwrap())
            .is_error()
    }

    fn state(&self) -> ShardState {
        ShardState::read(&self.view()).unwrap().unwrap()
    }
}

pub(super) struct Clusters {
    pub(super) level: u16,
    all: Vec<Rc<Cluster>>,
    /// By everything that later steps and decisions depend on.
    positions: HashMap<Vec<u8>, ClusterAt>,
    outcomes: HashMap<(ClusterAt, Vec<u8>), Option<ClusterAt>>,
}

impl Clusters {
    pub(super) fn new(level: u16) -> Self {
        Clusters {
            level,
            all: Vec::new(),
            positions: HashMap::new(),
            outcomes: HashMap::new(),
        }
    }

    pub(super) fn get(&self, at: ClusterAt) -> Rc<Cluster> {
        self.all[at as usize].clone()
    }

    /// An empty cluster with this id, after its first step.
    pub(super) fn start(&mut self, id: u128, step: Step) -> ClusterAt {
        let mut disk = Disk {
            id,
            ..Disk::default()
        };
        assert!(disk.apply(self.level, step));
        self.add(disk)
    }

    /// The same contents in a cluster with another id.
    pub(super) fn restore(&mut self, at: ClusterAt, id: u128) -> ClusterAt {
        let disk = self.get(at).disk.clone();
        self.add(Disk { id, ..disk })
    }

    /// `None` if the step is refused.
    pub(super) fn apply(&mut self, at: ClusterAt, step: Step) -> Option<ClusterAt> {
        let input = (at, step.encode());
        if let Some(outcome) = self.outcomes.get(&input) {
            return *outcome;
        }
        let mut disk = self.get(at).disk.clone();
        let is_applied = disk.apply(self.level, Step::decode(&input.1).unwrap());
        let outcome = is_applied.then(|| self.add(disk));
        self.outcomes.insert(input, outcome);
        outcome
    }

    pub(super) fn write(&mut self, at: ClusterAt, half: usize, number: u8) -> ClusterAt {
        let input = (at, vec![0, half as u8, number]);
        if let Some(Some(outcome)) = self.outcomes.get(&input) {
            return *outcome;
        }
        let (mut disk, value) = (self.get(at).disk.clone(), [number]);
        let args = [b"APPEND", HALVES[half].1.as_bytes(), &value];
        let (spec, call) = (command::lookup(&args).unwrap(), Call::new(&args, 0));
        let reply = disk.change(self.level, |txn| command::run_write(spec, &call, txn));
        assert!(!reply.unwrap().is_error());
        let outcome = self.add(disk);
        self.outcomes.insert(input, Some(outcome));
        outcome
    }

    fn add(&mut self, mut disk: Disk) -> ClusterAt {
        let mut state = disk.state();
        // As its leader would, at once.
        while state.has_leftovers() && !state.is_copy_in(disk.id) && state.divergence().is_none() {
            assert!(disk.apply(self.level, Step::Discard));
            state = disk.state();
        }
        let view = disk.view();
        let data = HALVES.map(|(_, key)| {
            let value = view.get_string(key.as_bytes()).unwrap().unwrap_or_default();
            value.iter().map(|number| 1 << number).sum::<WriteSet>()
        });
        let (answer, slots) = (Running::read(&view).unwrap(), state.ownership.state);
        let mut local = state.local.clone();
        if slots.moving.is_none() {
            local.details = Default::default();
        }
        let mut key = Vec::from(data);
        (disk.id, disk.moves).put(&mut key);
        (slots.moving, slots.hidden).put(&mut key);
        state.map.put(&mut key);
        local.put(&mut key);
        state.lineage.put(&mut key);
        answer.doubted.put(&mut key);
        if let Some(at) = self.positions.get(&key) {
            return *at;
        }
        let (at, brought) = (
            self.all.len() as ClusterAt,
            Stock::brought(&view, false).unwrap(),
        );
        self.positions.insert(key, at);
        self.all.push(Rc::new(Cluster {
            disk,
            state,
            data,
            answer,
            brought,
        }));
        at
    }
}
