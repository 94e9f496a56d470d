//! Keeps the writes of clients that have left ahead of this node's later writes to the same keys.
//!
//! A client that times out reconnects and writes again, so its old write must not come last. Many
//! things reorder batches: classes, fetches, deferral, forwarding, pauses and held slots. None of them
//! knows this rule. Instead, a write is not proposed until each earlier write of a closed connection
//! to one of its keys has its outcome.
//!
//! The kernel is asked for closes before a batch gets its place. One such *look* serves all batches that
//! were read before it began, since a client closes its old connection before it sends on the new one.
//!
//! A batch gets a *place* when it begins, and the input behind it gets one when the client closes. A
//! write waits only for lower places, so the lowest never waits. The closed connections also form a
//! queue of admission control, which drops their writes if they are more work than the node can soon do.
//! The time of their commits is no work, because the writes would share one but for this rule.

mod chain;
mod hangups;
mod key_set;
mod older_levels;
mod order;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use derive_new::new;
use kvd_core::lock::Locked as _;
use kvd_core::planted;
use kvd_core::resp::Reply;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, sleep_until};

use self::chain::Chain;
use self::hangups::Hangups;
pub(super) use self::key_set::KeySet;
use self::key_set::KeyUnion;
use self::order::Departure;
pub(super) use self::order::PendingWrites;
use super::blocked::{BlockedClients, Yields};
use super::clients::{ClientEntry, Clients};
use super::host::Host;
use super::proposed::{BatchError, Proposed};
use super::request::Request;
use super::settings::LiveSettings;
use super::writes::Division;
use crate::admission::limits::REVIEW_INTERVAL;
use crate::admission::{Admission, QueueStatus, Ticket, WaitQueue, WorkClass};
use crate::env::{self, Stream};
use crate::outcome;
use crate::raft::apply::scripts::rehearsal::has_scripts;
use crate::raft::entry::Group;
use crate::scripting::Scripts;

/// Dropped writes are logged together, at most this often.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// Under overload this queue is empty until the next clients time out.
const CALM_TIME: Duration = Duration::from_secs(3);

/// A commit may take this many times its least time. A follower's needs a further round trip and sync.
const COMMIT_TIME_FACTOR: u32 = 2;

#[derive(new)]
pub(crate) struct DepartedClients {
    host: Arc<dyn Host>,
    settings: Arc<LiveSettings>,
    clients: Arc<Clients>,
    admission: Arc<Admission>,
    scripts: Arc<Scripts>,
    blocked: Arc<BlockedClients>,
    /// For the waiters, all chains together are one batch.
    #[new(default)]
    yields: Mutex<Yields>,
    #[new(value = "Mutex::new(Departures::new())")]
    state: Mutex<Departures>,
    /// The runtime that accepts clients.
    #[new(default)]
    runtime: OnceLock<Handle>,
    /// Checked for every proposal, so it avoids the lock.
    #[new(default)]
    any: AtomicBool,
    /// The looks that have begun. It changes only under the lock, so its holder finds them complete.
    #[new(default)]
    looks: AtomicU64,
    #[new(default)]
    changed: Notify,
    /// The held writes that were cancelled since the start.
    #[new(default)]
    refused: AtomicU64,
}

/// Its lock is taken before that of the clients, and before those of their [`PendingWrites`].
#[derive(new)]
struct Departures {
    #[new(default)]
    hangups: Hangups,
    #[new(default)]
    last_place: u64,
    #[new(default)]
    by_client: BTreeMap<u64, Departure>,
    /// By place.
    #[new(default)]
    held: BTreeMap<u64, HeldWrite>,
    /// The closed connections with writes, wherever those wait.
    #[new(value = "WaitQueue::calm_after(CALM_TIME)")]
    backlog: WaitQueue<Ticket>,
    /// The batches that were dropped since the last warning, and the last one's error.
    #[new(default)]
    dropped: Option<(u64, String)>,
    #[new(default)]
    has_task: bool,
}

/// How many looks for closes had begun at some moment.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct LookCount(u64);

/// The writes that a connection's batch has behind one of its proposals.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Remainder {
    Nothing,
    Writes,
    /// Some may join the proposal once the client has closed.
    WritesOfOpenClient,
}

/// A command batch, with what a chain has to know about it.
pub(super) struct Submission {
    pub(super) group: Group,
    pub(super) division: Division,
    pub(super) remainder: Remainder,
    /// The ticket that orders its connection's batch among the waiters.
    pub(super) arrival: u64,
}

/// A batch that waits for the writes of closed connections.
struct HeldWrite {
    place: u64,
    keys: KeySet,
    batch: Submission,
    ticket: Ticket,
    /// A blocking pop is never chained, nor is a write whose chain has been refused.
    may_be_chained: bool,
    turn: oneshot::Sender<Turn>,
}

/// How a batch's wait has ended.
pub(super) enum Turn {
    Propose(Box<Group>),
    /// It was refused, or proposed together with others.
    Ended(Proposed),
}

impl HeldWrite {
    fn release(self) {
        drop(self.turn.send(Turn::Propose(Box::new(self.batch.group))));
    }

    fn fail(self, error: BatchError) {
        drop(self.turn.send(Turn::Ended(Proposed::Failed(error))));
    }
}

impl DepartedClients {
    /// Registers a new client. Returns false if its connection has to look for its close by itself.
    pub(super) fn watch(&self, client: &ClientEntry, stream: &Stream) -> bool {
        self.runtime.get_or_init(Handle::current);
        self.state.locked().hangups.watch(stream, client.id)
    }

    pub(super) fn looks(&self) -> LookCount {
        LookCount(self.looks.load(SeqCst))
    }

    /// Gives a batch its place, behind all clients that had closed when it was read. `read_at` must have
    /// been taken after that.
    pub(super) fn begin_batch<'r>(
        self: &Arc<Self>,
        client: &ClientEntry,
        requests: impl Iterator<Item = &'r Request>,
        read_at: LookCount,
    ) {
        let mut keys = std::mem::take(&mut client.writes.locked().batch);
        for request in requests.filter(|request| request.spec.is_write()) {
            keys.add(request.spec, &request.args.slices());
        }
        let began = Instant::now();
        let mut state = self.state.locked();
        if self.looks() == read_at {
            self.notice_hangups(&mut state);
        }
        state.last_place += 1;
        let mut writes = client.writes.locked();
        writes.place = writes.close_place.unwrap_or(state.last_place);
        writes.began = began;
        writes.batch = keys;
    }

    /// Changes what a connection has yet to write.
    #[inline]
    pub(super) fn update(&self, client: &ClientEntry, change: impl FnOnce(&mut PendingWrites)) {
        let mut writes = client.writes.locked();
        change(&mut writes);
        if writes.close_place.is_some() {
            self.changed.notify_one();
        }
    }

    /// Records a close that the connection has found itself.
    pub(super) fn record_close(self: &Arc<Self>, client: &Arc<ClientEntry>) {
        let mut state = self.state.locked();
        self.notice_hangups(&mut state);
        self.depart(&mut state, client.clone());
    }

    /// Records the closes that the kernel has seen, before a pause begins or ends.
    pub(super) fn notice_closes(self: &Arc<Self>) {
        self.notice_hangups(&mut self.state.locked());
    }

    /// Records for the log that a closed connection's writes have got `error`.
    pub(super) fn record_drop(&self, error: &Reply) {
        let mut state = self.state.locked();
        let (batches, last) = state.dropped.get_or_insert_default();
        *batches += 1;
        if let Reply::Error(text) = error {
            *last = text.to_string();
        }
    }

    /// Records the end of a connection, which must have left the registry of clients.
    pub(super) fn forget(&self, client: &ClientEntry) {
        let mut state = self.state.locked();
        let Some(departure) = state.by_client.remove(&client.id) else {
            return;
        };
        if departure.is_counted && !client.cancellation.is_cancelled() {
            state
                .backlog
                .remove_served(|ticket| ticket.cancellation.as_ref() == Some(&client.cancellation));
        }
        self.any.store(!state.by_client.is_empty(), SeqCst);
        if !state.held.is_empty() {
            self.changed.notify_one();
        }
    }

    /// Whether a closed connection has not ended yet.
    pub(super) fn any(&self) -> bool {
        self.any.load(SeqCst) && !planted!("passed_write")
    }

    /// Waits until `batch` may be proposed, or has been proposed in a chain.
    pub(super) async fn wait_for_turn(&self, client: &ClientEntry, batch: Submission) -> Turn {
        let group = &batch.group;
        // A script that a pause lets through writes no key, and must not wait for paused writes.
        if self.clients.pause.holds(true) && has_scripts([group]) {
            return Turn::Propose(Box::new(batch.group));
        }
        let (place, keys) = {
            let writes = client.writes.locked();
            (writes.place, writes.batch.clone())
        };
        let mut wanted = KeyUnion::default();
        wanted.add(&keys);
        let may_be_chained = !group.is_attempt;
        let ticket = group
            .ticket
            .clone()
            .unwrap_or_else(|| client.ticket(WorkClass::Short, 0));
        let (turn, wait) = oneshot::channel();
        {
            let mut state = self.state.locked();
            let mut others = state.by_client.values();
            let is_first = !others.any(|other| other.precedes(place, &wanted));
            let begins_chain = may_be_chained && ticket.is_closed() && !state.held.is_empty();
            if is_first && !begins_chain {
                return Turn::Propose(Box::new(batch.group));
            }
            let write = HeldWrite {
                place,
                keys,
                batch,
                ticket,
                may_be_chained,
                turn,
            };
            state.held.insert(place, write);
            if is_first {
                self.changed.notify_one();
            }
        }
        wait.await
            .unwrap_or_else(|_| Turn::Ended(Proposed::Failed(outcome::leadership_changed().into())))
    }

    /// Waits until writes are held, and this closed connection's batch is the first that they may wait
    /// for. It must then not wait for memory, which those writes may hold.
    pub(super) async fn until_first(&self, client: &ClientEntry) {
        loop {
            sleep(REVIEW_INTERVAL).await;
            let state = self.state.locked();
            if state.held.is_empty() || !state.by_client.contains_key(&client.id) {
                continue;
            }
            let place = client.writes.locked().place;
            let mut all = KeyUnion::default();
            all.add(&KeySet::ALL);
            if !state
                .by_client
                .values()
                .any(|other| other.precedes(place, &all))
            {
                return;
            }
        }
    }

    fn notice_hangups(self: &Arc<Self>, state: &mut Departures) {
        self.looks.fetch_add(1, SeqCst);
        for id in state.hangups.take() {
            let client = self.clients.all().get(&id).cloned();
            if let Some(client) = client {
                self.depart(state, client);
            }
        }
    }

    fn depart(self: &Arc<Self>, state: &mut Departures, client: Arc<ClientEntry>) {
        if state.by_client.contains_key(&client.id) {
            return;
        }
        state.last_place += 1;
        client.writes.locked().close_place = Some(state.last_place);
        if let Some(pause) = self.clients.pause.running()
            && !planted!("paused_write")
        {
            client.closed_in.get_or_init(|| pause);
        }
        client.cancellation.close();
        client.waker.wake();
        // However little work they are, they must leave room for the client that ends a pause.
        let room = self.settings.get().maxclients;
        if state.by_client.len() >= room - room / 8 {
            client.cancellation.cancel();
        }
        let departure = Departure {
            client,
            place: state.last_place,
            is_counted: false,
            first_blocked_at: None,
            is_reading: false,
        };
        state.by_client.insert(departure.client.id, departure);
        self.any.store(true, SeqCst);
        if !std::mem::replace(&mut state.has_task, true) {
            // The caller may be on Raft's thread, which a sync can block.
            env::spawn_on(
                self.runtime.get_or_init(Handle::current),
                self.clone().run(),
            );
        }
    }

    /// Releases held writes for as long as there are closed connections.
    async fn run(self: Arc<Self>) {
        let mut led_at = Instant::now();
        let mut review_at = led_at + REVIEW_INTERVAL;
        let mut log_at = led_at + LOG_INTERVAL;
        loop {
            tokio::select! {
                biased;
                () = sleep_until(review_at) => {
                    let now = Instant::now();
                    review_at = now + REVIEW_INTERVAL;
                    if self.host.status().leader.is_some() {
                        led_at = now;
                    }
                    self.review(now - led_at);
                    if now >= log_at {
                        log_at = now + LOG_INTERVAL;
                        if self.log_and_retire() {
                            return;
                        }
                    }
                }
                // Many connections end together, and one pass is enough for them.
                () = self.changed.notified() => tokio::task::yield_now().await,
            }
            self.release_writes();
        }
    }

    fn release_writes(self: &Arc<Self>) {
        let mut chain = Chain::new(&*self.host);
        let commit_time = self.host.commit_time();
        let state = &mut *self.state.locked();
        for (_, write) in state.held.extract_if(.., |_, write| {
            write.ticket.is_cancelled() || write.turn.is_closed()
        }) {
            self.refused
                .fetch_add(u64::from(!write.batch.group.is_attempt), SeqCst);
            write.fail(BatchError::Overloaded);
        }
        for (_, write) in state.held.extract_if(.., |_, write| {
            write.batch.remainder == Remainder::WritesOfOpenClient
                && write.may_be_chained
                && write.ticket.is_closed()
        }) {
            write.fail(BatchError::Recalled);
        }
        if state.held.is_empty() {
            return;
        }
        let has_advanced =
            order::release(state.by_client.values_mut(), &mut state.held, &mut chain);
        // A full chain is as much as one commit can do, so its time is work.
        if has_advanced && !chain.is_full() {
            state.backlog.excuse_wait(COMMIT_TIME_FACTOR * commit_time);
        }
        if !chain.is_empty() {
            env::spawn(self.clone().propose(chain));
        }
    }

    async fn propose(self: Arc<Self>, chain: Chain) {
        let unexecuted = chain.propose(&self.blocked, &self.yields).await;
        self.state
            .locked()
            .held
            .extend(unexecuted.into_iter().map(|write| (write.place, write)));
        self.changed.notify_one();
    }

    /// Applies the rules of admission control, and the deadlines of the proposer's queue.
    fn review(self: &Arc<Self>, without_leader: Duration) {
        let settings = self.settings.get();
        let has_hang = self.host.hang().is_some();
        let busy = self.scripts.running.busy(true);
        let error_of = |write: &HeldWrite| {
            let waited = write.ticket.arrived.elapsed();
            let is_open = !write.ticket.is_closed();
            let is_stuck = is_open && has_hang && waited >= settings.hold + settings.write_timeout;
            if is_stuck || waited.min(without_leader) > settings.hold {
                return Some(outcome::cluster_down());
            }
            busy.clone().filter(|_| is_open)
        };
        let state = &mut *self.state.locked();
        self.notice_hangups(state);
        for departure in state.by_client.values_mut() {
            let writes = departure.client.writes.locked();
            if !departure.is_counted && !writes.batch.is_empty() {
                departure.is_counted = true;
                state.backlog.adopt(Ticket {
                    arrived: writes.began,
                    ..departure.client.ticket(WorkClass::Short, 0)
                });
            }
        }
        if !without_leader.is_zero() || self.clients.pause.holds(true) {
            state.backlog.excuse_delay();
        }
        let stall = self.admission.take_held_writes_stall();
        state.backlog.note_stall(stall);
        state.backlog.review();
        for (place, write) in std::mem::take(&mut state.held) {
            match error_of(&write) {
                Some(error) => write.fail(error.into()),
                None => drop(state.held.insert(place, write)),
            }
        }
        let delay = state
            .held
            .values()
            .map(|write| write.ticket.arrived.elapsed())
            .max();
        self.admission.report_held_writes(QueueStatus {
            waiting: state.held.len() as u64,
            delay_ms: delay.unwrap_or_default().as_millis() as u64,
            refused: self.refused.load(SeqCst),
            congested: !state.held.is_empty() && state.backlog.status().congested,
        });
    }

    /// Returns whether the task ends. The next close then starts another.
    fn log_and_retire(&self) -> bool {
        let mut state = self.state.locked();
        if let Some((batches, error)) = state.dropped.take() {
            tracing::warn!(batches, %error, "dropped the writes of closed connections");
        }
        state.has_task = !state.by_client.is_empty() || !state.held.is_empty();
        !state.has_task
    }
}
