//! Stream commands, and the replies and errors that they share.

pub(crate) mod claim;
pub(crate) mod delete;
mod delivery;
pub(crate) mod entries;
pub(crate) mod group;
pub(crate) mod idempotence;
pub(crate) mod ids;
pub(crate) mod info;
pub(crate) mod pending;
pub(crate) mod read;
pub(crate) mod release;
#[cfg(test)]
mod tests;
mod trim;

pub(crate) use self::read::{
    awaited_id, block_request, claim_request, deliverable, is_unseen, resolve_ids,
    time_to_next_claim, useful_attempts,
};
use crate::command::args::{integer, printable, syntax_error};
use crate::command::reply::bounded_array::BoundedArray;
use crate::command::{Answer, Failure};
use crate::keyspace::types::stream::{Group, Id, Stream, StreamEntry};
use crate::keyspace::{self, View};
use crate::resp::{Reply, refusal};

impl From<Id> for Reply {
    fn from(id: Id) -> Self {
        Reply::bulk_from(id.format(&mut [0; _]))
    }
}

impl From<StreamEntry> for Reply {
    fn from(entry: StreamEntry) -> Self {
        let fields = entry.fields.into_iter().map(Reply::Bulk).collect();
        Reply::Array(vec![entry.id.into(), Reply::Array(fields)])
    }
}

fn number(value: u64) -> Reply {
    Reply::Int(value as i64)
}

/// Fills `array` with a reply for each item.
fn list<T>(
    mut array: BoundedArray,
    items: impl Iterator<Item = Result<T, keyspace::Failure>>,
    reply: impl Fn(T) -> Reply,
) -> Answer {
    for item in items {
        array.add(reply(item?))?;
    }
    Ok(array.finish())
}

/// An integer argument for which a negative value means zero.
fn clamped(arg: &[u8]) -> Result<u64, Reply> {
    Ok(integer(arg)?.max(0) as u64)
}

/// Options that each take one value.
fn option_pairs<'a>(args: &[&'a [u8]]) -> impl Iterator<Item = Result<[&'a [u8]; 2], Reply>> {
    args.chunks(2)
        .map(|pair| pair.try_into().map_err(|_| syntax_error()))
}

fn open_existing<'v>(view: &View<'v>, key: &[u8]) -> Result<Stream<'v>, Failure> {
    let stream = Stream::open(view, key)?;
    if !stream.exists() {
        return refusal("ERR no such key");
    }
    Ok(stream)
}

/// Opens a stream that has the group `name`. The error otherwise ends with `context`.
fn open_group<'v>(
    view: &View<'v>,
    key: &[u8],
    name: &[u8],
    context: &str,
) -> Result<(Stream<'v>, Group), Failure> {
    let stream = Stream::open(view, key)?;
    let group = stream.group(name)?.ok_or_else(|| {
        Reply::error(format!(
            "NOGROUP No such key '{}' or consumer group '{}'{context}",
            printable(key),
            printable(name)
        ))
    })?;
    Ok((stream, group))
}

/// Checks that the stream at `key` has the group `name`, with the error of XGROUP and XINFO.
fn require_group(stream: &Stream<'_>, key: &[u8], name: &[u8]) -> Result<(), Failure> {
    stream.group(name)?.ok_or_else(|| {
        Reply::error(format!(
            "NOGROUP No such consumer group '{}' for key name '{}'",
            printable(name),
            printable(key)
        ))
    })?;
    Ok(())
}
