//! Call counts and latencies of an engine.
//!
//! Each thread counts in its own cache line. One read in [`READS_PER_SAMPLE`] is timed, and every
//! other call.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use super::running_calls::{RunningCall, RunningCalls};
use super::{Flow, ReadWaits};

/// Each thread times the first of every this many reads of one kind.
pub const READS_PER_SAMPLE: u64 = 64;

/// Further threads share counter shards.
const SHARDS: usize = 16;

/// The kind of an engine call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    /// A point read, of the engine or of a view.
    Get,
    /// A scan of the engine or a view, including the host's callback.
    Scan,
    /// Opening a view.
    View,
    /// Writing a batch.
    Write,
    /// A sync.
    Sync,
    /// Replacing all contents, including the time to read the feed.
    Replace,
    /// A compaction.
    Compact,
}

impl Call {
    /// All kinds.
    pub const ALL: [Call; 7] = [
        Call::Get,
        Call::Scan,
        Call::View,
        Call::Write,
        Call::Sync,
        Call::Replace,
        Call::Compact,
    ];

    /// Its name.
    pub fn name(self) -> &'static str {
        match self {
            Call::Get => "get",
            Call::Scan => "scan",
            Call::View => "view",
            Call::Write => "write",
            Call::Sync => "sync",
            Call::Replace => "replace",
            Call::Compact => "compact",
        }
    }

    /// The sampling interval: one call in this many is timed.
    pub fn per_sample(self) -> u64 {
        match self {
            Call::Get | Call::Scan | Call::View => READS_PER_SAMPLE,
            Call::Write | Call::Sync | Call::Replace | Call::Compact => 1,
        }
    }
}

/// A monotonic clock with an arbitrary origin.
pub type Stopwatch = fn() -> Duration;

/// The call statistics of one engine.
#[derive(Debug)]
pub struct Costs {
    stopwatch: Stopwatch,
    shards: [Shard; SHARDS],
    times: [Times; Call::ALL.len()],
    changes: AtomicU64,
    running: RunningCalls,
    waits: ReadWaits,
}

/// One shard of call counters, with a counter per kind.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Shard([AtomicU64; Call::ALL.len()]);

#[derive(Debug, Default)]
struct Times {
    timed: AtomicU64,
    ns: AtomicU64,
    ns_max: AtomicU64,
}

/// The statistics of one kind of call.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Cost {
    /// The number of calls.
    pub calls: u64,
    /// Their total duration in microseconds, extrapolated if calls are sampled.
    pub us: f64,
    /// The longest timed call, in microseconds.
    pub us_max: f64,
}

impl Costs {
    /// Empty statistics that time calls with `stopwatch`.
    pub fn new(stopwatch: Stopwatch) -> Self {
        Costs {
            stopwatch,
            shards: Default::default(),
            times: Default::default(),
            changes: AtomicU64::new(0),
            running: RunningCalls::new(),
            waits: ReadWaits::new(stopwatch),
        }
    }

    /// Makes a call and counts it.
    #[inline]
    pub fn count<T>(&self, call: Call, make: impl FnOnce() -> T) -> T {
        match call {
            Call::Write | Call::Sync => self.waits.beside_write(|| self.track(call, |_| make())),
            _ => self.track(call, |_| make()),
        }
    }

    /// The calls that are inside the engine. Each has a number that changes with its progress.
    #[doc(hidden)]
    pub fn running(&self) -> Vec<(Call, u64)> {
        self.running.list().collect()
    }

    #[doc(hidden)]
    pub fn read_waits(&self) -> &ReadWaits {
        &self.waits
    }

    /// Makes a point read, and times it up to its callback.
    #[inline]
    pub(super) fn get<E>(
        &self,
        out: &mut dyn FnMut(&[u8]),
        get: impl FnOnce(&mut dyn FnMut(&[u8])) -> Result<bool, E>,
    ) -> Result<bool, E> {
        let began_ns = self.waits.now_ns();
        let found = self.track(Call::Get, |call| {
            get(&mut |value| {
                self.waits.note(began_ns, value.len());
                call.outside(|| out(value));
            })
        })?;
        if !found {
            self.waits.note(began_ns, 0);
        }
        Ok(found)
    }

    /// Makes a scan, and times the steps between its first rows. A seek can be slow without a disk.
    #[inline]
    pub(super) fn scan<T>(
        &self,
        out: &mut dyn FnMut(&[u8], &[u8]) -> Flow,
        scan: impl FnOnce(&mut dyn FnMut(&[u8], &[u8]) -> Flow) -> T,
    ) -> T {
        const TIMED_STEPS: usize = 64;
        let (mut steps, mut began_ns) = (0, None);
        self.track(Call::Scan, |call| {
            scan(&mut |key, value| {
                if let Some(began_ns) = began_ns {
                    self.waits.note_step(steps, began_ns, value.len());
                    steps += 1;
                }
                let flow = call.outside(|| out(key, value));
                began_ns = (steps < TIMED_STEPS).then(|| self.waits.now_ns());
                flow
            })
        })
    }

    /// As [`Self::count`], for a call with callbacks.
    #[inline]
    pub(super) fn track<T>(&self, call: Call, make: impl FnOnce(&RunningCall<'_>) -> T) -> T {
        let shard = shard();
        let make = || make(&self.running.begin(call, shard));
        let before = self.shards[shard].0[call as usize].fetch_add(1, Relaxed);
        if !before.is_multiple_of(call.per_sample()) {
            return make();
        }
        let began = (self.stopwatch)();
        let made = make();
        let took = (self.stopwatch)().saturating_sub(began).as_nanos() as u64;
        let times = &self.times[call as usize];
        times.timed.fetch_add(1, Relaxed);
        times.ns.fetch_add(took, Relaxed);
        times.ns_max.fetch_max(took, Relaxed);
        made
    }

    /// Records the number of changes in a written batch.
    pub fn changed(&self, changes: usize) {
        self.changes.fetch_add(changes as u64, Relaxed);
    }

    /// The total number of changes written.
    pub fn changes(&self) -> u64 {
        self.changes.load(Relaxed)
    }

    /// The accumulated cost of calls of this kind.
    pub fn of(&self, call: Call) -> Cost {
        let calls = |shard: &Shard| shard.0[call as usize].load(Relaxed);
        let calls = self.shards.iter().map(calls).sum();
        let times = &self.times[call as usize];
        let [timed, ns, ns_max] = [&times.timed, &times.ns, &times.ns_max].map(|n| n.load(Relaxed));
        Cost {
            calls,
            us: ns as f64 / 1000.0 * calls as f64 / timed.max(1) as f64,
            us_max: ns_max as f64 / 1000.0,
        }
    }
}

/// This thread's shard index.
fn shard() -> usize {
    const UNKNOWN: usize = usize::MAX;
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    thread_local! {
        static MINE: Cell<usize> = const { Cell::new(UNKNOWN) };
    }
    MINE.with(|mine| {
        if mine.get() == UNKNOWN {
            mine.set(NEXT.fetch_add(1, Relaxed) % SHARDS);
        }
        mine.get()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    thread_local! {
        static NOW: Cell<u64> = const { Cell::new(0) };
    }

    fn costs() -> Costs {
        Costs::new(|| Duration::from_nanos(NOW.get()))
    }

    fn takes(ns: u64) -> impl FnOnce() {
        move || NOW.set(NOW.get() + ns)
    }

    #[test]
    fn every_write_is_timed() {
        let costs = costs();
        for us in [1, 5, 3] {
            costs.count(Call::Write, takes(us * 1000));
            costs.changed(us as usize);
        }
        let cost = costs.of(Call::Write);
        assert_eq!((cost.calls, cost.us, cost.us_max), (3, 9.0, 5.0));
        assert_eq!(costs.changes(), 9);
        assert_eq!(costs.of(Call::Sync).calls, 0);
    }

    #[test]
    fn all_reads_are_counted_and_some_are_timed() {
        let costs = costs();
        for n in 0..READS_PER_SAMPLE * 2 {
            let ns = if n % READS_PER_SAMPLE == 0 { 500 } else { 7 };
            costs.count(Call::Get, takes(ns));
        }
        let cost = costs.of(Call::Get);
        assert_eq!((cost.calls, cost.us_max), (READS_PER_SAMPLE * 2, 0.5));
        assert_eq!(cost.us, 0.5 * (READS_PER_SAMPLE * 2) as f64);
    }

    #[test]
    #[expect(
        clippy::disallowed_methods,
        reason = "threads that count at the same time"
    )]
    fn counts_are_summed_across_threads() {
        let costs = std::sync::Arc::new(costs());
        let threads: Vec<_> = (0..SHARDS * 2)
            .map(|_| {
                let costs = costs.clone();
                std::thread::spawn(move || {
                    for _ in 0..1000 {
                        costs.count(Call::View, takes(1));
                    }
                })
            })
            .collect();
        for thread in threads {
            thread.join().expect("it only counts");
        }
        assert_eq!(costs.of(Call::View).calls, SHARDS as u64 * 2 * 1000);
    }
}
