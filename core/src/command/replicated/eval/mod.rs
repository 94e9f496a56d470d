//! The rows of the scripting commands, and the replicated state that they share.
//!
//! Commands that need the interpreter are parsed into a [`Request`] for the `scripting` module. Only
//! their effects enter the log.

mod cache;
mod function;
mod library;

pub(crate) use self::cache::list_scripts;
pub use self::cache::{cached_scripts, is_cached, script_body};
pub use self::function::RestorePolicy;
pub use self::library::{
    FunctionInfo, LIBRARY_PREFIX, Library, ScriptFlags, function_flags, function_owner, libraries,
    library_code, parse_name,
};
use crate::command::args::{error, integer, is_flush_mode};
use crate::command::session::effect::ok;
use crate::command::table::behaviour::ActionFn;
use crate::command::table::columns::{Family, MovableKeys};
use crate::command::table::container::{help, missing_subcommand};
use crate::command::table::flag_sets::{COSTLY, NOSCRIPT};
use crate::command::{Action, Answer, Call, Effect, Failure, Flags, Spec};
use crate::keyspace::{Txn, View};
pub use crate::rdb::libraries::decode_libraries;
use crate::resp::{Reply, refusal};

const EVAL: &str = "script numkeys [key [key ...]] [arg [arg ...]]";
const EVALSHA: &str = "sha1 numkeys [key [key ...]] [arg [arg ...]]";
const FCALL: &str = "function numkeys [key [key ...]] [arg [arg ...]]";

pub(crate) const ROWS: &[Spec] = &Family::Scripting.rows([
    invocation(
        on_leader("eval", -3)
            .script(ScriptOperation::Body)
            .unclassified(),
    )
    .about("2.6.0", EVAL, "Runs a Lua script atomically"),
    invocation(
        on_leader("evalsha", -3)
            .script(ScriptOperation::Sha)
            .unclassified(),
    )
    .about("2.6.0", EVALSHA, "Runs a cached script"),
    invocation(
        on_leader("fcall", -3)
            .script(ScriptOperation::Function)
            .unclassified(),
    )
    .about("7.0.0", FCALL, "Calls a function of a library"),
    invocation(on_any_node("eval_ro", -3).script(ScriptOperation::Body)).about(
        "7.0.0",
        EVAL,
        "Runs a Lua script that only reads",
    ),
    invocation(on_any_node("evalsha_ro", -3).script(ScriptOperation::Sha)).about(
        "7.0.0",
        EVALSHA,
        "Runs a cached script that only reads",
    ),
    invocation(on_any_node("fcall_ro", -3).script(ScriptOperation::Function)).about(
        "7.0.0",
        FCALL,
        "Calls a function that only reads",
    ),
    Spec::session("script", -2, missing_subcommand)
        .subcommands(SCRIPT)
        .about("2.6.0", "", "Manages the script cache"),
    Spec::session("function", -2, missing_subcommand)
        .subcommands(function::ROWS)
        .about("7.0.0", "", "Manages libraries of functions"),
]);

const SCRIPT: &[Spec] = &Family::Scripting.rows([
    Spec::session("script|debug", 3, debug)
        .flags(NOSCRIPT)
        .about("3.2.0", "NO", "Accepts only NO: there is no debugger"),
    Spec::read("script|exists", -3, exists)
        .unclassified()
        .flags(NOSCRIPT)
        .complexity("O(N) with N digests")
        .about(
            "2.6.0",
            "sha1 [sha1 ...]",
            "Reports which scripts are cached",
        ),
    Spec::write("script|flush", -2, flush)
        .unclassified()
        .flags(NOSCRIPT)
        .complexity("O(N) with N scripts")
        .about(
            "2.6.0",
            "[ASYNC | SYNC]",
            "Empties the script cache of the cluster",
        ),
    kill("script|kill", |_| {
        Some(Ok(Action::KillScript { function: false }))
    })
    .flags(Flags::ENDS_BATCH)
    .about(
        "2.6.0",
        "",
        "Aborts a running script and discards its writes",
    ),
    on_leader("script|load", 3)
        .script(ScriptOperation::LoadScript)
        .unclassified()
        .flags(Flags::STALE)
        .complexity("O(N) with N bytes of script")
        .about(
            "2.6.0",
            "script",
            "Caches a script on all members until SCRIPT FLUSH",
        ),
    help("script|help", "5.0.0"),
]);

const fn on_leader(name: &'static str, arity: i32) -> Spec {
    interpreted(Spec::write(name, arity, |_, _| needs_interpreter()))
}

const fn on_any_node(name: &'static str, arity: i32) -> Spec {
    interpreted(Spec::read(name, arity, |_, _| needs_interpreter())).flags(COSTLY)
}

const fn interpreted(spec: Spec) -> Spec {
    spec.flags(NOSCRIPT.with(Flags::INTERPRETED))
        .check(|args| Request::parse(crate::command::lookup(args)?, args).map(drop))
}

const fn invocation(spec: Spec) -> Spec {
    spec.flags(
        Flags::STALE
            .with(Flags::SKIP_MONITOR)
            .with(Flags::NO_MANDATORY_KEYS),
    )
    .movable_keys(MovableKeys::Counted(2))
    .complexity("Depends on the script")
}

const fn kill(name: &'static str, action: ActionFn) -> Spec {
    Spec::node(name, 2, action).flags(NOSCRIPT.with(Flags::ALLOW_BUSY))
}

/// The reply when a row's function is called directly, without an interpreter.
fn needs_interpreter() -> Answer {
    refusal("ERR scripts need a running node")
}

/// Whether the request, or the one inside ONCE, has a row with [`Flags::INTERPRETED`].
pub fn is_interpreted(args: &[&[u8]]) -> bool {
    // The leader asks this of every command, so most are ruled out without a lookup.
    let may_be = |name: &&[u8]| {
        name.len() >= 4
            && matches!(
                &[name[0] | 0x20, name[1] | 0x20],
                b"ev" | b"fc" | b"fu" | b"sc" | b"on"
            )
    };
    args.first().is_some_and(may_be)
        && crate::command::lookup(args).is_ok_and(|spec| {
            crate::command::unwrapped(spec, args)
                .0
                .has(Flags::INTERPRETED)
        })
}

const UNPINNED: &[u8] = b"UNPINNED";

/// The command that caches a script as EVAL does, without running it. No client can send it, since it
/// has one argument too many.
pub fn caching_command(body: &[u8]) -> [&[u8]; 4] {
    [b"SCRIPT", b"LOAD", body, UNPINNED]
}

/// What a row asks of the interpreter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScriptOperation {
    /// Runs the script in its first argument.
    Body,
    /// Runs a cached script.
    Sha,
    /// Calls a function.
    Function,
    LoadScript,
    LoadLibrary,
    Restore,
    Stats,
}

/// What an invocation runs.
#[derive(Clone, Copy)]
pub enum Source<'a> {
    Body(&'a [u8]),
    Sha(&'a [u8]),
    Function(&'a [u8]),
}

/// A command that needs the interpreter.
pub enum Request<'a> {
    Invoke {
        source: Source<'a>,
        keys: &'a [&'a [u8]],
        args: &'a [&'a [u8]],
    },
    /// A pinned script stays until SCRIPT FLUSH.
    LoadScript {
        body: &'a [u8],
        pin: bool,
    },
    LoadLibrary {
        code: &'a [u8],
        replace: bool,
    },
    Restore {
        payload: &'a [u8],
        policy: RestorePolicy,
    },
    Stats,
}

impl<'a> Request<'a> {
    pub fn parse(spec: &Spec, args: &'a [&'a [u8]]) -> Result<Self, Reply> {
        let operation = spec.script_operation().expect("the row is interpreted");
        if let (ScriptOperation::LoadScript, [_, _, body, UNPINNED]) = (operation, args) {
            return Ok(Request::LoadScript { body, pin: false });
        }
        if !spec.accepts(args.len()) {
            return Err(crate::command::args::wrong_arity(spec));
        }
        let source = match operation {
            ScriptOperation::LoadScript => {
                return Ok(Request::LoadScript {
                    body: args[2],
                    pin: true,
                });
            }
            ScriptOperation::LoadLibrary => return function::parse_load(args),
            ScriptOperation::Restore => return function::parse_restore(args),
            ScriptOperation::Stats => return Ok(Request::Stats),
            ScriptOperation::Body => Source::Body(args[1]),
            ScriptOperation::Sha => Source::Sha(args[1]),
            ScriptOperation::Function => Source::Function(args[1]),
        };
        let count = match (integer(args[2]), source) {
            (Err(_), Source::Function(_)) => return error("ERR Bad number of keys provided"),
            (Ok(..0), _) => return error("ERR Number of keys can't be negative"),
            (count, _) => count? as usize,
        };
        match args[3..].split_at_checked(count) {
            Some((keys, args)) => Ok(Request::Invoke { source, keys, args }),
            None => error("ERR Number of keys can't be greater than number of args"),
        }
    }
}

/// Changes the script cache and the libraries.
pub struct Catalog<'t, 'a> {
    txn: &'t mut Txn<'a>,
    /// Sees each system key that is set or removed.
    on_change: &'t mut dyn FnMut(&str, Option<&[u8]>),
}

impl<'t, 'a> Catalog<'t, 'a> {
    pub fn new(txn: &'t mut Txn<'a>, on_change: &'t mut dyn FnMut(&str, Option<&[u8]>)) -> Self {
        Catalog { txn, on_change }
    }

    fn set(&mut self, name: &str, value: Option<&[u8]>) {
        self.txn.set_system(name, value);
        (self.on_change)(name, value);
    }
}

fn damaged() -> Failure {
    crate::keyspace::Failure::corrupt("a stored script or library is not readable").into()
}

fn debug(args: &[&[u8]]) -> Result<Effect, Reply> {
    match &args[2].to_ascii_uppercase()[..] {
        b"NO" => ok(Reply::Ok),
        b"YES" | b"SYNC" => error("ERR the Lua debugger is not supported"),
        _ => error("ERR Use SCRIPT DEBUG YES/SYNC/NO"),
    }
}

fn exists(call: &Call<'_>, view: &View<'_>) -> Answer {
    let found = call.args[2..]
        .iter()
        .map(|sha| Ok(Reply::Int(is_cached(view, sha)?.into())));
    found.collect::<Result<_, _>>().map(Reply::Array)
}

fn flush(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    if !is_flush_mode(&call.args[2..]) {
        return refusal("ERR SCRIPT FLUSH only support SYNC|ASYNC option");
    }
    cache::flush(txn)?;
    Ok(Reply::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_interpreted_row_is_recognized() {
        for spec in crate::command::all() {
            let name = format!("ONCE|token|1|{}", spec.name.to_uppercase());
            let args: Vec<&[u8]> = name.split('|').map(str::as_bytes).collect();
            assert_eq!(
                is_interpreted(&args),
                spec.has(Flags::INTERPRETED),
                "{name}"
            );
            assert_eq!(
                is_interpreted(&args[3..]),
                spec.has(Flags::INTERPRETED),
                "{name}"
            );
        }
    }
}
