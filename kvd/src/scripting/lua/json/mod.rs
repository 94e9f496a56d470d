//! The `cjson` library and its settings.

mod decode;
mod encode;

use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};

use kvd_core::lock::Locked as _;
use mlua::{Lua, MultiValue, Result, Table, Value};

use super::native::{Args, define, run};

/// The deepest nesting, whatever a script sets.
const DEPTH_MAX: i64 = 1000;

const INT_MAX: i64 = i32::MAX as i64;

/// The letters after a backslash, with the bytes that they stand for.
const ESCAPES: [(u8, u8); 8] = [
    (b'"', b'"'),
    (b'\\', b'\\'),
    (b'/', b'/'),
    (b'b', 8),
    (b'f', 12),
    (b'n', 10),
    (b'r', 13),
    (b't', 9),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Switch {
    Off,
    On,
    /// Encode invalid numbers as `null`.
    Null,
}

#[derive(Clone, Copy)]
pub(super) struct Settings {
    sparse_as_object: Switch,
    sparse_ratio: i64,
    sparse_safe: i64,
    encode_depth: i64,
    decode_depth: i64,
    precision: i64,
    /// Only reported back: no buffer outlives a call.
    keep_buffer: Switch,
    encode_invalid: Switch,
    decode_invalid: Switch,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            sparse_as_object: Switch::Off,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_depth: DEPTH_MAX,
            decode_depth: DEPTH_MAX,
            precision: 14,
            keep_buffer: Switch::On,
            encode_invalid: Switch::Off,
            decode_invalid: Switch::On,
        }
    }
}

const FUNCTIONS: [(&str, fn(&Args<'_>, &mut Settings) -> Result<MultiValue>); 9] = [
    ("encode", |args, settings| {
        expect_one(args)?;
        args.lua
            .pack_multi(encode::encode(args.lua, args.get(1), settings)?)
    }),
    ("decode", |args, settings| {
        expect_one(args)?;
        args.lua
            .pack_multi(decode::decode(args.lua, &args.bytes(1)?, settings)?)
    }),
    ("encode_sparse_array", |args, settings| {
        let mut all = switch(args, &mut settings.sparse_as_object, false)?;
        all.extend(integer(args, 2, &mut settings.sparse_ratio, 0..=INT_MAX)?);
        all.extend(integer(args, 3, &mut settings.sparse_safe, 0..=INT_MAX)?);
        Ok(all)
    }),
    ("encode_max_depth", |args, settings| {
        integer(args, 1, &mut settings.encode_depth, 1..=INT_MAX)
    }),
    ("decode_max_depth", |args, settings| {
        integer(args, 1, &mut settings.decode_depth, 1..=INT_MAX)
    }),
    ("encode_number_precision", |args, settings| {
        integer(args, 1, &mut settings.precision, 1..=14)
    }),
    ("encode_keep_buffer", |args, settings| {
        switch(args, &mut settings.keep_buffer, false)
    }),
    ("encode_invalid_numbers", |args, settings| {
        switch(args, &mut settings.encode_invalid, true)
    }),
    ("decode_invalid_numbers", |args, settings| {
        switch(args, &mut settings.decode_invalid, false)
    }),
];

/// An instance with its `own` settings, or the global one, whose settings last for one script.
pub(super) fn library(lua: &Lua, own: Option<Arc<Mutex<Settings>>>) -> Result<Table> {
    let table = lua.create_table_from([("_NAME", "cjson"), ("_VERSION", "2.1.0")])?;
    table.raw_set("null", Value::NULL)?;
    define(lua, &table, "new", |args| {
        library(args.lua, Some(Arc::default()))
    })?;
    for (name, function) in FUNCTIONS {
        let own = own.clone();
        define(lua, &table, name, move |args| {
            if let Some(own) = &own {
                return function(args, &mut own.locked());
            }
            let mut settings = run(args.lua).json;
            let result = function(args, &mut settings);
            run(args.lua).json = settings;
            result
        })?;
    }
    Ok(table)
}

fn expect_one(args: &Args<'_>) -> Result<()> {
    match args.len() {
        1 => Ok(()),
        _ => Err(args.bad(1, "expected 1 argument")),
    }
}

/// Changes a setting if the argument is given, and returns it.
fn integer(
    args: &Args<'_>,
    position: usize,
    setting: &mut i64,
    range: RangeInclusive<i64>,
) -> Result<MultiValue> {
    let value = args.integer_or(position, *setting)?;
    if !range.contains(&value) {
        return Err(args.bad(
            position,
            format_args!(
                "expected integer between {} and {}",
                range.start(),
                range.end()
            ),
        ));
    }
    *setting = value;
    args.lua.pack_multi(value)
}

fn switch(args: &Args<'_>, setting: &mut Switch, may_be_null: bool) -> Result<MultiValue> {
    *setting = match args.get(1) {
        Value::Nil => *setting,
        Value::Boolean(true) => Switch::On,
        Value::Boolean(false) => Switch::Off,
        _ => match &*args.bytes(1)? {
            b"on" => Switch::On,
            b"off" => Switch::Off,
            b"null" if may_be_null => Switch::Null,
            other => {
                return Err(args.bad(1, format_args!("invalid option '{}'", other.escape_ascii())));
            }
        },
    };
    match *setting {
        Switch::Null => args.lua.pack_multi("null"),
        other => args.lua.pack_multi(other == Switch::On),
    }
}
