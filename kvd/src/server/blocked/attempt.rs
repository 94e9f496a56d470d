//! The one attempt that a waiter may have in flight.

use std::sync::Arc;

use kvd_core::command::data::blocking::came_too_late;

use super::waiter::AttemptBasis;
use super::{BlockedClients, Served, Waiter};
use crate::server::proposed::{BatchError, Proposed};

/// Dropping it ends the attempt, and signals the waiter's keys again.
pub(super) struct WaiterAttempt {
    blocked: Arc<BlockedClients>,
    waiter: Arc<Waiter>,
    basis: AttemptBasis,
    /// `None` after a miss.
    served: Option<Served>,
    was_refused: bool,
    /// No other waiter can gain from its outcome.
    is_settled: bool,
}

impl WaiterAttempt {
    /// `None` if the client no longer waits, or has another attempt.
    pub(super) fn begin(
        blocked: &Arc<BlockedClients>,
        waiter: &Arc<Waiter>,
        basis: AttemptBasis,
    ) -> Option<Self> {
        if !waiter.begin_attempt(basis) {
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
            is_settled: false,
        })
    }

    /// Waits for the outcome. Returns whether it may have left something for other waiters.
    pub(super) async fn finish(mut self, proposal: impl Future<Output = Proposed>) -> bool {
        let proposed = tokio::select! {
            biased;
            // The proposer skips a dropped proposal that it has not appended or forwarded yet.
            () = self.waiter.gone() => return true,
            proposed = proposal => proposed,
        };
        self.blocked.note_applied(proposed.index());
        self.was_refused = match self.basis {
            // As in Redis, a slow script does not end a wait. The proposer paces the next attempts.
            AttemptBasis::Barrier => matches!(
                proposed,
                Proposed::Failed(BatchError::Busy(_) | BatchError::Overloaded)
            ),
            AttemptBasis::LocalView | AttemptBasis::Write => proposed.is_refused(),
        };
        let Served::Reply(reply, index) = Served::from(proposed) else {
            return true;
        };
        // Only a view says which error a waiter is to get, if any.
        let was_premature =
            self.basis == AttemptBasis::Write && index.is_some() && reply.is_error();
        if self.was_refused || was_premature || came_too_late(&reply) {
            return true;
        }
        // ONCE takes nothing for a stored reply.
        let command = &self.waiter.command;
        let feeds_waiter = command
            .destination()
            .is_some_and(|key| self.blocked.awaited().signal([(self.waiter.db, key)]));
        self.is_settled = !reply.is_error() && !command.is_once() && !feeds_waiter;
        self.served = Some(Served::Reply(reply, index));
        !self.is_settled
    }
}

impl Drop for WaiterAttempt {
    fn drop(&mut self) {
        self.waiter
            .end_attempt(self.served.take(), self.was_refused);
        // Rounds have skipped this waiter meanwhile, or have kept a share for it.
        if !self.is_settled || self.basis != AttemptBasis::Write {
            self.blocked
                .awaited()
                .signal_queues(self.waiter.queues(), u64::MAX);
        }
    }
}
