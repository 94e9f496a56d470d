//! Forwarding: a follower sends its batches to the leader. If the response is lost, it learns their
//! outcomes from its own log.

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::{Instant, sleep, sleep_until};

use super::{Job, Outcome, RETRY_AFTER};
use crate::env;
use crate::node::core::{AskError, Core, Leadership};
use crate::node::peer::{Request, Response};
use crate::node::types::Written;
use crate::raft::entry::Group;
use crate::raft::{Member, NodeId};
use crate::resp::Reply;

/// This node's forwarded batches, by sequence number.
#[derive(Default)]
pub(in crate::node) struct Origins(Mutex<HashMap<u64, oneshot::Sender<Written>>>);

impl Origins {
    /// Completes a forwarded batch that this node has applied from its own log.
    pub(in crate::node) fn applied(&self, sequence: u64, index: u64, replies: &[Reply]) {
        let waiter = self
            .0
            .lock()
            .expect("no panic while held")
            .remove(&sequence);
        if let Some(waiter) = waiter {
            drop(waiter.send(Written {
                replies: replies.to_vec(),
                index,
            }));
        }
    }

    fn register(&self, sequence: u64) -> oneshot::Receiver<Written> {
        let (sender, receiver) = oneshot::channel();
        self.0
            .lock()
            .expect("no panic while held")
            .insert(sequence, sender);
        receiver
    }

    fn forget(&self, sequence: u64) {
        self.0
            .lock()
            .expect("no panic while held")
            .remove(&sequence);
    }
}

impl Core {
    /// Appends batches that another node forwards, if this node still leads `term`.
    pub(in crate::node) async fn append_forwarded(
        &self,
        term: u64,
        groups: Vec<Group>,
    ) -> Response {
        let queue = |group| self.queue_for_term(term, group, None);
        let waits: Vec<_> = groups.into_iter().map(queue).collect();
        let mut written = Vec::with_capacity(waits.len());
        let (mut refused, mut unknown) = (false, false);
        for wait in waits {
            match wait.await {
                Ok(Outcome::Done(Written { replies, index })) => written.push((index, replies)),
                Ok(Outcome::Refused) => refused = true,
                Ok(Outcome::Unknown) | Err(_) => unknown = true,
            }
        }
        match (unknown, refused, written.is_empty()) {
            (false, false, _) => Response::Done(written),
            (false, true, true) => Response::Refused,
            // The outcomes differ between the batches. The origin resolves them from its own log.
            _ => Response::Unknown,
        }
    }

    /// Sends batches to the leader of `term`, and settles their outcomes.
    pub(super) async fn forward(
        self: Arc<Self>,
        term: u64,
        leader: NodeId,
        member: Member,
        mut jobs: Vec<Job>,
        permit: OwnedSemaphorePermit,
    ) {
        let mut applied = Vec::with_capacity(jobs.len());
        let mut groups = Vec::with_capacity(jobs.len());
        for job in &mut jobs {
            let sequence = self.proposer.sequence.fetch_add(1, Ordering::Relaxed);
            (job.group.origin, job.group.sequence) = (self.id, sequence);
            applied.push(self.proposer.origins.register(sequence));
            groups.push(job.group.clone());
        }
        let deadline = Instant::now() + self.settings.write_timeout;
        let installed = self.machine.progress().borrow().installed;
        let request = Request::Forward { term, groups };
        let leads =
            |now: &Leadership| matches!(now, Leadership::Other { term: of, .. } if *of == term);
        let mut leadership = self.leadership_changes();
        let mut asked = std::pin::pin!(self.ask(leader, &member, &request, deadline));
        let next_leader = async { drop(leadership.wait_for(|now| !leads(now)).await) };
        let answer = tokio::select! {
            biased;
            answer = &mut asked => answer,
            // Batches for the next leader need not wait for this one's response.
            () = next_leader => {
                drop(permit);
                asked.await
            }
        };
        match answer {
            Ok(Response::Done(written)) if written.len() == jobs.len() => {
                for (job, (index, replies)) in jobs.into_iter().zip(written) {
                    self.proposer.origins.forget(job.group.sequence);
                    drop(job.done.send(Outcome::Done(Written { replies, index })));
                }
            }
            Ok(Response::Refused) | Err(AskError::NotSent) => {
                for job in &jobs {
                    self.proposer.origins.forget(job.group.sequence);
                }
                // Gives a new leader the time to become known.
                sleep(RETRY_AFTER).await;
                self.try_again(jobs);
            }
            _ if planted!("sent_again") => self.try_again(jobs),
            _ => {
                for (job, applied) in jobs.into_iter().zip(applied) {
                    env::spawn(
                        self.clone()
                            .resolve(term, installed, job, applied, deadline),
                    );
                }
            }
        }
    }

    /// Resolves the outcome of a batch whose response was lost from this node's own log.
    ///
    /// If a snapshot was `installed` since the batch was sent, it may have contained the batch
    /// unseen.
    async fn resolve(
        self: Arc<Self>,
        term: u64,
        installed: u64,
        job: Job,
        applied: oneshot::Receiver<Written>,
        deadline: Instant,
    ) {
        let mut progress = self.machine.progress();
        // Entries of the term all come before entries of a later one, and only that term's leader
        // would have appended the batch.
        let later_term = async {
            // The sender lives as long as the state machine, and so does this.
            drop(progress.wait_for(|progress| progress.term > term).await);
        };
        let sequence = job.group.sequence;
        let mut applied = applied;
        tokio::select! {
            biased;
            written = &mut applied => {
                if let Ok(written) = written {
                    drop(job.done.send(Outcome::Done(written)));
                }
            }
            () = later_term => {
                // It may have been applied just before.
                let skipped = self.machine.progress().borrow().installed != installed;
                match applied.try_recv() {
                    Ok(written) => drop(job.done.send(Outcome::Done(written))),
                    Err(_) if skipped => {
                        self.proposer.origins.forget(sequence);
                        drop(job.done.send(Outcome::Unknown));
                    }
                    Err(_) => {
                        self.proposer.origins.forget(sequence);
                        self.try_again(vec![job]);
                    }
                }
            }
            () = sleep_until(deadline) => {
                self.proposer.origins.forget(sequence);
                drop(job.done.send(Outcome::Unknown));
            }
        }
    }
}
