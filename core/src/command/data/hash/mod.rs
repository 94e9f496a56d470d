//! Hashes: commands that read, write and list fields.

pub(crate) mod combined;
pub(crate) mod counter;
pub(crate) mod expire;
mod field_list;
pub(crate) mod random;
#[cfg(test)]
mod tests;

use crate::command::args::scan::ScanOptions;
use crate::command::args::{pairs, scan};
use crate::command::reply::bounded_array::BoundedArray;
use crate::command::reply::range_reply::{Heading, RangeReply, Written, range_read, streamed_read};
use crate::command::table::columns::Family;
use crate::command::table::flag_sets::{COSTLY, FAST, GROWS, ONE_EDIT};
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Answer, Call, Failure, Spec};
use crate::keyspace::types::hash::{Field, FieldMeta, Hash};
use crate::keyspace::{Txn, View};
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] = &Family::Hash.rows([
    Spec::write("hset", -4, hset)
        .access(KeyFlags::UPDATE)
        .keys(1, 1, 1)
        .flags(GROWS.with(FAST).with(ONE_EDIT))
        .check(|args| pairs(args, 2).map(drop))
        .about(
            "2.0.0",
            "key field value [field value ...]",
            "Sets fields and counts the new ones",
        )
        .complexity("O(log N) per field"),
    Spec::write("hmset", -4, |call, txn| hset(call, txn).map(|_| Reply::Ok))
        .access(KeyFlags::UPDATE)
        .keys(1, 1, 1)
        .flags(GROWS.with(FAST).with(ONE_EDIT))
        .check(|args| pairs(args, 2).map(drop))
        .about(
            "2.0.0",
            "key field value [field value ...]",
            "Sets fields and replies OK",
        )
        .complexity("O(log N) per field"),
    Spec::write("hsetnx", 4, hsetnx)
        .access(KeyFlags::ADD)
        .keys(1, 1, 1)
        .flags(GROWS.with(FAST).with(ONE_EDIT))
        .about("2.0.0", "key field value", "Sets a field unless it exists")
        .complexity("O(log N)"),
    Spec::write("hdel", -3, hdel)
        .access(KeyFlags::TRIM)
        .keys(1, 1, 1)
        .flags(FAST.with(ONE_EDIT))
        .about(
            "2.0.0",
            "key field [field ...]",
            "Removes fields from a hash",
        )
        .complexity("O(log N) per field"),
    Spec::read("hget", 3, hget)
        .keys(1, 1, 1)
        .flags(FAST)
        .about("2.0.0", "key field", "Returns a field's value")
        .complexity("O(log N)"),
    streamed_read!("hmget", -3, hmget)
        .keys(1, 1, 1)
        .flags(FAST)
        .about(
            "2.0.0",
            "key field [field ...]",
            "Returns the values of several fields",
        )
        .complexity("O(log N) per field"),
    Spec::read("hexists", 3, hexists)
        .access(KeyFlags::INSPECT)
        .keys(1, 1, 1)
        .flags(FAST)
        .about("2.0.0", "key field", "Tests whether a hash has a field")
        .complexity("O(log N)"),
    Spec::read("hstrlen", 3, hstrlen)
        .access(KeyFlags::INSPECT)
        .keys(1, 1, 1)
        .flags(FAST)
        .about(
            "3.2.0",
            "key field",
            "Returns the size of a field's value in bytes",
        )
        .complexity("O(log N)"),
    Spec::read("hlen", 2, hlen)
        .access(KeyFlags::INSPECT)
        .keys(1, 1, 1)
        .flags(FAST)
        .about("2.0.0", "key", "Counts the fields of a hash")
        .complexity("O(1), or O(log N) if fields have an expiry"),
    range_read!("hkeys", 2, hkeys)
        .keys(1, 1, 1)
        .about("2.0.0", "key", "Lists the fields of a hash")
        .complexity("O(N)"),
    range_read!("hvals", 2, hvals)
        .keys(1, 1, 1)
        .about("2.0.0", "key", "Lists the values of a hash")
        .complexity("O(N)"),
    range_read!("hgetall", 2, hgetall)
        .keys(1, 1, 1)
        .about(
            "2.0.0",
            "key",
            "Lists the fields of a hash with their values",
        )
        .complexity("O(N)"),
    streamed_read!("hscan", -3, hscan)
        .keys(1, 1, 1)
        .flags(COSTLY)
        .about(
            "2.8.0",
            "key cursor [MATCH pattern] [COUNT count] [NOVALUES]",
            "Lists the fields and values of a hash in steps",
        )
        .complexity("O(log N + count) per call"),
]);

/// Runs `change` on the hash at the call's key. Saves it and emits `events` if it was modified.
fn edit(
    call: &Call<'_>,
    txn: &mut Txn<'_>,
    events: &[&'static str],
    change: impl FnOnce(&mut Hash<'_>) -> Answer,
) -> Answer {
    let mut hash = Hash::open(&txn.view(), call.args[1])?;
    let reply = change(&mut hash)?;
    txn.save(call.args[1], hash.finish()?, events)?;
    Ok(reply)
}

/// An array with one reply for each of `names`.
fn per_field<'n>(
    call: &Call<'_>,
    names: &[&'n [u8]],
    reply: impl FnMut(&'n [u8]) -> Answer,
) -> Answer {
    BoundedArray::collect(call, names.iter().copied().map(reply))
}

fn value_or_null(field: Option<Field>) -> Reply {
    field.map(|field| field.value).into()
}

fn hset(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let pairs = pairs(call.args, 2)?;
    edit(call, txn, &["hset"], |hash| {
        let mut added = 0;
        for pair in pairs.chunks(2) {
            added += i64::from(hash.set(pair[0], pair[1], None)?.is_none());
        }
        Ok(Reply::Int(added))
    })
}

fn hsetnx(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    edit(call, txn, &["hset"], |hash| {
        let is_new = hash.meta(call.args[2])?.is_none();
        if is_new {
            hash.set(call.args[2], call.args[3], None)?;
        }
        Ok(Reply::Int(is_new.into()))
    })
}

fn hdel(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    edit(call, txn, &["hdel"], |hash| {
        let mut removed = 0;
        for name in &call.args[2..] {
            removed += i64::from(hash.remove(name)?.is_some());
        }
        Ok(Reply::Int(removed))
    })
}

fn named_field(call: &Call<'_>, view: &View<'_>) -> Result<Option<FieldMeta>, Failure> {
    Ok(Hash::open(view, call.args[1])?.meta(call.args[2])?)
}

fn hget(call: &Call<'_>, view: &View<'_>) -> Answer {
    let hash = Hash::open(view, call.args[1])?;
    Ok(value_or_null(hash.get(call.args[2])?))
}

fn hmget(call: &Call<'_>, view: &View<'_>, reply: &mut RangeReply<'_>) -> Written {
    let (hash, names) = (Hash::open(view, call.args[1])?, &call.args[2..]);
    reply.array(names.len() as u64)?;
    for name in names {
        reply.element(value_or_null(hash.get(name)?))?;
    }
    Ok(())
}

fn hexists(call: &Call<'_>, view: &View<'_>) -> Answer {
    Ok(Reply::Int(named_field(call, view)?.is_some().into()))
}

fn hstrlen(call: &Call<'_>, view: &View<'_>) -> Answer {
    let bytes = named_field(call, view)?.map_or(0, |field| field.value_len);
    Ok(Reply::Int(bytes as i64))
}

fn hlen(call: &Call<'_>, view: &View<'_>) -> Answer {
    Ok(Reply::Int(Hash::open(view, call.args[1])?.len()? as i64))
}

fn hkeys(call: &Call<'_>, view: &View<'_>, reply: &mut RangeReply<'_>) -> Result<(), Failure> {
    let hash = Hash::open(view, call.args[1])?;
    reply.array(hash.len()?)?;
    hash.for_each(false, |name, _| reply.bulk(name))
}

fn hvals(call: &Call<'_>, view: &View<'_>, reply: &mut RangeReply<'_>) -> Result<(), Failure> {
    let hash = Hash::open(view, call.args[1])?;
    reply.array(hash.len()?)?;
    hash.for_each(true, |_, value| reply.bulk(value))
}

fn hgetall(call: &Call<'_>, view: &View<'_>, reply: &mut RangeReply<'_>) -> Result<(), Failure> {
    let hash = Hash::open(view, call.args[1])?;
    reply.map(hash.len()?)?;
    hash.for_each(true, |name, value| {
        reply.bulk(name)?;
        reply.bulk(value)
    })
}

fn hscan(call: &Call<'_>, view: &View<'_>, reply: &mut RangeReply<'_>) -> Written {
    let cursor = scan::cursor(call.args[2])?;
    let hash = Hash::open(view, call.args[1])?;
    if !hash.index().exists() {
        return reply.element(scan::reply(0, Reply::Array(Vec::new())));
    }
    let options = ScanOptions::parse(&call.args[3..], &["NOVALUES"])?;
    let (ranks, next) = hash.index().scan_step(cursor, options.count)?;
    reply.listing(|found| {
        if options.names_only {
            for name in hash.names(ranks) {
                let name = name?;
                if options.matches(&name) && !found.bulk(&name) {
                    break;
                }
            }
        } else {
            for field in hash.fields(ranks) {
                let (name, field) = field?;
                if options.matches(&name)
                    && !(found.bulk(&name) && found.element(field.value.into()))
                {
                    break;
                }
            }
        }
        Ok(Heading::Scan(next))
    })
}
