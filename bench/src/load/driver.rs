//! Drives concurrent clients on one thread, in a closed or an open loop.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use tokio::sync::Semaphore;
use tokio::task::{JoinSet, LocalSet};

use crate::histogram::Histogram;
use crate::random::Random;
use crate::sample::Load;

/// A server that hangs fails the row after this long.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);

/// One client.
pub(crate) trait Caller {
    /// Makes the schedule's call number `index`, and waits for the reply.
    fn call(&mut self, index: u64) -> impl Future<Output = Result<()>>;
}

/// How many calls are made, and when.
#[derive(Clone, Copy)]
pub(crate) struct Schedule {
    calls: u64,
    interval: Option<Duration>,
    /// Whether the interval is only the mean.
    is_random: bool,
    /// No call begins after this long.
    limit: Duration,
}

impl Schedule {
    /// Each client calls again as soon as it has its reply.
    pub(crate) fn closed(calls: u64) -> Self {
        Schedule {
            calls,
            interval: None,
            is_random: false,
            limit: Duration::MAX,
        }
    }

    /// A closed loop that lasts for `limit`.
    pub(crate) fn timed(limit: Duration) -> Self {
        Schedule {
            limit,
            ..Schedule::closed(u64::MAX)
        }
    }

    /// Calls are due at a fixed rate. Latency counts from the due time, even if every client is
    /// busy then, which avoids coordinated omission.
    pub(crate) fn open(rate: f64, time: Duration) -> Self {
        Schedule {
            calls: (rate * time.as_secs_f64()).ceil() as u64,
            interval: Some(Duration::from_secs_f64(1.0 / rate)),
            is_random: false,
            limit: Duration::MAX,
        }
    }

    /// An open loop with Poisson arrivals, which are the same in every run.
    pub(crate) fn random(rate: f64, time: Duration) -> Self {
        Schedule {
            is_random: true,
            ..Schedule::open(rate, time)
        }
    }

    pub(crate) fn calls(&self) -> u64 {
        self.calls
    }

    /// When each call is due; empty for a closed loop.
    fn due_times(self, began: Instant) -> impl Iterator<Item = Instant> {
        let mut random = Random(0);
        let mut intervals = 0.0;
        (0..self.calls).map_while(move |_| {
            let due = began + self.interval?.mul_f64(intervals);
            intervals += if self.is_random {
                random.exponential()
            } else {
                1.0
            };
            Some(due)
        })
    }

    /// Releases a permit as each call of an open loop becomes due. It uses a thread because
    /// tokio's timers would add up to a millisecond to every latency.
    fn pace(self, began: Instant) -> Arc<Semaphore> {
        let permits = Arc::new(Semaphore::new(0));
        let weak = Arc::downgrade(&permits);
        thread::spawn(move || {
            for due in self.due_times(began) {
                thread::sleep(due.saturating_duration_since(Instant::now()));
                let Some(permits) = weak.upgrade() else {
                    return;
                };
                permits.add_permits(1);
            }
        });
        permits
    }
}

/// A single-threaded runtime.
pub(crate) fn runtime() -> Result<tokio::runtime::Runtime> {
    Ok(tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?)
}

/// Shares the schedule's calls among the clients. Stops at the first error.
pub(crate) async fn drive<C: Caller + 'static>(
    clients: Vec<C>,
    schedule: Schedule,
) -> Result<Load> {
    let latencies = Rc::new(RefCell::new(Histogram::default()));
    let (claimed, started) = (Rc::new(Cell::new(0)), Rc::new(Cell::new(0)));
    let (local, mut tasks) = (LocalSet::new(), JoinSet::new());
    let began = Instant::now();
    let permits = schedule.interval.map(|_| schedule.pace(began));
    let due_times = Rc::new(RefCell::new(schedule.due_times(began)));
    for mut client in clients {
        let due_times = due_times.clone();
        let (latencies, permits) = (latencies.clone(), permits.clone());
        let (claimed, started) = (claimed.clone(), started.clone());
        let calls = async move {
            while claimed.replace(claimed.get() + 1) < schedule.calls
                && began.elapsed() < schedule.limit
            {
                if let Some(permits) = &permits {
                    permits.acquire().await?.forget();
                }
                let index = started.replace(started.get() + 1);
                let due = due_times.borrow_mut().next().unwrap_or_else(Instant::now);
                tokio::time::timeout(CALL_TIMEOUT, client.call(index))
                    .await
                    .context("no reply")??;
                latencies.borrow_mut().note(due.elapsed());
            }
            anyhow::Ok(())
        };
        tasks.spawn_local_on(calls, &local);
    }
    while let Some(ended) = local.run_until(tasks.join_next()).await {
        ended??;
    }
    let latencies = latencies.borrow();
    Ok(Load {
        count: latencies.count(),
        seconds: began.elapsed().as_secs_f64(),
        p50_ms: latencies.percentile_ms(0.5),
        p99_ms: latencies.percentile_ms(0.99),
        p999_ms: latencies.percentile_ms(0.999),
        max_ms: latencies.max_ms(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    impl<F: FnMut(u64) -> Result<()>> Caller for F {
        async fn call(&mut self, index: u64) -> Result<()> {
            tokio::task::yield_now().await;
            self(index)
        }
    }

    fn run(clients: Vec<impl Caller + 'static>, schedule: Schedule) -> Result<Load> {
        runtime()?.block_on(drive(clients, schedule))
    }

    #[test]
    fn each_call_is_made_once_and_none_early() {
        let open = Schedule::open(160.0, Duration::from_millis(125));
        for (schedule, seconds_min) in [(Schedule::closed(20), 0.0), (open, 0.118)] {
            let calls = Rc::new(RefCell::new([0; 20]));
            let counted = calls.clone();
            let client = move |index| {
                counted.borrow_mut()[index as usize] += 1;
                Ok(())
            };
            let load = run(vec![client; 3], schedule).unwrap();
            assert_eq!((load.count, calls.take()), (20, [1; 20]));
            assert!(load.seconds >= seconds_min);
        }
    }

    #[test]
    fn latency_includes_the_wait_during_a_stall() {
        let client = |index| {
            if index == 0 {
                thread::sleep(Duration::from_millis(100));
            }
            Ok(())
        };
        let load = run(
            vec![client],
            Schedule::open(1000.0, Duration::from_millis(50)),
        );
        assert!(load.unwrap().p50_ms >= 50.0);
    }

    #[test]
    fn random_arrivals_keep_the_rate_with_exponential_gaps() {
        let schedule = Schedule::random(1000.0, Duration::from_secs(10));
        let times: Vec<_> = schedule.due_times(Instant::now()).collect();
        assert!((9700..10_300).contains(&(times[9999] - times[0]).as_millis()));
        let gaps = times.windows(2).map(|pair| pair[1] - pair[0]);
        // A share of e⁻² is longer than twice the mean.
        assert!((1250..1450).contains(&gaps.filter(|gap| gap.as_millis() >= 2).count()));
    }

    #[test]
    fn an_error_ends_the_load() {
        let failed = run(
            vec![|_| anyhow::bail!("refused")],
            Schedule::closed(u64::MAX),
        );
        assert_eq!(failed.unwrap_err().to_string(), "refused");
    }
}
