//! `redis.register_function`.

use bytes::Bytes;
use kvd_core::command::replicated::eval::{FunctionInfo, ScriptFlags, parse_name};
use mlua::{BorrowedBytes, Function, Lua, Result, Table, Value};

use super::errors::api_error;
use super::native::{Args, define, run};

/// These two bound the memory that registrations take outside the Lua heap.
const FUNCTIONS_MAX: usize = 10_000;
const DESCRIPTION_BYTES_MAX: usize = 16 << 10;

#[derive(Default)]
struct Registration {
    name: Option<BorrowedBytes>,
    callback: Option<Function>,
    description: Option<BorrowedBytes>,
    flags: ScriptFlags,
}

pub(super) fn install(lua: &Lua, helpers: &Table) -> Result<()> {
    define(lua, helpers, "register_function", register)
}

fn register(args: &Args<'_>) -> Result<()> {
    let given = parse(args)?;
    let name = given
        .name
        .ok_or_else(|| api_error("redis.register_function must get a function name argument"))?;
    let callback = given
        .callback
        .ok_or_else(|| api_error("redis.register_function must get a callback argument"))?;
    if given
        .description
        .as_ref()
        .is_some_and(|text| text.len() > DESCRIPTION_BYTES_MAX)
    {
        return Err(api_error("the function's description is too long"));
    }
    let info = FunctionInfo {
        name: parse_name(&name).map_err(api_error)?.to_owned(),
        description: given.description.as_deref().map(Bytes::copy_from_slice),
        flags: given.flags,
    };
    let callback = args.lua.create_registry_value(callback)?;
    let Some(registered) = &mut run(args.lua).registered else {
        return Err(api_error(
            "redis.register_function can only be called on FUNCTION LOAD command",
        ));
    };
    if registered.len() == FUNCTIONS_MAX {
        return Err(api_error("too many functions in the library"));
    }
    match registered.insert(info.name.to_ascii_lowercase(), (info, callback)) {
        Some(_) => Err(api_error("Function already exists in the library")),
        None => Ok(()),
    }
}

fn parse(args: &Args<'_>) -> Result<Registration> {
    match (args.len(), args.get(1)) {
        (1, Value::Table(named)) => parse_named(args.lua, named),
        (1, _) => Err(api_error(
            "calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments).",
        )),
        (2, name) => Ok(Registration {
            name: Some(text(
                args.lua,
                name,
                "first argument to redis.register_function must be a string",
            )?),
            callback: Some(function(
                args.get(2),
                "second argument to redis.register_function must be a function",
            )?),
            ..Registration::default()
        }),
        _ => Err(api_error(
            "wrong number of arguments to redis.register_function",
        )),
    }
}

fn parse_named(lua: &Lua, named: &Table) -> Result<Registration> {
    let mut given = Registration::default();
    for pair in named.pairs() {
        let (key, value) = pair?;
        let key = text(
            lua,
            &key,
            "named argument key given to redis.register_function is not a string",
        )?;
        match &key.to_ascii_lowercase()[..] {
            b"function_name" => {
                let error =
                    "function_name argument given to redis.register_function must be a string";
                given.name = Some(text(lua, &value, error)?);
            }
            b"description" => {
                let error =
                    "description argument given to redis.register_function must be a string";
                given.description = Some(text(lua, &value, error)?);
            }
            b"callback" => {
                let error = "callback argument given to redis.register_function must be a function";
                given.callback = Some(function(&value, error)?);
            }
            b"flags" => given.flags = flags(lua, &value)?,
            _ => {
                return Err(api_error(
                    "unknown argument given to redis.register_function",
                ));
            }
        }
    }
    Ok(given)
}

fn text(lua: &Lua, value: &Value, error: &'static str) -> Result<BorrowedBytes> {
    lua.coerce_string(value.clone())?
        .map(|text| text.as_bytes())
        .ok_or_else(|| api_error(error))
}

fn function(value: &Value, error: &'static str) -> Result<Function> {
    value.as_function().cloned().ok_or_else(|| api_error(error))
}

fn flags(lua: &Lua, value: &Value) -> Result<ScriptFlags> {
    const UNKNOWN: &str = "unknown flag given";
    let Value::Table(names) = value else {
        return Err(api_error(
            "flags argument to redis.register_function must be a table representing function flags",
        ));
    };
    names
        .sequence_values()
        .try_fold(ScriptFlags::default(), |flags, name| {
            flags
                .with(&text(lua, &name?, UNKNOWN)?.to_ascii_lowercase())
                .ok_or_else(|| api_error(UNKNOWN))
        })
}
