//! A command batch on its way into the log, and what can become of it.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kvd_core::resp::Reply;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::admission::{Ticket, WorkClass};
use crate::metrics::command_times::CommandTimes;
use crate::node::disk::{self, RoomWait};
use crate::node::messages::BatchResult;
use crate::raft::apply::costs::BatchKind;
use crate::raft::apply::entries::batch::{META_EVICT, META_INDEX, META_SHARD};
use crate::raft::apply::entries::outcome::AppliedBatch;
use crate::raft::apply::scripts::rehearsal::has_scripts;
use crate::raft::entry::Group;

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
    /// It may be applied later, but its entry has missed its deadline.
    TimedOut,
    /// It was not applied. It is long, so it must be forwarded in a request of its own.
    SendAlone,
}

/// The batches that may leave while others are delayed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Eligible {
    All,
    /// Ticks, membership changes and the like, which cause little work.
    Bookkeeping,
    /// Also the eviction that writes are waiting for.
    BookkeepingAndEvictions,
    /// Also whatever else frees a short disk.
    BookkeepingAndDeletions,
}

impl Eligible {
    pub(super) fn includes(self, job: &Job) -> bool {
        match self {
            Eligible::All => true,
            // The queue refuses such a batch.
            _ if job.done.is_closed() || job.ticket.is_cancelled() => false,
            Eligible::Bookkeeping => job.is_bookkeeping(),
            Eligible::BookkeepingAndEvictions => job.is_bookkeeping() || job.is_eviction(),
            Eligible::BookkeepingAndDeletions => {
                job.is_bookkeeping() || job.is_eviction() || job.is_deletion()
            }
        }
    }
}

/// A batch that waits for its outcome.
pub(super) struct Job {
    pub(super) group: Group,
    pub(super) ticket: Ticket,
    /// Found on the client's thread, since a transaction may have millions of commands.
    pub(super) has_scripts: bool,
    /// These two are computed when they are first needed.
    pub(super) kind: OnceLock<Option<BatchKind>>,
    pub(super) grows: OnceLock<bool>,
    /// How long it is expected to execute; zero for a short batch.
    pub(super) expected_time: Duration,
    /// The deadline for finding a leader.
    pub(super) hold_until: Instant,
    /// Set for a forwarded batch: it is appended only if this node leads this term, and is never
    /// held.
    pub(super) term: Option<u64>,
    /// The feature level that its entry raises the cluster to.
    pub(super) raises: Option<u16>,
    /// See [`Group::grant`], which must not reach the log.
    pub(super) grant: Option<u64>,
    /// It was forwarded together with other batches, which wait for the same response.
    pub(super) shares_response: bool,
    /// It was forwarded in one of the limited requests that its follower's short batches need.
    pub(super) blocks_follower: bool,
    /// The hold has been started again after a long wait on the leader.
    pub(super) is_renewed: bool,
    /// It is appended even if it changes nothing, for example because its round has failed.
    pub(super) must_be_logged: bool,
    /// What the disk guard has counted for it. A deletion on a short disk passes uncounted.
    pub(super) admitted_bytes: usize,
    /// Set once the disk has lacked room for it.
    pub(super) room_wait: Option<Arc<RoomWait>>,
    pub(super) done: oneshot::Sender<Outcome>,
}

impl AsRef<Ticket> for Job {
    fn as_ref(&self) -> &Ticket {
        &self.ticket
    }
}

impl Job {
    pub(super) fn new(mut group: Group, hold: Duration) -> (Job, oneshot::Receiver<Outcome>) {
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
            grows: OnceLock::new(),
            expected_time: Duration::ZERO,
            hold_until: Instant::now() + hold,
            term: None,
            raises: None,
            shares_response: false,
            blocks_follower: false,
            is_renewed: false,
            must_be_logged: false,
            admitted_bytes: 0,
            room_wait: None,
            done,
        };
        (job, outcome)
    }

    /// The versions of the users that have allowed its commands.
    pub(super) fn grants(&self) -> impl Iterator<Item = u64> {
        let senders = self.group.senders().iter();
        let of_senders = senders.filter_map(|sender| sender.grant);
        self.grant.into_iter().chain(of_senders)
    }

    /// The outcome of a forwarded batch that this node has applied from its own log.
    pub(super) fn applied_here(&self, result: BatchResult) -> Outcome {
        // Only the leader has run the scripts.
        let times = if self.has_scripts {
            CommandTimes::default()
        } else {
            result.times
        };
        Outcome::Done(AppliedBatch::decode(
            result.index,
            result.replies,
            times,
            &self.group,
        ))
    }

    pub(super) fn finish(self, outcome: Outcome) {
        // The client may have disconnected.
        drop(self.done.send(outcome));
    }

    /// Whether it is a blocking pop that its client no longer wants.
    pub(super) fn is_withdrawn(&self) -> bool {
        self.group.is_attempt && (self.ticket.is_cancelled() || self.done.is_closed())
    }

    /// Whether an error would lose this write, because its client has left and cannot repeat it.
    pub(super) fn is_unattended(&self) -> bool {
        self.ticket.is_closed() && !self.group.is_attempt
    }

    /// Whether it may still wait for a leader.
    pub(super) fn may_be_held(&self, now: Instant) -> bool {
        self.hold_until > now && self.term.is_none() && !self.group.is_attempt
    }

    /// Whether one of its commands may grow the data. What a script does shows only when it runs.
    pub(super) fn grows(&self) -> bool {
        *self.grows.get_or_init(|| disk::grows(&self.group))
    }

    /// Whether it can only shrink the data. A blocking pop must stay where it can be withdrawn.
    pub(super) fn is_deletion(&self) -> bool {
        !(self.group.is_internal() || self.has_scripts || self.group.is_attempt || self.grows())
    }

    fn is_eviction(&self) -> bool {
        self.group.internal_command() == Some(META_EVICT)
    }

    /// The steps that fill an index, move slots or evict keys are internal too, but they are bulk writes.
    fn is_bookkeeping(&self) -> bool {
        let command = self.group.internal_command();
        self.group.is_internal() && !matches!(command, Some(META_EVICT | META_INDEX | META_SHARD))
    }

    /// Whether this is a step of a membership change or other bookkeeping, which never gets BUSY.
    pub(super) fn waits_for_scripts(&self) -> bool {
        self.raises.is_some() || self.group.is_internal() && !self.group.is_empty()
    }
}

/// Answers batches that are kept out of the log: they did not happen.
pub(super) fn reject(jobs: Vec<Job>, error: &Reply) {
    for job in jobs {
        job.finish(Outcome::Rejected(error.clone()));
    }
}

pub(super) fn refuse(jobs: Vec<Job>) {
    for job in jobs {
        job.finish(Outcome::Refused);
    }
}
