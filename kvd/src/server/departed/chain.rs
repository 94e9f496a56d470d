//! Proposes the writes of several closed connections as one pipeline.
//!
//! As separate batches, writes to one key would need a commit each, because apply may defer a batch
//! and execute the next. It cuts a single batch only between steps, so that keeps their order.

use std::sync::Arc;

use kvd_core::command;

use super::{HeldWrite, Turn};
use crate::admission::limits::LARGE_BYTES;
use crate::admission::{Cancellation, Ticket, WorkClass};
use crate::push::ScriptReads;
use crate::raft::entry::{Group, GroupBuilder, Rule};
use crate::raft::steps::{StepMark, StepMarks};
use crate::server::host::Host;
use crate::server::proposed::{BatchError, Extent, Proposed};

/// As many as a connection's own batch has.
const COMMANDS_MAX: usize = 1024;

/// Held writes in their order.
#[derive(Default)]
pub(super) struct Chain {
    writes: Vec<HeldWrite>,
    commands: usize,
    bytes: usize,
}

/// Whether a batch means the same as a part of a longer one, and leaves the database selected.
pub(super) fn is_chainable(group: &Group) -> bool {
    if group.is_attempt
        || group.is_heavy
        || group.author.is_some()
        || group.has_preconditions()
        || group.len() > COMMANDS_MAX
    {
        return false;
    }
    let mut commands = group.commands();
    let mut args = Vec::new();
    while let Ok(true) = commands.next_into(&mut args) {
        if command::lookup(&args).is_ok_and(|spec| spec.is(command::Role::Select)) {
            return false;
        }
    }
    true
}

impl Chain {
    pub(super) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    pub(super) fn has_room_for(&self, group: &Group) -> bool {
        self.writes.first().is_none_or(|first| {
            first.group.db == group.db
                && first.group.grant == group.grant
                && self.commands + group.len() <= COMMANDS_MAX
                && self.bytes + group.bytes() < LARGE_BYTES
        })
    }

    pub(super) fn push(&mut self, write: HeldWrite) {
        self.commands += write.group.len();
        self.bytes += write.group.bytes();
        self.writes.push(write);
    }

    /// Gives the writes their outcomes. Returns those that were not executed, and must be held again.
    pub(super) async fn propose(mut self, host: &dyn Host) -> Vec<HeldWrite> {
        if self.writes.len() == 1 {
            self.writes.remove(0).release();
            return Vec::new();
        }
        let (index, extent, replies) = match host.propose(self.encode()).await {
            Proposed::Executed {
                index,
                extent,
                replies,
                ..
            } => (index, extent, replies),
            Proposed::Failed(BatchError::Other(error)) => {
                for write in self.writes {
                    write.fail(BatchError::Other(error.clone()));
                }
                return Vec::new();
            }
            // Nothing was executed, and the cause may concern only one of the writes.
            Proposed::Failed(_) | Proposed::Skipped { .. } => {
                for write in &mut self.writes {
                    write.may_chain = false;
                }
                return self.writes;
            }
        };
        let mut replies = replies.into_iter();
        let mut cut = Some(extent);
        let mut unexecuted = Vec::new();
        for write in self.writes {
            let own: Vec<_> = replies.by_ref().take(write.group.len()).collect();
            let extent = if own.len() == write.group.len() || cut == Some(Extent::Whole) {
                Some(Extent::Whole)
            } else {
                cut.take()
                    .filter(|extent| *extent != Extent::Part || !own.is_empty())
            };
            match extent {
                Some(extent) => drop(write.turn.send(Turn::Ended(Proposed::Executed {
                    index,
                    extent,
                    replies: own,
                    script_reads: ScriptReads::from_surplus(None),
                }))),
                None => unexecuted.push(write),
            }
        }
        unexecuted
    }

    fn encode(&self) -> Group {
        let mut builder = GroupBuilder::new(Rule::Each);
        let mut marks = Vec::with_capacity(self.commands);
        let mut args = Vec::new();
        for HeldWrite { group, .. } in &self.writes {
            let mut commands = group.commands();
            while commands
                .next_into(&mut args)
                .expect("this node has encoded it")
            {
                builder.command(&args);
            }
            marks.extend((0..group.len()).map(|position| match &group.steps {
                Some(steps) => steps.at(position),
                None if position == 0 || group.is_divisible() => StepMark::Begins,
                None => StepMark::Continues,
            }));
        }
        let mut batch = self.writes[0].group.with_commands(builder);
        batch.set_divisible();
        batch.steps = Some(StepMarks::new(&marks, None));
        let clients = Arc::<Cancellation>::default();
        clients.close();
        batch.ticket = Some(Ticket::new(WorkClass::Short, batch.bytes(), Some(clients)));
        batch
    }
}
