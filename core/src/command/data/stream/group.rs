//! XGROUP: creates, moves and removes consumer groups and their consumers.

use super::{Answer, ids, number, require_group};
use crate::command::args::{error, integer, is_word, wrong_subcommand};
use crate::command::data::wait_queue::Serves;
use crate::command::table::columns::Family;
use crate::command::table::container;
use crate::command::table::flag_sets::GROWS;
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Call, Failure, Spec};
use crate::keyspace::Txn;
use crate::keyspace::types::stream::{Consumer, Group, NAME_BYTES_MAX, Stream};
use crate::resp::{Reply, refusal};
use crate::result_limit::{ResultSize, limits_removal};

pub(crate) const ROWS: &[Spec] = &Family::Stream.rows([container::row("xgroup", XGROUP).about(
    "5.0.0",
    "",
    "Commands that manage consumer groups",
)]);

const XGROUP: &[Spec] = &Family::Stream.rows([
    Spec::write("xgroup|create", -5, create)
        .access(KeyFlags::ADD)
        .keys(2, 2, 1)
        .flags(GROWS)
        .check(|args| Options::parse(args).map(drop))
        .complexity("O(log N) with N groups")
        .about(
            "5.0.0",
            "key group id [MKSTREAM] [ENTRIESREAD count]",
            "Creates a group that reads the entries after an id, or new ones for $",
        ),
    Spec::write("xgroup|createconsumer", 5, create_consumer)
        .access(KeyFlags::ADD)
        .keys(2, 2, 1)
        .flags(GROWS)
        .complexity("O(log N) with N consumers")
        .about("6.2.0", "key group consumer", "Adds a consumer to a group"),
    Spec::write("xgroup|delconsumer", 5, delete_consumer)
        .access(KeyFlags::TRIM)
        .keys(2, 2, 1)
        .complexity("O(M log N) with N pending entries and M removed")
        .about(
            "5.0.0",
            "key group consumer",
            "Removes a consumer and its pending entries",
        ),
    Spec::write("xgroup|destroy", 4, destroy)
        .access(KeyFlags::TRIM)
        .keys(2, 2, 1)
        .complexity("O(N) with N consumers and pending entries in the group")
        .about(
            "5.0.0",
            "key group",
            "Removes a group with its consumers and pending entries",
        ),
    Spec::write("xgroup|setid", -5, set_id)
        .serves(Serves::ByReleasing)
        .access(KeyFlags::UPDATE)
        .keys(2, 2, 1)
        .check(|args| Options::parse(args).map(drop))
        .complexity("O(log N) with N groups")
        .about(
            "5.0.0",
            "key group id [ENTRIESREAD count]",
            "Sets the id after which a group reads",
        ),
    container::help("xgroup|help", "5.0.0"),
]);

/// The options of CREATE and SETID.
#[derive(Default)]
struct Options {
    creates_stream: bool,
    entries_read: Option<u64>,
}

impl Options {
    fn parse(args: &[&[u8]]) -> Result<Self, Reply> {
        let (mut options, mut rest) = (Options::default(), args[5..].iter());
        while let Some(option) = rest.next() {
            if is_word(option, "MKSTREAM") && is_word(args[1], "CREATE") {
                options.creates_stream = true;
            } else if is_word(option, "ENTRIESREAD")
                && let Some(value) = rest.next()
            {
                options.entries_read = match integer(value)? {
                    ..-1 => return error("ERR value for ENTRIESREAD must be positive or -1"),
                    count => u64::try_from(count).ok(),
                };
            } else {
                return Err(wrong_subcommand("XGROUP", args[1]));
            }
        }
        Ok(options)
    }
}

/// The name for a new group or consumer.
pub(super) fn checked_name(name: &[u8]) -> Result<&[u8], Reply> {
    if name.len() > NAME_BYTES_MAX {
        return error(format!(
            "ERR group or consumer name is longer than {NAME_BYTES_MAX} bytes"
        ));
    }
    Ok(name)
}

fn open<'t>(txn: &'t Txn<'_>, key: &[u8]) -> Result<Stream<'t>, Failure> {
    let stream = Stream::open(&txn.view(), key)?;
    if !stream.exists() {
        return refusal(
            "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may \
             want to use the MKSTREAM option to create an empty stream automatically.",
        );
    }
    Ok(stream)
}

/// Refuses repeated options, which Redis does only after it has looked up the key.
fn check_arity(args: &[&[u8]], max: usize) -> Result<(), Reply> {
    if args.len() > max {
        return Err(wrong_subcommand("XGROUP", args[1]));
    }
    Ok(())
}

fn create(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (key, name, options) = (call.args[2], call.args[3], Options::parse(call.args)?);
    let mut stream = match options.creates_stream {
        true => Stream::open(&txn.view(), key)?,
        false => open(txn, key)?,
    };
    check_arity(call.args, 8)?;
    let last_delivered_id = match call.args[4] {
        b"$" => stream.history.last_id,
        id => ids::exact(id)?,
    };
    if stream.group(checked_name(name)?)?.is_some() {
        return refusal("BUSYGROUP Consumer Group name already exists");
    }
    stream.put_group(
        name,
        Group {
            last_delivered_id,
            entries_read: options.entries_read,
        },
    )?;
    txn.save(key, stream.finish(), &["xgroup-create"])?;
    Ok(Reply::Ok)
}

fn set_id(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (key, name, options) = (call.args[2], call.args[3], Options::parse(call.args)?);
    let mut stream = open(txn, key)?;
    require_group(&stream, key, name)?;
    check_arity(call.args, 7)?;
    let last_delivered_id = match call.args[4] {
        b"$" => stream.history.last_id,
        id => ids::bound(id, 0)?,
    };
    stream.put_group(
        name,
        Group {
            last_delivered_id,
            entries_read: options.entries_read,
        },
    )?;
    txn.save(key, stream.finish(), &[])?;
    txn.tell("xgroup-setid", key);
    Ok(Reply::Ok)
}

fn destroy(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let key = call.args[2];
    let mut stream = open(txn, key)?;
    let existed = stream.remove_group(call.args[3])?;
    txn.save(key, stream.finish(), &["xgroup-destroy"])?;
    Ok(Reply::Int(existed.into()))
}

fn create_consumer(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (key, group, name) = (call.args[2], call.args[3], call.args[4]);
    let mut stream = open(txn, key)?;
    require_group(&stream, key, group)?;
    if stream.consumer(group, checked_name(name)?)?.is_some() {
        return Ok(Reply::Int(0));
    }
    let consumer = Consumer {
        seen_ms: txn.now_ms(),
        active_ms: None,
    };
    stream.put_consumer(group, name, consumer)?;
    txn.save(key, stream.finish(), &["xgroup-createconsumer"])?;
    Ok(Reply::Int(1))
}

fn delete_consumer(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (key, group, name) = (call.args[2], call.args[3], call.args[4]);
    let mut stream = open(txn, key)?;
    require_group(&stream, key, group)?;
    let pending = stream.pending_count(group, Some(name), ..)?;
    // A row of the group's pending list has both names, an id and two counters.
    let list_bytes =
        stream.pending_count(group, None, ..)? * (group.len() + name.len() + 32) as u64;
    let size = limits_removal(txn, pending)
        .then(|| ResultSize::scattered(pending, list_bytes))
        .transpose()?;
    stream.remove_consumer(group, name)?;
    let edit = stream.finish();
    size.map_or(Ok(()), |size| size.charge(txn))?;
    txn.save(key, edit, &["xgroup-delconsumer"])?;
    Ok(number(pending))
}
