//! Commands on keys of any type: deleting, listing and renaming.

pub(crate) mod database;
pub(crate) mod dump;
pub(crate) mod expire;
pub(crate) mod object;

use crate::command::args::scan::ScanOptions;
use crate::command::args::{is_word, scan};
use crate::command::reply::range_reply::{Heading, RangeReply, Written, streamed_read};
use crate::command::table::flag_sets::{COSTLY, FAST};
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Answer, Call, Failure, Flags, Group, Spec};
use crate::keyspace::{Txn, View};
use crate::resp::{Reply, glob};

pub(crate) const ROWS: &[Spec] = &Group::Generic.rows([
    Spec::write("del", -2, del)
        .access(KeyFlags::REMOVE)
        .keys(1, -1, 1)
        .complexity("O(N) with N keys")
        .about(
            "1.0.0",
            "key [key ...]",
            "Deletes keys and returns how many there were",
        ),
    Spec::write("unlink", -2, del)
        .access(KeyFlags::REMOVE)
        .keys(1, -1, 1)
        .flags(FAST)
        .complexity("O(N) with N keys")
        .about(
            "4.0.0",
            "key [key ...]",
            "Deletes keys and returns how many there were, as DEL does",
        ),
    Spec::read("exists", -2, exists)
        .access(KeyFlags::INSPECT)
        .keys(1, -1, 1)
        .flags(FAST)
        .complexity("O(N) with N keys")
        .about(
            "1.0.0",
            "key [key ...]",
            "Returns how many of these keys exist",
        ),
    Spec::read("touch", -2, touch)
        .access(KeyFlags::INSPECT)
        .keys(1, -1, 1)
        .flags(FAST)
        .complexity("O(N) with N keys")
        .about(
            "3.2.1",
            "key [key ...]",
            "Returns how many of these keys exist",
        ),
    Spec::read("type", 2, type_of)
        .access(KeyFlags::INSPECT)
        .keys(1, 1, 1)
        .flags(FAST)
        .about("1.0.0", "key", "Returns the type of a key's value"),
    streamed_read!("keys", 2, keys)
        .flags(COSTLY.with(Flags::DANGEROUS))
        .complexity("O(N) with N keys in the store")
        .about("1.0.0", "pattern", "Returns all keys that match a pattern"),
    streamed_read!("scan", -2, scan)
        .flags(COSTLY)
        .check(|args| parse_scan(args).map(drop))
        .complexity("O(N) with a count of N")
        .about(
            "2.8.0",
            "cursor [MATCH pattern] [COUNT count] [TYPE type]",
            "Iterates over keys with a cursor",
        ),
    Spec::read("randomkey", 1, randomkey).about("1.0.0", "", "Returns a random key"),
    Spec::write("rename", 3, rename)
        .access_apart(KeyFlags::POP, KeyFlags::OVERWRITE)
        .keys(1, 2, 1)
        .about(
            "1.0.0",
            "key newkey",
            "Renames a key, overwriting the destination",
        ),
    Spec::write("renamenx", 3, renamenx)
        .access_apart(KeyFlags::POP, KeyFlags::CREATE)
        .keys(1, 2, 1)
        .flags(FAST)
        .about(
            "1.0.0",
            "key newkey",
            "Renames a key unless the destination exists",
        ),
]);

/// DEL and UNLINK are the same, because deleting is cheap for values of any size.
fn del(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let mut deleted = 0;
    for key in &call.args[1..] {
        if txn.delete(key)? {
            txn.tell("del", key);
            deleted += 1;
        }
    }
    Ok(Reply::Int(deleted))
}

/// A key that is named twice counts twice.
fn exists(call: &Call<'_>, view: &View<'_>) -> Answer {
    let mut found = 0;
    for key in &call.args[1..] {
        found += i64::from(view.exists(key)?);
    }
    Ok(Reply::Int(found))
}

fn touch(call: &Call<'_>, view: &View<'_>) -> Answer {
    let mut found = 0;
    for key in &call.args[1..] {
        found += i64::from(view.touch(key)?);
    }
    Ok(Reply::Int(found))
}

fn type_of(call: &Call<'_>, view: &View<'_>) -> Answer {
    let name = view.kind(call.args[1])?.map_or("none", |kind| kind.name());
    Ok(Reply::simple(name))
}

/// How many keys KEYS asks the view for at a time.
const KEYS_STEP: usize = 1024;

fn keys(call: &Call<'_>, view: &View<'_>, reply: &mut RangeReply<'_>) -> Written {
    let pattern = call.args[1];
    reply.listing(|found| {
        let (mut cursor, mut room) = (0, true);
        loop {
            cursor = view.scan(cursor, KEYS_STEP, |key, _| {
                if glob::matches(pattern, key, false) {
                    room = found.bulk(key);
                }
            })?;
            if cursor == 0 || !room {
                return Ok(Heading::Array);
            }
        }
    })
}

fn parse_scan<'a>(args: &[&'a [u8]]) -> Result<(u64, ScanOptions<'a>), Reply> {
    Ok((
        scan::cursor(args[1])?,
        ScanOptions::parse(&args[2..], &["TYPE"])?,
    ))
}

/// The number of keys that a valid SCAN asks for. `None` for other requests.
pub fn scan_count(spec: &Spec, args: &[&[u8]]) -> Option<usize> {
    if spec.name != "scan" {
        return None;
    }
    parse_scan(args)
        .ok()
        .map(|(_, options)| options.count as usize)
}

fn scan(call: &Call<'_>, view: &View<'_>, reply: &mut RangeReply<'_>) -> Written {
    let (cursor, options) = parse_scan(call.args)?;
    reply.listing(|found| {
        let cursor = view.scan(cursor, options.count as usize, |key, meta| {
            if options
                .kind
                .is_none_or(|name| is_word(name, meta.kind.name()))
                && options.matches(key)
            {
                found.bulk(key);
            }
        })?;
        Ok(Heading::Scan(cursor))
    })
}

fn randomkey(call: &Call<'_>, view: &View<'_>) -> Answer {
    Ok(view.random_key(call.seed)?.map_or(Reply::Null, Reply::Bulk))
}

fn no_such_key() -> Reply {
    Reply::error("ERR no such key")
}

fn move_to(txn: &mut Txn<'_>, from: &[u8], to: &[u8]) -> Result<(), Failure> {
    txn.rename(from, to)?;
    txn.tell("rename_from", from);
    txn.tell("rename_to", to);
    Ok(())
}

fn rename(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (from, to) = (call.args[1], call.args[2]);
    if !txn.view().exists(from)? {
        return Err(no_such_key().into());
    }
    if from != to {
        move_to(txn, from, to)?;
    }
    Ok(Reply::Ok)
}

fn renamenx(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (from, to) = (call.args[1], call.args[2]);
    if !txn.view().exists(from)? {
        return Err(no_such_key().into());
    }
    if txn.view().exists(to)? {
        return Ok(Reply::Int(0));
    }
    move_to(txn, from, to)?;
    Ok(Reply::Int(1))
}
