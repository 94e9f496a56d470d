//! Tail latency of writes at a fixed rate, on three nodes of kvd and of etcd.

use std::time::Duration;

use anyhow::Result;

use crate::load::driver::Schedule;
use crate::report::Outcome;
use crate::report::table::grouped;
use crate::rows::Row;
use crate::sample::Sample;
use crate::setup::Setup;
use crate::systems::{Pool, Spec};
use crate::turn::{self, Extent};
use crate::work::Work;

/// The measurement lasts this many rounds: by default 20 s.
const ROUNDS: u32 = 8;

/// Measures on the servers shared with the neighbouring rows.
pub(crate) fn measure(row: &Row, pool: &mut Pool, setup: &Setup) -> Result<Outcome> {
    compare(row, Spec::KVD3, setup.sizes.short * ROUNDS, pool, setup)
}

/// Measures for `--tail` seconds on a large data set.
pub(crate) fn measure_long(
    row: &Row,
    engine: Option<&'static str>,
    setup: &Setup,
) -> Result<Outcome> {
    let (kvd, setup) = (
        Spec {
            engine,
            ..Spec::KVD3
        },
        setup.with_keys(setup.sizes.many),
    );
    compare(row, kvd, setup.sizes.tail, &mut Pool::default(), &setup)
}

/// The figure is the worst of three ratios: p99 and p99.9 at one rate, and p99 with each system at
/// half of its own peak.
fn compare(
    row: &Row,
    kvd: Spec,
    time: Duration,
    pool: &mut Pool,
    setup: &Setup,
) -> Result<Outcome> {
    let mut peak = |spec| {
        let extent = Extent::Time(setup.sizes.short / 3);
        turn::take(pool.get(spec, setup)?, &Work::SET, &extent, setup).map(|turn| turn.sample.rate)
    };
    let (our_peak, their_peak) = (peak(kvd)?, peak(Spec::ETCD3)?);
    let mut outcome = Outcome::new(row, Vec::new(), Vec::new());
    let mut run = |spec, rate: f64, time: Duration| {
        let system = pool.get(spec, setup)?;
        let load = system.set_on_schedule(Schedule::open(rate, time), setup)?;
        system.settle()?;
        let name = format!("{}: SET at {}/s", system.name, grouped(rate));
        outcome.notes.push(format!(
            "{name} for {time:.0?}: p99 {:.2} ms, p99.9 {:.2} ms",
            load.p99_ms, load.p999_ms
        ));
        outcome.sides.push((name, Sample::median_of(&[load])));
        anyhow::Ok(load)
    };
    // Half of the faster system's peak may be more than the other can serve at all.
    let rate = our_peak.min(their_peak) / 2.0;
    let (ours, theirs) = (run(kvd, rate, time)?, run(Spec::ETCD3, rate, time)?);
    // Longer than a minute, so that it contains a checkpoint.
    let at_own_half = run(kvd, our_peak / 2.0, time.max(setup.sizes.long * 7 / 6))?;
    let [p99, p999, own] = [
        ours.p99_ms / theirs.p99_ms,
        ours.p999_ms / theirs.p999_ms,
        at_own_half.p99_ms / theirs.p99_ms,
    ];
    outcome.notes.push(format!(
        "ratios: p99 {p99:.2}, p99.9 {p999:.2}, p99 at half of kvd's own peak {own:.2}"
    ));
    outcome.figures = vec![p99.max(p999).max(own)];
    Ok(outcome)
}
