//! Proposes the writes of several closed connections as one pipeline.
//!
//! As separate batches, writes to one key would need a commit each, because apply may defer a batch
//! and execute the next. It cuts a single batch only between steps, so that keeps their order.
//!
//! Each write becomes a *sender* with its own user, limits, watched keys and tracking, so any write may
//! follow any other. Earlier feature levels lack senders; see `older_levels`.

use std::pin::pin;
use std::sync::{Arc, Mutex};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kvd_core::command::{self, Role};
use kvd_core::keyspace::Db;
use kvd_core::level::{STEP_DETAILS_LEVEL, STEPS_LEVEL};
use kvd_core::lock::Locked as _;
use kvd_core::resp::Reply;

use super::older_levels::SharedFields;
use super::{HeldWrite, Turn};
use crate::admission::limits::BATCH_BYTES_MAX;
use crate::admission::{Cancellation, Ticket, WorkClass};
use crate::metrics::command_times::CommandTimes;
use crate::push::ScriptReads;
use crate::raft::entry::{Group, GroupBuilder, Rule};
use crate::raft::steps::{StepMark, StepMarksBuilder};
use crate::server::blocked::{BlockedClients, Pusher, Yields};
use crate::server::host::Host;
use crate::server::proposed::{BatchError, Extent, Proposed};

/// As many as the batches of open connections have in one entry.
const COMMANDS_MAX: usize = 8192;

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
    bytes_max: usize,
    is_full: bool,
    /// The database after the last write, if that is known.
    selected: Option<Db>,
    /// `None` if the writes are senders.
    shared: Option<SharedFields>,
}

/// The steps of an encoded chain.
struct ChainedSteps<'y> {
    /// See [`Pusher::step_at`].
    tickets: Vec<Option<u64>>,
    yields: &'y Mutex<Yields>,
}

impl Pusher for ChainedSteps<'_> {
    fn step_at(&self, position: usize) -> Option<u64> {
        self.tickets[position]
    }

    fn yields(&self) -> &Mutex<Yields> {
        self.yields
    }
}

impl Chain {
    pub(super) fn new(host: &dyn Host) -> Self {
        let level = host.feature_level();
        Chain {
            level,
            links: Vec::new(),
            commands: 0,
            bytes: 0,
            bytes_max: BATCH_BYTES_MAX.min(host.limits().group_bytes_max),
            is_full: false,
            selected: None,
            shared: (level < STEP_DETAILS_LEVEL).then(|| SharedFields::new(level)),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.links.is_empty()
    }

    /// Whether it has refused a write for its size.
    pub(super) fn is_full(&self) -> bool {
        self.is_full
    }

    /// Whether `group` may be the next write. Any may be the first.
    pub(super) fn admits(&mut self, group: &Group) -> bool {
        if self.is_empty() {
            return true;
        }
        let fits = self.commands + group.len() <= COMMANDS_MAX
            && self.bytes + group.bytes() <= self.bytes_max;
        self.is_full |= !fits;
        let needs_select = self.needs_select(group);
        let shared = self.shared.as_ref();
        fits && shared.is_none_or(|shared| shared.admits(group, needs_select))
    }

    fn needs_select(&self, group: &Group) -> bool {
        !self.is_empty() && self.selected != Some(group.db)
    }

    pub(super) fn push(&mut self, write: HeldWrite) {
        let group = &write.batch.group;
        let needs_select = self.needs_select(group);
        if let Some(shared) = &mut self.shared {
            shared.add(group, needs_select);
        }
        self.selected = (!has_select(group)).then_some(group.db);
        self.commands += group.len() + usize::from(needs_select);
        self.bytes += group.bytes();
        self.links.push(Link {
            write,
            needs_select,
        });
    }

    /// Gives the writes their outcomes. Returns those that were not executed, and must be held again.
    pub(super) async fn propose(
        mut self,
        blocked: &BlockedClients,
        yields: &Mutex<Yields>,
    ) -> Vec<HeldWrite> {
        if self.links.len() == 1 {
            self.links.remove(0).write.release();
            return Vec::new();
        }
        let arrivals = self.links.iter().map(|link| link.write.batch.arrival);
        yields.locked().forget_before(arrivals.min().unwrap_or(0));
        let clients = Arc::<Cancellation>::default();
        clients.close();
        let (mut batch, tickets) = self.encode();
        batch.ticket = Some(Ticket::new(
            WorkClass::of_bytes(batch.bytes()),
            batch.bytes(),
            Some(clients.clone()),
        ));
        let steps = ChainedSteps { tickets, yields };
        let mut proposal = pin!(blocked.propose(batch, &steps));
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
                times,
                ..
            } => self.answer(index, extent, replies, &times),
            Proposed::Failed(BatchError::Other(error)) => {
                self.fail(|| BatchError::Other(error.clone()))
            }
            // Each connection checks its own user again, and its write then joins the next chain.
            Proposed::Failed(BatchError::UserChanged) => self.fail(|| BatchError::UserChanged),
            Proposed::Failed(_) | Proposed::Skipped { .. } => {
                let mut writes: Vec<_> = self.links.into_iter().map(|link| link.write).collect();
                if !was_withdrawn {
                    // Nothing was executed, and the cause may concern only one of the writes.
                    for write in &mut writes {
                        write.may_be_chained = false;
                    }
                }
                writes
            }
        }
    }

    /// Gives all writes an error, so none is left.
    fn fail(self, error: impl Fn() -> BatchError) -> Vec<HeldWrite> {
        for link in self.links {
            link.write.fail(error());
        }
        Vec::new()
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
    fn answer(
        self,
        index: u64,
        extent: Extent,
        replies: Vec<Reply>,
        times: &CommandTimes,
    ) -> Vec<HeldWrite> {
        let executed = replies.len();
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
            let len = write.batch.group.len();
            let first = executed - replies.len();
            let own: Vec<_> = replies.by_ref().take(len).collect();
            let extent = if own.len() == len || cut == Some(Extent::Whole) {
                Some(Extent::Whole)
            } else {
                // Only a step that is left out needs its connection before it can go on.
                cut.take()
                    .filter(|extent| *extent == Extent::BeforeLeftOutStep || !own.is_empty())
            };
            match extent {
                Some(extent) => drop(write.turn.send(Turn::Ended(Proposed::Executed {
                    index,
                    extent,
                    times: times.slice(first..first + own.len()),
                    replies: own,
                    script_reads: ScriptReads::from_surplus(None),
                }))),
                None => unexecuted.push(write),
            }
        }
        unexecuted
    }

    /// Returns the batch, and [`ChainedSteps::tickets`].
    fn encode(&self) -> (Group, Vec<Option<u64>>) {
        let mut builder = GroupBuilder::new(Rule::Each);
        builder.reserve(self.bytes);
        let mut marks = StepMarksBuilder::default();
        let mut tickets = Vec::with_capacity(self.commands);
        let mut args = Vec::new();
        for link in &self.links {
            let submission = &link.write.batch;
            let group = &submission.group;
            if link.needs_select {
                // It is a step of its own, so that an aborted transaction does not skip it.
                builder.command(&["SELECT", &group.db.to_string()]);
                marks.push(StepMark::Begins, false);
                tickets.push(Some(submission.arrival));
            }
            if self.shared.is_none() {
                marks.details.senders.push(group.as_sender(builder.len()));
            }
            let mut commands = group.commands();
            for position in 0..group.len() {
                commands
                    .next_into(&mut args)
                    .expect("this node has encoded it");
                builder.command(&args);
                let mark = submission.division.mark(group.steps.as_ref(), position);
                let is_watched = match &group.steps {
                    Some(steps) => steps.is_watched(position),
                    None => position == 0 && group.has_preconditions(),
                };
                marks.push(mark, is_watched);
                tickets.push((mark != StepMark::Continues).then_some(submission.arrival));
            }
        }
        let mut batch = builder.finish();
        batch.db = self.links[0].write.batch.group.db;
        batch.is_heavy = self
            .links
            .iter()
            .any(|link| link.write.batch.group.is_heavy);
        if self.level >= STEPS_LEVEL {
            batch.steps = Some(marks.finish());
            batch.set_divisible();
        }
        if let Some(shared) = &self.shared {
            shared.give_to(&mut batch);
        }
        (batch, tickets)
    }
}

fn has_select(group: &Group) -> bool {
    let mut commands = group.commands();
    let mut args = Vec::new();
    while let Ok(true) = commands.next_into(&mut args) {
        if command::lookup(&args).is_ok_and(|spec| spec.is(Role::Select)) {
            return true;
        }
    }
    false
}
