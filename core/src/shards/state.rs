//! A shard's replicated state, in system keys:
//!
//! ```text
//! shards:state   own id | cluster id | the move's details? | newest move of each source | discarded to
//! shards:map:NN  the map, in pieces that fit any engine
//! shards:lineage what restores and replacements have left to remember, if anything; from level 10
//! shards:owned   the owned slots as bits, which commands are checked against
//! ```
//!
//! The phase and range of the move are in the table of databases, where a flush can change them.

use super::doubts::Doubts;
use super::{Map, Outcome, Shard, ShardId};
use crate::keyspace::{self, Ownership, Phase, SlotRange, SlotSet, SlotState, Txn, View};
use crate::level::HISTORY_LEVEL;
use crate::resp::refusal;
use crate::search::upkeep::discard_dropped;
use crate::wire::Wire;
use crate::wire_struct;

const STATE_KEY: &str = "shards:state";
const LINEAGE_KEY: &str = "shards:lineage";
const MAP_PREFIX: &str = "shards:map:";
const MAP_PIECE_BYTES: usize = 16 << 10;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardState {
    pub map: Map,
    pub ownership: Ownership,
    pub(super) local: Local,
    pub(super) lineage: Lineage,
}

/// What the shard knows about breaks in its own history, and in those of the others.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Lineage {
    /// What another shard knew of a later history of this one. The shard then serves no keys.
    pub(super) divergence: Option<String>,
    /// The cluster began empty and has taken keys outside the set. Lost slots keep them.
    pub(super) has_strays: bool,
    pub(super) doubts: Doubts,
    /// For each replaced shard, the generation that was last admitted.
    pub(super) admitted: Vec<(ShardId, u64)>,
}

/// What only this shard knows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Local {
    pub(super) id: ShardId,
    /// The cluster that this state was written for. A restored copy has another id.
    pub(super) cluster: u128,
    /// Meaningless unless the slots are moving.
    pub(super) details: Move,
    /// For each cluster, the number of its newest move that this shard has heard of as a target.
    pub(super) newest: Vec<(u128, u64)>,
    /// The database and place up to which hidden records have been deleted.
    pub(super) discarded_to: (u64, u64),
}

/// A move, as its source or its target keeps it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Move {
    /// The index of its first entry in the source's log.
    pub number: u64,
    /// The other side.
    pub peer: ShardId,
    pub peer_cluster: u128,
    /// The epoch that the slots get.
    pub epoch: u64,
    /// On the target, the chunks that it has stored.
    pub chunks: u64,
    /// On the source, the replicated time of its decision.
    pub decided_ms: u64,
}

wire_struct!(Local {
    id,
    cluster,
    details,
    newest,
    discarded_to
});
wire_struct!(Lineage {
    divergence,
    has_strays,
    doubts,
    admitted
});
wire_struct!(Move {
    number,
    peer,
    peer_cluster,
    epoch,
    chunks,
    decided_ms
});

impl ShardState {
    /// `None` in a cluster that was never a shard.
    pub fn read(view: &View<'_>) -> Result<Option<ShardState>, keyspace::Failure> {
        let slots = view.slot_state()?;
        if slots == SlotState::default() {
            return Ok(None);
        }
        let pieces = view.systems(MAP_PREFIX)?;
        let map = Vec::from_iter(pieces.iter().map(|(_, piece)| &piece[..])).concat();
        let local = view
            .system(STATE_KEY)?
            .and_then(|bytes| Local::decode(&bytes));
        let lineage = (view.system(LINEAGE_KEY)?)
            .map_or(Some(Lineage::default()), |bytes| Lineage::decode(&bytes));
        match (Map::decode(&map), local, lineage) {
            (Some(map), Some(local), Some(lineage)) if map.shard(local.id).is_some() => {
                Ok(Some(ShardState {
                    lineage,
                    ..ShardState::new(map, local, slots)
                }))
            }
            _ => Err(keyspace::Failure::corrupt(
                "the shard's state is not readable",
            )),
        }
    }

    pub(super) fn new(map: Map, local: Local, state: SlotState) -> Self {
        let owned = map.slots_of(local.id);
        ShardState {
            map,
            ownership: Ownership { owned, state },
            local,
            lineage: Lineage::default(),
        }
    }

    pub(super) fn expect(txn: &Txn<'_>) -> Outcome<ShardState> {
        match ShardState::read(&txn.view())? {
            Some(state) => Ok(state),
            None => refusal("ERR this cluster has no shards"),
        }
    }

    /// Stores what differs from the stored state.
    pub(super) fn write(&self, txn: &mut Txn<'_>) -> Outcome {
        let (old, map) = (txn.view().systems(MAP_PREFIX)?, self.map.encode());
        let new = Vec::from_iter(map.chunks(MAP_PIECE_BYTES));
        for number in 0..old.len().max(new.len()) {
            let piece = new.get(number).copied();
            if piece != old.get(number).map(|(_, piece)| &piece[..]) {
                txn.set_system(&format!("{MAP_PREFIX}{number:04x}"), piece);
            }
        }
        txn.set_system(STATE_KEY, Some(&self.local.encode()));
        txn.set_owned(&self.map.slots_of(self.local.id));
        let SlotState { moving, hidden, .. } = self.ownership.state;
        let is_shared = moving.is_some()
            || hidden.is_some()
            || self.others().next().is_some()
            || self.map.ranges_of(self.local.id, false) != [SlotRange::ALL];
        if is_shared && !txn.slot_state().is_shared {
            // Blocked clients may wait for keys in several slots.
            txn.note_handover();
            // Moves update no index.
            discard_dropped(txn)?;
        }
        txn.change_slots(|slots| {
            (slots.is_shared, slots.moving, slots.hidden) = (is_shared, moving, hidden);
        });
        match txn.level() >= HISTORY_LEVEL {
            true => self.write_lineage(txn),
            false => Ok(()),
        }
    }

    fn write_lineage(&self, txn: &mut Txn<'_>) -> Outcome {
        let lineage = &self.lineage;
        let encoded = (*lineage != Lineage::default()).then(|| lineage.encode());
        if encoded.as_deref() != txn.view().system(LINEAGE_KEY)?.as_deref() || lineage.has_strays {
            txn.set_system(LINEAGE_KEY, encoded.as_deref());
            let lost = || SlotSet::of(self.map.ranges_of(self.local.id, true));
            txn.set_kept(lineage.has_strays.then(lost).as_ref());
        }
        let is_fenced = self.divergence().is_some() || self.is_superseded() || self.is_stand_in();
        let (before, is_watched) = (*txn.slot_state(), !lineage.doubts.is_empty());
        if before.is_watched && !is_watched {
            txn.forget_writes()?;
        }
        if is_fenced && !before.is_fenced {
            // Blocked clients have to hear of it.
            txn.note_handover();
        }
        txn.change_slots(|slots| (slots.is_fenced, slots.is_watched) = (is_fenced, is_watched));
        Ok(())
    }

    /// Removes the state, so that the cluster is as one that never was a shard.
    pub(super) fn erase(txn: &mut Txn<'_>) -> Outcome {
        for (name, _) in txn.view().systems("shards:")? {
            txn.set_system(&name, None);
        }
        txn.reset_slots();
        Ok(())
    }

    pub fn own(&self) -> &Shard {
        self.map
            .shard(self.local.id)
            .expect("a shard is in its own map")
    }

    /// The other shards that are in use.
    pub fn others(&self) -> impl Iterator<Item = &Shard> {
        self.map.live().filter(|shard| shard.id != self.local.id)
    }

    /// Whether commands are checked against the owned slots.
    pub fn is_shared(&self) -> bool {
        self.ownership.state.is_shared
    }

    /// Whether this shard was removed from its set.
    pub fn is_removed(&self) -> bool {
        self.own().is_removed && !self.map.has_slots(self.local.id)
    }

    /// Whether `cluster` holds this state only as a restored or force-recovered copy.
    pub fn is_copy_in(&self, cluster: u128) -> bool {
        self.local.cluster != cluster
    }

    /// Whether another cluster has taken this one's place.
    pub fn is_superseded(&self) -> bool {
        self.own().cluster != self.local.cluster
    }

    /// Why this shard's state is known to be an earlier one than it once had.
    pub fn divergence(&self) -> Option<&str> {
        self.lineage.divergence.as_deref()
    }

    /// Whether the cluster never was this shard, and has the state only as a fence; see
    /// [`stand_in_map`](super::stand_in_map).
    pub fn is_stand_in(&self) -> bool {
        self.map.is_of_stand_in()
    }

    pub fn moving(&self) -> Option<(Phase, SlotRange, Move)> {
        let (phase, range) = self.ownership.state.moving?;
        Some((phase, range, self.local.details))
    }

    /// Whether records of other shards are stored here, and no move needs them.
    pub fn has_leftovers(&self) -> bool {
        self.ownership.state.hidden.is_some() && self.ownership.state.moving.is_none()
    }

    /// Whether [`Step::Learn`](super::Step::Learn) with this map would change anything.
    pub fn would_learn(&self, map: &Map) -> bool {
        let mut merged = self.map.clone();
        merged.merge(map, Some(self.local.id));
        map.id == self.map.id && merged != self.map
    }
}
