//! Lets the reads of background work yield to the log, as its writes do.
//!
//! Checkpoints and backups read with many threads, which would fill a volume's queue. Each of their
//! reads that has waited for the disk therefore counts as a piece of background work.

use std::time::Duration;

use super::read_waits::has_waited;
use super::{Flow, Stopwatch, threads};

type Visitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Flow;

/// Paces the reads of one engine call, if it belongs to background work.
#[derive(Clone, Copy)]
pub(super) struct ReadPacer(Option<(Stopwatch, fn(Duration))>);

impl ReadPacer {
    /// The pacer of this thread's work. A pause in an engine without `concurrent_reads` could hold up
    /// its writes.
    #[inline]
    pub(super) fn current(concurrent_reads: bool) -> Self {
        let threads = threads::lent().filter(|_| concurrent_reads);
        ReadPacer(threads.and_then(|threads| Some((threads.stopwatch, (threads.read_pacer)()?))))
    }

    /// Makes a point read.
    #[inline]
    pub(super) fn get<T>(
        self,
        out: &mut dyn FnMut(&[u8]),
        get: impl FnOnce(&mut dyn FnMut(&[u8])) -> T,
    ) -> T {
        let Some((stopwatch, pause)) = self.0 else {
            return get(out);
        };
        let began = stopwatch();
        let mut found = None;
        let result = get(&mut |value| {
            found = Some((stopwatch(), value.len()));
            out(value);
        });
        let (ended, bytes) = found.unwrap_or_else(|| (stopwatch(), 0));
        pause_if_waited(pause, ended.saturating_sub(began), bytes);
        result
    }

    /// Makes a scan, in which each row is a read.
    #[inline]
    pub(super) fn scan<T>(self, out: Visitor<'_>, scan: impl FnOnce(Visitor<'_>) -> T) -> T {
        let Some((stopwatch, pause)) = self.0 else {
            return scan(out);
        };
        let mut began = stopwatch();
        scan(&mut |key, value| {
            pause_if_waited(pause, stopwatch().saturating_sub(began), value.len());
            let flow = out(key, value);
            began = stopwatch();
            flow
        })
    }
}

fn pause_if_waited(pause: fn(Duration), took: Duration, bytes: usize) {
    if has_waited(took, bytes) {
        pause(took);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    thread_local! {
        static NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) };
        static WAITS: RefCell<Vec<Duration>> = const { RefCell::new(Vec::new()) };
    }

    fn spend(time: Duration) {
        NOW.set(NOW.get() + time);
    }

    fn pause(took: Duration) {
        WAITS.with_borrow_mut(|waits| waits.push(took));
        spend(took);
    }

    const PACER: ReadPacer = ReadPacer(Some((|| NOW.get(), pause)));

    #[test]
    fn only_the_time_in_which_a_read_waits_is_paced() {
        PACER.get(&mut |_| spend(9 * MS), |out| out(b"cached"));
        PACER.get(&mut |_| {}, |_absent| spend(2 * MS));
        let mut slow_visitor = |_: &[u8], _: &[u8]| {
            spend(9 * MS);
            Flow::Continue
        };
        PACER.scan(&mut slow_visitor, |out| {
            for wait in [3 * MS, Duration::ZERO, 4 * MS] {
                spend(wait);
                assert_eq!(out(b"key", b"value"), Flow::Continue);
            }
        });
        assert_eq!(WAITS.take(), [2 * MS, 3 * MS, 4 * MS]);
    }
}
