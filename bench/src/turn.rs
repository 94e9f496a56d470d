//! One system's turn in a row: a warm-up and all rounds, then the wait until it is idle.
//!
//! The rounds follow each other without a pause. A pause would let kvd flush its memtables off the
//! clock; this way each round inherits the backlog of the one before, as under a steady load.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::sample::{Load, Sample};
use crate::setup::Setup;
use crate::systems::System;
use crate::usage::{self, Usage};
use crate::work::{Effect, Work};

/// How long a turn is.
pub(crate) enum Extent {
    /// Each round takes about this long, and the warm-up half of it.
    Time(Duration),
    /// The requests of the warm-up and of each round.
    Counts(Vec<u64>),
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
    let mut send = |count| system.send(port, work, count, setup);
    let loads = match extent {
        Extent::Time(time) => timed(work, *time, setup.sizes.rounds, budget, send)?,
        Extent::Counts(counts) => counts
            .iter()
            .map(|count| send(*count))
            .collect::<Result<_>>()?,
    };
    let mut sample = Sample::median_of(&loads[1..]);
    sample.resident_bytes = usage::resident_bytes(&processes)?;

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
fn prepare(system: &mut System, work: &Work, extent: &Extent, setup: &Setup) -> Result<u64> {
    let keys = work.keys(setup.sizes.keys);
    if work.effect != Effect::Pop {
        system.fill(work, keys)?;
        return Ok(u64::MAX);
    }
    // redis-benchmark may overshoot by a pipeline per client in each run.
    let spare = u64::from(work.clients * work.pipeline * (setup.sizes.rounds + 10));
    let wanted = match extent {
        Extent::Time(_) => keys,
        Extent::Counts(counts) => counts.iter().sum(),
    };
    Ok(system.fill(work, wanted + spare)? - spare)
}

/// The warm-up and the rounds, with at most `budget` requests in all. redis-benchmark takes no
/// duration, so each count is estimated from the rate so far.
fn timed(
    work: &Work,
    time: Duration,
    rounds: u32,
    budget: u64,
    mut send: impl FnMut(u64) -> Result<Load>,
) -> Result<Vec<Load>> {
    let most = budget / u64::from(rounds + 1);
    let least = u64::from(work.clients * work.pipeline * 10).max(100);
    let seconds = time.as_secs_f64();
    let count = |rate: f64, seconds: f64| ((rate * seconds) as u64).max(least).min(most);

    let mut total = send(least.min(most))?;
    while total.seconds < seconds / 2.0 && total.count + least <= most {
        total.extend(&send(
            count(total.rate(), seconds / 4.0).min(most - total.count),
        )?);
    }
    let mut loads = vec![total];
    for _ in 0..rounds {
        let load = send(count(total.rate(), seconds))?;
        total.extend(&load);
        loads.push(load);
    }
    Ok(loads)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The counts for three rounds of two seconds, at 64,000 requests a second.
    fn counts(budget: u64) -> Vec<u64> {
        let send = |count| {
            Ok(Load {
                count,
                seconds: count as f64 / 64_000.0,
                ..Load::default()
            })
        };
        let loads = timed(&Work::SET, Duration::from_secs(2), 3, budget, send).unwrap();
        loads.iter().map(|load| load.count).collect()
    }

    #[test]
    fn rounds_are_sized_by_the_rate_so_far() {
        assert_eq!(counts(u64::MAX), [64_500, 128_000, 128_000, 128_000]);
    }

    #[test]
    fn pops_stay_within_their_budget() {
        assert_eq!(counts(40_000), [10_000; 4]);
        assert_eq!(counts(400), [100; 4]);
    }
}
