//! Peak memory while a client reads a list that is larger than `--maxmemory`.

use std::time::Instant;

use anyhow::{Result, ensure};

use super::budget::BUDGET_MIB;
use crate::report::Outcome;
use crate::resp::Client;
use crate::rows::Row;
use crate::setup::{MANY_KEYS, Setup};
use crate::systems::{Profile, Spec, System};
use crate::usage;
use crate::work::Route;

/// 300 MB at the default `--keys`.
const ELEMENTS: u64 = 300_000;
const ELEMENT_BYTES: u32 = 1000;

/// An element begins with its number.
const PUSH: &str = "RPUSH log __rand_int__<value>";
const NUMBER_BYTES: u32 = 12;

/// The figure is the peak resident memory during the read, in MiB.
pub(crate) fn measure(row: &Row, setup: &Setup) -> Result<Outcome> {
    let count = (ELEMENTS * setup.sizes.many).div_ceil(MANY_KEYS);
    let system = System::start(Spec::kvd(1, Profile::Budget(BUDGET_MIB)).empty(), setup)?;
    system.load(PUSH, ELEMENT_BYTES - NUMBER_BYTES, 0..count)?;
    let processes = system.processes();
    let loading_mib = usage::peak_resident_bytes(&processes)? >> 20;
    let before_mib = usage::resident_bytes(&processes)? >> 20;
    usage::reset_peak(&processes)?;
    let mut client = Client::connect(system.port(Route::Leader)?)?;
    let began = Instant::now();
    let last = client.call(&["LRANGE", "log", "0", "-1"])?;
    let took = began.elapsed();
    ensure!(
        last.is_some_and(|last| last.starts_with(&format!("{:012}", count - 1))),
        "the reply does not end with the last element"
    );
    let peak_mib = usage::peak_resident_bytes(&processes)? >> 20;
    let note = format!(
        "{count} elements of {ELEMENT_BYTES} bytes read in {took:.2?}; {before_mib} MiB before the \
         read, and {loading_mib} MiB at the peak of the load"
    );
    Ok(Outcome::new(row, vec![peak_mib as f64], Vec::new()).with_note(note))
}
