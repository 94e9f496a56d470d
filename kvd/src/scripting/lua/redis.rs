//! The `redis` table, and the random numbers that replace those of `math`.

use kvd_core::level::Redis;
use kvd_core::resp::Protocol;
use mlua::{Error, Lua, Result, Table, Value};

use super::bridge;
use super::convert::{line, single};
use super::errors::api_error;
use super::native::{Args, define, run};
use crate::scripting::sha1_hex;

const CONSTANTS: [(&str, u8); 9] = [
    ("LOG_DEBUG", 0),
    ("LOG_VERBOSE", 1),
    ("LOG_NOTICE", 2),
    ("LOG_WARNING", 3),
    ("REPL_NONE", 0),
    ("REPL_AOF", 1),
    ("REPL_SLAVE", 2),
    ("REPL_REPLICA", 2),
    ("REPL_ALL", 3),
];

/// `redis.log` truncates a message to this length.
const LOG_BYTES_MAX: usize = 4096;

pub(super) fn library(lua: &Lua, redis: Redis) -> Result<Table> {
    let table = lua.create_table_from(CONSTANTS)?;
    let parts = redis
        .version()
        .split('.')
        .filter_map(|part| part.parse::<u32>().ok());
    table.raw_set(
        "REDIS_VERSION_NUM",
        parts.fold(0, |number, part| number << 8 | part),
    )?;
    table.raw_set("REDIS_VERSION", redis.version())?;
    bridge::install(lua, &table)?;
    define(lua, &table, "log", log)?;
    define(lua, &table, "setresp", setresp)?;
    define(lua, &table, "set_repl", set_repl)?;
    define(lua, &table, "sha1hex", sha1hex)?;
    define(lua, &table, "status_reply", |args| {
        reply_table(args, "ok", line)
    })?;
    define(lua, &table, "error_reply", |args| {
        reply_table(args, "err", prefixed)
    })?;
    define(lua, &table, "replicate_commands", |_| Ok(true))?;
    // As in Redis outside its debugger.
    define(lua, &table, "breakpoint", |_| Ok(false))?;
    define(lua, &table, "debug", |_| Ok(()))?;
    Ok(table)
}

fn sha1hex(args: &Args<'_>) -> Result<String> {
    match args.len() {
        1 => Ok(sha1_hex(args.bytes(1).as_deref().unwrap_or_default())),
        _ => Err(api_error("wrong number of arguments")),
    }
}

fn reply_table(args: &Args<'_>, field: &str, text: fn(&[u8]) -> String) -> Result<Value> {
    match (args.len(), args.get(1)) {
        (1, Value::String(given)) => single(args.lua, field, text(&given.as_bytes())),
        _ => single(args.lua, "err", "ERR wrong number or type of arguments"),
    }
}

/// A single word is a message rather than an error prefix.
fn prefixed(text: &[u8]) -> String {
    let text = String::from_utf8_lossy(text.strip_prefix(b"-").unwrap_or(text));
    let (prefix, message) = text.split_once(' ').unwrap_or(("ERR", &text));
    format!("{prefix} {}", message.trim_matches(['\r', '\n']))
}

fn log(args: &Args<'_>) -> Result<()> {
    if args.len() < 2 {
        return Err(api_error("redis.log() requires two arguments or more."));
    }
    let level = args
        .integer(1)
        .map_err(|_| api_error("First argument must be a number (log level)."))?;
    let mut text = Vec::new();
    for word in (2..=args.len()).filter_map(|position| args.bytes(position).ok()) {
        text.extend(word.iter().chain(b" ").take(LOG_BYTES_MAX - text.len()));
    }
    let text = line(text.trim_ascii_end());
    match level {
        0 | 1 => tracing::debug!(text, "script log"),
        2 => tracing::info!(text, "script log"),
        3 => tracing::warn!(text, "script log"),
        _ if run(args.lua).redis >= Redis::V7_4 => return Err(api_error("Invalid log level.")),
        _ => return Err(api_error("Invalid debug level.")),
    }
    Ok(())
}

fn setresp(args: &Args<'_>) -> Result<()> {
    run(args.lua).protocol = match (args.len(), args.integer(1)) {
        (1, Ok(2)) => Protocol::Resp2,
        (1, Ok(3)) => Protocol::Resp3,
        (1, _) => return Err(api_error("RESP version must be 2 or 3.")),
        _ => return Err(api_error("redis.setresp() requires one argument.")),
    };
    Ok(())
}

/// Only validates: replicas must stay equal, so every write is replicated.
fn set_repl(args: &Args<'_>) -> Result<()> {
    match (args.len(), args.integer(1).unwrap_or(0)) {
        (1, 0..=3) => Ok(()),
        (1, _) => Err(api_error(
            "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        )),
        _ => Err(api_error("redis.set_repl() requires two arguments.")),
    }
}

/// `os.clock` is the script's running time, which serves to measure a part of it.
pub(super) fn os(lua: &Lua) -> Result<Table> {
    let table = lua.create_table()?;
    define(lua, &table, "clock", |args| {
        Ok(run(args.lua).budget.elapsed().as_secs_f64())
    })?;
    Ok(table)
}

/// POSIX's rand48, so that a seed gives the same numbers as in Redis.
pub(super) fn math(lua: &Lua) -> Result<Table> {
    let table = lua.create_table()?;
    define(lua, &table, "random", random)?;
    define(lua, &table, "randomseed", |args| {
        run(args.lua).random = u64::from(args.integer(1)? as u32) << 16 | 0x330e;
        Ok(())
    })?;
    Ok(table)
}

fn random(args: &Args<'_>) -> Result<f64> {
    const MAX: u64 = i32::MAX as u64;
    let state = run(args.lua)
        .random
        .wrapping_mul(0x5_deec_e66d)
        .wrapping_add(11);
    run(args.lua).random = state;
    let fraction = ((state >> 17 & MAX) % MAX) as f64 / MAX as f64;
    let (low, high) = match args.len() {
        0 => return Ok(fraction),
        1 => (1, args.integer(1)?),
        2 => (args.integer(1)?, args.integer(2)?),
        _ => return Err(Error::runtime("wrong number of arguments")),
    };
    if low > high {
        return Err(args.bad(args.len(), "interval is empty"));
    }
    Ok((fraction * (high as f64 - low as f64 + 1.0)).floor() + low as f64)
}
