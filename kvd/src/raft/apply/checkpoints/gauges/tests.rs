//! Models of clients that write as fast as the throttle allows.

use kvd_core::storage::{DELTAS_DUE, DELTAS_MAX};

use super::*;
use crate::raft::apply::throttle::WriteThrottle;

const MS: Duration = Duration::from_millis(1);

/// The changes in one checkpoint. Twice as many more may arrive while it runs.
const BATCH: usize = 1 << 17;

const CHANGE_BYTES: usize = 240;

/// Changes per entry.
const ENTRY: usize = 50;

struct Writer {
    throttle: WriteThrottle,
    speed: EngineSpeed,
    now: Instant,
}

impl Writer {
    fn new() -> Self {
        Writer {
            throttle: WriteThrottle::default(),
            speed: EngineSpeed::default(),
            now: Instant::now(),
        }
    }

    /// Lets an entry go, and returns how long it has waited.
    fn write(&mut self, gauges: &Gauges) -> Duration {
        let began = self.now;
        let debt = gauges.largest_debt(&self.speed, began);
        self.throttle.update(debt, began);
        if let Some((due, _)) = self.throttle.wait(began) {
            // Timers fire late.
            self.now = due + Duration::from_micros(700);
        }
        self.throttle.spend(1, self.now);
        self.now - began
    }
}

fn only(limit: BacklogLimit, gauge: Gauge, entry_growth: f64) -> Gauges {
    let mut gauges = Gauges {
        gauges: [Gauge::UNUSED; _],
        entry_growth: [entry_growth; _],
        flushing_bytes: 0,
        delta_changes: 0,
        merge_bytes: 0,
    };
    gauges.gauges[limit as usize] = gauge;
    gauges
}

/// Times are in seconds.
#[derive(Default)]
struct Outcome {
    longest_wait: f64,
    engine_busy: f64,
    total: f64,
    /// The share of the entries that have waited for more than 45 ms.
    late: f64,
}

/// Runs checkpoints that take so many seconds. Without a delay, an entry arrives every `entry_s`.
fn with_checkpoints(checkpoints: &[f64], entry_s: f64) -> Outcome {
    let mut writer = Writer::new();
    let mut outcome = Outcome::default();
    let mut checkpoints = checkpoints.iter();
    let began = writer.now;
    let mut entries = 0.0;
    let mut unflushed = 0;
    let mut ends_at = None;
    loop {
        if ends_at.take_if(|at| *at <= writer.now).is_some() {
            writer.speed.written(BATCH * CHANGE_BYTES, MS);
            writer.speed.job_ended(writer.now);
            unflushed -= BATCH;
        }
        if ends_at.is_none() && unflushed >= BATCH {
            let Some(took) = checkpoints.next() else {
                outcome.total = (writer.now - began).as_secs_f64();
                outcome.late /= entries;
                return outcome;
            };
            writer.speed.job_began(writer.now);
            ends_at = Some(writer.now + Duration::from_secs_f64(*took));
            outcome.engine_busy += took;
        }
        let memory = Gauge {
            now: unflushed as f64,
            due: BATCH as f64,
            max: 3.0 * BATCH as f64,
        };
        let mut gauges = only(BacklogLimit::Memory, memory, ENTRY as f64);
        gauges.flushing_bytes = BATCH * CHANGE_BYTES;
        let waited = match ends_at {
            Some(at) if gauges.reached_limit().is_some() => {
                at - std::mem::replace(&mut writer.now, at)
            }
            _ => writer.write(&gauges),
        };
        outcome.longest_wait = outcome.longest_wait.max(waited.as_secs_f64());
        outcome.late += f64::from(waited > 45 * MS);
        entries += 1.0;
        writer.now += Duration::from_secs_f64(entry_s);
        unflushed += ENTRY;
    }
}

#[test]
fn a_slow_engine_stays_busy_without_long_write_stalls() {
    // The engine needs 1.9 ms per entry.
    let level = with_checkpoints(&[5.0; 20], 0.000_5);
    assert!(level.longest_wait < 0.025, "{}", level.longest_wait);
    assert!(level.engine_busy > level.total * 0.95, "{}", level.total);
}

/// As when three nodes share a disk.
#[test]
fn uneven_flush_times_rarely_stall_writes() {
    let checkpoints = [12.0, 9.0, 14.0, 10.0, 16.0, 9.0, 11.0, 13.0, 8.0, 12.0].repeat(5);
    let uneven = with_checkpoints(&checkpoints, 0.002_5);
    assert!(uneven.late < 0.000_1, "{}", uneven.late);
}

#[test]
fn writes_slower_than_the_engine_are_not_throttled() {
    assert_eq!(with_checkpoints(&[2.0; 20], 0.002).longest_wait, 0.0);
}

/// As when the engine's pages temporarily have to be read from disk.
#[test]
fn a_sudden_engine_slowdown_causes_no_long_stall() {
    let slow = with_checkpoints(&[0.5, 0.5, 20.0, 25.0, 20.0, 0.5, 0.5], 0.000_5);
    assert!(slow.longest_wait < 0.11, "{}", slow.longest_wait);
}

#[test]
fn the_queue_of_short_writes_stays_short_and_the_engine_busy() {
    const WRITE: Duration = Duration::from_millis(40);
    let mut writer = Writer::new();
    let mut queue = Gauge {
        now: 1.0,
        due: 2.0,
        max: 1000.0,
    };
    let mut write_ends = writer.now + WRITE;
    for _ in 0..4000 {
        assert!(writer.write(&only(BacklogLimit::ShortWrites, queue, 0.25)) < WRITE / 2);
        queue.now += 0.25;
        writer.now += WRITE / 20;
        while write_ends <= writer.now {
            writer.speed.written(1, WRITE);
            queue.now -= 1.0;
            write_ends += WRITE;
        }
        assert!((1.0..20.0).contains(&queue.now), "{queue:?}");
    }
}

/// Otherwise the flush that meets the limit would stop writes for a whole round of merges.
#[test]
fn merges_that_are_slower_than_the_writes_keep_the_deltas_below_their_limit() {
    const ENTRIES_PER_FLUSH: usize = 100;
    const CHANGE_TIME: Duration = Duration::from_micros(10);
    const STEPS_PER_ROUND: usize = 200;
    let flush_changes = (ENTRIES_PER_FLUSH * ENTRY) as f64;
    let mut writer = Writer::new();
    // The key ranges that are not merged yet, for each delta. All have the same size.
    let mut deltas: Vec<usize> = Vec::new();
    let range_changes = flush_changes / STEPS_PER_ROUND as f64;
    let mut merged_until = writer.now;
    for _ in 0..200 {
        for _ in 0..ENTRIES_PER_FLUSH {
            let gauge = Gauge {
                now: deltas.len() as f64,
                due: DELTAS_DUE as f64,
                max: DELTAS_MAX as f64,
            };
            let mut gauges = only(BacklogLimit::Merges, gauge, 1.0 / ENTRIES_PER_FLUSH as f64);
            gauges.delta_changes = (deltas.iter().sum::<usize>() as f64 * range_changes) as usize;
            writer.write(&gauges);
            writer.now += CHANGE_TIME;
            while deltas.len() >= DELTAS_DUE && merged_until < writer.now {
                let changes = (deltas.len() as f64 * range_changes) as usize;
                let took = CHANGE_TIME * changes as u32;
                writer.speed.merged(changes, took);
                merged_until += took;
                deltas.iter_mut().for_each(|ranges| *ranges -= 1);
                deltas.retain(|ranges| *ranges > 0);
            }
            merged_until = merged_until.max(writer.now);
        }
        deltas.push(STEPS_PER_ROUND);
        assert!(deltas.len() < DELTAS_MAX);
    }
}
