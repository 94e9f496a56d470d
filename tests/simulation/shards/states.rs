//! The newest state that any member of each shard has applied, and the invariants over all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kvd::node::Node;
use kvd::routing::Table;
use kvd_core::keyspace::{Phase, SlotRange, SlotUse};
use kvd_core::shards::{Move, ShardState};
use tokio::sync::watch;

use super::{SHARD_SIZE, shard_name};
use crate::world::{name, say};

/// How far a move has come, by what both sides have committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Preparing,
    Importing,
    Frozen,
    FirstChunk,
    LaterChunk,
    Ready,
    /// A decision that the target has not heard yet.
    Moved,
    Aborted,
    /// The target serves, and the source still keeps its decision.
    Owned,
    /// The source deletes its records.
    Discarding,
    /// The target deletes its copy after an abort.
    DiscardingCopy,
}

impl Step {
    pub(super) const ALL: [Step; 11] = [
        Step::Preparing,
        Step::Importing,
        Step::Frozen,
        Step::FirstChunk,
        Step::LaterChunk,
        Step::Ready,
        Step::Moved,
        Step::Aborted,
        Step::Owned,
        Step::Discarding,
        Step::DiscardingCopy,
    ];
}

/// The shards of a move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Sides {
    pub(super) source: usize,
    pub(super) target: usize,
}

#[derive(Clone)]
pub(super) struct States(Arc<watch::Sender<Newest>>);

struct Newest {
    tables: Vec<Option<Arc<Table>>>,
    /// The last move of each shard, which its leftovers are from.
    last_moves: Vec<Option<Sides>>,
    /// A shard whose removal was acknowledged, so the operator may delete its data.
    removed: Option<usize>,
    /// For some slots, every shard that has had them since a certain moment.
    holders: BTreeMap<u16, BTreeSet<usize>>,
    /// The first one.
    violation: Option<String>,
}

impl States {
    pub(super) fn new(shards: usize) -> Self {
        States(Arc::new(watch::Sender::new(Newest {
            tables: vec![None; shards],
            last_moves: vec![None; shards],
            removed: None,
            holders: BTreeMap::new(),
            violation: None,
        })))
    }

    /// Takes in each state of a node that has just started.
    pub(super) fn follow(&self, n: usize, node: &Node) {
        let (states, mut changes) = (self.clone(), node.routing().changes());
        changes.mark_changed();
        tokio::spawn(async move {
            while changes.changed().await.is_ok() {
                if let Some(table) = changes.borrow_and_update().clone() {
                    states.0.send_if_modified(|newest| newest.update(n, table));
                }
            }
        });
    }

    /// Forgets a shard whose members have stopped for good. Owners are not checked until its
    /// replacement is followed.
    pub(super) fn forget(&self, shard: usize) {
        self.0.send_modify(|newest| newest.tables[shard] = None);
    }

    /// Sets the shard that must have no slots.
    pub(super) fn set_removed(&self, shard: Option<usize>) {
        self.0.send_modify(|newest| {
            newest.removed = shard;
            newest.check();
        });
    }

    /// Runs `work`, and returns for each slot the shards that had it at any time meanwhile.
    pub(super) async fn holders_during<T>(
        &self,
        slots: impl Iterator<Item = u16>,
        work: impl Future<Output = T>,
    ) -> (T, BTreeMap<u16, BTreeSet<usize>>) {
        self.0.send_modify(|newest| {
            newest.holders = slots.map(|slot| (slot, BTreeSet::new())).collect();
            newest.check();
        });
        let outcome = work.await;
        (outcome, self.0.borrow().holders.clone())
    }

    /// The newest table of a shard.
    pub(super) fn table(&self, shard: usize) -> Option<Arc<Table>> {
        self.0.borrow().tables[shard].clone()
    }

    /// A move that is at this step now.
    pub(super) fn at(&self, step: Step) -> Option<Sides> {
        self.0.borrow().at(step)
    }

    /// Returns as soon as a member has applied the entry that takes a move to this step.
    pub(super) async fn reach(&self, step: Step) -> Sides {
        self.wait_for(|newest| newest.at(step).is_some()).await;
        self.at(step).expect("nothing has run since")
    }

    /// Waits until some move newly comes to this step.
    pub(super) async fn reach_anew(&self, step: Step) {
        self.wait_for(|newest| newest.at(step).is_none()).await;
        self.reach(step).await;
    }

    /// Waits until the source's current move is over.
    pub(super) async fn end_of_move(&self, source: usize) {
        let number = |newest: &Newest| Some(newest.state(source)?.moving()?.2.number);
        let current = number(&self.0.borrow());
        self.wait_for(|newest| current.is_none() || number(newest) != current)
            .await;
    }

    async fn wait_for(&self, is_reached: impl FnMut(&Newest) -> bool) {
        // `self` keeps the sender alive, so this cannot fail.
        drop(self.0.subscribe().wait_for(is_reached).await);
    }

    /// Whether the invariants have held in every state so far.
    pub(super) fn check(&self) -> Result<(), String> {
        self.0.borrow().violation.clone().map_or(Ok(()), Err)
    }

    /// Whether no move is open, and no record is hidden.
    pub(super) fn check_settled(&self) -> Result<(), String> {
        let is_idle = |state: &ShardState| state.moving().is_none() && !state.has_leftovers();
        match self.0.borrow().states().all(is_idle) {
            true => Ok(()),
            false => Err(format!("a move does not settle: {}", self.describe())),
        }
    }

    pub(super) fn describe(&self) -> String {
        self.0.borrow().describe()
    }
}

impl Newest {
    fn state(&self, shard: usize) -> Option<&ShardState> {
        Some(&self.tables[shard].as_ref()?.state)
    }

    fn states(&self) -> impl Iterator<Item = &ShardState> {
        self.tables.iter().flatten().map(|table| &table.state)
    }

    fn describe(&self) -> String {
        let slots = Vec::from_iter(self.states().map(|state| state.ownership.state));
        format!("{slots:?}")
    }

    /// Returns whether the state of member `n` is the newest of its shard.
    fn update(&mut self, n: usize, table: Arc<Table>) -> bool {
        let (shard, slots) = (n / SHARD_SIZE, table.state.ownership.state);
        if let Some(known) = self.state(shard)
            && known.ownership.state.version >= slots.version
        {
            if known.ownership.state.version == slots.version && *known != table.state {
                let violation = format!("{} has another state {}", name(n), slots.version);
                self.violation.get_or_insert(violation);
            }
            return false;
        }
        say!("shard{shard} has {slots:?}");
        if let Some((phase, _, details)) = table.state.moving() {
            let peer_name = &table.state.map.shard(details.peer).expect("a shard").name;
            let peer = (0..self.tables.len())
                .find(|peer| shard_name(*peer) == *peer_name)
                .expect("the peer is a shard");
            let (source, target) = match phase.is_outgoing() {
                true => (shard, peer),
                false => (peer, shard),
            };
            self.last_moves[shard] = Some(Sides { source, target });
        }
        self.tables[shard] = Some(table);
        self.check();
        true
    }

    fn check(&mut self) {
        if self.violation.is_none() && self.tables.iter().all(Option::is_some) {
            self.violation = self.check_owners().err();
        }
        let mut holders = std::mem::take(&mut self.holders);
        for (slot, shards) in &mut holders {
            shards.extend(self.holders_of(*slot));
        }
        self.holders = holders;
    }

    /// The target's side of a move, once and while it has one.
    fn incoming(&self, sides: Sides) -> Option<(Phase, Move)> {
        let source = self.state(sides.source)?;
        let (phase, _, details) = self.state(sides.target)?.moving()?;
        let is_same =
            (details.peer, details.number) == (source.own().id, source.moving()?.2.number);
        (is_same && !phase.is_outgoing()).then_some((phase, details))
    }

    fn step(&self, shard: usize) -> Option<Step> {
        let (state, sides) = (self.state(shard)?, self.last_moves[shard]?);
        if state.has_leftovers() {
            let is_source = sides.source == shard;
            return Some(if is_source {
                Step::Discarding
            } else {
                Step::DiscardingCopy
            });
        }
        Some(match (state.moving()?.0, self.incoming(sides)) {
            (Phase::Preparing, None) => Step::Preparing,
            (Phase::Preparing, Some(_)) => Step::Importing,
            (Phase::Frozen, Some((Phase::Ready, _))) => Step::Ready,
            (Phase::Frozen, Some((_, details))) => match details.chunks {
                0 => Step::Frozen,
                1 => Step::FirstChunk,
                _ => Step::LaterChunk,
            },
            (Phase::Moved, Some(_)) => Step::Moved,
            (Phase::Moved, None) => Step::Owned,
            (Phase::Aborted, Some(_)) => Step::Aborted,
            _ => return None,
        })
    }

    fn at(&self, step: Step) -> Option<Sides> {
        let shard = (0..self.tables.len()).find(|shard| self.step(*shard) == Some(step))?;
        self.last_moves[shard]
    }

    /// The shards that serve a slot, and those that have all of it and were handed it.
    fn holders_of(&self, slot: u16) -> Vec<usize> {
        let serves = |shard: &usize| {
            self.state(*shard)
                .is_some_and(|state| state.ownership.serves(SlotUse::Read(slot)))
        };
        let receiver = |shard: usize| {
            let range = self.state(shard)?.ownership.state.range_in(Phase::Moved)?;
            let sides = self.last_moves[shard]?;
            let (phase, _) = self.incoming(sides)?;
            (range.contains(slot) && phase == Phase::Ready).then_some(sides.target)
        };
        let shards = 0..self.tables.len();
        Vec::from_iter((shards.clone().filter(serves)).chain(shards.filter_map(receiver)))
    }

    /// Each slot is served by one shard, or else has been handed to one that has all of it.
    fn check_owners(&self) -> Result<(), String> {
        // Nothing changes between the bounds of the ranges.
        let ranges = self.states().flat_map(|state| {
            let runs = state.map.runs.iter().map(|run| run.range);
            runs.chain(state.moving().map(|(_, range, _)| range))
        });
        let bounds =
            ranges.flat_map(|range| [range.first, SlotRange::ALL.last.min(range.last + 1)]);
        for slot in BTreeSet::from_iter(bounds) {
            let problem = match self.holders_of(slot)[..] {
                [] => "is lost",
                [holder] if Some(holder) == self.removed => "is on a removed shard",
                [_] => continue,
                _ => "is served by two shards",
            };
            return Err(format!("slot {slot} {problem}: {}", self.describe()));
        }
        Ok(())
    }
}
