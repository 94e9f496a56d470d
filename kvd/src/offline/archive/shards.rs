//! Decides which shard's log has each slot, at a moment of all shards.
//!
//! Each shard reaches a time by its own clock. So a slot can have no owner: the source has handed
//! it over, and the target does not serve it yet. It was frozen meanwhile, so its keys are those of
//! the source just before the handover.
//!
//! A slot can also have two owners. The earlier one counts, since the later one's copy has what
//! the earlier one did after that time, which may be the mistake that is to be undone. Only at the
//! ends of the timelines does the later one count.

use std::collections::BTreeMap;

use kvd_core::keyspace::{Phase, SlotRange, View};
use kvd_core::shards::{Map, ShardId, ShardState, show_ranges};

use super::{Error, Rebuilt, engine_failed};
use crate::archive::{Archive, Plan};
use crate::raft::apply::entries::inspect::has_shard_step;

/// A move that its source has decided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Handover {
    /// The entry with the decision.
    index: u64,
    range: SlotRange,
    to: ShardId,
    /// The epoch that the slots get.
    epoch: u64,
}

/// A cluster at the end of a replay.
#[derive(Debug, Clone, Default)]
pub struct ShardMoment {
    /// Its id and its map, if it is a shard by then.
    shard: Option<(ShardId, Map)>,
    /// Whether it has keys, and is no shard.
    has_keys: bool,
    /// Those since the replay's base.
    handovers: Vec<Handover>,
    /// Its timeline ends before the moment, and it may have written since.
    pub is_doubted: bool,
}

impl ShardMoment {
    /// Whether `other` knows that this cluster has left the set, which its own log does not show.
    fn is_outdated_by(&self, other: &ShardMoment) -> bool {
        let (Some((id, own)), Some((_, other))) = (&self.shard, &other.shard) else {
            return false;
        };
        (own.shard(*id).zip(other.shard(*id))).is_some_and(|(own, known)| {
            known.generation > own.generation
                || (self.is_doubted && known.is_removed && !other.has_slots(*id))
        })
    }
}

/// The slots to take from one shard's log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Share {
    /// From the state at the moment.
    pub owned: Vec<SlotRange>,
    /// From the state just before an entry, by its index.
    pub handed_over: BTreeMap<u64, Vec<SlotRange>>,
    /// The shard has lost them, so no log has their keys.
    pub lost: Vec<SlotRange>,
    /// They come from another log, because this one does not show their arrival.
    pub awaited: Vec<SlotRange>,
}

impl Rebuilt {
    /// As [`Self::replay`], and calls `visit` before each entry with a step of the shard protocol.
    pub fn replay_by_steps<E: From<Error>>(
        &mut self,
        archive: &Archive,
        plan: &Plan,
        mut visit: impl FnMut(&Rebuilt, u64) -> Result<(), E>,
    ) -> Result<(), E> {
        self.replay_with(archive, plan, |rebuilt, entries| {
            for run in entries.chunk_by(|_, next| !has_shard_step(next)) {
                if has_shard_step(&run[0]) {
                    visit(rebuilt, run[0].log_id.index)?;
                }
                rebuilt.state.apply_unflushed(run)?;
            }
            Ok(())
        })
    }

    /// As [`Self::replay`], and returns what [`divide`] needs.
    pub fn replay_shard(&mut self, archive: &Archive, plan: &Plan) -> Result<ShardMoment, Error> {
        let (mut handovers, mut frozen_before) = (Vec::new(), None);
        let mut note = |rebuilt: &Rebuilt, next: u64| {
            let moving = rebuilt.shard_state()?.and_then(|state| state.moving());
            if let (Some(index), Some((Phase::Moved, range, details))) = (frozen_before, moving) {
                handovers.push(Handover {
                    index,
                    range,
                    to: details.peer,
                    epoch: details.epoch,
                });
            }
            frozen_before = matches!(moving, Some((Phase::Frozen, ..))).then_some(next);
            Ok::<_, Error>(())
        };
        self.replay_by_steps(archive, plan, &mut note)?;
        note(self, self.point().index + 1)?;
        let timeline = archive.timelines.iter().find(|it| it.id == plan.timeline);
        // A fenced cluster serves no slots, whatever its map says.
        let serves = |state: &ShardState| {
            !state.ownership.state.is_fenced
                && timeline.is_some_and(|it| !state.is_copy_in(it.folder.cluster))
        };
        let state = self.shard_state()?;
        let has_keys = |view: &View<'_>| {
            let mut views = view.databases_in_use()?;
            views.try_fold(false, |any, view| view.len().map(|keys| any || keys > 0))
        };
        Ok(ShardMoment {
            has_keys: state.is_none() && self.read(0, has_keys)?.map_err(engine_failed)?,
            is_doubted: false,
            shard: state
                .filter(serves)
                .map(|state| (state.own().id, state.map)),
            handovers,
        })
    }

    fn shard_state(&self) -> Result<Option<ShardState>, Error> {
        self.read(0, ShardState::read)?.map_err(engine_failed)
    }
}

/// Where a copy of a slot is.
#[derive(Clone, Copy)]
enum Origin {
    Owner {
        is_lost: bool,
    },
    /// Before the entry with this index, which hands it to the cluster at this position.
    Before(u64, usize),
}

/// Gives each `wanted` slot to exactly one of the clusters. The error says why that is not possible.
pub fn divide(
    clusters: &[ShardMoment],
    are_at_their_ends: bool,
    wanted: impl Fn(u16) -> bool,
) -> Result<Vec<Share>, String> {
    let mut shares = vec![Share::default(); clusters.len()];
    let shards = || clusters.iter().filter_map(|it| it.shard.as_ref());
    let Some((_, first)) = shards().next() else {
        // There were no shards yet, and a cluster is empty when it is added.
        let mut filled = shares.iter_mut().zip(clusters).filter(|it| it.1.has_keys);
        match (filled.next(), filled.next()) {
            (_, Some(_)) => return Err("several clusters had keys, and no shards".to_owned()),
            (Some((share, _)), None) => share.owned.push(SlotRange::ALL),
            (None, None) => return Err("no archived cluster had keys or shards".to_owned()),
        }
        return Ok(shares);
    };
    if shards().any(|(_, map)| map.id != first.id) {
        return Err("the timelines belong to different sets of shards".to_owned());
    }
    let current = clusters.iter().enumerate().filter_map(|(at, cluster)| {
        let (id, map) = cluster.shard.as_ref()?;
        let is_outdated = clusters.iter().any(|other| cluster.is_outdated_by(other));
        (!is_outdated).then_some((at, *id, map))
    });
    let current = Vec::from_iter(current);
    for (at, id, map) in &current {
        if let Some(shard) = map.shard(*id)
            && current.iter().any(|other| other.0 != *at && other.1 == *id)
        {
            return Err(format!("several clusters served as {}", shard.name));
        }
    }
    // A target that is absent, or has had the slot, may have changed its keys.
    let awaiting = |handover: &Handover, slot| {
        let mut targets = current.iter().filter(|(_, id, _)| *id == handover.to);
        let found = targets.find(|(.., map)| map.run_at(slot).epoch < handover.epoch);
        found.map(|(at, ..)| *at)
    };
    let mut chosen = vec![None; SlotRange::ALL.count()];
    for &(at, id, map) in &current {
        let mut offer = |slot: u16, epoch: u64, origin: Origin| {
            let known: &mut Option<(u64, usize, Origin)> = &mut chosen[usize::from(slot)];
            if known.is_none_or(|(other, ..)| (epoch > other) == are_at_their_ends) {
                *known = Some((epoch, at, origin));
            }
        };
        for run in map.runs.iter().filter(|run| run.owner == id) {
            let is_lost = run.is_lost;
            (run.range.slots()).for_each(|slot| offer(slot, run.epoch, Origin::Owner { is_lost }));
        }
        for handover in &clusters[at].handovers {
            for slot in handover.range.slots() {
                if let Some(target) = awaiting(handover, slot) {
                    offer(slot, handover.epoch, Origin::Before(handover.index, target));
                }
            }
        }
    }
    let mut unknown = Vec::new();
    for (slot, found) in SlotRange::ALL.slots().zip(chosen) {
        let ranges = match found {
            Some((_, at, Origin::Owner { is_lost: false })) => &mut shares[at].owned,
            Some((_, at, Origin::Owner { is_lost: true })) => &mut shares[at].lost,
            Some((_, at, Origin::Before(index, target))) => {
                append(&mut shares[target].awaited, slot);
                shares[at].handed_over.entry(index).or_default()
            }
            None if wanted(slot) => &mut unknown,
            None => continue,
        };
        append(ranges, slot);
    }
    match unknown.is_empty() {
        true => Ok(shares),
        false => Err(format!(
            "no timeline has the slots {}",
            show_ranges(&unknown)
        )),
    }
}

fn append(ranges: &mut Vec<SlotRange>, slot: u16) {
    match ranges.last_mut() {
        Some(SlotRange { last, .. }) if *last + 1 == slot => *last = slot,
        _ => ranges.extend(SlotRange::new(slot, slot)),
    }
}

#[cfg(test)]
mod tests {
    use kvd_core::shards::{Run, Shard};

    use super::*;

    const LOW: SlotRange = SlotRange { first: 0, last: 99 };
    const REST: SlotRange = SlotRange {
        first: 100,
        last: 16383,
    };

    /// Shard `id`, whose map gives `LOW` to `owner` at `epoch`, and the rest to shard 0.
    fn shard(id: ShardId, owner: ShardId, epoch: u64) -> ShardMoment {
        let runs = [(LOW, owner, epoch), (REST, 0, 1)].map(|(range, owner, epoch)| Run {
            range,
            owner,
            epoch,
            is_lost: false,
        });
        let shards = [0, 1].map(|id| Shard {
            id,
            name: format!("shard{id}"),
            cluster: id.into(),
            generation: 0,
            version: 0,
            is_removed: false,
            members: Vec::new(),
        });
        let map = Map {
            id: 7,
            shards: shards.into(),
            runs: runs.into(),
        };
        ShardMoment {
            shard: Some((id, map)),
            ..ShardMoment::default()
        }
    }

    /// Shard 0, which has handed `LOW` to shard 1 in entry 50.
    fn source() -> ShardMoment {
        let handover = Handover {
            index: 50,
            range: LOW,
            to: 1,
            epoch: 2,
        };
        ShardMoment {
            handovers: vec![handover],
            ..shard(0, 1, 2)
        }
    }

    fn divide(clusters: &[ShardMoment]) -> Result<Vec<Share>, String> {
        super::divide(clusters, false, |_| true)
    }

    #[test]
    fn of_two_owners_the_earlier_has_a_slot_at_a_time_and_the_later_at_the_end() {
        let both = [shard(0, 0, 1), shard(1, 1, 2)];
        let at_a_time = divide(&both).unwrap();
        assert_eq!(
            (&at_a_time[0].owned[..], &at_a_time[1]),
            (&[SlotRange::ALL][..], &Share::default())
        );
        for shares in [
            super::divide(&both, true, |_| true),
            divide(&[source(), shard(1, 1, 2)]),
        ] {
            let shares = shares.unwrap();
            assert_eq!([&shares[0].owned, &shares[1].owned], [&[REST], &[LOW]]);
            assert!(shares[0].handed_over.is_empty());
        }
    }

    #[test]
    fn a_slot_between_two_shards_comes_from_before_its_handover() {
        let shares = divide(&[source(), shard(1, 0, 1)]).unwrap();
        assert_eq!(shares[0].handed_over, [(50, vec![LOW])].into());
        assert_eq!([&shares[1].owned, &shares[1].awaited], [&[][..], &[LOW]]);
    }

    #[test]
    fn a_cluster_that_was_replaced_or_removed_without_its_knowledge_has_no_slots() {
        let knowing = |mut moment: ShardMoment, change: fn(&mut Shard)| {
            change(&mut moment.shard.as_mut().unwrap().1.shards[1]);
            moment
        };
        let successor = knowing(shard(1, 1, 2), |it| it.generation = 1);
        let shares = divide(&[shard(0, 1, 2), shard(1, 1, 2), successor]).unwrap();
        assert_eq!([&shares[1].owned, &shares[2].owned], [&[][..], &[LOW]]);

        let heir = knowing(shard(0, 0, 3), |it| it.is_removed = true);
        for (is_doubted, owner) in [(false, 1), (true, 0)] {
            let removed = ShardMoment {
                is_doubted,
                ..shard(1, 1, 2)
            };
            let shares = divide(&[heir.clone(), removed]).unwrap();
            assert_eq!(shares[owner].owned[0].first, LOW.first);
        }
    }

    #[test]
    fn a_slot_whose_last_owner_is_not_archived_is_refused() {
        for clusters in [
            vec![source()],
            // The target has passed it on to a third shard.
            vec![source(), shard(1, 2, 3)],
            // The handover precedes the source's base.
            vec![shard(0, 1, 2), shard(1, 0, 1)],
        ] {
            assert_eq!(
                divide(&clusters).unwrap_err(),
                "no timeline has the slots 0-99"
            );
        }
    }

    #[test]
    fn clusters_that_do_not_belong_together_are_refused() {
        let mut other = shard(1, 1, 2);
        other.shard.as_mut().unwrap().1.id = 8;
        assert!(
            divide(&[source(), other])
                .unwrap_err()
                .contains("different sets")
        );
        assert_eq!(
            divide(&[source(), shard(1, 1, 2), shard(1, 1, 2)]).unwrap_err(),
            "several clusters served as shard1"
        );
        let filled = ShardMoment {
            has_keys: true,
            ..ShardMoment::default()
        };
        let shares = divide(&[ShardMoment::default(), filled.clone()]).unwrap();
        assert_eq!(shares[1].owned, [SlotRange::ALL]);
        assert!(divide(&[filled.clone(), filled]).is_err());
    }
}
