//! New keys into a full cache: the rate, the use of the limit, and the memory.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::limit_for;
use crate::methods::budget::BUDGET_MIB;
use crate::report::Outcome;
use crate::report::table::grouped;
use crate::resp::{self, Client};
use crate::rows::Row;
use crate::setup::{MANY_KEYS, Setup};
use crate::systems::{CacheLimits, Profile, Spec, System};
use crate::turn::{self, Extent, Turn};
use crate::usage;
use crate::work::{Requests, Route, VALUE_BYTES, Work};

/// redis-benchmark draws from this many keys, so nearly every key is new.
const DRAWN_KEYS: u64 = 2_000_000_000;

/// A small cache has room for this part of the number of protected keys.
const SMALL_CACHE_PART: u64 = 10;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

pub(super) fn measure_rate(row: &Row, depth: u32, setup: &Setup) -> Result<Outcome> {
    let limits = CacheLimits::of(limit_for(setup.sizes.keys, VALUE_BYTES));
    compare(row, limits, &Work::SET.pipeline(depth), setup)
}

pub(super) fn measure_beside_protected(row: &Row, depth: u32, setup: &Setup) -> Result<Outcome> {
    let limits = CacheLimits {
        prefix: Some("hot:"),
        ..CacheLimits::of(limit_for(setup.sizes.keys / SMALL_CACHE_PART, VALUE_BYTES))
    };
    let work = Work::write(Requests::Command("SET hot:__rand_int__ <value>"));
    compare(row, limits, &work.pipeline(depth), setup)
}

/// Fills the cache, then writes new keys and reads random ones. The figure is in MiB.
pub(super) fn measure_memory(row: &Row, setup: &Setup) -> Result<Outcome> {
    let pair_bytes = resp::key(0).len() as u64 + u64::from(VALUE_BYTES);
    let keys = 10 * (BUDGET_MIB << 20) / pair_bytes * setup.sizes.many / MANY_KEYS;
    let setup = setup.with_keys(keys.max(1));
    let limits = CacheLimits {
        budget_mib: Some(BUDGET_MIB),
        ..CacheLimits::of(limit_for(setup.sizes.keys, VALUE_BYTES))
    };
    let mut system = System::start(Spec::kvd(1, Profile::Cache(limits)), &setup)?;
    let mut sides = vec![system.loading_side()];
    let (writes, peak_use) = overfill(&mut system, limits, &Work::SET.pipeline(16), &setup)?;
    let extent = Extent::Time(setup.sizes.short);
    let reads = turn::take(&mut system, &Work::GET.pipeline(16), &extent, &setup)?;
    sides.extend([writes, reads].map(|turn| (turn.name, turn.sample)));
    let peak_mib = usage::peak_resident_bytes(&system.processes())? >> 20;
    let [load, set, get] = [0, 1, 2].map(|side| grouped(sides[side].1.rate));
    let note = format!(
        "{} keys; per second: load {load}, SET {set}, GET {get}; {peak_use}",
        grouped(setup.sizes.keys as f64)
    );
    Ok(Outcome::new(row, vec![peak_mib as f64], sides).with_note(note))
}

/// Both nodes start with the run's keys, and get the same numbers of requests.
fn compare(row: &Row, limits: CacheLimits, work: &Work, setup: &Setup) -> Result<Outcome> {
    let mut plain = System::start(Spec::KVD, setup)?;
    let mut cache = System::start(Spec::kvd(1, Profile::Cache(limits)), setup)?;
    let (ours, peak_use) = overfill(&mut cache, limits, work, setup)?;
    drop(cache);
    let extent = Extent::Counts(ours.counts);
    let theirs = turn::take(&mut plain, work, &extent, &setup.with_keys(DRAWN_KEYS))?;
    let sides = ((ours.name, ours.sample), (theirs.name, theirs.sample));
    Ok(Outcome::of_rates(row, &ours.rates, sides.0, sides.1).with_note(peak_use))
}

/// Writes new keys for about `--long`. Returns that turn, and a note on the highest use.
fn overfill(
    system: &mut System,
    limits: CacheLimits,
    work: &Work,
    setup: &Setup,
) -> Result<(Turn, String)> {
    let mut client = Client::connect(system.port(Route::Leader)?)?;
    let extent = Extent::Time(setup.sizes.long / setup.sizes.rounds);
    let (running, ended) = mpsc::channel::<()>();
    let sampler = thread::spawn(move || -> Result<(u64, u64)> {
        let mut peak_bytes = 0;
        while ended.recv_timeout(SAMPLE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            peak_bytes = peak_bytes.max(client.info_number("memory", "used_memory_dataset")?);
        }
        Ok((peak_bytes, client.info_number("stats", "evicted_keys")?))
    });
    let turn = turn::take(system, work, &extent, &setup.with_keys(DRAWN_KEYS));
    drop(running);
    let (peak_bytes, evicted_keys) = sampler.join().expect("the sampler does not panic")?;
    let turn = turn?;
    ensure!(evicted_keys > 0, "the cache evicted no key");
    let note = format!(
        "{} keys evicted; the use reached {:.1}% of the limit",
        grouped(evicted_keys as f64),
        100.0 * peak_bytes as f64 / limits.limit_bytes as f64
    );
    Ok((turn, note))
}
