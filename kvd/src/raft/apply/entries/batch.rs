//! Executes one command batch of an entry, step by step.

#[cfg(test)]
mod tests;

use kvd_core::command::data::search;
use kvd_core::command::replicated::eval::is_interpreted;
use kvd_core::command::{self, BoundedRead, Call, Flags, REPLY_BYTES_MAX, Spec, slots};
use kvd_core::eviction::{self, StoredRule, Victim};
use kvd_core::keyspace::{Failure, Step, Txn};
use kvd_core::level::{
    DOCUMENTS_LEVEL, EVICTION_LEVEL, STEP_DETAILS_LEVEL, STEPS_LEVEL, WORK_LEVEL,
};
use kvd_core::resp::{Reply, refusal};
use kvd_core::search::StepScope;
use kvd_core::shards;
use kvd_core::storage;
use kvd_core::wire::Wire as _;

use super::conditions;
use super::deferral::{defers_rest, defers_whole, may_end};
use super::executor::Stop;
use super::outcome::{BatchOutcome, TimedOutcome, aborted, is_left_out};
use crate::metrics::command_times::CommandTimer;
use crate::raft::apply::scripts::prepared::{SCRIPT_EFFECTS, apply_effects};
use crate::raft::codec::Malformed;
use crate::raft::entry::{ArgList, Commands, Group, Rule};
use crate::raft::reply_codec::put_reply;
use crate::raft::steps::{StepCondition, StepMark, StepMarks};

/// The most bytes of an unknown command's name in an error.
const NAME_BYTES_SHOWN: usize = 64;

/// kvd's own command that sets a value of the cluster's metadata: name, value.
pub const META_SET: &[u8] = b"META.SET";

/// kvd's own command that removes a value of the cluster's metadata: name.
pub const META_DELETE: &[u8] = b"META.DELETE";

/// kvd's own command that asks each node for the digest of its contents after this entry.
pub const META_DIGEST: &[u8] = b"META.DIGEST";

/// The internal command that makes its entry's stamp the replicated time, even an earlier one.
pub(crate) const META_RESET_TIME: &[u8] = b"META.RESETTIME";

/// The internal command that applies an encoded [`shards::Step`].
pub(crate) const META_SHARD: &[u8] = b"META.SHARD";

/// The internal command that takes a step in filling, emptying or discarding a search index. Its
/// argument is a [`StepScope`].
pub(crate) const META_INDEX: &[u8] = b"META.INDEX";

/// The internal command that stores an encoded [`StoredRule`].
pub(crate) const META_EVICTION_RULE: &[u8] = b"META.EVICTIONRULE";

/// The internal command that evicts an encoded list of [`Victim`]s. It replies how many it has dealt with.
pub(crate) const META_EVICT: &[u8] = b"META.EVICT";

pub(crate) enum GroupError {
    Engine(storage::Error),
    Malformed(String),
}

impl GroupError {
    pub(crate) fn at(self, index: u64) -> Stop {
        match self {
            GroupError::Engine(error) => Stop::Engine(error),
            GroupError::Malformed(reason) => Stop::Entry { index, reason },
        }
    }
}

impl From<Malformed> for GroupError {
    fn from(error: Malformed) -> Self {
        GroupError::Malformed(error.to_string())
    }
}

impl From<Failure> for GroupError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Engine(error) => GroupError::Engine(error),
            other => GroupError::Malformed(other.to_string()),
        }
    }
}

enum StepStart {
    /// Its commands are still to be executed.
    Ordinary,
    Finished,
    /// The batch ends before it.
    LeftOut,
    /// The batch ends before it, because its condition does not hold for this queue.
    BehindWaiters(usize),
}

/// The commands of a batch that are left, and the replies so far.
struct RunningBatch<'g, 't> {
    timer: &'t mut CommandTimer<&'g [u8]>,
    /// What the entry had left for work when the last command began.
    work_room: u64,
    commands: Commands<'g>,
    seed: u64,
    replies: Vec<Reply>,
    /// The bytes that further replies may take.
    room: usize,
}

impl<'g> RunningBatch<'g, '_> {
    /// Must precede the execution of each command.
    #[inline]
    fn begin_command(&mut self, args: &[&'g [u8]], txn: &Txn<'_>) {
        self.timer.begin(args.first().copied().unwrap_or_default());
        self.work_room = txn.room().any;
    }

    fn call<'a>(&self, args: &'a [&'a [u8]]) -> Call<'a> {
        Call {
            args,
            seed: self.seed ^ self.replies.len() as u64,
            room: self.room,
        }
    }

    /// Returns whether the command failed.
    fn add(&mut self, reply: Reply, txn: &Txn<'_>) -> bool {
        // Work beyond the entry's room is not counted.
        let left = txn.room().any;
        let work = self.work_room.checked_sub(left);
        self.timer.charge(work.filter(|_| left > 0));
        self.room = self.room.saturating_sub(reply.bytes());
        self.replies.push_mut(reply).is_error()
    }

    /// The mark and the length of the step that the next command begins, in a batch with marks.
    #[inline]
    fn next_step(&self, group: &Group) -> Option<(StepMark, usize)> {
        let steps = group.steps.as_ref()?;
        let position = self.replies.len();
        let mark = steps.at(position);
        (mark != StepMark::Continues).then(|| (mark, steps.step_len(position)))
    }

    /// Begins a marked step of `count` commands. Unless it is ordinary, this also ends it.
    fn begin_step(
        &mut self,
        group: &Group,
        mark: StepMark,
        count: usize,
        txn: &mut Txn<'_>,
        execute: Interceptor<'_>,
    ) -> Result<StepStart, GroupError> {
        self.room = REPLY_BYTES_MAX;
        txn.begin_step();
        let steps = group.steps.as_ref().expect("the step is marked");
        let position = self.replies.len();
        if steps.begins_sender(position) {
            txn.begin_sender();
        }
        let condition = steps.condition(position);
        if condition == Some(StepCondition::NoSupply)
            && let Some(queue) = conditions::first_supplied(steps.queues(), txn)?
        {
            // The leader logs only what passes `execute`, and apply must get to this step too.
            self.pass_commands(1, txn, execute)?;
            self.replies.truncate(position);
            return Ok(StepStart::BehindWaiters(queue));
        }
        if steps.is_watched(position) {
            // An earlier step may have removed a watched key.
            txn.record_removals()?;
            if !watch_holds(group, position, txn)? {
                self.pass_commands(count, txn, execute)?;
                return Ok(StepStart::Finished);
            }
        }
        if condition == Some(StepCondition::KeepsSupply) {
            let mut trimmed = None;
            let attempt = |call: &Call<'_>, txn: &mut Txn<'_>| {
                let supplies = conditions::Endangered::by(call.args, steps.queues(), txn)?;
                let reply = execute(call, txn)?;
                trimmed = supplies.first_trimmed(txn)?;
                Ok(trimmed.is_none().then_some(reply))
            };
            self.try_step(count, txn, attempt)?;
            if let Some(queue) = trimmed {
                return Ok(StepStart::BehindWaiters(queue));
            }
        } else if matches!(
            mark,
            StepMark::BeginsBoundedRead | StepMark::BeginsAfterMessage | StepMark::BeginsAttempt
        ) {
            let mut read = BoundedRead::default();
            let attempt = |call: &Call<'_>, txn: &mut Txn<'_>| {
                Ok(match mark {
                    StepMark::BeginsBoundedRead => read.run(call, txn, &mut *execute)?,
                    StepMark::BeginsAttempt => Some(execute(call, txn)?)
                        .filter(|reply| !matches!(reply, Reply::Null | Reply::NullArray)),
                    _ => Some(execute(call, txn)?).filter(|reply| !is_left_out(reply)),
                })
            };
            if !self.try_step(count, txn, attempt)? {
                return Ok(StepStart::LeftOut);
            }
        } else {
            return Ok(StepStart::Ordinary);
        }
        if group.rule() == Rule::Each {
            txn.release_savepoints();
        }
        Ok(StepStart::Finished)
    }

    /// Executes the next `count` commands. Returns `false`, with all of them undone, if `attempt` has no
    /// reply for one.
    fn try_step(
        &mut self,
        count: usize,
        txn: &mut Txn<'_>,
        mut attempt: impl FnMut(&Call<'_>, &mut Txn<'_>) -> Result<Option<Reply>, GroupError>,
    ) -> Result<bool, GroupError> {
        let savepoint = txn.savepoint();
        let first = self.replies.len();
        let mut args = ArgList::new();
        while self.replies.len() < first + count && self.commands.next_args(&mut args)? {
            self.begin_command(&args, txn);
            let Some(reply) = attempt(&self.call(&args), txn)? else {
                txn.rollback(savepoint);
                self.replies.truncate(first);
                return Ok(false);
            };
            self.add(reply, txn);
        }
        Ok(true)
    }

    /// Passes the next `count` commands as aborted. `execute` gets a command without effects in place of
    /// each, so that an interceptor keeps the positions.
    fn pass_commands(
        &mut self,
        count: usize,
        txn: &mut Txn<'_>,
        execute: Interceptor<'_>,
    ) -> Result<(), GroupError> {
        let mut reply = Vec::new();
        put_reply(&mut reply, &aborted());
        let substitute = [SCRIPT_EFFECTS, &reply, &[]];
        let end = self.replies.len() + count;
        let mut args = ArgList::new();
        while self.replies.len() < end && self.commands.next_args(&mut args)? {
            self.begin_command(&[SCRIPT_EFFECTS], txn);
            let reply = execute(&self.call(&substitute), txn)?;
            self.add(reply, txn);
        }
        Ok(())
    }

    /// Executes the next commands on one open collection, as long as each is one edit of `key`.
    /// Returns `false`, with nothing executed, if they have to be executed separately.
    fn run_on(&mut self, group: &Group, key: &[u8], txn: &mut Txn<'_>) -> Result<bool, GroupError> {
        let start = (self.commands.clone(), self.replies.len(), self.room);
        let mut args = ArgList::new();
        let is_whole = txn.run_on(key, |txn| -> Result<Step, GroupError> {
            let mut rest = self.commands.clone();
            if may_end(group, txn)
                || self.next_step(group).is_some()
                || rest.next_key() != Some(key)
                || !rest.next_args(&mut args)?
            {
                return Ok(Step::End);
            }
            let Some(spec) = one_edit_row(&args) else {
                return Ok(Step::End);
            };
            self.commands = rest;
            self.begin_command(&args, txn);
            let reply = run_row(spec, &self.call(&args), txn)?;
            Ok(if self.add(reply, txn) {
                Step::Failed
            } else {
                Step::Succeeded
            })
        })?;
        if !is_whole {
            (self.commands, self.room) = (start.0, start.2);
            self.replies.truncate(start.1);
            self.timer.truncate(start.1);
        }
        Ok(is_whole)
    }
}

fn one_edit_row(args: &[&[u8]]) -> Option<&'static Spec> {
    let spec = command::lookup(args).ok();
    spec.filter(|spec| spec.has(Flags::ONE_EDIT))
}

/// Runs a client's command in place of [`run_command`].
pub(crate) type Interceptor<'i> =
    &'i mut dyn FnMut(&Call<'_>, &mut Txn<'_>) -> Result<Reply, GroupError>;

/// Sees the state between a batch's commands.
pub(crate) type Watch<'w> = &'w mut dyn FnMut(&Txn<'_>);

/// Executes a batch. Also returns the time of each command that has a reply.
pub(crate) fn run_group(
    group: &Group,
    txn: &mut Txn<'_>,
    seed: u64,
    asked: &mut bool,
    interceptor: Option<Interceptor<'_>>,
) -> Result<TimedOutcome, GroupError> {
    run_group_watched(group, txn, seed, asked, interceptor, &mut |_| {})
}

/// Like [`run_group`]. It calls `watch` before each command, unless an error would roll the whole batch
/// back.
pub(crate) fn run_group_watched(
    group: &Group,
    txn: &mut Txn<'_>,
    seed: u64,
    asked: &mut bool,
    interceptor: Option<Interceptor<'_>>,
    watch: Watch<'_>,
) -> Result<TimedOutcome, GroupError> {
    let mut timer = CommandTimer::start(group.len());
    // An interceptor may run scripts, whose Lua counts no work.
    if interceptor.is_some() || txn.level() < WORK_LEVEL {
        timer.time_each();
    }
    let outcome = run_commands(group, txn, seed, asked, interceptor, watch, &mut timer)?;
    let (times, _) = timer.finish(outcome.replies().len());
    Ok((outcome, times))
}

fn run_commands<'g>(
    group: &'g Group,
    txn: &mut Txn<'_>,
    seed: u64,
    asked: &mut bool,
    mut interceptor: Option<Interceptor<'_>>,
    watch: Watch<'_>,
    timer: &mut CommandTimer<&'g [u8]>,
) -> Result<BatchOutcome, GroupError> {
    // An older member stops here too.
    if group.is_divisible() && txn.level() < DOCUMENTS_LEVEL
        || group.steps.is_some() && txn.level() < STEPS_LEVEL
        || group.steps.as_ref().is_some_and(StepMarks::has_details)
            && txn.level() < STEP_DETAILS_LEVEL
    {
        return Err(Malformed("command batch: unknown flag").into());
    }
    txn.select(group.db);
    txn.begin_batch();
    if group.steps.is_none() && !watch_holds(group, 0, txn)? {
        return Ok(BatchOutcome::Aborted);
    }
    if txn.slot_state().is_shared && !is_served(group, txn)? {
        return Ok(BatchOutcome::Misplaced);
    }
    if defers_whole(group, txn)? {
        return Ok(BatchOutcome::Deferred);
    }
    // A node with settings for eviction logs them at its first start, and must still be able to join.
    if !group.is_empty() && group.internal_command() != Some(META_EVICTION_RULE) {
        txn.set_used();
    }
    let start = txn.savepoint();
    let mut progress = RunningBatch {
        timer,
        work_room: txn.room().any,
        commands: group.commands(),
        seed,
        replies: Vec::with_capacity(group.len()),
        room: REPLY_BYTES_MAX,
    };
    // After one run has failed there is no other, so no command is executed more than twice.
    let mut allows_runs = interceptor.is_none() && !group.is_internal();
    let mut args = ArgList::new();
    while !progress.commands.is_at_end() {
        if group.rule() == Rule::Each {
            watch(txn);
        }
        if defers_rest(group, progress.replies.len(), &progress.commands, txn)? {
            txn.record_removals()?;
            return Ok(match progress.replies[..] {
                [] => BatchOutcome::Deferred,
                _ => BatchOutcome::ExecutedInPart(progress.replies),
            });
        }
        if let Some((mark, count)) = progress.next_step(group) {
            let execute: Interceptor<'_> = match &mut interceptor {
                Some(execute) => execute,
                None => &mut run_command,
            };
            match progress.begin_step(group, mark, count, txn, execute)? {
                StepStart::Ordinary => {}
                StepStart::Finished => continue,
                StepStart::LeftOut => {
                    txn.record_removals()?;
                    return Ok(BatchOutcome::LeftOutStep(progress.replies));
                }
                StepStart::BehindWaiters(queue) => {
                    txn.record_removals()?;
                    return Ok(BatchOutcome::BeforeWaiters(progress.replies, queue));
                }
            }
        }
        progress.commands.next_args(&mut args)?;
        progress.begin_command(&args, txn);
        let reply = match &mut interceptor {
            _ if group.is_internal() => run_internal(&args, txn, asked)?,
            Some(execute) => execute(&progress.call(&args), txn)?,
            None => run_command(&progress.call(&args), txn)?,
        };
        if progress.add(reply, txn) && group.rule() == Rule::All {
            txn.rollback(start);
            break;
        }
        // An index must see each command's result.
        if allows_runs
            && !txn.is_indexed()
            && let Some(key) = progress.commands.next_key()
            && args.get(1) == Some(&key)
            && one_edit_row(&args).is_some()
        {
            allows_runs = progress.run_on(group, key, txn)?;
        }
        if group.rule() == Rule::Each {
            txn.release_savepoints();
        }
    }
    txn.record_removals()?;
    Ok(BatchOutcome::Executed(progress.replies))
}

/// Whether the watched keys of the client that has sent the command at `position` are unchanged.
fn watch_holds(group: &Group, position: usize, txn: &mut Txn<'_>) -> Result<bool, GroupError> {
    let steps = group.steps.as_ref();
    if let Some(sender) = steps.and_then(|steps| steps.sender_of(position)) {
        return Ok(txn.unchanged(sender.watched.iter().cloned())?);
    }
    let mut watched = Vec::new();
    group.preconditions(|key, token| watched.push((key.to_vec(), token)))?;
    Ok(watched.is_empty() || txn.unchanged(watched)?)
}

/// Whether the shard serves every command of a batch. Otherwise none runs, which keeps a transaction
/// whole and a pipeline in order.
fn is_served(group: &Group, txn: &Txn<'_>) -> Result<bool, GroupError> {
    let Some(ownership) = txn.view().ownership()?.filter(|_| !group.is_internal()) else {
        return Ok(true);
    };
    let mut commands = group.commands();
    let mut args = ArgList::new();
    while commands.next_args(&mut args)? {
        // The effects of a script have no row, and were checked when it ran.
        if let Ok(spec) = logged_row(&args)
            && !slots::slot_use(spec, &args).is_ok_and(|wanted| ownership.serves(wanted))
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Hints at the keys of an entry's commands. The first argument is nearly always one, and for a
/// script the one after the number of keys.
pub(crate) fn prefetch(groups: &[Group], has_scripts: bool, txn: &mut Txn<'_>) {
    for groups in groups.chunk_by(|a, b| a.db == b.db) {
        let mut all = groups.iter().map(Group::commands);
        let mut args = ArgList::new();
        let mut commands = all.next();
        let keys = std::iter::from_fn(|| {
            loop {
                match commands.as_mut()?.next_args(&mut args) {
                    Ok(true) => {
                        let is_script = has_scripts && is_interpreted(&args);
                        if let Some(key) = args.get(if is_script { 3 } else { 1 }) {
                            return Some(*key);
                        }
                    }
                    _ => commands = all.next(),
                }
            }
        });
        txn.in_database(groups[0].db, |txn| txn.view().prefetch(keys));
    }
}

/// Whether `group` is the command that resets replicated time.
pub(crate) fn resets_time(group: &Group) -> bool {
    let mut args = ArgList::new();
    group.is_internal()
        && group.commands().next_args(&mut args).is_ok()
        && args[..] == [META_RESET_TIME]
}

/// The keys that a batch evicts, unless they have changed.
pub(crate) fn victims_of(group: &Group) -> Vec<Victim> {
    let mut args = ArgList::new();
    if group.is_internal()
        && group.commands().next_args(&mut args).is_ok()
        && let [META_EVICT, victims] = args[..]
    {
        return Vec::decode(victims).unwrap_or_default();
    }
    Vec::new()
}

/// The row of a command that may be in the log.
pub(crate) fn logged_row(args: &[&[u8]]) -> Result<&'static Spec, Reply> {
    if args.is_empty() {
        return refusal("ERR empty command");
    }
    let spec = command::lookup(args)?;
    spec.logged_row()
        .ok_or_else(|| Reply::error(format!("ERR '{}' cannot be replicated", spec.name)))
}

/// The proposing node knew the command. Skipping it would make this replica diverge.
pub(crate) fn known_row(args: &[&[u8]]) -> Result<&'static Spec, GroupError> {
    logged_row(args).map_err(|_| {
        let name = args.first().copied().unwrap_or_default();
        let name = name[..name.len().min(NAME_BYTES_SHOWN)].escape_ascii();
        GroupError::Malformed(format!(
            "this version of kvd cannot apply the command '{name}'; upgrade this node"
        ))
    })
}

pub(crate) fn run_command(call: &Call<'_>, txn: &mut Txn<'_>) -> Result<Reply, GroupError> {
    if let [SCRIPT_EFFECTS, ..] = call.args {
        return apply_effects(call.args, txn, |txn, run| run(txn));
    }
    run_row(known_row(call.args)?, call, txn)
}

fn run_row(spec: &Spec, call: &Call<'_>, txn: &mut Txn<'_>) -> Result<Reply, GroupError> {
    // Older members fail such a command, so it fails here too, also when the log is replayed.
    let required = command::level_to_run(spec, call.args);
    if required > txn.level().max(kvd_core::level::FIRST_LEVEL) {
        return Ok(command::needs_level(required));
    }
    command::run_write(spec, call, txn).map_err(GroupError::Engine)
}

fn run_internal(args: &[&[u8]], txn: &mut Txn<'_>, asked: &mut bool) -> Result<Reply, GroupError> {
    let name = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    match args {
        [command, key, value] if *command == META_SET => txn.set_system(&name(key), Some(value)),
        [command, key] if *command == META_DELETE => txn.set_system(&name(key), None),
        // It has taken effect at the start of the entry.
        [command] if *command == META_RESET_TIME => {}
        [command] if *command == META_DIGEST => *asked = true,
        [command, [scope]] if *command == META_INDEX => {
            let scope = StepScope::decode(*scope, txn.level());
            return search::step(txn, scope).map_err(GroupError::Engine);
        }
        [command, step] if *command == META_SHARD => {
            let step = shards::Step::decode(step).ok_or(Malformed("a shard's step"))?;
            return step.apply(txn).map_err(GroupError::Engine);
        }
        [META_EVICTION_RULE, rule] if txn.level() >= EVICTION_LEVEL => {
            let rule = StoredRule::decode(rule).ok_or(Malformed("an eviction rule"))?;
            rule.write(txn);
        }
        [META_EVICT, victims] if txn.level() >= EVICTION_LEVEL => {
            let victims = Vec::<Victim>::decode(victims).ok_or(Malformed("a list of victims"))?;
            return Ok(Reply::Int(eviction::evict(txn, &victims)? as i64));
        }
        _ => return Err(GroupError::Malformed("unknown internal command".to_owned())),
    }
    Ok(Reply::Ok)
}
