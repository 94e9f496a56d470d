//! What the library functions written in Rust share: arguments, the budget and per-script state.

use std::collections::BTreeMap;
use std::ffi::c_int;
use std::fmt::Display;
use std::sync::Arc;

use kvd_core::command::replicated::eval::FunctionInfo;
use kvd_core::level::Redis;
use kvd_core::resp::Protocol;
use mlua::{
    AppDataRefMut, BorrowedBytes, Error, Function, IntoLuaMulti, Lua, MultiValue, RegistryKey,
    Result, Table, Value, ffi,
};

use super::{errors, json};
use crate::scripting::budget::{Aborted, Budget};

/// Steps, each about one byte of work, between two readings of the clock.
const STEPS_PER_CHECK: usize = 16 << 10;

/// The initial capacity of an [`Output`].
const OUTPUT_BYTES: usize = 128;

/// The steps that one Lua value costs.
pub(super) const VALUE_STEPS: usize = 64;

/// The most values that a function returns. mlua can refer to fewer than 8,000 at once.
pub(super) const RESULTS_MAX: usize = 7900;

/// The Lua error that ends an aborted script. Its caller gets the reason instead.
pub(super) const ABORTED: &str = "the script was aborted";

/// The state of the running script. Nothing of it reaches the next one.
pub(super) struct Run {
    pub(super) budget: Arc<Budget>,
    pub(super) protocol: Protocol,
    pub(super) redis: Redis,
    pub(super) random: u64,
    pub(super) json: json::Settings,
    /// The functions registered so far by lower-case name, while a library loads.
    pub(super) registered: Option<BTreeMap<String, (FunctionInfo, RegistryKey)>>,
    /// Where an uncaught error was raised.
    pub(super) failed_at: Option<errors::Location>,
    /// It came from `error` or `assert`, so the script has chosen its value.
    pub(super) raised_by_script: bool,
    /// The script has changed the interpreter, which must not run another.
    pub(super) retired: bool,
}

impl Run {
    pub(super) fn new(budget: Arc<Budget>, seed: u64, redis: Redis) -> Self {
        Run {
            budget,
            protocol: Protocol::Resp2,
            redis,
            random: kvd_core::keyspace::hash48(&seed.to_le_bytes()),
            json: json::Settings::default(),
            registered: None,
            failed_at: None,
            raised_by_script: false,
            retired: false,
        }
    }
}

/// Must not be held while Lua code runs.
pub(super) fn run(lua: &Lua) -> AppDataRefMut<'_, Run> {
    lua.app_data_mut().expect("a script is running")
}

impl From<Aborted> for Error {
    fn from(_: Aborted) -> Self {
        Error::runtime(ABORTED)
    }
}

/// Checks the budget in loops that the instruction hook cannot interrupt.
pub(super) struct Meter {
    pub(super) budget: Arc<Budget>,
    steps: usize,
}

impl Meter {
    pub(super) fn new(lua: &Lua) -> Self {
        Meter {
            budget: run(lua).budget.clone(),
            steps: 0,
        }
    }

    pub(super) fn spend(&mut self, steps: usize) -> Result<()> {
        Ok(self.count(steps)?)
    }

    /// Like [`Self::spend`], with an error that needs no dropping.
    pub(super) fn count(&mut self, steps: usize) -> std::result::Result<(), Aborted> {
        self.steps += steps;
        if self.steps >= STEPS_PER_CHECK {
            self.steps = 0;
            self.budget.check()?;
        }
        Ok(())
    }

    /// Checks the size of something built outside the Lua heap.
    pub(super) fn check_memory(&self, bytes: usize) -> Result<()> {
        Ok(self.budget.check_memory(bytes)?)
    }
}

/// A string under construction, within the budget.
pub(super) struct Output {
    pub(super) meter: Meter,
    pub(super) bytes: Vec<u8>,
}

impl Output {
    pub(super) fn new(lua: &Lua) -> Self {
        Output {
            meter: Meter::new(lua),
            bytes: Vec::with_capacity(OUTPUT_BYTES),
        }
    }

    pub(super) fn put(&mut self, bytes: &[u8]) -> Result<()> {
        self.meter.spend(1 + bytes.len())?;
        self.meter.check_memory(self.bytes.len() + bytes.len())?;
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }
}

/// The arguments of a call, numbered from 1, with Lua's coercions and error texts.
pub(super) struct Args<'a> {
    pub(super) lua: &'a Lua,
    pub(super) values: MultiValue,
    function: &'static str,
}

impl Args<'_> {
    pub(super) fn len(&self) -> usize {
        self.values.len()
    }

    pub(super) fn get(&self, position: usize) -> &Value {
        self.values.get(position - 1).unwrap_or(&Value::Nil)
    }

    pub(super) fn is_true(&self, position: usize) -> bool {
        !matches!(self.get(position), Value::Nil | Value::Boolean(false))
    }

    pub(super) fn bytes(&self, position: usize) -> Result<BorrowedBytes> {
        let text = self.lua.coerce_string(self.get(position).clone())?;
        text.map(|text| text.as_bytes())
            .ok_or_else(|| self.expected(position, "string"))
    }

    pub(super) fn number(&self, position: usize) -> Result<f64> {
        let value = self.get(position);
        match as_number(value) {
            Some(number) => Ok(number),
            None => self
                .lua
                .coerce_number(value.clone())?
                .ok_or_else(|| self.expected(position, "number")),
        }
    }

    pub(super) fn integer(&self, position: usize) -> Result<i64> {
        Ok(self.number(position)? as i64)
    }

    pub(super) fn integer_or(&self, position: usize, default: i64) -> Result<i64> {
        match self.get(position) {
            Value::Nil => Ok(default),
            _ => self.integer(position),
        }
    }

    pub(super) fn bad(&self, position: usize, why: impl Display) -> Error {
        Error::runtime(format!(
            "bad argument #{position} to '{}' ({why})",
            self.function
        ))
    }

    fn expected(&self, position: usize, kind: &str) -> Error {
        let found = self.values.get(position - 1).map_or("no value", type_name);
        self.bad(position, format_args!("{kind} expected, got {found}"))
    }
}

/// Lua 5.1 has only doubles, but mlua reports the integral ones as integers.
pub(super) fn as_number(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(number) => Some(*number as f64),
        Value::Number(number) => Some(*number),
        _ => None,
    }
}

/// The result of Lua's `type`.
pub(super) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) => "userdata",
        other => other.type_name(),
    }
}

/// The number of entries and the highest key, if all keys are positive integers.
pub(super) fn array_extent(table: &Table, meter: &mut Meter) -> Result<Option<(i64, i64)>> {
    let (mut count, mut highest) = (0, 0);
    for pair in table.pairs::<Value, Value>() {
        meter.spend(VALUE_STEPS)?;
        let (Value::Integer(key @ 1..), _) = pair? else {
            return Ok(None);
        };
        (count, highest) = (count + 1, highest.max(key));
    }
    Ok(Some((count, highest)))
}

/// Adds a function to `table`. Its runtime errors get the caller's position, like those of Lua's own.
pub(super) fn define<R: IntoLuaMulti>(
    lua: &Lua,
    table: &Table,
    name: &'static str,
    body: impl Fn(&Args<'_>) -> Result<R> + Send + 'static,
) -> Result<()> {
    let body: Box<Body> = Box::new(move |args| body(args)?.into_lua_multi(args.lua));
    table.raw_set(name, function(lua, name, body)?)
}

type Body = dyn Fn(&Args<'_>) -> Result<MultiValue> + Send;

/// Not generic, so that mlua's glue is compiled once.
fn function(lua: &Lua, function: &'static str, body: Box<Body>) -> Result<Function> {
    lua.create_function(move |lua, values| {
        // One call on a long string can take as long as millions of instructions.
        run(lua).budget.check()?;
        body(&Args {
            lua,
            values,
            function,
        })
        .map_err(|error| errors::with_position(lua, error))
    })
}

/// The table of functions that only `sandbox.lua` sees.
pub(super) fn helpers(lua: &Lua) -> Result<Table> {
    let table = lua.create_table()?;
    table.raw_set("as_c_function", lua.create_function(as_c_function)?)?;
    // Calling any native function checks the budget.
    define(lua, &table, "check", |_| Ok(()))?;
    define(lua, &table, "retire", |args| {
        run(args.lua).retired = true;
        Ok(())
    })?;
    Ok(table)
}

/// Wraps a Lua function in a C function. A tail call to a Lua function erases the caller's frame, so
/// an error in `return unpack(...)` would have no line number.
#[expect(
    unsafe_code,
    reason = "mlua's callbacks limit the number of arguments and turn error values into text"
)]
fn as_c_function(lua: &Lua, function: Function) -> Result<Function> {
    unsafe extern "C-unwind" fn forward(state: *mut ffi::lua_State) -> c_int {
        // SAFETY: Lua passes a valid state with 20 free slots, and the closure has one upvalue. An
        // error jumps over this frame, which has nothing to drop.
        unsafe {
            let arguments = ffi::lua_gettop(state);
            ffi::lua_pushvalue(state, ffi::lua_upvalueindex(1));
            ffi::lua_insert(state, 1);
            ffi::lua_call(state, arguments, ffi::LUA_MULTRET);
            ffi::lua_gettop(state)
        }
    }
    // SAFETY: the call is protected, and replaces the only value on its stack by the closure.
    unsafe { lua.exec_raw(function, |state| ffi::lua_pushcclosure(state, forward, 1)) }
}
