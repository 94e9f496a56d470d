//! Commands that set, read and remove the expiry of a key.

use crate::command::args::expiry_condition::ExpiryCondition;
use crate::command::args::{Unit, command_name, integer, invalid_expire};
use crate::command::table::flag_sets::FAST;
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Answer, Call, Failure, Group, Spec};
use crate::keyspace::{Txn, View};
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] = &Group::Generic.rows([
    Spec::write("expire", -3, |call, txn| expire(call, txn, Unit::Ex))
        .sets_ttl(1000)
        .access(KeyFlags::UPDATE)
        .keys(1, 1, 1)
        .flags(FAST)
        .check(|args| parse(args, Unit::Ex).map(drop))
        .about(
            "1.0.0",
            "key seconds [NX | XX | GT | LT]",
            "Sets a key's time to live in seconds",
        ),
    Spec::write("pexpire", -3, |call, txn| expire(call, txn, Unit::Px))
        .sets_ttl(1)
        .access(KeyFlags::UPDATE)
        .keys(1, 1, 1)
        .flags(FAST)
        .check(|args| parse(args, Unit::Px).map(drop))
        .about(
            "2.6.0",
            "key milliseconds [NX | XX | GT | LT]",
            "Sets a key's time to live in milliseconds",
        ),
    Spec::write("expireat", -3, |call, txn| expire(call, txn, Unit::ExAt))
        .access(KeyFlags::UPDATE)
        .keys(1, 1, 1)
        .flags(FAST)
        .check(|args| parse(args, Unit::ExAt).map(drop))
        .about(
            "1.2.0",
            "key unix-time-seconds [NX | XX | GT | LT]",
            "Sets a key's expiry as a Unix time in seconds",
        ),
    Spec::write("pexpireat", -3, |call, txn| expire(call, txn, Unit::PxAt))
        .access(KeyFlags::UPDATE)
        .keys(1, 1, 1)
        .flags(FAST)
        .check(|args| parse(args, Unit::PxAt).map(drop))
        .about(
            "2.6.0",
            "key unix-time-milliseconds [NX | XX | GT | LT]",
            "Sets a key's expiry as a Unix time in milliseconds",
        ),
    Spec::read("ttl", 2, |call, view| expiry(call, view, Unit::Ex))
        .keys(1, 1, 1)
        .flags(FAST)
        .about(
            "1.0.0",
            "key",
            "Returns a key's time to live in seconds: -1 without expiry, -2 if missing",
        ),
    Spec::read("pttl", 2, |call, view| expiry(call, view, Unit::Px))
        .keys(1, 1, 1)
        .flags(FAST)
        .about(
            "2.6.0",
            "key",
            "Returns a key's time to live in milliseconds: -1 without expiry, -2 if missing",
        ),
    Spec::read("expiretime", 2, |call, view| expiry(call, view, Unit::ExAt))
        .keys(1, 1, 1)
        .flags(FAST)
        .about(
            "7.0.0",
            "key",
            "Returns a key's expiry as a Unix time in seconds",
        ),
    Spec::read("pexpiretime", 2, |call, view| {
        expiry(call, view, Unit::PxAt)
    })
    .keys(1, 1, 1)
    .flags(FAST)
    .about(
        "7.0.0",
        "key",
        "Returns a key's expiry as a Unix time in milliseconds",
    ),
    Spec::write("persist", 2, persist)
        .access(KeyFlags::UPDATE)
        .keys(1, 1, 1)
        .flags(FAST)
        .about("2.2.0", "key", "Removes a key's expiry"),
]);

/// The time that EXPIRE or a variant was given, in milliseconds, and its condition.
fn parse(args: &[&[u8]], unit: Unit) -> Result<(i64, ExpiryCondition), Reply> {
    let condition = ExpiryCondition::parse(&args[3..])?;
    let ms = unit.to_ms(integer(args[2])?);
    let ms = ms.ok_or_else(|| invalid_expire(&command_name(args)))?;
    Ok((ms, condition))
}

fn expire(call: &Call<'_>, txn: &mut Txn<'_>, unit: Unit) -> Answer {
    let (ms, condition) = parse(call.args, unit)?;
    let key = call.args[1];
    let at_ms = if unit.is_relative() {
        ms.checked_add(txn.view().now_ms() as i64)
            .ok_or_else(|| invalid_expire(&command_name(call.args)))?
    } else {
        ms
    };
    let Some(meta) = txn.view().meta(key)? else {
        return Ok(Reply::Int(0));
    };
    if !condition.allows(meta.expires_at_ms, at_ms) {
        return Ok(Reply::Int(0));
    }
    if at_ms <= txn.replicated_ms() as i64 {
        txn.delete(key)?;
        txn.tell("del", key);
    } else {
        txn.set_expiry(key, Some(at_ms as u64))?;
        txn.tell("expire", key);
    }
    Ok(Reply::Int(1))
}

/// Removes a key's expiry. Returns whether it had one.
pub(crate) fn clear(txn: &mut Txn<'_>, key: &[u8]) -> Result<bool, Failure> {
    let meta = txn.view().meta(key)?;
    let has_expiry = meta.is_some_and(|meta| meta.expires_at_ms.is_some());
    if has_expiry {
        txn.set_expiry(key, None)?;
        txn.tell("persist", key);
    }
    Ok(has_expiry)
}

fn persist(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    Ok(Reply::Int(i64::from(clear(txn, call.args[1])?)))
}

/// The replies of TTL for a missing key and for a key without expiry.
pub(crate) const TTL_ABSENT: i64 = -2;

pub(crate) const TTL_NONE: i64 = -1;

fn expiry(call: &Call<'_>, view: &View<'_>, unit: Unit) -> Answer {
    let show = |at_ms| shown(i64::try_from(at_ms).unwrap_or(i64::MAX), unit, view);
    Ok(Reply::Int(match view.meta(call.args[1])? {
        None => TTL_ABSENT,
        Some(meta) => meta.expires_at_ms.map_or(TTL_NONE, show),
    }))
}

/// An expiry as a reply gives it in `unit`. Seconds are rounded to the nearest, as Redis does.
pub(crate) fn shown(at_ms: i64, unit: Unit, view: &View<'_>) -> i64 {
    let remaining_ms = at_ms.saturating_sub(view.now_ms() as i64).max(0);
    match unit {
        Unit::Ex => remaining_ms.saturating_add(500) / 1000,
        Unit::Px => remaining_ms,
        Unit::ExAt => at_ms.saturating_add(500) / 1000,
        Unit::PxAt => at_ms,
    }
}
