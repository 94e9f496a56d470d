//! Executes a command that the source has replicated.
//!
//! The importer rewrites what it can into kvd's commands. The forms here remain because their effect
//! depends on stored data.

use super::{Answer, Args, changes_data, refusal, replica_level_4};
use crate::command::args::is_word;
use crate::command::data::json::set::delete_at;
use crate::command::data::stream::entries::set_last_id;
use crate::command::data::stream::ids;
use crate::command::{self, Call, Failure};
use crate::keyspace::types::stream::Stream;
use crate::keyspace::{Expire, Txn};
use crate::level::{REDIS_8_LEVEL, Redis, SEARCH_LEVEL};
use crate::resp::Reply;

/// An import may use Redis 8's forms of these at any level.
const EARLY: [&str; 4] = ["BITOP", "XACKDEL", "XDELEX", "XTRIM"];

/// The importer appends this to JSON.DEL if the source keeps an emptied document.
pub const KEEP_EMPTY: &[u8] = b"KEEPEMPTY";

pub(super) fn execute(args: Args<'_>, txn: &mut Txn<'_>) -> Result<(), Failure> {
    let name = args[0].to_ascii_uppercase();
    if txn.level() < REDIS_8_LEVEL
        && let Some(result) = replica_level_4::execute(&name, &args[1..], txn)
    {
        return result;
    }
    match (&*name, &args[1..]) {
        (b"PFCOUNT", [key]) => return cache_cardinality(key, txn),
        (b"XCLAIM", [key, group, .., b"LASTID", id]) => advance_group(key, group, id, txn)?,
        // Redis 7.0 replicates these, and 7.4 would refuse them.
        (b"XSETID", [_, _, ..]) if txn.level() >= REDIS_8_LEVEL => {
            return set_last_id(args, txn, Redis::V7_0).map(drop);
        }
        (b"LREM", [key, b"-9223372036854775808", element]) => {
            return run(&[b"LREM", key, b"0", element], txn).map(drop);
        }
        _ if txn.level() < SEARCH_LEVEL => {}
        (b"JSON.DEL" | b"JSON.FORGET", [key, path, KEEP_EMPTY]) => {
            delete_at(key, &[path], true, txn)?;
            return Ok(crate::search::follow(txn).map(drop)?);
        }
        (b"JSON.SET" | b"JSON.MERGE" | b"JSON.MSET", rest) => {
            for [key, path, _] in rest.as_chunks().0 {
                if !matches!(*path, b"$" | b".") {
                    revive(key, b"{}", txn)?;
                }
            }
        }
        (b"JSON.ARRAPPEND" | b"JSON.ARRINSERT", [key, b"$" | b".", ..]) => revive(key, b"[]", txn)?,
        _ => {}
    }
    run(args, txn).map(drop)
}

/// A write into an absent document shows that a source of unknown version has kept it when it was emptied.
fn revive(key: &[u8], empty: &[u8], txn: &mut Txn<'_>) -> Result<(), Failure> {
    run(&[b"JSON.SET", key, b"$", empty, b"NX"], txn).map(drop)
}

/// Runs one of kvd's own commands. The source has replaced all that need a seed.
fn run(args: Args<'_>, txn: &mut Txn<'_>) -> Answer {
    let level = match EARLY.iter().any(|name| is_word(args[0], name)) {
        true => txn.level().max(REDIS_8_LEVEL),
        false => txn.level(),
    };
    let is_known = |spec: &&'static command::Spec| {
        (changes_data(spec)
            || spec.has(command::Flags::MAY_REPLICATE) && spec.logged_row().is_some())
            && command::required_level(spec, args) <= level
    };
    let Some(spec) = command::lookup(args).ok().filter(is_known) else {
        return refusal("kvd does not support this command");
    };
    command::validate_queued(spec, args, txn.limits())?;
    match command::run_write(spec, &Call::new(args, 0), txn).map_err(Failure::Engine)? {
        error @ Reply::Error(_) => Err(error.into()),
        reply => Ok(reply),
    }
}

/// Redis's PFCOUNT stores its result in the value's header.
fn cache_cardinality(key: &[u8], txn: &mut Txn<'_>) -> Result<(), Failure> {
    if let Reply::Int(cardinality) = run(&[b"PFCOUNT", key], txn)?
        && let Some(sketch) = txn.view().get_string(key)?
    {
        let cached = [&sketch[..8], &cardinality.to_le_bytes(), &sketch[16..]].concat();
        txn.set_string(key, &cached, Expire::Keep)?;
    }
    Ok(())
}

/// Counts an entry as read. Redis 7.0 and older replicate XREADGROUP only as XCLAIM, which would leave
/// the group's lag wrong.
fn advance_group(key: &[u8], name: &[u8], id: &[u8], txn: &mut Txn<'_>) -> Result<(), Failure> {
    let (id, mut stream) = (ids::exact(id)?, Stream::open(&txn.view(), key)?);
    if let Some(mut group) = stream
        .group(name)?
        .filter(|group| id > group.last_delivered_id)
    {
        stream.extent()?.advance(&mut group, id);
        stream.put_group(name, group)?;
        txn.save(key, stream.finish(), &[])?;
    }
    Ok(())
}
