//! Limits the reads that run on workers. A view keeps memtables and engine pages alive, so a read
//! holds none while it waits for its permit.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::server::request::Request;

/// Half of the runtime's blocking threads, so that no job waits for a thread.
const RUNNING_MAX: usize = 256;

/// Queries get time slices, because more threads than cores only cost memory. A query that runs for longer
/// than this lets the next one start.
const SLICE_TIME: Duration = Duration::from_millis(20);
const SLICES_PER_IO_THREAD: usize = 2;
const SLICES_MIN: usize = 4;

/// The engine loads each string that a scan of the keys passes, before the pool of memory can count it.
/// Long scans have their own limit, so that short ones do not wait for them.
const LONG_SCANS_MAX: usize = 2;
const SHORT_SCANS_MAX: usize = 4;
const SHORT_COUNT_DIGITS: usize = 5;

pub(crate) struct WorkerReads {
    running: Arc<Semaphore>,
    slices: Arc<Semaphore>,
    long_scans: Arc<Semaphore>,
    short_scans: Arc<Semaphore>,
    /// For a scan that has waited for the pool. Its memory would be idle behind the other scans.
    resumed_scans: Arc<Semaphore>,
}

impl Default for WorkerReads {
    fn default() -> Self {
        let io_threads = Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
        let slices = SLICES_MIN.max(SLICES_PER_IO_THREAD * io_threads);
        WorkerReads {
            running: Arc::new(Semaphore::new(RUNNING_MAX)),
            slices: Arc::new(Semaphore::new(slices)),
            long_scans: Arc::new(Semaphore::new(LONG_SCANS_MAX)),
            short_scans: Arc::new(Semaphore::new(SHORT_SCANS_MAX)),
            resumed_scans: Arc::new(Semaphore::new(1)),
        }
    }
}

impl WorkerReads {
    pub(crate) async fn permit(&self) -> OwnedSemaphorePermit {
        acquire(&self.running).await
    }

    pub(crate) async fn permit_for(&self, requests: &[Request], holds_memory: bool) -> Permit {
        let has_query = requests.iter().any(|request| request.spec.is_query());
        let slice = match has_query {
            true => self.slice().await,
            false => TimeSlice::default(),
        };
        // A query may run for minutes, so it takes no scan's permit, even beside one.
        let limit = if has_query || !requests.iter().any(Request::scans_keys) {
            &self.running
        } else if holds_memory {
            &self.resumed_scans
        } else if is_short(requests) {
            &self.short_scans
        } else {
            &self.long_scans
        };
        Permit {
            running: acquire(limit).await,
            slice,
        }
    }

    async fn slice(&self) -> TimeSlice {
        TimeSlice(Some(acquire(&self.slices).await))
    }
}

/// Whether they are all cheap, apart from one short scan.
fn is_short(requests: &[Request]) -> bool {
    let mut costly = requests.iter().filter(|request| request.is_costly_read());
    let is_short_scan = |request: &Request| request.scans_keys() && !is_long(request);
    costly.next().is_none_or(is_short_scan) && costly.next().is_none()
}

fn is_long(scan: &Request) -> bool {
    let mut options = scan.args.iter().zip(scan.args.iter().skip(1)).step_by(2);
    scan.spec.name == "keys"
        || options.any(|(name, value)| {
            name.eq_ignore_ascii_case(b"COUNT") && value.len() > SHORT_COUNT_DIGITS
        })
}

async fn acquire(semaphore: &Arc<Semaphore>) -> OwnedSemaphorePermit {
    let permit = semaphore.clone().acquire_owned().await;
    permit.expect("the semaphore is never closed")
}

/// The right to execute reads on a worker.
pub(crate) struct Permit {
    /// Belongs to the job, which goes on when its client has left.
    pub(crate) running: OwnedSemaphorePermit,
    pub(crate) slice: TimeSlice,
}

/// A query's time slice. Other reads have an empty one.
#[derive(Default)]
pub(crate) struct TimeSlice(Option<OwnedSemaphorePermit>);

impl TimeSlice {
    /// Waits for `job`, and ends the slice with it or after [`SLICE_TIME`].
    pub(crate) async fn spend_on<T>(self, job: impl Future<Output = T>) -> T {
        let mut job = pin!(job);
        if let Some(_slice) = self.0
            && let Ok(result) = timeout(SLICE_TIME, job.as_mut()).await
        {
            return result;
        }
        job.await
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures_util::FutureExt as _;
    use kvd_core::command;
    use kvd_core::keyspace::Db;
    use tokio::time::Instant;

    use super::*;
    use crate::server::request::Args;

    #[test]
    fn only_a_long_scan_without_memory_waits_for_other_long_ones() {
        let reads = WorkerReads::default();
        let request = |line: &str| {
            let args: Vec<_> = line.split(' ').map(str::as_bytes).collect();
            Request {
                spec: command::lookup(&args).unwrap(),
                args: Args::copied(&args),
                db: Db::FIRST,
                level: 0,
                grant: None,
                is_tracked: false,
            }
        };
        let permit = |lines: &str, holds_memory| {
            let requests: Vec<_> = lines.split("; ").map(request).collect();
            reads.permit_for(&requests, holds_memory).now_or_never()
        };
        let _running = [(); LONG_SCANS_MAX].map(|()| permit("KEYS *", false).unwrap());
        for long in ["KEYS *", "SCAN 0 COUNT 100000", "SCAN 0; SUNION a b"] {
            assert!(permit(long, false).is_none(), "{long}");
            assert!(permit(long, true).is_some(), "{long}");
        }
        for short in ["SCAN 0", "GET a; SCAN 0 COUNT 10", "RANDOMKEY; RANDOMKEY"] {
            assert!(permit(short, false).is_some(), "{short}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_query_waits_for_slow_ones_but_only_for_one_slice() {
        let (reads, began) = (WorkerReads::default(), Instant::now());
        for _ in 0..2 * SLICES_MIN {
            reads.slice().await.spend_on(async {}).await;
        }
        for _ in 0..SLICES_MIN {
            crate::env::spawn(reads.slice().await.spend_on(pending::<()>()));
        }
        assert_eq!(began.elapsed(), Duration::ZERO);
        timeout(10 * SLICE_TIME, reads.slice()).await.unwrap();
        assert_eq!(began.elapsed(), SLICE_TIME);
    }
}
