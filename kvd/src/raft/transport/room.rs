//! The limit on incoming connections, which grows with the membership.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::env::DescriptorBudget;

/// How often a full port looks for new members.
const RECOUNT_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct ConnectionRoom<F> {
    permits: Arc<Semaphore>,
    size: usize,
    size_max: usize,
    /// Counts the other members.
    others: F,
}

impl<F: Fn() -> usize> ConnectionRoom<F> {
    pub(super) fn new(size_max: usize, others: F) -> Self {
        ConnectionRoom {
            permits: Arc::new(Semaphore::new(0)),
            size: 0,
            size_max,
            others,
        }
    }

    /// Waits for the room of one more connection.
    pub(super) async fn reserve(&mut self) -> OwnedSemaphorePermit {
        loop {
            self.grow();
            let acquired = self.permits.clone().acquire_owned();
            if let Ok(permit) = timeout(RECOUNT_INTERVAL, acquired).await {
                return permit.expect("never closed");
            }
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.permits.available_permits() == 0
    }

    /// Waits until all connections have closed.
    pub(super) async fn emptied(self) {
        let all = u32::try_from(self.size).unwrap_or(u32::MAX);
        drop(self.permits.acquire_many(all).await);
    }

    fn grow(&mut self) {
        let budget = DescriptorBudget::current();
        let others = (self.others)();
        let size = budget.inbound_peers(others).min(self.size_max);
        if size <= self.size {
            return;
        }
        self.permits.add_permits(size - self.size);
        self.size = size;
        let shortfall = budget.peer_shortfall(others);
        if shortfall > 0 {
            tracing::warn!(
                members = others + 1,
                shortfall,
                "the limit on open files may not fit both these members and maxclients; raise it with `ulimit -n`"
            );
        }
    }
}
