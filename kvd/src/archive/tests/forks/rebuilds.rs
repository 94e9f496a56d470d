//! Sets of shards that are rebuilt from backups, rehearsed and given up, all with one archive.

use std::collections::BTreeSet;

use kvd_core::level::HISTORY_LEVEL;
use kvd_core::shards::{Definitions, Map, Shard, Step};
use kvd_core::wire::Wire as _;

use super::{Cluster, Leader, World, restore, state_of};
use crate::archive::{Moment, RunningSet};
use crate::progress::hidden;
use crate::raft::apply::entries::batch::META_SHARD;
use crate::raft::entry::GroupBuilder;

/// Two shards, and the truth about their past.
#[derive(Clone)]
struct Set {
    map: Map,
    shards: Vec<(Cluster, Leader)>,
    /// The clusters that served from each time on.
    periods: Vec<(u64, BTreeSet<u128>)>,
    /// The position of the set whose backup it was rebuilt from.
    parent: Option<usize>,
    is_running: bool,
}

impl Set {
    fn clusters(&self) -> BTreeSet<u128> {
        self.shards.iter().map(|(cluster, _)| cluster.id).collect()
    }

    fn has_had(&self, cluster: &u128) -> bool {
        self.periods.iter().any(|(_, all)| all.contains(cluster))
    }
}

impl World {
    fn new_id(&self) -> u128 {
        u128::from(self.random.next()) << 64
    }

    fn step(&mut self, cluster: &mut Cluster, step: &Step) {
        let mut group = GroupBuilder::internal();
        group.command(&[META_SHARD, &step.encode()]);
        self.propose(cluster, group.finish());
    }

    fn new_set(&mut self) -> Set {
        let mut shards = [0, 1].map(|_| {
            let mut cluster = Cluster {
                id: self.new_id(),
                ..self.empty(HISTORY_LEVEL)
            };
            let leader = self.started(&mut cluster, 0);
            (cluster, leader)
        });
        let [first, second] = [0, 1].map(|at| Shard {
            id: at as u64,
            name: format!("shard{at}"),
            cluster: shards[at].0.id,
            generation: 0,
            version: 0,
            is_removed: false,
            members: Vec::new(),
        });
        let mut map = Map::new(self.new_id(), first.clone());
        map.learn_shard(&second);
        self.step(&mut shards[0].0, &Step::Found(map.id, first));
        self.step(
            &mut shards[1].0,
            &Step::Enlist(1, map.clone(), Definitions::default()),
        );
        self.step(&mut shards[0].0, &Step::Learn(map.clone()));
        Set {
            periods: vec![(
                self.now_ms,
                map.shards.iter().map(|it| it.cluster).collect(),
            )],
            map,
            shards: shards.into(),
            parent: None,
            is_running: true,
        }
    }

    /// A fenced copy, as a new cluster.
    fn restored(&mut self, backup: &Cluster) -> (Cluster, Leader) {
        let mut cluster = Cluster {
            id: self.new_id(),
            kept: backup.entries.len(),
            ..backup.clone()
        };
        let leader = self.started(&mut cluster, 0);
        (cluster, leader)
    }

    /// Lets the copy at this position take its shard's place.
    fn replace(&mut self, set: &mut Set, at: usize) {
        set.map.shards[at].cluster = set.shards[at].0.id;
        set.map.shards[at].generation += 1;
        self.step(
            &mut set.shards[at].0,
            &Step::Rejoin(at as u64, set.map.clone()),
        );
        let other = &mut set.shards[1 - at].0;
        if set.map.of_cluster(other.id).is_some() {
            self.step(other, &Step::Learn(set.map.clone()));
            set.periods.push((self.now_ms, set.clusters()));
        }
    }

    /// The rebuild is given up unless both copies are `joined`.
    fn rebuild(&mut self, parent: usize, backup: &Set, joined: usize) -> Set {
        let mut set = Set {
            map: backup.map.clone(),
            shards: backup
                .shards
                .iter()
                .map(|it| self.restored(&it.0))
                .collect(),
            periods: Vec::new(),
            parent: Some(parent),
            is_running: joined == 2,
        };
        (0..joined).for_each(|at| self.replace(&mut set, at));
        set
    }

    fn archive(&self, set: &mut Set, retention_ms: u64) {
        for ((cluster, leader), shard) in set.shards.iter_mut().zip(&set.map.shards) {
            self.tend(cluster, leader, retention_ms);
            crate::archive::shard_name::record(&self.store, leader.folder, 0, &shard.name).unwrap();
        }
    }
}

pub(super) fn run(seed: u64) {
    let mut world = World::new(seed);
    let retention_ms = [u64::MAX, u64::MAX, 4000][world.below(3)];
    let mut sets = vec![world.new_set()];
    world.archive(&mut sets[0], retention_ms);
    let (mut backups, mut times_ms) = (vec![(0, sets[0].clone())], BTreeSet::new());
    for _ in 0..16 {
        times_ms.insert(world.now_ms);
        let running: Vec<_> = (0..sets.len()).filter(|at| sets[*at].is_running).collect();
        let (chosen, at) = (running[world.below(running.len())], world.below(2));
        let (set, mut new) = (&mut sets[chosen], None);
        let (parent, backup) = &backups[world.below(backups.len())];
        match world.below(12) {
            0 | 1 => world.write(&mut set.shards[at].0, 2),
            2 | 3 => _ = world.take_base(&set.shards[at].0, set.shards[at].1.folder),
            4 | 5 => backups.push((chosen, set.clone())),
            // It is a rehearsal while its parent runs.
            6 | 7 => new = Some(world.rebuild(*parent, backup, 2)),
            8 => new = Some(world.rebuild(*parent, backup, at)),
            9 => set.is_running = running.len() == 1,
            10 => {
                set.shards[at] = world.restored(&set.shards[at].0);
                world.replace(set, at);
            }
            _ => new = Some(world.new_set()),
        }
        world.archive(set, retention_ms);
        if let Some(new) = new {
            world.archive(sets.push_mut(new), retention_ms);
        }
    }
    for set in sets.iter().filter(|set| set.is_running) {
        check(&world, &sets, set, &times_ms, retention_ms == u64::MAX);
    }
}

/// A load into `set` gets only its own past. It may be refused only if pieces have expired.
fn check(world: &World, sets: &[Set], set: &Set, times_ms: &BTreeSet<u64>, is_whole: bool) {
    let archive = world.open(None);
    let running = RunningSet {
        id: Some(set.map.id),
        clusters: set.clusters().into_iter().collect(),
        timelines: set.shards.iter().map(|it| it.1.folder.id).collect(),
    };
    let ends = archive.select(&running, None, hidden).unwrap().timelines;
    let restored = ends
        .iter()
        .map(|id| restore(&archive.only(&[*id].into()), Moment::Latest).unwrap());
    let states = set.shards.iter().map(|it| state_of(&it.0.executed()));
    assert!(BTreeSet::from_iter(restored) == states.collect());

    let lineage = archive.lineage(&running, hidden).unwrap().unwrap();
    let ancestry = || std::iter::successors(Some(set), |it| Some(&sets[it.parent?]));
    for &time_ms in times_ms {
        let selected = lineage.at(Some(time_ms)).unwrap_or_default().timelines;
        assert!(
            selected
                .iter()
                .all(|id| ancestry().any(|it| it.has_had(id)))
        );
        let served = ancestry().find_map(|set| {
            let (_, clusters) = set.periods.iter().rfind(|it| it.0 <= time_ms)?;
            Some((set, clusters))
        });
        if is_whole && let Some((set, clusters)) = served {
            assert!(selected.is_superset(clusters), "{time_ms}");
            assert!(selected.iter().all(|id| set.has_had(id)), "{time_ms}");
        }
    }

    // The same shards without an archive of their own get no rebuild's data.
    let unarchived = RunningSet {
        id: running.id,
        ..RunningSet::default()
    };
    let selected = archive
        .select(&unarchived, None, hidden)
        .unwrap_or_default();
    let original = ancestry().last().unwrap();
    assert!(selected.timelines.iter().all(|id| original.has_had(id)));
}
