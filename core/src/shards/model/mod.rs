//! Explores every order of moves, writes, backups, failures and replacements over three shards.
//!
//! The search is breadth-first, so it reports a shortest way to a fault. It is written out here
//! because nearly all of its time would go into the real steps. Those are computed once for each state
//! of one cluster, which leaves a few numbers for each state of the whole.

mod actions;
mod clusters;
mod released;

use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use self::actions::{Action, Place, Places, Scene};
use self::clusters::{ClusterAt, Clusters, HALVES, WriteSet};
use super::{ShardId, Step, stand_in_map};
use crate::command::session::shard::Writes;
use crate::keyspace::{Phase, SlotUse};
use crate::level::{EMPTY_REPLACEMENT_LEVEL, HISTORY_LEVEL};

/// How often each thing may still happen. Backups, exchanges of maps and claims have no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Bound {
    moves: u8,
    writes: u8,
    /// A shard loses its disk, and is restored from a backup or replaced by an empty cluster.
    losses: u8,
    /// A shard's disk is put back to its backup, while the other shards are up.
    rollbacks: u8,
    removals: u8,
    /// `SHARD REPLACE` ends before its last step.
    interruptions: u8,
    /// Not spent: how many halves of the slots are moved and written.
    halves: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct World {
    places: Places,
    backups: [Option<ClusterAt>; 3],
    left: Bound,
    is_rolled_back: [bool; 3],
    /// For each half, the writes that must be served: those that were acknowledged or restored since
    /// the last disk with them was lost.
    owed: [WriteSet; 2],
    /// The writes that were lost for good, because no backup had them or the operator chose so.
    forgone: [WriteSet; 2],
    /// A write was taken while a shard was out of service.
    has_written_meanwhile: bool,
}

impl World {
    /// A backup that is never used changes nothing, so the same world without it is enough.
    fn has_use_for_backups(&self) -> bool {
        let unused =
            (0..3).filter(|it| self.backups[*it].is_some() && self.places[*it] != Place::Down);
        unused.count() <= usize::from(self.left.losses + self.left.rollbacks)
    }
}

#[derive(Debug, Clone, Copy)]
#[expect(dead_code, reason = "the fields are printed")]
enum Event {
    Act(Action),
    Write { shard: usize, half: usize },
    BackUp(usize),
    LoseDisk(usize),
    Restore(usize),
    StartEmpty(usize),
    RollBack(usize),
}

/// What follows from the clusters alone, whatever the backups and the bound.
struct Outlook {
    /// With whether the operator was asked.
    actions: Vec<(Action, Places, bool)>,
}

struct Search {
    bound: Bound,
    clusters: Clusters,
    outlooks: HashMap<(Places, [bool; 3]), Rc<Outlook>>,
    /// Of the actions between two shards, whatever the third.
    outcomes: HashMap<(Places, Action), Places>,
}

/// The number of states, or a fault with the events that lead to it.
fn explore(level: u16, bound: Bound) -> Result<usize, String> {
    let mut clusters = Clusters::new(level);
    let first = World {
        places: Scene::first(&mut clusters).places,
        backups: [None; 3],
        left: bound,
        is_rolled_back: [false; 3],
        owed: [0; 2],
        forgone: [0; 2],
        has_written_meanwhile: false,
    };
    let mut search = Search {
        bound,
        clusters,
        outlooks: HashMap::new(),
        outcomes: HashMap::new(),
    };
    let (mut found, mut seen) = (vec![(first, None)], HashSet::from([first]));
    let mut at = 0;
    while let Some(&(world, _)) = found.get(at) {
        match search.successors(&world) {
            Ok(next) => {
                let new = next.into_iter().filter(|(_, world)| seen.insert(*world));
                found.extend(new.map(|(event, world)| (world, Some((at, event)))));
            }
            Err(fault) => {
                let way = std::iter::successors(found[at].1, |(before, _)| found[*before].1);
                let mut lines = Vec::from_iter(way.map(|(_, event)| format!("  {event:?}")));
                lines.reverse();
                return Err(format!("{fault}, after\n{}", lines.join("\n")));
            }
        }
        at += 1;
    }
    Ok(found.len())
}

impl Search {
    fn outlook(&mut self, world: &World) -> Rc<Outlook> {
        let World { places, left, .. } = *world;
        let may = [left.moves, left.removals, left.interruptions].map(|count| count > 0);
        if let Some(outlook) = self.outlooks.get(&(places, may)) {
            return outlook.clone();
        }
        let ([moves, removes, is_interrupted], mut actions) = (may, Vec::new());
        let mut attempt = |action| {
            let (outcome, has_asked) = self.outcome(places, action);
            actions.extend((outcome != places).then_some((action, outcome, has_asked)));
            has_asked
        };
        for shard in (0..3).filter(|it| matches!(places[*it], Place::Up(_))) {
            attempt(Action::Advance(shard));
            attempt(Action::Abort(shard));
            let (from, halves) = (shard, 0..usize::from(left.halves));
            for to in (0..3).filter(|to| *to != from) {
                attempt(Action::Tell { from, to });
                for half in halves.clone().filter(|_| moves) {
                    attempt(Action::Begin { from, to, half });
                }
            }
            for half in halves {
                attempt(Action::Claim { shard, half });
            }
            for admissions in [None, Some(1), Some(2)] {
                let replace = |writes| Action::Replace {
                    shard,
                    writes,
                    admissions,
                };
                if (admissions.is_none() || is_interrupted) && attempt(replace(None)) {
                    attempt(replace(Some(Writes::Keep)));
                    attempt(replace(Some(Writes::Discard)));
                }
            }
        }
        for shard in (0..3).filter(|_| removes) {
            attempt(Action::Remove(shard));
        }
        let outlook = Rc::new(Outlook { actions });
        self.outlooks.insert((places, may), outlook.clone());
        outlook
    }

    /// The shards after an action, and whether it has asked the operator.
    fn outcome(&mut self, places: Places, action: Action) -> (Places, bool) {
        let mut scene = Scene::new(&mut self.clusters, places);
        let Some(bystander) = scene.bystander(action) else {
            let outcome = scene.take(action).map_or(places, |()| scene.places);
            return (outcome, scene.has_asked);
        };
        scene.places[bystander] = Place::Down;
        let before = scene.places;
        let known = self.outcomes.entry((before, action));
        let mut outcome =
            *known.or_insert_with(|| scene.take(action).map_or(before, |()| scene.places));
        outcome[bystander] = places[bystander];
        (outcome, false)
    }

    fn successors(&mut self, world: &World) -> Result<Vec<(Event, World)>, String> {
        let outlook = self.outlook(world);
        self.check(world, &outlook)?;
        let mut next = Vec::new();
        for &(action, places, has_asked) in &outlook.actions {
            let mut new = World { places, ..*world };
            match action {
                Action::Begin { .. } => new.left.moves -= 1,
                Action::Remove(_) => new.left.removals -= 1,
                Action::Replace {
                    shard, admissions, ..
                } => {
                    new.left.interruptions -= u8::from(admissions.is_some());
                    self.account_for_copy(world, shard, &mut new);
                    if has_asked && !world.has_written_meanwhile {
                        return Err("the operator must choose, but nothing was written".into());
                    } else if has_asked {
                        (new.owed, new.forgone) = ([0; 2], [self.all_writes(&new); 2]);
                    }
                }
                _ => {}
            }
            next.push((Event::Act(action), new));
        }
        for shard in 0..3 {
            match world.places[shard] {
                Place::Up(at) => self.events_of_running(world, shard, at, &mut next),
                Place::Down => self.events_of_lost(world, shard, &mut next),
                Place::Removed => {}
            }
        }
        next.retain(|(_, new)| new.has_use_for_backups());
        next.iter_mut()
            .for_each(|(_, new)| self.close_accounts(new));
        Ok(next)
    }

    fn events_of_running(
        &mut self,
        world: &World,
        shard: usize,
        at: ClusterAt,
        next: &mut Vec<(Event, World)>,
    ) {
        let cluster = self.clusters.get(at);
        if cluster.is_fenced() {
            return;
        }
        let is_whole = self.is_whole(world);
        for half in (0..world.left.halves.into()).filter(|_| world.left.writes > 0) {
            if cluster.serves(SlotUse::Write, half) {
                let (mut new, number) = (*world, self.bound.writes - world.left.writes);
                new.places[shard] = Place::Up(self.clusters.write(at, half, number));
                new.left.writes -= 1;
                new.owed[half] |= 1 << number;
                new.has_written_meanwhile |= !is_whole;
                next.push((Event::Write { shard, half }, new));
            }
        }
        let mut new = *world;
        new.backups[shard] = Some(at);
        next.push((Event::BackUp(shard), new));

        let mut hit = *world;
        for (half, (range, _)) in HALVES.iter().enumerate() {
            if cluster.owns(half) || cluster.state.moving().is_some_and(|it| it.1 == *range) {
                hit.owed[half] = 0;
            }
        }
        if world.left.losses > 0 {
            let mut new = hit;
            new.places[shard] = Place::Down;
            new.left.losses -= 1;
            next.push((Event::LoseDisk(shard), new));
        }
        if let Some(backup) = world.backups[shard].filter(|_| world.left.rollbacks > 0 && is_whole)
        {
            hit.places[shard] = Place::Up(backup);
            hit.left.rollbacks -= 1;
            (hit.is_rolled_back[shard], hit.backups[shard]) = (true, None);
            // Its start asks every other shard.
            let mut scene = Scene::new(&mut self.clusters, hit.places);
            (0..3)
                .filter(|it| *it != shard)
                .for_each(|it| _ = scene.tell(it, shard));
            // A new leader aborts an undecided move.
            scene.take(Action::Abort(shard));
            hit.places = scene.places;
            next.push((Event::RollBack(shard), hit));
        }
    }

    fn events_of_lost(&mut self, world: &World, shard: usize, next: &mut Vec<(Event, World)>) {
        // Each loss has ids of its own.
        let id = 10 * (u128::from(world.left.losses) + 1) + shard as u128;
        let mut new = *world;
        new.backups[shard] = None;
        if let Some(backup) = world.backups[shard] {
            new.places[shard] = Place::Up(self.clusters.restore(backup, id));
            next.push((Event::Restore(shard), new));
        } else if self.clusters.level >= HISTORY_LEVEL {
            let map = stand_in_map(self.clusters.get(1).state.map.clone(), shard as ShardId, id);
            let step = Step::Displace(shard as ShardId, map, true);
            new.places[shard] = Place::Up(self.clusters.start(id, step));
            next.push((Event::StartEmpty(shard), new));
        }
    }

    /// What a backup shows must be served, or something newer.
    fn account_for_copy(&self, world: &World, shard: usize, new: &mut World) {
        if let Place::Up(at) = world.places[shard] {
            let copy = self.clusters.get(at);
            for half in (0..2).filter(|half| copy.owns(*half)) {
                new.owed[half] |= copy.data[half] & !world.forgone[half];
            }
        }
    }

    fn all_writes(&self, world: &World) -> WriteSet {
        (1 << (self.bound.writes - world.left.writes)) - 1
    }

    /// Whether every shard serves.
    fn is_whole(&self, world: &World) -> bool {
        world.places.iter().all(|place| match place {
            Place::Up(at) => !self.clusters.get(*at).is_fenced(),
            Place::Down => false,
            Place::Removed => true,
        })
    }

    /// Once every shard serves again, what has not come back is lost.
    fn close_accounts(&self, world: &mut World) {
        if self.is_whole(world) {
            world.forgone = world.owed.map(|owed| self.all_writes(world) & !owed);
        }
    }

    fn check(&mut self, world: &World, outlook: &Outlook) -> Result<(), String> {
        let is_whole = self.is_whole(world);
        let scene = Scene::new(&mut self.clusters, world.places);
        let up = [0, 1, 2].map(|shard| scene.up(shard));
        for (shard, cluster) in up.iter().enumerate() {
            // A ready target cannot tell whether it has forgotten the handover, or its source has.
            let moving = cluster.as_ref().and_then(|it| it.state.moving());
            let cannot_tell = moving.is_some_and(|(phase, _, details)| {
                phase == Phase::Ready && world.is_rolled_back[details.peer as usize]
            });
            if let Some(reason) = cluster.as_ref().and_then(|it| it.state.divergence())
                && !world.is_rolled_back[shard]
                && !cannot_tell
            {
                return Err(format!("shard{shard} is healthy, but fenced: {reason}"));
            }
        }
        let up = Vec::from_iter(up.into_iter().flatten());
        let does = |wanted: fn(&Action) -> bool| outlook.actions.iter().any(|it| wanted(&it.0));
        let is_at_rest = !does(|it| {
            use Action::{Abort, Advance, Replace, Tell};
            matches!(
                it,
                Advance(_)
                    | Abort(_)
                    | Tell { .. }
                    | Replace {
                        admissions: None,
                        ..
                    }
            )
        });
        let has_map = up.iter().any(|it| !it.state.is_stand_in());
        if is_at_rest && has_map && !is_whole && !world.places.contains(&Place::Down) {
            return Err("a fenced shard has no way out".into());
        }
        let is_settled = is_at_rest && is_whole;
        if is_settled && up.iter().any(|it| it.state.moving().is_some()) {
            return Err("a move never ends".into());
        }
        if is_settled && up.iter().any(|it| !it.state.lineage.doubts.is_empty()) {
            return Err("a shard waits for a replacement that has happened".into());
        }
        for (half, (range, _)) in HALVES.iter().enumerate() {
            let serving = Vec::from_iter(up.iter().filter(|it| it.serves(SlotUse::Read, half)));
            if serving.len() > 1 {
                return Err(format!("two shards serve the slots {range}"));
            }
            let served = serving.first().map_or(0, |it| it.data[half]);
            if is_whole && (is_settled || !serving.is_empty()) && world.owed[half] & !served != 0 {
                return Err(format!("a write to the slots {range} has vanished"));
            }
            let is_named_as_lost = up.iter().all(|it| it.state.map.run_at(range.first).is_lost);
            if is_settled && serving.is_empty() && !is_named_as_lost {
                return Err(format!("nobody serves the slots {range}, or says so"));
            }
        }
        Ok(())
    }
}

const NOTHING: Bound = Bound {
    moves: 0,
    writes: 0,
    losses: 0,
    rollbacks: 0,
    removals: 0,
    interruptions: 0,
    halves: 1,
};

/// Explores the first bound, and in a soak test also the others.
fn holds(quick: Bound, soak: &[Bound]) {
    let is_soak = std::env::var_os("KVD_SOAK").is_some();
    for bound in [quick]
        .into_iter()
        .chain(soak.iter().copied().filter(|_| is_soak))
    {
        match explore(HISTORY_LEVEL, bound) {
            Ok(states) => println!("{states} states within {bound:?}"),
            Err(fault) => panic!("within {bound:?}, {fault}"),
        }
    }
}

const TWO_LOSSES: Bound = Bound {
    moves: 1,
    losses: 2,
    ..NOTHING
};

#[test]
fn restores_in_any_order_leave_one_owner_and_every_write() {
    let larger = [(1, 1), (2, 0)].map(|(moves, writes)| Bound {
        moves,
        writes,
        ..TWO_LOSSES
    });
    holds(TWO_LOSSES, &larger);
}

#[test]
fn a_disk_that_is_put_back_is_fenced_or_harmless() {
    let quick = Bound {
        moves: 2,
        writes: 1,
        rollbacks: 1,
        ..NOTHING
    };
    holds(quick, &[Bound { halves: 2, ..quick }]);
}

#[test]
fn a_removal_or_an_interrupted_replacement_loses_nothing() {
    let quick = Bound {
        moves: 1,
        writes: 1,
        losses: 1,
        removals: 1,
        interruptions: 1,
        ..NOTHING
    };
    holds(quick, &[Bound { halves: 2, ..quick }]);
}

#[test]
fn the_search_finds_that_the_decisions_of_0_3_0_give_slots_two_owners() {
    let fault = explore(EMPTY_REPLACEMENT_LEVEL, TWO_LOSSES).unwrap_err();
    assert!(fault.starts_with("two shards serve"), "{fault}");
}
