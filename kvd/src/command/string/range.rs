//! String commands on byte ranges: APPEND, STRLEN, GETRANGE and SETRANGE.

use bytes::Bytes;

use super::read_string;
use crate::command::args::{self, error, integer};
use crate::command::flag_sets::{FAST, GROWS};
use crate::command::{Call, Failure, Group, Spec};
use crate::keyspace::{Expire, Txn, View};
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] = &[
    Spec::write("append", 3, append)
        .keys(1, 1, 1)
        .flags(GROWS.with(FAST))
        .complexity("O(N) with N bytes of the new value")
        .docs(
            Group::String,
            "2.0.0",
            "key value",
            "Appends to the value of a key",
        ),
    Spec::read("strlen", 2, strlen)
        .keys(1, 1, 1)
        .flags(FAST)
        .docs(
            Group::String,
            "2.2.0",
            "key",
            "Returns the length of a key's value in bytes",
        ),
    Spec::read("getrange", 4, getrange)
        .keys(1, 1, 1)
        .check(check_getrange)
        .complexity("O(N) with N bytes of the reply")
        .docs(
            Group::String,
            "2.4.0",
            "key start end",
            "Returns a part of a key's value",
        ),
    Spec::read("substr", 4, getrange)
        .keys(1, 1, 1)
        .check(check_getrange)
        .complexity("O(N) with N bytes of the reply")
        .docs(
            Group::String,
            "1.0.0",
            "key start end",
            "Returns a part of a key's value, as GETRANGE does",
        ),
    Spec::write("setrange", 4, setrange)
        .keys(1, 1, 1)
        .flags(GROWS)
        .check(check_setrange)
        .complexity("O(N) with N bytes of the new value")
        .docs(
            Group::String,
            "2.2.0",
            "key offset value",
            "Overwrites part of a key's value, padding it with zeros if needed",
        ),
];

type Answer = Result<Reply, Failure>;

fn strlen(call: &Call<'_>, view: &View<'_>) -> Answer {
    let length = read_string(view, call.args[1], <[u8]>::len)?;
    Ok(Reply::Int(length.unwrap_or(0) as i64))
}

fn check_length(txn: &Txn<'_>, length: u64) -> Result<(), Reply> {
    if length > args::STRING_BYTES_MAX.min(txn.limits().value_bytes_max) {
        return error("ERR string exceeds maximum allowed size (proto-max-bulk-len)");
    }
    Ok(())
}

fn append(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (key, tail) = (call.args[1], call.args[2]);
    let joined = read_string(&txn.view(), key, |old| {
        let mut joined = Vec::with_capacity(old.len() + tail.len());
        joined.extend_from_slice(old);
        joined.extend_from_slice(tail);
        joined
    })?;
    let value = joined.as_deref().unwrap_or(tail);
    check_length(txn, value.len() as u64)?;
    txn.set_string(key, value, Expire::Keep)?;
    txn.tell("append", key);
    Ok(Reply::Int(value.len() as i64))
}

fn check_getrange(args: &[&[u8]]) -> Result<(), Reply> {
    integer(args[2])?;
    integer(args[3])?;
    Ok(())
}

fn getrange(call: &Call<'_>, view: &View<'_>) -> Answer {
    let (start, end) = (integer(call.args[2])?, integer(call.args[3])?);
    let part = read_string(view, call.args[1], |value| {
        Bytes::copy_from_slice(range(value, start, end))
    })?;
    Ok(Reply::Bulk(part.unwrap_or_default()))
}

/// The bytes from `start` to `end`, both included; negative positions count from the end.
fn range(value: &[u8], start: i64, end: i64) -> &[u8] {
    if start < 0 && end < 0 && start > end {
        return &[];
    }
    let length = value.len() as i64;
    let position = |at: i64| if at < 0 { (length + at).max(0) } else { at };
    let start = position(start);
    let end = position(end).min(length - 1);
    if start > end {
        return &[];
    }
    &value[start as usize..=end as usize]
}

fn offset(arg: &[u8]) -> Result<u64, Reply> {
    u64::try_from(integer(arg)?).or_else(|_| error("ERR offset is out of range"))
}

fn check_setrange(args: &[&[u8]]) -> Result<(), Reply> {
    offset(args[2]).map(|_| ())
}

fn setrange(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (key, at, patch) = (call.args[1], offset(call.args[2])?, call.args[3]);
    if patch.is_empty() {
        let length = read_string(&txn.view(), key, <[u8]>::len)?;
        return Ok(Reply::Int(length.unwrap_or(0) as i64));
    }
    // Check the type, then the length, before allocating.
    let length = read_string(&txn.view(), key, <[u8]>::len)?.unwrap_or(0);
    let end = at.saturating_add(patch.len() as u64);
    check_length(txn, end)?;
    let (at, end) = (at as usize, end as usize);
    let mut value = Vec::with_capacity(length.max(end));
    txn.view().string(key, |old| value.extend_from_slice(old))?;
    value.resize(length.max(end), 0);
    value[at..end].copy_from_slice(patch);
    txn.set_string(key, &value, Expire::Keep)?;
    txn.tell("setrange", key);
    Ok(Reply::Int(value.len() as i64))
}

#[cfg(test)]
mod tests {
    use super::range;

    #[test]
    fn range_takes_negative_positions_from_the_end() {
        let value = b"This is a string";
        assert_eq!(range(value, 0, 3), b"This");
        assert_eq!(range(value, -3, -1), b"ing");
        assert_eq!(range(value, 0, -1), value);
        assert_eq!(range(value, 10, 100), b"string");
        assert_eq!(range(value, -100, 3), b"This");
        assert_eq!(range(value, 3, -100), b"");
        assert_eq!(range(value, -1, -5), b"");
        assert_eq!(range(b"", 0, -1), b"");
        assert_eq!(range(value, i64::MIN, i64::MAX), value);
        assert_eq!(range(value, i64::MIN, i64::MIN), b"T");
    }
}
