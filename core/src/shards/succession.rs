//! Decides which copy of each slot is served once a cluster has replaced a shard.
//!
//! The running shards share one history, and what they say of their own slots counts. The map of a
//! backup may be from a history that was given up, so it only fills in the rest. Where several
//! clusters have a copy of a slot, the newest wins. Writes that it lacks are never dropped unasked.

use super::doubts::Doubts;
use super::map::joined;
use super::stock::{Age, EMPTY, UNDATED, age_at_handover, age_of_owner};
use super::{Admission, Definitions, Holdings, Map, Resumption, Run, Shard, ShardId, Step, Stock};
use crate::command::session::shard::Writes;
use crate::keyspace::{Phase, SlotRange};

/// A replacement, and what it has found out about the shards that do not serve.
#[derive(Debug, Clone)]
pub struct Succession {
    /// The shard with its new cluster; see [`Shard::succeeded_by`].
    pub own: Shard,
    /// The cluster that it had.
    pub old_cluster: u128,
    pub holdings: Holdings,
    pub stock: Stock,
    /// Merged from the maps of all shards and copies.
    pub known: Map,
    /// The other shards that have yet to be replaced, with their copies if those have answered.
    pub awaited: Vec<(ShardId, Option<Stock>)>,
    pub writes: Option<Writes>,
    /// Whether the replacement is at `HISTORY_LEVEL`, and so can give slots back later.
    pub keeps_doubts: bool,
}

/// The answer of a shard that serves.
#[derive(Debug, Clone)]
pub struct Running {
    pub id: ShardId,
    pub map: Map,
    /// With the other side of the move.
    pub moving: Option<(Phase, (SlotRange, ShardId))>,
    /// See [`Stock::doubted`].
    pub doubted: Stock,
}

#[derive(Debug, Clone)]
pub struct Plan {
    pub map: Map,
    /// The slots that running shards have to give up first.
    pub taken: Vec<(ShardId, Run)>,
    /// The slots that it serves although a shard that is gone has had them later.
    pub older: Vec<SlotRange>,
    /// The slots of other shards whose copy it deletes.
    pub dropped: Vec<SlotRange>,
    /// The lost slots with keys that it took while it was no shard.
    pub strays: Vec<SlotRange>,
    doubts: Doubts,
}

/// What the operator has to decide first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Conflict {
    /// Slots whose older copy, on this shard, has taken writes that the newer one lacks.
    pub written: Vec<(ShardId, SlotRange)>,
    /// Other shards' slots in which the replacement took keys while it was no shard.
    pub strays: Vec<SlotRange>,
    /// The slots that it would lose in any case.
    pub lost: Vec<SlotRange>,
}

impl Shard {
    /// The same shard in another cluster, or in its fenced cluster anew.
    pub fn succeeded_by(&self, cluster: u128, members: Vec<super::Member>) -> Shard {
        Shard {
            cluster,
            generation: self.generation + 1,
            version: self.version + 1,
            members,
            ..self.clone()
        }
    }
}

#[cfg(test)]
impl Running {
    /// What the shard with this state answers.
    pub(super) fn read(view: &crate::keyspace::View<'_>) -> super::Outcome<Running> {
        let state = super::ShardState::read(view)?.expect("it is a shard");
        Ok(Running {
            id: state.own().id,
            moving: (state.moving()).map(|(phase, range, it)| (phase, (range, it.peer))),
            map: state.map,
            doubted: Stock::doubted(view)?,
        })
    }
}

/// The state of one plan.
struct Planner<'p> {
    succession: &'p Succession,
    running: &'p [Running],
    plan: Plan,
    conflict: Conflict,
}

impl Succession {
    /// Before the running shards have admitted the replacement, this is a forecast. Afterwards it is
    /// final, unless they have more to give up.
    pub fn plan(&self, running: &[Running]) -> Result<Plan, Conflict> {
        let mut map = self.agreed(running);
        let stocks = (self.awaited.iter().flat_map(|(_, stock)| stock))
            .chain(running.iter().map(|shard| &shard.doubted))
            .chain([&self.stock]);
        let cuts = (self.known.runs.iter().map(|run| run.range))
            .chain(stocks.flat_map(Stock::ranges))
            .chain(running.iter().filter_map(|it| Some(it.moving?.1.0)));
        let mut planner = Planner {
            succession: self,
            running,
            plan: Plan {
                map: map.clone(),
                taken: Vec::new(),
                older: Vec::new(),
                dropped: Vec::new(),
                strays: Vec::new(),
                doubts: Doubts::default(),
            },
            conflict: Conflict::default(),
        };
        let place = |range: SlotRange| {
            let agreed = *map.run_at(range.first);
            planner.place(Run { range, ..agreed })
        };
        map.runs = map.pieces(cuts).into_iter().map(place).collect();
        map.rebuild([], |_, run| run);
        map.learn_shard(&self.own);
        let Planner { plan, conflict, .. } = planner;
        if conflict != Conflict::default() {
            return Err(Conflict {
                strays: joined(conflict.strays),
                lost: map.ranges_of(self.own.id, true),
                ..conflict
            });
        }
        Ok(Plan {
            map,
            older: joined(plan.older),
            dropped: joined(plan.dropped),
            strays: joined(plan.strays),
            doubts: Doubts {
                awaited: self.awaited_ids(),
                ..plan.doubts
            },
            ..plan
        })
    }

    /// The slots as the running shards see them, and all shards that anyone knows.
    pub fn agreed(&self, running: &[Running]) -> Map {
        let mut map = running.first().map_or(&self.known, |it| &it.map).clone();
        (running.iter()).for_each(|shard| map.merge(&shard.map, None));
        (self.known.shards.iter()).for_each(|shard| map.learn_shard(shard));
        map
    }

    /// The running shard that admits the replacement next, of those that are not in `done`. One that
    /// may take slots back comes last, when all others have told what became of them.
    pub fn next<'r>(&self, running: &'r [Running], done: &[ShardId]) -> Option<&'r Running> {
        let left = running.iter().filter(|shard| !done.contains(&shard.id));
        left.min_by_key(
            |it| matches!(it.moving, Some((Phase::Moved, (_, to))) if to == self.own.id),
        )
    }

    /// The step for the running shard `id`, if that is at `HISTORY_LEVEL`.
    pub fn admission(&self, running: &[Running], plan: &Plan, id: ShardId) -> Step {
        let taken = plan.taken.iter().filter(|(from, _)| *from == id);
        Step::Admit(Box::new(Admission {
            shard: self.own.clone(),
            holdings: self.holdings.clone(),
            map: self.agreed(running),
            is_in_place: self.is_in_place(),
            awaited: self.awaited_ids(),
            taken: taken.map(|(_, run)| *run).collect(),
            is_forced: self.writes == Some(Writes::Discard) || self.gives_own_writes(plan),
        }))
    }

    /// The replacement's own step. One that is no copy needs definitions.
    pub fn conclusion(&self, plan: Plan, definitions: Option<Definitions>) -> Step {
        match (self.keeps_doubts, definitions) {
            (true, definitions) => Step::Resume(Box::new(Resumption {
                id: self.own.id,
                map: plan.map,
                definitions,
                doubts: plan.doubts,
                strays: plan.strays,
            })),
            (false, Some(definitions)) => Step::ReplaceEmpty(self.own.id, plan.map, definitions),
            (false, None) => Step::Rejoin(self.own.id, plan.map),
        }
    }

    pub fn is_in_place(&self) -> bool {
        self.old_cluster == self.own.cluster
    }

    /// Whether the operator has chosen the replacement's older copy of some slots for its writes.
    fn gives_own_writes(&self, plan: &Plan) -> bool {
        let is_written = |(_, run): &(ShardId, Run)| self.stock.is_written(run.range.first);
        self.writes == Some(Writes::Keep) && plan.taken.iter().any(is_written)
    }

    fn awaited_ids(&self) -> Vec<ShardId> {
        self.awaited.iter().map(|(id, _)| *id).collect()
    }
}

impl Planner<'_> {
    /// Decides about slots in which nothing that is known differs. `agreed` is the running shards' run.
    fn place(&mut self, agreed: Run) -> Run {
        let Succession { own, stock, .. } = self.succession;
        let (range, age) = (agreed.range, stock.ages.at(agreed.range.first));
        let holder = self.running.iter().find(|shard| shard.id == agreed.owner);
        let run = match (self.arriving(agreed), holder) {
            (Some(run), _) => run,
            (None, Some(holder)) => self.contest(agreed, holder, age),
            (None, None) => self.inherit(agreed, age),
        };
        let is_written = stock.is_written(range.first);
        if run.owner == own.id {
            self.plan.doubts.ages.set(range, age.or(Some(EMPTY)));
            self.plan
                .strays
                .extend((age.is_none() && is_written).then_some(range));
        } else if age.is_some() {
            self.plan.dropped.push(range);
        } else if is_written && self.succession.writes != Some(Writes::Discard) {
            self.conflict.strays.push(range);
        }
        run
    }

    /// The run of slots that a running shard is about to serve, since it has all of a move's copy.
    fn arriving(&self, agreed: Run) -> Option<Run> {
        let Succession { own, holdings, .. } = self.succession;
        let (target, source) = self.running.iter().find_map(|shard| match shard.moving? {
            (Phase::Ready, (range, source)) if range.contains(agreed.range.first) => {
                Some((shard.id, source))
            }
            _ => None,
        })?;
        match (source == own.id, agreed.owner == own.id) {
            (true, _) if holdings.aborted.is_some() => None,
            (true, _) => Some(self.given_to(target, agreed)),
            // The map has missed how they came to the source.
            (false, true) => Some(Run {
                owner: source,
                epoch: agreed.epoch + 1,
                ..agreed
            }),
            (false, false) => Some(agreed),
        }
    }

    /// The slots are a running shard's. The replacement gets them only with a newer copy.
    fn contest(&mut self, agreed: Run, holder: &Running, age: Option<Age>) -> Run {
        let (Some(age), slot) = (age, agreed.range.first) else {
            return agreed;
        };
        let (own, doubted) = (self.succession.own.id, &holder.doubted);
        let (is_newer, is_written) = match doubted.ages.at(slot) {
            Some(theirs) => (age > theirs, doubted.is_written(slot)),
            // The holder has not expected this copy, so it has not noted its writes.
            None => {
                let is_unknown = self.running.iter().all(|it| it.map.shard(own).is_none());
                let is_newer = age >= age_of_owner(agreed.epoch) || is_unknown && age > UNDATED;
                (is_newer, !agreed.is_lost || doubted.is_written(slot))
            }
        };
        let wins = match is_newer {
            true => !(is_written && self.keeps_writes(holder.id, agreed.range)),
            false => self.keeps_own_writes(agreed.range),
        };
        if !wins {
            return agreed;
        }
        let run = self.given_to(own, agreed);
        self.plan.taken.push((holder.id, run));
        run
    }

    /// No running shard has the slots. They go to the newest copy.
    fn inherit(&mut self, agreed: Run, age: Option<Age>) -> Run {
        let Succession { own, awaited, .. } = self.succession;
        let (run, slot) = (self.latest(agreed), agreed.range.first);
        let copies = awaited.iter().filter_map(|(id, stock)| {
            let age = stock.as_ref()?.ages.at(slot)?;
            Some((age, *id == run.owner, *id))
        });
        // A source that has handed over to an awaited shard can still take the slots back.
        let kept = self.running.iter().filter_map(|shard| match shard.moving? {
            (Phase::Moved, (range, to)) if range.contains(slot) && to != own.id => {
                (to == run.owner && run == agreed).then(|| (age_at_handover(run.epoch), true, to))
            }
            _ => None,
        });
        let rival = copies.chain(kept).max();
        let wins = age.is_some_and(|age| {
            rival.is_none_or(|(theirs, is_owner, _)| {
                (age, run.owner == own.id) >= (theirs, is_owner)
            }) || self.keeps_own_writes(run.range)
        });
        if !wins {
            return match rival {
                _ if run.owner != own.id => run,
                Some((.., id)) => self.given_to(id, run),
                None => Run {
                    epoch: run.epoch + u64::from(!run.is_lost),
                    is_lost: true,
                    ..run
                },
            };
        }
        if run.owner == own.id && !run.is_lost {
            return run;
        }
        if awaited.contains(&(run.owner, None)) && !run.is_lost {
            if !self.succession.keeps_doubts {
                return run;
            }
            self.plan.older.push(run.range);
        }
        self.given_to(own.id, run)
    }

    /// The last run that anyone knows of slots that no running shard has.
    fn latest(&self, agreed: Run) -> Run {
        let Succession { own, awaited, .. } = self.succession;
        let (range, known) = (agreed.range, *self.known(agreed));
        let is_absent = known.owner == own.id || awaited.iter().any(|(id, _)| *id == known.owner);
        match known.epoch > agreed.epoch {
            true if is_absent => Run { range, ..known },
            // That shard got them in a history that it has not kept.
            true => Run {
                epoch: known.epoch + 1,
                ..agreed
            },
            false => agreed,
        }
    }

    fn known(&self, run: Run) -> &Run {
        self.succession.known.run_at(run.range.first)
    }

    /// With an epoch above those of all histories that are known.
    fn given_to(&self, owner: ShardId, run: Run) -> Run {
        Run {
            owner,
            epoch: run.epoch.max(self.known(run).epoch) + 1,
            is_lost: false,
            ..run
        }
    }

    /// Whether the replacement's copy stays, although it is not the newer one.
    fn keeps_own_writes(&mut self, range: SlotRange) -> bool {
        let Succession { own, stock, .. } = self.succession;
        stock.is_written(range.first) && self.keeps_writes(own.id, range)
    }

    /// Whether the older copy on the shard `id` stays for the sake of its writes.
    fn keeps_writes(&mut self, id: ShardId, range: SlotRange) -> bool {
        if self.succession.writes.is_none() {
            self.conflict.written.push((id, range));
        }
        self.succession.writes != Some(Writes::Discard)
    }
}
