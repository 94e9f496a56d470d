//! What leaders and operators do, in the order in which `node::shards` proposes the steps.
//!
//! Each action takes the three shards and returns them changed, or `None` if it is not possible. A
//! lost message is an action that is not taken.

use std::rc::Rc;

use super::clusters::{Cluster, ClusterAt, Clusters, HALVES};
use super::released;
use crate::command::session::shard::Writes;
use crate::keyspace::Phase;
use crate::level::HISTORY_LEVEL;
use crate::shards::{
    Definitions, Handover, Map, MoveId, Running, Shard, ShardId, Step, Succession,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Place {
    Up(ClusterAt),
    Down,
    /// Removed, and stopped for good.
    Removed,
}

/// The position of a shard is its id.
pub(super) type Places = [Place; 3];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Action {
    Begin {
        from: usize,
        to: usize,
        half: usize,
    },
    /// The source's next step, or that of its target.
    Advance(usize),
    Abort(usize),
    Tell {
        from: usize,
        to: usize,
    },
    Remove(usize),
    Claim {
        shard: usize,
        half: usize,
    },
    /// It ends early if it is given a number of admissions.
    Replace {
        shard: usize,
        writes: Option<Writes>,
        admissions: Option<usize>,
    },
}

pub(super) struct Scene<'c> {
    pub(super) clusters: &'c mut Clusters,
    pub(super) places: Places,
    /// A replacement has asked the operator to choose.
    pub(super) has_asked: bool,
}

impl<'c> Scene<'c> {
    pub(super) fn new(clusters: &'c mut Clusters, places: Places) -> Self {
        Scene {
            clusters,
            places,
            has_asked: false,
        }
    }

    /// Three shards, of which the first two have one half each.
    pub(super) fn first(clusters: &'c mut Clusters) -> Self {
        let shard = |id: ShardId| Shard {
            id,
            name: format!("shard{id}"),
            cluster: u128::from(id) + 1,
            generation: 0,
            version: 0,
            is_removed: false,
            members: Vec::new(),
        };
        let mut map = Map::new(9, shard(0));
        (1..3).for_each(|id| map.learn_shard(&shard(id)));
        let places = [0, 1, 2].map(|id| {
            let step = match id {
                0 => Step::Found(9, shard(0)),
                _ => Step::Enlist(id, map.clone(), Definitions::default()),
            };
            Place::Up(clusters.start(shard(id).cluster, step))
        });
        let mut scene = Scene::new(clusters, places);
        scene.tell(1, 0).unwrap();
        scene.begin(0, 1, 1).unwrap();
        while scene.advance(0).is_some() {}
        scene.tell(0, 2).unwrap();
        scene
    }

    pub(super) fn up(&self, shard: usize) -> Option<Rc<Cluster>> {
        match self.places[shard] {
            Place::Up(at) => Some(self.clusters.get(at)),
            _ => None,
        }
    }

    pub(super) fn serving(&self, shard: usize) -> Option<Rc<Cluster>> {
        self.up(shard).filter(|cluster| !cluster.is_fenced())
    }

    /// The shard `to`, if it serves and is the cluster that `from` knows.
    fn reach(&self, from: &Cluster, to: usize) -> Option<Rc<Cluster>> {
        let known = from.state.map.shard(to as ShardId)?;
        self.serving(to).filter(|it| it.id() == known.cluster)
    }

    pub(super) fn commit(&mut self, shard: usize, step: Step) -> Option<()> {
        let Place::Up(at) = self.places[shard] else {
            return None;
        };
        self.places[shard] = Place::Up(self.clusters.apply(at, step)?);
        Some(())
    }

    /// The one shard that an action neither reads nor changes, if there is one.
    pub(super) fn bystander(&self, action: Action) -> Option<usize> {
        match action {
            Action::Begin { from, to, .. } | Action::Tell { from, to } => Some(3 - from - to),
            Action::Advance(source) | Action::Abort(source) => {
                let moving = self.up(source).and_then(|it| it.state.moving());
                Some(3 - source - moving.map_or((source + 1) % 3, |it| it.2.peer as usize))
            }
            Action::Claim { shard, .. } => Some((shard + 1) % 3),
            Action::Remove(_) | Action::Replace { .. } => None,
        }
    }

    pub(super) fn take(&mut self, action: Action) -> Option<()> {
        match action {
            Action::Begin { from, to, half } => self.begin(from, to, half),
            Action::Advance(source) => self.advance(source),
            Action::Abort(source) => {
                let (_, _, details) = self.serving(source)?.state.moving()?;
                self.commit(source, Step::Decide(details.number, false))
            }
            Action::Tell { from, to } => self.tell(from, to),
            Action::Remove(shard) => self.remove(shard),
            Action::Claim { shard, half } => {
                self.serving(shard)?;
                self.commit(shard, Step::Claim(HALVES[half].0))
            }
            Action::Replace { shard, .. } if self.clusters.level < HISTORY_LEVEL => {
                released::replace(self, shard)
            }
            Action::Replace {
                shard,
                writes,
                admissions,
            } => self.replace(shard, writes, admissions),
        }
    }

    fn begin(&mut self, from: usize, to: usize, half: usize) -> Option<()> {
        self.reach(&*self.serving(from)?, to)?;
        self.commit(from, Step::Begin(to as ShardId, HALVES[half].0))
    }

    fn advance(&mut self, from: usize) -> Option<()> {
        let source = self.serving(from)?;
        let (phase, range, details) = source.state.moving().filter(|it| it.0.is_outgoing())?;
        let (to, number) = (details.peer as usize, details.number);
        let target = self
            .serving(to)
            .filter(|it| it.id() == details.peer_cluster)?;
        if source.state.is_handover_overtaken() && self.clusters.level >= HISTORY_LEVEL {
            return self.commit(from, Step::Close(number));
        }
        let id = MoveId {
            source: source.id(),
            number,
        };
        match (phase, target.state.incoming(id).map(|it| it.0)) {
            (Phase::Preparing, _) => {
                self.commit(
                    to,
                    Step::Prepare(id, range, details.epoch, source.libraries()),
                )?;
                self.commit(from, Step::Freeze(number))
            }
            (Phase::Frozen, Some(Phase::Ready)) => self.commit(from, Step::Decide(number, true)),
            (Phase::Frozen, _) => {
                let chunk = source.copy(range);
                let ready = Step::Ready(id, chunk.is_some().into());
                chunk.map_or(Some(()), |it| self.commit(to, Step::Load(id, 0, it)))?;
                self.commit(to, ready)
            }
            (_, incoming) => {
                if let Some((open, _, earlier)) = target.state.moving()
                    && !open.is_outgoing()
                    && earlier.peer_cluster == id.source
                    && earlier.number < number
                    && self.clusters.level >= HISTORY_LEVEL
                {
                    let closed = MoveId {
                        number: earlier.number,
                        ..id
                    };
                    let map = source.state.map.clone();
                    return self.commit(to, Step::Witness(from as ShardId, map, Some(closed)));
                }
                let time_ms = details.decided_ms;
                let handover = (phase == Phase::Moved).then_some(Handover { time_ms });
                self.commit(to, Step::Conclude(id, handover))?;
                // The first acknowledgement may be lost.
                incoming.map_or_else(|| self.commit(from, Step::Close(number)), |_| Some(()))
            }
        }
    }

    pub(super) fn tell(&mut self, from: usize, to: usize) -> Option<()> {
        let (teller, hearer) = (self.serving(from)?, self.serving(to)?);
        let map = teller.state.map.clone();
        if self.clusters.level < HISTORY_LEVEL {
            return self.commit(to, Step::Learn(map));
        }
        let has_move = (teller.state.moving())
            .is_some_and(|it| it.0.is_outgoing() && it.2.peer == to as ShardId);
        let closed = hearer.state.moving().and_then(|(phase, _, details)| {
            let id = MoveId {
                source: teller.id(),
                number: details.number,
            };
            (!phase.is_outgoing() && details.peer_cluster == id.source && !has_move).then_some(id)
        });
        self.commit(to, Step::Witness(from as ShardId, map, closed))
    }

    /// Exchanges maps with all shards that serve.
    fn sync(&mut self, shard: usize) {
        for other in (0..3).chain(0..3).filter(|other| *other != shard) {
            self.tell(other, shard);
            self.tell(shard, other);
        }
    }

    fn remove(&mut self, leaving: usize) -> Option<()> {
        let id = leaving as ShardId;
        let staying = (0..3).find(|it| *it != leaving && self.serving(*it).is_some())?;
        self.sync(staying);
        let state = &self.serving(staying)?.state;
        for other in state.others().filter(|other| other.id != id) {
            let answer = self.serving(other.id as usize);
            let is_moving = |it: &Cluster| {
                (it.state.moving()).is_some_and(|it| it.0 != Phase::Aborted && it.2.peer == id)
            };
            if answer.map_or(state.map.has_slots(other.id), |it| is_moving(&it)) {
                return None;
            }
        }
        // The last shard has no fence, so the model keeps two.
        if state.others().count() < 2 {
            return None;
        }
        if self.serving(leaving).is_some() {
            self.commit(leaving, Step::Remove(id))?;
        }
        self.commit(staying, Step::Remove(id))?;
        self.sync(staying);
        self.places[leaving] = Place::Removed;
        Some(())
    }

    /// What a fenced cluster finds when it asks the others. Those that are down are named as gone.
    pub(super) fn survey(&self, shard: usize) -> Option<(Succession, Vec<Running>)> {
        let own = self.up(shard).filter(|it| it.is_fenced())?;
        let mut known = own.state.map.clone();
        (0..3)
            .filter_map(|it| self.up(it))
            .for_each(|it| known.merge(&it.state.map, None));
        let old = known.live().find(|it| it.id == shard as ShardId)?;
        let (mut running, mut awaited) = (Vec::new(), Vec::new());
        for id in known.live().map(|it| it.id).filter(|id| *id != old.id) {
            match self.up(id as usize) {
                Some(other) if !other.is_fenced() => running.push(other.answer.clone()),
                other => {
                    let copy = other.filter(|it| !it.brought.0.is_empty());
                    awaited.push((id, copy.map(|it| it.brought.1.clone())));
                }
            }
        }
        let succession = Succession {
            own: old.succeeded_by(own.id(), Vec::new()),
            old_cluster: own.state.local.cluster,
            holdings: own.brought.0.clone(),
            stock: own.brought.1.clone(),
            known: known.clone(),
            awaited,
            writes: None,
            keeps_doubts: true,
        };
        (!known.is_of_stand_in()).then_some((succession, running))
    }

    fn replace(
        &mut self,
        shard: usize,
        writes: Option<Writes>,
        admissions: Option<usize>,
    ) -> Option<()> {
        let (mut succession, mut running) = self.survey(shard)?;
        self.has_asked = writes.is_some();
        succession.writes = writes;
        let mut done = Vec::new();
        loop {
            let Ok(plan) = succession.plan(&running) else {
                self.has_asked = true;
                return Some(());
            };
            let Some(id) = succession.next(&running, &done).map(|it| it.id) else {
                return match plan.taken.is_empty() && admissions.is_none() {
                    true => self.commit(shard, succession.conclusion(plan, None)),
                    false => Some(()),
                };
            };
            let step = succession.admission(&running, &plan, id);
            if admissions == Some(done.len()) || self.commit(id as usize, step).is_none() {
                return Some(());
            }
            done.push(id);
            let answer = running.iter_mut().find(|it| it.id == id)?;
            *answer = self.up(id as usize)?.answer.clone();
        }
    }
}
