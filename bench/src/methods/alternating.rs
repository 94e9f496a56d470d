//! Two builds of kvd in short, alternating turns.
//!
//! Every turn has the same number of requests. It begins and ends with both builds idle, so it pays
//! for the checkpoint that it causes, and for no other.

use std::time::Duration;

use anyhow::Result;

use super::costs::clock;
use crate::report::{Outcome, release};
use crate::rows::{Comparison, Row};
use crate::sample::Sample;
use crate::setup::Setup;
use crate::systems::{Pool, System};
use crate::turn::{self, Extent};
use crate::work::Work;

/// A turn's warm-up has the requests of its round divided by this.
const WARM_UP_DIVISOR: u64 = 10;

/// The indexes of the two builds.
const NEW: usize = 0;
const OLD: usize = 1;

/// Measures both builds in turns of one round, which has `factor` times `--requests`.
pub(super) fn measure(
    row: &Row,
    comparison: &Comparison,
    factor: f64,
    pool: &mut Pool,
    setup: &Setup,
) -> Result<Outcome> {
    let specs = [comparison.ours.0, comparison.theirs.0];
    let work = comparison.ours.1;
    let count = (setup.sizes.requests as f64 * factor) as u64;
    let counts = [count / WARM_UP_DIVISOR, count];
    let order = order(setup.sizes.rounds);

    // All data is loaded first, so that no load comes between the turns or counts in one.
    let all_turns = Extent::Counts(counts.repeat(order.len() / specs.len()));
    for spec in specs {
        turn::prepare(pool.get(spec, setup)?, &work, &all_turns, setup)?;
    }

    let mut sides: [(String, Vec<Sample>); 2] = Default::default();
    for build in order {
        let (name, sample) = take_turn(pool.get(specs[build], setup)?, &work, &counts, setup)?;
        sides[build].0 = name;
        sides[build].1.push(sample);
    }
    let [new, old] = sides;
    Ok(release::outcome(row, new, old))
}

/// Which build takes each turn. Within a round, a steady drift of the machine hits both alike.
fn order(rounds: u32) -> Vec<usize> {
    [NEW, OLD, OLD, NEW].repeat(rounds as usize)
}

/// Takes a turn, and reads its CPU time from the clock, since ticks are too coarse for a short one.
fn take_turn(
    system: &mut System,
    work: &Work,
    counts: &[u64],
    setup: &Setup,
) -> Result<(String, Sample)> {
    let before = cpu_time(system)?;
    let mut turn = turn::take(system, work, &Extent::Counts(counts.to_vec()), setup)?;
    let used = cpu_time(system)? - before;
    turn.sample.cpu_us = used.as_secs_f64() * 1e6 / counts.iter().sum::<u64>() as f64;
    Ok((turn.name, turn.sample))
}

fn cpu_time(system: &System) -> Result<Duration> {
    let processes = system.processes();
    processes.into_iter().map(clock::cpu_time_at_rest).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_builds_take_turns_and_swap_their_order() {
        assert_eq!(order(2), [NEW, OLD, OLD, NEW, NEW, OLD, OLD, NEW]);
    }

    #[test]
    fn a_steady_drift_hits_both_builds_alike() {
        for rounds in 1..=5 {
            let mut positions = [0; 2];
            for (position, build) in order(rounds).into_iter().enumerate() {
                positions[build] += position;
            }
            assert_eq!(positions[NEW], positions[OLD], "{rounds} rounds");
        }
    }
}
