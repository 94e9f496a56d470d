//! Limits the reads that run on workers. A view keeps memtables and engine pages alive, so a read
//! holds none while it waits for its turn.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use kvd_core::resp::Reply;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::Shared;
use crate::node::{ReadLevel, Reading};

/// Half of the runtime's blocking threads, so that no job waits for a thread.
const RUNNING_MAX: usize = 256;

/// Queries take turns, because more threads than cores only cost memory. A query that runs for longer
/// than this lets the next one start.
const TURN_TIME: Duration = Duration::from_millis(20);
const TURNS_PER_IO_THREAD: usize = 2;
const TURNS_MIN: usize = 4;

pub(super) struct WorkerReads {
    running: Arc<Semaphore>,
    turns: Arc<Semaphore>,
}

impl Default for WorkerReads {
    fn default() -> Self {
        let io_threads = Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
        let turns = TURNS_MIN.max(TURNS_PER_IO_THREAD * io_threads);
        WorkerReads {
            running: Arc::new(Semaphore::new(RUNNING_MAX)),
            turns: Arc::new(Semaphore::new(turns)),
        }
    }
}

impl WorkerReads {
    pub(super) async fn permit(&self) -> OwnedSemaphorePermit {
        acquire(&self.running).await
    }

    pub(super) async fn turn(&self) -> Turn {
        Turn(Some(acquire(&self.turns).await))
    }
}

async fn acquire(semaphore: &Arc<Semaphore>) -> OwnedSemaphorePermit {
    let permit = semaphore.clone().acquire_owned().await;
    permit.expect("the semaphore is never closed")
}

/// The right to execute reads on a worker.
pub(super) struct Permit {
    /// Belongs to the job, which goes on when its client has left.
    pub(super) running: OwnedSemaphorePermit,
    pub(super) turn: Turn,
}

/// A query's turn. Other reads have an empty one.
#[derive(Default)]
pub(super) struct Turn(Option<OwnedSemaphorePermit>);

impl Turn {
    /// Waits for `job`, and ends the turn with it or after [`TURN_TIME`].
    pub(super) async fn spend_on<T>(self, job: impl Future<Output = T>) -> T {
        let mut job = pin!(job);
        if let Some(_turn) = self.0
            && let Ok(result) = timeout(TURN_TIME, job.as_mut()).await
        {
            return result;
        }
        job.await
    }
}

impl Shared {
    /// Waits for `permit`, and returns it with a view that is at least as fresh as `reading`, which
    /// was taken with `level` and `after`.
    pub(super) async fn admit_read<P>(
        &self,
        reading: Reading,
        (level, after): (ReadLevel, u64),
        permit: impl Future<Output = P>,
    ) -> Result<(Reading, P), Reply> {
        let mut permit = pin!(permit);
        if let Some(permit) = permit.as_mut().now_or_never() {
            return Ok((reading, permit));
        }
        let now_ms = reading.now_ms();
        drop(reading);
        let permit = permit.await;
        // The barrier has been passed, and the node's state only advances. Another barrier would keep
        // the permit idle for a round trip.
        let reading = match self.host.read(ReadLevel::Local, after).await {
            Ok(reading) => reading.not_before(now_ms),
            Err(_) => self.host.read(level, after).await?,
        };
        Ok((reading, permit))
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_query_waits_for_slow_ones_but_only_for_one_turn() {
        let (reads, began) = (WorkerReads::default(), Instant::now());
        for _ in 0..2 * TURNS_MIN {
            reads.turn().await.spend_on(async {}).await;
        }
        for _ in 0..TURNS_MIN {
            crate::env::spawn(reads.turn().await.spend_on(pending::<()>()));
        }
        assert_eq!(began.elapsed(), Duration::ZERO);
        timeout(10 * TURN_TIME, reads.turn()).await.unwrap();
        assert_eq!(began.elapsed(), TURN_TIME);
    }
}
