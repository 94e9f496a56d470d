//! Limits the reads that run on workers. A view keeps memtables and engine pages alive, so a read
//! holds none while it waits for its permit.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

/// Half of the runtime's blocking threads, so that no job waits for a thread.
const RUNNING_MAX: usize = 256;

/// Queries get time slices, because more threads than cores only cost memory. A query that runs for longer
/// than this lets the next one start.
const SLICE_TIME: Duration = Duration::from_millis(20);
const SLICES_PER_IO_THREAD: usize = 2;
const SLICES_MIN: usize = 4;

/// Scans of the keys get fewer and longer slices. The engine loads each string that a scan passes,
/// before the pool of memory can count it.
const SCAN_SLICE_TIME: Duration = Duration::from_millis(200);
const SCAN_SLICES: usize = 2;

pub(crate) struct WorkerReads {
    running: Arc<Semaphore>,
    slices: Arc<Semaphore>,
    scan_slices: Arc<Semaphore>,
}

impl Default for WorkerReads {
    fn default() -> Self {
        let io_threads = Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
        let slices = SLICES_MIN.max(SLICES_PER_IO_THREAD * io_threads);
        WorkerReads {
            running: Arc::new(Semaphore::new(RUNNING_MAX)),
            slices: Arc::new(Semaphore::new(slices)),
            scan_slices: Arc::new(Semaphore::new(SCAN_SLICES)),
        }
    }
}

impl WorkerReads {
    pub(crate) async fn permit(&self) -> OwnedSemaphorePermit {
        acquire(&self.running).await
    }

    pub(crate) async fn slice(&self) -> TimeSlice {
        TimeSlice(Some((acquire(&self.slices).await, SLICE_TIME)))
    }

    pub(crate) async fn scan_slice(&self) -> TimeSlice {
        TimeSlice(Some((acquire(&self.scan_slices).await, SCAN_SLICE_TIME)))
    }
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

/// The time slice of a query or a scan. Other reads have an empty one.
#[derive(Default)]
pub(crate) struct TimeSlice(Option<(OwnedSemaphorePermit, Duration)>);

impl TimeSlice {
    /// Waits for `job`, and ends the slice with it or after its time.
    pub(crate) async fn spend_on<T>(self, job: impl Future<Output = T>) -> T {
        let mut job = pin!(job);
        if let Some((_slice, time)) = self.0
            && let Ok(result) = timeout(time, job.as_mut()).await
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
