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
//! openraft's own ReadIndex is not used: it can credit a late acknowledgement to a later request.

pub(super) mod replicas;
pub(super) mod spool;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kvd_core::resp::Reply;
use kvd_core::storage::{self, ErrorKind};
use openraft::type_config::async_runtime::watch::WatchReceiver as _;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::core::{Core, Leadership};
use super::peer::{Request, Response};
use super::types::{ReadLevel, Reading};
use crate::env::Watched as _;
use crate::raft::apply::position::Position;
use crate::raft::apply::state_machine::Progress;
use crate::raft::entry::GroupBuilder;
use crate::raft::{Member, NodeId};
use crate::{env, exit_code, outcome};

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
pub(super) struct Barrier {
    waiting: Mutex<Vec<Reader>>,
    /// The barrier has shut down.
    over: AtomicBool,
    wake: Notify,
    rounds: Arc<Semaphore>,
    /// Notified when a round ends.
    ended: Notify,
    /// The member that last confirmed this leader.
    stood: AtomicU64,
    /// The applied state was current at this time.
    fresh_at: Mutex<Option<Instant>>,
}

/// A read waiting for a round.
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
            fresh_at: Mutex::new(None),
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
        // A round takes all waiting readers.
        if none && !waiting.is_empty() {
            self.wake.notify_one();
        }
    }

    /// Refuses the readers that have waited for `hold`.
    fn refuse(&self, readers: Vec<Reader>, hold: Duration) {
        let now = Instant::now();
        let (late, others): (Vec<_>, Vec<_>) = readers
            .into_iter()
            .partition(|reader| now >= reader.since + hold);
        self.push(others);
        give(late, &Err(outcome::cluster_down()));
    }
}

/// Closes the barrier on drop, so that no reader waits forever.
struct Served<'b>(&'b Barrier);

impl Drop for Served<'_> {
    fn drop(&mut self) {
        let mut waiting = self.0.waiting();
        self.0.over.store(true, Ordering::Relaxed);
        waiting.clear();
    }
}

impl Barrier {
    /// A consistent view at the freshness of `level` that includes at least entry `after`.
    pub(super) async fn read(
        &self,
        core: &Core,
        level: ReadLevel,
        after: u64,
    ) -> Result<Reading, Reply> {
        match level {
            ReadLevel::Linearizable => self.read_linearizable(core).await,
            ReadLevel::Local => self.read_local(core, after).await,
        }
    }

    async fn read_linearizable(&self, core: &Core) -> Result<Reading, Reply> {
        if let Some(point) = core.point_alone().await {
            let deadline = Instant::now() + core.settings.hold;
            let applied = core.readable(point.index, deadline).await;
            applied.ok_or_else(outcome::cluster_down)?;
            return core.reading(point.time_ms);
        }
        let (done, wait) = oneshot::channel();
        let since = Instant::now();
        self.push([Reader { since, done }]);
        // The barrier task enforces the timeout.
        wait.await.unwrap_or_else(|_| Err(outcome::cluster_down()))
    }

    async fn read_local(&self, core: &Core, after: u64) -> Result<Reading, Reply> {
        if core.is_loading() {
            return Err(outcome::loading());
        }
        if self.is_stale(core) {
            return Err(outcome::stale());
        }
        let deadline = Instant::now() + core.settings.hold;
        let progress = core.readable(after, deadline).await;
        let progress = progress.ok_or_else(outcome::cluster_down)?;
        let now_ms = progress.time_ms + progress.at.elapsed().as_millis() as u64;
        core.reading(now_ms)
    }

    /// Whether a local read could exceed `--max-staleness`.
    fn is_stale(&self, core: &Core) -> bool {
        let Some(limit) = core.settings.staleness_max else {
            return false;
        };
        let fresh_at = *self.fresh_at.lock().expect("no panic while held");
        fresh_at.is_none_or(|at| at.elapsed() > limit)
    }

    /// Runs periodic barriers to bound staleness: once a barrier's index is applied, the state is
    /// no older than the start of that barrier.
    pub(super) async fn run_freshness(core: Arc<Core>) {
        let barrier = &core.barrier;
        let Some(limit) = core.settings.staleness_max else {
            return;
        };
        loop {
            let began = Instant::now();
            let fresh = async {
                let point = barrier.round(&core).await;
                let mut progress = core.machine.progress();
                let applied = progress.wait_for(|progress| progress.index >= point.index);
                applied.await.is_ok()
            };
            if let Ok(true) = timeout_at(began + limit, fresh).await {
                *barrier.fresh_at.lock().expect("no panic while held") = Some(began);
            }
            sleep(limit / 4).await;
        }
    }

    /// Serves the barrier until the node stops.
    pub(super) async fn run(core: Arc<Core>) {
        let Served(barrier) = &Served(&core.barrier);
        let hold = core.settings.hold;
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
                // After the timeout the rounds overlap.
                drop(timeout(ROUND_PATIENCE, ended).await);
            }
            let readers = std::mem::take(&mut *barrier.waiting());
            let core = core.clone();
            env::spawn(async move {
                let point = timeout_at(first + hold, core.barrier.round(&core)).await;
                drop(permit);
                core.barrier.ended.notify_waiters();
                let applied = match &point {
                    Ok(point) => core.readable(point.index, first + hold).await,
                    Err(_) => None,
                };
                match (point, applied) {
                    (Ok(point), Some(_)) => give(readers, &core.reading(point.time_ms)),
                    _ => core.barrier.refuse(readers, hold),
                }
            });
        }
    }

    /// Runs one round, retrying until a leader confirms it.
    pub(super) async fn round(&self, core: &Core) -> ReadPoint {
        let mut leadership = core.leadership_changes();
        loop {
            match core.leadership() {
                Leadership::Mine { .. } => {
                    if let Some(point) = self.confirm(core, None).await {
                        return point;
                    }
                }
                Leadership::Other { id, member, .. } => {
                    let deadline = Instant::now() + core.settings.hold;
                    let term = core.log.standing().term();
                    let request = Request::Barrier { term };
                    let answer = tokio::select! {
                        biased;
                        answer = core.ask(id, &member, &request, deadline) => answer,
                        // A dead leader never responds, so retry with its successor.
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

    /// Confirms this node's leadership with a majority. `asker` is the requesting member, with the
    /// highest term that it has voted in.
    pub(super) async fn confirm(
        &self,
        core: &Core,
        asker: Option<(NodeId, u64)>,
    ) -> Option<ReadPoint> {
        if let Some(point) = core.point_alone().await {
            return Some(point);
        }
        let Leadership::Mine { term } = core.leadership() else {
            return None;
        };
        // A new leader waits here until it has committed an entry of its own term.
        let time_ms = core.time.leader_time(core, term).await?;
        let standing = core.log.standing();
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
        let mut stand = BTreeSet::from([core.id]);
        if let Some((asker, voted)) = asker
            && voted <= term
        {
            stand.insert(asker);
        }
        // This may lag Raft by one uncommitted change. The majorities of the two memberships
        // intersect.
        let membership = core.raft_state.borrow_watched().membership_config.clone();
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
        let deadline = Instant::now() + core.peer_timeout();
        let request = &Request::Stand { term };
        let ask = |(voter, member): (NodeId, Member)| async move {
            (voter, core.ask(voter, &member, request, deadline).await)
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
}

impl Core {
    /// The read point of a sole voter, which needs no round.
    async fn point_alone(&self) -> Option<ReadPoint> {
        let term = self.alone()?;
        let time_ms = self.time.leader_time(self, term).await?;
        // Anything committed was flushed here before a client could know of it.
        let index = self.log.flushed().saturating_sub(1);
        Some(ReadPoint { index, time_ms })
    }

    /// Waits until the entry at `index` is applied.
    pub(super) async fn applied(&self, index: u64, deadline: Instant) -> Option<Progress> {
        let mut progress = self.machine.progress();
        if progress.current().index >= index {
            return Some(progress.current());
        }
        let applied = timeout_at(deadline, progress.wait_for(|now| now.index >= index));
        let reached = applied.await.ok()?.ok()?;
        Some(*reached)
    }

    /// As [`Self::applied`], but a long apply extends the deadline.
    async fn readable(&self, index: u64, mut deadline: Instant) -> Option<Progress> {
        loop {
            let applied = self.applied(index, deadline).await;
            if applied.is_some() || !self.is_in_long_apply() {
                return applied;
            }
            deadline = Instant::now() + self.peer_timeout();
        }
    }

    fn reading(&self, now_ms: u64) -> Result<Reading, Reply> {
        let view = self.machine.store().read().map_err(|error| {
            self.engine_failed(&error);
            Reply::error("ERR internal error")
        })?;
        let replicated_ms = Position::time_of(view.mark());
        let now_ms = now_ms.max(replicated_ms);
        Ok(Reading::new(view, replicated_ms, now_ms).at_level(self.feature_level()))
    }

    /// Handles a failed engine read. An I/O error or corruption would recur, so the node stops. The
    /// engine may also merely be closed for shutdown, or have too many readers.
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

    /// Brings replicated time to the leader's: keys that have expired are gone afterwards.
    pub(super) async fn tick(&self) -> Result<(), Reply> {
        let written = self
            .proposer
            .propose(self, GroupBuilder::internal().finish())
            .await?;
        let deadline = Instant::now() + self.settings.hold;
        let applied = self.readable(written.index, deadline).await;
        applied.map(drop).ok_or_else(outcome::cluster_down)
    }
}

/// Sends one result to all readers that still wait.
fn give(readers: Vec<Reader>, reading: &Result<Reading, Reply>) {
    for reader in readers {
        drop(reader.done.send(reading.clone()));
    }
}
