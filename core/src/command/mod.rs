//! The command table and one pure function per command.
//!
//! [`lookup`] finds a request's row. [`validate`] runs the stateless checks, so that an invalid
//! request never enters the log. The row's [`Kind`] then selects how it executes: [`run_read`] on a
//! view, [`run_write`] in a transaction, or [`session_effect`], which returns an [`Effect`] for the
//! connection or the node to perform.
//!
//! A function sees only its arguments, a view or transaction (which carries the time) and a seed,
//! so an entry produces the same changes and replies on every node.
//!
//! To add a command, put a row and a function in its family's file, and a script in
//! `testdata/commands/<group>/<name>.txt`.

use std::time::Duration;

use crate::keyspace::{Db, Limits, Txn, View, What};
use crate::resp::Reply;
use crate::work::{self, Work};
use crate::{keyspace, search, storage};

mod args;
mod bounded_read;
pub mod data;
#[doc(hidden)]
pub mod golden;
pub mod replicated;
mod reply;
pub mod session;
pub mod slots;
pub mod table;
#[cfg(test)]
pub(crate) mod test_client;
pub mod trial;
mod weight;

pub use table::{TABLE, all, find};

pub use self::bounded_read::{BoundedRead, try_brief_read};
pub use self::data::key::database::selected;
pub use self::data::key::scan_count;
#[doc(hidden)]
pub use self::replicated::ingest::fuzz_rdb;
pub use self::replicated::once::{Attempt, REPLY_BYTES_MAX as ONCE_REPLY_BYTES_MAX, unwrapped};
pub use self::reply::bounded_array::too_long;
pub use self::reply::range_reply::{
    INLINE_RANGE_BYTES_MAX, ReplySink, run_range, run_streamed, stream_reply,
};
pub use self::session::client::ExtraFilters;
pub use self::session::effect::Effect;
pub use self::session::module::{module_lines, module_list};
pub use self::session::server::time_reply;
pub use self::table::behaviour::{Batching, Role};
pub use self::table::columns::has_block_option;
pub use self::table::reference::reference;
pub use self::table::renames::Renames;
pub use self::table::spec::{Call, Flags, Group, Keys, Kind, REPLY_BYTES_MAX, Spec};
pub use self::weight::is_light;

/// A shorter reply counts as no work, so that the text of an error decides nothing.
const COUNTED_REPLY_BYTES_MIN: usize = 4096;

/// Why a command gave no ordinary reply.
#[derive(Debug)]
pub enum Failure {
    /// An error reply, the same on every node. The command changes nothing.
    Answer(Reply),
    /// The engine failed: a local fault, never a reply.
    Engine(storage::Error),
}

/// What the function of a read or a write returns.
type Answer = Result<Reply, Failure>;

impl From<Reply> for Failure {
    fn from(reply: Reply) -> Self {
        Failure::Answer(reply)
    }
}

impl From<keyspace::Failure> for Failure {
    fn from(failure: keyspace::Failure) -> Self {
        Failure::Answer(match failure {
            keyspace::Failure::Engine(error) => return Failure::Engine(error),
            keyspace::Failure::WrongType => {
                Reply::error("WRONGTYPE Operation against a key holding the wrong kind of value")
            }
            keyspace::Failure::TooLarge { what, limit } => too_large(what, limit),
        })
    }
}

impl From<crate::rdb::Error> for Failure {
    fn from(error: crate::rdb::Error) -> Self {
        Failure::Answer(match error {
            crate::rdb::Error::Keyspace(failure) => return failure.into(),
            // Commands read from memory, where the only I/O error is a premature end.
            crate::rdb::Error::Malformed | crate::rdb::Error::Io(_) => {
                Reply::error("ERR Bad data format")
            }
            crate::rdb::Error::Unsupported(reason) => {
                Reply::error(format!("ERR Bad data format: {reason}"))
            }
            crate::rdb::Error::TooLarge => crate::result_limit::too_large(),
            crate::rdb::Error::NoRoom => too_long(),
        })
    }
}

fn too_large(what: What, limit: u64) -> Reply {
    match what {
        What::Key => Reply::error(format!("ERR key is longer than {limit} bytes")),
        What::Value => Reply::error(format!("ERR value is longer than {limit} bytes")),
    }
}

/// Adds the name of the setting to an error, if `max-entry-bytes` has set the `exceeded` limit.
fn name_size_setting(reply: Reply, exceeded: Option<u64>, limits: &Limits) -> Reply {
    match reply {
        Reply::Error(text) if exceeded == Some(limits.value_bytes_max) => {
            Reply::error(format!("{text} (max-entry-bytes)"))
        }
        other => other,
    }
}

/// Finds the row of a request's command or subcommand, or returns Redis's error. `args` holds at
/// least the name.
pub fn lookup(args: &[&[u8]]) -> Result<&'static Spec, Reply> {
    let Some(spec) = find(args[0]) else {
        return Err(args::unknown_command(args));
    };
    if spec.subcommands.is_empty() || args.len() == 1 {
        return Ok(spec);
    }
    table::find_subcommand(spec, args[1]).ok_or_else(|| args::unknown_subcommand(spec, args[1]))
}

/// As [`lookup`], among the commands of the Sentinel port.
pub fn lookup_for_sentinel(args: &[&[u8]]) -> Result<&'static Spec, Reply> {
    match lookup(args) {
        Ok(spec) if spec.inherits(Flags::SENTINEL) => Ok(spec),
        Err(error) if find(args[0]).is_some_and(|spec| spec.has(Flags::SENTINEL)) => Err(error),
        _ => Err(args::unknown_command(args)),
    }
}

/// Runs the stateless checks of a request: arity, the argument types that Redis checks before it
/// reads keys, and, for writes, key and value sizes. A request that fails here has no effect.
pub fn validate(spec: &Spec, args: &[&[u8]], limits: &Limits) -> Result<(), Reply> {
    validate_queued(spec, args, limits)?;
    match spec.check {
        Some(check) => check(args),
        None => Ok(()),
    }
}

/// As [`validate`], for a request that is queued: its arguments are checked only when it
/// executes, so an error appears among the replies of EXEC.
pub fn validate_queued(spec: &Spec, args: &[&[u8]], limits: &Limits) -> Result<(), Reply> {
    if !spec.accepts(args.len()) {
        return Err(args::wrong_arity(spec));
    }
    oversized(spec, args, limits).map_or(Ok(()), |(what, limit)| Err(too_large(what, limit)))
}

/// The error for a client, with the name of the setting, if [`validate`] refuses a size.
pub fn size_error(spec: &Spec, args: &[&[u8]], limits: &Limits) -> Option<Reply> {
    let (what, limit) = spec
        .accepts(args.len())
        .then(|| oversized(spec, args, limits))??;
    Some(name_size_setting(
        too_large(what, limit),
        Some(limit),
        limits,
    ))
}

/// The limit that an argument of a write exceeds.
fn oversized(spec: &Spec, args: &[&[u8]], limits: &Limits) -> Option<(What, u64)> {
    let (key_max, value_max) = (limits.key_bytes_max, limits.value_bytes_max);
    if !spec.is_write() {
        return None;
    }
    if spec.keys_of(args).any(|key| key.len() as u64 > key_max) {
        return Some((What::Key, key_max));
    }
    let has_long_value = args.iter().any(|arg| arg.len() as u64 > value_max);
    has_long_value.then_some((What::Value, value_max))
}

/// Runs a read-only command. An error reply is an `Ok`; `Err` means that the local engine failed.
///
/// # Panics
///
/// When the row is not a read.
pub fn run_read(spec: &Spec, call: &Call<'_>, view: &View<'_>) -> Result<Reply, storage::Error> {
    let Kind::Read(function) = spec.kind else {
        panic!("{} is not a read", spec.name);
    };
    if !spec.accepts(call.args.len()) {
        return Ok(args::wrong_arity(spec));
    }
    match view
        .command_limit()
        .enforce(|| contained(spec, || function(call, view)))
    {
        Ok(reply) if count_reply(&reply) > call.room => Ok(too_long()),
        Ok(reply) => {
            crate::hold_point!(spec.name);
            Ok(reply)
        }
        Err(Failure::Answer(reply)) => Ok(reply),
        Err(Failure::Engine(error)) => Err(error),
    }
}

/// The absent keys of a read that has just run on `view`, for `keymiss` events.
pub fn missed_keys<'a>(spec: &Spec, args: &'a [&'a [u8]], view: &View<'_>) -> Vec<&'a [u8]> {
    if view.lookups().misses == 0 {
        return Vec::new();
    }
    spec.keys_of(args)
        .filter(|key| matches!(view.exists(key), Ok(false)))
        .collect()
}

/// Runs GET: passes the value to `out` and returns whether the key exists. The inner error is the
/// command's error reply, as in [`run_read`].
pub fn run_get(
    spec: &Spec,
    key: &[u8],
    view: &View<'_>,
    out: &mut dyn FnMut(&[u8]),
) -> Result<Result<bool, Reply>, storage::Error> {
    match contained(spec, || Ok(view.string(key, out)?)) {
        Ok(found) => Ok(Ok(found)),
        Err(Failure::Answer(reply)) => Ok(Err(reply)),
        Err(Failure::Engine(error)) => Err(error),
    }
}

/// Runs a command in a transaction, and rolls its changes back if it replies with an error. A read
/// sees the transaction's view. `Err` means that the local engine failed; the whole transaction
/// must then be discarded.
///
/// # Panics
///
/// When the row is a session command.
pub fn run_write(spec: &Spec, call: &Call<'_>, txn: &mut Txn<'_>) -> Result<Reply, storage::Error> {
    txn.begin_command(spec.name);
    let (reply, units) = work::measure(|| execute(spec, call, txn));
    // A local read may see what only this member has.
    if !spec.has(Flags::LOCAL) {
        txn.spend(units);
    }
    reply
}

/// Returns the size of `reply`, which stays in memory until its entry ends.
fn count_reply(reply: &Reply) -> usize {
    let bytes = reply.bytes();
    if bytes >= COUNTED_REPLY_BYTES_MIN {
        Work::Written.count(bytes);
    }
    bytes
}

#[inline]
fn execute(spec: &Spec, call: &Call<'_>, txn: &mut Txn<'_>) -> Result<Reply, storage::Error> {
    let function = match spec.kind {
        Kind::Write(function) => function,
        Kind::Read(_) => {
            let view = txn.view();
            let reply = run_read(spec, call, &view)?;
            let lookups = view.lookups();
            if txn.collects_events() {
                for key in work::uncounted(|| missed_keys(spec, call.args, &view)) {
                    txn.tell("keymiss", key);
                }
            }
            txn.count_lookups(lookups);
            return Ok(reply);
        }
        Kind::Session(_) => panic!("{} cannot be in an entry", spec.name),
    };
    if !spec.accepts(call.args.len()) {
        return Ok(args::wrong_arity(spec));
    }
    crate::hold_point!(spec.name);
    if let Err(refusal) = replicated::ingest::check_writable(spec, txn) {
        return Ok(refusal);
    }
    // A caller's own writes must be indexed before the savepoint, or a rollback would lose that.
    if let Err(keyspace::Failure::Engine(error)) = search::follow(txn) {
        return Err(error);
    }
    let savepoint = txn.savepoint();
    txn.exceeded_limit.set(None);
    let limit = txn.command_limit();
    let run = || {
        let reply = function(call, txn)?;
        search::follow(txn)?;
        Ok(reply)
    };
    match limit.enforce(|| contained(spec, run)) {
        Ok(reply) if count_reply(&reply) > call.room => {
            txn.rollback(savepoint);
            Ok(too_long())
        }
        Ok(reply) => Ok(reply),
        Err(Failure::Answer(reply)) => {
            txn.rollback(savepoint);
            Ok(match txn.level() >= crate::level::REDIS_8_LEVEL {
                true => name_size_setting(reply, txn.exceeded_limit.take(), txn.limits()),
                false => reply,
            })
        }
        Err(Failure::Engine(error)) => Err(error),
    }
}

/// The effect of a command about the connection or the cluster; `None` for other rows.
pub fn session_effect(spec: &Spec, args: &[&[u8]]) -> Option<Result<Effect, Reply>> {
    match spec.kind {
        Kind::Session(function) => Some(function(args)),
        Kind::Read(_) | Kind::Write(_) => None,
    }
}

/// The work that a session command asks the server for. The released [`Effect`] is exhaustive, so new
/// work gets a variant here.
#[derive(Debug)]
pub enum Action {
    Effect(Effect),
    BackgroundSave,
    /// SAVE, which a node refuses with [`session::unsupported::save_refusal`] unless it writes a dump.
    Save,
    /// SHUTDOWN SAVE.
    SaveAndShutdown(session::effect::Shutdown),
    /// SHUTDOWN NOSAVE.
    ShutdownWithoutSave(session::effect::Shutdown),
    /// Sends the kept reply of a request for which [`Spec::has_constant_reply`] holds.
    ConstantReply,
    Sentinel(session::sentinel::Request),
    Cursor(data::search::session::CursorRequest),
    /// FT.CONFIG GET, whose shape depends on the protocol.
    SearchSettings(Vec<(Reply, Reply)>),
    MemoryStats,
    /// MODULE LIST.
    Modules,
    /// LOLWUT.
    Art,
    NoEvict(bool),
    NoTouch(bool),
    ShardId,
    Shard(session::shard::Request),
    SetSlot(u16, session::shard::SetSlot),
    Compact,
    ResetTime,
    Status,
    KillScript {
        function: bool,
    },
    Acl(replicated::acl::AclRequest),
    Select(Db),
    ConfigureSync(Vec<session::sync::SyncOption>),
    Sync,
    Kill(session::effect::KillFilter, ExtraFilters),
    WaitAof {
        replicas: u64,
        timeout: Option<Duration>,
    },
}

/// Like [`session_effect`], but also covers the commands that have no [`Effect`]. An error in the
/// arguments becomes an [`Effect::Reply`].
pub fn action(spec: &Spec, args: &[&[u8]]) -> Option<Action> {
    let parsed = spec.behaviour().action.and_then(|hook| hook.0(args));
    let parsed = parsed.or_else(|| Some(session_effect(spec, args)?.map(Action::Effect)))?;
    Some(parsed.unwrap_or_else(|error| Action::Effect(Effect::Reply(error))))
}

/// The feature level that the cluster needs before this request may enter the log. For ONCE it
/// includes the level of the wrapped command.
pub fn required_level(spec: &Spec, args: &[&[u8]]) -> u16 {
    let own = |spec: &Spec, args| {
        let by_args = spec.behaviour().level_by_args;
        (spec.feature_level()).max(by_args.map_or(0, |hook| hook.0(args)))
    };
    match unwrapped(spec, args) {
        (_, inner) if inner.len() == args.len() => own(spec, args),
        (inner_spec, inner) => own(spec, args).max(own(inner_spec, inner)),
    }
}

/// The level below which a logged command gets [`needs_level`] instead of running.
pub fn level_to_run(spec: &Spec, args: &[&[u8]]) -> u16 {
    match unwrapped(spec, args).0 {
        inner if inner.has(Flags::CHECKS_LEVEL) => inner.feature_level(),
        _ => required_level(spec, args),
    }
}

/// The reply of a command that executes below its [`required_level`].
pub fn needs_level(required: u16) -> Reply {
    Reply::error(format!("ERR this command needs feature level {required}"))
}

/// Whether a panic on this thread comes from a command function and will be caught. The process's
/// panic hook exits on any other panic.
pub fn panic_is_contained() -> bool {
    crate::panics::are_caught()
}

/// Turns a panic of a command's function into an error reply: the bug must not stop every node.
pub fn contained<T>(spec: &Spec, run: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
    crate::panics::catch(run).unwrap_or_else(|payload| {
        let message = payload
            .downcast_ref::<&str>()
            .copied()
            .or_else(|| payload.downcast_ref::<String>().map(String::as_str))
            .unwrap_or("no message");
        tracing::error!(
            command = spec.name,
            message,
            "a command's function panicked"
        );
        Err(Failure::Answer(Reply::error("ERR internal error")))
    })
}
