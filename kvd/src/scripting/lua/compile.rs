//! The only way to Lua's parser, for scripts and for `loadstring`.

use mlua::{Error, Function, Lua, Result, Table, Value};

use super::errors;
use super::native::{Args, define, run};

/// The registry name of Lua's own `load`.
const LOAD: &str = "load";

/// Parsing is quadratic for some inputs, so the budget is checked after each piece of this size.
const PIECE_BYTES: usize = 1024;

/// Only this limit keeps the lexer from CVE-2025-46819: it counts the `=` of a long bracket in an `int`,
/// which takes a token of 1 GiB or more to overflow. It is the longest argument of a request.
const CODE_BYTES_MAX: usize = 512 << 20;

/// The first byte of bytecode, which Lua does not verify reliably.
const BYTECODE_MARK: u8 = 0x1b;

/// What `load` returns after a failed allocation. A syntax error differs, since it has a position.
const OUT_OF_MEMORY: &str = "not enough memory";

pub(super) fn install(lua: &Lua, helpers: &Table) -> Result<()> {
    lua.set_named_registry_value(LOAD, lua.globals().raw_get::<Function>("load")?)?;
    define(lua, helpers, "loadstring", loadstring)
}

/// A syntax error is an [`Error::RuntimeError`] with Lua's message.
pub(super) fn compile(lua: &Lua, code: &[u8], name: &[u8]) -> Result<Function> {
    if code.first() == Some(&BYTECODE_MARK) {
        return Err(Error::runtime("bytecode cannot be loaded"));
    }
    if code.len() > CODE_BYTES_MAX {
        return Err(Error::runtime(format!(
            "code is longer than {CODE_BYTES_MAX} bytes"
        )));
    }
    let load: Function = lua.named_registry_value(LOAD)?;
    let mut pieces = code.chunks(PIECE_BYTES);
    // The parser does not anchor all of its strings, so a collection frees them (CVE-2025-49844).
    lua.gc_stop();
    let loaded = lua.scope(|scope| {
        let reader = scope.create_function_mut(|lua, ()| {
            run(lua).budget.check()?;
            lua.create_string(pieces.next().unwrap_or_default())
        })?;
        load.call::<(Option<Function>, Value)>((reader, lua.create_string(name)?))
    });
    lua.gc_restart();
    match loaded? {
        (Some(function), _) => Ok(function),
        (None, Value::String(text)) if text == OUT_OF_MEMORY => {
            Err(run(lua).budget.out_of_memory().into())
        }
        (None, problem) => {
            let problem = errors::normalize(lua, &problem)?;
            Err(Error::runtime(
                problem
                    .as_string()
                    .map(|text| text.to_string_lossy())
                    .unwrap_or_default(),
            ))
        }
    }
}

fn loadstring(args: &Args<'_>) -> Result<mlua::MultiValue> {
    let lua = args.lua;
    let name = args.bytes(if args.get(2).is_nil() { 1 } else { 2 })?;
    let compiled = compile(lua, &args.bytes(1)?, &name);
    run(lua).budget.check()?;
    match compiled {
        Err(Error::RuntimeError(text)) => lua.pack_multi((Value::Nil, text)),
        other => lua.pack_multi(other?),
    }
}
