//! The one attempt that a waiter may have in flight.

use std::sync::Arc;

use kvd_core::command::data::blocking::came_too_late;
use tokio::time::timeout;

use super::dispatcher::RoundEnd;
use super::waiter::AttemptBasis;
use super::{BlockedClients, RETRY_AFTER, Served, Waiter};
use crate::server::proposed::{BatchError, Proposed};

/// Dropping it ends the attempt, and signals the waiter's keys again.
pub(super) struct WaiterAttempt {
    blocked: Arc<BlockedClients>,
    waiter: Arc<Waiter>,
    basis: AttemptBasis,
    /// `None` after a miss.
    served: Option<Served>,
    was_refused: bool,
}

impl WaiterAttempt {
    /// `None` if the client no longer waits, or has another attempt.
    pub(super) fn begin(
        blocked: &Arc<BlockedClients>,
        waiter: &Arc<Waiter>,
        basis: AttemptBasis,
    ) -> Option<Self> {
        if !waiter.begin_attempt() {
            // No change of the key will signal a share that stays unused.
            if !waiter.has_share() {
                blocked.awaited().signal_queues(waiter.queues(), u64::MAX);
            }
            return None;
        }
        Some(WaiterAttempt {
            blocked: blocked.clone(),
            waiter: waiter.clone(),
            basis,
            served: None,
            was_refused: false,
        })
    }

    /// Waits for the outcome.
    pub(super) async fn finish(mut self, proposal: impl Future<Output = Proposed>) -> RoundEnd {
        let proposed = proposal.await;
        self.blocked.note_applied(proposed.index());
        self.was_refused = match &proposed {
            _ if self.basis == AttemptBasis::LocalView => proposed.is_refused(),
            // As in Redis, a slow script does not end a wait.
            Proposed::Failed(BatchError::Busy(_)) => true,
            Proposed::Failed(error) => error.only_delays_attempt(),
            _ => false,
        };
        if self.was_refused {
            let _ = timeout(RETRY_AFTER, self.waiter.withdrawal.cancelled()).await;
            return RoundEnd::Delayed;
        }
        let Served::Reply(reply, logged) = Served::from(proposed) else {
            return RoundEnd::LeftSome;
        };
        if came_too_late(&reply) {
            return RoundEnd::LeftSome;
        }
        // ONCE takes nothing for a stored reply.
        let command = &self.waiter.command;
        let feeds_waiter = command
            .destination()
            .is_some_and(|key| self.blocked.awaited().signal([(self.waiter.db, key)]));
        let has_left_some = reply.is_error() || command.is_once() || feeds_waiter;
        self.served = Some(Served::Reply(reply, logged));
        RoundEnd::left_if(has_left_some)
    }
}

impl Drop for WaiterAttempt {
    fn drop(&mut self) {
        self.waiter
            .end_attempt(self.served.take(), self.was_refused);
        // Rounds have skipped this waiter meanwhile, or have kept a share for it.
        self.blocked
            .awaited()
            .signal_queues(self.waiter.queues(), u64::MAX);
    }
}
