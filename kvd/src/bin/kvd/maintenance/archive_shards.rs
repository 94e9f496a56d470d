//! `kvd archive load` for all shards: each slot comes from the shard that had it at the moment.
//!
//! All shards are replayed before the first key is copied, so a refusal changes nothing.

use kvd::archive::{Archive, Moment, Plan, Point, Reach, Target};
use kvd::env::{Clock as _, SystemClock};
use kvd::offline::archive::{Rebuilt, ShardMoment, Share, divide};
use kvd::{date, exit, progress};
use kvd_core::shards::{joined, show_ranges};

use super::archive::{warn, warn_of_damage};
use super::destination::Destination;
use super::load::Loader;
use crate::output::say;
use crate::{Failed, Result};

const ONE_SHARD: &str = "nothing was loaded; --shard NAME loads the keys of one shard";

/// A cluster that is or becomes a shard.
struct Replayed {
    name: String,
    cluster: u128,
    /// That of its scratch directory.
    number: usize,
    archive: Archive,
    plan: Plan,
    state: Rebuilt,
    moment: ShardMoment,
    /// The end of its timeline, if that is before the moment and the shard may have written since.
    doubted_end: Option<Point>,
}

/// `time_ms` is `None` for the end of each shard's timeline.
pub(super) fn load_shards(
    loader: &mut Loader<'_>,
    mut archive: Archive,
    time_ms: Option<u64>,
) -> Result {
    // A destination that does not tell gets a history only if no other can be meant.
    let destination = Destination::ask(&loader.node).unwrap_or_default();
    archive.follow_branches(&destination.set);
    let shards = replay(loader, &archive, &destination, time_ms)
        .map_err(|failed| with_choices(failed, &archive))?;
    for (shard, share) in shards {
        copy(loader, shard, &share)?;
    }
    Ok(())
}

/// Adds to a refusal the histories among which the user can choose.
fn with_choices(failed: Failed, archive: &Archive) -> Failed {
    if failed.code != exit::CONFIG {
        return failed;
    }
    let histories = archive.histories(progress::bytes).unwrap_or_default();
    let choices: Vec<_> = histories.iter().map(ToString::to_string).collect();
    let failed = failed.hint(ONE_SHARD);
    if choices.len() <= usize::from(archive.is_chosen()) {
        return failed;
    }
    failed.hint(format!(
        "to choose a history, give {}",
        choices.join(", or ")
    ))
}

/// The shards that have slots at the moment, by name.
fn replay(
    loader: &mut Loader<'_>,
    all: &Archive,
    destination: &Destination,
    time_ms: Option<u64>,
) -> Result<Vec<(Replayed, Share)>> {
    let selection = if all.is_chosen() {
        all.select_all(progress::bytes)?
    } else {
        all.select(&destination.set, time_ms, progress::bytes)?
    };
    let archive = all.only(&selection.timelines);
    if let Some(time_ms) = time_ms
        && time_ms > SystemClock.wall_ms()
        && !matches!(archive.reach(time_ms), Reach::Within | Reach::Reset)
    {
        let time = date::iso(time_ms);
        return Err(Failed::refused(format!("{time} is in the future")));
    }
    let asked = time_ms.map_or("the archive's end".to_owned(), date::iso);
    let mut shards = Vec::new();
    for (number, (cluster, archive)) in archive.into_clusters().into_iter().enumerate() {
        let name = archive.timelines.iter().find_map(|it| it.shard.clone());
        let name = name.expect("only the timelines of shards are selected");
        let planned = plan(&archive, time_ms, destination);
        let Some((plan, doubted_end)) = planned.map_err(|it| it.at(&name))? else {
            continue;
        };
        let mut state = loader.scratch(number)?;
        let mut moment = state.replay_shard(&archive, &plan)?;
        moment.is_doubted = doubted_end.is_some();
        state.shrink()?;
        shards.push(Replayed {
            name,
            cluster,
            number,
            archive,
            plan,
            state,
            moment,
            doubted_end,
        });
    }
    let moments = Vec::from_iter(shards.iter().map(|shard| shard.moment.clone()));
    let shares =
        divide(&moments, time_ms.is_none(), |slot| loader.wants(slot)).map_err(|reason| {
            Failed::refused(format!("at {asked}, {reason}"))
                .hint("`kvd archive list` shows the moments of each shard")
        })?;
    for (shard, share) in shards.iter().zip(&shares) {
        let ranges = share.owned.iter().chain(&share.awaited);
        let is_needed = (ranges.flat_map(|range| range.slots())).any(|slot| loader.wants(slot));
        let Some(end) = shard.doubted_end.filter(|_| is_needed) else {
            continue;
        };
        let ends = format!(
            "the timeline of {} ends before {asked}, with {end}",
            shard.name
        );
        if selection.replaced.contains(&shard.plan.timeline) {
            warn(&format!(
                "{ends}; that cluster has been replaced, and any later writes of it were not archived"
            ));
        } else if all.is_chosen() && !destination.may_write(shard.cluster, shard.plan.timeline) {
            warn(&format!("{ends}; any later writes of it were not archived"));
        } else {
            return Err(Failed::refused(format!(
                "{ends}, and its leader does not confirm that as its last"
            ))
            .hint("wait for the archive's lag, or choose an earlier time"));
        }
    }
    let mut shards = Vec::from_iter(shards.into_iter().zip(shares));
    shards.retain(|(_, share)| *share != Share::default());
    shards.sort_by(|(a, _), (b, _)| a.name.cmp(&b.name));
    Ok(shards)
}

/// The way to a shard's state, and [`Replayed::doubted_end`]. `None` if its timelines begin later.
fn plan(
    archive: &Archive,
    time_ms: Option<u64>,
    destination: &Destination,
) -> Result<Option<(Plan, Option<Point>)>> {
    let moment = time_ms.map_or(Moment::Latest, Moment::Time);
    let reach = time_ms.map_or(Reach::Within, |time_ms| archive.reach(time_ms));
    if let Some(time_ms) = time_ms.filter(|_| !matches!(reach, Reach::Later)) {
        archive.check_one_branch(time_ms)?;
    }
    let (plan, doubted_end) = match reach {
        Reach::Later => return Ok(None),
        Reach::Reset => {
            let reason = "the time is ambiguous, because it was reset; use --index";
            return Err(Failed::refused(reason));
        }
        Reach::Within => (archive.plan(moment, progress::bytes)?, None),
        Reach::Ended { timeline, end } => {
            let is_idle = destination.is_idle_since(timeline, end.index);
            let plan = archive.plan_in(timeline, end.index, progress::bytes)?;
            (plan, (!is_idle).then_some(end))
        }
    };
    warn_of_damage(&plan);
    Ok(Some((plan, doubted_end)))
}

fn copy(loader: &mut Loader<'_>, shard: Replayed, share: &Share) -> Result {
    let Replayed {
        name,
        number,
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
