//! kvd's throughput as a ratio to a baseline's, and throughput against latency.

use anyhow::Result;

use super::alternating;
use crate::report::{Curve, Outcome};
use crate::rows::{Comparison, Round, Row};
use crate::setup::Setup;
use crate::systems::{Kind, Pool, Spec, System};
use crate::turn::{self, Extent};
use crate::work::Work;

/// Unpipelined writes would need about a minute to reach a checkpoint. Their rounds are shorter by
/// this factor, which leaves the run's time to the rows that can.
const UNPIPELINED_FACTOR: f64 = 0.6;

/// [`Round::UntilCheckpoint`] may add this many times the usual extra rounds: by default 75 s.
const LIGHT_LOAD_FACTOR: u32 = 5;

/// kvd takes its turn, then the baseline, unless the row alternates between them.
pub(crate) fn measure(
    row: &Row,
    comparison: &Comparison,
    pool: &mut Pool,
    setup: &Setup,
) -> Result<Outcome> {
    let ((kvd, work), (baseline, their_work)) = (comparison.ours, comparison.theirs);
    let sizes = setup.sizes;
    let extent = match comparison.round {
        Round::Short if !work.writes() => Extent::Time(sizes.short / 2),
        Round::Short if work.pipeline == 1 => Extent::Time(sizes.short.mul_f64(UNPIPELINED_FACTOR)),
        Round::Short => Extent::Checkpoint(sizes.short, sizes.extra_rounds),
        Round::UntilCheckpoint => {
            Extent::Checkpoint(sizes.short, LIGHT_LOAD_FACTOR * sizes.extra_rounds)
        }
        Round::Sustained => Extent::Time(sizes.long),
        Round::Long => Extent::Time(sizes.long / sizes.rounds),
        Round::Requests(factor) => {
            let count = (sizes.requests as f64 * factor) as u64;
            Extent::Counts(vec![count; sizes.rounds as usize + 1])
        }
        Round::Alternating(factor) => {
            return alternating::measure(row, comparison, factor, pool, setup);
        }
    };
    // The baseline starts first, so that the two turns are close in time.
    pool.get(baseline, setup)?;
    let mut take = |spec: Spec, work, extent: &Extent| {
        let system = pool.get(spec, setup)?;
        turn::take(system, work, extent, &setup.with_keys(spec.keys(setup)))
    };
    let ours = take(kvd, &work, &extent)?;
    // Equal counts keep the peer's data like kvd's from row to row. etcd and a replicated peer may
    // take too long, and a kvd with other settings needs a checkpoint of its own.
    let extent = match baseline.kind == Kind::Peer || baseline.is_baseline_build {
        true => Extent::Counts(ours.counts),
        false => extent,
    };
    let theirs = take(baseline, &their_work, &extent)?;
    Ok(Outcome::of_rates(
        row,
        &ours.rates,
        (ours.name, ours.sample),
        (theirs.name, theirs.sample),
    ))
}

/// Measures SET on each system with a growing number of clients.
pub(crate) fn curves(setup: &Setup) -> Result<Vec<Curve>> {
    let mut setup = setup.clone();
    setup.sizes.rounds = 1;
    let extent = Extent::Time(setup.sizes.short);
    let mut curves = Vec::new();
    for spec in [Spec::PEER, Spec::KVD, Spec::KVD3, Spec::ETCD3] {
        let mut system = System::start(spec, &setup)?;
        let mut points = Vec::new();
        for clients in [1, 2, 5, 10, 25, 50, 100, 200] {
            let sample =
                turn::take(&mut system, &Work::SET.clients(clients), &extent, &setup)?.sample;
            points.push((clients, sample.rate, sample.p50_ms, sample.p99_ms));
        }
        curves.push(Curve {
            name: system.name,
            points,
        });
    }
    Ok(curves)
}
