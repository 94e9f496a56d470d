//! Tail latency of writes over several minutes, compared with the disk's own sync latency.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use crate::closed_loop::{self, LONG, RespSetter, Seen};
use crate::histogram::Histogram;
use crate::outcome::Outcome;
use crate::rows::Row;
use crate::run::Sizes;
use crate::sample::Sample;
use crate::stalls::Moments;
use crate::systems::{Kvd, Setup};
use crate::usage::{self, Usage};

/// Bytes of a value.
const VALUE_BYTES: u32 = 100;

/// How many clients write.
const CLIENTS: usize = 50;

/// Between two syncs beside it: of whatever holds clients up for long, one sees more than half.
const PROBE_EVERY: Duration = Duration::from_millis(20);

/// A sync beside it that takes so long may have met what holds clients up for [`LONG`].
const SYNC_LONG: Duration = Duration::from_millis(25);

/// Of the time in which clients write, one part of so many the disk is measured before and after.
const IDLE_PART: u32 = 10;

/// What syncs of a file took.
struct Syncs {
    latencies: Histogram,
    /// When some took long.
    long: Moments,
}

impl Syncs {
    /// Those that take `long` are looked at one by one.
    fn new(long: Duration) -> Self {
        Syncs {
            latencies: Histogram::default(),
            long: Moments::of(long),
        }
    }

    /// Notes one that has just ended.
    fn note(&mut self, began: Instant) {
        let ended = Instant::now();
        self.latencies.note(ended - began);
        self.long.note(began..ended);
    }
}

/// Fills three nodes, and lets clients set their keys for a long time.
pub(crate) fn measure(
    row: &Row,
    engine: &'static str,
    setup: &Setup,
    sizes: &Sizes,
) -> Result<Outcome> {
    let idle_time = sizes.tail / IDLE_PART;
    let mut alone = Syncs::new(LONG);
    idle(&setup.dir, idle_time, &mut alone)?;
    let kvd = Kvd::start(setup, 3, engine, &[])?;
    kvd.fill(0..sizes.many, VALUE_BYTES)?;
    let (port, processes) = (kvd.leader()?.port(), kvd.processes());
    let before = Usage::of_all(&processes)?;
    let (seen, syncs) = beside(&setup.dir, || {
        closed_loop::runtime()?.block_on(async {
            let mut clients = Vec::new();
            for _ in 0..CLIENTS {
                clients.push(RespSetter::connect(port, VALUE_BYTES).await?);
            }
            closed_loop::drive(clients, sizes.many, sizes.tail).await
        })
    })?;
    let used = Usage::of_all(&processes)? - before;
    let figure = seen.latencies.percentile_ms(0.9999);
    let sides = vec![(
        format!("kvd, {engine}, 3 nodes: SET c={CLIENTS} {VALUE_BYTES} B"),
        sample(&seen, used, usage::resident_bytes(&processes)?),
    )];
    kvd.drain()?;
    idle(&setup.dir, idle_time, &mut alone)?;
    let measured = format!(
        "{} keys, {:.0} s, {} SETs: {}; a probe file on the same disk, 4 KiB append and \
             fdatasync every {} ms: {}; the idle disk before and after, \
             {} overwrites of 4 KiB with fdatasync: {}",
        sizes.many,
        seen.seconds,
        seen.latencies.count(),
        shares(&seen.latencies),
        PROBE_EVERY.as_millis(),
        shares(&syncs.latencies),
        alone.latencies.count(),
        shares(&alone.latencies)
    );
    let moments = format!(
        "SETs took {} ms or longer in {} stalls, {} of them during a probe sync of {} ms or \
             longer; p99.99 allows {} stalls of all clients; the idle disk stalled for {0} ms or \
             longer {} times in {:.0} s, and as many clients waiting only for its syncs \
             would have a p99.99 of {:.2} ms",
        LONG.as_millis(),
        seen.long.count(),
        seen.long.shared_with(&syncs.long),
        SYNC_LONG.as_millis(),
        seen.latencies.count() / (10_000 * CLIENTS as u64),
        alone.long.count(),
        (2 * idle_time).as_secs_f64(),
        of_disk_alone(&alone.latencies, 2 * idle_time, seen.load().rate())
    );
    let outcome = Outcome::new(row, vec![figure], sides);
    Ok(outcome.with_note(measured).with_note(moments))
}

fn sample(seen: &Seen, used: Usage, resident_bytes: u64) -> Sample {
    let (load, count) = (seen.load(), seen.latencies.count().max(1) as f64);
    Sample {
        rate: load.rate(),
        p50_ms: load.p50_ms,
        p99_ms: load.p99_ms,
        max_ms: load.max_ms,
        cpu_us: used.cpu.as_secs_f64() * 1e6 / count,
        written_bytes: used.written_bytes as f64 / count,
        resident_bytes,
        ..Sample::default()
    }
}

fn shares(latencies: &Histogram) -> String {
    let ms = |share| latencies.percentile_ms(share);
    format!(
        "p50 {:.2}, p99 {:.2}, p99.9 {:.2}, p99.99 {:.2}, longest {:.1} ms",
        ms(0.5),
        ms(0.99),
        ms(0.999),
        ms(0.9999),
        latencies.max_ms()
    )
}

/// The p99.99 in milliseconds of clients that are answered as often as ours, and wait for nothing but
/// these syncs, which took so much time in all: each long one holds all of them up, once.
fn of_disk_alone(syncs: &Histogram, time: Duration, rate: f64) -> f64 {
    let longer = rate * time.as_secs_f64() / 10_000.0 / CLIENTS as f64;
    syncs.percentile_ms(1.0 - (longer / syncs.count().max(1) as f64).min(1.0))
}

/// How long the disk takes where nobody else uses it: a log writes over what is there as well.
fn idle(dir: &Path, time: Duration, syncs: &mut Syncs) -> Result<()> {
    const BYTES: u64 = 8 << 20;
    let file = File::create(dir.join("alone"))?;
    file.write_all_at(&vec![0; BYTES as usize], 0)?;
    file.sync_all()?;
    let (start, mut at) = (Instant::now(), 0);
    while start.elapsed() < time {
        let began = Instant::now();
        file.write_all_at(&[1; 4096], at)?;
        file.sync_data()?;
        syncs.note(began);
        at = (at + 4096) % BYTES;
    }
    Ok(())
}

/// Does `work`, and syncs a file of its own meanwhile.
fn beside<T>(dir: &Path, work: impl FnOnce() -> Result<T>) -> Result<(T, Syncs)> {
    let done = AtomicBool::new(false);
    thread::scope(|scope| {
        let probe = scope.spawn(|| -> Result<Syncs> {
            let mut file = File::create(dir.join("probe"))?;
            let mut syncs = Syncs::new(SYNC_LONG);
            while !done.load(Ordering::Relaxed) {
                let began = Instant::now();
                file.write_all(&[1; 4096])?;
                file.sync_data()?;
                syncs.note(began);
                thread::sleep(PROBE_EVERY.saturating_sub(began.elapsed()));
            }
            Ok(syncs)
        });
        let worked = work();
        done.store(true, Ordering::Relaxed);
        let syncs = probe.join().ok().context("the probe panicked")??;
        Ok((worked?, syncs))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_the_disk_alone_as_many_long_syncs_are_left_out_as_one_set_in_ten_thousand_allows() {
        let mut syncs = Histogram::default();
        for ms in std::iter::repeat_n(1, 10_000).chain([60, 70, 80]) {
            syncs.note(Duration::from_millis(ms));
        }
        // In a minute 1.2 moments of 50 clients, and 3.6.
        for (rate, ms) in [(10_000.0, 70.0), (30_000.0, 1.0), (100.0, 80.0)] {
            let alone = of_disk_alone(&syncs, Duration::from_secs(60), rate);
            assert!((ms..=ms * 1.01).contains(&alone), "{rate}: {alone}");
        }
    }

    #[test]
    fn a_file_is_synced_beside_the_work() {
        let dir = tempfile::tempdir().unwrap();
        let (worked, syncs) = beside(dir.path(), || {
            thread::sleep(PROBE_EVERY * 3);
            Ok(7)
        })
        .unwrap();
        assert_eq!(worked, 7);
        assert!(
            (1..=5).contains(&syncs.latencies.count()),
            "{} syncs",
            syncs.latencies.count()
        );
        assert!(beside(dir.path(), || -> Result<()> { anyhow::bail!("failed") }).is_err());
    }
}
