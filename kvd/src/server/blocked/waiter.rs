//! One blocked client, shared by its connection and the dispatcher.

use bytes::Bytes;
use derive_new::new;
use kvd_core::command::data::blocking::{Blocking, came_too_late};
use kvd_core::command::data::wait_queue::Queue;
use kvd_core::keyspace::{Db, SlotUse};
use kvd_core::resp::Reply;
use tokio::sync::watch;

use crate::raft::entry::{Group, GroupBuilder, Rule};
use crate::server::host::Host;
use crate::server::proposed::{BatchError, Proposed};

/// Checks a waiter's permissions against the node's current users.
pub(crate) type Recheck = Box<dyn Fn() -> Result<(), Reply> + Send + Sync>;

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
}

/// How a blocking command's attempt or wait has ended.
#[derive(Clone)]
pub(crate) enum Served {
    /// The reply, with the log index of the attempt that gave it.
    Reply(Reply, Option<u64>),
    /// See [`BatchError::Misplaced`].
    Misplaced,
    /// An XREAD has a long reply, so this request executes as an ordinary read.
    Read(Vec<Bytes>),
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
        let index = proposed.index();
        let reply = proposed.into_single();
        reply.map_or_else(Served::from, |reply| Served::Reply(reply, index))
    }
}

enum State {
    Waiting,
    /// An attempt is proposed, and only its outcome may end the wait.
    Attempting,
    Done(Served),
    Gone,
}

impl Waiter {
    #[expect(clippy::disallowed_methods, reason = "the guard ends here")]
    pub(super) fn is_waiting(&self) -> bool {
        matches!(*self.state.borrow(), State::Waiting)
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

    /// Ends the wait with `served`, unless an attempt in flight succeeds.
    pub(crate) async fn end(&self, served: Served) {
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
        self.state.send_replace(State::Gone);
    }

    pub(crate) fn batch(&self, args: &[impl AsRef<[u8]>]) -> Group {
        let mut builder = GroupBuilder::new(Rule::Each);
        builder.command(args);
        let mut batch = builder.finish();
        (batch.db, batch.author) = (self.db, self.author);
        batch
    }

    /// Proposes an attempt if the client still waits. Returns whether it took something.
    pub(super) async fn attempt(&self, host: &dyn Host, batch: Group) -> bool {
        if !self.stop_waiting(State::Attempting) {
            return false;
        }
        let proposed = tokio::select! {
            biased;
            // The proposer skips a dropped proposal that it has not appended or forwarded yet.
            () = self.until(|state| matches!(state, State::Gone)) => return false,
            proposed = host.propose(batch) => proposed,
        };
        // As in Redis, a slow script does not end a wait. The proposer paces the next attempts.
        let is_busy = matches!(proposed, Proposed::Failed(BatchError::Busy(_)));
        let served = Served::from(proposed);
        let (lost, failed) = match &served {
            Served::Reply(reply, _) => (is_busy || came_too_late(reply), reply.is_error()),
            Served::Misplaced | Served::Read(_) => (true, false),
        };
        self.state.send_modify(|state| {
            if matches!(state, State::Attempting) {
                *state = if lost {
                    State::Waiting
                } else {
                    State::Done(served)
                };
            }
        });
        !lost && !failed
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
