//! String commands on byte ranges: APPEND, STRLEN, GETRANGE and SETRANGE.

use std::ops::Range;

use crate::command::args::{error, integer};
use crate::command::reply::range_reply::{RangeReply, Written, streamed_read};
use crate::command::table::flag_sets::{FAST, GROWS};
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Answer, Call, Group, Spec, args};
use crate::keyspace::{Txn, View};
use crate::resp::{Reply, refusal};

pub(crate) const ROWS: &[Spec] = &Group::String.rows([
    Spec::write("append", 3, append)
        .access(KeyFlags::ADD)
        .keys(1, 1, 1)
        .flags(GROWS.with(FAST))
        .complexity("O(N) with N bytes written")
        .about("2.0.0", "key value", "Appends to the value of a key"),
    Spec::read("strlen", 2, strlen)
        .access(KeyFlags::INSPECT)
        .keys(1, 1, 1)
        .flags(FAST)
        .about(
            "2.2.0",
            "key",
            "Returns the length of a key's value in bytes",
        ),
    streamed_read!("getrange", 4, getrange)
        .keys(1, 1, 1)
        .check(check_getrange)
        .complexity("O(N) with N bytes of the reply")
        .about("2.4.0", "key start end", "Returns a part of a key's value"),
    streamed_read!("substr", 4, getrange)
        .keys(1, 1, 1)
        .check(check_getrange)
        .complexity("O(N) with N bytes of the reply")
        .about(
            "1.0.0",
            "key start end",
            "Returns a part of a key's value, as GETRANGE does",
        ),
    Spec::write("setrange", 4, setrange)
        .access(KeyFlags::UPDATE)
        .keys(1, 1, 1)
        .flags(GROWS)
        .check(|args| offset(args[2]).map(drop))
        .complexity("O(N) with N bytes written")
        .about(
            "2.2.0",
            "key offset value",
            "Overwrites part of a key's value, padding it with zeros if needed",
        ),
]);

fn strlen(call: &Call<'_>, view: &View<'_>) -> Answer {
    let length = view.string_len(call.args[1])?;
    Ok(Reply::Int(length.unwrap_or(0) as i64))
}

/// Writes `bytes` at an offset, and replies with the new length.
fn write_at(txn: &mut Txn<'_>, key: &[u8], at: u64, bytes: &[u8], event: &'static str) -> Answer {
    let end = at.saturating_add(bytes.len() as u64);
    if end > args::STRING_BYTES_MAX.min(txn.limits().value_bytes_max) {
        return refusal("ERR string exceeds maximum allowed size (proto-max-bulk-len)");
    }
    let length = txn.patch_string(key, &[(at as usize, bytes)])?;
    txn.tell(event, key);
    Ok(Reply::Int(length as i64))
}

fn append(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let length = txn.view().string_len(call.args[1])?.unwrap_or(0);
    write_at(txn, call.args[1], length as u64, call.args[2], "append")
}

fn check_getrange(args: &[&[u8]]) -> Result<(), Reply> {
    integer(args[2])?;
    integer(args[3])?;
    Ok(())
}

fn getrange(call: &Call<'_>, view: &View<'_>, reply: &mut RangeReply<'_>) -> Written {
    let (start, end) = (integer(call.args[2])?, integer(call.args[3])?);
    if !reply.string(view, call.args[1], |length| byte_range(start, end, length))?? {
        reply.bulk(b"")?;
    }
    Ok(())
}

fn byte_range(start: i64, end: i64, length: usize) -> Range<usize> {
    match is_reversed(start, end) {
        true => 0..0,
        false => clamped_range(start, end, length),
    }
}

/// Whether both positions count from the end and are in the wrong order. Clamping could hide that.
pub(in crate::command) fn is_reversed(start: i64, end: i64) -> bool {
    end < start && start < 0
}

/// The positions from `start` to `end`, both included, or `0..0`. Negative ones count from the end,
/// and unlike ranks they stop at the first position.
pub(in crate::command) fn clamped_range(start: i64, end: i64, length: usize) -> Range<usize> {
    let length = length as i64;
    let position = |at: i64| if at < 0 { (length + at).max(0) } else { at };
    let start = position(start);
    let end = position(end).min(length - 1);
    if start > end {
        return 0..0;
    }
    start as usize..end as usize + 1
}

fn offset(arg: &[u8]) -> Result<u64, Reply> {
    u64::try_from(integer(arg)?).or_else(|_| error("ERR offset is out of range"))
}

fn setrange(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (key, at, patch) = (call.args[1], offset(call.args[2])?, call.args[3]);
    // A wrong type is reported before an excessive length.
    let length = txn.view().string_len(key)?.unwrap_or(0);
    if patch.is_empty() {
        return Ok(Reply::Int(length as i64));
    }
    write_at(txn, key, at, patch, "setrange")
}
