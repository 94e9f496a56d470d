//! The proposer: gets a client's command batch into the log, from any node.
//!
//! One queue holds the batches of all connections. On the leader the queued batches become one
//! entry, up to the limits below. The next entry accumulates until that one is committed, and a
//! little longer if more batches are expected (see `linger`). On a long link, entries overlap
//! instead (see `flight`).
//!
//! A follower forwards the queue in one request, with the term that the leader must still lead.
//! Without a leader that is in contact, batches are held for a bounded time (see `deadlines`).
//!
//! Short batches pass long ones (see `queue`), which are paced (see `heavy`). While the engine is at
//! its limit or a majority lags, all wait in the queue, where they can still be refused.
//!
//! Scripts run before the append (see `scripts`), possibly while the previous entry commits (see
//! `pipeline`).
//!
//! A blocking pop is never held, and can be withdrawn until its append (see `withdrawal`).
//!
//! A batch is done if its entry was applied here or answered by the leader. It may be proposed
//! again only if it was refused before the append, or if apply found it void or deferred it (see
//! `apply::entries::outcome`). Any other outcome is unknown and never retried.

mod append;
mod deadlines;
mod distance;
mod flight;
mod forward;
mod heavy;
mod linger;
mod pipeline;
mod queue;
mod runner;
mod scripts;
mod withdrawal;

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use derive_new::new;
use kvd_core::lock::Locked as _;
use kvd_core::planted;
use kvd_core::resp::Reply;
use kvd_core::storage::Fetched;
use tokio::sync::{Notify, OwnedSemaphorePermit, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::deadlines::{InFlight, Parked};
use self::distance::Distance;
pub(super) use self::flight::ENTRIES_IN_FLIGHT_MAX;
use self::flight::{FlightLimit, FlightShare};
use self::forward::Leader;
pub(super) use self::forward::Origins;
use self::heavy::LongBatches;
use self::linger::Linger;
use self::pipeline::{Pipeline, Predecessors};
use self::queue::JobQueue;
pub(super) use self::runner::ScriptRunner;
use self::scripts::ScriptClock;
use self::withdrawal::ForwardedAttempts;
use super::core::{Core, Leadership};
use super::peer::publish::Publisher;
use super::setup::NodeMetrics;
use super::time::Timekeeper;
use crate::access::Access;
use crate::admission::{Admission, Ticket, WorkClass};
use crate::raft::apply::costs::BatchKind;
use crate::raft::apply::entries::outcome::AppliedBatch;
use crate::raft::apply::fetch::starts_with_blocking;
use crate::raft::apply::scripts::rehearsal::has_scripts;
use crate::raft::entry::{Group, GroupBuilder};
use crate::{env, outcome};

/// The maximum number of commands in one entry.
pub(super) const ENTRY_COMMANDS_MAX: usize = 8192;

/// An entry is not grown beyond this many bytes; a single larger batch gets one of its own.
pub(super) const ENTRY_BYTES_MAX: usize = 1 << 20;

/// The delay before a refused batch is retried, unless leadership changes first.
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// The outcome of a command batch.
pub(super) enum Outcome {
    /// It was applied, and not deferred.
    Done(AppliedBatch),
    /// The leader has kept it out of the log, with this error.
    Rejected(Reply),
    /// It was not applied, and never will be.
    Refused,
    /// It may have been applied, or may be later.
    Unknown,
    /// The same, because its entry has missed its deadline.
    TimedOut,
    /// It was not applied. It is long, so it must be forwarded in a request of its own.
    SendAlone,
}

/// A batch that waits for its outcome.
pub(super) struct Job {
    group: Group,
    ticket: Ticket,
    /// Found on the client's thread, since a transaction may have millions of commands.
    has_scripts: bool,
    /// Computed when it is first needed.
    kind: OnceLock<Option<BatchKind>>,
    /// How long it is expected to execute; zero for a short batch.
    expected_time: Duration,
    /// The deadline for finding a leader.
    hold_until: Instant,
    /// Set for a forwarded batch: it is appended only if this node leads this term, and is never
    /// held.
    term: Option<u64>,
    /// The feature level that its entry raises the cluster to.
    raises: Option<u16>,
    /// See [`Group::grant`], which must not reach the log.
    grant: Option<u64>,
    /// It was forwarded together with other batches, which wait for the same response.
    shares_response: bool,
    /// It was forwarded in one of the few requests that its follower's short batches need.
    blocks_follower: bool,
    /// The hold has been started again after a long wait on the leader.
    is_renewed: bool,
    done: oneshot::Sender<Outcome>,
}

impl AsRef<Ticket> for Job {
    fn as_ref(&self) -> &Ticket {
        &self.ticket
    }
}

impl Job {
    fn new(mut group: Group, hold: Duration) -> (Job, oneshot::Receiver<Outcome>) {
        let (done, outcome) = oneshot::channel();
        let ticket = group.ticket.take().unwrap_or_else(|| {
            Ticket::new(WorkClass::of_bytes(group.bytes()), group.bytes(), None)
        });
        let job = Job {
            grant: group.grant.take(),
            has_scripts: has_scripts([&group]),
            group,
            ticket,
            kind: OnceLock::new(),
            expected_time: Duration::ZERO,
            hold_until: Instant::now() + hold,
            term: None,
            raises: None,
            shares_response: false,
            blocks_follower: false,
            is_renewed: false,
            done,
        };
        (job, outcome)
    }

    fn finish(self, outcome: Outcome) {
        // The client may have disconnected.
        drop(self.done.send(outcome));
    }

    /// Whether it is a blocking pop that its client no longer wants.
    fn is_withdrawn(&self) -> bool {
        self.group.is_attempt && (self.ticket.is_cancelled() || self.done.is_closed())
    }

    /// Whether an error would lose this write, because its client has left and cannot repeat it.
    fn is_unattended(&self) -> bool {
        self.ticket.is_closed() && !self.group.is_attempt
    }

    /// Whether it may still wait for a leader.
    fn may_be_held(&self, now: Instant) -> bool {
        self.hold_until > now && self.term.is_none() && !self.group.is_attempt
    }

    /// Whether this is a step of a membership change or other bookkeeping, which never gets BUSY.
    fn waits_for_scripts(&self) -> bool {
        self.raises.is_some() || self.group.is_internal() && !self.group.is_empty()
    }
}

/// The queue of command batches, and the entries and requests in flight.
#[derive(new)]
pub(super) struct Proposer {
    #[new(value = "Distance::new(core.clone())")]
    distance: Distance,
    core: Arc<Core>,
    time: Arc<Timekeeper>,
    publisher: Arc<Publisher>,
    metrics: Arc<NodeMetrics>,
    #[new(value = "runner.access().clone()")]
    access: Arc<Access>,
    admission: Arc<Admission>,
    runner: ScriptRunner,
    #[new(default)]
    queue: Mutex<JobQueue>,
    /// The last batch to end has missed a deadline.
    #[new(default)]
    is_failing: AtomicBool,
    #[new(default)]
    wake: Notify,
    /// The earliest time to retry refused batches.
    #[new(default)]
    again_at: Mutex<Option<Instant>>,
    #[new(value = "Arc::new(Linger::new())")]
    lingering: Arc<Linger>,
    #[new(value = "FlightLimit::of_unapplied_entries()")]
    entries: FlightLimit,
    #[new(value = "FlightLimit::of_uncommitted_entries()")]
    uncommitted: FlightLimit,
    #[new(value = "FlightLimit::of_forwards()")]
    forwards: FlightLimit,
    origins: Arc<Origins>,
    #[new(default)]
    forwarded_attempts: ForwardedAttempts,
    #[new(default)]
    in_flight: InFlight,
    #[new(default)]
    parked: Parked,
    #[new(default)]
    script_clock: ScriptClock,
    #[new(default)]
    pipeline: Pipeline,
    #[new(default)]
    long: Arc<LongBatches>,
}

/// A permit to append one entry.
struct AppendPermit {
    share: FlightShare,
    entry: OwnedSemaphorePermit,
    /// `None` while the previous entry is not committed. Scripts may run then, but nothing is appended.
    uncommitted: Option<OwnedSemaphorePermit>,
    /// The entries that its scripts run on, unless the whole log is applied.
    predecessors: Option<Predecessors>,
}

impl Proposer {
    /// Waits until the next entry may be appended.
    async fn permit(&self, last_sent: Instant) -> AppendPermit {
        // If the flusher has stopped, so does Raft.
        drop(self.core.machine.flusher().below_limit().await);
        let mut share = FlightShare::Usual;
        if let Some(spacing) = self.distance.spacing() {
            self.gather(&self.uncommitted, last_sent + spacing).await;
            share = FlightShare::of_entry(self.queue.locked().iter());
        }
        AppendPermit {
            share,
            entry: self.entries.acquire(share).await,
            uncommitted: Some(self.uncommitted.acquire(share).await),
            predecessors: None,
        }
    }

    /// Waits until the next request may be forwarded.
    async fn forward_permit(&self, last_sent: Instant) -> OwnedSemaphorePermit {
        let mut share = FlightShare::Usual;
        if let Some(spacing) = self.distance.spacing() {
            self.gather(&self.forwards, last_sent + spacing).await;
            share = FlightShare::of_request(self.queue.locked().iter());
        }
        self.forwards.acquire(share).await
    }

    /// Lets batches gather while others are in flight. Otherwise a burst would use up `limit` at the
    /// start of a round trip.
    async fn gather(&self, limit: &FlightLimit, until: Instant) {
        let queued_bytes: usize = self
            .queue
            .locked()
            .iter()
            .map(|job| job.group.bytes())
            .sum();
        if limit.units_in_flight() > 0 && queued_bytes < ENTRY_BYTES_MAX && Instant::now() < until {
            sleep_until(until).await;
        }
    }

    /// Waits briefly for expected batches.
    async fn linger(&self) {
        let is_slow = self.distance.has_slow_commits();
        // A sole voter's entries are cheap, and usually overlap with its clients' round trips.
        if self.core.alone().is_some() && !(is_slow && self.lingering.has_few_batches()) {
            return;
        }
        let waiting = || self.queue.locked().len();
        let commands = || self.queue.locked().iter().map(|job| job.group.len()).sum();
        self.lingering.wait(waiting, is_slow.then(commands)).await;
    }
}

impl Proposer {
    /// Proposes a client's batch and waits for its outcome, for a bounded time.
    pub(super) async fn propose(self: &Arc<Self>, group: Group) -> Result<AppliedBatch, Reply> {
        let _fetched = self.fetch(std::slice::from_ref(&group)).await;
        let (job, outcome) = self.client_job(group);
        if let Some(job) = self.unless_sent_alone(job) {
            self.push(job);
        }
        self.wait_for(outcome).await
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
    fn unless_sent_alone(self: &Arc<Self>, job: Job) -> Option<Job> {
        // The queue's task may be blocked with the Raft thread. A heavy batch may wait long on the
        // leader, so it must not hold a permit or a response that light ones need.
        let goes_alone =
            self.core.vitals.sidelined().is_some() || job.group.is_heavy && self.core.has_leader();
        match goes_alone.then(|| self.core.leadership()) {
            Some(Leadership::Other { term, id, member }) => {
                env::spawn(self.forward_alone(Arc::new(Leader { term, id, member }), job));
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
        self.push(Job {
            term: Some(term),
            raises: Some(level),
            ..job
        });
        matches!(outcome.await, Ok(Outcome::Done(_)))
    }

    /// Measures the link to the other members until the node stops.
    pub(super) async fn run_distance(self: Arc<Self>) {
        self.distance.run().await;
    }

    /// Serves the queue until the node stops.
    pub(super) async fn run(self: Arc<Self>) {
        let mut leadership = self.core.leadership_changes();
        let mut last_sent = Instant::now();
        loop {
            if self.is_empty() {
                self.wake.notified().await;
                continue;
            }
            let again_at = self.again_at.locked().take();
            if let Some(at) = again_at {
                // An immediate retry would be refused again.
                tokio::select! {
                    biased;
                    () = sleep_until(at) => {}
                    _ = leadership.changed() => {}
                }
                continue;
            }
            // A batch that is sent or appended without contact would have an unknown outcome.
            let leader = match self.core.has_leader() {
                true => self.core.leadership(),
                false => Leadership::Nobody,
            };
            match leader {
                Leadership::Mine { .. } if let Some(wait) = self.wait_for_followers(last_sent) => {
                    sleep(wait.min(RETRY_AFTER)).await;
                }
                Leadership::Mine { .. } if self.is_paced() => {
                    // An entry that is lost with the leadership wakes nothing.
                    drop(timeout(RETRY_AFTER, self.wake.notified()).await);
                }
                Leadership::Mine { term } => {
                    if let Some(permit) = self.early_permit(term) {
                        last_sent = Instant::now();
                        if self.append(term, permit).await.is_none() {
                            // Otherwise this would repeat until the previous entry is committed.
                            self.pipeline.reset();
                        }
                        continue;
                    }
                    // An entry that cannot reach a quorum must not delay the refusal of queued
                    // batches.
                    let permit = tokio::select! {
                        biased;
                        permit = self.permit(last_sent) => permit,
                        _ = leadership.changed() => continue,
                    };
                    if permit.share == FlightShare::Usual {
                        self.linger().await;
                    }
                    last_sent = Instant::now();
                    self.append(term, permit).await;
                }
                Leadership::Other { term, id, member } => {
                    // Requests to a dead leader keep their permits.
                    let permit = tokio::select! {
                        biased;
                        _ = leadership.changed() => continue,
                        permit = self.forward_permit(last_sent) => permit,
                    };
                    last_sent = Instant::now();
                    let jobs = self.take_for_request();
                    let (forwarded, own): (Vec<_>, Vec<_>) =
                        jobs.into_iter().partition(|job| job.term.is_some());
                    refuse(forwarded);
                    if !own.is_empty() {
                        let leader = Arc::new(Leader { term, id, member });
                        env::spawn(self.clone().forward(leader, own, Some(permit)));
                    }
                }
                Leadership::Nobody => {
                    self.expire_queued();
                    tokio::select! {
                        biased;
                        _ = leadership.changed() => {}
                        () = sleep(RETRY_AFTER) => {}
                    }
                }
            }
        }
    }

    /// How long the next entry must wait, because followers lag or one is about to take over.
    fn wait_for_followers(&self, last_sent: Instant) -> Option<Duration> {
        if self.core.log.standing().is_handing_over() {
            return Some(RETRY_AFTER);
        }
        let spacing = self.core.board.spacing();
        if spacing.is_zero() {
            return None;
        }
        Some(spacing.saturating_sub(last_sent.elapsed())).filter(|wait| !wait.is_zero())
    }

    /// A permit for scripts that run while the previous entry commits.
    fn early_permit(&self, term: u64) -> Option<AppendPermit> {
        Some(AppendPermit {
            predecessors: Some(self.uncommitted_predecessors(term)?),
            share: FlightShare::Usual,
            entry: self.entries.try_acquire_usual()?,
            uncommitted: None,
        })
    }

    /// Puts back batches that were refused before they were appended.
    fn try_again(&self, jobs: Vec<Job>) {
        let (forwarded, own): (Vec<_>, Vec<_>) =
            jobs.into_iter().partition(|job| job.term.is_some());
        refuse(forwarded);
        if own.is_empty() {
            return;
        }
        let now = Instant::now();
        let (held, expired): (Vec<_>, Vec<_>) =
            own.into_iter().partition(|job| job.may_be_held(now));
        refuse(expired);
        *self.again_at.locked() = Some(now + RETRY_AFTER);
        self.push_back_to_front(held);
        self.wake.notify_one();
    }
}

/// Answers batches that are kept out of the log: they did not happen.
fn reject(jobs: Vec<Job>, error: &Reply) {
    for job in jobs {
        job.finish(Outcome::Rejected(error.clone()));
    }
}

fn refuse(jobs: Vec<Job>) {
    for job in jobs {
        job.finish(Outcome::Refused);
    }
}
