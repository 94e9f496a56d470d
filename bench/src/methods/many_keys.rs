//! The load of a large data set: its rate, and its worst second.

use anyhow::Result;

use crate::report::Outcome;
use crate::rows::Row;
use crate::setup::Setup;
use crate::systems::{Pool, Spec};

/// Compares how fast a node and the baseline were loaded. The next rows use them.
pub(crate) fn measure_load(
    row: &Row,
    baseline: Spec,
    pool: &mut Pool,
    setup: &Setup,
) -> Result<Outcome> {
    // A repetition of this row must load again.
    pool.clear();
    let mut load = |spec| {
        let system = pool.get(spec, setup)?;
        let note = format!("{}: {}", system.name, system.loading);
        anyhow::Ok((system.loading_side(), note))
    };
    let ((ours, our_note), (theirs, their_note)) = (load(Spec::KVD_MANY)?, load(baseline)?);
    let outcome = Outcome::of_rates(row, &[ours.1.rate], ours, theirs);
    Ok(outcome.with_note(our_note).with_note(their_note))
}

/// The rate in the worst second of kvd's load, over its mean.
pub(crate) fn measure_worst_second(row: &Row, pool: &mut Pool, setup: &Setup) -> Result<Outcome> {
    let loading = &pool.get(Spec::KVD_MANY, setup)?.loading;
    let figure = loading.worst_rate / loading.sample.rate;
    Ok(Outcome::new(row, vec![figure], Vec::new()))
}
