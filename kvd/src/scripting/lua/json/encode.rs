//! `cjson.encode`. Open tables are kept on the heap, so nesting cannot overflow the thread's stack.

use mlua::{Error, Lua, LuaString, Result, Table, Value};

use super::{DEPTH_MAX, Settings, Switch};
use crate::scripting::lua::convert::format_general;
use crate::scripting::lua::errors::depth_error;
use crate::scripting::lua::native::{Output, VALUE_STEPS, array_extent, as_number, type_name};

/// An array or object that is being written.
struct Open {
    table: Table,
    /// An object's keys in order, since mlua's iterators borrow their table.
    keys: Option<Table>,
    len: i64,
    written: i64,
}

struct Encoder<'a> {
    lua: &'a Lua,
    settings: &'a Settings,
    out: Output,
    open: Vec<Open>,
}

pub(super) fn encode(lua: &Lua, value: &Value, settings: &Settings) -> Result<LuaString> {
    let mut encoder = Encoder {
        lua,
        settings,
        out: Output::new(lua),
        open: Vec::new(),
    };
    encoder.value(value)?;
    while let Some(open) = encoder.open.pop() {
        encoder.next_element(open)?;
    }
    lua.create_string(encoder.out.bytes)
}

fn refusal(kind: &str, why: &str) -> Error {
    Error::runtime(format!("Cannot serialise {kind}: {why}"))
}

impl Encoder<'_> {
    fn next_element(&mut self, mut open: Open) -> Result<()> {
        if open.written == open.len {
            return self.out.put(if open.keys.is_some() { b"}" } else { b"]" });
        }
        if open.written > 0 {
            self.out.put(b",")?;
        }
        open.written += 1;
        let mut key = Value::Integer(open.written);
        if let Some(keys) = &open.keys {
            key = keys.raw_get(key)?;
            self.key(&key)?;
        }
        let value = open.table.raw_get(key)?;
        self.open.push(open);
        self.value(&value)
    }

    fn key(&mut self, key: &Value) -> Result<()> {
        match (key, as_number(key)) {
            (Value::String(text), _) => self.string(&text.as_bytes())?,
            (_, Some(number)) => self.string(self.number(number)?.as_bytes())?,
            _ => {
                return Err(refusal(
                    type_name(key),
                    "table key must be a number or string",
                ));
            }
        }
        self.out.put(b":")
    }

    fn value(&mut self, value: &Value) -> Result<()> {
        match (value, as_number(value)) {
            (_, Some(number)) => self.out.put(self.number(number)?.as_bytes()),
            (Value::String(text), _) => self.string(&text.as_bytes()),
            (Value::Boolean(true), _) => self.out.put(b"true"),
            (Value::Boolean(false), _) => self.out.put(b"false"),
            (Value::Nil | Value::LightUserData(_), _) => self.out.put(b"null"),
            (Value::Table(table), _) => self.begin(table),
            _ => Err(refusal(type_name(value), "type not supported")),
        }
    }

    fn begin(&mut self, table: &Table) -> Result<()> {
        let depth = self.open.len() as i64 + 1;
        if depth > self.settings.encode_depth.min(DEPTH_MAX) {
            return Err(depth_error(format!(
                "Cannot serialise, excessive nesting ({depth})"
            )));
        }
        let (mut len, mut keys) = (self.array_len(table)?, None);
        if len == 0 {
            let keys = keys.insert(self.lua.create_table()?);
            for pair in table.pairs::<Value, Value>() {
                self.out.meter.spend(VALUE_STEPS)?;
                len += 1;
                keys.raw_set(len, pair?.0)?;
            }
        }
        self.out.put(if keys.is_some() { b"{" } else { b"[" })?;
        self.open.push(Open {
            table: table.clone(),
            keys,
            len,
            written: 0,
        });
        Ok(())
    }

    /// 0 for a table that is written as an object, as the empty one is.
    fn array_len(&mut self, table: &Table) -> Result<i64> {
        let (count, highest) = array_extent(table, &mut self.out.meter)?.unwrap_or_default();
        let ratio = self.settings.sparse_ratio;
        match ratio > 0 && highest > (count * ratio).max(self.settings.sparse_safe) {
            false => Ok(highest),
            true if self.settings.sparse_as_object == Switch::On => Ok(0),
            true => Err(refusal("table", "excessively sparse array")),
        }
    }

    fn number(&self, number: f64) -> Result<String> {
        match (number.is_finite(), self.settings.encode_invalid) {
            (false, Switch::Off) => Err(refusal("number", "must not be NaN or Inf")),
            (false, Switch::Null) => Ok("null".to_owned()),
            _ => Ok(format_general(number, self.settings.precision as usize)),
        }
    }

    fn string(&mut self, mut text: &[u8]) -> Result<()> {
        self.out.put(b"\"")?;
        while let Some(at) = text
            .iter()
            .position(|byte| matches!(byte, 0..0x20 | b'"' | b'\\' | b'/' | 0x7f))
        {
            self.out.put(&text[..at])?;
            match super::ESCAPES.iter().find(|(_, byte)| *byte == text[at]) {
                Some((letter, _)) => self.out.put(&[b'\\', *letter])?,
                None => self.out.put(format!("\\u{:04x}", text[at]).as_bytes())?,
            }
            text = &text[at + 1..];
        }
        self.out.put(text)?;
        self.out.put(b"\"")
    }
}
