//! Executes the leader's next entry on a scratch transaction, to replace its scripts by their results.
//!
//! It runs the code that applies entries, with the same time and seeds, so each script sees the state
//! that its effects will meet.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use super::batch::{GroupError, known_row, run_command, run_group};
use super::executor::{Progress, Stop, expiry_limit, group_seed};
use super::position::Position;
use super::prepared::{Guard, put_effects, within_once};
use crate::access::Caller;
use crate::command::scripting::is_interpreted;
use crate::command::{self, Call};
use crate::keyspace::{Databases, OPERATIONS_LEVEL, Txn};
use crate::push::Message;
use crate::raft::entry::{Group, GroupBuilder, Rule, Stamp};
use crate::resp::Reply;
use crate::scripting::{Allowance, Effects, Scripts};
use crate::storage::Store;

/// After this time, the batches not yet started wait for the next entry.
const ENTRY_TIME: Duration = Duration::from_millis(50);

/// The least [`batch_time`], so that a short limit for one script still allows long pipelines.
const BATCH_TIME_MIN: Duration = Duration::from_secs(7);

/// An estimate, for the number of expired keys that an entry removes.
const COMMANDS_PER_SCRIPT: usize = 4;

/// The room beyond a batch's size limit for the errors of the scripts that did not fit.
const ERROR_BYTES: usize = 256 << 10;

pub(crate) struct Rehearsal<'a> {
    pub(crate) scripts: &'a Scripts,
    pub(crate) stamp: Stamp,
    /// The limit for a whole batch, and for the entry.
    pub(crate) allowance: Allowance<'a>,
    /// No further batch joins an entry of this size.
    pub(crate) entry_bytes: usize,
    pub(crate) control: &'a Control,
}

/// Lets the proposer shorten a rehearsal that is running.
#[derive(Default)]
pub(crate) struct Control {
    /// How many batches have been started, and whether no further one may be.
    started: Mutex<(usize, bool)>,
    /// Aborts the running script. Its batch is left out of the result.
    pub(crate) cancelled: Arc<AtomicBool>,
}

impl Control {
    /// Lets no batch start but the first. Returns how many take part.
    pub(crate) fn close(&self) -> usize {
        let mut started = self.started.lock().expect("no panic while held");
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
        let (started, is_closed) = &mut *self.started.lock().expect("no panic while held");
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

pub(crate) struct Prepared {
    /// One for each of the first given batches. None if the first was cancelled, or is too large for
    /// any entry, which the errors of very many scripts can cause.
    pub(crate) groups: Vec<Group>,
    /// The batch that must end the entry.
    pub(crate) guard: Group,
    /// To publish once the entry has taken effect.
    pub(crate) messages: Vec<Message>,
}

/// The rewritten form of one batch.
struct Rewrite {
    commands: GroupBuilder,
    messages: Vec<Message>,
    /// The bytes that scripts may still add.
    room: usize,
    began: Instant,
    /// Whether a script ran a read command; `None` before the first script.
    has_read: Option<bool>,
}

/// Whether any of the batches needs the interpreter.
pub(crate) fn has_scripts<'a>(groups: impl IntoIterator<Item = &'a Group>) -> bool {
    let mut args = Vec::new();
    groups.into_iter().any(|group| {
        let mut commands = group.commands();
        while let Ok(true) = commands.next_into(&mut args) {
            if is_interpreted(&args) {
                return true;
            }
        }
        false
    })
}

impl Rehearsal<'_> {
    /// Prepares the entry after the newest in `store`. `expired` is an index and the time before which
    /// no key expires in its state. No batch may reset time.
    pub(crate) fn prepare(
        &self,
        store: &Store,
        expired: (u64, u64),
        groups: &[Group],
    ) -> Result<Prepared, Stop> {
        let base = store.read()?;
        let index = base.mark().index + 1;
        let stop = |error: GroupError| error.at(index);
        let position = Position::from_mark(base.mark()).map_err(|error| Stop::Entry {
            index,
            reason: error.to_string(),
        })?;
        let databases = Databases::read(&base).map_err(|error| stop(error.into()))?;
        let mut txn = Txn::begin(&base, databases, position.index(), position.time_ms);
        let expired_ms = if expired.0 == position.index() {
            expired.1
        } else {
            0
        };
        let guard = Guard {
            index,
            expiry_limit: expiry_limit(
                COMMANDS_PER_SCRIPT * groups.iter().map(Group::len).sum::<usize>(),
            ),
        };
        Progress::at(position, expired_ms).begin_entry(
            &mut txn,
            index,
            self.stamp,
            guard.expiry_limit,
        )?;

        let mut prepared = Prepared {
            groups: Vec::new(),
            guard: guard.to_group(),
            messages: Vec::new(),
        };
        let (began, mut bytes) = (Instant::now(), 0);
        for (ordinal, group) in groups.iter().enumerate() {
            if !self.control.start_batch() {
                break;
            }
            let seed = group_seed(self.stamp.seed, ordinal);
            let (group, messages) = self.rewrite(group, &mut txn, seed).map_err(stop)?;
            bytes += group.bytes() + messages.iter().map(Message::bytes).sum::<usize>();
            if bytes > self.allowance.bytes + ERROR_BYTES || self.control.is_cancelled() {
                // It runs again as the first of an entry, unless it is that already.
                break;
            }
            prepared.groups.push(group);
            prepared.messages.extend(messages);
            if bytes >= self.entry_bytes || began.elapsed() >= ENTRY_TIME {
                break;
            }
        }
        Ok(prepared)
    }

    fn rewrite(
        &self,
        group: &Group,
        txn: &mut Txn<'_>,
        seed: u64,
    ) -> Result<(Group, Vec<Message>), GroupError> {
        let mut rewrite = Rewrite {
            commands: GroupBuilder::new(group.rule()),
            messages: Vec::new(),
            room: self.allowance.bytes.saturating_sub(group.bytes()),
            began: Instant::now(),
            has_read: None,
        };
        let replies = run_group(group, txn, seed, &mut false, |call, txn| {
            if is_interpreted(call.args) {
                return self.run_script(call, group.caller.as_deref(), txn, &mut rewrite);
            }
            rewrite.commands.command(call.args);
            run_command(call, txn)
        })?;
        if group.rule() == Rule::All && replies.last().is_some_and(Reply::is_error) {
            rewrite.messages.clear();
        }
        if rewrite.has_read == Some(false)
            && group.author.is_some()
            && txn.level() >= OPERATIONS_LEVEL
        {
            put_effects(&mut rewrite.commands, &Reply::Null, &[], &[]);
        }
        // A batch whose WATCH failed keeps only its preconditions, and fails the same way at apply.
        let group = if group.is_internal() {
            group.clone()
        } else {
            group.with_commands(rewrite.commands)
        };
        Ok((group, rewrite.messages))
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
        let mut effects = None;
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
                        caller,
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
        // If ONCE has answered by itself, it does so again at apply.
        let logged = if effects.is_some() {
            &reply
        } else {
            &Reply::Null
        };
        let (effects, before) = (effects.unwrap_or_default(), rewrite.commands.bytes());
        put_effects(&mut rewrite.commands, logged, &effects.encoded, once);
        let used = rewrite.commands.bytes() - before + effects.bytes() - effects.encoded.len();
        rewrite.room = rewrite.room.saturating_sub(used);
        *rewrite.has_read.get_or_insert(false) |= effects.has_read;
        rewrite.messages.extend(effects.messages);
        Ok(reply)
    }
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;
    use openraft::vote::leader_id_std::CommittedLeaderId;

    use super::*;
    use crate::raft::apply::executor::{Executor, Outcome};
    use crate::raft::entry::{self, FEATURE_LEVEL};
    use crate::raft::types::{Entry, LogId, Proposal};
    use crate::storage::MemoryEngine;

    fn stamp() -> Stamp {
        Stamp {
            level: FEATURE_LEVEL,
            time_ms: 1000,
            seed: 7,
            limits: Default::default(),
        }
    }

    fn group(args: &[&str]) -> Group {
        let mut group = GroupBuilder::new(Rule::Each);
        group.command(args);
        group.finish()
    }

    fn prepare(executor: &Executor, groups: &[Group], entry_bytes: usize) -> Vec<Group> {
        let rehearsal = Rehearsal {
            scripts: &Scripts::new(Duration::from_secs(1), Arc::default()),
            stamp: stamp(),
            allowance: Allowance {
                bytes: 1 << 20,
                reserve: &|_| true,
                cancelled: None,
            },
            entry_bytes,
            control: &Control::default(),
        };
        let prepared = rehearsal.prepare(executor.store(), (0, 0), groups).unwrap();
        [prepared.groups, vec![prepared.guard]].concat()
    }

    fn apply(executor: &mut Executor, groups: &[Group]) -> Outcome {
        let entry = Entry {
            log_id: LogId::new(CommittedLeaderId::new(1), executor.position().index() + 1),
            payload: EntryPayload::Normal(Proposal {
                bytes: entry::encode(stamp(), groups),
                since: None,
            }),
        };
        executor.apply([&entry].into_iter()).unwrap().remove(0)
    }

    #[tokio::test(start_paused = true)]
    async fn results_apply_only_at_the_index_that_they_were_computed_for() {
        let mut executor =
            Executor::new(Arc::new(Store::new(Arc::new(MemoryEngine::new())))).unwrap();
        let script = group(&["EVAL", "return redis.call('incr', 'n')", "0"]);
        let groups = [script.clone(), group(&["INCR", "n"]), script];
        let stale = prepare(&executor, &groups, usize::MAX);
        apply(&mut executor, &[group(&["SET", "n", "10"])]);
        let void = apply(&mut executor, &stale);
        assert!(void.applied.groups.is_empty() && void.origins.is_empty());

        let all = prepare(&executor, &groups, usize::MAX);
        assert!(!has_scripts(&all));
        assert_eq!(
            apply(&mut executor, &all).applied.groups,
            [11, 12, 13].map(|n| [Reply::Int(n)])
        );
        let first = prepare(&executor, &groups, 1);
        assert_eq!(
            apply(&mut executor, &first).applied.groups,
            [[Reply::Int(14)]]
        );
    }
}
