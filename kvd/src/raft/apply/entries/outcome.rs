//! What apply has done with an entry and its command batches.
//!
//! The peer protocol, [`Applied`] and `Written` have only lists of replies for this. No other file
//! decodes an outcome from such a list.

use kvd_core::command::slots::{is_misplaced, misplaced};
use kvd_core::resp::Reply;

use crate::metrics::command_times::CommandTimes;
use crate::raft::entry::Group;
use crate::raft::types::Applied;

pub(crate) enum EntryOutcome {
    /// An encoded [`BatchOutcome`] for each batch.
    Applied(Vec<Vec<Reply>>),
    /// Another entry took the index that its scripts ran for, so no batch was executed.
    Void,
}

impl EntryOutcome {
    pub(crate) fn decode(Applied { groups }: Applied) -> Self {
        if groups.is_empty() {
            return Self::Void;
        }
        Self::Applied(groups)
    }
}

#[derive(Debug, PartialEq)]
pub(crate) enum BatchOutcome {
    /// A reply for each command. With `Rule::All`, they end at the first error.
    Executed(Vec<Reply>),
    /// The replies of the first commands of a divisible batch. Its connection proposes the others.
    ExecutedInPart(Vec<Reply>),
    /// The replies before a step that its mark keeps out of this entry, of which there may be none.
    /// Its connection has to act first, so the leader does not propose it again.
    LeftOutStep(Vec<Reply>),
    /// The replies before a step whose condition does not hold, and the number of the queue that has
    /// something. The batch's node serves its waiters first.
    BeforeWaiters(Vec<Reply>, usize),
    /// Nothing was executed, and the leader proposes the batch again; see `deferral`.
    Deferred,
    /// Nothing was executed, because a watched key has changed. With marked steps, see [`aborted`].
    Aborted,
    /// Nothing was executed, because this shard does not serve one of the slots.
    Misplaced,
}

/// An outcome, and the time of each command that has a reply.
pub(crate) type TimedOutcome = (BatchOutcome, CommandTimes);

/// Stands for a step that is left out. No command or script can give this reply.
pub(crate) fn left_out() -> Reply {
    Reply::Push(vec![Reply::Null])
}

pub(super) fn is_left_out(reply: &Reply) -> bool {
    matches!(reply, Reply::Push(items) if items[..] == [Reply::Null])
}

/// Stands for a step whose condition does not hold. No command or script can give this reply.
fn unmet_condition(queue: usize) -> Reply {
    Reply::Push(vec![Reply::Int(queue as i64)])
}

/// Undoes [`unmet_condition`].
fn supplied_queue(reply: &Reply) -> Option<usize> {
    match reply {
        Reply::Push(items) if let [Reply::Int(queue)] = items[..] => queue.try_into().ok(),
        _ => None,
    }
}

/// The reply of each command of a marked step whose watched key has changed. No command or script can
/// give it.
pub(crate) fn aborted() -> Reply {
    Reply::Push(vec![Reply::NullArray])
}

/// What decoding must know about the batch that was proposed.
#[derive(Clone, Copy)]
pub(crate) struct BatchShape {
    pub(crate) commands: usize,
    pub(crate) has_watches: bool,
    pub(crate) is_divisible: bool,
}

impl From<&Group> for BatchShape {
    fn from(group: &Group) -> Self {
        BatchShape {
            commands: group.len(),
            has_watches: group.has_preconditions() && group.steps.is_none(),
            is_divisible: group.is_divisible(),
        }
    }
}

impl BatchOutcome {
    pub(crate) fn encode(self) -> Vec<Reply> {
        match self {
            Self::Executed(replies) | Self::ExecutedInPart(replies) => replies,
            Self::LeftOutStep(mut replies) => {
                replies.push(left_out());
                replies
            }
            Self::BeforeWaiters(mut replies, queue) => {
                replies.push(unmet_condition(queue));
                replies
            }
            Self::Deferred => Vec::new(),
            Self::Aborted => vec![Reply::NullArray],
            Self::Misplaced => vec![misplaced()],
        }
    }

    pub(crate) fn decode(mut replies: Vec<Reply>, batch: BatchShape) -> Self {
        match &replies[..] {
            [] if batch.commands > 0 => Self::Deferred,
            [first, ..] if is_misplaced(first) => Self::Misplaced,
            [Reply::NullArray] if batch.has_watches => Self::Aborted,
            [.., last] if is_left_out(last) => {
                replies.pop();
                Self::LeftOutStep(replies)
            }
            [.., last] if let Some(queue) = supplied_queue(last) => {
                replies.pop();
                Self::BeforeWaiters(replies, queue)
            }
            some if batch.is_divisible && some.len() < batch.commands => {
                Self::ExecutedInPart(replies)
            }
            _ => Self::Executed(replies),
        }
    }

    /// The replies of the commands that were executed.
    pub(crate) fn replies(&self) -> &[Reply] {
        match self {
            Self::Executed(replies)
            | Self::ExecutedInPart(replies)
            | Self::LeftOutStep(replies)
            | Self::BeforeWaiters(replies, _) => replies,
            Self::Deferred | Self::Aborted | Self::Misplaced => &[],
        }
    }
}

/// A batch's outcome in entry `index`.
pub(crate) struct AppliedBatch {
    pub(crate) index: u64,
    pub(crate) outcome: BatchOutcome,
    pub(crate) times: CommandTimes,
}

impl AppliedBatch {
    pub(crate) fn decode(
        index: u64,
        replies: Vec<Reply>,
        times: CommandTimes,
        batch: impl Into<BatchShape>,
    ) -> Self {
        let outcome = BatchOutcome::decode(replies, batch.into());
        AppliedBatch {
            index,
            outcome,
            times,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::BatchOutcome::*;
    use super::*;

    #[test]
    fn each_outcome_keeps_its_released_form() {
        let null = || vec![Reply::NullArray];
        for (replies, commands, has_watches, is_divisible, outcome) in [
            (vec![], 0, false, false, Executed(vec![])),
            (vec![], 2, false, false, Deferred),
            (vec![], 2, false, true, Deferred),
            (null(), 1, false, true, Executed(null())),
            (null(), 2, false, false, Executed(null())),
            (null(), 2, false, true, ExecutedInPart(null())),
            (null(), 2, true, false, Aborted),
            (vec![Reply::Push(vec![])], 2, false, true, Misplaced),
            (
                vec![Reply::Push(vec![Reply::Null])],
                2,
                false,
                true,
                LeftOutStep(vec![]),
            ),
        ] {
            let batch = BatchShape {
                commands,
                has_watches,
                is_divisible,
            };
            assert_eq!(BatchOutcome::decode(replies.clone(), batch), outcome);
            assert_eq!(outcome.encode(), replies);
        }
    }
}
