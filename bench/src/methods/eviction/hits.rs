//! Hit ratios under `allkeys-lru`, counted at the client.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use super::limit_for;
use super::trace::{Shape, Trace, look_up};
use crate::report::Outcome;
use crate::report::table::grouped;
use crate::resp::Client;
use crate::rows::Row;
use crate::setup::Setup;
use crate::systems::{CacheLimits, Profile, Redis, Spec, System};
use crate::work::Route;

/// The cache has room for this part of the run's keys.
const CAPACITY_PART: u64 = 50;

/// A trace has this many times the keys that fit.
const KEYS_FACTOR: u64 = 10;

/// The peer's clock for LRU has whole seconds, so a faster client would lower its hit ratio.
const REQUESTS_PER_SECOND: u64 = 5000;
const BATCH_REQUESTS: u64 = 50;

/// The peer's limit is adjusted after so many batches.
const ADJUSTMENT_BATCHES: u64 = 20;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Outage {
    /// `kill -9` of the leader of three nodes.
    Failover,
    /// `kill -9` and a new start of a sole node.
    Restart,
}

/// Sends each batch to kvd and to the peer. The first third of the time is not counted.
pub(super) fn measure(row: &Row, shape: Shape, nodes: u8, setup: &Setup) -> Result<Outcome> {
    let (system, mut trace) = start(shape, nodes, setup)?;
    let route = match nodes {
        1 => Route::Leader,
        _ => Route::Follower,
    };
    let mut ours = Client::connect(system.port(route)?)?;
    let peer = Redis::start(&setup.peer, None, &setup.dir)?;
    let mut theirs = Client::connect(peer.port())?;
    theirs.call(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"])?;
    let mut pacer = Pacer::new();
    let batches = batches_in(setup.sizes.long);
    let mut counts = [Counts::default(), Counts::default()];
    for number in 0..batches {
        if number == batches / 3 {
            counts = Default::default();
        }
        pacer.wait();
        let batch = trace.next_batch(BATCH_REQUESTS);
        for (client, counts) in [&mut ours, &mut theirs].into_iter().zip(&mut counts) {
            counts.add(look_up(client, &batch)?);
            counts.keys += client.number("DBSIZE")?;
        }
        if number.is_multiple_of(ADJUSTMENT_BATCHES) && has_evicted(&mut ours)? {
            fit_to_keys(&mut theirs, ours.number("DBSIZE")?)?;
        }
    }
    let [ours, theirs] = counts;
    let note = format!(
        "kvd {:.1}% with {} keys, the peer {:.1}% with {}",
        ours.hit_percent(),
        grouped(ours.mean_keys()),
        theirs.hit_percent(),
        grouped(theirs.mean_keys()),
    );
    let points = theirs.hit_percent() - ours.hit_percent();
    Ok(Outcome::new(row, vec![points], Vec::new()).with_note(note))
}

/// Compares the hit ratio before the outage with that of `--long` after it.
pub(super) fn measure_outage(row: &Row, outage: Outage, setup: &Setup) -> Result<Outcome> {
    let nodes = match outage {
        Outage::Failover => 3,
        Outage::Restart => 1,
    };
    let (mut system, mut trace) = start(Shape::Skewed, nodes, setup)?;
    let long = setup.sizes.long;
    replay(&system, &mut trace, long / 3)?;
    let before = replay(&system, &mut trace, long / 3)?.hit_percent();
    match outage {
        Outage::Failover => system.kvd().context("it is kvd")?.kill_leader()?,
        Outage::Restart => {
            system.kill();
            system.restart()?;
        }
    }
    let first = replay(&system, &mut trace, long / 10)?;
    let mut after = replay(&system, &mut trace, long - long / 10)?;
    after.hits += first.hits;
    after.batches += first.batches;
    let note = format!(
        "{before:.1}% before, {:.1}% after, {:.1}% in the first tenth of that time",
        after.hit_percent(),
        first.hit_percent(),
    );
    Ok(Outcome::new(row, vec![before - after.hit_percent()], Vec::new()).with_note(note))
}

fn start(shape: Shape, nodes: u8, setup: &Setup) -> Result<(System, Trace)> {
    let capacity = setup.sizes.keys / CAPACITY_PART;
    let limits = CacheLimits::of(limit_for(capacity, shape.mean_value_bytes()));
    let system = System::start(Spec::kvd(nodes, Profile::Cache(limits)).empty(), setup)?;
    Ok((system, Trace::new(shape, capacity * KEYS_FACTOR)))
}

/// Sends the next requests to the leader.
fn replay(system: &System, trace: &mut Trace, time: Duration) -> Result<Counts> {
    let mut client = Client::connect(system.port(Route::Leader)?)?;
    let mut pacer = Pacer::new();
    let mut counts = Counts::default();
    for _ in 0..batches_in(time) {
        pacer.wait();
        counts.add(look_up(&mut client, &trace.next_batch(BATCH_REQUESTS))?);
    }
    Ok(counts)
}

fn batches_in(time: Duration) -> u64 {
    ((time.as_secs_f64() * (REQUESTS_PER_SECOND / BATCH_REQUESTS) as f64) as u64).max(1)
}

fn has_evicted(client: &mut Client) -> Result<bool> {
    Ok(client.info_number("stats", "evicted_keys")? > 0)
}

/// Sets the peer's `maxmemory` to what it would use with this many keys.
fn fit_to_keys(peer: &mut Client, wanted_keys: u64) -> Result<()> {
    let keys = peer.number("DBSIZE")?.max(1);
    let used_bytes = peer.info_number("memory", "used_memory")?;
    let data_bytes = peer.info_number("memory", "used_memory_dataset")?;
    let limit_bytes = used_bytes - data_bytes + data_bytes * wanted_keys / keys;
    peer.call(&["CONFIG", "SET", "maxmemory", &limit_bytes.to_string()])?;
    Ok(())
}

#[derive(Default)]
struct Counts {
    batches: u64,
    hits: u64,
    /// The sum of the server's keys after each batch.
    keys: u64,
}

impl Counts {
    fn add(&mut self, hits: u64) {
        self.batches += 1;
        self.hits += hits;
    }

    fn hit_percent(&self) -> f64 {
        100.0 * self.hits as f64 / (self.batches * BATCH_REQUESTS) as f64
    }

    fn mean_keys(&self) -> f64 {
        self.keys as f64 / self.batches as f64
    }
}

/// Spaces the batches. A late batch does not make the next ones hurry.
struct Pacer {
    due: Instant,
}

impl Pacer {
    fn new() -> Self {
        Pacer {
            due: Instant::now(),
        }
    }

    fn wait(&mut self) {
        let interval = Duration::from_secs_f64(BATCH_REQUESTS as f64 / REQUESTS_PER_SECOND as f64);
        let now = Instant::now();
        thread::sleep(self.due.saturating_duration_since(now));
        self.due = self.due.max(now) + interval;
    }
}
