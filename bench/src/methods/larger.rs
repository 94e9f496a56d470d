//! One node whose data far exceeds its budget. Each step is bounded in time, since rates may collapse.

use std::time::Duration;

use anyhow::Result;

use crate::load::driver::Schedule;
use crate::load::pipeline;
use crate::random::Random;
use crate::report::Outcome;
use crate::report::table::grouped;
use crate::rows::Row;
use crate::sample::Sample;
use crate::setup::Setup;
use crate::systems::{Profile, Spec, System};
use crate::template::Template;
use crate::usage::{self, Usage};
use crate::work::{GET, Route, SET, VALUE_BYTES, Work};

pub(crate) const BUDGET_MIB: u64 = 1024;

/// The data set is this many times `--keys`.
const KEYS_FACTOR: u64 = 5;

/// The load ends after this many times `--long`.
const LOAD_FACTOR: u32 = 5;

/// Loads as many keys as the time allows, then writes and reads those at random. The figure is the
/// peak resident memory in MiB.
pub(crate) fn measure(row: &Row, engine: &'static str, setup: &Setup) -> Result<Outcome> {
    let (wanted, long) = (KEYS_FACTOR * setup.sizes.many, setup.sizes.long);
    let spec = Spec::kvd(1, Profile::Budget(BUDGET_MIB)).on(engine).empty();
    let mut system = System::start(spec, setup)?;
    let loading = system.load_within(SET, VALUE_BYTES, 0..wanted, LOAD_FACTOR * long)?;
    let keys = loading.count;
    let loaded = format!(
        "{} of {} keys loaded: {loading}; engine files {} MiB",
        grouped(keys as f64),
        grouped(wanted as f64),
        files_mib(&mut system)?
    );
    eprintln!("  {loaded}");
    let sides = vec![
        (format!("{}: load", system.name), loading.sample),
        run(&system, Work::SET, SET, keys, long)?,
        run(&system, Work::GET, GET, keys, long / 3)?,
    ];
    let [set, get] = [1, 2].map(|side| grouped(sides[side].1.rate));
    let served = format!(
        "per second: SET {set}, GET {get}; engine files {} MiB at the end",
        files_mib(&mut system)?
    );
    let peak_mib = usage::peak_resident_bytes(&system.processes())? >> 20;
    let outcome = Outcome::new(row, vec![peak_mib as f64], sides);
    Ok(outcome.with_note(loaded).with_note(served))
}

fn run(
    system: &System,
    work: Work,
    command: &str,
    keys: u64,
    time: Duration,
) -> Result<(String, Sample)> {
    let (work, template) = (work.pipeline(16), Template::new(command, VALUE_BYTES));
    let (port, processes) = (system.port(Route::Leader)?, system.processes());
    let before = Usage::of_all(&processes)?;
    // The reads must not repeat the keys of the writes, which are cached.
    let seed = u64::from(work.writes()) << 48;
    let load = pipeline::run(port, &work, Schedule::timed(time), move |out, index| {
        template.put(out, Random(seed + index).below(keys));
    })?;
    let mut sample = Sample::median_of(&[load]);
    sample.set_memory(&processes)?;
    system.settle()?;
    sample.set_cost(Usage::of_all(&processes)? - before, load.count);
    Ok((format!("{}: {work}", system.name), sample))
}

fn files_mib(system: &mut System) -> Result<u64> {
    let kvd = system.kvd().expect("started as kvd");
    Ok(kvd.leader()?.info()?.number("backend_disk_bytes")? >> 20)
}
