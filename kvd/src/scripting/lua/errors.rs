//! Lua errors: what `pcall` returns for them, and the replies for those that nothing catches.
//!
//! A script can raise any value, so no decision rests on the value alone. A failed allocation is
//! known by its status code, and a depth limit by its type or by the function that raised it.

use kvd_core::resp::Reply;
use mlua::{Error, Function, Lua, Result, Table, Value, ffi};

use super::convert::{self, line};
use super::native::{Args, define, run, type_name};

/// The chunk name of `sandbox.lua`, whose frames and positions scripts are not shown. The control
/// character keeps it apart from their own texts.
pub(super) const SANDBOX_SOURCE: &str = "=\x01sandbox";

/// How far up the stack the script's own frame is looked for.
const FRAMES_MAX: usize = 12;

/// The messages of Lua's own depth limits.
const OVERFLOWS: [&str; 3] = [
    "stack overflow",
    "C stack overflow",
    "error in error handling",
];

/// The functions with which a script raises a value of its choice, and their registry names.
const RAISERS: [&str; 2] = ["error", "assert"];

/// A depth limit was exceeded. A script may catch this; otherwise it is aborted.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct DepthError(String);

pub(super) fn depth_error(text: impl Into<String>) -> Error {
    Error::external(DepthError(text.into()))
}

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
    for name in RAISERS {
        lua.set_named_registry_value(name, lua.globals().raw_get::<Function>(name)?)?;
    }
    define(lua, helpers, "fail", |args| {
        Err::<(), _>(Error::runtime(line(&args.bytes(1)?)))
    })?;
    define(lua, helpers, "caught", |args| {
        caught(args.lua, args.get(1), args.get(2))
    })?;
    helpers.raw_set("leaving_thread", lua.create_function(leaving_thread)?)?;
    define(lua, helpers, "locate", locate)
}

/// The message handler of a whole script.
fn locate(args: &Args<'_>) -> Result<Value> {
    let lua = args.lua;
    let location = Location::of_caller(lua);
    let raiser = lua.inspect_stack(1, |frame| frame.function());
    let raised_by_script = is_raiser(lua, raiser)?;
    let mut run = run(lua);
    (run.failed_at, run.raised_by_script) = (location, raised_by_script);
    Ok(args.get(1).clone())
}

/// The value that `coroutine.wrap` raises again. A depth error stays one.
fn leaving_thread(
    lua: &Lua,
    (problem, status, raiser): (Value, Value, Option<Function>),
) -> Result<Value> {
    match caught(lua, &problem, &status)? {
        Value::String(text) if is_too_deep(&problem, is_raiser(lua, raiser)?) => {
            Err(depth_error(text.to_string_lossy()))
        }
        other => Ok(other),
    }
}

fn is_raiser(lua: &Lua, function: Option<Function>) -> Result<bool> {
    for name in RAISERS {
        if function == Some(lua.named_registry_value(name)?) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether an error is that of a depth limit.
fn is_too_deep(problem: &Value, raised_by_script: bool) -> bool {
    // Any other function puts a script's text only before its own message or within delimiters.
    let is_overflow = |text: &str| OVERFLOWS.contains(&text.rsplit(": ").next().unwrap_or(text));
    match problem {
        Value::String(text) => !raised_by_script && is_overflow(&text.to_string_lossy()),
        Value::Error(error) => match root_cause(error) {
            Error::RuntimeError(text) => is_overflow(without_traceback(text)),
            other => other.downcast_ref::<DepthError>().is_some(),
        },
        _ => false,
    }
}

/// mlua appends a traceback if the stack overflows inside one of its own calls.
fn without_traceback(text: &str) -> &str {
    text.split("\nstack traceback:").next().unwrap_or_default()
}

pub(super) fn with_position(lua: &Lua, error: Error) -> Error {
    let positioned = |text: &str| {
        // As in Lua, a function that `pcall` calls directly has no position.
        let called_from_lua = lua.inspect_stack(1, |frame| frame.current_line()).flatten();
        match called_from_lua.and_then(|_| Location::of_caller(lua)) {
            Some(at) => format!("{}:{}: {text}", at.source, at.line),
            None => text.to_owned(),
        }
    };
    match (&error, error.downcast_ref()) {
        (Error::RuntimeError(text), _) => Error::runtime(positioned(without_traceback(text))),
        (_, Some(DepthError(text))) => depth_error(positioned(text)),
        _ => error,
    }
}

/// The text of an error. A memory error also aborts the script.
pub(super) fn message(lua: &Lua, error: &Error) -> String {
    match root_cause(error) {
        Error::MemoryError(text) => {
            run(lua).budget.out_of_memory();
            text.clone()
        }
        Error::RuntimeError(text) => without_traceback(text).to_owned(),
        other => other.to_string(),
    }
}

fn root_cause(error: &Error) -> &Error {
    match error {
        Error::CallbackError { cause, .. } => root_cause(cause),
        other => other,
    }
}

/// Like [`normalize`], with the status code of the call that failed.
fn caught(lua: &Lua, problem: &Value, status: &Value) -> Result<Value> {
    if *status == Value::Integer(ffi::LUA_ERRMEM.into()) {
        return Err(run(lua).budget.out_of_memory().into());
    }
    normalize(lua, problem)
}

/// Turns an error value into one that scripts may see. Fails if the script was aborted.
pub(super) fn normalize(lua: &Lua, problem: &Value) -> Result<Value> {
    let problem = match problem {
        Value::Error(error) => match root_cause(error).downcast_ref::<ApiError>() {
            Some(error) => convert::single(lua, "err", error.to_string())?,
            None => lua.pack(message(lua, error))?,
        },
        Value::String(text) if text.as_bytes().starts_with(&SANDBOX_SOURCE.as_bytes()[1..]) => {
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
pub(super) fn uncaught(lua: &Lua, problem: &Value, status: &Value) -> String {
    let text = match caught(lua, problem, status) {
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
    let raised_by_script = std::mem::take(&mut run(lua).raised_by_script);
    if is_too_deep(problem, raised_by_script) {
        run(lua)
            .budget
            .abort(Reply::error(format!("ERR {text}; nothing was written")));
    }
    format!("ERR {text}")
}

pub(super) fn script_failure(lua: &Lua, name: &str, problem: &Value, status: &Value) -> Reply {
    let text = uncaught(lua, problem, status);
    Reply::error(match run(lua).failed_at.take() {
        Some(at) => format!(
            "{text} script: {name}, on @{}:{}.",
            line(at.source.as_bytes()),
            at.line
        ),
        None => format!("{text} script: {name}"),
    })
}
