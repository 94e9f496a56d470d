//! The leader's lease, under which a client's read skips the barrier's round.
//!
//! A round shows that a majority had voted in no later term when the read began. A lease shows the
//! same from promises that were collected earlier, so the barrier's proof holds for it too:
//!
//! 1. The leader of term T notes the time, and then asks a voter for a promise.
//! 2. The voter promises only if its last vote is of T. For [`PROMISE_TIME`] by its own clock, it
//!    then casts no vote in a later term, not even for itself (`raft::promises`). Before its first
//!    promise it sets a flag in its `NODE` file. A voter that starts with that flag assumes that it
//!    has just promised. No setting or role changes either rule.
//! 3. The leader relies on that answer for [`LEASE_TIME`] from the noted time, by a clock that counts
//!    suspension. The promise began later. So it also ends later, unless the voter's clock runs more
//!    than a quarter faster than the leader's. The clocks need not show the same time.
//! 4. A read takes the commit index first. Then it checks that the leader has not voted in a later
//!    term, and that the leader and the running promises are a majority of the present voters. A later
//!    leader needs the vote of one of them, so there was none when the index was taken.
//!
//! A voter is released early in two cases, and the leader of T reads under no lease after either:
//!
//! - It receives a transfer of T, or a vote request that such a transfer has caused. The leader has
//!   ended the leases of T for good before it sent the transfer, however late that arrives.
//! - It hears from the leader of a later term. By step 4, every lease of T was over by that election.
//!
//! A virtual machine that is frozen together with all its clocks breaks step 3. So can a suspension,
//! which Linux may measure by a clock that counts whole seconds. After the leader resumes, it can serve
//! stale reads for the rest of its lease. Writes never depend on a lease.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use derive_new::new;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kvd_core::lock::Locked as _;
use kvd_core::planted;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::core::{Core, Leadership};
use super::messages::{Request, Response};
use super::shared_dir::SharedDir;
use crate::env::{self, Watched as _};
use crate::raft::NodeId;
use crate::raft::promises::PROMISE_TIME;

/// How long the leader relies on a promise. The margin covers one clock that Linux slews at its
/// fastest, by a tenth, and another at its slowest.
const LEASE_TIME: Duration = Duration::from_millis(240);

const _: () = assert!(LEASE_TIME.as_millis() * 5 <= PROMISE_TIME.as_millis() * 4);

/// Requests overlap, so the lease has no gap while a round trip takes less than the rest of its time.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(50);

/// The delay before a voter tries again to write its `NODE` file, as on a full disk.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// Collects promises on a leader, and makes them on a follower.
#[derive(new)]
pub(super) struct Lease {
    core: Arc<Core>,
    dir: SharedDir,
    /// Whether this node's read level is `lease`.
    is_wanted: watch::Receiver<bool>,
    /// No start of this node can forget a promise: the flag is stored, and no earlier release can open
    /// the directory.
    #[new(default)]
    may_promise: AtomicBool,
    /// A leader has asked for a promise before that.
    #[new(default)]
    asked: Notify,
    /// By voter.
    #[new(default)]
    grants: Mutex<BTreeMap<NodeId, Grant>>,
}

/// The latest promise of a voter, as the leader counts it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Grant {
    term: u64,
    /// By [`crate::env::Clock::since_boot`].
    until: Duration,
}

impl Lease {
    /// Whether no leader of a term above `term` has been elected yet. False if this node cannot tell.
    pub(super) fn holds(&self, term: u64) -> bool {
        let standing = self.core.log.standing();
        if !standing.stands_by(term) || standing.promises().have_leases_ended(term) {
            return false;
        }
        let grants = self.grants.locked();
        let now = self.core.env.clock.since_boot();
        let runs = |grant: &Grant| grant.term == term && now < grant.until;
        if planted!("any_promise") {
            return grants.values().any(runs);
        }
        self.core
            .is_majority(|id| id == self.core.id || grants.get(&id).is_some_and(runs))
    }

    /// Whether this node leads, and its clients' reads need no round at the moment.
    pub(super) fn is_in_use(&self) -> bool {
        match self.core.leadership() {
            Leadership::Mine { term } => self.is_wanted.current() && self.holds(term),
            _ => false,
        }
    }

    /// Answers the leader of `term`, which asks for a promise.
    pub(super) fn promise(&self, term: u64) -> Response {
        if !self.may_promise.load(Ordering::Acquire) {
            self.asked.notify_one();
            return Response::Refused;
        }
        // A leader whose Raft has fallen silent must not put off the election of its successor.
        let patience = self.core.settings.election_timeout;
        let heard_at = self.core.slot.heard(term);
        let is_alive = heard_at.is_some_and(|at| at.elapsed() <= patience);
        let time = if planted!("timed_promise") {
            self.core.leader_lease()
        } else if planted!("unwanted_promise") && !self.is_wanted.current() {
            Duration::ZERO
        } else {
            PROMISE_TIME
        };
        let promises = self.core.log.standing().promises();
        if is_alive && promises.make(term, time) {
            Response::Promised
        } else {
            Response::Refused
        }
    }

    /// Call it once the cluster's feature level rules out members and rollbacks that know no promises.
    pub(super) async fn run(self: Arc<Self>) {
        tokio::join!(self.allow_promises(), self.keep());
    }

    /// Stores the flag when a leader first asks, so that a cluster without leases delays no vote.
    async fn allow_promises(&self) {
        while !self.dir.identity().makes_promises {
            self.asked.notified().await;
            let dir = self.dir.clone();
            let store = move || dir.lock().update(|identity| identity.makes_promises = true);
            if let Some(Err(error)) = env::blocking(&*self.core.env.workers, store).await {
                tracing::warn!(%error, "this node cannot make promises for the leader's lease");
                sleep(RETRY_AFTER).await;
            }
        }
        self.may_promise.store(true, Ordering::Release);
    }

    /// Keeps a lease while this node leads and wants one.
    async fn keep(&self) {
        let mut leadership = self.core.leadership_changes();
        let mut is_wanted = self.is_wanted.clone();
        loop {
            let wants_lease = *is_wanted.borrow_and_update();
            let term = match *leadership.borrow_and_update() {
                Leadership::Mine { term } if wants_lease => Some(term),
                _ => None,
            };
            tokio::select! {
                biased;
                Ok(()) = leadership.changed() => {}
                Ok(()) = is_wanted.changed() => {}
                () = async { self.renew(term.expect("checked")).await }, if term.is_some() => {}
                else => return,
            }
        }
    }

    /// Asks the voters for promises until it is dropped.
    async fn renew(&self, term: u64) {
        let mut ticks = interval(RENEWAL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut requests = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some(_) = requests.next() => {}
                _ = ticks.tick() => {
                    let mut voters = self.core.voters();
                    voters.remove(&self.core.id);
                    self.grants.locked().retain(|voter, _| voters.contains(voter));
                    requests.extend(voters.into_iter().map(|voter| self.ask(voter, term)));
                }
            }
        }
    }

    /// One request and its own answer. `None` unless the voter promises in time.
    async fn ask(&self, voter: NodeId, term: u64) -> Option<()> {
        let member = self.core.member(voter)?;
        let request = if planted!("unbound_answer") {
            Request::Stand { term }
        } else {
            Request::Promise { term }
        };
        let mut asked_at = self.core.env.clock.since_boot();
        let deadline = Instant::now() + LEASE_TIME;
        match self.core.ask(voter, &member, &request, deadline).await {
            Ok(Response::Promised) => {}
            Ok(Response::Stands) if planted!("unbound_answer") => {}
            _ => return None,
        }
        if planted!("lease_from_reply") {
            asked_at = self.core.env.clock.since_boot();
        }
        self.record(voter, term, asked_at);
        Some(())
    }

    pub(super) fn record(&self, voter: NodeId, term: u64, asked_at: Duration) {
        let time = if planted!("no_margin") {
            PROMISE_TIME
        } else {
            LEASE_TIME
        };
        let until = asked_at + time;
        let grant = Grant { term, until };
        let mut grants = self.grants.locked();
        let latest = grants.entry(voter).or_insert(grant);
        *latest = grant.max(*latest);
    }
}
