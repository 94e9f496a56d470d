//! Keeps writes short on an engine whose reads wait for them.
//!
//! A probe reads the engine during each write. Its longest wait sets the size of the next writes. They
//! begin small, and grow without limit if reads do not wait. A write is the whole state at one index,
//! so it cannot be split afterwards: the table seals a generation as soon as it has that size.
//!
//! The wait during a sync sets in the same way how much is written until the next one.

use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::{Call, Engine, Mark, Op, ReadThreads, Result};
use crate::lock::Locked as _;

/// How long a read should wait for a write at most. A command may meet a few such waits.
const WAIT_TARGET: Duration = Duration::from_millis(40);

/// A longer wait counts as blocked, however long the write took.
const NOTICEABLE_WAIT: Duration = Duration::from_millis(10);

/// The *weight* of a write is its bytes, and this much for each change.
const CHANGE_WEIGHT: usize = 2 << 10;

pub(super) const FIRST_WEIGHT: usize = 512 * CHANGE_WEIGHT;

/// The wait for a write up to this weight is taken as the fixed cost of any write.
const WEIGHT_MIN: usize = 128 * CHANGE_WEIGHT;

/// How much a write may exceed the last one, if reads have waited for that and if they have not.
const BLOCKING_GROWTH: f64 = 2.0;
const FREE_GROWTH: f64 = 4.0;

/// The limit of the fixed cost, which keeps the target well below the time of a hang.
const FIXED_WAIT_MAX: Duration = Duration::from_millis(500);

/// After this many long writes in a row without a wait, the engine does not count as blocking.
const FREE_WRITES_MIN: u32 = 3;

/// How long a read should wait for a sync at most.
const SYNC_WAIT_TARGET: Duration = Duration::from_millis(120);

const FIRST_SYNC_WEIGHT: usize = 64 * FIRST_WEIGHT;

/// This many full writes lie between two syncs at least, since a sync may have a high fixed cost.
const WRITES_PER_SYNC_MIN: usize = 16;

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The limit of the readers' turn after a write.
const TURN_MAX: Duration = Duration::from_millis(100);

pub(super) fn weight_of(bytes: usize, changes: usize) -> usize {
    bytes + changes * CHANGE_WEIGHT
}

/// What a probe has seen of one write.
#[derive(Debug, Clone, Copy, Default)]
pub struct WriteProbe {
    pub write_time: Duration,
    /// The longest read meanwhile, less the time of a read before.
    pub read_wait: Duration,
}

impl WriteProbe {
    /// Runs `write`, and reads `engine` meanwhile.
    pub fn during(
        threads: &ReadThreads,
        engine: &dyn Engine,
        write: impl FnOnce() -> Result<()>,
    ) -> Result<Self> {
        let read = || threads.time_of(|| engine.probe());
        // The flusher waits for this read, so the watchdog must see it.
        let usual = match engine.costs() {
            Some(costs) => costs.count(Call::Get, read),
            None => read(),
        };
        let began = (threads.stopwatch)();
        let elapsed = || (threads.stopwatch)().saturating_sub(began);
        let mut longest = Duration::ZERO;
        let probe = || {
            longest = longest.max(read());
            (elapsed() / 16).clamp(POLL_INTERVAL, WAIT_TARGET)
        };
        let write_time = threads.polling(probe, || write().map(|()| elapsed()))?;
        Ok(WriteProbe {
            write_time,
            read_wait: longest.saturating_sub(usual).min(write_time),
        })
    }

    pub fn has_blocked_reads(&self) -> bool {
        self.read_wait > (self.write_time / 4).min(NOTICEABLE_WAIT)
    }
}

/// The flusher's measurements of one engine.
pub(super) struct ShortWrites {
    threads: &'static ReadThreads,
    /// Only the flusher locks these two.
    sizer: Mutex<WriteSizer>,
    sync_sizer: Mutex<SyncSizer>,
    write_blocks: AtomicBool,
    /// A sync or a rewrite is running. Those are too rare and too long to trust the last measurement.
    is_in_long_call: AtomicBool,
}

impl ShortWrites {
    pub(super) fn new(threads: &'static ReadThreads) -> Self {
        ShortWrites {
            threads,
            sizer: Mutex::new(WriteSizer::new()),
            sync_sizer: Mutex::new(SyncSizer::new()),
            write_blocks: true.into(),
            is_in_long_call: false.into(),
        }
    }

    /// True until measurements show the opposite.
    pub(super) fn may_block_reads(&self) -> bool {
        self.write_blocks.load(Relaxed) || self.is_in_long_call.load(Relaxed)
    }

    fn probe(&self, engine: &dyn Engine, call: impl FnOnce() -> Result<()>) -> Result<WriteProbe> {
        // A wait for this call says nothing about the disk.
        let costs = engine.costs().filter(|_| self.may_block_reads());
        let _pause = costs.map(|costs| costs.read_waits().pause());
        WriteProbe::during(self.threads, engine, call)
    }

    fn long_call<T>(&self, call: impl FnOnce() -> T) -> T {
        self.is_in_long_call.store(true, Relaxed);
        let result = call();
        self.is_in_long_call.store(false, Relaxed);
        result
    }

    pub(super) fn sync(&self, engine: &dyn Engine) -> Result<Mark> {
        let mut durable = Mark::default();
        let sync = || engine.sync().map(|mark| durable = mark);
        let probe = self.long_call(|| self.probe(engine, sync))?;
        self.sync_sizer.locked().record(probe.read_wait);
        Ok(durable)
    }

    pub(super) fn is_sync_due(&self) -> bool {
        let write_weight_max = self.weight_max();
        self.sync_sizer.locked().is_due(write_weight_max)
    }

    /// Runs a compaction or a replacement, and repeats `meanwhile` on another thread.
    pub(super) fn rewrite<T>(&self, call: impl FnOnce() -> T, meanwhile: impl Fn() + Send) -> T {
        let poll = move || {
            meanwhile();
            WAIT_TARGET
        };
        self.long_call(|| self.threads.polling(poll, call))
    }

    /// Writes a batch and measures it. `weight` is `None` for a batch whose size does not follow the limit.
    pub(super) fn write(
        &self,
        engine: &dyn Engine,
        batch: &[Op<'_>],
        mark: &Mark,
        weight: Option<usize>,
    ) -> Result<()> {
        let probe = self.probe(engine, || engine.write(batch, mark))?;
        let mut sizer = self.sizer.locked();
        sizer.last = probe;
        if let Some(weight) = weight {
            sizer.record(weight, probe);
            self.sync_sizer.locked().unsynced_weight += weight;
            self.write_blocks.store(sizer.blocks_reads(), Relaxed);
        }
        Ok(())
    }

    pub(super) fn weight_max(&self) -> usize {
        self.sizer.locked().weight_max
    }

    /// Waits while `reads` grows, but no longer than reads have just waited. Between writes without a
    /// pause, a command would get only one of its keys.
    pub(super) fn give_readers_a_turn(&self, reads: impl Fn() -> u64) {
        let last = std::mem::take(&mut self.sizer.locked().last);
        if !last.has_blocked_reads() {
            return;
        }
        let end = (self.threads.stopwatch)() + last.read_wait.min(TURN_MAX);
        // A reader may be waiting for the disk or for a core.
        let patience = (last.read_wait.min(TURN_MAX) / 8).max(POLL_INTERVAL);
        while (self.threads.stopwatch)() + patience < end {
            let before = reads();
            (self.threads.sleep)(patience);
            if reads() == before {
                break;
            }
        }
    }
}

/// Derives the limit of a write's weight from the waits.
struct WriteSizer {
    weight_max: usize,
    /// The long writes since reads have last waited for one.
    free_writes: u32,
    /// The wait that a shorter write would not save, such as that for an fsync.
    fixed_wait: Duration,
    last: WriteProbe,
}

impl WriteSizer {
    fn new() -> Self {
        WriteSizer {
            weight_max: FIRST_WEIGHT,
            free_writes: 0,
            fixed_wait: Duration::ZERO,
            last: WriteProbe::default(),
        }
    }

    fn blocks_reads(&self) -> bool {
        self.free_writes < FREE_WRITES_MIN
    }

    fn record(&mut self, weight: usize, probe: WriteProbe) {
        let was_blocking = self.blocks_reads();
        if probe.read_wait > NOTICEABLE_WAIT {
            self.free_writes = 0;
        } else if probe.write_time > WAIT_TARGET {
            self.free_writes = self.free_writes.saturating_add(1);
        }
        let bound = if weight <= WEIGHT_MIN {
            FIXED_WAIT_MAX
        } else {
            self.fixed_wait
        };
        self.fixed_wait = probe.read_wait.min(bound);

        // At least half of the wait should be for the changes.
        let target = WAIT_TARGET.max(2 * self.fixed_wait);
        let growth = if probe.has_blocked_reads() {
            BLOCKING_GROWTH
        } else {
            FREE_GROWTH
        };
        let factor = target.div_duration_f64(probe.read_wait).min(growth);
        let fitting = (weight as f64 * factor) as usize;
        // A quick write of a few keys does not lower the limit. Nor does the first wait on an engine
        // that had none, which may be the scheduler's.
        let floor = if factor < 1.0 && was_blocking {
            WEIGHT_MIN
        } else {
            self.weight_max
        };
        self.weight_max = fitting.max(floor);
    }
}

/// Derives from the waits how much weight may be written between two syncs.
struct SyncSizer {
    weight_max: usize,
    unsynced_weight: usize,
}

impl SyncSizer {
    fn new() -> Self {
        SyncSizer {
            weight_max: FIRST_SYNC_WEIGHT,
            unsynced_weight: 0,
        }
    }

    fn is_due(&self, write_weight_max: usize) -> bool {
        let floor = write_weight_max.saturating_mul(WRITES_PER_SYNC_MIN);
        self.unsynced_weight >= self.weight_max.max(floor)
    }

    fn record(&mut self, read_wait: Duration) {
        let weight = std::mem::take(&mut self.unsynced_weight);
        let factor = SYNC_WAIT_TARGET.div_duration_f64(read_wait);
        let fitting = (weight as f64 * factor.min(FREE_GROWTH)) as usize;
        // A quick sync of a few keys does not lower the limit.
        if factor < 1.0 || fitting > self.weight_max {
            self.weight_max = fitting;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes a full write, of whose time reads wait for `share`. Returns that wait in ms.
    fn write(sizer: &mut WriteSizer, fixed_ms: u64, change_us: u64, share: f64) -> u128 {
        let us = 1000 * fixed_ms + change_us * (sizer.weight_max / CHANGE_WEIGHT) as u64;
        let probe = WriteProbe {
            write_time: Duration::from_micros(us),
            read_wait: Duration::from_micros(us).mul_f64(share),
        };
        sizer.record(sizer.weight_max, probe);
        probe.read_wait.as_millis()
    }

    #[test]
    fn the_wait_settles_at_its_target_or_at_twice_a_fixed_cost() {
        for (fixed_ms, change_us, share, expected) in [
            (0, 2, 1.0, 38..=41),
            (0, 200, 1.0, 38..=41),
            (0, 50, 0.2, 38..=41),
            (0, 50, 0.05, 38..=41),
            (100, 10, 1.0, 180..=205),
        ] {
            let mut sizer = WriteSizer::new();
            for round in 0..30 {
                let ms = write(&mut sizer, fixed_ms, change_us, share);
                assert!(
                    round < 15 || expected.contains(&ms),
                    "{ms} ms, not {expected:?}"
                );
            }
            assert!(sizer.blocks_reads());
        }
    }

    #[test]
    fn syncs_come_sooner_only_while_reads_wait_for_them() {
        // The wait for a sync is a fixed time, and a time for each write before it.
        for (fixed_ms, write_ms, expected_writes) in [
            (0, 1, 118..=122),
            (20, 4, 24..=27),
            (900, 1, 16..=16),
            (0, 0, 1_000_000..=2_000_000),
        ] {
            let mut sizer = SyncSizer::new();
            let mut writes = 0;
            for _ in 0..8 {
                writes = 0;
                while !sizer.is_due(FIRST_WEIGHT) {
                    sizer.unsynced_weight += FIRST_WEIGHT;
                    writes += 1;
                }
                sizer.record(Duration::from_millis(fixed_ms + write_ms * writes));
            }
            assert!(expected_writes.contains(&writes), "{writes}");
        }
    }

    #[test]
    fn writes_grow_without_waits_and_shrink_only_after_two() {
        let mut sizer = WriteSizer::new();
        for _ in 0..8 {
            write(&mut sizer, 0, 5, 0.0);
        }
        let grown = sizer.weight_max;
        assert!(grown > 10_000 * FIRST_WEIGHT && !sizer.blocks_reads());
        write(&mut sizer, 0, 5, 1.0);
        assert_eq!(sizer.weight_max, grown);
        write(&mut sizer, 0, 5, 1.0);
        assert!(write(&mut sizer, 0, 5, 1.0) <= 40);
    }
}
