//! This node's blocked clients, in order of arrival.
//!
//! Waiters are not replicated: the log holds only attempts, which never wait. A connection takes a
//! [`Ticket`], reads its keys, and waits if they have nothing. Applied changes signal the keys, and
//! the `dispatcher` serves the oldest waiters.

mod dispatcher;
mod plan;
mod timers;
mod waiter;

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use kvd_core::command::Failure;
use kvd_core::command::data::blocking::Step;
use kvd_core::keyspace::Db;
use tokio::sync::oneshot;

pub(super) use self::waiter::{Recheck, Served, Waiter};
use super::Shared;
use crate::env;
use crate::push::AwaitedKeys;

/// The longest that a command yields to waiters. It matters during a failover or CLIENT PAUSE.
const YIELD_TIME_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct BlockedClients {
    last_ticket: u64,
    /// By ticket. `None` while the connection is still reading its keys.
    places: BTreeMap<u64, Option<Place>>,
    /// The number of the dispatcher's latest round.
    round: u64,
    /// Commands that continue when the next round drops these.
    yielding: Vec<oneshot::Sender<()>>,
    has_dispatcher: bool,
}

struct Place {
    waiter: Arc<Waiter>,
    /// The view of this round may be older than the one in which the client found nothing.
    blocked_in_round: u64,
}

/// A client's place in the queues of its keys. Dropping it withdraws the client.
pub(super) struct Ticket {
    shared: Arc<Shared>,
    number: u64,
    keys: Vec<(Db, Bytes)>,
    registered_at: u64,
}

impl Ticket {
    pub(super) fn take(shared: &Arc<Shared>, keys: Vec<(Db, Bytes)>) -> Self {
        let mut blocked = shared.blocked();
        blocked.last_ticket += 1;
        let number = blocked.last_ticket;
        blocked.places.insert(number, None);
        let had_dispatcher = std::mem::replace(&mut blocked.has_dispatcher, true);
        drop(blocked);
        if !had_dispatcher {
            env::spawn(dispatcher::run(shared.clone()));
        }
        Ticket {
            shared: shared.clone(),
            number,
            registered_at: shared.awaited().register(&keys),
            keys,
        }
    }

    /// Lets clients that are already in the same queues go first.
    pub(super) async fn yield_to_older(&self, waiter: &Waiter) {
        let awaited = self.shared.awaited();
        if awaited.signal_queues(waiter.queues(), self.number) {
            self.shared.yield_to_waiters().await;
        }
    }

    /// Hands the client to the dispatcher.
    pub(super) fn block(&self, waiter: &Arc<Waiter>) {
        let mut blocked = self.shared.blocked();
        let place = Place {
            waiter: waiter.clone(),
            blocked_in_round: blocked.round,
        };
        blocked.places.insert(self.number, Some(place));
        drop(blocked);
        let awaited = self.shared.awaited();
        awaited.enqueue(self.number, waiter.queues(), self.registered_at);
        if waiter.command.waits_for_time() {
            // Only a round sets timers.
            awaited.signal_queues(waiter.queues(), u64::MAX);
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let place = self.shared.blocked().places.remove(&self.number);
        if let Some(Place { waiter, .. }) = place.flatten() {
            waiter.leave();
            self.shared.awaited().dequeue(self.number, waiter.queues());
        }
        self.shared.awaited().unregister(&self.keys);
    }
}

impl Shared {
    pub(super) fn awaited(&self) -> &AwaitedKeys {
        self.host.audience().awaited()
    }

    /// Waits until the waiters of the keys signalled so far have been served.
    pub(super) async fn yield_to_waiters(&self) {
        let (done, round) = oneshot::channel();
        {
            let mut blocked = self.blocked();
            if !blocked.has_dispatcher {
                return;
            }
            blocked.yielding.push(done);
        }
        self.awaited().wake.notify_one();
        // Only fairness depends on this wait.
        let _ = tokio::time::timeout(YIELD_TIME_MAX, round).await;
    }

    /// Turns a failure into the step that reports it.
    pub(super) fn failed_step(&self, failure: Failure) -> Step {
        Step::Reply(match failure {
            Failure::Answer(reply) => reply,
            Failure::Engine(error) => self.read_failed(&error),
        })
    }

    fn blocked(&self) -> MutexGuard<'_, BlockedClients> {
        self.blocked.lock().expect("no panic while held")
    }
}
