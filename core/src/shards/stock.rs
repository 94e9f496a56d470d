//! The copies of slots that a cluster has, and how old they are.

use super::map::joined;
use super::{Outcome, Run, ShardId, ShardState, survey};
use crate::command::replicated::ingest::has_keys;
use crate::keyspace::{Phase, SlotRange, SlotSet, View};
use crate::wire::Wire;
use crate::wire_struct;

/// Orders the copies of a slot: the greater is the newer. An owner's copy has twice its epoch.
pub(super) type Age = u64;

/// Of a slot that was lost, and so began again without keys.
pub(super) const EMPTY: Age = 0;

/// Of a backup from before there were shards, and of a copy whose move may have been aborted.
pub(super) const UNDATED: Age = 1;

pub(super) fn age_of_owner(epoch: u64) -> Age {
    UNDATED.max(2 * epoch)
}

/// Of the copy that a source still has when it has handed over with this epoch.
pub(super) fn age_at_handover(epoch: u64) -> Age {
    UNDATED.max((2 * epoch).saturating_sub(1))
}

/// Disjoint ranges in order, each with an age.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Ages(Vec<(SlotRange, Age)>);

impl Wire for Ages {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        let ages = Ages(Wire::take(input)?);
        (ages.0.is_sorted_by(|a, b| a.0.last < b.0.first)).then_some(ages)
    }
}

impl Ages {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn ranges(&self) -> impl Iterator<Item = SlotRange> {
        self.0.iter().map(|(range, _)| *range)
    }

    pub(super) fn at(&self, slot: u16) -> Option<Age> {
        let found = self.0.get(self.0.partition_point(|it| it.0.last < slot));
        found.filter(|it| it.0.contains(slot)).map(|it| it.1)
    }

    /// Gives `range` this age, or none.
    pub(super) fn set(&mut self, range: SlotRange, age: Option<Age>) {
        let from = self.0.partition_point(|it| it.0.last < range.first);
        let to = self.0.partition_point(|it| it.0.first <= range.last);
        let covered = &self.0[from..to];
        let before = covered.first().and_then(|(old, age)| {
            Some((
                SlotRange::new(old.first, range.first.checked_sub(1)?)?,
                *age,
            ))
        });
        let after = (covered.last())
            .and_then(|(old, age)| Some((SlotRange::new(range.last + 1, old.last)?, *age)));
        let new = [before, age.map(|age| (range, age)), after];
        self.0.splice(from..to, new.into_iter().flatten());
    }
}

/// What a restored cluster brings, as shards of every level understand it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Holdings {
    /// The slots of which it has a whole copy.
    slots: SlotSet,
    /// The number of a move that it knows to be aborted.
    pub(super) aborted: Option<u64>,
    /// The runs of its map. Their epochs tell how old the copies are.
    pub(super) runs: Vec<Run>,
}

wire_struct!(Holdings {
    slots,
    aborted,
    runs
});

impl Holdings {
    pub(super) fn read(view: &View<'_>) -> Outcome<Self> {
        let Some(state) = ShardState::read(view)?.filter(|it| it.is_shared() && !it.is_stand_in())
        else {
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
            runs: state.map.runs.clone(),
        };
        match state.moving() {
            Some((Phase::Ready | Phase::Moved, range, _)) => holdings.slots.insert(range),
            Some((Phase::Aborted, _, details)) => holdings.aborted = Some(details.number),
            _ => {}
        }
        Ok(holdings)
    }

    /// Whether it is no copy of a shard's data.
    pub fn is_empty(&self) -> bool {
        *self == Holdings::default()
    }

    pub(super) fn has(&self, slot: u16) -> bool {
        self.slots.contains(slot)
    }

    /// Whether its copy of `slot` is from `epoch` or later.
    pub(super) fn has_since(&self, slot: u16, epoch: u64) -> bool {
        let is_recent = |run: &Run| run.range.contains(slot) && run.epoch >= epoch;
        self.has(slot) && self.runs.iter().any(is_recent)
    }
}

/// Copies of slots that a replacement compares with others.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stock {
    pub(super) ages: Ages,
    /// The slots with writes that a newer copy would lack, in order. A slot without an age has only
    /// keys that the cluster took while it was no shard.
    written: Vec<SlotRange>,
}

wire_struct!(Stock { ages, written });

impl Stock {
    /// What a cluster brings as a replacement. `is_blank` says that it began empty, and so is no
    /// backup from before there were shards.
    pub fn brought(view: &View<'_>, is_blank: bool) -> Outcome<(Holdings, Stock)> {
        let (state, holdings) = (ShardState::read(view)?, Holdings::read(view)?);
        let Some(state) = (state.as_ref()).filter(|it| it.is_shared() && !it.is_stand_in()) else {
            if !is_blank && !state.is_some_and(|state| state.lineage.has_strays) {
                let stock = Stock::of(0, &holdings, None);
                return Ok((holdings, stock));
            }
            let strays = Stock {
                ages: Ages::default(),
                written: slots_with_keys(view, &[SlotRange::ALL])?,
            };
            return Ok((Holdings::default(), strays));
        };
        let moving = state.moving().map(|(phase, range, _)| (phase, range));
        let mut stock = Stock::of(state.own().id, &holdings, moving);
        if let Some((Phase::Moved, range, details)) = state.moving() {
            stock.ages.set(range, Some(age_at_handover(details.epoch)));
        }
        let doubted = Stock::doubted(view)?;
        for piece in state.map.pieces(doubted.ages.ranges()) {
            if let Some(age) = doubted
                .ages
                .at(piece.first)
                .filter(|_| holdings.has(piece.first))
            {
                stock.ages.set(piece, Some(age));
            }
        }
        stock.written = doubted.written;
        Ok((holdings, stock))
    }

    /// What follows from the holdings of the shard `id` and its open move alone.
    pub fn of(id: ShardId, holdings: &Holdings, moving: Option<(Phase, SlotRange)>) -> Stock {
        let mut ages = Ages::default();
        if holdings.runs.is_empty() && holdings.has(0) {
            ages.set(SlotRange::ALL, Some(UNDATED));
        }
        for run in (holdings.runs.iter()).filter(|run| run.owner == id && !run.is_lost) {
            ages.set(run.range, Some(age_of_owner(run.epoch)));
        }
        if let Some((Phase::Ready | Phase::Moved, range)) = moving {
            ages.set(range, Some(UNDATED));
        }
        Stock {
            ages,
            written: Vec::new(),
        }
    }

    /// The slots of a shard of which a newer copy may still arrive.
    pub fn doubted(view: &View<'_>) -> Outcome<Stock> {
        let Some(state) = ShardState::read(view)? else {
            return Ok(Stock::default());
        };
        // A flush notes all slots.
        let (noted, owned) = (joined(view.written_slots()?), &state.ownership.owned);
        let mut written = state.map.pieces(noted.iter().copied());
        written.retain(|piece| owned.contains(piece.first) && contains(&noted, piece.first));
        if state.lineage.has_strays {
            let lost = state.map.ranges_of(state.own().id, true);
            written.extend(slots_with_keys(view, &lost)?);
        }
        Ok(Stock {
            ages: state.lineage.doubts.ages,
            written: joined(written),
        })
    }

    pub(super) fn is_written(&self, slot: u16) -> bool {
        contains(&self.written, slot)
    }

    /// Every range that it tells apart.
    pub(super) fn ranges(&self) -> impl Iterator<Item = SlotRange> {
        self.ages.ranges().chain(self.written.iter().copied())
    }
}

/// `ranges` are disjoint and in order.
fn contains(ranges: &[SlotRange], slot: u16) -> bool {
    let found = ranges.get(ranges.partition_point(|range| range.last < slot));
    found.is_some_and(|range| range.contains(slot))
}

fn slots_with_keys(view: &View<'_>, within: &[SlotRange]) -> Outcome<Vec<SlotRange>> {
    let mut found = Vec::new();
    for whole in within {
        let mut rest = Some(*whole);
        while let Some(range) = rest {
            // Without a budget, a survey takes the empty slots or else one.
            let (part, size) = survey(view, range, 0, 1)?;
            found.extend((size.keys > 0).then_some(part));
            rest = SlotRange::new(part.last + 1, range.last);
        }
    }
    Ok(joined(found))
}
