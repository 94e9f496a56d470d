//! This node's blocked clients, in order of arrival.
//!
//! Waiters are not replicated: the log holds only attempts, which never wait. A connection takes a
//! [`Ticket`], reads its keys, and waits if they have nothing. Applied changes signal the keys, and
//! the `dispatcher` serves the oldest waiters.

mod dispatcher;
mod waiter;

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

pub(super) use self::waiter::{Served, Waiter, propose};
use crate::command::Failure;
use crate::command::blocking::Step;
use crate::env;
use crate::keyspace::Db;
use crate::push::AwaitedKeys;
use crate::server::connection::internal;
use crate::server::{Service, Shared};

/// The longest that a command yields to waiters. It matters during a failover or CLIENT PAUSE.
const YIELD_TIME_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct BlockedClients {
    last_ticket: u64,
    places: BTreeMap<u64, Place>,
    /// Commands that continue when the next round drops these.
    yielding: Vec<oneshot::Sender<()>>,
    has_dispatcher: bool,
}

enum Place {
    /// The connection is still reading its keys.
    Arriving {
        missed_signal: bool,
    },
    Blocked(Arc<Waiter>),
}

/// A client's place in the queues of its keys. Dropping it withdraws the client.
pub(super) struct Ticket<S: Service> {
    shared: Arc<Shared<S>>,
    number: u64,
    db: Db,
    keys: Vec<Bytes>,
}

impl<S: Service> Ticket<S> {
    pub(super) fn take(shared: &Arc<Shared<S>>, db: Db, keys: &[Bytes]) -> Self {
        let mut blocked = shared.blocked();
        blocked.last_ticket += 1;
        let number = blocked.last_ticket;
        blocked.places.insert(
            number,
            Place::Arriving {
                missed_signal: false,
            },
        );
        let had_dispatcher = std::mem::replace(&mut blocked.has_dispatcher, true);
        drop(blocked);
        if !had_dispatcher {
            env::spawn(dispatcher::run(shared.clone()));
        }
        shared.awaited().register(number, db, keys);
        Ticket {
            shared: shared.clone(),
            number,
            db,
            keys: keys.to_vec(),
        }
    }

    /// Lets clients that are already blocked on the same keys go first.
    pub(super) async fn yield_to_older(&self) {
        let oldest = self.shared.awaited().oldest(self.db, &self.keys);
        if oldest.iter().any(|ticket| {
            matches!(
                self.shared.blocked().places.get(ticket),
                Some(Place::Blocked(_))
            )
        }) {
            self.signal();
            self.shared.yield_to_waiters().await;
        }
    }

    /// Hands the client to the dispatcher.
    pub(super) fn block(&self, waiter: Arc<Waiter>) {
        let before = self
            .shared
            .blocked()
            .places
            .insert(self.number, Place::Blocked(waiter));
        if let Some(Place::Arriving {
            missed_signal: true,
        }) = before
        {
            self.signal();
        }
    }

    fn signal(&self) {
        self.shared
            .awaited()
            .signal(self.keys.iter().map(|key| (self.db, key)));
    }
}

impl<S: Service> Drop for Ticket<S> {
    fn drop(&mut self) {
        if let Some(Place::Blocked(waiter)) = self.shared.blocked().places.remove(&self.number) {
            waiter.leave();
        }
        self.shared
            .awaited()
            .unregister(self.number, self.db, &self.keys);
    }
}

impl<S: Service> Shared<S> {
    pub(super) fn awaited(&self) -> &AwaitedKeys {
        self.service.audience().awaited()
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
            Failure::Engine(error) => {
                self.service.engine_failed(&error);
                internal()
            }
        })
    }

    fn blocked(&self) -> MutexGuard<'_, BlockedClients> {
        self.blocked.lock().expect("no panic while held")
    }
}
