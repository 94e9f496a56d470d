//! Slows applying to the engine's rate while short writes queue up.
//!
//! The memory budget would allow hundreds of them. A checkpoint must write them all, and commands wait
//! for the engine meanwhile, so the queue is kept short.

use std::sync::Mutex;
use std::time::Duration;

use kvd_core::lock::Locked as _;
use kvd_core::storage::{Counters, Store};
use tokio::time::Instant;

/// Applying runs freely up to the first number of queued writes. It has the engine's rate at the second,
/// and falls to its lowest rate at the third.
const FREE_WRITES: usize = 2;
const EVEN_WRITES: usize = 8;
const SLOWEST_WRITES: usize = 12;

/// Pauses below the timer resolution are accumulated.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// One write counts at most this much, so that a hang is soon forgotten.
const WRITE_TIME_MAX: Duration = Duration::from_secs(1);

/// The bytes of entries that may be applied as one batch, which no write can split.
pub(in crate::raft::apply) fn short_batch_bytes(store: &Store) -> usize {
    /// A byte of short commands adds about this much to the weight of a write.
    const WEIGHT_PER_BYTE: usize = 32;
    let weight_max = store.counters().write_weight_max;
    weight_max.map_or(usize::MAX, |weight| weight / WEIGHT_PER_BYTE)
}

#[derive(Default)]
pub(super) struct WriteQueue(Mutex<QueueState>);

#[derive(Default)]
struct QueueState {
    /// The moving average of a write's time.
    write_time: Duration,
    sealed_total: u64,
    /// The batches of the open generation, and of the one before.
    batches: u32,
    sealed_batches: u32,
    /// When the last batch was allowed to begin.
    allowed_at: Option<Instant>,
}

impl WriteQueue {
    pub(super) fn written(&self, time: Duration) {
        let mut state = self.0.locked();
        state.write_time = (3 * state.write_time + time.min(WRITE_TIME_MAX)) / 4;
    }

    /// How long to wait before the next batch. The batches of a generation share the time of its write.
    pub(super) fn pause(&self, counters: &Counters, now: Instant) -> Option<Duration> {
        let mut state = self.0.locked();
        state.batches = state.batches.saturating_add(1);
        if state.sealed_total != counters.sealed_total {
            state.sealed_total = counters.sealed_total;
            state.sealed_batches = std::mem::take(&mut state.batches);
        }
        // Further batches are smaller than expected, and the write is paid for.
        if counters.queued_writes <= FREE_WRITES || state.batches >= state.sealed_batches {
            return None;
        }
        let queued = counters.queued_writes.min(SLOWEST_WRITES) as u32;
        let interval = state.write_time * queued / EVEN_WRITES as u32 / state.sealed_batches;
        let due = state.allowed_at.map_or(now, |at| now.max(at + interval));
        state.allowed_at = Some(due);
        (due >= now + PAUSE_MIN).then(|| due - now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_queue_stays_short_and_the_engine_busy() {
        const WRITE: Duration = Duration::from_millis(40);
        let queue = WriteQueue::default();
        let mut counters = Counters::default();
        let mut now = Instant::now();
        let mut write_ends = now + WRITE;
        for batch in 0..4000 {
            if batch % 4 == 0 {
                counters.sealed_total += 1;
                counters.queued_writes += 1;
            }
            let pause = queue.pause(&counters, now).unwrap_or_default();
            assert!(pause < WRITE / 2);
            now += pause + WRITE / 20;
            while write_ends <= now {
                queue.written(WRITE);
                counters.queued_writes -= 1;
                write_ends += WRITE;
            }
            assert!((1..20).contains(&counters.queued_writes));
        }
    }
}
