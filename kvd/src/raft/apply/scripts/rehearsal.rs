//! Executes the leader's next entry on a scratch transaction, to replace its scripts by their results.
//!
//! It runs the code that applies entries, with the same time and seeds, so each script sees the state
//! that its effects will meet. The transaction usually ends as exactly what applying the entry gives,
//! and is then kept for that (see `precomputed`).

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd_core::command::replicated::eval::is_interpreted;
use kvd_core::command::{self, Call};
use kvd_core::keyspace::{Databases, ExpiryFloor, Lookups, ReadStamps, Txn};
use kvd_core::level::{HISTORY_LEVEL, OPERATIONS_LEVEL};
use kvd_core::lock::Locked as _;
use kvd_core::pubsub::Message;
use kvd_core::resp::Reply;
use kvd_core::storage::{Stack, Store};
use kvd_core::work::ENTRY_WORK;
use tokio::time::Instant;

use super::messages;
use super::precomputed::{Computed, Overlay};
use super::prepared::{ScriptGuard, put_effects, within_once};
use crate::access::Caller;
use crate::metrics::command_times::CommandTimes;
use crate::push::ScriptReads;
use crate::raft::apply::costs::BatchCosts;
use crate::raft::apply::entries::batch::{GroupError, known_row, prefetch, run_command, run_group};
use crate::raft::apply::entries::executor::{
    ApplyCursor, Outcome, Stop, expiry_limit, group_seed, wants_events,
};
use crate::raft::apply::entries::outcome::{BatchOutcome, left_out};
use crate::raft::apply::position::Position;
use crate::raft::entry::{ArgList, EntryHeader, Group, GroupBuilder, Rule};
use crate::raft::steps::{StepMark, StepMarks};
use crate::scripting::{Allowance, Effects, ScriptContext, Scripts};

/// After this time, the batches not yet started wait for the next entry.
const ENTRY_TIME: Duration = Duration::from_millis(50);

/// After this time, a divisible batch ends before its next step. Each step has its own
/// [`batch_time`].
const STEPS_TIME: Duration = Duration::from_millis(250);

/// The least [`batch_time`], so that a short limit for one script still allows long pipelines.
const BATCH_TIME_MIN: Duration = Duration::from_secs(7);

/// An estimate, for the number of expired keys that an entry removes.
const COMMANDS_PER_SCRIPT: usize = 4;

/// The room beyond a batch's size limit for the errors of the scripts that did not fit.
const ERROR_BYTES: usize = 256 << 10;

pub(crate) struct Rehearsal<'a> {
    pub(crate) scripts: &'a Scripts,
    pub(crate) context: ScriptContext<'a>,
    pub(crate) header: EntryHeader,
    /// The limit for a whole batch, and for the entry.
    pub(crate) allowance: Allowance<'a>,
    /// No further batch joins an entry of this size.
    pub(crate) entry_bytes: usize,
    pub(crate) control: &'a RehearsalControl,
    pub(crate) costs: &'a BatchCosts,
}

/// Lets the proposer shorten a rehearsal that is running.
#[derive(Default)]
pub(crate) struct RehearsalControl {
    /// How many batches have been started, and whether no further one may be.
    started: Mutex<(usize, bool)>,
    /// Aborts the running script. Its batch is left out of the result.
    pub(crate) cancelled: Arc<AtomicBool>,
}

impl RehearsalControl {
    /// Lets no batch start but the first. Returns how many take part.
    pub(crate) fn close(&self) -> usize {
        let mut started = self.started.locked();
        started.1 = true;
        started.0.max(1)
    }

    pub(crate) fn cancel(&self) {
        self.cancelled.store(true, SeqCst);
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        self.cancelled.load(SeqCst)
    }

    /// Returns whether the next batch may run.
    fn start_batch(&self) -> bool {
        let (started, is_closed) = &mut *self.started.locked();
        let may_start = *started == 0 || !*is_closed;
        *started += usize::from(may_start);
        may_start
    }
}

/// A batch cannot be split, and all other writes wait for it. After this time its remaining scripts
/// are refused.
pub(crate) fn batch_time(script_time_limit: Duration) -> Duration {
    script_time_limit.max(BATCH_TIME_MIN)
}

pub(crate) struct PreparedEntry {
    /// One for each of the first given batches. None if the first was cancelled, or is too large for
    /// any entry, which the errors of very many scripts can cause.
    pub(crate) groups: Vec<Group>,
    /// The times of each batch's commands. Apply sees only the effects of scripts.
    pub(crate) times: Vec<CommandTimes>,
    /// The batch that must end the entry.
    pub(crate) guard: Group,
    /// To publish once the entry has taken effect.
    pub(crate) messages: Vec<Message>,
    /// The index at which the entry takes effect.
    pub(crate) index: u64,
    /// The result of applying the entry, if it is known exactly.
    pub(crate) computed: Option<Computed>,
    /// Otherwise the entry is a read of the state before `index`, and `computed` has its replies.
    pub(crate) has_effect: bool,
}

/// The state that an entry is prepared on.
pub(crate) struct RehearsalBase<'a> {
    pub(crate) store: &'a Store,
    /// An index, and the floor that holds in its state.
    pub(crate) expiry_floor: (u64, ExpiryFloor),
    /// The changes of the entries that may not be in the store yet, oldest first.
    pub(crate) overlays: &'a [Arc<Overlay>],
    /// Where the scripts' reads are recorded for eviction.
    pub(crate) reads: Option<Arc<ReadStamps>>,
}

/// A batch with its scripts replaced.
struct Rewritten {
    group: Group,
    messages: Vec<Message>,
    /// Those, or any that return with a reply.
    has_messages: bool,
    /// The lookups of its reads outside scripts, which every member executes.
    logged_lookups: Lookups,
    /// What applying it gives.
    outcome: BatchOutcome,
    times: CommandTimes,
    /// The transaction is exactly as if it had been applied.
    is_exact: bool,
    /// See [`Computed::unlogged_time`].
    unlogged_time: Duration,
}

/// A batch that is being rewritten.
struct Rewrite {
    commands: GroupBuilder,
    messages: Vec<Message>,
    /// See [`Rewritten::has_messages`].
    has_messages: bool,
    logged_lookups: Lookups,
    /// The bytes that scripts may still add.
    room: usize,
    /// When the batch began, or its latest step.
    began: Instant,
    /// The mark of that step.
    mark: StepMark,
    /// `None` before the first script.
    reads: Option<ScriptReads>,
    lists_reads: bool,
    /// See [`Effects::has_rolled_back`].
    has_rolled_back: bool,
    unlogged_time: Duration,
}

/// Whether any of the batches needs the interpreter.
pub(crate) fn has_scripts<'a>(groups: impl IntoIterator<Item = &'a Group>) -> bool {
    let mut args = ArgList::new();
    groups.into_iter().any(|group| {
        let mut commands = group.commands();
        while let Ok(true) = commands.next_args(&mut args) {
            if is_interpreted(&args) {
                return true;
            }
        }
        false
    })
}

impl Rehearsal<'_> {
    /// Prepares the entry that follows `base`. No batch may reset time.
    pub(crate) fn prepare(
        &self,
        base: &RehearsalBase<'_>,
        groups: &[Group],
    ) -> Result<PreparedEntry, Stop> {
        let stored = base.store.read_lazily()?;
        let applied = stored.mark().index;
        let overlays = &base.overlays[base.overlays.partition_point(|of| of.index <= applied)..];
        let index = overlays.last().map_or(applied, |last| last.index) + 1;
        let stop = |error: GroupError| error.at(index);
        let mut cursor = match overlays.last() {
            Some(last) => {
                // Applying those entries may have to wait for a flush.
                stored.become_long();
                last.cursor.clone()
            }
            None => {
                let position = Position::from_mark(stored.mark()).map_err(|error| Stop::Entry {
                    index,
                    reason: error.to_string(),
                })?;
                let (at, floor) = base.expiry_floor.clone();
                ApplyCursor::at(
                    position,
                    if at == applied {
                        floor
                    } else {
                        ExpiryFloor::default()
                    },
                )
            }
        };
        let memtables: Vec<_> = overlays.iter().map(|overlay| overlay.memtable()).collect();
        let state = Stack::new(&stored, &memtables);
        let databases = Databases::read(&state).map_err(|error| stop(error.into()))?;
        let mut txn = Txn::begin(&state, databases, index - 1, cursor.time_ms());
        txn.record_reads(base.reads.clone());
        let has_events = wants_events(self.context.audience);
        if has_events {
            txn.note_events();
        }
        let guard = ScriptGuard {
            index,
            expiry_limit: expiry_limit(
                COMMANDS_PER_SCRIPT * groups.iter().map(Group::len).sum::<usize>(),
            ),
            defers: false,
        };
        let mut outcome = Outcome::for_batches(groups.len());
        let entry_began = Instant::now();
        outcome.expired = cursor.begin_entry(&mut txn, index, self.header, guard.expiry_limit)?;
        prefetch(groups, true, &mut txn);

        let mut prepared = PreparedEntry {
            groups: Vec::with_capacity(groups.len() + 1),
            times: Vec::with_capacity(groups.len()),
            guard: guard.to_group(),
            messages: Vec::new(),
            index,
            computed: None,
            has_effect: true,
        };
        let (began, mut bytes, mut is_exact) = (Instant::now(), 0, true);
        let (mut unlogged_time, mut work) = (Duration::ZERO, 0);
        let mut is_noticed = false;
        for (ordinal, group) in groups.iter().enumerate() {
            if !self.control.start_batch() {
                break;
            }
            let (seed, first_event) = (
                group_seed(self.header.stamp.seed, ordinal),
                txn.event_count(),
            );
            // Each batch begins with room, so none is deferred whole. Deferred commands are not logged.
            txn.limit_work();
            let room = txn.room();
            let batch_began = Instant::now();
            let batch = self.rewrite(group, &mut txn, seed).map_err(stop)?;
            self.costs.record(group, batch_began.elapsed());
            bytes += batch.group.bytes() + batch.messages.iter().map(Message::bytes).sum::<usize>();
            if bytes > self.bytes_max(group) || self.control.is_cancelled() {
                // It runs again as the first of an entry, unless it is that already.
                return Ok(prepared);
            }
            is_exact &= batch.is_exact;
            is_noticed |=
                batch.has_messages || cursor.concerns_peers(group.origin, batch.logged_lookups);
            unlogged_time += batch.unlogged_time;
            let applied = (batch.outcome, CommandTimes::default());
            outcome.add(&batch.group, applied, &mut txn, first_event);
            prepared.times.push(batch.times);
            prepared.groups.push(batch.group);
            prepared.messages.extend(batch.messages);
            work += room.any - txn.room().any;
            if bytes >= self.entry_bytes || work >= ENTRY_WORK || began.elapsed() >= ENTRY_TIME {
                break;
            }
        }
        if is_exact {
            cursor.end_entry(&mut txn);
            prepared.has_effect =
                is_noticed || txn.has_effect() || outcome.reports_misses(self.context.audience);
            let changes = txn.end();
            prepared.computed = Some(Computed {
                state: Arc::new(Overlay {
                    index,
                    changes,
                    cursor,
                }),
                outcome,
                has_events,
                time: entry_began.elapsed(),
                unlogged_time,
            });
        }
        Ok(prepared)
    }

    /// The limit on an entry that ends with `group`.
    fn bytes_max(&self, group: &Group) -> usize {
        let alone = self.allowance.bytes + ERROR_BYTES;
        if group.senders().is_empty() {
            return alone;
        }
        // The last sender has the whole allowance, behind the commands and results of the others.
        alone + group.bytes() + self.entry_bytes
    }

    fn rewrite(
        &self,
        group: &Group,
        txn: &mut Txn<'_>,
        seed: u64,
    ) -> Result<Rewritten, GroupError> {
        let mut rewrite = Rewrite {
            commands: GroupBuilder::new(group.rule()),
            messages: Vec::new(),
            has_messages: false,
            logged_lookups: Lookups::default(),
            room: self.allowance.bytes.saturating_sub(group.bytes()),
            began: Instant::now(),
            mark: StepMark::Begins,
            reads: None,
            lists_reads: group.author.is_some() && txn.level() >= HISTORY_LEVEL,
            has_rolled_back: false,
            unlogged_time: Duration::ZERO,
        };
        let mut asks_for_digest = false;
        let batch_began = rewrite.began;
        let mut used_bytes = 0;
        // A step that is left out stays in the log, and the batch ends there at apply too.
        let mut execute = |call: &Call<'_>, txn: &mut Txn<'_>| {
            let position = rewrite.commands.len();
            let steps = group.steps.as_ref();
            if steps.is_some_and(|steps| steps.begins_sender(position)) {
                rewrite.room = self.allowance.bytes;
            }
            let mark = match steps {
                Some(steps) => Some(steps.at(position)),
                None => group.is_divisible().then_some(StepMark::Begins),
            };
            if let Some(mark) = mark.filter(|mark| *mark != StepMark::Continues) {
                rewrite.began = Instant::now();
                rewrite.mark = mark;
            }
            if !is_interpreted(call.args) {
                rewrite.commands.command(call.args);
                let before = txn.lookups();
                let reply = run_command(call, txn);
                rewrite.logged_lookups.hits += txn.lookups().hits - before.hits;
                rewrite.logged_lookups.misses += txn.lookups().misses - before.misses;
                return reply;
            }
            let room = rewrite.room;
            let reply = self.run_script(call, group.caller_of(position), txn, &mut rewrite);
            // A script whose result is shorter than its request adds room.
            used_bytes += room as i64 - rewrite.room as i64;
            if mark.is_some()
                && (batch_began.elapsed() >= STEPS_TIME || used_bytes >= self.entry_bytes as i64)
            {
                let mut room = txn.room();
                room.any = 0;
                txn.set_room(room);
            }
            reply
        };
        let (mut outcome, times) =
            run_group(group, txn, seed, &mut asks_for_digest, Some(&mut execute))?;
        let has_failed =
            group.rule() == Rule::All && outcome.replies().last().is_some_and(Reply::is_error);
        if has_failed {
            rewrite.messages.clear();
        }
        // Without its scripts the batch might pass the check of its slots at apply.
        if outcome == BatchOutcome::Misplaced {
            put_effects(
                &mut rewrite.commands,
                &command::slots::misplaced(),
                &[],
                &[],
            );
        }
        if group.author.is_some()
            && txn.level() >= OPERATIONS_LEVEL
            && let Some(surplus) = (rewrite.reads).and_then(|reads| reads.to_surplus(rewrite.room))
        {
            put_effects(&mut rewrite.commands, &surplus, &[], &[]);
            if !has_failed
                && let BatchOutcome::Executed(replies) | BatchOutcome::ExecutedInPart(replies) =
                    &mut outcome
            {
                replies.push(surplus);
            }
        }
        // A batch whose WATCH failed keeps only its preconditions, and fails the same way at apply.
        let mut group = if group.is_internal() {
            group.clone()
        } else {
            group.with_commands(rewrite.commands)
        };
        if outcome == BatchOutcome::Misplaced && group.steps.is_some() {
            // Its only command is the reply, to which no mark applies.
            group.steps = Some(StepMarks::new(&[], None));
        }
        Ok(Rewritten {
            group,
            messages: rewrite.messages,
            has_messages: rewrite.has_messages,
            logged_lookups: rewrite.logged_lookups,
            outcome,
            times,
            is_exact: !rewrite.has_rolled_back && !asks_for_digest,
            unlogged_time: rewrite.unlogged_time,
        })
    }

    fn run_script(
        &self,
        call: &Call<'_>,
        caller: Option<&Caller>,
        txn: &mut Txn<'_>,
        rewrite: &mut Rewrite,
    ) -> Result<Reply, GroupError> {
        let (spec, args) = command::unwrapped(known_row(call.args)?, call.args);
        let (once, room) = match args.len() < call.args.len() {
            true => (
                &call.args[1..3],
                call.room.min(command::ONCE_REPLY_BYTES_MAX),
            ),
            false => (&[][..], call.room),
        };
        // The script's own arguments leave the batch.
        rewrite.room += args.iter().map(|arg| arg.len()).sum::<usize>();
        let allowance = Allowance {
            bytes: rewrite.room,
            ..self.allowance
        };
        let (mut effects, began) = (None, Instant::now());
        let reply = within_once(once, txn, |txn| {
            let has_time = rewrite.began.elapsed() < batch_time(self.scripts.time_limit);
            let (reply, recorded) = match has_time && !self.control.is_cancelled() {
                true => self
                    .scripts
                    .write(
                        spec,
                        &Call {
                            args,
                            room,
                            ..*call
                        },
                        ScriptContext {
                            caller,
                            lists_reads: rewrite.lists_reads,
                            ..self.context
                        },
                        txn,
                        allowance,
                    )
                    .map_err(GroupError::Engine)?,
                false => (
                    Reply::error(
                        "ERR script not run: its pipeline or transaction has exceeded the time limit",
                    ),
                    Effects::default(),
                ),
            };
            effects = Some(recorded);
            Ok(reply)
        })?;
        let has_messages = effects
            .as_ref()
            .is_some_and(|effects| !effects.messages.is_empty());
        rewrite.has_messages |= has_messages;
        if has_messages && rewrite.mark == StepMark::BeginsAfterMessage {
            put_effects(&mut rewrite.commands, &left_out(), &[], &[]);
            rewrite.has_rolled_back = true;
            return Ok(left_out());
        }
        let returned = match &mut effects {
            Some(effects) if rewrite.mark == StepMark::BeginsReturningMessages => {
                std::mem::take(&mut effects.messages)
            }
            _ => Vec::new(),
        };
        // They count as a part of the reply from here on.
        rewrite.room += returned.iter().map(Message::bytes).sum::<usize>();
        let reply = messages::attach(reply, returned);
        // If ONCE replied without running the script, it does the same at apply.
        let logged = if effects.is_some() {
            &reply
        } else {
            &Reply::Null
        };
        let (effects, before) = (effects.unwrap_or_default(), rewrite.commands.bytes());
        put_effects(&mut rewrite.commands, logged, &effects.encoded, once);
        let used = rewrite.commands.bytes() - before + effects.bytes() - effects.encoded.len();
        rewrite.room = rewrite.room.saturating_sub(used);
        rewrite.reads.get_or_insert_default().merge(&effects.reads);
        rewrite.has_rolled_back |= effects.has_rolled_back;
        rewrite.unlogged_time += began.elapsed().saturating_sub(effects.write_time);
        rewrite.messages.extend(effects.messages);
        Ok(reply)
    }
}

#[cfg(test)]
mod tests;
