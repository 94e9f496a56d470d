//! Resident memory with the usual number of keys, compared with Redis or the peer.

use anyhow::Result;

use crate::programs::REDIS;
use crate::report::Outcome;
use crate::rows::Row;
use crate::setup::Setup;
use crate::systems::{Profile, Spec, System};
use crate::turn::{self, Extent};
use crate::usage;
use crate::work::Work;

/// Runs once, on new servers. The target refers to Redis; another peer is shown beside it.
pub(crate) fn measure(row: &Row, setup: &Setup) -> Result<Outcome> {
    let side = |spec, setup: &Setup| {
        let extent = Extent::Counts(vec![setup.sizes.keys / 2; 2]);
        let mut system = System::start(spec, setup)?;
        let turn = turn::take(&mut system, &Work::GET.pipeline(16), &extent, setup)?;
        anyhow::Ok((turn.name, turn.sample))
    };
    let with_redis = Setup {
        peer: REDIS.to_owned(),
        ..setup.clone()
    };
    let mut sides = vec![
        side(Spec::kvd(1, Profile::EngineCache(64 << 20)), setup)?,
        side(Spec::PEER, &with_redis)?,
    ];
    if setup.peer != REDIS {
        sides.push(side(Spec::PEER, setup)?);
    }
    let ratio = sides[0].1.resident_bytes as f64 / sides[1].1.resident_bytes as f64;
    Ok(Outcome::new(row, vec![ratio], sides))
}

/// Runs once, on new servers with default flags, which are loaded, then written and read at random.
pub(crate) fn measure_with_defaults(row: &Row, baseline: Spec, setup: &Setup) -> Result<Outcome> {
    let mut outcome = Outcome::new(row, Vec::new(), Vec::new());
    let extent = Extent::Counts(vec![setup.sizes.keys; 2]);
    for spec in [Spec::KVD, baseline] {
        let mut system = System::start(spec, setup)?;
        turn::take(&mut system, &Work::SET.pipeline(16), &extent, setup)?;
        let turn = turn::take(&mut system, &Work::GET.pipeline(16), &extent, setup)?;
        outcome.notes.push(format!(
            "{}: {} MiB at the end, {} MiB at the peak",
            system.name,
            turn.sample.resident_bytes >> 20,
            usage::peak_resident_bytes(&system.processes())? >> 20
        ));
        outcome.sides.push((turn.name, turn.sample));
    }
    let [ours, theirs] = [0, 1].map(|side| outcome.sides[side].1.resident_bytes as f64);
    outcome.figures = vec![ours / theirs];
    Ok(outcome)
}
