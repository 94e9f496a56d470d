//! One blocked client, shared by its connection and the dispatcher.

use kvd_core::command::data::blocking::{Blocking, came_too_late};
use kvd_core::command::data::wait_queue::Queue;
use kvd_core::command::slots::is_misplaced;
use kvd_core::keyspace::{Db, SlotUse};
use kvd_core::resp::Reply;
use tokio::sync::watch;

use crate::raft::entry::{Group, GroupBuilder, Rule};
use crate::server::Host;
use crate::server::connection::internal;

/// Checks a waiter's permissions against the node's current users.
pub(crate) type Recheck = Box<dyn Fn() -> Result<(), Reply> + Send + Sync>;

pub(crate) struct Waiter {
    pub(crate) command: Blocking,
    /// `None` if no shard could execute it.
    pub(super) slot: Option<SlotUse>,
    pub(super) db: Db,
    /// See [`Group::author`].
    author: Option<u64>,
    pub(super) recheck: Recheck,
    state: watch::Sender<State>,
}

/// The reply to a blocking command.
#[derive(Clone)]
pub(crate) struct Served {
    pub(crate) reply: Reply,
    /// The log index of its attempt, or 0.
    pub(crate) index: u64,
}

impl From<Reply> for Served {
    fn from(reply: Reply) -> Self {
        Served { reply, index: 0 }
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
    pub(crate) fn new(
        command: Blocking,
        slot: Option<SlotUse>,
        db: Db,
        author: Option<u64>,
        recheck: Recheck,
    ) -> Self {
        Waiter {
            command,
            slot,
            db,
            author,
            recheck,
            state: watch::Sender::new(State::Waiting),
        }
    }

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

    /// Ends the wait with `reply`, unless an attempt in flight succeeds.
    pub(crate) async fn end(&self, reply: Reply) {
        loop {
            self.until(|state| !matches!(state, State::Attempting))
                .await;
            self.stop_waiting(State::Done(reply.clone().into()));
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
    pub(super) async fn attempt(&self, host: &impl Host, batch: Group) -> bool {
        if !self.stop_waiting(State::Attempting) {
            return false;
        }
        let served = tokio::select! {
            biased;
            // The proposer skips a dropped proposal that it has not appended or forwarded yet.
            () = self.until(|state| matches!(state, State::Gone)) => return false,
            served = propose(host, batch) => served,
        };
        // As in Redis, a slow script does not end a wait. The proposer paces the next attempts.
        let is_busy = served.index == 0 && served.reply.error_prefix() == Some("BUSY");
        let lost = is_busy || is_misplaced(&served.reply) || came_too_late(&served.reply);
        let failed = served.reply.is_error();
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

/// Proposes a batch of one command.
pub(crate) async fn propose(host: &impl Host, batch: Group) -> Served {
    match host.propose(batch).await {
        Ok(mut written) => Served {
            reply: written.replies.pop().unwrap_or_else(internal),
            index: written.index,
        },
        Err(reply) => reply.into(),
    }
}
