//! Slots that a shard serves while another shard's backup may still hold a newer copy of them.
//!
//! Such slots do not move, and writes to them are noted. So when that backup arrives, the two copies
//! can be compared, and the older one is dropped only if nothing is lost with it.

use super::map::overlap;
use super::stock::Ages;
use super::{Map, Shard, ShardId, ShardState};
use crate::keyspace::SlotRange;
use crate::resp::Reply;
use crate::wire_struct;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Doubts {
    /// The shards that have yet to be replaced.
    pub(super) awaited: Vec<ShardId>,
    /// The age of the copy that each doubted slot began with. Its epoch may have been raised since.
    pub(super) ages: Ages,
}

wire_struct!(Doubts { awaited, ages });

impl Doubts {
    pub(super) fn is_empty(&self) -> bool {
        self.awaited.is_empty() || self.ages.is_empty()
    }
}

impl ShardState {
    /// The shards whose backups may have a newer copy of some of these slots.
    pub fn awaited_for(&self, range: SlotRange) -> impl Iterator<Item = &Shard> {
        let Doubts { awaited, ages } = &self.lineage.doubts;
        let is_doubted = ages.ranges().any(|it| overlap(it, range));
        (self.others()).filter(move |shard| is_doubted && awaited.contains(&shard.id))
    }

    /// The refusal to move these slots, if there is such a shard.
    pub fn doubt_about(&self, range: SlotRange) -> Option<Reply> {
        let name = &self.awaited_for(range).next()?.name;
        Some(Reply::error(format!(
            "ERR a backup of {name} may have a newer copy of the slots {range}; replace {name} first"
        )))
    }

    /// Whether `map`, from a shard that serves, ends the wait for that shard.
    pub fn is_reassured_by(&self, from: ShardId, map: &Map) -> bool {
        let is_contested = |range: SlotRange| {
            let mut runs = self.map.runs_in(range);
            runs.any(|run| run.owner == self.local.id)
        };
        let mut theirs = map.runs.iter().filter(|run| run.owner == from);
        self.lineage.doubts.awaited.contains(&from) && !theirs.any(|run| is_contested(run.range))
    }

    /// Forgets what no longer applies.
    pub(super) fn prune_lineage(&mut self) {
        let (lineage, map, own) = (&mut self.lineage, &self.map, self.local.id);
        let doubts = &mut lineage.doubts;
        (doubts.awaited).retain(|id| map.live().any(|shard| shard.id == *id));
        if doubts.is_empty() {
            *doubts = Doubts::default();
        }
        lineage.has_strays = lineage.has_strays && !map.ranges_of(own, true).is_empty();
    }
}
