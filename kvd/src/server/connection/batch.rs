//! The steps that a connection has received and not yet answered.

use std::collections::VecDeque;

use kvd_core::command::{Action, Batching, Effect, Flags};
use kvd_core::resp::Reply;

use crate::admission::limits::BATCH_BYTES_MAX;
use crate::server::request::Request;
use crate::server::session::{Watched, watched_bytes};

/// The most steps in a batch, which bounds the memory that a pipeline holds.
const STEPS_MAX: usize = 1024;

/// A batch of this size may have filled the receive window of a new connection.
const BULK_BYTES: usize = 32 << 10;

/// An idle connection keeps memory for this many steps.
const STEPS_KEPT: usize = 16;

/// The work for one reply. A batch is cut only between steps.
pub(super) enum BatchStep {
    /// A reply that needs no execution but has to keep its place.
    Reply(Reply),
    /// A read or a write. An [attempt](Self::attempt) becomes `Blocking` if it has to run alone.
    Command(Request),
    /// A read or a write that may wait for a key.
    Blocking(Request),
    /// A command about the connection, the node or the cluster. One in a transaction has no action
    /// yet, since that depends on the commands before it.
    Local(Request, Option<Box<Action>>),
    Transaction(Box<TransactionStep>),
}

/// An EXEC with its queued commands.
pub(super) struct TransactionStep {
    pub(super) exec: Request,
    /// None of them blocks or is a transaction.
    pub(super) parts: Vec<BatchStep>,
    pub(super) watched: Watched,
    /// It is the last step of its batch, and begins when the earlier replies are written.
    pub(super) runs_alone: bool,
    /// MONITOR shows it after its outcome is known. Other steps appear when they are parsed.
    pub(super) is_shown_late: bool,
}

impl BatchStep {
    /// The parts of a transaction, or else the step itself.
    #[inline]
    pub(super) fn parts(&self) -> &[BatchStep] {
        match self {
            BatchStep::Transaction(transaction) => &transaction.parts,
            _ => std::slice::from_ref(self),
        }
    }

    pub(super) fn parts_mut(&mut self) -> &mut [BatchStep] {
        match self {
            BatchStep::Transaction(transaction) => &mut transaction.parts,
            _ => std::slice::from_mut(self),
        }
    }

    /// The request that its reply answers, unless that reply is known.
    pub(super) fn request(&self) -> Option<&Request> {
        match self {
            BatchStep::Reply(_) => None,
            BatchStep::Command(request)
            | BatchStep::Blocking(request)
            | BatchStep::Local(request, _) => Some(request),
            BatchStep::Transaction(transaction) => Some(&transaction.exec),
        }
    }

    /// The requests of its parts.
    pub(super) fn requests(&self) -> impl Iterator<Item = &Request> + Clone {
        self.parts().iter().filter_map(BatchStep::request)
    }

    /// Its reads and writes that never wait.
    #[inline]
    pub(super) fn commands(&self) -> impl Iterator<Item = &Request> + Clone {
        self.parts().iter().filter_map(|part| match part {
            BatchStep::Command(request) => Some(request),
            _ => None,
        })
    }

    #[inline]
    pub(super) fn has_commands(&self) -> bool {
        self.commands().next().is_some()
    }

    #[inline]
    pub(super) fn writes(&self) -> bool {
        self.commands().any(|request| request.spec.is_write())
    }

    /// Its request, if that is a blocking pop which may share a proposal.
    #[inline]
    pub(super) fn attempt(&self) -> Option<&Request> {
        match self {
            BatchStep::Command(request) if request.is_attempt => Some(request),
            _ => None,
        }
    }

    /// Whether it is a WAIT or a WAITAOF.
    pub(super) fn is_wait(&self) -> bool {
        matches!(self, BatchStep::Local(_, Some(action)) if awaited_replicas(action).is_some())
    }

    /// Its PUBLISH and SPUBLISH requests.
    pub(super) fn messages(&self) -> impl Iterator<Item = &Request> {
        let publishes = Flags::PUBSUB.with(Flags::MAY_REPLICATE);
        self.requests()
            .filter(move |request| request.spec.has(publishes))
    }

    pub(super) fn publishes(&self) -> bool {
        self.messages().next().is_some()
    }

    /// The keys that must be unchanged, if there are any.
    pub(super) fn watched(&self) -> Option<&Watched> {
        match self {
            BatchStep::Transaction(step) if !step.watched.is_empty() => Some(&step.watched),
            _ => None,
        }
    }

    /// About its size in memory, and in a log entry.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        match self {
            BatchStep::Reply(reply) => reply.bytes(),
            BatchStep::Transaction(transaction) => {
                let watched = watched_bytes(transaction.watched.keys().map(|(_, key)| key));
                watched + self.requests().map(Request::bytes).sum::<usize>()
            }
            _ => self.request().map_or(0, Request::bytes),
        }
    }

    /// Whether it waits for the replies of all earlier steps, and all later requests wait for it.
    #[inline]
    pub(super) fn runs_alone(&self) -> bool {
        match self {
            BatchStep::Reply(_) | BatchStep::Command(_) => false,
            BatchStep::Blocking(_) => true,
            BatchStep::Local(request, action) => {
                request.spec.batching() != Batching::Joins && !request.is_met_by_commit
                    || matches!(action.as_deref(), Some(Action::ConstantReply))
            }
            BatchStep::Transaction(transaction) => transaction.runs_alone,
        }
    }
}

/// The replicas that a WAIT or a WAITAOF asks for.
pub(super) fn awaited_replicas(action: &Action) -> Option<u64> {
    match action {
        Action::Effect(Effect::Wait { replicas, .. }) | Action::WaitAof { replicas, .. } => {
            Some(*replicas)
        }
        _ => None,
    }
}

/// The reads and writes of these steps.
#[inline]
pub(super) fn commands(steps: &[BatchStep]) -> impl Iterator<Item = &Request> + Clone {
    steps.iter().flat_map(BatchStep::commands)
}

/// Steps in the order of their replies.
#[derive(Default)]
pub(super) struct Batch {
    /// Always contiguous.
    steps: VecDeque<BatchStep>,
    bytes: usize,
    is_closed: bool,
    has_attempt: bool,
}

impl Batch {
    #[inline]
    pub(super) fn push(&mut self, step: BatchStep) {
        let bytes = step.bytes();
        self.bytes += bytes;
        self.has_attempt |= step.attempt().is_some();
        self.is_closed |= step.runs_alone()
            // The next request must find the documents of a dropped index gone.
            || step.commands().any(Request::changes_index)
            || self.steps.len() + 1 >= STEPS_MAX
            || self.bytes + bytes > BATCH_BYTES_MAX;
        self.steps.push_back(step);
        if !self.steps.as_slices().1.is_empty() {
            self.steps.make_contiguous();
        }
    }

    /// Whether it must be executed before the next request is parsed.
    pub(super) fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Whether a step that is added now may have to wait for a blocking pop.
    pub(super) fn has_attempt(&self) -> bool {
        self.has_attempt
    }

    /// Whether its client may be sending faster than the kernel's buffer allows.
    pub(super) fn is_bulk(&self) -> bool {
        (BULK_BYTES..=BATCH_BYTES_MAX).contains(&self.bytes)
    }

    /// The size of the steps that it has had since it was last empty.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn len(&self) -> usize {
        self.steps.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    #[inline]
    pub(super) fn steps(&mut self) -> &mut [BatchStep] {
        self.steps.as_mut_slices().0
    }

    /// Takes the first step, which must exist. After the last one the batch is open again.
    #[inline]
    pub(super) fn pop(&mut self) -> BatchStep {
        let step = self.steps.pop_front().expect("the caller has seen a step");
        self.reopen_if_empty();
        step
    }

    /// Drops the first `count` steps, which have been answered.
    pub(super) fn discard(&mut self, count: usize) {
        if count == self.steps.len() {
            self.steps.clear();
        } else {
            self.steps.drain(..count);
        }
        self.reopen_if_empty();
    }

    #[inline]
    fn reopen_if_empty(&mut self) {
        if self.steps.is_empty() {
            // This also rewinds the ring, so the next steps are contiguous.
            self.steps.clear();
            self.steps.shrink_to(STEPS_KEPT);
            self.bytes = 0;
            self.is_closed = false;
            self.has_attempt = false;
        }
    }
}
