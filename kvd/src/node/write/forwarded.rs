//! The leader's side of forwarding.
//!
//! Forwarded batches wait in the leader's queue like its own. A long one that has to wait is sent again
//! in a request of its own.

use std::sync::Arc;
use std::time::Duration;

use derive_new::new;
use kvd_core::level::{CHECKED_FORWARD_LEVEL, MIXED_OUTCOMES_LEVEL, STEPS_LEVEL};
use kvd_core::resp::Reply;
use tokio::time::Instant;

use super::forward::forward_patience;
use super::job::{Job, Outcome};
use super::queue::JobQueue;
use super::responses::response;
use super::withdrawal::ForwardedAttempts;
use crate::node::core::Core;
use crate::node::messages::Response;
use crate::node::peer::publish::Publisher;
use crate::raft::NodeId;
use crate::raft::apply::fetch::starts_with_blocking;
use crate::raft::entry::Group;
use crate::raft::steps::StepMark;

/// Receives the batches of other members.
#[derive(new)]
pub(super) struct ForwardedBatches {
    core: Arc<Core>,
    queue: Arc<JobQueue>,
    attempts: Arc<ForwardedAttempts>,
    publisher: Arc<Publisher>,
}

impl ForwardedBatches {
    /// Appends batches that another node forwards, if this node still leads `term`.
    pub(super) async fn append(&self, term: u64, groups: Vec<Group>, may_wait: bool) -> Response {
        let shares_response =
            groups.len() > 1 && self.core.feature_level() >= CHECKED_FORWARD_LEVEL;
        let blocks_follower =
            shares_response || !may_wait && self.core.feature_level() >= STEPS_LEVEL;
        // If the outcomes differ, such a follower looks for each batch in its log.
        let must_be_logged = groups.len() > 1 && self.core.feature_level() < MIXED_OUTCOMES_LEVEL;
        // The follower needs a definite answer before its own deadline.
        let deadline =
            Instant::now() + forward_patience(&self.core) - self.core.settings.write_timeout;
        let publishing_origin = groups
            .iter()
            .find(|group| returns_messages(group))
            .map(|group| group.origin);
        let mut jobs = Vec::with_capacity(groups.len());
        let queue = |mut group: Group| {
            group.is_attempt = begins_with_pop(&group);
            let commands = group.len().max(1);
            let (mut job, outcome) = Job::new(group, Duration::ZERO);
            job.ticket.deadline = deadline;
            job.ticket.cancellation = (!job.group.is_internal()).then(Arc::default);
            jobs.push(Job {
                term: Some(term),
                shares_response,
                blocks_follower,
                must_be_logged,
                ..job
            });
            (outcome, commands)
        };
        let waits: Vec<_> = groups.into_iter().map(queue).collect();
        let _registered = self.attempts.register(&jobs);
        self.queue.push_all(jobs);
        let level = self.core.feature_level();
        let mut outcomes = Vec::with_capacity(waits.len());
        for (wait, commands) in waits {
            outcomes.push((wait.await.unwrap_or(Outcome::Unknown), commands));
        }
        if let Some(origin) = publishing_origin {
            // Otherwise the returned messages could overtake those of earlier scripts.
            self.publisher.flush(origin).await;
        }
        response(outcomes, level)
    }

    /// Marks the ticket of a batch from `origin`. The answer is a refusal if that may be too late.
    pub(super) fn client_gone(
        &self,
        origin: NodeId,
        sequence: u64,
        is_cancelled: bool,
    ) -> Response {
        let is_in_time = is_cancelled && self.attempts.withdraw(origin, sequence)
            || self.queue.mark_client(origin, sequence, is_cancelled);
        if is_in_time {
            Response::Reply(Reply::Ok)
        } else {
            Response::Refused
        }
    }
}

/// Whether the origin publishes messages of the batch's scripts when it gets the response.
fn returns_messages(group: &Group) -> bool {
    let steps = group.steps.as_ref();
    steps.is_some_and(|steps| steps.contains(StepMark::BeginsReturningMessages))
}

/// Restores [`Group::is_attempt`], which is not on the wire. A pop inside a transaction never waits.
fn begins_with_pop(group: &Group) -> bool {
    match &group.steps {
        Some(steps) => steps.at(0) == StepMark::BeginsAttempt,
        None => group.len() == 1 && starts_with_blocking(group),
    }
}
