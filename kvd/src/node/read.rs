//! The read barrier: what makes a read linearizable on any node.
//!
//! A round asks the leader to confirm its leadership with a majority; the leader does it for
//! itself, a follower by one request. A read joins only a round that has not started yet, so
//! whatever was acknowledged before the read began is covered by the round's index. Rounds follow
//! one another, so that one is for many readers, unless it takes long.
//!
//! The leader of a term takes the last entry that it knows to be committed, which must be one of its
//! own, and then hears from a majority of the voters that they have voted for no later term (Raft's
//! ReadIndex; Ongaro's thesis, 6.4). Whoever was elected later needs one of these votes after that,
//! so it had acknowledged nothing when the read began. Members answer this from what they note
//! before they vote, without Raft's thread; a follower that asks says it of itself in the question,
//! so that with three members it is the majority already. Asked are no more than are needed, unless
//! they are late.
//!
//! openraft's own ReadIndex is not used: it can credit a late acknowledgement to a later request.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use openraft::type_config::async_runtime::watch::WatchReceiver as _;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::core::{Core, Leadership};
use super::peer::{Request, Response};
use super::types::{ReadLevel, Reading};
use crate::env;
use crate::exit_code;
use crate::outcome;
use crate::raft::entry::GroupBuilder;
use crate::raft::position::Position;
use crate::raft::state_machine::Progress;
use crate::raft::{Member, NodeId};
use crate::resp::Reply;
use crate::storage::{self, ErrorKind};

/// Rounds that may be under way at once, where they are long.
const ROUNDS_IN_FLIGHT_MAX: usize = 4;

/// The next round waits for the end of one for so long.
const ROUND_PATIENCE: Duration = Duration::from_millis(2);

/// Members that are not needed for a majority are asked after this, too.
const STAND_SOON: Duration = Duration::from_millis(2);

/// How long a refused round waits before the next try.
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// From which entry on a read is linearizable, and the leader's time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ReadPoint {
    pub(super) index: u64,
    pub(super) time_ms: u64,
}

/// The reads that wait for the next round.
pub(super) struct Barrier {
    waiting: Mutex<Vec<Reader>>,
    /// Nobody begins a round any more.
    over: AtomicBool,
    wake: Notify,
    rounds: Arc<Semaphore>,
    /// A round has ended.
    ended: Notify,
    /// The member that stood by its leader last.
    stood: AtomicU64,
}

/// Waits for a round.
struct Reader {
    since: Instant,
    done: oneshot::Sender<Result<Reading, Reply>>,
}

impl Barrier {
    pub(super) fn new() -> Self {
        Barrier {
            waiting: Mutex::default(),
            over: AtomicBool::new(false),
            wake: Notify::new(),
            rounds: Arc::new(Semaphore::new(ROUNDS_IN_FLIGHT_MAX)),
            ended: Notify::new(),
            stood: AtomicU64::new(0),
        }
    }

    fn waiting(&self) -> MutexGuard<'_, Vec<Reader>> {
        self.waiting.lock().expect("no panic while held")
    }

    fn push(&self, readers: impl IntoIterator<Item = Reader>) {
        let mut waiting = self.waiting();
        if self.over.load(Ordering::Relaxed) {
            return;
        }
        let none = waiting.is_empty();
        waiting.extend(readers);
        // Who begins a round takes all that wait.
        if none && !waiting.is_empty() {
            self.wake.notify_one();
        }
    }

    /// Refuses those who have waited for so long; the others go on.
    fn refuse(&self, readers: Vec<Reader>, hold: Duration) {
        let now = Instant::now();
        let (late, others): (Vec<_>, Vec<_>) = readers
            .into_iter()
            .partition(|reader| now >= reader.since + hold);
        self.push(others);
        give(late, &Err(outcome::cluster_down()));
    }
}

/// Serves a barrier; when it ends, nobody waits in vain.
struct Served<'b>(&'b Barrier);

impl Drop for Served<'_> {
    fn drop(&mut self) {
        let mut waiting = self.0.waiting();
        self.0.over.store(true, Ordering::Relaxed);
        waiting.clear();
    }
}

impl Core {
    /// A consistent view that is as fresh as `level` says, and holds entry `after`.
    pub(super) async fn read(&self, level: ReadLevel, after: u64) -> Result<Reading, Reply> {
        match level {
            ReadLevel::Linearizable => self.read_linearizable().await,
            ReadLevel::Local => self.read_local(after).await,
        }
    }

    async fn read_linearizable(&self) -> Result<Reading, Reply> {
        if let Some(point) = self.point_alone().await {
            let deadline = Instant::now() + self.settings.hold;
            let applied = self.applied(point.index, deadline).await;
            applied.ok_or_else(outcome::cluster_down)?;
            return self.reading(point.time_ms);
        }
        let (done, wait) = oneshot::channel();
        let since = Instant::now();
        self.barrier.push([Reader { since, done }]);
        // Whoever serves the barrier looks at the time.
        wait.await.unwrap_or_else(|_| Err(outcome::cluster_down()))
    }

    /// From where a read is linearizable while nobody else can lead or commit anything.
    async fn point_alone(&self) -> Option<ReadPoint> {
        let term = self.alone()?;
        let time_ms = self.leader_time(term).await?;
        // Anything committed was flushed here before a client could know of it.
        let index = self.log.flushed().saturating_sub(1);
        Some(ReadPoint { index, time_ms })
    }

    /// Waits until the entry at `index` is applied.
    async fn applied(&self, index: u64, deadline: Instant) -> Option<Progress> {
        let mut progress = self.machine.progress();
        if progress.borrow().index >= index {
            return Some(*progress.borrow());
        }
        let applied = timeout_at(deadline, progress.wait_for(|now| now.index >= index));
        let reached = applied.await.ok()?.ok()?;
        Some(*reached)
    }

    async fn read_local(&self, after: u64) -> Result<Reading, Reply> {
        if self.is_loading() {
            return Err(outcome::loading());
        }
        if self.is_stale() {
            return Err(outcome::stale());
        }
        let deadline = Instant::now() + self.settings.hold;
        let progress = self.applied(after, deadline).await;
        let progress = progress.ok_or_else(outcome::cluster_down)?;
        let now_ms = progress.time_ms + progress.at.elapsed().as_millis() as u64;
        self.reading(now_ms)
    }

    /// Whether a local read could see what is older than allowed.
    fn is_stale(&self) -> bool {
        let Some(limit) = self.settings.staleness_max else {
            return false;
        };
        let fresh_at = *self.fresh_at.lock().expect("no panic while held");
        fresh_at.is_none_or(|at| at.elapsed() > limit)
    }

    /// Keeps the state's age known, where it is limited: what a barrier covers is no older than the
    /// moment at which the barrier began, once it is applied.
    pub(super) async fn run_freshness(self: Arc<Self>) {
        let Some(limit) = self.settings.staleness_max else {
            return;
        };
        loop {
            let began = Instant::now();
            let fresh = async {
                let point = self.round().await;
                let mut progress = self.machine.progress();
                let applied = progress.wait_for(|progress| progress.index >= point.index);
                applied.await.is_ok()
            };
            if let Ok(true) = timeout_at(began + limit, fresh).await {
                *self.fresh_at.lock().expect("no panic while held") = Some(began);
            }
            sleep(limit / 4).await;
        }
    }

    fn reading(&self, now_ms: u64) -> Result<Reading, Reply> {
        let view = self.machine.store().read().map_err(|error| {
            self.engine_failed(&error);
            Reply::error("ERR internal error")
        })?;
        let replicated_ms = Position::time_of(view.mark());
        let now_ms = now_ms.max(replicated_ms);
        Ok(Reading::new(view, replicated_ms, now_ms))
    }

    /// The engine could not be read. Where its disk or what it holds is to blame, so it will be with the
    /// next read: the node stops, and others answer. It may also be closed, in a stop that is under
    /// way, or have more readers than it allows.
    pub(super) fn engine_failed(&self, error: &storage::Error) {
        match error.kind() {
            ErrorKind::Io | ErrorKind::NoSpace | ErrorKind::Corruption | ErrorKind::Panic => {
                (self.fatal)(
                    exit_code::of_engine(error),
                    &format!("engine read: {error}"),
                );
            }
            ErrorKind::Closed => {}
            _ => tracing::error!(%error, "an engine read failed"),
        }
    }

    /// Brings replicated time to the leader's: keys that are due are gone afterwards.
    pub(super) async fn tick(&self) -> Result<(), Reply> {
        let written = self.propose(GroupBuilder::internal().finish()).await?;
        let mut progress = self.machine.progress();
        let applied = progress.wait_for(|progress| progress.index >= written.index);
        timeout_at(Instant::now() + self.settings.hold, applied)
            .await
            .map_err(|_| outcome::cluster_down())?
            .map_err(|_| outcome::cluster_down())?;
        Ok(())
    }

    /// Serves the barrier until the node stops.
    pub(super) async fn run_barrier(self: Arc<Self>) {
        let Served(barrier) = &Served(&self.barrier);
        let hold = self.settings.hold;
        loop {
            barrier.wake.notified().await;
            let first = barrier.waiting().iter().map(|reader| reader.since).min();
            let Some(first) = first else { continue };
            let rounds = barrier.rounds.clone();
            let Ok(permit) = timeout_at(first + hold, rounds.acquire_owned()).await else {
                let readers = std::mem::take(&mut *barrier.waiting());
                barrier.refuse(readers, hold);
                continue;
            };
            let permit = permit.expect("never closed");
            let ended = barrier.ended.notified();
            if barrier.rounds.available_permits() + 1 < ROUNDS_IN_FLIGHT_MAX {
                // Late or not: then it is one of those that take long.
                drop(timeout(ROUND_PATIENCE, ended).await);
            }
            let readers = std::mem::take(&mut *barrier.waiting());
            let core = self.clone();
            env::spawn(async move {
                let point = timeout_at(first + hold, core.round()).await;
                drop(permit);
                core.barrier.ended.notify_waiters();
                let applied = match &point {
                    Ok(point) => core.applied(point.index, first + hold).await,
                    Err(_) => None,
                };
                match (point, applied) {
                    (Ok(point), Some(_)) => give(readers, &core.reading(point.time_ms)),
                    _ => core.barrier.refuse(readers, hold),
                }
            });
        }
    }

    /// One round, tried again until a leader confirms.
    async fn round(&self) -> ReadPoint {
        let mut leadership = self.leadership_changes();
        loop {
            match self.leadership() {
                Leadership::Mine { .. } => {
                    if let Some(point) = self.confirm(None).await {
                        return point;
                    }
                }
                Leadership::Other { id, member, .. } => {
                    let deadline = Instant::now() + self.settings.hold;
                    let term = self.log.standing().term();
                    let request = Request::Barrier { term };
                    let answer = tokio::select! {
                        biased;
                        answer = self.ask(id, &member, &request, deadline) => answer,
                        // A leader that is gone does not answer; another one does.
                        _ = leadership.changed() => continue,
                    };
                    if let Ok(Response::Barrier { index, time_ms }) = answer {
                        return ReadPoint { index, time_ms };
                    }
                }
                Leadership::Nobody => {}
            }
            sleep(RETRY_AFTER).await;
        }
    }

    /// Confirms this node's leadership with a majority. `asker` is a member that has just said that
    /// it has voted for no term behind this one.
    pub(super) async fn confirm(&self, asker: Option<(NodeId, u64)>) -> Option<ReadPoint> {
        if let Some(point) = self.point_alone().await {
            return Some(point);
        }
        let Leadership::Mine { term } = self.leadership() else {
            return None;
        };
        // A new leader waits here until it has committed an entry of its own term.
        let time_ms = self.leader_time(term).await?;
        let standing = self.log.standing();
        // Before the votes are asked for: what is committed later no read of now needs to see.
        let index = standing.committed_in(term)?.index;
        if asker.is_some() {
            // It reads once it has carried that out.
            standing.want_news();
        }
        if !standing.stands_by(term) {
            return None;
        }
        let point = ReadPoint { index, time_ms };
        let mut stand = BTreeSet::from([self.id]);
        if let Some((asker, voted)) = asker
            && voted <= term
        {
            stand.insert(asker);
        }
        // It may be older than what Raft has just taken on, by one change that is not committed
        // yet: a majority of both has a member in common.
        let membership = self.news.borrow_watched().membership_config.clone();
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
        let deadline = Instant::now() + self.peer_timeout();
        let request = &Request::Stand { term };
        let ask = |(voter, member): (NodeId, Member)| async move {
            (voter, self.ask(voter, &member, request, deadline).await)
        };
        let mut voters: Vec<(NodeId, Member)> = membership
            .voter_ids()
            .filter(|voter| !stand.contains(voter))
            .filter_map(|voter| Some((voter, membership.get_node(&voter)?.clone())))
            .collect();
        // Whoever stood by last time is there, and quick.
        let stood = self.barrier.stood.load(Ordering::Relaxed);
        voters.sort_by_key(|(voter, _)| *voter != stood);
        let needed = match &membership.get_joint_config()[..] {
            [all] => all.len() / 2 + 1 - all.intersection(&stand).count(),
            _ => voters.len(),
        };
        let mut others = voters.split_off(needed.min(voters.len()));
        let mut answers: FuturesUnordered<_> = voters.into_iter().map(ask).collect();
        let mut soon = std::pin::pin!(sleep(STAND_SOON));
        loop {
            tokio::select! {
                biased;
                Some((voter, answer)) = answers.next() => match answer {
                    Ok(Response::Stands) => {
                        self.barrier.stood.store(voter, Ordering::Relaxed);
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
}

/// Gives all readers the same; who does not wait any more needs none.
fn give(readers: Vec<Reader>, reading: &Result<Reading, Reply>) {
    for reader in readers {
        drop(reader.done.send(reading.clone()));
    }
}
