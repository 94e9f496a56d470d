//! Proposes the writes of several closed connections as one pipeline.
//!
//! As separate batches, writes to one key would need a commit each, because apply may defer a batch
//! and execute the next. It cuts a single batch only between steps, so that keeps their order.
//!
//! The commands between two possible cuts share the limits of a batch, so one client could use up
//! another's. Below [`STEPS_LEVEL`] a batch cannot mark its steps, and chains are therefore shorter.

use std::pin::pin;
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kvd_core::command;
use kvd_core::keyspace::Db;
use kvd_core::level::{DOCUMENTS_LEVEL, STEPS_LEVEL};
use kvd_core::resp::Reply;

use super::{HeldWrite, Turn};
use crate::access::Caller;
use crate::admission::limits::LARGE_BYTES;
use crate::admission::{Cancellation, Ticket, WorkClass};
use crate::push::ScriptReads;
use crate::raft::apply::scripts::rehearsal::has_scripts;
use crate::raft::entry::{Group, GroupBuilder, Rule};
use crate::raft::steps::{StepMark, StepMarks};
use crate::server::host::Host;
use crate::server::proposed::{BatchError, Extent, Proposed};

/// As many as a connection's own batch has.
const COMMANDS_MAX: usize = 1024;

/// The most writes in a chain that may have to execute whole.
const UNCUT_WRITES_MAX: usize = 8;

/// What a chain has to know about the commands of a batch.
#[derive(Clone, Copy)]
pub(super) struct Chainable {
    has_scripts: bool,
    has_select: bool,
}

impl Chainable {
    /// `None` unless the batch means the same as a part of a longer one.
    pub(super) fn of(group: &Group) -> Option<Self> {
        if group.is_attempt
            || group.is_heavy
            || group.author.is_some()
            || group.has_preconditions()
            || group.len() > COMMANDS_MAX
        {
            return None;
        }
        let mut has_select = false;
        let mut commands = group.commands();
        let mut args = Vec::new();
        while let Ok(true) = commands.next_into(&mut args) {
            has_select |= command::lookup(&args).is_ok_and(|spec| spec.is(command::Role::Select));
        }
        Some(Chainable {
            has_scripts: has_scripts([group]),
            has_select,
        })
    }
}

struct Link {
    write: HeldWrite,
    /// The chain puts a SELECT before its commands.
    needs_select: bool,
}

/// Held writes in their order.
pub(super) struct Chain {
    level: u16,
    links: Vec<Link>,
    commands: usize,
    bytes: usize,
    /// The database after the last write, if that is known.
    selected: Option<Db>,
    /// It can be cut after any command, without step marks.
    is_divisible: bool,
    has_scripts: bool,
    /// That of the first script. All others have the same user.
    caller: Option<Arc<Caller>>,
}

impl Chain {
    pub(super) fn new(level: u16) -> Self {
        Chain {
            level,
            links: Vec::new(),
            commands: 0,
            bytes: 0,
            selected: None,
            is_divisible: level >= DOCUMENTS_LEVEL,
            has_scripts: false,
            caller: None,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.links.is_empty()
    }

    pub(super) fn admits(&self, group: &Group, traits: Chainable) -> bool {
        let Some(first) = self.links.first() else {
            return true;
        };
        let user = |caller: &Option<Arc<Caller>>| caller.as_ref().map(|caller| caller.user.clone());
        if self.has_scripts && traits.has_scripts && user(&self.caller) != user(&group.caller) {
            return false;
        }
        (self.level >= STEPS_LEVEL || self.admits_unmarked(group, traits))
            && first.write.group.grant == group.grant
            && self.commands + group.len() <= COMMANDS_MAX
            && self.bytes + group.bytes() < LARGE_BYTES
    }

    fn admits_unmarked(&self, group: &Group, traits: Chainable) -> bool {
        // A connection may have seen the level rise first.
        if group.steps.is_some() || self.links[0].write.group.steps.is_some() {
            return false;
        }
        let is_short = self.links.len() < UNCUT_WRITES_MAX;
        if self.has_scripts || traits.has_scripts {
            // A leader before release 0.7.0 does not cut a batch for the time of its scripts.
            is_short && self.stays_divisible(group)
        } else {
            is_short || self.stays_divisible(group)
        }
    }

    fn stays_divisible(&self, group: &Group) -> bool {
        self.is_divisible && !self.needs_select(group) && (group.len() == 1 || group.is_divisible())
    }

    fn needs_select(&self, group: &Group) -> bool {
        !self.links.is_empty() && self.selected != Some(group.db)
    }

    pub(super) fn push(&mut self, write: HeldWrite, traits: Chainable) {
        let group = &write.group;
        let needs_select = self.needs_select(group);
        self.is_divisible = self.stays_divisible(group);
        self.selected = (!traits.has_select).then_some(group.db);
        if traits.has_scripts && !self.has_scripts {
            self.has_scripts = true;
            self.caller = group.caller.clone();
        }
        self.commands += group.len() + usize::from(needs_select);
        self.bytes += group.bytes();
        self.links.push(Link {
            write,
            needs_select,
        });
    }

    /// Gives the writes their outcomes. Returns those that were not executed, and must be held again.
    pub(super) async fn propose(mut self, host: &dyn Host) -> Vec<HeldWrite> {
        if self.links.len() == 1 {
            self.links.remove(0).write.release();
            return Vec::new();
        }
        let clients = Arc::<Cancellation>::default();
        clients.close();
        let mut batch = self.encode();
        batch.ticket = Some(Ticket::new(
            WorkClass::Short,
            batch.bytes(),
            Some(clients.clone()),
        ));
        let mut proposal = pin!(host.propose(batch));
        let (proposed, was_withdrawn) = tokio::select! {
            biased;
            proposed = &mut proposal => (proposed, false),
            () = self.until_one_is_cancelled() => {
                clients.cancel();
                (proposal.await, true)
            }
        };
        match proposed {
            Proposed::Executed {
                index,
                extent,
                replies,
                ..
            } => self.answer(index, extent, replies),
            Proposed::Failed(BatchError::Other(error)) => {
                for link in self.links {
                    link.write.fail(BatchError::Other(error.clone()));
                }
                Vec::new()
            }
            Proposed::Failed(_) | Proposed::Skipped { .. } => {
                let mut writes: Vec<_> = self.links.into_iter().map(|link| link.write).collect();
                if !was_withdrawn {
                    // Nothing was executed, and the cause may concern only one of the writes.
                    for write in &mut writes {
                        write.chainable = None;
                    }
                }
                writes
            }
        }
    }

    async fn until_one_is_cancelled(&self) {
        let mut cancellations = FuturesUnordered::new();
        for link in &self.links {
            cancellations.extend(
                link.write
                    .ticket
                    .cancellation
                    .as_deref()
                    .map(Cancellation::cancelled),
            );
        }
        if cancellations.next().await.is_none() {
            std::future::pending::<()>().await;
        }
    }

    /// Returns the writes behind the cut.
    fn answer(self, index: u64, extent: Extent, replies: Vec<Reply>) -> Vec<HeldWrite> {
        let mut replies = replies.into_iter();
        let mut cut = Some(extent);
        let mut unexecuted = Vec::new();
        for Link {
            write,
            needs_select,
        } in self.links
        {
            if needs_select {
                replies.next();
            }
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
        for Link {
            write,
            needs_select,
        } in &self.links
        {
            let group = &write.group;
            if *needs_select {
                builder.command(&["SELECT", &group.db.to_string()]);
            }
            let mut commands = group.commands();
            for position in 0..group.len() {
                commands
                    .next_into(&mut args)
                    .expect("this node has encoded it");
                builder.command(&args);
                marks.push(match &group.steps {
                    Some(steps) => steps.at(position),
                    None if position == 0 || group.is_divisible() => StepMark::Begins,
                    None => StepMark::Continues,
                });
                // A SELECT is in the step of the command that needs it.
                marks.resize(builder.len(), StepMark::Continues);
            }
        }
        let first = &self.links[0].write.group;
        let mut batch = builder.finish();
        batch.db = first.db;
        batch.grant = first.grant;
        batch.caller = self.caller.clone();
        if self.level >= STEPS_LEVEL {
            batch.steps = Some(StepMarks::new(&marks, None));
            batch.set_divisible();
        } else if self.is_divisible {
            batch.set_divisible();
        }
        batch
    }
}
