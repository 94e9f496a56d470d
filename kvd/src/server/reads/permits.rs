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
        }
    }
}

impl WorkerReads {
    pub(crate) async fn permit(&self) -> OwnedSemaphorePermit {
        acquire(&self.running).await
    }

    pub(crate) async fn permit_for(&self, requests: &[Request]) -> Permit {
        let (limit, slice) = match requests {
            // A query may run for minutes, so it takes no scan's permit, even beside one.
            _ if requests.iter().any(|request| request.spec.is_query()) => {
                (&self.running, self.slice().await)
            }
            [scan] if scan.scans_keys() && !is_long(scan) => {
                (&self.short_scans, TimeSlice::default())
            }
            _ if requests.iter().any(Request::scans_keys) => {
                (&self.long_scans, TimeSlice::default())
            }
            _ => (&self.running, TimeSlice::default()),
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

    use tokio::time::Instant;

    use super::*;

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
