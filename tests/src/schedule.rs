//! Decides which process tests run at the same time.
//!
//! Most tests spend their time waiting for elections, syncs and restarts, so they can overlap.
//! Shared and exclusive tests run in alternating phases. A phase lasts as long as tests of its
//! kind are queued, because each switch has to wait for the slowest running test.
//!
//! Under `tests/isolated` each test has a process of its own, and `tests/nextest.toml` decides.

use std::collections::VecDeque;
use std::io::Write as _;
use std::sync::{Condvar, LazyLock, Mutex};
use std::thread::{self, ThreadId};
use std::time::Instant;

/// Beyond this the tests compete for the disk, however many cores there are.
const SHARED_MAX: usize = 8;

static QUEUE: Mutex<Queue<ThreadId>> = Mutex::new(Queue::new());
static CHANGED: Condvar = Condvar::new();

/// Permission to run, until it is dropped. A test holds at most one.
#[must_use]
pub struct Permit {
    started: Instant,
}

/// Waits until the test may run beside other shared tests, two for each core.
pub fn shared() -> Permit {
    acquire(Mode::Shared)
}

/// Waits until no other process test runs. The test says why in a comment. The machine's speed is no
/// reason, unless the test is about default timeouts, or about another program's clock.
pub fn alone() -> Permit {
    if let Ok(group) = std::env::var("NEXTEST_TEST_GROUP") {
        assert_eq!(group, "alone", "tests/nextest.toml must list this test");
    }
    acquire(Mode::Exclusive)
}

/// Runs independent cases of one test, two at a time. It shortens a test whose cases mostly wait.
pub fn in_pairs<T: Send>(cases: impl IntoIterator<Item = T>, run: impl Fn(T) + Sync) {
    let cases: VecDeque<T> = cases.into_iter().collect();
    let cases = Mutex::new(cases);
    let next = || cases.lock().unwrap().pop_front();
    let work = || {
        while let Some(case) = next() {
            run(case);
        }
    };
    thread::scope(|scope| {
        scope.spawn(work);
        work();
    });
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Shared,
    Exclusive,
}

struct Queue<T> {
    waiting: VecDeque<(T, Mode)>,
    running: usize,
    phase: Mode,
}

impl<T: PartialEq> Queue<T> {
    const fn new() -> Self {
        Queue {
            waiting: VecDeque::new(),
            running: 0,
            phase: Mode::Shared,
        }
    }

    /// Starts the queued `test` if it is next and there is room.
    fn admit(&mut self, test: &T, shared_max: usize) -> bool {
        let next = match self
            .waiting
            .iter()
            .position(|(_, mode)| *mode == self.phase)
        {
            next if self.running == 0 => next.unwrap_or(0),
            Some(next) if self.phase == Mode::Shared && self.running < shared_max => next,
            _ => return false,
        };
        if self.waiting[next].0 != *test {
            return false;
        }
        self.phase = self.waiting[next].1;
        self.waiting.remove(next);
        self.running += 1;
        true
    }
}

fn acquire(mode: Mode) -> Permit {
    static SHARED: LazyLock<usize> = LazyLock::new(|| {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        (2 * cores).min(SHARED_MAX)
    });
    let test = thread::current().id();
    let mut queue = QUEUE.lock().unwrap();
    queue.waiting.push_back((test, mode));
    while !queue.admit(&test, *SHARED) {
        queue = CHANGED.wait(queue).unwrap();
    }
    CHANGED.notify_all();
    Permit {
        started: Instant::now(),
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut queue = QUEUE.lock().unwrap();
        queue.running -= 1;
        CHANGED.notify_all();
        if std::env::var_os("KVD_TEST_TIMES").is_some() {
            let (seconds, test) = (self.started.elapsed().as_secs_f64(), thread::current());
            let name = test.name().unwrap_or_default();
            let line = format!("{seconds:6.1} s {:?} {name}\n", queue.phase);
            // The test runner would capture `eprintln!`.
            drop(std::io::stderr().write_all(line.as_bytes()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Mode::{Exclusive, Shared};
    use super::*;

    #[test]
    fn shared_tests_overlap_up_to_the_limit_and_exclusive_tests_never_do() {
        let mut queue = Queue::new();
        queue
            .waiting
            .extend((0..).zip([Shared, Exclusive, Shared, Exclusive, Shared]));
        for expected in [&[0, 2][..], &[4], &[1], &[3]] {
            let mut tests: Vec<u8> = queue.waiting.iter().map(|(test, _)| *test).collect();
            tests.retain(|test| queue.admit(test, 2));
            assert_eq!(tests, expected);
            queue.running = 0;
        }
    }
}
