//! One system's turn in a row: a warm-up and all rounds, then the wait until it is idle.
//!
//! The rounds follow each other without a pause. A pause would let kvd take a checkpoint off the
//! clock; this way each round inherits the backlog of the one before, as under a steady load.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::sample::{Load, Sample};
use crate::setup::Setup;
use crate::systems::System;
use crate::usage::Usage;
use crate::work::{Effect, Work};

/// How long a turn is.
pub(crate) enum Extent {
    /// Each round takes about this long, and the warm-up half of it.
    Time(Duration),
    /// The same, with up to this many extra rounds until one contains a checkpoint.
    Checkpoint(Duration, u32),
    /// The requests of the warm-up and of each round.
    Counts(Vec<u64>),
}

impl Extent {
    /// The most rounds that the turn may have.
    fn rounds_max(&self, setup: &Setup) -> u32 {
        match self {
            Extent::Time(_) => setup.sizes.rounds,
            Extent::Checkpoint(_, extra) => setup.sizes.rounds + extra,
            Extent::Counts(counts) => counts.len() as u32 - 1,
        }
    }
}

/// One run of the load generator, and the index of the last checkpoint at its end.
#[derive(Clone, Copy)]
struct Run {
    load: Load,
    durable_index: Option<u64>,
}

/// The rounds in which a checkpoint completed, if the system takes any. The first run is the warm-up.
fn checkpoints(runs: &[Run]) -> Option<u32> {
    let moved = |pair: &[Run]| Some(u32::from(pair[0].durable_index? != pair[1].durable_index?));
    runs.windows(2).map(moved).sum()
}

/// The result of a turn.
pub(crate) struct Turn {
    /// The system and its workload.
    pub name: String,
    /// The requests of the warm-up and of each round.
    pub counts: Vec<u64>,
    /// The rate of each round.
    pub rates: Vec<f64>,
    pub sample: Sample,
}

/// Measures `work` on an idle system, and leaves it idle.
pub(crate) fn take(
    system: &mut System,
    work: &Work,
    extent: &Extent,
    setup: &Setup,
) -> Result<Turn> {
    let budget = prepare(system, work, extent, setup)?;
    let (port, processes) = (system.port(work.route)?, system.processes());
    let (usage, log) = (Usage::of_all(&processes)?, system.log_counters()?);
    let mut send = |count| {
        Ok(Run {
            load: system.send(port, work, count, setup)?,
            durable_index: match work.writes() {
                true => system.durable_index()?,
                false => None,
            },
        })
    };
    let runs: Vec<Run> = match extent {
        Extent::Time(time) | Extent::Checkpoint(time, _) => {
            let rounds = setup.sizes.rounds..=extent.rounds_max(setup);
            timed(work, *time, rounds, budget, send)?
        }
        Extent::Counts(counts) => counts
            .iter()
            .map(|count| send(*count))
            .collect::<Result<_>>()?,
    };
    let loads: Vec<Load> = runs.iter().map(|run| run.load).collect();
    let mut sample = match work.writes() {
        true => Sample::total_of(&loads[1..]),
        false => Sample::median_of(&loads[1..]),
    };
    sample.checkpoints = checkpoints(&runs);
    sample.set_memory(&processes)?;

    let ended = Instant::now();
    if work.writes() {
        system.settle()?;
        sample.settle_seconds = ended.elapsed().as_secs_f64();
        if let (Some(before), Some(after)) = (log, system.log_counters()?) {
            sample.set_batching(before, after);
        }
    }
    let counts: Vec<u64> = loads.iter().map(|load| load.count).collect();
    sample.set_cost(Usage::of_all(&processes)? - usage, counts.iter().sum());
    if work.effect == Effect::Pop {
        ensure!(system.fill(work, 0)? > 0, "the pops ran out of elements");
    }
    Ok(Turn {
        name: format!("{}: {work}", system.name),
        counts,
        rates: loads[1..].iter().map(Load::rate).collect(),
        sample,
    })
}

/// Loads the workload's data, and returns how many requests it lasts for.
pub(crate) fn prepare(
    system: &mut System,
    work: &Work,
    extent: &Extent,
    setup: &Setup,
) -> Result<u64> {
    let keys = work.keys(setup.sizes.keys);
    if work.effect != Effect::Pop {
        system.fill(work, keys)?;
        return Ok(u64::MAX);
    }
    // redis-benchmark may overshoot by a pipeline per client in each run.
    let spare = u64::from(work.clients * work.pipeline * (extent.rounds_max(setup) + 10));
    let wanted = match extent {
        Extent::Time(_) | Extent::Checkpoint(..) => keys,
        Extent::Counts(counts) => counts.iter().sum(),
    };
    Ok(system.fill(work, wanted + spare)? - spare)
}

/// The warm-up and the rounds, with at most `budget` requests in all. redis-benchmark takes no
/// duration, so each count is estimated from the rate so far.
fn timed(
    work: &Work,
    time: Duration,
    rounds: RangeInclusive<u32>,
    budget: u64,
    mut send: impl FnMut(u64) -> Result<Run>,
) -> Result<Vec<Run>> {
    let most = budget / u64::from(rounds.start() + 1);
    let least = u64::from(work.clients * work.pipeline * 10).max(100);
    let seconds = time.as_secs_f64();
    let count = |rate: f64, seconds: f64| ((rate * seconds) as u64).max(least).min(most);

    let mut warm_up = send(least.min(most))?;
    let mut total = warm_up.load;
    while total.seconds < seconds / 2.0 && total.count + least <= most {
        warm_up = send(count(total.rate(), seconds / 4.0).min(most - total.count))?;
        total.extend(&warm_up.load);
    }
    warm_up.load = total;
    let mut runs = vec![warm_up];
    for round in 0..*rounds.end() {
        let count = count(total.rate(), seconds);
        let may_add = checkpoints(&runs) == Some(0) && count <= budget.saturating_sub(total.count);
        if round >= *rounds.start() && !may_add {
            break;
        }
        let run = send(count)?;
        total.extend(&run.load);
        runs.push(run);
    }
    Ok(runs)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The counts for three to six rounds of two seconds, at 64,000 requests a second, with a
    /// checkpoint after every `interval` requests.
    fn counts(budget: u64, interval: Option<u64>) -> Vec<u64> {
        let mut sent = 0;
        let send = |count| {
            sent += count;
            Ok(Run {
                load: Load {
                    count,
                    seconds: count as f64 / 64_000.0,
                    ..Load::default()
                },
                durable_index: interval.map(|interval| sent / interval),
            })
        };
        let runs = timed(&Work::SET, Duration::from_secs(2), 3..=6, budget, send).unwrap();
        runs.iter().map(|run| run.load.count).collect()
    }

    #[test]
    fn rounds_are_sized_by_the_rate_so_far() {
        assert_eq!(counts(u64::MAX, None), [64_500, 128_000, 128_000, 128_000]);
    }

    #[test]
    fn rounds_are_added_until_one_has_a_checkpoint() {
        let rounds = |interval| counts(u64::MAX, Some(interval)).len() - 1;
        assert_eq!([100_000, 600_000, u64::MAX].map(rounds), [3, 5, 6]);
    }

    #[test]
    fn pops_stay_within_their_budget() {
        assert_eq!(counts(40_000, Some(u64::MAX)), [10_000; 4]);
        assert_eq!(counts(400, Some(u64::MAX)), [100; 4]);
    }
}
