//! `kvd archive load` for all shards: each slot comes from the shard that had it at the moment.
//!
//! All shards are replayed before the first key is copied, so a refusal changes nothing.

use kvd::archive::{Archive, Moment, Plan, Point, Reach, Target};
use kvd::env::{Clock as _, SystemClock};
use kvd::offline::archive::{Rebuilt, ShardMoment, Share, divide};
use kvd::{date, progress};
use kvd_core::shards::{joined, show_ranges};

use super::archive::{warn, warn_of_damage};
use super::load::Loader;
use crate::client::shards::{Layout, Shards};
use crate::client::{REPLY_TIME, text};
use crate::output::say;
use crate::{Failed, Result};

const ONE_SHARD: &str = "nothing was loaded; --shard NAME loads the keys of one shard";

/// A cluster that is or becomes a shard.
struct Replayed {
    name: String,
    cluster: u128,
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
    archive: Archive,
    time_ms: Option<u64>,
) -> Result {
    if let Some(time_ms) = time_ms
        && time_ms > SystemClock.wall_ms()
        && !matches!(archive.reach(time_ms), Reach::Within | Reach::Reset)
    {
        let time = date::iso(time_ms);
        return Err(Failed::refused(format!("{time} is in the future")));
    }
    let running = match Layout::of(&loader.node) {
        Ok(Layout::Sharded(shards)) => Some(shards),
        _ => None,
    };
    let running = running.as_ref();
    let asked = time_ms.map_or("the archive's end".to_owned(), date::iso);
    let (mut shards, mut unsharded) = (Vec::new(), None);
    for (number, (cluster, archive)) in archive.into_clusters().into_iter().enumerate() {
        let reach = time_ms.map_or(Reach::Within, |time_ms| archive.reach(time_ms));
        let Some(name) = archive.timelines.iter().find_map(|it| it.shard.clone()) else {
            unsharded = unsharded.or((!matches!(reach, Reach::Later)).then_some(cluster));
            continue;
        };
        let planned = plan(&archive, time_ms, reach, running);
        let Some((plan, doubted_end)) = planned.map_err(|it| it.at(&name).hint(ONE_SHARD))? else {
            continue;
        };
        let mut state = loader.scratch(number)?;
        let mut moment = state.replay_shard(&archive, &plan)?;
        moment.is_doubted = doubted_end.is_some();
        state.shrink()?;
        let shard = Replayed {
            name,
            cluster,
            archive,
            plan,
            state,
            moment,
            doubted_end,
        };
        shards.push((number, shard));
    }
    // Other clusters may use the same archive.
    let is_own = |shard: &Replayed| running.is_some_and(|it| shard.belongs_to(it));
    if shards.iter().any(|(_, shard)| is_own(shard)) {
        shards.retain(|(_, shard)| is_own(shard));
    } else if let Some(cluster) = unsharded {
        return Err(Failed::refused(format!(
            "the archive holds shards and the cluster {cluster:032x}, and {} is not one of those shards",
            loader.node
        ))
        .hint("nothing was loaded; choose one with --shard or --timeline"));
    }
    let moments = Vec::from_iter(shards.iter().map(|(_, shard)| shard.moment.clone()));
    let shares =
        divide(&moments, time_ms.is_none(), |slot| loader.wants(slot)).map_err(|reason| {
            Failed::refused(format!("at {asked}, {reason}"))
                .hint("`kvd archive list` shows the moments of each shard")
                .hint(ONE_SHARD)
        })?;
    for ((_, shard), share) in shards.iter().zip(&shares) {
        let ranges = share.owned.iter().chain(&share.awaited);
        let is_needed = (ranges.flat_map(|range| range.slots())).any(|slot| loader.wants(slot));
        let Some(end) = shard.doubted_end.filter(|_| is_needed) else {
            continue;
        };
        let ends = format!(
            "the timeline of {} ends before {asked}, with {end}",
            shard.name
        );
        // Its successor did not serve yet, so the archive will never have more for this moment.
        let is_lost = shards.iter().any(|(_, copy)| {
            let is_running = running.is_some_and(|it| copy.runs_in(it));
            copy.name == shard.name && copy.moment.is_fenced && is_running
        });
        if !is_lost {
            return Err(Failed::refused(format!(
                "{ends}, and its leader does not confirm that as its last"
            ))
            .hint("wait for the archive's lag, or choose an earlier time")
            .hint(ONE_SHARD));
        }
        warn(&format!(
            "{ends}; that cluster has been replaced, and any later writes of it were not archived"
        ));
    }
    let mut shards = Vec::from_iter(shards.into_iter().zip(shares));
    shards.retain(|(_, share)| *share != Share::default());
    shards.sort_by(|((_, a), _), ((_, b), _)| a.name.cmp(&b.name));
    for ((number, shard), share) in shards {
        copy(loader, number, shard, &share)?;
    }
    Ok(())
}

impl Replayed {
    fn runs_in(&self, running: &Shards) -> bool {
        let id = format!("{:032x}", self.cluster);
        running.all.iter().any(|it| it.status.cluster_id == id)
    }

    fn belongs_to(&self, running: &Shards) -> bool {
        let set_id = self.moment.set().map(|id| format!("{id:032x}"));
        self.runs_in(running) || (set_id.is_some() && set_id == running.set_id)
    }
}

/// The way to a shard's state, and [`Replayed::doubted_end`]. `None` if its timelines begin later.
fn plan(
    archive: &Archive,
    time_ms: Option<u64>,
    reach: Reach,
    running: Option<&Shards>,
) -> Result<Option<(Plan, Option<Point>)>> {
    let moment = time_ms.map_or(Moment::Latest, Moment::Time);
    let (plan, doubted_end) = match reach {
        Reach::Later => return Ok(None),
        Reach::Reset => {
            let reason = "the time is ambiguous, because it was reset; use --index";
            return Err(Failed::refused(reason));
        }
        Reach::Within => (archive.plan(moment, progress::bytes)?, None),
        Reach::Ended { timeline, end } => {
            let is_idle = running.is_some_and(|it| is_idle_since(it, timeline, end.index));
            let plan = archive.plan_in(timeline, end.index, progress::bytes)?;
            (plan, (!is_idle).then_some(end))
        }
    };
    warn_of_damage(&plan);
    Ok(Some((plan, doubted_end)))
}

/// Whether a running shard writes this timeline, and has no entry after `index`.
fn is_idle_since(shards: &Shards, timeline: u128, index: u64) -> bool {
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
