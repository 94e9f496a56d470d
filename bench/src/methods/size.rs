//! One huge collection: memory, read latency, RENAME, DEL, and the return of its disk space.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::histogram::Histogram;
use crate::random::Random;
use crate::report::Outcome;
use crate::report::table::grouped;
use crate::resp::Client;
use crate::rows::Row;
use crate::setup::Setup;
use crate::systems::Kvd;
use crate::usage;

/// Elements in flight while loading.
const IN_FLIGHT: usize = 4000;

/// Requests for each kind of read.
const READS: u32 = 1000;

/// The commands for one type. `#` stands for an element's number, from 1.
#[derive(Debug)]
pub(crate) struct Collection {
    /// It has `--keys` elements, divided by this.
    divisor: u64,
    add: &'static str,
    element: &'static str,
    elements_per_command: usize,
    length: &'static str,
    reads: &'static [&'static str],
}

pub(crate) const LIST: Collection = Collection {
    divisor: 1,
    add: "RPUSH big",
    element: " element:#",
    elements_per_command: 500,
    length: "LLEN",
    reads: &["LINDEX big -#", "LRANGE big -# -#"],
};

pub(crate) const HASH: Collection = Collection {
    divisor: 2,
    add: "HSET big",
    element: " field:# value:#",
    elements_per_command: 500,
    length: "HLEN",
    reads: &["HGET big field:#", "HRANDFIELD big"],
};

pub(crate) const SORTED_SET: Collection = Collection {
    divisor: 2,
    add: "ZADD big",
    element: " # member:#",
    elements_per_command: 500,
    length: "ZCARD",
    reads: &["ZRANK big member:#", "ZRANGE big -# -#", "ZRANDMEMBER big"],
};

pub(crate) const STREAM: Collection = Collection {
    divisor: 2,
    add: "XADD big",
    element: " #-0 field value:#",
    elements_per_command: 1,
    length: "XLEN",
    reads: &["XRANGE big # + COUNT 1"],
};

/// Runs once, with default settings. The figure is the peak resident memory in MiB.
pub(crate) fn measure(row: &Row, collection: &Collection, setup: &Setup) -> Result<Outcome> {
    let sizes = setup.sizes;
    let count = sizes.many.div_ceil(collection.divisor);
    let kvd = Kvd::start(setup, 1, &setup.engine, &[])?;
    let mut client = kvd.leader()?.client()?;
    let mut notes = vec![load(&mut client, collection, count)?];
    kvd.drain()?;
    for read in collection.reads {
        notes.push(latency(&mut client, read, count)?);
    }
    let full = disk_mib(&kvd)?;
    for args in [&["RENAME", "big", "renamed"][..], &["DEL", "renamed"]] {
        let began = Instant::now();
        client.call(args)?;
        notes.push(format!("{} {:.1?}", args[0], began.elapsed()));
    }
    notes.push(reclaim(&kvd, full, 2 * sizes.long)?);
    let peak_mib = usage::peak_resident_bytes(&kvd.processes())? >> 20;
    Ok(Outcome::new(row, vec![peak_mib as f64], Vec::new()).with_note(notes.join("; ")))
}

fn numbered(template: &str, number: u64) -> String {
    template.replace('#', &number.to_string())
}

fn load(client: &mut Client, collection: &Collection, count: u64) -> Result<String> {
    let step = collection.elements_per_command;
    let commands = (1..=count).step_by(step).map(|first| {
        let mut command = collection.add.to_owned();
        command.extend(
            (first..=count)
                .take(step)
                .map(|n| numbered(collection.element, n)),
        );
        command
    });
    let began = Instant::now();
    client.pipeline(commands, IN_FLIGHT / step)?;
    let rate = grouped(count as f64 / began.elapsed().as_secs_f64());
    let length = client.call(&[collection.length, "big"])?;
    ensure!(
        length == Some(count.to_string()),
        "the length is {length:?}"
    );
    Ok(format!("{count} elements loaded at {rate}/s"))
}

fn latency(client: &mut Client, read: &str, count: u64) -> Result<String> {
    // Each kind of read draws other elements, so that none finds them cached.
    let mut random = Random(read.bytes().map(u64::from).sum());
    let mut latencies = Histogram::default();
    for _ in 0..READS {
        let line = numbered(read, 1 + random.below(count));
        let args: Vec<&str> = line.split(' ').collect();
        let began = Instant::now();
        ensure!(client.call(&args)?.is_some(), "{line} found nothing");
        latencies.note(began.elapsed());
    }
    let name = read.split(' ').next().unwrap_or(read);
    let [p50, p99] = [0.5, 0.99].map(|quantile| latencies.percentile_ms(quantile));
    Ok(format!("{name} p50 {p50:.2}ms, p99 {p99:.2}ms"))
}

/// Waits up to `limit` for the engine's files to shrink to a tenth by themselves.
fn reclaim(kvd: &Kvd, full_mib: u64, limit: Duration) -> Result<String> {
    let began = Instant::now();
    while disk_mib(kvd)? > full_mib / 10 && began.elapsed() < limit {
        thread::sleep(Duration::from_millis(200));
    }
    Ok(format!(
        "engine files {full_mib} MiB before DEL and {} MiB {:.1?} later",
        disk_mib(kvd)?,
        began.elapsed()
    ))
}

fn disk_mib(kvd: &Kvd) -> Result<u64> {
    Ok(kvd.leader()?.info()?.number("backend_disk_bytes")? >> 20)
}
