//! Reads the pages of a transaction's keys in parallel before it, since redb would read them one by one.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;

use kvd_plugin_api::Op;
use redb::ReadOnlyTable;

use crate::pacer::now;

/// Above this average, the file's reads wait for a disk. Otherwise threads would only cost time.
const SLOW_NS: u64 = 40_000;

/// The average follows about this many reads, and one preempted read does not make it slow.
const WINDOW: u64 = 64;
const SAMPLE_NS_MAX: u64 = 16 * SLOW_NS;

const THREADS_MAX: usize = 16;
const THREAD_KEYS_MIN: usize = 4;

/// The average time of the file's recent reads.
#[derive(Debug, Default)]
pub(crate) struct ReadTime(AtomicU64);

impl ReadTime {
    /// Each of the `bytes` may take a nanosecond to copy.
    pub(crate) fn measure<T>(&self, bytes: usize, read: impl FnOnce() -> T) -> T {
        let began = now();
        let result = read();
        let ns = (began.elapsed().as_nanos() as u64).saturating_sub(bytes as u64);
        let sum = self.0.load(Relaxed) * (WINDOW - 1) + ns.min(SAMPLE_NS_MAX);
        self.0.store(sum / WINDOW, Relaxed);
        result
    }

    pub(crate) fn is_slow(&self) -> bool {
        self.0.load(Relaxed) > SLOW_NS
    }
}

/// Without a thread the transaction is only slower, and an error recurs in it.
pub(crate) fn warm(table: &ReadOnlyTable<&'static [u8], &'static [u8]>, ops: &[Op<'_>]) {
    thread::scope(|scope| {
        for own in ops.chunks(ops.len().div_ceil(THREADS_MAX).max(THREAD_KEYS_MIN)) {
            let thread = thread::Builder::new().name("kvd-redb-warm".to_owned());
            drop(thread.spawn_scoped(scope, move || {
                for Op::Put(key, _) | Op::Delete(key) | Op::DeleteRange(key, _) in own {
                    drop(table.get(*key));
                }
            }));
        }
    });
}
