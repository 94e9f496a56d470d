//! The `cmsgpack` library: MessagePack without the binary and extension types.

use std::ffi::c_int;

use mlua::{Error, Lua, LuaString, MultiValue, Result, Table, Value, ffi};

use super::errors::depth_error;
use super::native::{Args, Meter, Output, RESULTS_MAX, VALUE_STEPS, array_extent, define};
use super::stack::{push_bytes, reserve_level};

/// As in Redis, deeper tables are packed as nil, which also ends cycles.
const PACK_DEPTH_MAX: usize = 16;

const UNPACK_DEPTH_MAX: usize = 200;

pub(super) fn library(lua: &Lua) -> Result<Table> {
    let table =
        lua.create_table_from([("_NAME", "cmsgpack"), ("_VERSION", "lua-cmsgpack 0.4.0")])?;
    define(lua, &table, "pack", pack)?;
    define(lua, &table, "unpack", |args| unpack(args, 0, 0))?;
    define(lua, &table, "unpack_one", |args| {
        unpack(args, 1, args.integer_or(2, 0)?)
    })?;
    define(lua, &table, "unpack_limit", |args| {
        unpack(args, args.integer(2)?, args.integer_or(3, 0)?)
    })?;
    Ok(table)
}

fn pack(args: &Args<'_>) -> Result<LuaString> {
    if args.values.is_empty() {
        return Err(args.bad(0, "MessagePack pack needs input."));
    }
    let mut out = Output::new(args.lua);
    for value in &args.values {
        put_value(&mut out, value, 0)?;
    }
    args.lua.create_string(out.bytes)
}

/// Writes a type byte and the low `width` bytes of `number`.
fn put_tagged(out: &mut Output, tag: u8, number: u64, width: usize) -> Result<()> {
    out.put(&[tag])?;
    out.put(&number.to_be_bytes()[8 - width..])
}

fn put_value(out: &mut Output, value: &Value, depth: usize) -> Result<()> {
    match value {
        Value::Boolean(truth) => out.put(&[0xc2 + u8::from(*truth)]),
        Value::Integer(number) => put_integer(out, *number),
        Value::Number(number) if *number == 0.0 => put_integer(out, 0),
        Value::Number(number) if f64::from(*number as f32) == *number => {
            put_tagged(out, 0xca, (*number as f32).to_bits().into(), 4)
        }
        Value::Number(number) => put_tagged(out, 0xcb, number.to_bits(), 8),
        Value::String(text) => {
            let text = text.as_bytes();
            match text.len() as u64 {
                len @ 0..32 => out.put(&[0xa0 | len as u8])?,
                len @ 32..256 => put_tagged(out, 0xd9, len, 1)?,
                len => put_length(out, 0xa0, 0xda, len)?,
            }
            out.put(&text)
        }
        Value::Table(table) if depth < PACK_DEPTH_MAX => put_table(out, table, depth + 1),
        _ => out.put(&[0xc0]),
    }
}

fn put_integer(out: &mut Output, number: i64) -> Result<()> {
    let (tag, bits) = match number {
        -32..128 => return out.put(&[number as u8]),
        128.. => (0xcc, 64 - number.leading_zeros()),
        _ => (0xd0, 65 - number.leading_ones()),
    };
    let width = bits.div_ceil(8).next_power_of_two();
    put_tagged(
        out,
        tag + width.ilog2() as u8,
        number as u64,
        width as usize,
    )
}

fn put_length(out: &mut Output, short_tag: u8, long_tag: u8, len: u64) -> Result<()> {
    match len {
        0..16 => out.put(&[short_tag | len as u8]),
        16..0x1_0000 => put_tagged(out, long_tag, len, 2),
        _ => put_tagged(out, long_tag + 1, len, 4),
    }
}

fn put_table(out: &mut Output, table: &Table, depth: usize) -> Result<()> {
    if let Some((count, highest)) = array_extent(table, &mut out.meter)?
        && count == highest
    {
        put_length(out, 0x90, 0xdc, count as u64)?;
        return table
            .sequence_values()
            .try_for_each(|item| put_value(out, &item?, depth));
    }
    let count = table.pairs::<Value, Value>().try_fold(0, |count, _| {
        out.meter.spend(VALUE_STEPS).map(|()| count + 1)
    })?;
    put_length(out, 0x80, 0xde, count)?;
    table.pairs().try_for_each(|pair| {
        let (key, value) = pair?;
        put_value(out, &key, depth)?;
        put_value(out, &value, depth)
    })
}

/// Without limit and offset, returns all values. Otherwise the next offset comes first, -1 at the end.
#[expect(unsafe_code, reason = "mlua makes a protected call for each value")]
fn unpack(args: &Args<'_>, limit: i64, offset: i64) -> Result<MultiValue> {
    let input = args.bytes(1)?;
    if limit < 0 || offset < 0 {
        return Err(Error::runtime(format!(
            "Invalid request to unpack with offset of {offset} and limit of {limit}."
        )));
    }
    let Some(rest) = input.get(offset as usize..) else {
        return Err(Error::runtime(format!(
            "Start offset {offset} greater than input length {}.",
            input.len()
        )));
    };
    let mut decoder = Decoder {
        meter: Meter::new(args.lua),
        rest,
    };
    let (mut decoded, all) = (Ok(()), limit == 0 && offset == 0);
    let count = if all { usize::MAX } else { limit as usize };
    // SAFETY: the call is protected, and the closure owns nothing.
    let mut values: MultiValue = unsafe {
        args.lua
            .exec_raw((), |state| decoded = decoder.push_values(state, count))?
    };
    decoded?;
    if !all {
        values.push_front(Value::Integer(match decoder.rest.len() {
            0 => -1,
            left => (input.len() - left) as i64,
        }));
    }
    Ok(values)
}

/// What a type byte and its length or number stand for.
enum Head {
    Nil,
    Boolean(bool),
    Number(f64),
    Text(u64),
    Array(u64),
    Map(u64),
}

struct Decoder<'a> {
    meter: Meter,
    rest: &'a [u8],
}

#[expect(unsafe_code, reason = "mlua makes a protected call for each value")]
impl<'a> Decoder<'a> {
    /// Pushes at most `count` values. After a failure the stack is empty.
    ///
    /// # Safety
    ///
    /// As in [`super::stack`].
    unsafe fn push_values(&mut self, state: *mut ffi::lua_State, count: usize) -> Result<()> {
        for pushed in 0..count {
            if self.rest.is_empty() {
                break;
            }
            let result = match pushed == RESULTS_MAX - 2 * UNPACK_DEPTH_MAX {
                true => Err(Error::runtime(
                    "too many return values at once; use unpack_one or unpack_limit instead.",
                )),
                // SAFETY: the caller's promise is passed on.
                false => unsafe { self.push_value(state, 0) },
            };
            // SAFETY: this only removes values.
            result.inspect_err(|_| unsafe { ffi::lua_settop(state, 0) })?;
        }
        Ok(())
    }

    /// Safe like [`Self::push_values`].
    unsafe fn push_value(&mut self, state: *mut ffi::lua_State, depth: usize) -> Result<()> {
        let head = self.head()?;
        // SAFETY: each value has its slots reserved, and a table stays below its key and value.
        unsafe {
            reserve_level(state);
            match head {
                Head::Nil => ffi::lua_pushnil(state),
                Head::Boolean(truth) => ffi::lua_pushboolean(state, truth.into()),
                Head::Number(number) => ffi::lua_pushnumber(state, number),
                Head::Text(len) => {
                    let text = self.take(len as usize)?;
                    push_bytes(state, text);
                }
                Head::Array(_) | Head::Map(_) if depth == UNPACK_DEPTH_MAX => {
                    return Err(depth_error(
                        "Found too many nested data structures in input.",
                    ));
                }
                Head::Array(len) => {
                    ffi::lua_createtable(state, 0, 0);
                    for index in 1..=len {
                        self.push_value(state, depth + 1)?;
                        // The input, which is within the heap limit, has a byte for each item.
                        ffi::lua_rawseti_(state, -2, index as c_int);
                    }
                }
                Head::Map(len) => {
                    ffi::lua_createtable(state, 0, 0);
                    for _ in 0..len {
                        self.push_value(state, depth + 1)?;
                        let kind = ffi::lua_type(state, -1);
                        if kind == ffi::LUA_TNIL
                            || kind == ffi::LUA_TNUMBER && ffi::lua_tonumber(state, -1).is_nan()
                        {
                            return Err(Error::runtime("table index is nil or NaN"));
                        }
                        self.push_value(state, depth + 1)?;
                        ffi::lua_rawset(state, -3);
                    }
                }
            }
        }
        Ok(())
    }

    fn head(&mut self) -> Result<Head> {
        self.meter.spend(VALUE_STEPS)?;
        let number = Head::Number;
        let tag = self.take(1)?[0];
        Ok(match tag {
            0..=0x7f | 0xe0.. => number((tag as i8).into()),
            0x80..=0x8f => Head::Map((tag & 0xf).into()),
            0x90..=0x9f => Head::Array((tag & 0xf).into()),
            0xa0..=0xbf => Head::Text((tag & 0x1f).into()),
            0xc0 => Head::Nil,
            0xc2 | 0xc3 => Head::Boolean(tag == 0xc3),
            0xca => number(f32::from_bits(self.unsigned(4)? as u32).into()),
            0xcb => number(f64::from_bits(self.unsigned(8)?)),
            0xcc..=0xcf => number(self.unsigned(1 << (tag - 0xcc))? as f64),
            0xd0..=0xd3 => {
                let width = 1 << (tag - 0xd0);
                let unused = 64 - 8 * width;
                number(((self.unsigned(width)? << unused) as i64 >> unused) as f64)
            }
            0xd9..=0xdb => Head::Text(self.unsigned(1 << (tag - 0xd9))?),
            0xdc | 0xdd => Head::Array(self.unsigned(2 << (tag - 0xdc))?),
            0xde | 0xdf => Head::Map(self.unsigned(2 << (tag - 0xde))?),
            _ => return Err(Error::runtime("Bad data format in input.")),
        })
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8]> {
        self.rest
            .split_off(..len)
            .ok_or_else(|| Error::runtime("Missing bytes in input."))
    }

    fn unsigned(&mut self, width: usize) -> Result<u64> {
        Ok(self
            .take(width)?
            .iter()
            .fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }
}
