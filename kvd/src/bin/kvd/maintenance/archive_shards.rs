//! `kvd archive load` for all shards: each slot comes from the shard that had it at the moment.
//!
//! All shards are replayed before the first key is copied, so a refusal changes nothing.

use kvd::archive::{Archive, Moment, Plan, Point, Reach, Target};
use kvd::env::{Clock as _, SystemClock};
use kvd::offline::archive::{Rebuilt, Share, divide};
use kvd::{date, progress};
use kvd_core::shards::{joined, show_ranges};

use super::archive::{warn, warn_of_damage};
use super::load::Loader;
use crate::client::shards::Layout;
use crate::client::{Endpoint, REPLY_TIME, text};
use crate::output::say;
use crate::{Failed, Result};

const ONE_SHARD: &str = "nothing was loaded; --shard NAME loads the keys of one shard";

struct Replayed {
    name: String,
    archive: Archive,
    plan: Plan,
    state: Rebuilt,
    /// The end of its timeline, if that is before the moment and the shard may have written since.
    doubted_end: Option<Point>,
}

/// `time_ms` is `None` for the end of each shard's timeline.
pub(super) fn load_shards(
    loader: &mut Loader<'_>,
    archive: Archive,
    time_ms: Option<u64>,
) -> Result {
    if let Some(time_ms) = time_ms
        && time_ms > SystemClock.wall_ms()
        && !matches!(archive.reach(time_ms), Reach::Within)
    {
        let time = date::iso(time_ms);
        return Err(Failed::refused(format!("{time} is in the future")));
    }
    let (mut shards, mut moments) = (Vec::new(), Vec::new());
    for (name, archive) in archive.into_shards() {
        let planned = plan(&archive, time_ms, &loader.node);
        let Some((plan, doubted_end)) = planned.map_err(|it| it.at(&name).hint(ONE_SHARD))? else {
            continue;
        };
        let mut state = loader.scratch(shards.len())?;
        moments.push(state.replay_shard(&archive, &plan)?);
        state.shrink()?;
        shards.push(Replayed {
            name,
            archive,
            plan,
            state,
            doubted_end,
        });
    }
    let asked = time_ms.map_or("the archive's end".to_owned(), date::iso);
    let shares =
        divide(&moments, time_ms.is_none(), |slot| loader.wants(slot)).map_err(|reason| {
            Failed::refused(format!("at {asked}, {reason}"))
                .hint("`kvd archive list` shows the moments of each shard")
                .hint(ONE_SHARD)
        })?;
    for (shard, share) in shards.iter().zip(&shares) {
        let mut owned = share.owned.iter().flat_map(|range| range.slots());
        if let Some(end) = shard
            .doubted_end
            .filter(|_| owned.any(|slot| loader.wants(slot)))
        {
            let name = &shard.name;
            return Err(Failed::refused(format!(
                "the timeline of {name} ends before {asked}, with {end}, and its leader does not confirm that as its last"
            ))
            .hint("wait for the archive's lag, or choose an earlier time")
            .hint(ONE_SHARD));
        }
    }
    for (number, (shard, share)) in shards.into_iter().zip(shares).enumerate() {
        copy(loader, number, shard, &share)?;
    }
    Ok(())
}

/// The way to a shard's state, and [`Replayed::doubted_end`]. `None` if its timelines begin later.
fn plan(
    archive: &Archive,
    time_ms: Option<u64>,
    node: &Endpoint,
) -> Result<Option<(Plan, Option<Point>)>> {
    let moment = time_ms.map_or(Moment::Latest, Moment::Time);
    let (plan, doubted_end) = match time_ms.map_or(Reach::Within, |time_ms| archive.reach(time_ms))
    {
        Reach::Later => return Ok(None),
        Reach::Within => (archive.plan(moment, progress::bytes)?, None),
        Reach::Ended { timeline, end } => (
            archive.plan_in(timeline, end.index, progress::bytes)?,
            (!is_idle_since(node, timeline, end.index)).then_some(end),
        ),
    };
    warn_of_damage(&plan);
    Ok(Some((plan, doubted_end)))
}

/// Whether a running shard writes this timeline, and has no entry after `index`.
fn is_idle_since(node: &Endpoint, timeline: u128, index: u64) -> bool {
    let Ok(Layout::Sharded(shards)) = Layout::of(node) else {
        return false;
    };
    let wanted = [
        "raft_role:leader".to_owned(),
        format!("archive_timeline:{timeline:032x}"),
        format!("raft_last_log_index:{index}"),
    ];
    let reachable = shards.all.iter().filter(|shard| shard.status.reachable);
    reachable.flat_map(|shard| &shard.members).any(|member| {
        let info = (member.connect(REPLY_TIME))
            .and_then(|mut client| client.call(&["INFO", "persistence", "raft"]));
        info.is_ok_and(|info| {
            wanted
                .iter()
                .all(|field| text(&info).lines().any(|it| it == field))
        })
    })
}

fn copy(loader: &mut Loader<'_>, number: usize, shard: Replayed, share: &Share) -> Result {
    let Replayed {
        name,
        archive,
        mut plan,
        state,
        ..
    } = shard;
    let (timeline, point, slots) = (plan.timeline, state.point(), show_ranges(&share.owned));
    say!("{name}: timeline {timeline:032x}, up to {point}; slots: {slots}");
    if !share.lost.is_empty() {
        let lost = show_ranges(&share.lost);
        warn(&format!(
            "{name} had lost the slots {lost}, so none of their keys is loaded"
        ));
    }
    loader.copy(&state, &share.owned)?;
    drop(state);
    let Some(last) = share.handed_over.keys().last() else {
        return Ok(());
    };
    let moving = joined(share.handed_over.values().flatten().copied());
    say!(
        "{name}: slots that were on their way to another shard: {}",
        show_ranges(&moving)
    );
    plan.target = Target::after(*last);
    let mut state = loader.scratch(number)?;
    state.replay_by_steps(&archive, &plan, |state, index| {
        let slots = share.handed_over.get(&index);
        slots.map_or(Ok(()), |slots| loader.copy(state, slots))
    })
}
