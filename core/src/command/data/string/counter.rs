//! Strings as numbers: INCR and its variants.

use super::long_double::LongDouble;
use super::read_string;
use crate::command::args::{error, integer};
use crate::command::table::flag_sets::{FAST, GROWS};
use crate::command::{Answer, Call, Group, Spec};
use crate::keyspace::{Expire, Txn};
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] = &Group::String.rows([
    Spec::write("incr", 2, |call, txn| add(txn, call.args[1], 1))
        .keys(1, 1, 1)
        .flags(GROWS.with(FAST))
        .about("1.0.0", "key", "Increments an integer by one"),
    Spec::write("decr", 2, |call, txn| add(txn, call.args[1], -1))
        .keys(1, 1, 1)
        .flags(GROWS.with(FAST))
        .about("1.0.0", "key", "Decrements an integer by one"),
    Spec::write("incrby", 3, incrby)
        .keys(1, 1, 1)
        .flags(GROWS.with(FAST))
        .check(|args| integer(args[2]).map(drop))
        .about(
            "1.0.0",
            "key increment",
            "Increments an integer by a number",
        ),
    Spec::write("decrby", 3, decrby)
        .keys(1, 1, 1)
        .flags(GROWS.with(FAST))
        .check(|args| decrement(args[2]).map(drop))
        .about(
            "1.0.0",
            "key decrement",
            "Decrements an integer by a number",
        ),
    Spec::write("incrbyfloat", 3, incrbyfloat)
        .keys(1, 1, 1)
        .flags(GROWS.with(FAST))
        .about(
            "2.6.0",
            "key increment",
            "Increments a floating-point value by a number",
        ),
]);

fn incrby(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    add(txn, call.args[1], integer(call.args[2])?)
}

fn decrement(arg: &[u8]) -> Result<i64, Reply> {
    integer(arg)?
        .checked_neg()
        .ok_or_else(|| Reply::error("ERR decrement would overflow"))
}

fn decrby(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    add(txn, call.args[1], decrement(call.args[2])?)
}

fn add(txn: &mut Txn<'_>, key: &[u8], delta: i64) -> Answer {
    let old = match read_string(&txn.view(), key, integer)? {
        Some(value) => value?,
        None => 0,
    };
    let Some(new) = old.checked_add(delta) else {
        return Ok(error("ERR increment or decrement would overflow")?);
    };
    let mut buffer = itoa::Buffer::new();
    txn.set_string(key, buffer.format(new).as_bytes(), Expire::Keep)?;
    txn.tell("incrby", key);
    Ok(Reply::Int(new))
}

fn incrbyfloat(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let key = call.args[1];
    let float = |bytes: &[u8]| {
        LongDouble::parse(bytes).ok_or_else(|| Reply::error("ERR value is not a valid float"))
    };
    let old = match read_string(&txn.view(), key, float)? {
        Some(value) => value?,
        None => LongDouble::ZERO,
    };
    let sum = old.add(float(call.args[2])?);
    let Some(text) = sum.to_text() else {
        return Ok(error("ERR increment would produce NaN or Infinity")?);
    };
    txn.set_string(key, text.as_bytes(), Expire::Keep)?;
    txn.tell("incrbyfloat", key);
    Ok(Reply::Bulk(text.into()))
}
