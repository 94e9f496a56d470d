//! The proposer: gets a client's command batch into the log, from any node.
//!
//! ```text
//! client --> queue --> dispatch --+--> append (with scripts) --> Raft       on the leader
//!                         |       |       +--> unchanged --> a read's round
//!                      schedule   +--> forward --> the leader's queue       on a follower
//! ```
//!
//! One queue holds the batches of all connections, and short ones pass long ones (see `queue`). One
//! pure function decides when the next entry or request leaves (see `schedule`). Until then batches
//! can still be refused. Without a leader that is in contact, they are held for a bounded time (see
//! `deadlines`).
//!
//! A blocking pop is never held, and can be withdrawn until its append (see `withdrawal`).
//!
//! A batch is done if its entry was applied here or answered by the leader. It may be proposed
//! again only if it was refused before the append, or if apply found it void or deferred it (see
//! `apply::entries::outcome`). Any other outcome is unknown and never retried.

mod append;
mod callers;
mod deadlines;
mod dispatch;
mod distance;
mod flight;
mod forward;
mod forwarded;
mod heavy;
mod job;
mod pipeline;
mod queue;
mod responses;
mod runner;
mod schedule;
mod scripts;
mod streak;
mod unchanged;
mod withdrawal;

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::Either;
use kvd_core::planted;
use kvd_core::resp::Reply;
use kvd_core::storage::Fetched;
use tokio::sync::oneshot;
use tokio::time::sleep;

use self::append::Appender;
use self::callers::Callers;
use self::deadlines::{Deadlines, InFlight};
use self::dispatch::Dispatcher;
use self::distance::Distance;
pub(super) use self::flight::ENTRIES_IN_FLIGHT_MAX;
use self::flight::Flight;
pub(super) use self::forward::Origins;
use self::forward::{Forwarder, Leader};
use self::forwarded::ForwardedBatches;
use self::job::{Job, Outcome};
use self::queue::JobQueue;
pub(super) use self::runner::ScriptRunner;
use self::scripts::ScriptStage;
use self::unchanged::UnchangedEntries;
use self::withdrawal::ForwardedAttempts;
use super::core::{Core, Leadership};
use super::messages::Response;
use super::peer::publish::Publisher;
use super::read::Barrier;
use super::setup::NodeMetrics;
use super::time::Timekeeper;
use crate::admission::limits::REVIEW_INTERVAL;
use crate::admission::{Ticket, WorkClass};
use crate::raft::NodeId;
use crate::raft::apply::entries::outcome::AppliedBatch;
use crate::raft::apply::fetch::starts_with_blocking;
use crate::raft::entry::{Group, GroupBuilder};
use crate::{env, outcome};

/// The maximum number of commands in one entry.
pub(super) const ENTRY_COMMANDS_MAX: usize = 8192;

/// An entry is not grown beyond this many bytes; a single larger batch gets one of its own.
pub(super) const ENTRY_BYTES_MAX: usize = 1 << 20;

/// The delay before a refused batch is retried, unless leadership changes first.
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// Without any batch, only the status of the queue can change.
const IDLE_REVIEW_INTERVAL: Duration = Duration::from_secs(1);

/// The entrance to the write path.
pub(super) struct Proposer {
    core: Arc<Core>,
    queue: Arc<JobQueue>,
    distance: Arc<Distance>,
    scripts: Arc<ScriptStage>,
    forwarder: Arc<Forwarder>,
    forwarded: ForwardedBatches,
    deadlines: Arc<Deadlines>,
    dispatcher: Dispatcher,
    /// The last batch to end has missed a deadline.
    is_failing: AtomicBool,
}

impl Proposer {
    pub(super) fn new(
        core: Arc<Core>,
        time: Arc<Timekeeper>,
        barrier: Arc<Barrier>,
        publisher: Arc<Publisher>,
        metrics: Arc<NodeMetrics>,
        runner: ScriptRunner,
        origins: Arc<Origins>,
    ) -> Self {
        let access = runner.access().clone();
        let admission = core.admission.clone();
        let distance = Arc::new(Distance::new(core.clone()));
        let flight = Arc::new(Flight::default());
        let callers = Arc::new(Callers::default());
        let attempts = Arc::new(ForwardedAttempts::default());
        let in_flight = Arc::new(InFlight::default());
        let queue = Arc::new(JobQueue::new(
            core.clone(),
            admission.clone(),
            distance.clone(),
            callers.clone(),
        ));
        let scripts = Arc::new(ScriptStage::new(
            core.clone(),
            runner,
            queue.clone(),
            flight.clone(),
        ));
        let forwarder = Arc::new(Forwarder::new(
            core.clone(),
            admission,
            origins,
            queue.clone(),
        ));
        let deadlines = Arc::new(Deadlines::new(
            core.clone(),
            queue.clone(),
            scripts.clone(),
            flight.clone(),
            in_flight.clone(),
        ));
        let unchanged = Arc::new(UnchangedEntries::new(
            core.clone(),
            barrier,
            metrics.clone(),
            queue.clone(),
            callers.clone(),
            in_flight.clone(),
        ));
        let appender = Arc::new(Appender {
            core: core.clone(),
            time,
            publisher: publisher.clone(),
            metrics,
            access,
            queue: queue.clone(),
            scripts: scripts.clone(),
            attempts: attempts.clone(),
            callers: callers.clone(),
            in_flight,
            unchanged,
        });
        let dispatcher = Dispatcher {
            core: core.clone(),
            queue: queue.clone(),
            flight,
            distance: distance.clone(),
            callers,
            scripts: scripts.clone(),
            appender,
            forwarder: forwarder.clone(),
            deadlines: deadlines.clone(),
        };
        Proposer {
            forwarded: ForwardedBatches::new(core.clone(), queue.clone(), attempts, publisher),
            core,
            queue,
            distance,
            scripts,
            forwarder,
            deadlines,
            dispatcher,
            is_failing: AtomicBool::new(false),
        }
    }

    /// Proposes a client's batch. The future waits for its outcome, for a bounded time.
    ///
    /// It is no `async fn`, whose future would carry the batch and be copied for every write.
    pub(super) fn propose(
        &self,
        group: Group,
    ) -> impl Future<Output = Result<AppliedBatch, Reply>> {
        if self.core.machine.fetcher().is_none() {
            return Either::Left(self.wait_for(self.submit(group)));
        }
        Either::Right(Box::pin(async move {
            let _fetched = self.fetch(std::slice::from_ref(&group)).await;
            self.wait_for(self.submit(group)).await
        }))
    }

    fn submit(&self, group: Group) -> oneshot::Receiver<Outcome> {
        let (job, outcome) = self.client_job(group);
        if let Some(job) = self.unless_sent_alone(job) {
            self.queue.push(job);
        }
        outcome
    }

    fn client_job(&self, group: Group) -> (Job, oneshot::Receiver<Outcome>) {
        let hold = self.core.settings.hold;
        let (mut job, outcome) = Job::new(group, hold);
        // Otherwise the deadlines of large requests would add up, as each waits for another's memory.
        if self.is_failing.load(Relaxed) {
            job.hold_until = job.ticket.arrived + hold;
        }
        (job, outcome)
    }

    /// Returns the job if it belongs in the queue.
    fn unless_sent_alone(&self, job: Job) -> Option<Job> {
        // The queue's task may be blocked with the Raft thread. A heavy batch may wait long on the
        // leader, so it must not hold a slot or a response that light ones need.
        let goes_alone =
            self.core.vitals.sidelined().is_some() || job.group.is_heavy && self.core.has_leader();
        match goes_alone.then(|| self.core.leadership()) {
            Some(Leadership::Other { term, id, member }) => {
                env::spawn(
                    self.forwarder
                        .forward_alone(Arc::new(Leader { term, id, member }), job),
                );
                None
            }
            _ => Some(job),
        }
    }

    async fn wait_for(&self, outcome: oneshot::Receiver<Outcome>) -> Result<AppliedBatch, Reply> {
        let outcome = outcome.await;
        let has_failed = matches!(outcome, Ok(Outcome::Refused | Outcome::TimedOut));
        if self.is_failing.load(Relaxed) != has_failed {
            self.is_failing.store(has_failed, Relaxed);
        }
        match outcome {
            Ok(Outcome::Rejected(error)) => Err(error),
            Ok(Outcome::Done(applied)) => Ok(applied),
            Ok(Outcome::Refused | Outcome::SendAlone) => {
                Err(self.core.busy_or(outcome::cluster_down))
            }
            _ if planted!("wrong_refusal") => Err(outcome::cluster_down()),
            _ if let Some(name) = self.core.long_command() => Err(outcome::timed_out_behind(name)),
            Ok(Outcome::Unknown) | Err(_) => Err(outcome::leadership_changed()),
            Ok(Outcome::TimedOut) => Err(outcome::no_majority()),
        }
    }

    /// On a leader with a slow engine, reads what these batches need, so that no other waits for it.
    async fn fetch(&self, groups: &[Group]) -> Vec<Fetched> {
        let may_wait = |_: &_| !groups.iter().any(starts_with_blocking);
        match self.core.machine.fetcher().filter(may_wait) {
            Some(fetcher) if matches!(self.core.leadership(), Leadership::Mine { .. }) => {
                Box::pin(fetcher.for_client(&*self.core.env.workers, groups)).await
            }
            _ => Vec::new(),
        }
    }

    /// Appends the entry that raises the feature level, and returns whether it was applied. It has no
    /// command, so a blank node stays blank.
    pub(super) async fn propose_level(&self, term: u64, level: u16) -> bool {
        let (job, outcome) = Job::new(GroupBuilder::internal().finish(), Duration::ZERO);
        self.queue.push(Job {
            term: Some(term),
            raises: Some(level),
            ..job
        });
        matches!(outcome.await, Ok(Outcome::Done(_)))
    }

    /// Appends a batch of the leader's own, only in `term`. `None` unless it was applied.
    ///
    /// It counts as short whatever its size, so that no long batch of a client holds it up.
    pub(super) async fn propose_as_leader(
        &self,
        term: u64,
        mut group: Group,
    ) -> Option<AppliedBatch> {
        let _fetched = self.fetch(std::slice::from_ref(&group)).await;
        group.ticket = Some(Ticket::new(WorkClass::Short, group.bytes(), None));
        let (job, outcome) = Job::new(group, Duration::ZERO);
        self.queue.push(Job {
            term: Some(term),
            ..job
        });
        self.queue.notify_own_work();
        let outcome = outcome.await;
        self.queue.notify_own_work();
        match outcome {
            Ok(Outcome::Done(applied)) => Some(applied),
            _ => None,
        }
    }

    /// Appends batches that another node forwards, if this node still leads `term`.
    pub(super) async fn append_forwarded(
        &self,
        term: u64,
        groups: Vec<Group>,
        may_wait: bool,
    ) -> Response {
        let _fetched = self.fetch(&groups).await;
        self.forwarded.append(term, groups, may_wait).await
    }

    /// Marks the ticket of a batch from `origin`. The answer is a refusal if that may be too late.
    pub(super) fn client_gone(
        &self,
        origin: NodeId,
        sequence: u64,
        is_cancelled: bool,
    ) -> Response {
        self.forwarded.client_gone(origin, sequence, is_cancelled)
    }

    /// Waits for the scripts that are running now, and returns how long that took. An entry that is
    /// appended meanwhile would void their results.
    pub(super) async fn wait_for_scripts(&self) -> Duration {
        self.scripts.wait_for_running().await
    }

    /// The least time of a commit: a sync and a round trip.
    pub(super) fn commit_time(&self) -> Duration {
        self.distance.commit_time()
    }

    /// Measures the link to the other members until the node stops.
    pub(super) async fn run_distance(self: Arc<Self>) {
        self.distance.run().await;
    }

    /// Serves the queue until the node stops.
    pub(super) async fn run(self: Arc<Self>) {
        self.dispatcher.run().await;
    }

    /// Enforces deadlines for as long as a client can wait on this proposer, even after Raft has stopped.
    /// It must not run on the Raft thread, which a slow disk can block.
    pub(super) async fn run_deadlines(proposer: Weak<Self>) {
        loop {
            sleep(REVIEW_INTERVAL).await;
            let Some(proposer) = proposer.upgrade() else {
                return;
            };
            proposer.deadlines.enforce();
            if proposer.deadlines.is_idle() {
                let arrival = proposer.queue.arrival();
                drop(proposer);
                tokio::select! {
                    biased;
                    () = arrival.notified() => {}
                    () = env::next_poll(IDLE_REVIEW_INTERVAL) => {}
                }
            }
        }
    }
}
