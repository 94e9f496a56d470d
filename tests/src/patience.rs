//! Timeouts that distinguish a hang from an overloaded machine.
//!
//! Elapsed time is scaled by the share of requested CPU time that this process and its nodes
//! received, from the kernel's scheduler statistics. With a fifth of it, a minute lasts five.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Even with little CPU time, a wait ends after this multiple of its limit.
const STRETCHED_MAX: u32 = 10;

/// How often CPU times are sampled.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// The child processes whose CPU time counts.
static STARTED: Mutex<BTreeSet<u32>> = Mutex::new(BTreeSet::new());

/// Registers a child process. Its CPU time counts until [`ended`].
pub fn started(pid: u32) {
    let mut all = STARTED.lock().unwrap_or_else(PoisonError::into_inner);
    all.insert(pid);
}

/// Unregisters a child process.
pub fn ended(pid: u32) {
    let mut all = STARTED.lock().unwrap_or_else(PoisonError::into_inner);
    all.remove(&pid);
}

/// A thread's nanoseconds on a CPU, and runnable but waiting for one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Ran {
    ran: u64,
    waited: u64,
}

/// All threads of this process and of those it has started.
fn threads() -> BTreeMap<(u32, String), Ran> {
    let started = STARTED.lock().unwrap_or_else(PoisonError::into_inner);
    let all: Vec<u32> = started
        .iter()
        .copied()
        .chain([std::process::id()])
        .collect();
    drop(started);
    let mut threads = BTreeMap::new();
    for pid in all {
        // Processes and threads may exit at any time.
        let tasks = fs::read_dir(format!("/proc/{pid}/task"));
        for task in tasks.into_iter().flatten().flatten() {
            let text = fs::read_to_string(task.path().join("schedstat"));
            if let Some(ran) = text.ok().as_deref().and_then(parse) {
                threads.insert((pid, task.file_name().to_string_lossy().into_owned()), ran);
            }
        }
    }
    threads
}

fn parse(schedstat: &str) -> Option<Ran> {
    let mut numbers = schedstat.split_whitespace();
    Some(Ran {
        ran: numbers.next()?.parse().ok()?,
        waited: numbers.next()?.parse().ok()?,
    })
}

/// The fraction of the requested CPU time that the threads received between two samples.
fn share(
    before: &BTreeMap<(u32, String), Ran>,
    now: &BTreeMap<(u32, String), Ran>,
    elapsed: Duration,
) -> f64 {
    let (mut ran, mut waited) = (0, 0);
    for (thread, now) in now {
        let before = before
            .get(thread)
            .copied()
            .unwrap_or(Ran { ran: 0, waited: 0 });
        ran += now.ran.saturating_sub(before.ran);
        waited += now.waited.saturating_sub(before.waited);
    }
    // Nearly idle threads are not starved.
    if u128::from(ran + waited) < elapsed.as_nanos() / 50 {
        return 1.0;
    }
    ran as f64 / (ran + waited) as f64
}

/// A timeout that does not count time spent waiting for a CPU.
pub struct Patience {
    limit: Duration,
    began: Instant,
    /// The elapsed time, scaled by the CPU share.
    counted: Duration,
    looked: Instant,
    threads: BTreeMap<(u32, String), Ran>,
}

impl Patience {
    /// Starts the timeout.
    pub fn new(limit: Duration) -> Self {
        let now = Instant::now();
        Patience {
            limit,
            began: now,
            counted: Duration::ZERO,
            looked: now,
            // Most waits end before the first sample, which then covers the threads' whole lives.
            threads: BTreeMap::new(),
        }
    }

    /// Whether the timeout has expired.
    pub fn is_over(&mut self) -> bool {
        let elapsed = self.looked.elapsed();
        if elapsed >= LOOK_EVERY {
            let now = threads();
            self.counted += elapsed.mul_f64(share(&self.threads, &now, elapsed));
            (self.looked, self.threads) = (Instant::now(), now);
        }
        self.counted >= self.limit || self.began.elapsed() >= self.limit * STRETCHED_MAX
    }

    /// Describes the elapsed time and how much of it counted.
    pub fn spent(&self) -> String {
        let (whole, counted) = (self.began.elapsed().as_secs(), self.counted.as_secs());
        format!("{whole} s ({counted} s adjusted for CPU contention)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn looked(all: &[(u32, u64, u64)]) -> BTreeMap<(u32, String), Ran> {
        let thread = |(pid, ran, waited): &(u32, u64, u64)| {
            let (ran, waited) = (ran * 1_000_000, waited * 1_000_000);
            ((*pid, "1".to_owned()), Ran { ran, waited })
        };
        all.iter().map(thread).collect()
    }

    #[test]
    fn elapsed_time_is_scaled_by_the_cpu_share() {
        let second = Duration::from_secs(1);
        let before = looked(&[(1, 500, 100)]);
        // Idle, busy without contention, and given a fifth of the requested CPU time.
        for (now, expected) in [
            (looked(&[(1, 501, 101)]), 1.0),
            (looked(&[(1, 1500, 100)]), 1.0),
            (looked(&[(1, 600, 500), (2, 100, 400)]), 0.2),
            // A process that has exited is ignored.
            (looked(&[(2, 100, 100)]), 0.5),
        ] {
            let share = share(&before, &now, second);
            assert!((share - expected).abs() < 0.001, "{share} for {now:?}");
        }
    }

    #[test]
    fn cpu_time_of_this_process_is_measured() {
        let mut before = threads();
        let mut patience = Patience::new(Duration::from_secs(3600));
        let until = Instant::now() + LOOK_EVERY;
        let mut sum = 0_u64;
        while Instant::now() < until {
            sum = std::hint::black_box(sum.wrapping_add(1));
        }
        assert!(!patience.is_over());
        assert!(patience.counted > Duration::ZERO);
        // Other tests' threads may exit meanwhile, so compare only the threads in both samples.
        let mut now = threads();
        before.retain(|thread, _| now.contains_key(thread));
        now.retain(|thread, _| before.contains_key(thread));
        let total = |threads: &BTreeMap<_, Ran>| threads.values().map(|one| one.ran).sum::<u64>();
        assert!(total(&now) > total(&before));
    }
}
