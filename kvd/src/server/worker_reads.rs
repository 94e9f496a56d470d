//! Limits the reads that run on workers. A view keeps memtables and engine pages alive, so a read
//! holds none while it waits for its turn.

use std::pin::pin;
use std::sync::Arc;

use futures_util::FutureExt as _;
use kvd_core::resp::Reply;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::node::{ReadLevel, Reading};
use crate::server::{Host, Shared};

/// Half of the runtime's blocking threads, so that no job waits for a thread.
const RUNNING_MAX: usize = 256;

pub(super) struct WorkerReads(Arc<Semaphore>);

impl Default for WorkerReads {
    fn default() -> Self {
        WorkerReads(Arc::new(Semaphore::new(RUNNING_MAX)))
    }
}

impl WorkerReads {
    pub(super) async fn permit(&self) -> OwnedSemaphorePermit {
        let permit = self.0.clone().acquire_owned().await;
        permit.expect("the semaphore is never closed")
    }
}

impl<S: Host> Shared<S> {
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
