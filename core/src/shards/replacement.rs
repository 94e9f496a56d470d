//! The steps by which a restored, empty or fenced cluster takes the place of a shard.
//!
//! Every running shard first commits the new cluster, which cuts off the old one, and settles a move
//! that it had with it. The replacement then commits the map that `succession` has planned.

use super::doubts::Doubts;
use super::map::{joined, overlap};
use super::state::{Lineage, Local};
use super::stock::age_at_handover;
use super::{
    Definitions, Holdings, Map, Outcome, Run, Shard, ShardId, ShardState, Stock, show_ranges,
};
use crate::keyspace::{Phase, SlotRange, SlotState, Txn};
use crate::level::HISTORY_LEVEL;
use crate::resp::refusal;
use crate::wire_struct;

/// What a running shard commits for a replacement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Admission {
    /// The shard with its new cluster, in a generation that no other attempt has.
    pub(super) shard: Shard,
    pub(super) holdings: Holdings,
    /// What all running shards know. Without it, two of them could take the same slots.
    pub(super) map: Map,
    /// The replacement is the fenced cluster itself, so its id does not tell the two histories apart.
    pub(super) is_in_place: bool,
    /// The other shards that have yet to be replaced.
    pub(super) awaited: Vec<ShardId>,
    /// Slots of the running shard that the replacement gets.
    pub(super) taken: Vec<Run>,
    /// The operator accepts that writes to them are lost.
    pub(super) is_forced: bool,
}

/// What the replacement commits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resumption {
    pub(super) id: ShardId,
    pub(super) map: Map,
    /// For a cluster that is no copy.
    pub(super) definitions: Option<Definitions>,
    pub(super) doubts: Doubts,
    /// Lost slots with keys that the cluster took while it was no shard.
    pub(super) strays: Vec<SlotRange>,
}

impl Admission {
    /// The replacement's cluster id.
    pub fn cluster(&self) -> u128 {
        self.shard.cluster
    }

    /// The replacement, and the shards as the others know them.
    #[doc(hidden)]
    pub fn shards(&self) -> impl Iterator<Item = &Shard> {
        self.map.shards.iter().chain([&self.shard])
    }
}

impl Resumption {
    /// The shard that the replacement becomes, and its map.
    #[doc(hidden)]
    pub fn place(&self) -> (ShardId, &Map) {
        (self.id, &self.map)
    }
}

wire_struct!(Admission {
    shard,
    holdings,
    map,
    is_in_place,
    awaited,
    taken,
    is_forced
});
wire_struct!(Resumption {
    id,
    map,
    definitions,
    doubts,
    strays
});

pub(super) fn rejoin(
    id: ShardId,
    map: Map,
    definitions: Option<&Definitions>,
    txn: &mut Txn<'_>,
) -> Outcome {
    let cluster = cluster_of(id, &map)?;
    let before = ShardState::read(&txn.view())?;
    if before.is_some_and(|state| state.map.id == map.id && !state.is_copy_in(cluster)) {
        return Ok(());
    }
    start_anew(id, map, definitions, Lineage::default(), txn)
}

pub(super) fn resume(resumption: Resumption, txn: &mut Txn<'_>) -> Outcome {
    let Resumption { id, map, .. } = &resumption;
    let cluster = cluster_of(*id, map)?;
    let is_done = |state: ShardState| {
        let generation = map.shard(*id).map(|own| own.generation);
        state.map.id == map.id
            && !state.is_copy_in(cluster)
            && Some(state.own().generation) >= generation
    };
    if ShardState::read(&txn.view())?.is_some_and(is_done) {
        return Ok(());
    }
    if !resumption.doubts.is_empty() {
        (resumption.strays.iter()).for_each(|range| txn.note_written(*range));
    }
    let lineage = Lineage {
        has_strays: !resumption.strays.is_empty(),
        doubts: resumption.doubts,
        ..Lineage::default()
    };
    let definitions = resumption.definitions.as_ref();
    start_anew(resumption.id, resumption.map, definitions, lineage, txn)
}

fn cluster_of(id: ShardId, map: &Map) -> Outcome<u128> {
    (map.shard(id)).map_or(refusal("ERR the map is malformed"), |own| Ok(own.cluster))
}

/// Serves the slots that the map gives to the shard `id`, and hides the rest.
fn start_anew(
    id: ShardId,
    map: Map,
    definitions: Option<&Definitions>,
    lineage: Lineage,
    txn: &mut Txn<'_>,
) -> Outcome {
    if txn.view().databases()?.imports.phase.is_running() {
        return refusal("ERR an import is in progress");
    }
    if let Some(definitions) = definitions {
        definitions.install(txn)?;
    }
    let local = Local {
        id,
        cluster: cluster_of(id, &map)?,
        ..Local::default()
    };
    let mut state = ShardState::new(map, local, SlotState::default());
    state.lineage = lineage;
    state.prune_lineage();
    state.hide(Some(SlotRange::ALL));
    txn.set_used();
    txn.note_arrival(SlotRange::ALL);
    state.write(txn)
}

impl ShardState {
    /// For a replacement below `HISTORY_LEVEL`, which compares no copies itself.
    pub(super) fn replace(
        &mut self,
        new: &Shard,
        holdings: &Holdings,
        txn: &mut Txn<'_>,
    ) -> Outcome {
        self.accept(new)?;
        self.settle_with(new, holdings, false, txn);
        if txn.level() < HISTORY_LEVEL {
            return Ok(());
        }
        let (theirs, own) = (Stock::of(new.id, holdings, None), self.local.id);
        let doubted = &self.lineage.doubts.ages;
        let pieces = self.map.pieces(theirs.ranges().chain(doubted.ranges()));
        let taken = pieces.into_iter().filter_map(|range| {
            let (run, age) = (self.map.run_at(range.first), theirs.ages.at(range.first)?);
            (run.owner == own && age > doubted.at(range.first)?).then_some(Run {
                range,
                owner: new.id,
                epoch: run.epoch.max(age / 2) + 1,
                is_lost: false,
            })
        });
        self.give_up(&Vec::from_iter(taken), false, txn)
    }

    pub(super) fn admit(&mut self, admission: &Admission, txn: &mut Txn<'_>) -> Outcome {
        let new = &admission.shard;
        self.accept(new)?;
        let admitted = &mut self.lineage.admitted;
        if (admitted.iter()).any(|(id, generation)| *id == new.id && *generation >= new.generation)
        {
            return Ok(());
        }
        admitted.retain(|(id, _)| *id != new.id);
        admitted.push((new.id, new.generation));
        self.learn(&admission.map)?;
        if admission.is_in_place {
            // Its moves are numbered by its log, which has gone back.
            (self.local.newest).retain(|(cluster, _)| *cluster != new.cluster);
        }
        let regained = self.settle_with(new, &admission.holdings, admission.is_in_place, txn);
        let doubts = &mut self.lineage.doubts;
        if let Some((range, epoch)) = regained.filter(|_| !admission.awaited.is_empty()) {
            // The old cluster may have passed the slots on.
            doubts.ages.set(range, Some(age_at_handover(epoch)));
        }
        doubts.awaited.extend(&admission.awaited);
        doubts.awaited.sort_unstable();
        doubts.awaited.dedup();
        self.give_up(&admission.taken, admission.is_forced, txn)
    }

    fn accept(&mut self, new: &Shard) -> Outcome {
        let is_next = |old: &Shard| old.cluster == new.cluster || old.generation < new.generation;
        if new.id == self.local.id || !self.map.shard(new.id).is_none_or(is_next) {
            return refusal(format!(
                "ERR another cluster has replaced {} meanwhile",
                new.name
            ));
        }
        self.map.learn_shard(new);
        Ok(())
    }

    /// Ends a move with the cluster that `new` replaces. Returns the slots that this shard had handed
    /// over and serves again, with the epoch of that handover.
    fn settle_with(
        &mut self,
        new: &Shard,
        holdings: &Holdings,
        is_in_place: bool,
        txn: &mut Txn<'_>,
    ) -> Option<(SlotRange, u64)> {
        let (phase, range, details) = self.moving()?;
        if details.peer != new.id || details.peer_cluster == new.cluster && !is_in_place {
            return None;
        }
        match phase {
            // This copy is the best that is left.
            Phase::Moved if !holdings.has_since(range.first, details.epoch) => {
                let is_unchanged = |run: &Run| run.epoch == details.epoch;
                if self.map.runs_in(range).all(is_unchanged) {
                    self.activate(range, details.epoch + 1, txn);
                    return Some((range, details.epoch));
                }
                self.set_phase(None);
            }
            Phase::Ready if holdings.aborted != Some(details.number) => {
                self.activate(range, details.epoch, txn);
            }
            _ => {
                self.set_phase(None);
                txn.note_handover();
            }
        }
        None
    }

    /// Hands slots to a replacement that has its own copy of them, and drops the one here.
    fn give_up(&mut self, taken: &[Run], is_forced: bool, txn: &mut Txn<'_>) -> Outcome {
        let ranges = joined(taken.iter().map(|run| run.range));
        let Some((first, last)) = ranges.first().zip(ranges.last()) else {
            return Ok(());
        };
        let (name, slots) = (self.own().name.clone(), show_ranges(&ranges));
        let is_own = |new: &Run| {
            let mut runs = self.map.runs_in(new.range);
            runs.all(|old| old.owner == self.local.id && old.epoch < new.epoch)
        };
        if self.moving().is_some() || !taken.iter().all(is_own) {
            return refusal(format!(
                "TRYAGAIN {name} must give up the slots {slots}, and is part of a move"
            ));
        }
        let written = txn.view().written_slots()?;
        let is_written = |range: &SlotRange| written.iter().any(|it| overlap(*it, *range));
        if !is_forced && ranges.iter().any(is_written) {
            return refusal(format!(
                "ERR {name} has taken writes to its older copy of the slots {slots}; choose with \
                 'kvd shard replace --keep-writes' or '--discard-writes'"
            ));
        }
        for run in taken {
            self.map.assign(*run);
            self.lineage.doubts.ages.set(run.range, None);
        }
        let hidden = self.ownership.state.hidden.map(|_| SlotRange::ALL);
        self.hide(hidden.or(SlotRange::new(first.first, last.last)));
        txn.note_handover();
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
