//! The cache's load with each size of value, at equal bytes a second.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};

use super::Subject;
use super::load::{CacheLoad, KEY_BYTES, WRITE_SHARE};
use crate::report::Outcome;
use crate::sample::{Load, Sample};
use crate::setup::Setup;
use crate::systems::{Profile, Spec};
use crate::work::Route;

const VALUE_BYTES: [u32; 8] = [100, 300, 1000, 4000, 16_000, 64_000, 250_000, 1_000_000];

/// The keys and values that are written each second. With the smallest values, that needs about the
/// peak rate of requests.
const BYTES_PER_SECOND: f64 = 1.5e6;

/// The data is this part of the usual load's, so that it is loaded quickly.
const DATA_PART: u64 = 4;

/// The largest values need this long for a few dozen writes.
const TIME_MIN: Duration = Duration::from_secs(20);

/// At this rate, the default limits would make a checkpoint due only after many minutes. So the log
/// gets a limit, which the load reaches this often.
const LOG_FILLS: f64 = 3.0;
const CHECKPOINTS_MIN: usize = 2;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the largest ratio between the p99 of SET at two neighbouring sizes.
pub(super) fn sweep(nodes: u8, outcome: &mut Outcome, setup: &Setup) -> Result<f64> {
    let time = TIME_MIN.max(setup.sizes.long * 5 / 3);
    let log_bytes = BYTES_PER_SECOND * time.as_secs_f64() / LOG_FILLS;
    let spec = Spec::kvd(nodes, Profile::LogLimit(log_bytes as u64)).empty();
    let mut tails_ms = Vec::new();
    for value_bytes in VALUE_BYTES {
        let load = CacheLoad::new(value_bytes, setup).with_keys_divided_by(DATA_PART);
        let mut subject = Subject::start(spec, load, setup)?;
        let rate = BYTES_PER_SECOND / f64::from(KEY_BYTES + value_bytes) / WRITE_SHARE;
        let (sets, checkpoints) = run_counting_checkpoints(&mut subject, rate, time)?;
        ensure!(
            checkpoints >= CHECKPOINTS_MIN,
            "the load of {value_bytes} bytes included only {checkpoints} checkpoints"
        );
        let name = format!("{}: {value_bytes} B", subject.system.name);
        outcome.sides.push((name, Sample::median_of(&[sets])));
        outcome.notes.push(format!(
            "{value_bytes} B: p99 {:.1} ms, with {checkpoints} checkpoints",
            sets.p99_ms
        ));
        tails_ms.push(sets.p99_ms);
    }
    Ok(largest_step(&tails_ms))
}

/// Returns the SETs, and the number of the leader's checkpoints that have ended meanwhile.
fn run_counting_checkpoints(
    subject: &mut Subject,
    rate: f64,
    time: Duration,
) -> Result<(Load, usize)> {
    let port = subject.system.port(Route::Leader)?;
    let kvd = subject.system.kvd().context("only kvd has checkpoints")?;
    let leader = kvd.leader()?;
    let durable_index = || leader.info()?.number("backend_durable_index");
    let mut durable_indexes = BTreeSet::from([durable_index()?]);
    let sets = thread::scope(|scope| {
        let load = scope.spawn(|| subject.load.run(port, rate, time));
        while !load.is_finished() {
            durable_indexes.insert(durable_index()?);
            thread::sleep(POLL_INTERVAL);
        }
        load.join().map_err(|_| anyhow!("the load panicked"))?
    })?;
    Ok((sets, durable_indexes.len() - 1))
}

/// The largest ratio between two neighbours, in either direction.
fn largest_step(figures: &[f64]) -> f64 {
    let steps = figures.array_windows().map(|[a, b]| (a / b).max(b / a));
    steps.fold(1.0, f64::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_counts_upwards_and_downwards_but_only_between_neighbours() {
        assert_eq!(largest_step(&[1.0, 2.0, 4.0, 8.0]), 2.0);
        assert_eq!(largest_step(&[4.0, 8.0, 2.0]), 4.0);
    }
}
