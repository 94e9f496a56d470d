//! The read barrier, which makes reads linearizable on any node.
//!
//! In a round, the leader confirms its leadership with a majority; a follower requests one. A read
//! joins only a round that has not started, so the round's index covers every write acknowledged
//! before the read began. Rounds overlap only when they are slow, so each serves many readers.
//!
//! This is Raft's ReadIndex (Ongaro's thesis, 6.4). The leader takes its commit index, which must
//! be of its own term, then checks that a majority has not voted in a higher term. A later leader
//! needs one of those votes, so it had acknowledged nothing when the read began. Members answer
//! from their recorded vote state, without the Raft task. A follower's request includes its own
//! term, which with three voters completes the majority. Further voters are asked only if responses
//! are late.
//!
//! With `--read-level lease`, a client's read on the leader skips the round while the [`Lease`] holds.
//!
//! openraft's own ReadIndex is not used: it can credit a late acknowledgement to a later request.
//!
//! Staleness counts from the start of the last applied round, because a follower can receive
//! heartbeats and still lag.

pub(super) mod replicas;
pub(super) mod spool;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use derive_new::new;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kvd_core::lock::Locked as _;
use kvd_core::resp::Reply;
use openraft::type_config::async_runtime::watch::WatchReceiver as _;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::core::{Core, Leadership};
use super::lease::Lease;
use super::messages::{Request, Response};
use super::time::Timekeeper;
use super::types::Reading;
use super::write::ENTRIES_IN_FLIGHT_MAX;
use crate::config::Consistency;
use crate::raft::apply::position::Position;
use crate::raft::{Member, NodeId};
use crate::{env, outcome};

/// The limit on overlapping rounds.
const ROUNDS_IN_FLIGHT_MAX: usize = 4;

/// How long a round waits for the previous one to end.
const ROUND_PATIENCE: Duration = Duration::from_millis(2);

/// After this delay, members beyond the quorum are asked too.
const HEDGE_AFTER: Duration = Duration::from_millis(2);

/// The delay before a refused round is retried.
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// The read index, and the leader's time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ReadPoint {
    pub(super) index: u64,
    pub(super) time_ms: u64,
}

/// The read barrier: the reads waiting for the next round.
#[derive(new)]
pub(super) struct Barrier {
    core: Arc<Core>,
    time: Arc<Timekeeper>,
    lease: Arc<Lease>,
    /// An earlier run may have acknowledged the entries up to this index.
    inherited: u64,
    #[new(default)]
    waiting: Mutex<Vec<Reader>>,
    /// The barrier has shut down.
    #[new(default)]
    over: AtomicBool,
    #[new(default)]
    wake: Notify,
    #[new(value = "Arc::new(Semaphore::new(ROUNDS_IN_FLIGHT_MAX))")]
    rounds: Arc<Semaphore>,
    /// Notified when a round ends.
    #[new(default)]
    ended: Notify,
    /// The member that last confirmed this leader.
    #[new(default)]
    stood: AtomicU64,
    /// The applied state was current at this time.
    #[new(default)]
    fresh_at: Mutex<Option<Instant>>,
    /// Clients' reads at the level `lease` that needed no round.
    #[new(default)]
    pub(super) lease_reads: AtomicU64,
    /// Clients' reads that waited for a round.
    #[new(default)]
    pub(super) round_reads: AtomicU64,
}

/// The origin of a linearizable read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Caller {
    OwnWork,
    Client { accepts_lease: bool },
}

/// A read waiting for a round.
struct Reader {
    since: Instant,
    done: oneshot::Sender<Result<Reading, Reply>>,
}

impl Barrier {
    fn push(&self, readers: impl IntoIterator<Item = Reader>) {
        let mut waiting = self.waiting.locked();
        if self.over.load(Ordering::Relaxed) {
            return;
        }
        let none = waiting.is_empty();
        waiting.extend(readers);
        // A round takes all waiting readers.
        if none && !waiting.is_empty() {
            self.wake.notify_one();
        }
    }

    /// Refuses the readers that have waited for `hold`, by dropping them.
    fn refuse(&self, mut readers: Vec<Reader>, hold: Duration) {
        let now = Instant::now();
        readers.retain(|reader| now < reader.since + hold);
        self.push(readers);
    }
}

/// Closes the barrier on drop, so that no reader waits forever.
struct Served<'b>(&'b Barrier);

impl Drop for Served<'_> {
    fn drop(&mut self) {
        let mut waiting = self.0.waiting.locked();
        self.0.over.store(true, Ordering::Relaxed);
        waiting.clear();
    }
}

impl Barrier {
    /// A consistent view at the freshness of `level` that includes at least entry `after`.
    pub(super) async fn read(&self, level: Consistency, after: u64) -> Result<Reading, Reply> {
        if level == Consistency::Local {
            return self.read_local(after).await;
        }
        let accepts_lease = level == Consistency::Lease;
        self.read_linearizable(Caller::Client { accepts_lease })
            .await
    }

    /// A linearizable view for the node's own work, where READONLY is no remedy.
    pub(super) async fn pass(&self) -> Result<Reading, Reply> {
        self.read_linearizable(Caller::OwnWork).await
    }

    async fn read_linearizable(&self, caller: Caller) -> Result<Reading, Reply> {
        let is_client = caller != Caller::OwnWork;
        let accepts_lease = matches!(
            caller,
            Caller::Client {
                accepts_lease: true
            }
        );
        let no_quorum = if is_client {
            outcome::no_read_quorum
        } else {
            outcome::cluster_down
        };
        // The barrier's task may be blocked too.
        while let Some(hang) = self.core.vitals.hang().filter(|hang| hang.sidelined) {
            if hang.has_blocked_for(self.core.settings.hold) {
                return Err(outcome::disk_hangs());
            }
            sleep(RETRY_AFTER).await;
        }
        if let Some(sole) = self.core.sole_voter()
            && let Some(time_ms) = self.time.leader_time(sole.term).await
        {
            let known_index = if is_client && !sole.has_peers {
                self.last_shared_index(sole.changed_at)
            } else {
                u64::MAX
            };
            if self.core.machine.applied_index() < known_index {
                let index = known_index.min(self.last_flushed_index());
                let deadline = Instant::now() + self.core.settings.hold;
                let applied = Box::pin(self.core.readable(index, deadline)).await;
                applied.ok_or_else(|| self.core.busy_or(no_quorum))?;
            }
            if accepts_lease {
                self.lease_reads.fetch_add(1, Ordering::Relaxed);
            }
            return self.reading(time_ms);
        }
        if accepts_lease && let Some(point) = self.point_under_lease() {
            if self.core.machine.applied_index() < point.index {
                let deadline = Instant::now() + self.core.settings.hold;
                let applied = Box::pin(self.core.readable(point.index, deadline)).await;
                applied.ok_or_else(|| self.core.behind_or(no_quorum))?;
            }
            self.lease_reads.fetch_add(1, Ordering::Relaxed);
            return self.reading(point.time_ms);
        }
        if is_client {
            self.round_reads.fetch_add(1, Ordering::Relaxed);
        }
        let (done, wait) = oneshot::channel();
        let since = Instant::now();
        self.push([Reader { since, done }]);
        // The barrier task enforces the timeout.
        wait.await
            .unwrap_or_else(|_| Err(self.core.behind_or(no_quorum)))
    }

    async fn read_local(&self, after: u64) -> Result<Reading, Reply> {
        if self.core.is_loading() {
            return Err(outcome::loading());
        }
        if self.is_stale() {
            return Err(outcome::stale());
        }
        let deadline = Instant::now() + self.core.settings.hold;
        let progress = self.core.readable(after, deadline).await;
        let progress = progress.ok_or_else(|| self.core.behind_or(outcome::cluster_down))?;
        let now_ms = progress.time_ms + progress.at.elapsed().as_millis() as u64;
        self.reading(now_ms)
    }

    /// Whether a local read could exceed `--max-staleness`.
    fn is_stale(&self) -> bool {
        let Some(limit) = self.core.settings.max_staleness else {
            return false;
        };
        let fresh_at = *self.fresh_at.locked();
        fresh_at.is_none_or(|at| at.elapsed() > limit)
    }

    /// Runs periodic barriers to bound staleness: once a barrier's index is applied, the state is
    /// no older than the start of that barrier.
    pub(super) async fn run_freshness(self: Arc<Self>) {
        let Some(limit) = self.core.settings.max_staleness else {
            return;
        };
        loop {
            let began = Instant::now();
            let fresh = async {
                let point = self.round().await;
                let mut progress = self.core.machine.progress();
                let applied = progress.wait_for(|progress| progress.index >= point.index);
                applied.await.is_ok()
            };
            if let Ok(true) = timeout_at(began + limit, fresh).await {
                *self.fresh_at.locked() = Some(began);
            }
            sleep(limit / 4).await;
        }
    }

    /// Serves the barrier until the node stops.
    pub(super) async fn run(self: Arc<Self>) {
        let _served = Served(&self);
        let hold = self.core.settings.hold;
        loop {
            self.wake.notified().await;
            let first = self
                .waiting
                .locked()
                .iter()
                .map(|reader| reader.since)
                .min();
            let Some(first) = first else { continue };
            let rounds = self.rounds.clone();
            let Ok(permit) = timeout_at(first + hold, rounds.acquire_owned()).await else {
                let readers = std::mem::take(&mut *self.waiting.locked());
                self.refuse(readers, hold);
                continue;
            };
            let permit = permit.expect("never closed");
            let ended = self.ended.notified();
            if self.rounds.available_permits() + 1 < ROUNDS_IN_FLIGHT_MAX {
                // After the timeout the rounds overlap.
                drop(timeout(ROUND_PATIENCE, ended).await);
            }
            let readers = std::mem::take(&mut *self.waiting.locked());
            let this = self.clone();
            env::spawn(async move {
                let point = timeout_at(first + hold, this.round()).await;
                drop(permit);
                this.ended.notify_waiters();
                let applied = match &point {
                    Ok(point) => this.core.readable(point.index, first + hold).await,
                    Err(_) => None,
                };
                match (point, applied) {
                    (Ok(point), Some(_)) => give(readers, &this.reading(point.time_ms)),
                    _ => this.refuse(readers, hold),
                }
            });
        }
    }

    /// Runs one round, retrying until a leader confirms it.
    pub(super) async fn round(&self) -> ReadPoint {
        let mut leadership = self.core.leadership_changes();
        loop {
            match self.core.leadership() {
                Leadership::Mine { .. } => {
                    if let Some(point) = self.confirm(None).await {
                        self.core.log.standing().note_majority();
                        return point;
                    }
                }
                Leadership::Other { id, member, .. } => {
                    let deadline = Instant::now() + self.core.settings.hold;
                    let term = self.core.log.standing().term();
                    let request = Request::Barrier { term };
                    let answer = tokio::select! {
                        biased;
                        answer = self.core.ask(id, &member, &request, deadline) => answer,
                        // A dead leader never responds, so retry with its successor.
                        _ = leadership.changed() => continue,
                    };
                    if let Ok(Response::Barrier { index, time_ms }) = answer {
                        self.core.log.standing().note_majority();
                        return ReadPoint { index, time_ms };
                    }
                }
                Leadership::Nobody => {}
            }
            sleep(RETRY_AFTER).await;
        }
    }

    /// Confirms this node's leadership with a majority. `asker` is the requesting member, with the
    /// highest term that it has voted in.
    pub(super) async fn confirm(&self, asker: Option<(NodeId, u64)>) -> Option<ReadPoint> {
        if let Some(point) = self.point_alone().await {
            return Some(point);
        }
        let Leadership::Mine { term } = self.core.leadership() else {
            return None;
        };
        self.ask_majority(term, asker).await
    }

    /// Whether a round that begins now confirms this node as the leader of `term`. Unlike
    /// [`Self::round`], it never succeeds through another leader, and it uses no lease.
    pub(super) async fn confirms_term(&self, term: u64) -> bool {
        if self.core.alone() == Some(term) {
            return true;
        }
        let is_confirmed = self.ask_majority(term, None).await.is_some();
        if is_confirmed {
            self.core.log.standing().note_majority();
        }
        is_confirmed
    }

    /// The read point, unless a majority has voted in a term above `term`, which this node has led.
    async fn ask_majority(&self, term: u64, asker: Option<(NodeId, u64)>) -> Option<ReadPoint> {
        // A new leader waits here until it has committed an entry of its own term.
        let time_ms = self.time.leader_time(term).await?;
        let standing = self.core.log.standing();
        // Taken before the votes are checked: these reads need not see later commits.
        let index = standing.committed_in(term)?.index;
        if asker.is_some() {
            // The follower cannot read until it learns this commit index.
            standing.want_news();
        }
        if !standing.stands_by(term) {
            return None;
        }
        let point = ReadPoint { index, time_ms };
        let mut stand = BTreeSet::from([self.core.id]);
        if let Some((asker, voted)) = asker
            && voted <= term
        {
            stand.insert(asker);
        }
        // This may lag Raft by one uncommitted change. The majorities of the two memberships
        // intersect.
        let membership = self
            .core
            .raft_state
            .borrow_watched()
            .membership_config
            .clone();
        let membership = membership.membership();
        let is_majority = |stand: &BTreeSet<NodeId>| {
            membership.get_joint_config().iter().all(|voters| {
                let held = voters.intersection(stand).count();
                held > voters.len() / 2
            })
        };
        if is_majority(&stand) {
            return Some(point);
        }
        let deadline = Instant::now() + self.core.peer_timeout();
        let request = &Request::Stand { term };
        let ask = |(voter, member): (NodeId, Member)| async move {
            (
                voter,
                self.core.ask(voter, &member, request, deadline).await,
            )
        };
        let mut voters: Vec<(NodeId, Member)> = membership
            .voter_ids()
            .filter(|voter| !stand.contains(voter))
            .filter_map(|voter| Some((voter, membership.get_node(&voter)?.clone())))
            .collect();
        // The member that confirmed last time is probably up and fast.
        let stood = self.stood.load(Ordering::Relaxed);
        voters.sort_by_key(|(voter, _)| *voter != stood);
        let needed = match &membership.get_joint_config()[..] {
            [all] => all.len() / 2 + 1 - all.intersection(&stand).count(),
            _ => voters.len(),
        };
        let mut others = voters.split_off(needed.min(voters.len()));
        let mut answers: FuturesUnordered<_> = voters.into_iter().map(ask).collect();
        let mut soon = std::pin::pin!(sleep(HEDGE_AFTER));
        loop {
            tokio::select! {
                biased;
                Some((voter, answer)) = answers.next() => match answer {
                    Ok(Response::Stands) => {
                        self.stood.store(voter, Ordering::Relaxed);
                        stand.insert(voter);
                        if is_majority(&stand) {
                            return Some(point);
                        }
                    }
                    _ => answers.extend(others.drain(..).map(ask)),
                },
                () = &mut soon, if !others.is_empty() => {
                    answers.extend(others.drain(..).map(ask));
                }
                else => return None,
            }
        }
    }

    /// The read point that [`Self::confirm`] would give, if the lease makes its round needless.
    fn point_under_lease(&self) -> Option<ReadPoint> {
        let Leadership::Mine { term } = self.core.leadership() else {
            return None;
        };
        let time_ms = self.time.running_time(term)?;
        // Taken before the lease is checked, so a pause between the two does no harm.
        let index = self.core.log.standing().committed_in(term)?.index;
        let point = ReadPoint { index, time_ms };
        self.lease.holds(term).then_some(point)
    }

    /// The read point of a sole voter, which needs no round.
    async fn point_alone(&self) -> Option<ReadPoint> {
        let term = self.core.alone()?;
        let time_ms = self.time.leader_time(term).await?;
        let index = self.last_flushed_index();
        Some(ReadPoint { index, time_ms })
    }

    /// A sole voter has flushed an entry before a client can know of it.
    fn last_flushed_index(&self) -> u64 {
        self.core.log.flushed().saturating_sub(1)
    }

    /// For a sole member: the last entry that an earlier run or a removed member may have shown to a
    /// client. A later one becomes known only by this node's apply, so a read need not wait for it.
    fn last_shared_index(&self, changed_at: u64) -> u64 {
        match changed_at {
            // The first membership, so no member has been removed.
            0 => self.inherited,
            changed_at => self
                .inherited
                .max(changed_at + u64::from(ENTRIES_IN_FLIGHT_MAX)),
        }
    }

    fn reading(&self, now_ms: u64) -> Result<Reading, Reply> {
        let view = self.core.machine.store().read_lazily().map_err(|error| {
            self.core.engine_failed(&error);
            Reply::error("ERR internal error")
        })?;
        let replicated_ms = Position::time_of(view.mark());
        let now_ms = now_ms.max(replicated_ms);
        let mut reading = Reading::new(view, replicated_ms, now_ms);
        reading.reads = self.core.machine.cache().reads();
        reading.fetcher = self.core.machine.fetcher().cloned();
        Ok(reading.at_level(
            self.core.feature_level(),
            self.core.admission.command_limit(),
        ))
    }
}

/// Sends one result to all readers that still wait.
fn give(readers: Vec<Reader>, reading: &Result<Reading, Reply>) {
    for reader in readers {
        drop(reader.done.send(reading.clone()));
    }
}
