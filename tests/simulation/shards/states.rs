//! The newest state that any member of each shard has applied, and the invariants over all of them.

use std::collections::BTreeSet;
use std::sync::Arc;

use kvd::node::Node;
use kvd::routing::Table;
use kvd_core::keyspace::{Phase, SlotRange, SlotUse};
use kvd_core::shards::{Move, State};
use tokio::sync::watch;

use super::SHARD_SIZE;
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
    /// The first one.
    violation: Option<String>,
}

impl States {
    pub(super) fn new(shards: usize) -> Self {
        States(Arc::new(watch::Sender::new(Newest {
            tables: vec![None; shards],
            last_moves: vec![None; shards],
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
        let is_idle = |state: &State| state.moving().is_none() && !state.has_leftovers();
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
    fn state(&self, shard: usize) -> Option<&State> {
        Some(&self.tables[shard].as_ref()?.state)
    }

    fn states(&self) -> impl Iterator<Item = &State> {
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
            let is_peer = |peer: &usize| {
                self.state(*peer)
                    .is_some_and(|it| it.own().id == details.peer)
            };
            let peer = (0..self.tables.len())
                .find(is_peer)
                .expect("the peer is a shard");
            let (source, target) = match phase.is_outgoing() {
                true => (shard, peer),
                false => (peer, shard),
            };
            self.last_moves[shard] = Some(Sides { source, target });
        }
        self.tables[shard] = Some(table);
        if self.violation.is_none() && self.tables.iter().all(Option::is_some) {
            self.violation = self.check_owners().err();
        }
        true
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
            let serves = |state: &&State| state.ownership.serves(SlotUse::Read(slot));
            let is_handing_over = |shard: usize| {
                let range = self.state(shard)?.ownership.state.range_in(Phase::Moved)?;
                let (phase, _) = self.incoming(self.last_moves[shard]?)?;
                (range.contains(slot) && phase == Phase::Ready).then_some(())
            };
            let in_transit = (0..self.tables.len()).filter_map(is_handing_over).count();
            let problem = match self.states().filter(serves).count() + in_transit {
                0 => "is lost",
                1 => continue,
                _ => "is served by two shards",
            };
            return Err(format!("slot {slot} {problem}: {}", self.describe()));
        }
        Ok(())
    }
}
