//! Faults that strike one side of a move at a chosen step.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kvd::node::Role;
use tokio::time::{sleep, timeout};

use super::states::{Sides, Step};
use super::{HEAL_TIME, Plan, Run, members};
use crate::world::{World, say};

/// Longer than the source waits for the target before it aborts.
const ABORT_TIME: Duration = Duration::from_secs(4);

/// Faults last both shorter and longer than an election, and than the source's patience.
const FAULT_MS_MAX: usize = 1600;

/// One crash in this many takes the leader's whole shard.
const WHOLE_SHARD_EVERY: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Side {
    Source,
    Target,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// The leader loses power.
    Crash,
    Pause,
    /// The leader reaches no other node.
    Isolation,
    /// The leader reaches only the other shards, which may go on calling it.
    Minority,
    /// The two shards do not reach each other.
    Partition,
    /// Nothing that this side sends reaches the other.
    OneWay,
    /// The connections between the shards break.
    Reset,
    /// Only the two leaders do not reach each other. The move must end nevertheless.
    LeadersApart,
    /// A follower is cut off, and catches up in the middle of a copy, often by a snapshot.
    Straggler,
    /// The leader is removed, loses its disk, and joins again.
    LeaderRenewal,
    FollowerRenewal,
    Flush,
    /// The shard is drained and removed, and later added again.
    Removal,
    /// The shard loses all its disks, and is replaced by its backup of that moment.
    Replacement,
}

/// The most moves that succeed undisturbed between two faults.
const CALM_MOVES_MAX: usize = 5;

/// Each of these strikes once in a run, at a random step.
const OTHER_FAULTS: [Fault; 8] = [
    Fault::Straggler,
    Fault::Pause,
    Fault::Isolation,
    Fault::Minority,
    Fault::Partition,
    Fault::OneWay,
    Fault::Reset,
    Fault::LeadersApart,
];

/// They end a move whose target is ready with an abort.
const HANDOVER_FAULTS: [(Fault, Side, Step); 3] = [
    (Fault::Crash, Side::Source, Step::Ready),
    (Fault::OneWay, Side::Target, Step::Ready),
    (Fault::Partition, Side::Target, Step::Ready),
];

/// A flush must end the move, wait for its end, or spare the slots that have been handed over.
const FLUSHES: [(Fault, Side, Step); 3] = [
    (Fault::Flush, Side::Source, Step::Ready),
    (Fault::Flush, Side::Target, Step::Ready),
    (Fault::Flush, Side::Source, Step::Moved),
];

/// Each of these is made once in a run, at a random step.
const CHANGES: [Fault; 5] = [
    Fault::LeaderRenewal,
    Fault::FollowerRenewal,
    Fault::Flush,
    Fault::Removal,
    Fault::Replacement,
];

const SIDES: [Side; 2] = [Side::Source, Side::Target];

/// The names of all crashes. An odd and an even seed together have them all.
pub(crate) fn crashes() -> impl Iterator<Item = String> {
    let of = |side| Step::ALL.map(|step| label(Fault::Crash, side, step));
    SIDES.into_iter().flat_map(of)
}

fn label(fault: Fault, side: Side, step: Step) -> String {
    match fault {
        Fault::Crash => format!("{fault:?}-{side:?}-{step:?}"),
        _ => format!("{fault:?}"),
    }
}

/// The member that leads the highest term.
fn leader(world: &World, shard: usize) -> Option<usize> {
    let statuses = members(shard).filter_map(|n| Some((n, world.node(n)?.status())));
    let leaders = statuses.filter(|(_, status)| status.role == Role::Leader);
    leaders
        .max_by_key(|(_, status)| status.term)
        .map(|(n, _)| n)
}

impl Run {
    /// The faults of a run, in their order.
    fn schedule(&self, seed: u64, plan: Plan) -> Vec<(Fault, Side, Step)> {
        let crash = |step| {
            (
                Fault::Crash,
                SIDES[(seed as usize + step as usize) % 2],
                step,
            )
        };
        let anywhere = |fault| {
            (
                fault,
                SIDES[self.below(2)],
                Step::ALL[self.below(Step::ALL.len())],
            )
        };
        let mut faults = match plan {
            Plan::Faults => [&Step::ALL.map(crash)[..], &OTHER_FAULTS.map(anywhere)].concat(),
            Plan::Handovers => return HANDOVER_FAULTS.repeat(2),
            Plan::Changes => {
                // Here the replacement has to settle which side has the slots.
                let handover = [Step::Ready, Step::Moved][self.below(2)];
                let replacement = (Fault::Replacement, SIDES[seed as usize % 2], handover);
                [&FLUSHES[..], &[replacement], &CHANGES.map(anywhere)].concat()
            }
        };
        faults.sort_by_cached_key(|_| self.random.next());
        faults
    }

    /// Injects one fault after another. Returns how often each has struck.
    pub(super) async fn strike(
        &self,
        seed: u64,
        plan: Plan,
    ) -> Result<BTreeMap<String, usize>, String> {
        let mut counts = BTreeMap::new();
        for (fault, side, step) in self.schedule(seed, plan) {
            if fault == Fault::Flush {
                self.prepare_flush().await?;
            }
            let Ok((sides, leaders)) = timeout(HEAL_TIME, self.await_step(step)).await else {
                let (states, nodes) = (self.states.describe(), self.world.lock().await.statuses());
                let error = self.load.check_errors().err().unwrap_or_default();
                return Err(format!(
                    "no move reaches {step:?}: {states}; {nodes}; {error}"
                ));
            };
            say!("{fault:?} of the {side:?} at {step:?} of {sides:?}");
            self.inject(fault, side, sides, leaders).await?;
            self.heal().await?;
            *counts.entry(label(fault, side, step)).or_default() += 1;
        }
        Ok(counts)
    }

    pub(super) fn below(&self, end: usize) -> usize {
        self.random.next() as usize % end
    }

    /// Returns while a move is at this step, with the leaders of its source and its target.
    async fn await_step(&self, step: Step) -> (Sides, [usize; 2]) {
        let moves = self.load.moves() + self.below(CALM_MOVES_MAX + 1);
        while self.load.moves() < moves {
            sleep(Duration::from_millis(10)).await;
        }
        self.load
            .prefers_large
            .store(step == Step::LaterChunk, Relaxed);
        loop {
            if matches!(step, Step::Aborted | Step::DiscardingCopy) {
                self.provoke_abort(step).await;
            }
            if timeout(ABORT_TIME, self.states.reach(step)).await.is_ok() {
                // The next entry may or may not be on its way.
                if self.below(2) == 0 {
                    sleep(Duration::from_millis(self.below(4) as u64)).await;
                }
                let world = self.world.lock().await;
                if let Some(sides) = self.states.at(step)
                    && let Some(source) = leader(&world, sides.source)
                    && let Some(target) = leader(&world, sides.target)
                {
                    self.load.prefers_large.store(false, Relaxed);
                    return (sides, [source, target]);
                }
            }
            self.wires.heal();
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Keeps a target's answers from its source until that gives up.
    async fn provoke_abort(&self, wanted: Step) {
        let step = [Step::FirstChunk, Step::Ready][self.below(2)];
        let sides = self.states.reach(step).await;
        say!("the answers at {step:?} of {sides:?} are delayed");
        self.cut(sides.target, sides.source);
        drop(timeout(ABORT_TIME, self.states.reach(Step::Aborted)).await);
        if wanted != Step::Aborted {
            self.wires.heal();
        }
    }

    fn links(from: usize, to: usize) -> impl Iterator<Item = (usize, usize)> {
        members(from).flat_map(move |a| members(to).map(move |b| (a, b)))
    }

    pub(super) fn cut(&self, from: usize, to: usize) {
        Self::links(from, to).for_each(|(a, b)| self.wires.cut(a, b));
    }

    /// Returns when the fault should end.
    async fn inject(
        &self,
        fault: Fault,
        side: Side,
        sides: Sides,
        leaders: [usize; 2],
    ) -> Result<(), String> {
        let (shard, other, leader) = match side {
            Side::Source => (sides.source, sides.target, leaders[0]),
            Side::Target => (sides.target, sides.source, leaders[1]),
        };
        let time = Duration::from_millis(self.below(FAULT_MS_MAX) as u64);
        let sever = |a, b| {
            self.wires.cut(a, b);
            self.wires.cut(b, a);
        };
        let mut world = self.world.lock().await;
        world.faults += 1;
        let follower = members(shard).find(|n| *n != leader).expect("a follower");
        match fault {
            Fault::Crash => {
                world.crash(leader).await;
                if self.below(WHOLE_SHARD_EVERY) == 0 {
                    for n in members(shard) {
                        world.crash(n).await;
                    }
                }
            }
            Fault::Pause => world.pause(leader, time),
            Fault::Isolation => world.cut_off(leader),
            Fault::Minority => members(shard).for_each(|n| sever(leader, n)),
            Fault::Partition => Self::links(shard, other).for_each(|(a, b)| sever(a, b)),
            Fault::OneWay => self.cut(shard, other),
            Fault::Reset => {
                Self::links(shard, other).for_each(|(a, b)| self.wires.reset(a, b));
                return Ok(());
            }
            Fault::Straggler => {
                world.heal();
                world.cut_off(follower);
                drop(world);
                return self.catch_up_during_copy(follower, shard).await;
            }
            Fault::LeadersApart => {
                drop(world);
                self.wires.heal();
                sever(leaders[0], leaders[1]);
                let ended = timeout(HEAL_TIME, self.states.end_of_move(sides.source)).await;
                let states = self.states.describe();
                return ended.map_err(|_| format!("one broken link stops a move: {states}"));
            }
            Fault::LeaderRenewal => {
                drop(world);
                return self.renew_member(leader, follower).await;
            }
            Fault::FollowerRenewal => {
                drop(world);
                return self.renew_member(follower, leader).await;
            }
            Fault::Flush => {
                drop(world);
                return self.flush(leader, sides).await;
            }
            Fault::Removal => {
                drop(world);
                return self.load.change_set(self.remove_and_add(shard)).await;
            }
            Fault::Replacement => {
                drop(world);
                return self.load.change_set(self.replace_with_copy(leader)).await;
            }
        }
        drop(world);
        sleep(time).await;
        Ok(())
    }

    /// Reconnects a follower while its shard has a part of a large copy, and can get no further.
    async fn catch_up_during_copy(&self, follower: usize, shard: usize) -> Result<(), String> {
        self.load.prefers_large.store(true, Relaxed);
        let arriving = async {
            loop {
                self.states.reach_anew(Step::LaterChunk).await;
                match self.states.at(Step::LaterChunk) {
                    Some(sides) if sides.target == shard => return sides.source,
                    _ => {}
                }
            }
        };
        let source = timeout(HEAL_TIME, arriving).await;
        let source = source.map_err(|_| format!("no copy arrives: {}", self.states.describe()))?;
        self.load.prefers_large.store(false, Relaxed);
        self.wires.heal_at(follower);
        self.cut(source, shard);
        sleep(Duration::from_millis(FAULT_MS_MAX as u64)).await;
        Ok(())
    }

    async fn heal(&self) -> Result<(), String> {
        let mut world = self.world.lock().await;
        world.heal();
        for n in (0..self.shards).flat_map(members) {
            if world.node(n).is_none() {
                world.start(n).await?;
                self.states
                    .follow(n, world.node(n).expect("it has started"));
            }
        }
        Ok(())
    }
}
