//! Lua errors: what `pcall` returns for them, and the replies for those that nothing catches.

use mlua::{Error, Lua, Result, Table, Value};

use super::convert::{self, line};
use super::native::{Args, define, run, type_name};
use crate::resp::Reply;

/// The chunk name of `sandbox.lua`, whose frames scripts are not shown.
pub(super) const SANDBOX_SOURCE: &str = "=sandbox";

/// How far up the stack the script's own frame is looked for.
const FRAMES_MAX: usize = 12;

/// Lua's message for a failed allocation, which is all that tells it from other errors.
const OUT_OF_MEMORY: &str = "not enough memory";

/// How the errors of depth limits begin. A script may catch them; otherwise they abort it.
const DEPTH_ERRORS: [&str; 6] = [
    "stack overflow",
    "C stack overflow",
    "error in error handling",
    "pattern too complex",
    "Cannot serialise, excessive nesting",
    "Found too many nested data structures",
];

/// An error of the `redis` table. Scripts see it as `{err = text}`.
#[derive(Debug, thiserror::Error)]
#[error("ERR {0}")]
struct ApiError(&'static str);

pub(super) fn api_error(text: &'static str) -> Error {
    Error::external(ApiError(text))
}

pub(super) struct Location {
    source: String,
    line: usize,
}

impl Location {
    /// The innermost frame of the script itself.
    fn of_caller(lua: &Lua) -> Option<Location> {
        (1..FRAMES_MAX).find_map(|level| {
            lua.inspect_stack(level, |frame| {
                let (line, source) = (frame.current_line()?, frame.source());
                (source.source? != SANDBOX_SOURCE).then_some(Location {
                    source: source.short_src?.into_owned(),
                    line,
                })
            })?
        })
    }
}

pub(super) fn install(lua: &Lua, helpers: &Table) -> Result<()> {
    define(lua, helpers, "fail", |args| {
        Err::<(), _>(Error::runtime(line(&args.bytes(1)?)))
    })?;
    define(lua, helpers, "caught", |args| {
        normalize(args.lua, args.get(1))
    })?;
    define(lua, helpers, "locate", locate)
}

/// The message handler of a whole script.
fn locate(args: &Args<'_>) -> Result<Value> {
    let location = Location::of_caller(args.lua);
    run(args.lua).failed_at = location;
    Ok(args.get(1).clone())
}

pub(super) fn with_position(lua: &Lua, error: Error) -> Error {
    let Error::RuntimeError(text) = error else {
        return error;
    };
    // mlua appends a traceback if the stack overflows inside one of its own calls.
    let text = text.split("\nstack traceback:").next().unwrap_or_default();
    // As in Lua, a function that `pcall` calls directly has no position.
    let called_from_lua = lua.inspect_stack(1, |frame| frame.current_line()).flatten();
    match called_from_lua.and_then(|_| Location::of_caller(lua)) {
        Some(at) => Error::runtime(format!("{}:{}: {text}", at.source, at.line)),
        None => Error::runtime(text),
    }
}

/// The text of an error. A memory error also aborts the script.
pub(super) fn message(lua: &Lua, error: &Error) -> String {
    match root_cause(error) {
        Error::MemoryError(text) => {
            run(lua).budget.out_of_memory();
            text.clone()
        }
        Error::RuntimeError(text) => text.clone(),
        other => other.to_string(),
    }
}

fn root_cause(error: &Error) -> &Error {
    match error {
        Error::CallbackError { cause, .. } => root_cause(cause),
        other => other,
    }
}

/// Turns an error value into one that scripts may see. Fails if the script was aborted.
pub(super) fn normalize(lua: &Lua, problem: &Value) -> Result<Value> {
    let problem = match problem {
        Value::Error(error) => match root_cause(error).downcast_ref::<ApiError>() {
            Some(error) => convert::single(lua, "err", error.to_string())?,
            None => lua.pack(message(lua, error))?,
        },
        Value::String(text) if *text == OUT_OF_MEMORY => {
            return Err(run(lua).budget.out_of_memory().into());
        }
        Value::String(text) if text.as_bytes().starts_with(b"sandbox:") => {
            let text = text.to_string_lossy();
            let position = run(lua)
                .failed_at
                .as_ref()
                .map(|at| format!("{}:{}: ", at.source, at.line));
            lua.pack(position.unwrap_or_default() + without_position(&text))?
        }
        other => other.clone(),
    };
    run(lua).budget.check()?;
    Ok(problem)
}

fn without_position(text: &str) -> &str {
    match text.split_once(": ") {
        Some((position, rest)) if position.ends_with(|c: char| c.is_ascii_digit()) => rest,
        _ => text,
    }
}

/// The text, with its prefix, of an error that ended a script or the loading of a library.
pub(super) fn uncaught(lua: &Lua, problem: &Value) -> String {
    let text = match normalize(lua, problem) {
        Ok(Value::Table(table)) => match table.raw_get("err") {
            Ok(Value::String(text)) => return line(&text.as_bytes()),
            _ => "unknown error".to_owned(),
        },
        Ok(Value::Boolean(truth)) => truth.to_string(),
        Ok(other) => match lua.coerce_string(other.clone()) {
            Ok(Some(text)) => line(&text.as_bytes()),
            _ => type_name(&other).to_owned(),
        },
        Err(error) => message(lua, &error),
    };
    if DEPTH_ERRORS
        .iter()
        .any(|start| without_position(&text).starts_with(start))
    {
        run(lua)
            .budget
            .abort(Reply::error(format!("ERR {text}; nothing was written")));
    }
    format!("ERR {text}")
}

pub(super) fn script_failure(lua: &Lua, name: &str, problem: &Value) -> Reply {
    let text = uncaught(lua, problem);
    Reply::error(match run(lua).failed_at.take() {
        Some(at) => format!(
            "{text} script: {name}, on @{}:{}.",
            line(at.source.as_bytes()),
            at.line
        ),
        None => format!("{text} script: {name}"),
    })
}
