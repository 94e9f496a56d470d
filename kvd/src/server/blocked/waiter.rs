//! One blocked client, shared by its connection and the dispatcher.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use bytes::Bytes;
use derive_new::new;
use kvd_core::command::data::blocking::Blocking;
use kvd_core::command::data::wait_queue::Queue;
use kvd_core::keyspace::{Db, SlotUse};
use kvd_core::planted;
use kvd_core::resp::Reply;
use tokio::sync::watch;

use crate::admission::{Cancellation, Ticket, WorkClass};
use crate::raft::entry::{Group, GroupBuilder, Rule};
use crate::server::proposed::{BatchError, Proposed};

/// Checks a waiter's permissions against the node's current users, and returns its grant.
pub(crate) type Recheck = Box<dyn Fn() -> Result<Option<u64>, Reply> + Send + Sync>;

#[derive(new)]
pub(crate) struct Waiter {
    pub(crate) command: Blocking,
    /// `None` if no shard could execute it.
    pub(super) slot: Option<SlotUse>,
    pub(super) db: Db,
    /// See [`Group::author`].
    author: Option<u64>,
    pub(super) recheck: Recheck,
    #[new(value = "watch::Sender::new(State::Waiting)")]
    state: watch::Sender<State>,
    #[new(default)]
    was_refused: AtomicBool,
    /// Cancelling it withdraws the attempt in flight, and allows no other.
    #[new(default)]
    pub(crate) withdrawal: Arc<Cancellation>,
}

/// How a blocking command's attempt or wait has ended.
#[derive(Clone)]
pub(crate) enum Served {
    /// The reply, with the attempt that gave it.
    Reply(Reply, Option<LoggedAttempt>),
    /// See [`BatchError::Misplaced`].
    Misplaced,
    /// An XREAD has a long reply, so this request executes as an ordinary read.
    Read(Vec<Bytes>),
}

/// An attempt that is in the log.
#[derive(Clone, Copy)]
pub(crate) struct LoggedAttempt {
    pub(crate) index: u64,
    /// `None` if the leader has not reported it.
    pub(crate) execution: Option<Duration>,
}

impl Served {
    pub(crate) fn is_timeout(&self) -> bool {
        matches!(self, Served::Reply(Reply::NullArray, _))
    }
}

impl From<Reply> for Served {
    fn from(reply: Reply) -> Self {
        Served::Reply(reply, None)
    }
}

impl From<BatchError> for Served {
    fn from(error: BatchError) -> Self {
        match error {
            BatchError::Misplaced => Served::Misplaced,
            error => error.into_reply().into(),
        }
    }
}

/// For a batch of one command.
impl From<Proposed> for Served {
    fn from(proposed: Proposed) -> Self {
        let execution = match &proposed {
            Proposed::Executed { times, .. } => times.total(),
            Proposed::Skipped { .. } | Proposed::Failed(_) => None,
        };
        let attempt = proposed
            .index()
            .map(|index| LoggedAttempt { index, execution });
        let reply = proposed.into_single();
        reply.map_or_else(Served::from, |reply| Served::Reply(reply, attempt))
    }
}

/// Why an attempt is expected to take something.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AttemptBasis {
    /// A view after a read barrier has it.
    Barrier,
    /// This node's view has it, which may be stale.
    LocalView,
}

enum State {
    Waiting,
    /// An attempt is proposed, and only its outcome may end the wait.
    Attempting,
    Done(Served),
    Gone,
}

impl Waiter {
    /// Whether it has a share of what a view shows: it waits, or an attempt is on its way for that.
    #[expect(clippy::disallowed_methods, reason = "the guard ends here")]
    pub(super) fn has_share(&self) -> bool {
        match *self.state.borrow() {
            State::Waiting => !self.withdrawal.is_cancelled(),
            State::Attempting => true,
            State::Done(_) | State::Gone => false,
        }
    }

    /// Whether its last attempt was refused. Only a barrier shows whether the cause has passed.
    pub(super) fn needs_barrier(&self) -> bool {
        self.was_refused.load(SeqCst)
    }

    pub(super) fn queues(&self) -> impl Iterator<Item = Queue> {
        self.command.queues(self.db)
    }

    /// Waits until the client has neither an attempt in flight nor a reply.
    pub(crate) async fn idle(&self) {
        self.until(|state| matches!(state, State::Waiting)).await;
    }

    /// Waits for the reply.
    pub(crate) async fn served(&self) -> Served {
        let mut states = self.state.subscribe();
        match states
            .wait_for(|state| matches!(state, State::Done(_)))
            .await
            .as_deref()
        {
            Ok(State::Done(served)) => served.clone(),
            _ => unreachable!("this waiter owns the sender"),
        }
    }

    /// Ends the wait with `served`, unless an attempt is in the log already and succeeds.
    pub(crate) async fn end(&self, served: Served) {
        self.withdrawal.cancel();
        loop {
            self.until(|state| !matches!(state, State::Attempting))
                .await;
            self.stop_waiting(State::Done(served.clone()));
            #[expect(clippy::disallowed_methods, reason = "the guard ends here")]
            let has_ended = matches!(*self.state.borrow(), State::Done(_) | State::Gone);
            if has_ended {
                return;
            }
        }
    }

    pub(super) fn leave(&self) {
        self.withdrawal.cancel();
        self.state.send_replace(State::Gone);
    }

    pub(crate) fn batch(&self, args: &[impl AsRef<[u8]>]) -> Group {
        let mut builder = GroupBuilder::new(Rule::Each);
        builder.command(args);
        let mut batch = builder.finish();
        (batch.db, batch.author) = (self.db, self.author);
        batch
    }

    /// The batch of an attempt. With a `grant`, the leader checks the user in place of a barrier.
    pub(crate) fn attempt(&self, args: &[Bytes], grant: Option<u64>) -> Group {
        let mut batch = self.batch(args);
        let bytes = batch.bytes();
        batch.grant = grant;
        batch.is_attempt = true;
        batch.ticket = Some(Ticket::new(
            WorkClass::of_bytes(bytes),
            bytes,
            (!planted!("kept_pop")).then(|| self.withdrawal.clone()),
        ));
        batch
    }

    /// Ends the wait, unless an attempt is in flight.
    pub(super) fn end_if_idle(&self, served: Served) {
        self.stop_waiting(State::Done(served));
    }

    /// Returns false if the client no longer waits, or has another attempt.
    pub(super) fn begin_attempt(&self) -> bool {
        !self.withdrawal.is_cancelled() && self.stop_waiting(State::Attempting)
    }

    /// Without `served`, the client waits again.
    pub(super) fn end_attempt(&self, served: Option<Served>, was_refused: bool) {
        self.was_refused.store(was_refused, SeqCst);
        self.state.send_modify(|state| {
            if matches!(state, State::Attempting) {
                *state = served.map_or(State::Waiting, State::Done);
            }
        });
    }

    /// Moves from [`State::Waiting`] to `next`, and returns whether it did.
    fn stop_waiting(&self, next: State) -> bool {
        self.state.send_if_modified(|state| {
            let waits = matches!(state, State::Waiting);
            if waits {
                *state = next;
            }
            waits
        })
    }

    async fn until(&self, reached: impl FnMut(&State) -> bool) {
        // This waiter owns the sender.
        drop(self.state.subscribe().wait_for(reached).await);
    }
}
