//! Commands that set, read and remove the expiry of fields. Replies and errors are Valkey 9's.

use std::collections::BTreeMap;

use super::{Answer, edit, field_list, per_field};
use crate::command::args::expiry_condition::ExpiryCondition;
use crate::command::args::{Unit, command_name, deadline, integer, syntax_error};
use crate::command::data::key::expire::{TTL_ABSENT, TTL_NONE, shown};
use crate::command::table::columns::Family;
use crate::command::table::flag_sets::FAST;
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Call, Spec};
use crate::keyspace::types::hash::Hash;
use crate::keyspace::{Txn, View};
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] = &Family::Hash.rows([
    Spec::write("hexpire", -6, |call, txn| expire(call, txn, Unit::Ex))
        .level_by(level)
        .access(KeyFlags::UPDATE)
        .keys(1, 1, 1)
        .flags(FAST)
        .check(|args| parse(args, Unit::Ex, 0).map(drop))
        .about(
            "7.4.0",
            "key seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
            "Sets the time to live of fields in seconds",
        )
        .complexity("O(log N) per field"),
    Spec::write("hpexpire", -6, |call, txn| expire(call, txn, Unit::Px))
        .level_by(level)
        .access(KeyFlags::UPDATE)
        .keys(1, 1, 1)
        .flags(FAST)
        .check(|args| parse(args, Unit::Px, 0).map(drop))
        .about(
            "7.4.0",
            "key milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
            "Sets the time to live of fields in milliseconds",
        )
        .complexity("O(log N) per field"),
    Spec::write("hexpireat", -6, |call, txn| expire(call, txn, Unit::ExAt))
        .level_by(level)
        .access(KeyFlags::UPDATE)
        .keys(1, 1, 1)
        .flags(FAST)
        .check(|args| parse(args, Unit::ExAt, 0).map(drop))
        .about(
            "7.4.0",
            "key unix-time-seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
            "Sets the expiry of fields as a Unix time in seconds",
        )
        .complexity("O(log N) per field"),
    Spec::write("hpexpireat", -6, |call, txn| expire(call, txn, Unit::PxAt))
        .level_by(level)
        .access(KeyFlags::UPDATE)
        .keys(1, 1, 1)
        .flags(FAST)
        .check(|args| parse(args, Unit::PxAt, 0).map(drop))
        .about(
            "7.4.0",
            "key unix-time-milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
            "Sets the expiry of fields as a Unix time in milliseconds",
        )
        .complexity("O(log N) per field"),
    Spec::read("httl", -5, |call, view| expiries(call, view, Unit::Ex))
        .keys(1, 1, 1)
        .flags(FAST)
        .about(
            "7.4.0",
            "key FIELDS numfields field [field ...]",
            "Returns the time to live of fields in seconds",
        )
        .complexity("O(log N) per field"),
    Spec::read("hpttl", -5, |call, view| expiries(call, view, Unit::Px))
        .keys(1, 1, 1)
        .flags(FAST)
        .about(
            "7.4.0",
            "key FIELDS numfields field [field ...]",
            "Returns the time to live of fields in milliseconds",
        )
        .complexity("O(log N) per field"),
    Spec::read("hexpiretime", -5, |call, view| {
        expiries(call, view, Unit::ExAt)
    })
    .keys(1, 1, 1)
    .flags(FAST)
    .about(
        "7.4.0",
        "key FIELDS numfields field [field ...]",
        "Returns the expiry of fields as a Unix time in seconds",
    )
    .complexity("O(log N) per field"),
    Spec::read("hpexpiretime", -5, |call, view| {
        expiries(call, view, Unit::PxAt)
    })
    .keys(1, 1, 1)
    .flags(FAST)
    .about(
        "7.4.0",
        "key FIELDS numfields field [field ...]",
        "Returns the expiry of fields as a Unix time in milliseconds",
    )
    .complexity("O(log N) per field"),
    Spec::write("hpersist", -5, hpersist)
        .access(KeyFlags::UPDATE)
        .keys(1, 1, 1)
        .flags(FAST)
        .check(|args| field_list::after_key(args).map(drop))
        .about(
            "7.4.0",
            "key FIELDS numfields field [field ...]",
            "Removes the expiry of fields",
        )
        .complexity("O(log N) per field"),
]);

// The replies for a field that exists.
const CONDITION_UNMET: i64 = 0;
const UPDATED: i64 = 1;
const DELETED: i64 = 2;

/// Parses `time` as a deadline in milliseconds since the epoch. Unlike for SET, it may be 0.
pub(super) fn deadline_ms(
    args: &[&[u8]],
    time: &[u8],
    unit: Unit,
    now_ms: u64,
) -> Result<u64, Reply> {
    if integer(time)? == 0 {
        return Ok(if unit.is_relative() { now_ms } else { 0 });
    }
    let command = command_name(args);
    deadline(time, unit, &command)?.resolve(now_ms, &command)
}

/// The arguments of HEXPIRE and its variants.
struct Request<'a> {
    at_ms: u64,
    condition: ExpiryCondition,
    names: &'a [&'a [u8]],
}

fn parse<'a>(args: &'a [&'a [u8]], unit: Unit, now_ms: u64) -> Result<Request<'a>, Reply> {
    let (condition, names) = field_list::with_options(&args[3..], 1, ExpiryCondition::parse)?;
    Ok(Request {
        at_ms: deadline_ms(args, args[2], unit, now_ms)?,
        condition,
        names,
    })
}

fn level(args: &[&[u8]]) -> u16 {
    field_list::level(args, 1, |args| parse(args, Unit::PxAt, 0).map(drop))
}

/// As [`per_field`], for short replies. Each visit loads the field's value, so the reply limit would
/// not bound the time. Only the first visit changes a field, so the second reply serves all later ones.
fn status_per_field(
    call: &Call<'_>,
    names: &[&[u8]],
    mut visit: impl FnMut(&[u8]) -> Answer,
) -> Answer {
    let mut visited = BTreeMap::new();
    per_field(call, names, |name| {
        let (visits, reply) = visited.entry(name).or_insert((0, Reply::Null));
        if *visits < 2 {
            (*visits, *reply) = (*visits + 1, visit(name)?);
        }
        Ok(reply.clone())
    })
}

fn expire(call: &Call<'_>, txn: &mut Txn<'_>, unit: Unit) -> Answer {
    let Request {
        at_ms,
        condition,
        names,
    } = parse(call.args, unit, txn.replicated_ms())?;
    let (event, outcome) = match at_ms > txn.replicated_ms() {
        true => ("hexpire", UPDATED),
        false => ("hexpired", DELETED),
    };
    edit(call, txn, &[event], |hash| {
        status_per_field(call, names, |name| {
            Ok(Reply::Int(match hash.get(name)? {
                None => TTL_ABSENT,
                Some(field) if condition.allows(field.expires_at_ms, at_ms as i64) => {
                    hash.set(name, &field.value, Some(at_ms))?;
                    outcome
                }
                Some(_) => CONDITION_UNMET,
            }))
        })
    })
}

fn hpersist(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let names = field_list::after_key(call.args)?;
    edit(call, txn, &["hpersist"], |hash| {
        status_per_field(call, names, |name| {
            Ok(Reply::Int(match hash.get(name)? {
                None => TTL_ABSENT,
                Some(field) if field.expires_at_ms.is_some() => {
                    hash.set(name, &field.value, None)?;
                    UPDATED
                }
                Some(_) => TTL_NONE,
            }))
        })
    })
}

fn expiries(call: &Call<'_>, view: &View<'_>, unit: Unit) -> Answer {
    let names = field_list::parse(&call.args[2..], 1, syntax_error)?;
    let hash = Hash::open(view, call.args[1])?;
    let show = |at_ms: u64| shown(at_ms as i64, unit, view);
    per_field(call, names, |name| {
        Ok(Reply::Int(match hash.meta(name)? {
            None => TTL_ABSENT,
            Some(field) => field.expires_at_ms.map_or(TTL_NONE, show),
        }))
    })
}
