//! Conversions between replies and Lua values.

use mlua::{IntoLua, Lua, Result, Table, Value};

use super::native::{Meter, VALUE_STEPS, as_number, run};
use crate::resp::{Protocol, Reply, decode, number};

/// The deepest nesting of a script's reply. It must still decode inside the reply of EXEC.
const DEPTH_MAX: usize = decode::DEPTH_MAX - 4;

/// Text for a status or error reply, which has to be one line of UTF-8.
pub(super) fn line(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).replace(['\r', '\n'], " ")
}

/// The table `{field = value}`.
pub(super) fn single(lua: &Lua, field: &str, value: impl IntoLua) -> Result<Value> {
    lua.create_table_from([(field, value)]).map(Value::Table)
}

pub(super) fn strings(lua: &Lua, items: &[&[u8]]) -> Result<Table> {
    let (table, mut meter) = (
        lua.create_table_with_capacity(items.len(), 0)?,
        Meter::new(lua),
    );
    for (at, item) in items.iter().enumerate() {
        meter.spend(VALUE_STEPS)?;
        table.raw_seti(at + 1, lua.create_string(item)?)?;
    }
    Ok(table)
}

/// C's `%.{digits}g`.
pub(super) fn format_general(number: f64, digits: usize) -> String {
    if !number.is_finite() {
        return number.to_string().to_lowercase();
    }
    fn trimmed(text: &str) -> &str {
        match text.contains('.') {
            true => text.trim_end_matches('0').trim_end_matches('.'),
            false => text,
        }
    }
    if number.fract() == 0.0 && number != 0.0 && number.abs() < 10_u64.pow(digits as u32) as f64 {
        return number::format_int(number as i64);
    }
    let scientific = format!("{number:.*e}", digits - 1);
    let (mantissa, exponent) = scientific
        .split_once('e')
        .expect("the format has an exponent");
    let exponent: i32 = exponent.parse().expect("an exponent is an integer");
    match (-4..digits as i32).contains(&exponent) {
        true => trimmed(&format!(
            "{number:.*}",
            (digits as i32 - 1 - exponent) as usize
        ))
        .to_owned(),
        false => format!("{}e{exponent:+03}", trimmed(mantissa)),
    }
}

pub(super) fn to_value(lua: &Lua, reply: &Reply) -> Result<Value> {
    Converter::new(lua).value(reply)
}

/// Converts a script's result. No metamethod runs.
pub(super) fn to_reply(lua: &Lua, value: &Value) -> Result<Reply> {
    Converter::new(lua).reply(value, 0)
}

struct Converter<'a> {
    lua: &'a Lua,
    resp3: bool,
    meter: Meter,
    /// The size of the reply so far. A table can occur in it any number of times.
    bytes: usize,
}

impl<'a> Converter<'a> {
    fn new(lua: &'a Lua) -> Self {
        let resp3 = run(lua).protocol == Protocol::Resp3;
        Converter {
            lua,
            resp3,
            meter: Meter::new(lua),
            bytes: 0,
        }
    }

    fn value(&mut self, reply: &Reply) -> Result<Value> {
        self.meter.spend(VALUE_STEPS)?;
        let lua = self.lua;
        let string = |bytes: &[u8]| lua.create_string(bytes).map(Value::String);
        match (reply, self.resp3) {
            (Reply::Ok, _) => single(lua, "ok", "OK"),
            (Reply::Simple(text), _) => single(lua, "ok", &**text),
            (Reply::Error(text), _) => single(lua, "err", &**text),
            (Reply::Int(number), _) => Ok(Value::Number(*number as f64)),
            (Reply::Bulk(text), _) | (Reply::Verbatim { text, .. }, false) => string(text),
            (Reply::Array(items) | Reply::Push(items), _) | (Reply::Set(items), false) => {
                self.sequence(items.iter())
            }
            (Reply::Null | Reply::NullArray, false) => Ok(Value::Boolean(false)),
            (Reply::Map(pairs), false) => {
                self.sequence(pairs.iter().flat_map(|(key, value)| [key, value]))
            }
            (Reply::Double(number), false) => lua.pack(number::format_double(*number)),
            (Reply::Bool(truth), false) => lua.pack(u8::from(*truth)),
            (Reply::BigNumber(digits), false) => string(digits.as_bytes()),
            (Reply::Null | Reply::NullArray, true) => Ok(Value::Nil),
            (Reply::Map(pairs), true) => {
                self.keyed("map", pairs.iter().map(|(key, value)| (key, value)))
            }
            (Reply::Set(items), true) => {
                self.keyed("set", items.iter().map(|item| (item, &Reply::Bool(true))))
            }
            (Reply::Double(number), true) => single(lua, "double", *number),
            (Reply::Bool(truth), true) => Ok(Value::Boolean(*truth)),
            (Reply::BigNumber(digits), true) => single(lua, "big_number", &**digits),
            (Reply::Verbatim { format, text }, true) => {
                let fields = [("string", string(text)?), ("format", string(format)?)];
                single(lua, "verbatim_string", lua.create_table_from(fields)?)
            }
        }
    }

    fn sequence<'r>(&mut self, items: impl Iterator<Item = &'r Reply>) -> Result<Value> {
        let table = self
            .lua
            .create_table_with_capacity(items.size_hint().0, 0)?;
        for (at, item) in items.enumerate() {
            table.raw_seti(at + 1, self.value(item)?)?;
        }
        Ok(Value::Table(table))
    }

    fn keyed<'r>(
        &mut self,
        field: &str,
        pairs: impl Iterator<Item = (&'r Reply, &'r Reply)>,
    ) -> Result<Value> {
        let table = self.lua.create_table()?;
        for (key, value) in pairs {
            table.raw_set(self.value(key)?, self.value(value)?)?;
        }
        single(self.lua, field, table)
    }

    fn reply(&mut self, value: &Value, depth: usize) -> Result<Reply> {
        let reply = match value {
            Value::String(text) => Reply::bulk_from(text.as_bytes()),
            Value::Integer(number) => Reply::Int(*number),
            // Out of range, Redis on x86-64 replies with the lowest integer.
            Value::Number(number) if number.abs() < i64::MAX as f64 => Reply::Int(*number as i64),
            Value::Number(_) => Reply::Int(i64::MIN),
            Value::Boolean(truth) if self.resp3 => Reply::Bool(*truth),
            Value::Boolean(true) => Reply::Int(1),
            Value::Table(_) if depth == DEPTH_MAX => Reply::error("ERR reached lua stack limit"),
            Value::Table(table) => match scalar(table)? {
                Some(reply) => reply,
                None => return self.aggregate(table, depth + 1),
            },
            _ => Reply::Null,
        };
        self.count(reply.bytes())?;
        Ok(reply)
    }

    fn count(&mut self, bytes: usize) -> Result<()> {
        self.bytes += bytes;
        self.meter.check_memory(self.bytes)?;
        self.meter.spend(bytes)
    }

    fn aggregate(&mut self, table: &Table, depth: usize) -> Result<Reply> {
        self.count(Reply::Null.bytes())?;
        if let Value::Table(map) = table.raw_get("map")? {
            let pairs = map.pairs().map(|pair| {
                let (key, value) = pair?;
                Ok((self.reply(&key, depth)?, self.reply(&value, depth)?))
            });
            return pairs.collect::<Result<_>>().map(Reply::Map);
        }
        if let Value::Table(set) = table.raw_get("set")? {
            let members = set
                .pairs::<Value, Value>()
                .map(|pair| self.reply(&pair?.0, depth));
            return members.collect::<Result<_>>().map(Reply::Set);
        }
        let items = table
            .sequence_values()
            .map(|item| self.reply(&item?, depth));
        items.collect::<Result<_>>().map(Reply::Array)
    }
}

/// The reply for a table that stands for a single value, such as `{ok = "OK"}`.
fn scalar(table: &Table) -> Result<Option<Reply>> {
    Ok(Some(if let Value::String(text) = table.raw_get("err")? {
        Reply::error(line(&text.as_bytes()))
    } else if let Value::String(text) = table.raw_get("ok")? {
        if text == "OK" {
            Reply::Ok
        } else {
            Reply::simple(line(&text.as_bytes()))
        }
    } else if let Some(number) = as_number(&table.raw_get("double")?) {
        Reply::Double(number)
    } else if let Value::String(digits) = table.raw_get("big_number")? {
        Reply::BigNumber(line(&digits.as_bytes()))
    } else if let Value::Table(fields) = table.raw_get("verbatim_string")?
        && let Value::String(format) = fields.raw_get("format")?
        && let Value::String(text) = fields.raw_get("string")?
    {
        Reply::Verbatim {
            format: std::array::from_fn(|at| format.as_bytes().get(at).copied().unwrap_or(b' ')),
            text: text.as_bytes().to_vec().into(),
        }
    } else {
        return Ok(None);
    }))
}
