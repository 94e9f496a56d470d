//! Serialized streams. `[x]` is a count followed by that many `x`.
//!
//! ```text
//! stream    [base id | node] | length | last id | first id | deleted id | entries added | [group]
//! group     name | last delivered id | entries read | [id | delivered ms | deliveries] | [consumer]
//! consumer  name | seen ms | [pending id]
//! ```
//!
//! That is [`Revision::Counters`], which kvd writes for Redis 7.0 and later. Base and pending ids are 16
//! big-endian bytes, and other ids are two lengths.

mod group;
mod node;

use super::decode::counted;
use super::format::Revision;
use super::input::non_negative;
use super::{Error, Input, Item, Output, Result, Visitor, ensure};
use crate::keyspace::types::stream::{Deduplication, History, Id, Stream, StreamEntry, Token};
use crate::level::REDIS_8_LEVEL;

/// A node ends once its entries reach about this size, which is Redis's default.
const NODE_BYTES: usize = 4096;

pub(super) fn decode(
    input: &mut Input<'_>,
    revision: Revision,
    visit: &mut Visitor<'_>,
) -> Result<()> {
    let mut len = 0;
    counted(input, |input| {
        let base = Id::decode(input.string()?.try_into().map_err(|_| Error::Malformed)?);
        len += node::decode(base, &input.node()?, &input.bounds, visit)?;
        Ok(())
    })?;
    let stored_len = input.length()?;
    if stored_len != len {
        ensure(input.level >= REDIS_8_LEVEL)?;
        if let Some(warning) = &input.warning {
            warning.get_or_init(|| {
                format!("the stream has {len} entries, but its stored length is {stored_len}; the length is corrected")
            });
        }
    }
    let mut history = History {
        last_id: read_id(input)?,
        max_deleted_id: Id::ZERO,
        entries_added: len,
    };
    if revision >= Revision::Counters {
        let _first_id = read_id(input)?;
        history.max_deleted_id = read_id(input)?;
        history.entries_added = non_negative(input.length()?)?;
    }
    if stored_len != len {
        // Redis 7.0 began that counter at the length.
        history.entries_added = history.entries_added.max(len);
    }
    visit(Item::History(history))?;
    counted(input, |input| group::decode(input, revision, visit))?;
    if revision >= Revision::Producers {
        producers(input, visit)?;
    }
    Ok(())
}

/// The state of XADD IDMP is `duration | capacity | [producer | [token | id]] | added | duplicates`.
fn producers(input: &mut Input<'_>, visit: &mut Visitor<'_>) -> Result<()> {
    let level = input.level;
    let mut visit = |item: Item<'_>| {
        if item.level() <= level {
            visit(item)
        } else {
            Ok(())
        }
    };
    let (duration_seconds, capacity) = (input.length()?, input.length()?);
    counted(input, |input| {
        let producer = &input.string()?;
        counted(input, |input| {
            let name = &input.string()?;
            visit(Item::Token(Token { producer, name }, read_id(input)?))
        })
    })?;
    let mut counter = || input.length().map(|count| count.min(i64::MAX as u64));
    let settings = Deduplication {
        duration_seconds,
        capacity,
        added: counter()?,
        duplicates: counter()?,
    };
    // Redis stores the defaults for every stream.
    if settings != Deduplication::default() {
        visit(Item::Deduplication(settings))?;
    }
    Ok(())
}

pub(super) fn encode(stream: &Stream<'_>, out: &mut Output<'_>) -> Result<()> {
    // The count precedes the nodes. Reading the entries twice avoids holding them all.
    let (mut count, mut total_bytes) = (0, 0);
    for_each_node(stream, out, |out, _, node| {
        (count, total_bytes) = (count + 1, total_bytes + node.len());
        out.check_room(total_bytes)
    })?;
    out.length(count)?;
    for_each_node(stream, out, |out, base, node| {
        out.string(&base.encode())?;
        out.string(node)
    })?;
    out.length(stream.len())?;
    write_id(stream.history.last_id, out)?;
    if out.revision >= Revision::Counters {
        write_id(stream.first_entry_id()?, out)?;
        write_id(stream.history.max_deleted_id, out)?;
        out.length(stream.history.entries_added)?;
    }
    out.length(stream.group_count())?;
    stream.groups().try_for_each(|row| {
        let (name, position) = row?;
        group::encode(stream, &name, position, out)
    })?;
    if out.revision >= Revision::Producers {
        encode_producers(stream, out)?;
    }
    Ok(())
}

fn encode_producers(stream: &Stream<'_>, out: &mut Output<'_>) -> Result<()> {
    let (settings, producers) = (
        stream.deduplication()?.unwrap_or_default(),
        stream.producers()?,
    );
    out.length(settings.duration_seconds)?;
    out.length(settings.capacity)?;
    out.length(producers.len() as u64)?;
    for producer in producers {
        let tokens = stream.tokens(&producer)?;
        out.string(&producer)?;
        out.length(tokens.len() as u64)?;
        for (name, id) in tokens {
            out.string(&name)?;
            write_id(id, out)?;
        }
    }
    out.length(settings.added)?;
    out.length(settings.duplicates)
}

/// Packs the entries into nodes, and visits each with its base id.
fn for_each_node(
    stream: &Stream<'_>,
    out: &mut Output<'_>,
    mut visit: impl FnMut(&mut Output<'_>, Id, &[u8]) -> Result<()>,
) -> Result<()> {
    let mut entries = stream.range(.., false)?.peekable();
    let (mut batch, mut bytes) = (Vec::<StreamEntry>::new(), 0);
    while let Some(entry) = entries.next().transpose()? {
        bytes += size_of::<Id>()
            + entry
                .fields
                .iter()
                .map(|field| field.len() + 2)
                .sum::<usize>();
        batch.push(entry);
        if bytes >= NODE_BYTES || entries.peek().is_none() {
            let node = node::encode(&batch, &mut out.backlens)?;
            visit(out, batch[0].id, &node)?;
            batch.clear();
            bytes = 0;
        }
    }
    Ok(())
}

fn read_id(input: &mut Input<'_>) -> Result<Id> {
    Ok(Id {
        ms: input.length()?,
        sequence: input.length()?,
    })
}

fn write_id(id: Id, out: &mut Output<'_>) -> Result<()> {
    out.length(id.ms)?;
    out.length(id.sequence)
}
