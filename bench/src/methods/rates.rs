//! kvd's throughput as a ratio to a baseline's, and throughput against latency.

use anyhow::Result;

use crate::report::{Curve, Outcome};
use crate::rows::{Comparison, Round, Row};
use crate::setup::Setup;
use crate::systems::{Kind, Pool, Spec, System};
use crate::turn::{self, Extent};
use crate::work::Work;

/// Unpipelined SETs fill kvd's memtables slowly. Their rounds are this much longer, so that each
/// has a flush and the median cannot discard it.
const SLOW_FLUSH_FACTOR: f64 = 2.5;

/// kvd takes its turn, then the baseline.
pub(crate) fn measure(
    row: &Row,
    comparison: &Comparison,
    pool: &mut Pool,
    setup: &Setup,
) -> Result<Outcome> {
    let ((kvd, work), (baseline, their_work)) = (comparison.ours, comparison.theirs);
    let sizes = setup.sizes;
    let extent = match comparison.round {
        Round::Short if work.writes() => Extent::Time(sizes.short),
        // Reads have no flush cycle to average over.
        Round::Short => Extent::Time(sizes.short / 2),
        Round::Sustained => Extent::Time(sizes.long),
        Round::Requests(factor) => {
            let count = (sizes.requests as f64 * factor) as u64;
            Extent::Counts(vec![count; sizes.rounds as usize + 1])
        }
    };
    // The baseline starts first, so that the two turns are close in time.
    pool.get(baseline, setup)?;
    let flushes_slowly =
        work.requests == Work::SET.requests && work.pipeline == 1 && work.clients > 1;
    let our_extent = match extent {
        Extent::Time(time) if flushes_slowly => &Extent::Time(time.mul_f64(SLOW_FLUSH_FACTOR)),
        _ => &extent,
    };
    let ours = turn::take(pool.get(kvd, setup)?, &work, our_extent, setup)?;
    // Equal counts keep both sides' data alike from row to row. etcd would take too long.
    let extent = match baseline.kind {
        Kind::Etcd(_) => extent,
        _ => Extent::Counts(ours.counts),
    };
    let theirs = turn::take(pool.get(baseline, setup)?, &their_work, &extent, setup)?;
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
