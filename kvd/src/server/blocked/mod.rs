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
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use derive_new::new;
use kvd_core::command::Failure;
use kvd_core::command::data::blocking::Step;
use kvd_core::keyspace::Db;
use kvd_core::lock::Locked as _;
use tokio::sync::oneshot;

pub(super) use self::waiter::{Recheck, Served, Waiter};
use super::clients::Clients;
use super::host::Host;
use super::settings::LiveSettings;
use crate::env::{self, Env};
use crate::push::AwaitedKeys;
use crate::routing::Routing;

/// The longest that a command yields to waiters. It matters during a failover or CLIENT PAUSE.
const YIELD_TIME_MAX: Duration = Duration::from_secs(1);

#[derive(new)]
pub(crate) struct BlockedClients {
    host: Arc<dyn Host>,
    settings: Arc<LiveSettings>,
    routing: Arc<Routing>,
    clients: Arc<Clients>,
    env: Env,
    #[new(default)]
    state: Mutex<Places>,
}

impl BlockedClients {
    pub(super) fn awaited(&self) -> &AwaitedKeys {
        self.host.audience().awaited()
    }

    /// Waits until the waiters of the keys signalled so far have been served.
    pub(super) async fn yield_to_waiters(&self) {
        let (done, round) = oneshot::channel();
        {
            let mut state = self.state.locked();
            if !state.has_dispatcher {
                return;
            }
            state.yielding.push(done);
        }
        self.awaited().wake.notify_one();
        // Only fairness depends on this wait.
        let _ = tokio::time::timeout(YIELD_TIME_MAX, round).await;
    }

    /// Turns a failure into the step that reports it.
    pub(super) fn failed_step(&self, failure: Failure) -> Step {
        Step::Reply(match failure {
            Failure::Answer(reply) => reply,
            Failure::Engine(error) => self.host.read_failed(&error),
        })
    }
}

#[derive(Default)]
struct Places {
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
    blocked: Arc<BlockedClients>,
    number: u64,
    keys: Vec<(Db, Bytes)>,
    registered_at: u64,
}

impl Ticket {
    pub(super) fn take(blocked: &Arc<BlockedClients>, keys: Vec<(Db, Bytes)>) -> Self {
        let mut state = blocked.state.locked();
        state.last_ticket += 1;
        let number = state.last_ticket;
        state.places.insert(number, None);
        let had_dispatcher = std::mem::replace(&mut state.has_dispatcher, true);
        drop(state);
        if !had_dispatcher {
            env::spawn(dispatcher::run(blocked.clone()));
        }
        Ticket {
            blocked: blocked.clone(),
            number,
            registered_at: blocked.awaited().register(&keys),
            keys,
        }
    }

    /// Lets clients that are already in the same queues go first.
    pub(super) async fn yield_to_older(&self, waiter: &Waiter) {
        let awaited = self.blocked.awaited();
        if awaited.signal_queues(waiter.queues(), self.number) {
            self.blocked.yield_to_waiters().await;
        }
    }

    /// Hands the client to the dispatcher.
    pub(super) fn block(&self, waiter: &Arc<Waiter>) {
        let mut state = self.blocked.state.locked();
        let place = Place {
            waiter: waiter.clone(),
            blocked_in_round: state.round,
        };
        state.places.insert(self.number, Some(place));
        drop(state);
        let awaited = self.blocked.awaited();
        awaited.enqueue(self.number, waiter.queues(), self.registered_at);
        if waiter.command.waits_for_time() {
            // Only a round sets timers.
            awaited.signal_queues(waiter.queues(), u64::MAX);
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let place = self.blocked.state.locked().places.remove(&self.number);
        if let Some(Place { waiter, .. }) = place.flatten() {
            waiter.leave();
            self.blocked.awaited().dequeue(self.number, waiter.queues());
        }
        self.blocked.awaited().unregister(&self.keys);
    }
}
