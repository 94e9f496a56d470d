//! Where a connection's batch stands among the node's waiters.

use std::sync::Mutex;

use crate::server::blocked::{BlockedClients, Yields};

/// The ticket of the running batch, and the waiters for which it has ended.
#[derive(Default)]
pub(crate) struct Arrival {
    ticket: u64,
    pub(crate) yields: Mutex<Yields>,
}

impl Arrival {
    /// Puts the batch behind all waiters so far. It has begun, or has waited for an unlimited time.
    pub(crate) fn renew(&mut self, blocked: &BlockedClients) {
        *self = Arrival {
            ticket: blocked.next_ticket(),
            yields: Mutex::default(),
        };
    }

    pub(crate) fn ticket(&self) -> u64 {
        self.ticket
    }
}
