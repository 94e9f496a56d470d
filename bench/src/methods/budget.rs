//! Peak memory and throughput with ten times more data than `--maxmemory`.

use anyhow::Result;

use crate::report::Outcome;
use crate::report::table::grouped;
use crate::resp;
use crate::rows::Row;
use crate::setup::{MANY_KEYS, Setup};
use crate::systems::{Profile, Spec, System};
use crate::turn::{self, Extent};
use crate::usage;
use crate::work::Work;

pub(crate) const BUDGET_MIB: u64 = 128;

/// Loads a new node, then writes and reads random keys. The figure is its peak resident memory in MiB.
pub(crate) fn measure(row: &Row, value_bytes: u32, setup: &Setup) -> Result<Outcome> {
    let pair_bytes = resp::key(0).len() as u64 + u64::from(value_bytes);
    let keys = 10 * (BUDGET_MIB << 20) / pair_bytes * setup.sizes.many / MANY_KEYS;
    let setup = setup.with_keys(keys.max(1));
    let spec = Spec {
        value_bytes: Some(value_bytes),
        ..Spec::kvd(1, Profile::Budget(BUDGET_MIB))
    };
    let mut system = System::start(spec, &setup)?;
    let mut sides = vec![system.loading_side()];
    let extent = Extent::Checkpoint(setup.sizes.short, setup.sizes.extra_rounds);
    for work in [Work::SET.values(value_bytes), Work::GET] {
        let turn = turn::take(&mut system, &work.pipeline(16), &extent, &setup)?;
        sides.push((turn.name, turn.sample));
    }
    let peak_mib = usage::peak_resident_bytes(&system.processes())? >> 20;
    let [load, set, get] = [0, 1, 2].map(|side| grouped(sides[side].1.rate));
    let note = format!(
        "{} keys; per second: load {load}, SET {set}, GET {get}",
        grouped(setup.sizes.keys as f64)
    );
    Ok(Outcome::new(row, vec![peak_mib as f64], sides).with_note(note))
}
