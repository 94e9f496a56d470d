//! Notices that a cluster is not the shard that the others have known.
//!
//! A shard gains and loses slots only by its own steps, so no other shard can know more about them than
//! it does. If one does, this state is an earlier one: a disk was put back. The comparison is a step,
//! because a member that merely lags would find the same.

use super::state::Local;
use super::{Map, MoveId, Outcome, Run, ShardId, ShardState, show_ranges};
use crate::command::replicated::acl::USERS_KEY;
use crate::command::replicated::ingest::has_data;
use crate::keyspace::{Phase, SlotRange, SlotState, Txn};
use crate::resp::refusal;
use crate::shards::map::joined;

impl ShardState {
    /// Whether `map` has another cluster in this one's place. That needs no barrier, since it never
    /// becomes untrue.
    pub fn is_superseded_in(&self, map: &Map) -> bool {
        let theirs = map.shard(self.local.id).filter(|_| map.id == self.map.id);
        theirs.is_some_and(|it| {
            it.cluster != self.local.cluster && it.generation > self.own().generation
        })
    }

    /// What the map of the shard `from` knows about this shard's slots that this state does not. It is
    /// evidence only if the state is at least as recent as the map.
    pub fn contradiction(&self, from: ShardId, map: &Map) -> Option<String> {
        self.compare(from, map, false)
    }

    /// `is_closed` says that the source of the incoming move no longer has it.
    fn compare(&self, from: ShardId, map: &Map, is_closed: bool) -> Option<String> {
        // The source may have handed these slots over already, with this epoch.
        let arriving = self.moving().filter(|(phase, ..)| *phase == Phase::Ready);
        let arriving = arriving.map(|(_, range, details)| (range, details.epoch));
        let own = self.local.id;
        // A removed shard is told of no replacement.
        let witness = map.live().find(|shard| shard.id == from)?;
        let is_comparable = map.id == self.map.id && map.runs != self.map.runs;
        if !is_comparable || self.is_superseded() || self.is_superseded_in(map) {
            return None;
        }
        let is_removed = map.shard(own).is_none_or(|shard| shard.is_removed);
        let is_later = |piece: &SlotRange| {
            let (known, told) = (self.map.run_at(piece.first), map.run_at(piece.first));
            let next = arriving.filter(|(range, _)| range.contains(piece.first));
            let next = next.map(|(_, epoch)| epoch);
            match (known.owner == own, told.owner == own) {
                // Two histories can give the same epoch to different owners.
                (true, _) => {
                    told.epoch > known.epoch || (told.epoch, told.owner) == (known.epoch, from)
                }
                (false, true) => {
                    told.epoch > known.epoch && (is_closed || next != Some(told.epoch))
                }
                // Only this shard can have passed them on, unless the source has stopped waiting for it.
                (false, false) => next.is_some_and(|next| told.epoch > next) && !is_removed,
            }
        };
        let cuts = (map.runs.iter().map(|run| run.range)).chain(arriving.map(|it| it.0));
        let slots = joined(self.map.pieces(cuts).into_iter().filter(is_later));
        (!slots.is_empty()).then(|| {
            let (witness, slots) = (&witness.name, show_ranges(&slots));
            format!("{witness} knows of later changes to the slots {slots}")
        })
    }

    pub(super) fn witness(&mut self, from: ShardId, map: &Map, closed: Option<MoveId>) -> Outcome {
        if self.divergence().is_some() {
            return Ok(());
        }
        // A source keeps its decision until the target has committed it.
        let is_closed = closed.is_some_and(|id| self.incoming(id).is_some());
        self.lineage.divergence = self.compare(from, map, is_closed);
        if self.divergence().is_some() {
            // The state may be from before there were other shards.
            let others = map.shards.iter().filter(|it| it.id != self.local.id);
            others.for_each(|shard| self.map.learn_shard(shard));
            return Ok(());
        }
        if is_closed {
            self.set_phase(None);
        }
        if self.is_reassured_by(from, map) {
            self.lineage.doubts.awaited.retain(|id| *id != from);
        }
        self.learn(map)
    }
}

/// The map that fences `cluster`, which has no shards, as a stand-in for the shard `id`. It makes the
/// cluster a copy of that shard, so it serves nothing. It gives it every slot, so that an operator can
/// read all its keys, at epoch 0, which loses against any other map.
pub fn stand_in_map(mut map: Map, id: ShardId, cluster: u128) -> Map {
    map.runs = vec![Run {
        range: SlotRange::ALL,
        owner: id,
        epoch: 0,
        is_lost: false,
    }];
    // Its own directory from before there were shards was put back.
    let same = map.shards.iter_mut().filter(|it| it.cluster == cluster);
    same.for_each(|shard| shard.cluster = 0);
    map
}

pub(super) fn displace(id: ShardId, map: Map, is_blank: bool, txn: &mut Txn<'_>) -> Outcome {
    if ShardState::read(&txn.view())?.is_some_and(|state| state.is_shared()) {
        return Ok(());
    }
    let Some(cluster) = map.shard(id).map(|shard| shard.cluster) else {
        return refusal("ERR the map is malformed");
    };
    let local = Local {
        id,
        cluster,
        ..Local::default()
    };
    let mut state = ShardState::new(map, local, SlotState::default());
    state.lineage.has_strays = is_blank;
    if is_blank && !has_data(&txn.view())? && txn.view().system(USERS_KEY)?.is_none() {
        // It may be one member of the shard on a new disk, which the other members can add again.
        txn.set_unused();
    }
    match state.is_stand_in() {
        true => state.write(txn),
        false => refusal("ERR the map is malformed"),
    }
}

pub(super) fn release(txn: &mut Txn<'_>) -> Outcome {
    match ShardState::read(&txn.view())? {
        Some(state) if state.is_stand_in() => ShardState::erase(txn),
        _ => Ok(()),
    }
}
