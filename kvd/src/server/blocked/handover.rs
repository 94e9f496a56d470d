//! Hands a job to its worker in the entry of its push.
//!
//! The attempts of this node's oldest waiters are queued right behind a write to their keys. That is a
//! guess: the write may add less, fail or be deferred. An attempt then misses, and the dispatcher
//! serves whatever is left.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use kvd_core::command::data::wait_queue::{ExpectedElements, Queue};
use kvd_core::command::unwrapped;
use kvd_core::keyspace::Db;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::attempt::WaiterAttempt;
use super::waiter::AttemptBasis;
use super::{BlockedClients, YIELD_TIME_MAX};
use crate::env;
use crate::raft::entry::Group;
use crate::server::proposed::Proposed;
use crate::server::request::Request;

/// A command batch that writes keys for which clients of this node wait.
pub(crate) struct Handover {
    blocked: Arc<BlockedClients>,
    /// The elements that each of those keys is expected to get.
    keys: BTreeMap<(Db, Bytes), usize>,
    /// Waiters may have something to get even if all attempts succeed.
    may_leave_some: bool,
    /// Ends with whether an attempt has left something.
    attempts: Option<JoinHandle<bool>>,
}

impl Handover {
    /// `None` if no client waits for a key that these requests write.
    pub(crate) fn of<'r>(
        blocked: &Arc<BlockedClients>,
        requests: impl Iterator<Item = &'r Request>,
    ) -> Option<Self> {
        let awaited = blocked.awaited();
        if !awaited.any() {
            return None;
        }
        let mut keys = BTreeMap::new();
        let mut may_leave_some = false;
        for request in requests.filter(|request| request.spec.is_write()) {
            let args = request.args.slices();
            let (spec, args) = unwrapped(request.spec, &args);
            for key in spec
                .keys_of(args)
                .filter(|key| awaited.is_awaited(request.db, key))
            {
                let expected = ExpectedElements::of(spec, args);
                *keys
                    .entry((request.db, Bytes::copy_from_slice(key)))
                    .or_default() += expected.count;
                may_leave_some |= !expected.is_limit;
            }
        }
        (!keys.is_empty()).then(|| Handover {
            blocked: blocked.clone(),
            keys,
            may_leave_some,
            attempts: None,
        })
    }

    /// Proposes the batch, with attempts behind it.
    pub(crate) async fn propose(&mut self, write: Group) -> Proposed {
        let blocked = self.blocked.clone();
        let mut by_ticket = BTreeMap::new();
        // The attempts would pass a heavy batch.
        if write.is_heavy || blocked.clients.pause.holds(true) || !blocked.may_skip_barrier() {
            self.may_leave_some = true;
        } else {
            for ((db, key), count) in &self.keys {
                for queue in blocked.awaited().queues_of(*db, key) {
                    let has_all = queue.interest.takes()
                        && begin_attempts(&blocked, &queue, *count, &mut by_ticket);
                    self.may_leave_some |= !has_all;
                }
            }
        }
        if by_ticket.is_empty() {
            return blocked.host.propose(write).await;
        }
        let (attempts, mut groups): (Vec<WaiterAttempt>, Vec<Group>) =
            by_ticket.into_values().unzip();
        groups.insert(0, write);
        let mut outcomes = blocked.host.propose_together(groups).await.into_iter();
        let written = outcomes.next().expect("each batch has an outcome");
        let finished = join_all(
            attempts
                .into_iter()
                .zip(outcomes)
                .map(|(attempt, outcome)| attempt.finish(outcome)),
        );
        // The waiters must get their replies even if the writer's connection ends.
        self.attempts = Some(env::spawn(async { finished.await.contains(&true) }));
        written.await
    }

    /// As in Redis, the clients that a write unblocks come before the writer's next command. `index`
    /// is the write's entry.
    pub(crate) async fn yield_to_waiters(self, index: u64) {
        let served = async {
            let has_left_some = match self.attempts {
                Some(attempts) => attempts.await.unwrap_or(true),
                None => true,
            };
            if has_left_some || self.may_leave_some && has_waiters(&self.blocked, self.keys.keys())
            {
                // A follower may not have applied the write, so this cannot rely on apply's signals.
                self.blocked.note_applied(Some(index));
                self.blocked.awaited().signal(self.keys.into_keys());
                self.blocked.yield_to_waiters().await;
            }
        };
        // Only fairness depends on this wait.
        let _ = timeout(YIELD_TIME_MAX, served).await;
    }
}

/// Whether a client still waits for any of these keys.
fn has_waiters<'k>(blocked: &BlockedClients, keys: impl Iterator<Item = &'k (Db, Bytes)>) -> bool {
    keys.flat_map(|(db, key)| blocked.awaited().queues_of(*db, key))
        .any(|queue| blocked.next_in(&queue, 0, u64::MAX).is_some())
}

/// Begins attempts for the oldest waiters of a queue. Returns whether it has found `count`.
fn begin_attempts(
    blocked: &Arc<BlockedClients>,
    queue: &Queue,
    mut count: usize,
    by_ticket: &mut BTreeMap<u64, (WaiterAttempt, Group)>,
) -> bool {
    let mut after = 0;
    while count > 0
        && let Some((queued, waiter)) = blocked.next_in(queue, after, u64::MAX)
    {
        after = queued.ticket;
        // The dispatcher must decide for this waiter, and no younger one may pass it.
        let Some(grant) = (waiter.recheck)().ok().filter(|_| !waiter.needs_barrier()) else {
            break;
        };
        if let Some(attempt) = WaiterAttempt::begin(blocked, &waiter, AttemptBasis::Write) {
            let args = waiter.command.attempt_after_write(queued.position);
            by_ticket.insert(
                queued.ticket,
                (attempt, waiter.unconfirmed_batch(&args, grant)),
            );
            count -= 1;
        }
    }
    count == 0
}
