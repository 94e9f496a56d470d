//! `SHARD REPLACE` as 0.3.0 decided it, so that the search is known to find such faults.

use super::actions::Scene;
use super::clusters::HALVES;
use crate::shards::{Run, Step};

pub(super) fn replace(scene: &mut Scene<'_>, shard: usize) -> Option<()> {
    let (succession, running) = scene.survey(shard)?;
    let (own, holdings, mut map) = (succession.own, succession.holdings, succession.known);
    for id in running.iter().map(|it| it.id as usize) {
        scene.commit(id, Step::Replace(own.clone(), holdings.clone()))?;
        map.merge(&scene.up(id)?.state.map, None);
    }
    map.learn_shard(&own);
    map.rebuild(HALVES.map(|(range, _)| range.first), |slot, run| {
        let has_copy = holdings.has(slot);
        let is_awaited = succession.awaited.iter().any(|(id, _)| *id == run.owner);
        let theirs = scene.up(run.owner as usize);
        let changes = match run.owner == own.id {
            true => has_copy == run.is_lost,
            false => has_copy && is_awaited && theirs.is_none_or(|it| !it.brought.0.has(slot)),
        };
        match changes {
            true => Run {
                owner: own.id,
                epoch: run.epoch + 1,
                is_lost: !has_copy,
                ..run
            },
            false => run,
        }
    });
    scene.commit(shard, Step::Rejoin(own.id, map))
}
