//! Serves blocked clients in rounds, for as long as there are any.
//!
//! A round takes one view for all signalled keys, and proposes attempts for their oldest waiters, no
//! more than the keys can serve. The attempts are queued together, so they share log entries. One
//! that loses to another node keeps its place.
//!
//! An attempt on all of its waiter's keys is linearizable by itself. Just after a commit, a local view
//! is therefore enough to start one. Anything else is decided after a read barrier. The next round
//! waits for neither the attempts nor that barrier.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{Shared, join, join_all};
use kvd_core::command::data::blocking::{Step, Supplies};
use kvd_core::command::data::wait_queue::Queue;
use kvd_core::lock::Locked as _;
use kvd_core::resp::Reply;
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use super::attempt::WaiterAttempt;
use super::plan::Heads;
use super::timers::Timers;
use super::waiter::AttemptBasis;
use super::{BlockedClients, Served, Waiter};
use crate::config::Consistency;
use crate::env::{self, BoxFuture};
use crate::node::Reading;
use crate::raft::entry::Group;
use crate::server::host::Condition;
use crate::server::proposed::BatchError;

/// How often the node checks that it still has a leader, without which no signal would come.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) type RunningRound = Shared<BoxFuture<'static, RoundEnd>>;

/// What a round, or one of its attempts, leaves for the next. The greatest stands for several.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RoundEnd {
    #[default]
    Settled,
    /// There may be something for other waiters.
    LeftSome,
    /// A waiter has a job, but its pop could not enter the log.
    Delayed,
}

impl RoundEnd {
    pub(super) fn left_if(has_left_some: bool) -> Self {
        if has_left_some {
            RoundEnd::LeftSome
        } else {
            RoundEnd::Settled
        }
    }
}

/// The request of an attempt, or an outcome that needs none.
type Decision = (Arc<Waiter>, Result<Vec<Bytes>, Served>);

/// What the rounds of one dispatcher share.
struct Rounds {
    blocked: Arc<BlockedClients>,
    /// Held from a plan until its attempts have begun, so that no share is given out twice.
    planning: Mutex<()>,
    /// The losses of contact before the last round with a barrier. After a further one, the node may be
    /// far behind, and its view would show jobs that were taken long ago.
    known_lapses: AtomicU64,
    /// See [`Supplies::due`].
    due: mpsc::UnboundedSender<(Queue, Duration)>,
}

pub(super) async fn run(blocked: Arc<BlockedClients>) {
    let (due, mut new_timers) = mpsc::unbounded_channel();
    let rounds = Arc::new(Rounds {
        blocked: blocked.clone(),
        planning: Mutex::default(),
        known_lapses: blocked.access.lapses().into(),
        due,
    });
    let mut running: Vec<RunningRound> = Vec::new();
    let mut probe: Option<JoinHandle<()>> = None;
    let mut probe_at = Instant::now() + PROBE_INTERVAL;
    let mut timers = Timers::default();
    loop {
        tokio::select! {
            biased;
            () = sleep_until(timers.next(probe_at)) => {
                timers.fire(blocked.awaited());
                if Instant::now() < probe_at {
                    continue;
                }
                if probe.as_ref().is_none_or(JoinHandle::is_finished) {
                    if retire(&blocked) {
                        return;
                    }
                    let blocked = blocked.clone();
                    probe = Some(env::spawn(async move { drop(read_or_release(&blocked).await) }));
                }
                probe_at = Instant::now() + PROBE_INTERVAL;
            }
            Some((queue, after)) = new_timers.recv() => timers.set(queue, after),
            () = blocked.awaited().wake.notified() => {
                let yielding = std::mem::take(&mut blocked.state.locked().yielding);
                // Before the signals are taken, so that the new round has those of the ended ones.
                running.retain(|round| round.clone().now_or_never().is_none());
                running.extend(rounds.start().await);
                for command in yielding {
                    drop(command.send(running.clone()));
                }
            }
        }
    }
}

/// Returns whether no client is left. The next one then starts a new dispatcher.
fn retire(blocked: &BlockedClients) -> bool {
    let mut state = blocked.state.locked();
    state.has_dispatcher = !state.places.is_empty() || !state.yielding.is_empty();
    !state.has_dispatcher
}

/// A view with the writes that this node's clients have had acknowledged.
async fn read_local(blocked: &BlockedClients) -> Result<Reading, Reply> {
    let after = blocked.state.locked().applied_index;
    let mut read = blocked.host.read(Consistency::Local, after);
    tokio::select! {
        biased;
        reading = &mut read => reading,
        // A round makes the leader send its commit index, which otherwise waits for the next entry.
        _ = blocked.host.ensure(Condition::Quorum) => read.await,
    }
}

/// A linearizable view. If the node cannot get one, or its shard is fenced, all waiters get the error.
async fn read_or_release(blocked: &BlockedClients) -> Option<Reading> {
    let read = blocked.host.read(Consistency::Linearizable, 0).await;
    let error = match (
        read,
        blocked.routing.shared().and_then(|it| it.fence.clone()),
    ) {
        (Ok(reading), None) => return Some(reading),
        (Err(error), _) | (_, Some(error)) => error,
    };
    let served = Served::from(BatchError::from(error));
    let waiters: Vec<_> = (blocked.state.locked().places.values().flatten())
        .map(|place| place.waiter.clone())
        .collect();
    for waiter in waiters {
        waiter.end(served.clone()).await;
    }
    None
}

impl Rounds {
    /// Starts a round for the signalled queues. `None` if it has ended already.
    async fn start(self: &Arc<Self>) -> Option<RunningRound> {
        let blocked = &self.blocked;
        let mut signalled = blocked.awaited().take_signalled();
        // A client that blocks from here on is left out, and signals again the changes that it has missed.
        let round = {
            let mut state = blocked.state.locked();
            state.round += 1;
            state.round
        };
        signalled.retain(|queue| blocked.next_in(queue, 0, round).is_some());
        if signalled.is_empty() {
            return None;
        }
        blocked.clients.pause.over(true).await;
        let may_skip_barrier =
            blocked.may_skip_barrier() && self.known_lapses.load(SeqCst) == blocked.access.lapses();
        let (mut local, mut confirmed): (BTreeSet<Queue>, BTreeSet<Queue>) = signalled
            .into_iter()
            .partition(|queue| may_skip_barrier && queue.interest.takes());
        let mut attempts = Vec::new();
        if !local.is_empty() {
            let _planning = self.planning.lock().await;
            let begun = match read_local(blocked).await {
                Ok(reading) => self.begin_unconfirmed(self.plan(reading, &local, round).await),
                Err(_) => None,
            };
            match begun {
                Some(begun) => attempts = begun,
                None => confirmed.append(&mut local),
            }
        }
        if attempts.is_empty() && confirmed.is_empty() {
            return None;
        }
        let rounds = self.clone();
        let task = env::spawn(async move {
            let (first, second) = join(
                rounds.propose(attempts),
                rounds.serve_confirmed(confirmed, round),
            )
            .await;
            first.max(second)
        });
        Some(task.map(Result::unwrap_or_default).boxed().shared())
    }

    /// Begins the attempts of a local view. `None` if one of the decisions needs a barrier. All then
    /// wait for it, which keeps the waiters in order.
    fn begin_unconfirmed(&self, decisions: Vec<Decision>) -> Option<Vec<(WaiterAttempt, Group)>> {
        if !decisions.is_empty() && !self.blocked.host.has_recent_majority() {
            return None;
        }
        let mut batches = Vec::new();
        for (waiter, decision) in decisions {
            let grant = (waiter.recheck)()
                .ok()
                .filter(|_| !waiter.needs_barrier())?;
            let args = decision.ok().filter(|args| waiter.command.is_whole(args))?;
            batches.push((waiter.attempt(&args, grant), waiter));
        }
        let begin = |(batch, waiter)| {
            Some((
                WaiterAttempt::begin(&self.blocked, &waiter, AttemptBasis::LocalView)?,
                batch,
            ))
        };
        Some(batches.into_iter().filter_map(begin).collect())
    }

    /// Serves queues by a linearizable view.
    async fn serve_confirmed(&self, queues: BTreeSet<Queue>, round: u64) -> RoundEnd {
        if queues.is_empty() {
            return RoundEnd::Settled;
        }
        let lapses = self.blocked.access.lapses();
        let Some(reading) = read_or_release(&self.blocked).await else {
            return RoundEnd::Settled;
        };
        self.known_lapses.fetch_max(lapses, SeqCst);
        let planning = self.planning.lock().await;
        let mut attempts = Vec::new();
        let mut has_unused_share = false;
        let decisions = self.plan(reading, &queues, round).await;
        // Applying and planning may have taken long since the barrier's round.
        if decisions.iter().any(|(_, decision)| decision.is_ok())
            && !self.blocked.host.confirm_majority().await
        {
            let awaited = self.blocked.awaited();
            return if awaited.signal_queues(queues.into_iter(), u64::MAX) {
                RoundEnd::Delayed
            } else {
                RoundEnd::Settled
            };
        }
        for (waiter, decision) in decisions {
            match ((waiter.recheck)(), decision) {
                (Err(denied), _) => {
                    waiter.end_if_idle(denied.into());
                    has_unused_share |= !waiter.has_share()
                        && self
                            .blocked
                            .awaited()
                            .signal_queues(waiter.queues(), u64::MAX);
                }
                (Ok(_), Err(served)) => waiter.end_if_idle(served),
                (Ok(_), Ok(args)) => {
                    let attempt =
                        WaiterAttempt::begin(&self.blocked, &waiter, AttemptBasis::Barrier);
                    attempts.extend(attempt.map(|attempt| (attempt, waiter.attempt(&args, None))));
                }
            }
        }
        drop(planning);
        let ended = self.propose(attempts).await;
        ended.max(RoundEnd::left_if(has_unused_share))
    }

    async fn propose(&self, attempts: Vec<(WaiterAttempt, Group)>) -> RoundEnd {
        let host = &self.blocked.host;
        let finished = attempts
            .into_iter()
            .map(|(attempt, batch)| attempt.finish(host.propose(batch)));
        let ends = join_all(finished).await;
        ends.into_iter().max().unwrap_or_default()
    }

    async fn plan(&self, reading: Reading, queues: &BTreeSet<Queue>, round: u64) -> Vec<Decision> {
        let mut heads = Heads::default();
        for queue in queues {
            heads.push(queue.clone(), self.blocked.next_in(queue, 0, round));
        }
        let blocked = self.blocked.clone();
        let planned = env::blocking(&*self.blocked.env.workers, move || {
            decide(&blocked, &reading, heads, round)
        });
        let (decisions, supplies) = planned.await.unwrap_or_default();
        for timer in supplies.due {
            // The dispatcher ends only when no client waits.
            drop(self.due.send(timer));
        }
        decisions
    }
}

fn decide(
    blocked: &BlockedClients,
    reading: &Reading,
    heads: Heads,
    round: u64,
) -> (Vec<Decision>, Supplies) {
    let redis = blocked.host.reported_redis(&blocked.settings);
    let (mut decisions, mut supplies) = (Vec::new(), Supplies::reporting(redis));
    let next = |queue: &Queue, after| blocked.next_in(queue, after, round);
    let ownership = match blocked.routing.any().then(|| reading.ownership()) {
        Some(Err(failure)) => {
            blocked.failed_step(failure.into());
            return Default::default();
        }
        read => read.and_then(Result::ok).flatten(),
    };
    for (waiter, step) in heads.plan(reading, ownership, &mut supplies, next) {
        let decision =
            match step.map(|step| step.unwrap_or_else(|failure| blocked.failed_step(failure))) {
                Some(Step::Wait) => continue,
                Some(Step::Reply(reply)) => Err(reply.into()),
                Some(Step::Attempt(args)) if waiter.command.is_read() => Err(Served::Read(args)),
                Some(Step::Attempt(args)) => Ok(args),
                None => Err(Served::Misplaced),
            };
        decisions.push((waiter, decision));
    }
    (decisions, supplies)
}
