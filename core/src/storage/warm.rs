//! Reads the keys of a batch in parallel, for an engine whose write would read their pages one by one.
//!
//! It only fills the caches of the engine and the system. Errors are ignored, since they recur.

use std::time::Duration;

use super::read_waits::has_waited;
use super::{Op, ReadThreads};

/// Reads wait for a disk if the second number of the first do. A single one may have been preempted.
const SAMPLES: usize = 16;
const SLOW_SAMPLES_MIN: usize = 2;

const THREADS_MAX: usize = 16;
const THREAD_KEYS_MIN: usize = 4;

/// How often a writing engine is asked for its progress.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The read-ahead for one write.
pub(super) struct Warmer<'a> {
    pub(super) threads: &'a ReadThreads,
    /// Reads a key, and returns the length of its value.
    pub(super) get: &'a (dyn Fn(&[u8]) -> usize + Sync),
    /// The present value of the engine's property `READ_AHEAD`.
    pub(super) wanted: &'a (dyn Fn() -> Option<String> + Sync),
}

impl Warmer<'_> {
    /// Runs `write`, and reads as far into `batch` as the engine wants, before and meanwhile.
    pub(super) fn around<T>(&self, batch: &[Op<'_>], write: impl FnOnce() -> T) -> T {
        if batch.len() <= SAMPLES {
            return write();
        }
        let mut done = self.advance(batch, 0);
        if done == batch.len() {
            return write();
        }
        let follow = || {
            done = self.advance(batch, done);
            POLL_INTERVAL
        };
        self.threads.polling(follow, write)
    }

    /// Reads the wanted changes after the first `done`, and returns their end.
    fn advance(&self, batch: &[Op<'_>], done: usize) -> usize {
        let wanted = match (self.wanted)().as_deref() {
            Some("all") => usize::MAX,
            Some(number) => number.parse().unwrap_or(0),
            None => 0,
        };
        let end = wanted.clamp(done, batch.len());
        let changes = &batch[done..end];
        if self.are_cold(changes) {
            // Neighbours often share a page.
            let share = changes.len().div_ceil(THREADS_MAX).max(THREAD_KEYS_MIN);
            let shares: Vec<_> = changes.chunks(share).collect();
            (self.threads.each)(shares.len(), &|n| {
                for change in shares[n] {
                    self.read(change);
                }
            });
        }
        end
    }

    /// For cached pages, threads would only cost time.
    fn are_cold(&self, changes: &[Op<'_>]) -> bool {
        let is_cold = |change: &&Op<'_>| {
            let mut bytes = 0;
            let time = self.threads.time_of(|| bytes = self.read(change));
            has_waited(time, bytes)
        };
        let samples = changes.iter().step_by(changes.len() / SAMPLES + 1);
        samples.filter(is_cold).take(SLOW_SAMPLES_MIN).count() == SLOW_SAMPLES_MIN
    }

    fn read(&self, change: &Op<'_>) -> usize {
        let (Op::Put(key, _) | Op::Delete(key) | Op::DeleteRange(key, _)) = change;
        (self.get)(key)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeSet;
    use std::sync::Mutex;

    use super::*;

    thread_local!(static NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) });

    /// The poll runs once, after the write.
    const SERIAL: ReadThreads = ReadThreads {
        stopwatch: || NOW.get(),
        each: |count, read| (0..count).for_each(read),
        beside: |other, own| {
            own();
            other();
        },
        sleep: drop,
        read_pacer: || None,
    };

    /// How many of 200 keys are read before the write, and in all.
    fn keys_read(read_us: u64, before: &str, during: &str) -> (usize, usize) {
        let keys: Vec<[u8; 1]> = (0..200).map(|n| [n]).collect();
        let batch: Vec<_> = keys.iter().map(|key| Op::Delete(key)).collect();
        let read = Mutex::new(BTreeSet::new());
        let wanted = Mutex::new(before);
        let warmer = Warmer {
            threads: &SERIAL,
            get: &|key| {
                read.lock().unwrap().insert(key[0]);
                NOW.set(NOW.get() + Duration::from_micros(read_us));
                0
            },
            wanted: &|| Some(wanted.lock().unwrap().to_string()),
        };
        let count = || read.lock().unwrap().len();
        let read_before = warmer.around(&batch, || {
            *wanted.lock().unwrap() = during;
            count()
        });
        (read_before, count())
    }

    #[test]
    fn a_cold_batch_is_read_as_far_as_the_engine_wants() {
        assert_eq!(keys_read(500, "all", "all"), (200, 200));
        assert_eq!(keys_read(500, "50", "120"), (50, 120));
        assert_eq!(keys_read(500, "0", "9999"), (0, 200));
        assert_eq!(keys_read(500, "50", "nonsense"), (50, 50));
        assert_eq!(keys_read(1, "all", "all"), (SAMPLES, SAMPLES));
    }
}
