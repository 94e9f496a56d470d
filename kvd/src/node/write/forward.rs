//! Forwarding: a follower sends its batches to the leader. If the response is lost, or the leader
//! changes first, the follower learns their outcomes from its own log.
//!
//! A request names the term that the leader must still lead (see `forwarded`). The follower reports a
//! client that has gone meanwhile (see `withdrawal`).

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use derive_new::new;
use kvd_core::level::{CHECKED_FORWARD_LEVEL, STEPS_LEVEL};
use kvd_core::lock::Locked as _;
use kvd_core::planted;
use kvd_core::resp::Reply;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use super::flight::FlightSlot;
use super::job::{Job, Outcome, refuse};
use super::queue::JobQueue;
use super::responses::outcomes;
use super::withdrawal::watch_forwarded;
use crate::admission::Admission;
use crate::env::{self, BoxFuture, Watched as _};
use crate::metrics::command_times::CommandTimes;
use crate::node::core::{Core, Leadership};
use crate::node::messages::{BatchResult, Request};
use crate::outcome;
use crate::raft::entry::Group;
use crate::raft::large::{extra_commit_time, on_worker_if_large};
use crate::raft::{Member, NodeId};

/// The member that batches are forwarded to.
pub(super) struct Leader {
    pub(super) term: u64,
    pub(super) id: NodeId,
    pub(super) member: Member,
}

/// A request that has left this node.
#[derive(Clone)]
struct Sent {
    to: Arc<Leader>,
    at: Instant,
    /// The last snapshot installed by then. A later one may contain the batches unseen.
    installed: u64,
}

/// This node's forwarded batches, by sequence number. The state machine completes them.
pub(in crate::node) struct Origins {
    waiting: Mutex<HashMap<u64, oneshot::Sender<BatchResult>>>,
    sequence: AtomicU64,
}

impl Origins {
    /// `incarnation` keeps this run's sequence numbers distinct from those of earlier runs.
    pub(in crate::node) fn new(incarnation: u64) -> Self {
        Origins {
            waiting: Mutex::default(),
            sequence: AtomicU64::new(incarnation << 40),
        }
    }

    /// Completes a forwarded batch that this node has applied from its own log.
    pub(in crate::node) fn applied(
        &self,
        sequence: u64,
        index: u64,
        replies: &[Reply],
        times: &CommandTimes,
    ) {
        let waiter = self.waiting.locked().remove(&sequence);
        if let Some(waiter) = waiter {
            drop(waiter.send(BatchResult {
                index,
                replies: replies.to_vec(),
                times: times.clone(),
            }));
        }
    }

    /// Returns the next sequence number, and the receiver of its batch's replies.
    fn register(&self) -> (u64, oneshot::Receiver<BatchResult>) {
        let sequence = self.sequence.fetch_add(1, Ordering::Relaxed);
        let (sender, receiver) = oneshot::channel();
        self.waiting.locked().insert(sequence, sender);
        (sequence, receiver)
    }
}

/// How long a follower waits for the response of a leader that enforces deadlines.
pub(super) fn forward_patience(core: &Core) -> Duration {
    core.settings.hold + 2 * (core.settings.write_timeout + core.script_wait_max())
}

/// Sends this node's batches to the leader.
#[derive(new)]
pub(super) struct Forwarder {
    core: Arc<Core>,
    admission: Arc<Admission>,
    origins: Arc<Origins>,
    queue: Arc<JobQueue>,
}

impl Forwarder {
    /// Sends the queued batches in one request. Those that were forwarded to this node are refused.
    pub(super) fn forward_queued(self: &Arc<Self>, leader: Leader, slot: FlightSlot) {
        let jobs = self.queue.take_for_request();
        let (forwarded, own): (Vec<_>, Vec<_>) =
            jobs.into_iter().partition(|job| job.term.is_some());
        refuse(forwarded);
        if !own.is_empty() {
            env::spawn(self.clone().forward(Arc::new(leader), own, Some(slot)));
        }
    }

    /// Sends batches to the leader, and settles their outcomes.
    async fn forward(
        self: Arc<Self>,
        leader: Arc<Leader>,
        mut jobs: Vec<Job>,
        slot: Option<FlightSlot>,
    ) {
        let is_checked = self.core.feature_level() >= CHECKED_FORWARD_LEVEL;
        let mut applied = Vec::with_capacity(jobs.len());
        let mut groups = Vec::with_capacity(jobs.len());
        for job in &mut jobs {
            let (sequence, written) = self.origins.register();
            (job.group.origin, job.group.sequence) = (self.core.id, sequence);
            applied.push(written);
            let mut group = job.group.clone();
            group.grant = job.grant.filter(|_| is_checked);
            groups.push(group);
        }
        let sent = Sent {
            to: leader.clone(),
            at: Instant::now(),
            installed: self.core.machine.progress().current().installed,
        };
        let bytes = groups.iter().map(Group::bytes).sum();
        // The leader enforces the deadlines, unless it runs an older version, and the transport
        // detects a dead one.
        let patience = if is_checked || jobs.iter().any(|job| job.has_scripts) {
            forward_patience(&self.core) + 2 * extra_commit_time(bytes)
        } else {
            self.core.settings.write_timeout
        };
        let term = leader.term;
        let may_wait = slot.is_none() && self.core.feature_level() >= STEPS_LEVEL;
        let request = Arc::new(Request::Forward {
            term,
            groups,
            may_wait,
        });
        let mut asked = std::pin::pin!(async {
            let shared = request.clone();
            let encoded =
                on_worker_if_large(&*self.core.env.workers, bytes, move || shared.encode()).await;
            let answer = self
                .core
                .peers
                .call(leader.id, &leader.member.raft_addr, encoded, patience)
                .await;
            outcomes(&request, self.core.understand(answer))
        });
        let leads =
            |now: &Leadership| matches!(now, Leadership::Other { term: of, .. } if *of == term);
        let mut leadership = self.core.leadership_changes();
        let next_leader = async { drop(leadership.wait_for(|now| !leads(now)).await) };
        let answered = tokio::select! {
            biased;
            outcomes = &mut asked => outcomes,
            () = next_leader => Vec::new(),
            never = watch_forwarded(&self.core, &leader, &mut jobs, &mut applied) => match never {},
        };
        drop(slot);
        let (mut answered, mut late) = (answered.into_iter(), Vec::new());
        for (job, applied) in jobs.into_iter().zip(applied) {
            match answered.next() {
                Some(Outcome::Unknown) if planted!("sent_again") => self.queue.try_again(vec![job]),
                outcome @ (None | Some(Outcome::Unknown)) => {
                    let (answer, response) = oneshot::channel();
                    late.extend(outcome.is_none().then_some(answer));
                    env::spawn(self.clone().resolve(sent.clone(), job, applied, response));
                }
                Some(outcome) => self.settle(&sent, job, outcome),
            }
        }
        if !late.is_empty() {
            for (answer, outcome) in late.into_iter().zip(asked.await) {
                drop(answer.send(outcome));
            }
        }
    }

    /// Settles a batch by this node's own log, or by the leader's `response` if that is faster.
    async fn resolve(
        self: Arc<Self>,
        sent: Sent,
        job: Job,
        mut applied: oneshot::Receiver<BatchResult>,
        response: oneshot::Receiver<Outcome>,
    ) {
        let mut progress = self.core.machine.progress();
        // Only the leader of that term could have appended the batch, and all its entries precede
        // those of later terms.
        let later_term = async {
            // The state machine owns the sender and outlives this wait.
            drop(progress.wait_for(|now| now.term > sent.to.term).await);
        };
        let response = async {
            let outcome = response.await.unwrap_or(Outcome::Unknown);
            if matches!(outcome, Outcome::Unknown) {
                let deadline = sent.at + self.core.settings.write_timeout;
                sleep_until(deadline.max(Instant::now() + self.core.peer_timeout())).await;
            }
            outcome
        };
        let done = |result| job.applied_here(result);
        let outcome = tokio::select! {
            biased;
            written = &mut applied => written.map_or(Outcome::Unknown, done),
            () = later_term => {
                let skipped = self.core.machine.progress().current().installed != sent.installed;
                // It may have been applied just before.
                match applied.try_recv() {
                    Ok(written) => done(written),
                    Err(_) if skipped => Outcome::Unknown,
                    Err(_) => Outcome::Refused,
                }
            }
            outcome = response => outcome,
        };
        self.settle(&sent, job, outcome);
    }

    fn settle(self: &Arc<Self>, sent: &Sent, mut job: Job, outcome: Outcome) {
        self.origins.waiting.locked().remove(&job.group.sequence);
        match outcome {
            Outcome::Refused => {
                // The time that its script ran, or that the leader stalled, was no wait for a leader.
                let is_over = job.hold_until <= Instant::now();
                if is_over && !job.is_renewed && (job.has_scripts || job.is_unattended()) {
                    job.hold_until += sent.at.elapsed();
                    job.is_renewed = true;
                }
                self.queue.try_again(vec![job]);
            }
            Outcome::SendAlone => drop(env::spawn(self.forward_alone(sent.to.clone(), job))),
            outcome => job.finish(outcome),
        }
    }

    /// Boxed, because `forward` leads here.
    pub(super) fn forward_alone(
        self: &Arc<Self>,
        leader: Arc<Leader>,
        job: Job,
    ) -> BoxFuture<'static, ()> {
        let this = self.clone();
        Box::pin(async move {
            let Ok(_grant) = this.admission.forwards.take(&job.ticket, 1).await else {
                return job.finish(Outcome::Rejected(outcome::overloaded()));
            };
            if job.done.is_closed() {
                return;
            }
            match this.core.leadership() {
                Leadership::Other { term, .. } if term == leader.term => {
                    this.forward(leader, vec![job], None).await
                }
                _ => this.queue.try_again(vec![job]),
            }
        })
    }
}
