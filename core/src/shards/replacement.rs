//! A restored cluster takes the place of a stopped shard.
//!
//! Its map is as old as its backup, so its epochs prove nothing. Every other shard first commits the
//! new cluster id, which cuts off the old one, and settles a move that it had with it. The replacement
//! then keeps the slots that the others still assign to it.

use super::state::Local;
use super::{Endowment, Map, Outcome, Run, Shard, ShardId, State, refusal};
use crate::command::replicated::ingest::has_keys;
use crate::keyspace::{Phase, SlotRange, SlotSet, SlotState, Txn, View};
use crate::wire_struct;

/// What a restored cluster brings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Holdings {
    /// The slots of which it has a whole copy.
    slots: SlotSet,
    /// The number of a move that it knows to be aborted.
    aborted: Option<u64>,
    /// The runs of its map. Their epochs tell how old the copies are.
    runs: Vec<Run>,
}

wire_struct!(Holdings {
    slots,
    aborted,
    runs
});

impl Holdings {
    pub fn read(view: &View<'_>) -> Outcome<Self> {
        let Some(state) = State::read(view)?.filter(State::is_shared) else {
            // A backup from before there were shards, or no backup at all.
            let all = has_keys(view)?.then_some(SlotRange::ALL);
            return Ok(Holdings {
                slots: SlotSet::of(all),
                ..Holdings::default()
            });
        };
        let mut holdings = Holdings {
            slots: state.ownership.owned.clone(),
            aborted: None,
            runs: state.map.runs_in(SlotRange::ALL).copied().collect(),
        };
        match state.moving() {
            Some((Phase::Ready | Phase::Moved, range, _)) => holdings.slots.insert(range),
            Some((Phase::Aborted, _, details)) => holdings.aborted = Some(details.number),
            _ => {}
        }
        Ok(holdings)
    }

    /// Whether it is no copy, and has no keys.
    pub fn is_empty(&self) -> bool {
        *self == Holdings::default()
    }

    /// Whether its copy of `slot` is from `epoch` or later.
    fn has_since(&self, slot: u16, epoch: u64) -> bool {
        let is_recent =
            |run: &Run| (run.range.first..=run.range.last).contains(&slot) && run.epoch >= epoch;
        self.slots.contains(slot) && self.runs.iter().any(is_recent)
    }
}

/// The map with which the shard `own` rejoins. `map` is merged from those of all shards, after the
/// running ones have accepted it. `waiting` are restored shards that have yet to rejoin themselves.
pub fn reconcile(
    mut map: Map,
    own: ShardId,
    holdings: &Holdings,
    waiting: &[(ShardId, Holdings)],
) -> Map {
    map.rebuild(SlotRange::ALL.slots(), |slot, run| {
        let has_copy = holdings.slots.contains(slot);
        let owner_lacks =
            |(id, theirs): &(ShardId, Holdings)| *id == run.owner && !theirs.slots.contains(slot);
        let changes = match run.owner == own {
            true => has_copy == run.is_lost,
            false => has_copy && waiting.iter().any(owner_lacks),
        };
        match changes {
            true => Run {
                owner: own,
                epoch: run.epoch + 1,
                is_lost: !has_copy,
                ..run
            },
            false => run,
        }
    });
    map
}

pub(super) fn rejoin(
    id: ShardId,
    map: Map,
    endowment: Option<&Endowment>,
    txn: &mut Txn<'_>,
) -> Outcome {
    let Some(cluster) = map.shard(id).map(|own| own.cluster) else {
        return refusal("ERR the map is malformed");
    };
    let before = State::read(&txn.view())?;
    if before.is_some_and(|state| state.map.id == map.id && !state.is_copy_in(cluster)) {
        return Ok(());
    }
    if txn.view().databases()?.imports.phase.is_running() {
        return refusal("ERR an import is in progress");
    }
    if let Some(endowment) = endowment {
        endowment.install(txn)?;
    }
    let local = Local {
        id,
        cluster,
        ..Local::default()
    };
    let mut state = State::new(map, local, SlotState::default());
    state.hide(Some(SlotRange::ALL));
    txn.set_used();
    txn.note_arrival(SlotRange::ALL);
    state.write(txn)
}

impl State {
    pub(super) fn replace(
        &mut self,
        new: &Shard,
        holdings: &Holdings,
        txn: &mut Txn<'_>,
    ) -> Outcome {
        let is_next = |old: &Shard| old.cluster == new.cluster || old.generation < new.generation;
        if new.id == self.local.id || !self.map.shard(new.id).is_none_or(is_next) {
            return refusal(format!(
                "ERR another cluster has replaced {} meanwhile",
                new.name
            ));
        }
        self.map.learn_shard(new);
        let Some((phase, range, details)) = self.moving() else {
            return Ok(());
        };
        if details.peer != new.id || details.peer_cluster == new.cluster {
            return Ok(());
        }
        match phase {
            // This copy is the best that is left.
            Phase::Moved if !holdings.has_since(range.first, details.epoch) => {
                let is_unchanged = |run: &Run| run.epoch == details.epoch;
                let is_newest = self.map.runs_in(range).all(is_unchanged);
                match is_newest {
                    true => self.activate(range, details.epoch + 1, txn),
                    false => self.set_phase(None),
                }
            }
            Phase::Ready if holdings.aborted != Some(details.number) => {
                self.activate(range, details.epoch, txn);
            }
            _ => {
                self.set_phase(None);
                txn.note_handover();
            }
        }
        Ok(())
    }

    pub(super) fn claim(&mut self, range: SlotRange, txn: &mut Txn<'_>) -> Outcome {
        self.check_idle(txn)?;
        let own = self.local.id;
        if self.map.runs_in(range).any(|run| run.owner != own) {
            return refusal(format!(
                "ERR some of the slots {range} belong to another shard than {}",
                self.own().name
            ));
        }
        let lost = self.map.runs_in(range).filter(|run| run.is_lost);
        for run in Vec::from_iter(lost.copied()) {
            let claimed = SlotRange {
                first: run.range.first.max(range.first),
                last: run.range.last.min(range.last),
            };
            self.activate(claimed, run.epoch + 1, txn);
        }
        Ok(())
    }
}
