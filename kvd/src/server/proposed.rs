//! The outcome of a command batch, as the server passes it on.

use futures_util::FutureExt as _;
use kvd_core::command::slots::{is_misplaced, try_again};
use kvd_core::resp::Reply;

use super::host::internal;
use crate::metrics::command_times::CommandTimes;
use crate::node::{Node, Written};
use crate::outcome::{self, Fate};
use crate::push::ScriptReads;
use crate::raft::apply::entries::outcome::{AppliedBatch, BatchOutcome, BatchShape};
use crate::raft::entry::Group;

/// The outcome of a proposal.
#[derive(Debug, PartialEq)]
pub enum Proposed {
    /// Entry `index` executed the batch.
    Executed {
        index: u64,
        extent: Extent,
        /// One for each command that was executed.
        replies: Vec<Reply>,
        /// Empty if the leader has not reported them.
        times: CommandTimes,
        script_reads: ScriptReads,
    },
    /// The batch is in entry `index`, but apply executed none of its commands.
    Skipped { index: u64, reason: BatchError },
    /// The batch is not known to be in the log.
    Failed(BatchError),
}

/// Which commands of a batch were executed.
#[derive(Debug, PartialEq)]
pub enum Extent {
    Whole,
    /// The first ones of a divisible batch. The others must be proposed again.
    Part,
    /// Those before a large read, or before a script whose message would overtake a PUBLISH.
    BeforeLeftOutStep,
    /// Those before a step that would pass a woken worker. If apply has decided that, it gives the number
    /// of the worker's queue.
    BeforeWaiters(Option<usize>),
}

/// Why the commands of a batch, whether it reads or writes, have no replies of their own.
#[derive(Debug, PartialEq)]
pub enum BatchError {
    /// A watched key has changed.
    Aborted,
    /// This shard does not serve one of its slots now. The connection holds or redirects the requests.
    Misplaced,
    /// The leader does not have the user that allowed it.
    UserChanged,
    /// The leader's disk has no room for the commands that may grow the data.
    DiskFull(Reply),
    /// A slow script is running.
    Busy(Reply),
    /// Admission control has refused it.
    Overloaded,
    /// It begins with a blocking pop, which its client's close has kept out of the log.
    Withdrawn,
    /// It was held when its client closed, so more of the connection's steps can share it now.
    Recalled,
    /// Any other error. Its prefix says whether the batch may have been executed.
    Other(Reply),
}

impl Proposed {
    pub(crate) fn by(node: &Node, group: Group) -> impl Future<Output = Self> {
        let commands = group.len();
        node.submit(group)
            .map(move |applied| Self::new(applied, commands))
    }

    /// Whether the batch is certain to stay out of the log.
    pub(super) fn is_refused(&self) -> bool {
        match self {
            Proposed::Failed(BatchError::Other(error)) => {
                outcome::fate(error) == Some(Fate::NotDone)
            }
            Proposed::Failed(_) => true,
            Proposed::Executed { .. } | Proposed::Skipped { .. } => false,
        }
    }

    /// Hands `group` to a host that answers in the released form.
    pub(crate) fn of<F>(
        group: Group,
        propose: impl FnOnce(Group) -> F,
    ) -> impl Future<Output = Self>
    where
        F: Future<Output = Result<Written, Reply>>,
    {
        let shape = BatchShape::from(&group);
        let decode = move |Written { replies, index }| {
            AppliedBatch::decode(index, replies, CommandTimes::default(), shape)
        };
        propose(group).map(move |written| Self::new(written.map(decode), shape.commands))
    }

    fn new(applied: Result<AppliedBatch, Reply>, commands: usize) -> Self {
        let AppliedBatch {
            index,
            outcome,
            times,
        } = match applied {
            Ok(applied) => applied,
            Err(error) => return Proposed::Failed(error.into()),
        };
        let skipped = |reason| Proposed::Skipped { index, reason };
        let (extent, mut replies) = match outcome {
            BatchOutcome::Executed(replies) => (Extent::Whole, replies),
            BatchOutcome::ExecutedInPart(replies) => (Extent::Part, replies),
            BatchOutcome::LeftOutStep(replies) => (Extent::BeforeLeftOutStep, replies),
            BatchOutcome::BeforeWaiters(replies, queue) => {
                (Extent::BeforeWaiters(Some(queue)), replies)
            }
            BatchOutcome::Aborted => return skipped(BatchError::Aborted),
            BatchOutcome::Misplaced => return skipped(BatchError::Misplaced),
            // The host should have proposed it again.
            BatchOutcome::Deferred => return skipped(internal().into()),
        };
        // A surplus reply says what the scripts have read; see `raft::apply::scripts::prepared`.
        let script_reads = ScriptReads::from_surplus(replies.get(commands));
        replies.truncate(commands);
        Proposed::Executed {
            index,
            extent,
            replies,
            times,
            script_reads,
        }
    }

    /// The reply to a batch of one command.
    pub(super) fn into_single(self) -> Result<Reply, BatchError> {
        match self {
            Proposed::Executed { mut replies, .. } => Ok(replies.pop().unwrap_or_else(internal)),
            Proposed::Skipped { reason, .. } | Proposed::Failed(reason) => Err(reason),
        }
    }

    /// The entry that holds the batch, if that is known.
    pub(super) fn index(&self) -> Option<u64> {
        match self {
            Proposed::Executed { index, .. } | Proposed::Skipped { index, .. } => Some(*index),
            Proposed::Failed(_) => None,
        }
    }
}

impl BatchError {
    /// Whether a blocking pop has stayed out of the log because it was withdrawn, or for want of a
    /// leader. A client that still waits tries again after a new barrier.
    pub(super) fn only_delays_attempt(&self) -> bool {
        match self {
            BatchError::Overloaded => true,
            BatchError::Other(error) => *error == outcome::cluster_down(),
            _ => false,
        }
    }

    /// What each command replies if the connection does not try again.
    pub(super) fn into_reply(self) -> Reply {
        match self {
            BatchError::Aborted => Reply::NullArray,
            BatchError::Misplaced => try_again(),
            BatchError::Overloaded | BatchError::Recalled => outcome::overloaded(),
            BatchError::Withdrawn => outcome::withdrawn(),
            BatchError::UserChanged => outcome::user_changed(),
            BatchError::DiskFull(reply) | BatchError::Busy(reply) | BatchError::Other(reply) => {
                reply
            }
        }
    }
}

/// Decodes an error of the node, which may come from a leader of an earlier release.
impl From<Reply> for BatchError {
    fn from(error: Reply) -> Self {
        match error.error_prefix() {
            Some("MISCONF") => BatchError::DiskFull(error),
            Some("BUSY") => BatchError::Busy(error),
            _ if error == outcome::user_changed() => BatchError::UserChanged,
            _ if error == outcome::overloaded() => BatchError::Overloaded,
            _ if is_misplaced(&error) => BatchError::Misplaced,
            _ => BatchError::Other(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use kvd_core::command::slots::misplaced;

    use super::*;

    /// The outcome of a batch of one command.
    fn decoded(replies: &[Reply], index: u64, watches: bool) -> Proposed {
        let replies = replies.to_vec();
        let batch = BatchShape {
            commands: 1,
            has_watches: watches,
            is_divisible: false,
        };
        Proposed::new(
            Ok(AppliedBatch::decode(
                index,
                replies,
                CommandTimes::default(),
                batch,
            )),
            1,
        )
    }

    #[test]
    fn the_signals_in_released_replies_are_decoded() {
        let executed = |reply, have_read: bool| Proposed::Executed {
            index: 7,
            extent: Extent::Whole,
            replies: vec![reply],
            times: CommandTimes::default(),
            script_reads: ScriptReads::from_surplus((!have_read).then_some(&Reply::Null)),
        };
        let skipped = |reason| Proposed::Skipped { index: 7, reason };
        let (full, changed) = (outcome::disk_full, outcome::user_changed);
        assert_eq!(decoded(&[Reply::Ok], 7, true), executed(Reply::Ok, true));
        assert_eq!(
            decoded(&[Reply::Ok, Reply::Null], 7, false),
            executed(Reply::Ok, false)
        );
        assert_eq!(
            decoded(&[misplaced()], 7, false),
            skipped(BatchError::Misplaced)
        );
        assert_eq!(
            decoded(&[Reply::NullArray], 7, true),
            skipped(BatchError::Aborted)
        );
        assert_eq!(
            Proposed::new(Err(changed()), 1),
            Proposed::Failed(BatchError::UserChanged)
        );
        assert_eq!(
            Proposed::new(Err(full()), 1),
            Proposed::Failed(BatchError::DiskFull(full()))
        );
        // BLPOP and scripts can give the same replies as their own.
        for own in [|| Reply::NullArray, full, changed] {
            assert_eq!(decoded(&[own()], 7, false), executed(own(), true));
        }
    }
}
