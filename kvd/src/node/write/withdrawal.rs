//! Takes a forwarded batch back from the leader, when its client has gone or has timed out.
//!
//! The leader confirms a cancellation only if the batch will stay out of the log. The follower then
//! answers that batch at once, although the other batches of its request are still waiting.
//!
//! A pop that is in the log cannot be taken back, so its reply must not wait for a leader that stalls.
//! The follower answers it as soon as it has applied the entry itself.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use kvd_core::level::STEPS_LEVEL;
use kvd_core::lock::Locked as _;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::forward::Leader;
use super::job::{Job, Outcome};
use crate::admission::Cancellation;
use crate::admission::limits::WAKE_INTERVAL;
use crate::node::core::Core;
use crate::node::messages::{BatchResult, Request, Response};
use crate::outcome;
use crate::raft::NodeId;

/// The most reports on writes that one request has in flight.
const REPORTS_MAX: usize = 32;

/// On the leader: the other members' blocking pops, by origin and sequence, until their append. They
/// leave the queue earlier, while the scripts of their entry run.
#[derive(Default)]
pub(super) struct ForwardedAttempts(Mutex<BTreeMap<(NodeId, u64), Arc<Cancellation>>>);

/// The pops of one request. Dropping it forgets them.
pub(super) struct RegisteredAttempts<'a> {
    attempts: &'a ForwardedAttempts,
    names: Vec<(NodeId, u64)>,
}

impl ForwardedAttempts {
    pub(super) fn register(&self, jobs: &[Job]) -> RegisteredAttempts<'_> {
        let mut names = Vec::new();
        for job in jobs.iter().filter(|job| job.group.is_attempt) {
            if let Some(client) = &job.ticket.cancellation {
                let name = (job.group.origin, job.group.sequence);
                self.0.locked().insert(name, client.clone());
                names.push(name);
            }
        }
        RegisteredAttempts {
            attempts: self,
            names,
        }
    }

    /// Returns whether the pop is now certain to stay out of the log.
    pub(super) fn withdraw(&self, origin: NodeId, sequence: u64) -> bool {
        let attempts = self.0.locked();
        let Some(client) = attempts.get(&(origin, sequence)) else {
            return false;
        };
        client.cancel();
        true
    }

    /// The last check before `jobs` are appended. Returns false if one of them is a withdrawn pop.
    pub(super) fn end_withdrawals(&self, jobs: &[Job]) -> bool {
        let mut attempts = self.0.locked();
        if jobs.iter().any(Job::is_withdrawn) {
            return false;
        }
        for job in jobs.iter().filter(|job| job.group.is_attempt) {
            attempts.remove(&(job.group.origin, job.group.sequence));
        }
        true
    }
}

impl Drop for RegisteredAttempts<'_> {
    fn drop(&mut self) {
        for name in &self.names {
            self.attempts.0.locked().remove(name);
        }
    }
}

/// On a follower: reports to the leader when the clients of forwarded batches close or are cancelled.
/// Answers the pops that this node has `applied`.
pub(super) async fn watch_forwarded(
    core: &Core,
    leader: &Leader,
    jobs: &mut [Job],
    applied: &mut [oneshot::Receiver<BatchResult>],
) -> Infallible {
    let attempts = FuturesUnordered::new();
    let mut writes = Vec::new();
    for (job, applied) in jobs.iter_mut().zip(applied) {
        if job.group.is_attempt {
            attempts.push(watch_attempt(core, leader, job, applied));
        } else {
            writes.push(job);
        }
    }
    let (_, never) = tokio::join!(attempts.count(), report_writers(core, leader, &mut writes));
    never
}

async fn watch_attempt(
    core: &Core,
    leader: &Leader,
    job: &mut Job,
    applied: &mut oneshot::Receiver<BatchResult>,
) {
    let written = tokio::select! {
        biased;
        written = &mut *applied => written,
        () = report_withdrawal(core, leader, job) => return,
    };
    // A receiver must not be polled after its end.
    (_, *applied) = oneshot::channel();
    if let Ok(result) = written {
        finish_early(job, job.applied_here(result));
    }
}

/// The job keeps its place in the request. With a closed channel it is never proposed again.
fn finish_early(job: &mut Job, outcome: Outcome) {
    let (closed, _) = oneshot::channel();
    drop(std::mem::replace(&mut job.done, closed).send(outcome));
}

/// Reports without a delay, since the pop would lose its element if it were appended meanwhile.
async fn report_withdrawal(core: &Core, leader: &Leader, job: &mut Job) {
    let Some(client) = job.ticket.cancellation.clone() else {
        return;
    };
    tokio::select! {
        biased;
        () = client.cancelled() => {}
        () = job.done.closed() => {}
    }
    while !report(core, leader, job, true).await {
        sleep(WAKE_INTERVAL).await;
    }
}

async fn report_writers(core: &Core, leader: &Leader, jobs: &mut [&mut Job]) -> Infallible {
    let mut known = vec![None; jobs.len()];
    loop {
        sleep(WAKE_INTERVAL).await;
        let mut reports = Vec::new();
        for (job, known) in jobs.iter_mut().zip(&mut known) {
            job.ticket.watch_client();
            let is_cancelled = job.ticket.is_cancelled();
            let is_news = (is_cancelled || job.ticket.is_closed()) && *known < Some(is_cancelled);
            if is_news && reports.len() < REPORTS_MAX {
                reports.push(async move {
                    if report(core, leader, job, is_cancelled).await {
                        *known = Some(is_cancelled);
                    }
                });
            }
        }
        join_all(reports).await;
    }
}

/// Returns whether the leader has confirmed the report.
async fn report(core: &Core, leader: &Leader, job: &mut Job, is_cancelled: bool) -> bool {
    if !takes_reports(core, leader) {
        return false;
    }
    let request = Request::ClientGone {
        sequence: job.group.sequence,
        is_cancelled,
    };
    let deadline = Instant::now() + core.peer_timeout();
    let response = core
        .ask(leader.id, &leader.member, &request, deadline)
        .await;
    let is_confirmed = matches!(response, Ok(Response::Reply(_)));
    if is_confirmed && is_cancelled {
        finish_early(job, Outcome::Rejected(outcome::overloaded()));
    }
    is_confirmed
}

/// Release 0.6.0 is the first that knows the request, and the first that reports its progress.
fn takes_reports(core: &Core, leader: &Leader) -> bool {
    core.feature_level() >= STEPS_LEVEL
        || core
            .board
            .report_of(leader.id, Duration::MAX)
            .is_some_and(|report| report.fitness.progress.is_some())
}
