//! Conversions between replies and the values on Lua's stack.
//!
//! A function that pushes may raise a Lua error, which jumps over Rust frames. Its callers must be
//! inside a protected call and hold nothing that needs dropping.

#![expect(unsafe_code, reason = "mlua's safe calls cost more than the commands")]

use std::ffi::c_int;

use kvd_core::resp::{Protocol, Reply, decode, number};
use mlua::ffi;

use super::convert::line;
use super::native::{Meter, VALUE_STEPS};
use crate::scripting::budget::Aborted;

type State = *mut ffi::lua_State;

/// The deepest nesting of a script's reply. It must still decode inside the reply of EXEC.
const DEPTH_MAX: usize = decode::DEPTH_MAX - 4;

/// The most stack slots that one level of nesting takes.
const SLOTS_PER_LEVEL: c_int = 6;

/// No double takes more bytes as text.
const DOUBLE_BYTES_MAX: usize = 64;

/// The fields that make a table something other than an array, in the order of [`Field`].
const FIELDS: [&str; 9] = [
    "err",
    "ok",
    "double",
    "big_number",
    "verbatim_string",
    "format",
    "string",
    "map",
    "set",
];

#[derive(Clone, Copy)]
enum Field {
    Err,
    Ok,
    Double,
    BigNumber,
    Verbatim,
    Format,
    String,
    Map,
    Set,
}

/// # Safety
///
/// See the module. The stack has a free slot.
pub(super) unsafe fn push_bytes(state: State, bytes: &[u8]) {
    // Lua passes the pointer to `memcpy` even if there is nothing to copy.
    let bytes = if bytes.is_empty() { &b" "[..0] } else { bytes };
    // SAFETY: Lua copies the bytes.
    unsafe { ffi::lua_pushlstring_(state, bytes.as_ptr().cast(), bytes.len()) }
}

/// Makes room for the values of one level of nesting.
///
/// # Safety
///
/// See the module.
pub(super) unsafe fn reserve_level(state: State) {
    // SAFETY: the caller's promise.
    unsafe { ffi::luaL_checkstack_(state, SLOTS_PER_LEVEL, c"too many values".as_ptr()) }
}

/// The value at `at`, if it is a string. Raises no error.
///
/// # Safety
///
/// `at` is a valid index, and the string stays reachable while its bytes are used.
pub(super) unsafe fn string_at<'a>(state: State, at: c_int) -> Option<&'a [u8]> {
    // SAFETY: a string needs no conversion, so nothing is allocated.
    unsafe {
        (ffi::lua_type(state, at) == ffi::LUA_TSTRING).then(|| {
            let mut len = 0;
            let start = ffi::lua_tolstring(state, at, &raw mut len);
            std::slice::from_raw_parts(start.cast(), len)
        })
    }
}

/// Pushes a command's reply. After an abort, the stack holds parts of it.
///
/// # Safety
///
/// See the module. The stack has [`SLOTS_PER_LEVEL`] free slots.
pub(super) unsafe fn push_reply(
    state: State,
    reply: &Reply,
    protocol: Protocol,
    meter: &mut Meter,
) -> Result<(), Aborted> {
    meter.count(VALUE_STEPS)?;
    // SAFETY: each arm leaves one value, and reserves slots before it descends.
    unsafe {
        let field = |name: &str, text: &[u8]| {
            push_bytes(state, text);
            wrap(state, name);
        };
        match (reply, protocol == Protocol::Resp3) {
            (Reply::Ok, _) => field("ok", b"OK"),
            (Reply::Simple(text), _) => field("ok", text.as_bytes()),
            (Reply::Error(text), _) => field("err", text.as_bytes()),
            (Reply::Int(number), _) => ffi::lua_pushnumber(state, *number as f64),
            (Reply::Bulk(text), _) | (Reply::Verbatim { text, .. }, false) => {
                push_bytes(state, text);
            }
            (Reply::Array(items) | Reply::Push(items), _) | (Reply::Set(items), false) => {
                push_sequence(state, items.len(), items.iter(), protocol, meter)?;
            }
            (Reply::Null | Reply::NullArray, false) => ffi::lua_pushboolean(state, 0),
            (Reply::Map(pairs), false) => {
                let items = pairs.iter().flat_map(|(key, value)| [key, value]);
                push_sequence(state, 2 * pairs.len(), items, protocol, meter)?;
            }
            (Reply::Double(number), false) => {
                let (text, len) = double_text(*number);
                push_bytes(state, &text[..len]);
            }
            (Reply::Bool(truth), false) => ffi::lua_pushnumber(state, u8::from(*truth).into()),
            (Reply::BigNumber(digits), false) => push_bytes(state, digits.as_bytes()),
            (Reply::Null | Reply::NullArray, true) => ffi::lua_pushnil(state),
            (Reply::Map(pairs), true) => {
                push_keyed(state, pairs.iter().map(|(key, value)| (key, value)), meter)?;
                wrap(state, "map");
            }
            (Reply::Set(items), true) => {
                static MEMBER: Reply = Reply::Bool(true);
                push_keyed(state, items.iter().map(|item| (item, &MEMBER)), meter)?;
                wrap(state, "set");
            }
            (Reply::Double(number), true) => {
                ffi::lua_pushnumber(state, *number);
                wrap(state, "double");
            }
            (Reply::Bool(truth), true) => ffi::lua_pushboolean(state, (*truth).into()),
            (Reply::BigNumber(digits), true) => field("big_number", digits.as_bytes()),
            (Reply::Verbatim { format, text }, true) => {
                ffi::lua_createtable(state, 0, 2);
                for (name, value) in [("string", &text[..]), ("format", format)] {
                    push_bytes(state, name.as_bytes());
                    push_bytes(state, value);
                    ffi::lua_rawset(state, -3);
                }
                wrap(state, "verbatim_string");
            }
        }
    }
    Ok(())
}

/// The text and its length, in a form that needs no dropping.
fn double_text(value: f64) -> ([u8; DOUBLE_BYTES_MAX], usize) {
    let (text, mut bytes) = (number::format_double(value), [0; DOUBLE_BYTES_MAX]);
    bytes[..text.len()].copy_from_slice(text.as_bytes());
    (bytes, text.len())
}

/// Replaces the top value by the table `{name = value}`. Safe like [`push_reply`].
unsafe fn wrap(state: State, name: &str) {
    // SAFETY: it takes three more slots for a moment.
    unsafe {
        ffi::lua_createtable(state, 0, 1);
        push_bytes(state, name.as_bytes());
        ffi::lua_pushvalue(state, -3);
        ffi::lua_rawset(state, -3);
        ffi::lua_replace(state, -2);
    }
}

/// Safe like [`push_reply`].
unsafe fn push_sequence<'r>(
    state: State,
    len: usize,
    items: impl Iterator<Item = &'r Reply>,
    protocol: Protocol,
    meter: &mut Meter,
) -> Result<(), Aborted> {
    // SAFETY: the table stays below each item. A reply has far fewer than 2^31 items.
    unsafe {
        ffi::lua_createtable(state, len as c_int, 0);
        reserve_level(state);
        for (at, item) in items.enumerate() {
            push_reply(state, item, protocol, meter)?;
            ffi::lua_rawseti_(state, -2, at as c_int + 1);
        }
    }
    Ok(())
}

/// Safe like [`push_reply`].
unsafe fn push_keyed<'r>(
    state: State,
    pairs: impl Iterator<Item = (&'r Reply, &'r Reply)>,
    meter: &mut Meter,
) -> Result<(), Aborted> {
    // SAFETY: the table stays below each pair.
    unsafe {
        ffi::lua_createtable(state, 0, 0);
        for (key, value) in pairs {
            for part in [key, value] {
                reserve_level(state);
                push_reply(state, part, Protocol::Resp3, meter)?;
            }
            ffi::lua_rawset(state, -3);
        }
    }
    Ok(())
}

/// Converts a script's result. No metamethod runs, and more values may be left on the stack.
///
/// # Safety
///
/// See the module. `at` is a valid, positive index.
pub(super) unsafe fn read_reply(
    state: State,
    at: c_int,
    protocol: Protocol,
    meter: &mut Meter,
) -> Result<Reply, Aborted> {
    // SAFETY: all that can raise an error is done before the reader owns anything.
    unsafe {
        let names = ffi::lua_gettop(state) + 1;
        if ffi::lua_type(state, at) == ffi::LUA_TTABLE {
            let slots = FIELDS.len() as c_int + SLOTS_PER_LEVEL * (DEPTH_MAX as c_int + 1);
            ffi::luaL_checkstack_(state, slots, c"too many values".as_ptr());
            for name in FIELDS {
                push_bytes(state, name.as_bytes());
            }
        }
        let mut reader = Reader {
            state,
            names,
            resp3: protocol == Protocol::Resp3,
            meter,
            bytes: 0,
        };
        reader.reply(at, 0)
    }
}

/// Its methods take valid, positive indexes, and rely on the slots that [`read_reply`] reserves. They
/// allocate nothing in Lua, so they raise no error and collect no garbage.
struct Reader<'a> {
    state: State,
    /// The index of the first of [`FIELDS`].
    names: c_int,
    resp3: bool,
    meter: &'a mut Meter,
    /// The size of the reply so far. A table can occur in it any number of times.
    bytes: usize,
}

impl Reader<'_> {
    unsafe fn reply(&mut self, at: c_int, depth: usize) -> Result<Reply, Aborted> {
        let state = self.state;
        // SAFETY: see the type.
        let reply = unsafe {
            match ffi::lua_type(state, at) {
                ffi::LUA_TSTRING => string_at(state, at).map_or(Reply::Null, Reply::bulk_from),
                ffi::LUA_TNUMBER => match ffi::lua_tonumber(state, at) {
                    number if number.abs() < i64::MAX as f64 => Reply::Int(number as i64),
                    // Out of range, Redis on x86-64 replies with the lowest integer.
                    _ => Reply::Int(i64::MIN),
                },
                ffi::LUA_TBOOLEAN => match ffi::lua_toboolean(state, at) != 0 {
                    truth if self.resp3 => Reply::Bool(truth),
                    true => Reply::Int(1),
                    false => Reply::Null,
                },
                ffi::LUA_TTABLE if depth == DEPTH_MAX => {
                    Reply::error("ERR reached lua stack limit")
                }
                ffi::LUA_TTABLE => match self.scalar(at) {
                    Some(reply) => reply,
                    None => return self.aggregate(at, depth + 1),
                },
                _ => Reply::Null,
            }
        };
        self.count(reply.bytes())?;
        Ok(reply)
    }

    fn count(&mut self, bytes: usize) -> Result<(), Aborted> {
        self.bytes += bytes;
        self.meter.budget.check_memory(self.bytes)?;
        self.meter.count(bytes)
    }

    /// Pushes the field if it has the type `kind`, and returns its index.
    unsafe fn push_field(&self, table: c_int, field: Field, kind: c_int) -> Option<c_int> {
        // SAFETY: see the type.
        unsafe {
            ffi::lua_pushvalue(self.state, self.names + field as c_int);
            if ffi::lua_rawget(self.state, table) == kind {
                return Some(ffi::lua_gettop(self.state));
            }
            ffi::lua_pop(self.state, 1);
            None
        }
    }

    unsafe fn text(&self, table: c_int, field: Field) -> Option<&[u8]> {
        // SAFETY: the table keeps the string reachable.
        unsafe {
            let text = string_at(self.state, self.push_field(table, field, ffi::LUA_TSTRING)?);
            ffi::lua_pop(self.state, 1);
            text
        }
    }

    /// The reply for a table that stands for a single value, such as `{ok = "OK"}`.
    unsafe fn scalar(&self, table: c_int) -> Option<Reply> {
        // SAFETY: see the type.
        unsafe {
            if let Some(text) = self.text(table, Field::Err) {
                return Some(Reply::error(line(text)));
            }
            match self.text(table, Field::Ok) {
                Some(b"OK") => return Some(Reply::Ok),
                Some(text) => return Some(Reply::simple(line(text))),
                None => {}
            }
            if let Some(at) = self.push_field(table, Field::Double, ffi::LUA_TNUMBER) {
                let number = ffi::lua_tonumber(self.state, at);
                ffi::lua_pop(self.state, 1);
                return Some(Reply::Double(number));
            }
            if let Some(digits) = self.text(table, Field::BigNumber) {
                return Some(Reply::BigNumber(line(digits)));
            }
            let fields = self.push_field(table, Field::Verbatim, ffi::LUA_TTABLE)?;
            let [format, text] = [Field::Format, Field::String].map(|name| self.text(fields, name));
            ffi::lua_pop(self.state, 1);
            let (format, text) = format.zip(text)?;
            Some(Reply::Verbatim {
                format: std::array::from_fn(|at| format.get(at).copied().unwrap_or(b' ')),
                text: text.to_vec().into(),
            })
        }
    }

    unsafe fn aggregate(&mut self, table: c_int, depth: usize) -> Result<Reply, Aborted> {
        self.count(Reply::Null.bytes())?;
        let state = self.state;
        // SAFETY: see the type.
        unsafe {
            if let Some(map) = self.push_field(table, Field::Map, ffi::LUA_TTABLE) {
                let pairs = self.entries(map, |reader, key| {
                    Ok((reader.reply(key, depth)?, reader.reply(key + 1, depth)?))
                });
                return pairs.map(Reply::Map);
            }
            if let Some(set) = self.push_field(table, Field::Set, ffi::LUA_TTABLE) {
                let members = self.entries(set, |reader, key| reader.reply(key, depth));
                return members.map(Reply::Set);
            }
            let (mut items, item) = (Vec::new(), ffi::lua_gettop(state) + 1);
            while ffi::lua_rawgeti(state, table, items.len() as ffi::lua_Integer + 1)
                != ffi::LUA_TNIL
            {
                items.push(self.reply(item, depth)?);
                ffi::lua_pop(state, 1);
            }
            ffi::lua_pop(state, 1);
            Ok(Reply::Array(items))
        }
    }

    /// Converts each entry of the topmost table, and pops it. The value follows the key's index.
    unsafe fn entries<T>(
        &mut self,
        table: c_int,
        mut convert: impl FnMut(&mut Self, c_int) -> Result<T, Aborted>,
    ) -> Result<Vec<T>, Aborted> {
        let mut entries = Vec::new();
        // SAFETY: the table and the key do not change, so `lua_next` raises no error.
        unsafe {
            ffi::lua_pushnil(self.state);
            while ffi::lua_next(self.state, table) != 0 {
                entries.push(convert(self, table + 1)?);
                ffi::lua_pop(self.state, 1);
            }
            ffi::lua_pop(self.state, 1);
        }
        Ok(entries)
    }
}
