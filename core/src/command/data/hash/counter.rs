//! Fields as numbers. An increment keeps the field's expiry.

use super::{Answer, edit};
use crate::command::args::{error, integer};
use crate::command::data::string::long_double::LongDouble;
use crate::command::table::columns::Family;
use crate::command::table::flag_sets::{FAST, GROWS, ONE_EDIT};
use crate::command::{Call, Failure, Spec};
use crate::keyspace::Txn;
use crate::keyspace::types::hash::{Field, Hash};
use crate::resp::{Reply, number};

pub(crate) const ROWS: &[Spec] = &Family::Hash.rows([
    Spec::write("hincrby", 4, hincrby)
        .keys(1, 1, 1)
        .flags(GROWS.with(FAST).with(ONE_EDIT))
        .check(|args| integer(args[3]).map(drop))
        .about("2.0.0", "key field increment", "Adds an integer to a field")
        .complexity("O(log N)"),
    Spec::write("hincrbyfloat", 4, hincrbyfloat)
        .keys(1, 1, 1)
        .flags(GROWS.with(FAST).with(ONE_EDIT))
        .check(|args| finite(args[3]).map(drop))
        .about(
            "2.6.0",
            "key field increment",
            "Adds a floating-point number to a field",
        )
        .complexity("O(log N)"),
]);

fn field_or_zero(hash: &Hash<'_>, name: &[u8]) -> Result<Field, Failure> {
    Ok(hash.get(name)?.unwrap_or_else(|| Field {
        value: "0".into(),
        expires_at_ms: None,
    }))
}

fn hincrby(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (name, increment) = (call.args[2], integer(call.args[3])?);
    edit(call, txn, &["hincrby"], |hash| {
        let old = field_or_zero(hash, name)?;
        let sum = number::parse_int(&old.value)
            .ok_or_else(|| Reply::error("ERR hash value is not an integer"))?
            .checked_add(increment)
            .ok_or_else(|| Reply::error("ERR increment or decrement would overflow"))?;
        let mut buffer = itoa::Buffer::new();
        hash.set(name, buffer.format(sum).as_bytes(), old.expires_at_ms)?;
        Ok(Reply::Int(sum))
    })
}

fn finite(arg: &[u8]) -> Result<LongDouble, Reply> {
    match LongDouble::parse(arg) {
        Some(number) if number.is_finite() => Ok(number),
        Some(_) => error("ERR value is NaN or Infinity"),
        None => error("ERR value is not a valid float"),
    }
}

fn hincrbyfloat(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (name, increment) = (call.args[2], finite(call.args[3])?);
    edit(call, txn, &["hincrbyfloat"], |hash| {
        let old = field_or_zero(hash, name)?;
        let sum = LongDouble::parse(&old.value)
            .ok_or_else(|| Reply::error("ERR hash value is not a float"))?
            .add(increment)
            .to_text()
            .ok_or_else(|| Reply::error("ERR increment would produce NaN or Infinity"))?;
        hash.set(name, sum.as_bytes(), old.expires_at_ms)?;
        Ok(Reply::bulk(sum))
    })
}
