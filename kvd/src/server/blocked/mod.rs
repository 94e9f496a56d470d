//! This node's blocked clients, in order of arrival.
//!
//! Waiters are not replicated: the log holds only attempts, which never wait. A connection takes a
//! [`Ticket`], reads its keys, and waits if they have nothing. Applied changes signal the keys, and
//! the `dispatcher` serves the oldest waiters. The batches of pushers get numbers from the same
//! sequence, which show the waiters that were there before them.
//!
//! An attempt in the log takes its element even if its client has gone. It is therefore proposed only
//! for a committed element, just after a majority has answered, and can be withdrawn until its append.

mod attempt;
mod dispatcher;
mod plan;
mod pusher;
mod timers;
mod waiter;
mod woken;
mod yields;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use derive_new::new;
use futures_util::future::join_all;
use kvd_core::command::Failure;
use kvd_core::command::data::blocking::{Blocking, Step};
use kvd_core::command::data::wait_queue::Queue;
use kvd_core::keyspace::Db;
use kvd_core::level::STEPS_LEVEL;
use kvd_core::lock::Locked as _;
use tokio::sync::oneshot;

use self::dispatcher::{RoundEnd, RunningRound};
pub(super) use self::pusher::Pusher;
pub(super) use self::waiter::{Recheck, Served, Waiter};
pub(super) use self::yields::Yields;
use super::clients::Clients;
use super::host::Host;
use super::settings::LiveSettings;
use crate::access::Access;
use crate::env::{self, Env};
use crate::push::{AwaitedKeys, Queued};
use crate::routing::Routing;

/// The longest that a command yields to waiters. It matters during a failover or CLIENT PAUSE.
const YIELD_TIME_MAX: Duration = Duration::from_secs(1);

/// The pause after a refused attempt, since the next one would be refused too.
pub(super) const RETRY_AFTER: Duration = Duration::from_millis(20);

/// The most rounds that a command yields to, when BLMOVE passes an element from waiter to waiter.
const CHAIN_ROUNDS_MAX: usize = 4;

#[derive(new)]
pub(crate) struct BlockedClients {
    host: Arc<dyn Host>,
    access: Arc<Access>,
    settings: Arc<LiveSettings>,
    routing: Arc<Routing>,
    clients: Arc<Clients>,
    env: Env,
    #[new(default)]
    state: Mutex<Places>,
    #[new(default)]
    last_ticket: AtomicU64,
}

impl BlockedClients {
    pub(super) fn awaited(&self) -> &AwaitedKeys {
        self.host.audience().awaited()
    }

    /// The number for a batch that begins or resumes now.
    pub(super) fn next_ticket(&self) -> u64 {
        self.last_ticket.fetch_add(1, SeqCst) + 1
    }

    /// The lowest ticket of all waiters that `is_wanted`.
    fn oldest_ticket(&self, is_wanted: impl Fn(u64) -> bool) -> Option<u64> {
        let state = self.state.locked();
        let mut tickets = state.places.keys().copied();
        tickets.find(|ticket| is_wanted(*ticket))
    }

    /// Whether a local view may start an attempt. The barrier is also what reports a hung disk and a
    /// fenced shard.
    fn may_skip_barrier(&self) -> bool {
        self.host.feature_level() >= STEPS_LEVEL
            && self.host.hang().is_none()
            && self
                .routing
                .shared()
                .is_none_or(|table| table.fence.is_none())
    }

    /// The leader has applied this entry, so the next local view must have it.
    fn note_applied(&self, index: Option<u64>) {
        let mut state = self.state.locked();
        state.applied_index = state.applied_index.max(index.unwrap_or(0));
    }

    /// The oldest waiter after a ticket that has a share in `round`.
    fn next_in(&self, queue: &Queue, mut after: u64, round: u64) -> Option<(Queued, Arc<Waiter>)> {
        loop {
            let queued = self.awaited().next_in(queue, after)?;
            let state = self.state.locked();
            if let Some(Some(place)) = state.places.get(&queued.ticket)
                && place.blocked_in_round < round
                && place.waiter.has_share()
            {
                return Some((queued, place.waiter.clone()));
            }
            after = queued.ticket;
        }
    }

    /// Waits until the waiters of the keys signalled so far have been served. If it `outwaits_delays`,
    /// only the caller's timeout ends the wait for pops that cannot enter the log.
    async fn yield_to_waiters(&self, outwaits_delays: bool) {
        let mut rounds_left = CHAIN_ROUNDS_MAX;
        while rounds_left > 0 {
            let (sender, rounds) = oneshot::channel();
            {
                let mut state = self.state.locked();
                if !state.has_dispatcher {
                    return;
                }
                state.yielding.push(sender);
            }
            self.awaited().wake.notify_one();
            let ends = join_all(rounds.await.unwrap_or_default()).await;
            match ends.into_iter().max().unwrap_or_default() {
                RoundEnd::Settled => return,
                RoundEnd::Delayed if outwaits_delays => {}
                RoundEnd::Delayed | RoundEnd::LeftSome => rounds_left -= 1,
            }
        }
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
    /// By ticket. `None` while the connection is still reading its keys.
    places: BTreeMap<u64, Option<Place>>,
    /// The number of the dispatcher's latest round.
    round: u64,
    /// See [`BlockedClients::note_applied`].
    applied_index: u64,
    /// Commands that wait for the next round, and for those that are still running then.
    yielding: Vec<oneshot::Sender<Vec<RunningRound>>>,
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
    /// `number` is that of the command's batch.
    pub(super) fn take(
        blocked: &Arc<BlockedClients>,
        number: u64,
        command: &Blocking,
        db: Db,
    ) -> Self {
        let mut keys = command.awaited_keys(db);
        // `WokenKeys` looks only at registered keys.
        keys.extend(command.destination().map(|key| (db, key.clone())));
        let mut state = blocked.state.locked();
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
            // Only fairness depends on this wait.
            let _ =
                tokio::time::timeout(YIELD_TIME_MAX, self.blocked.yield_to_waiters(false)).await;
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
