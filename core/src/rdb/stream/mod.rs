//! Serialized streams. `[x]` is a count followed by that many `x`.
//!
//! ```text
//! stream    [base id | node] | length | last id | first id | deleted id | entries added | [group]
//! group     name | last delivered id | entries read | [id | delivered ms | deliveries] | [consumer]
//! consumer  name | seen ms | [pending id]
//! ```
//!
//! That is [`Revision::Counters`], which kvd writes. Base and pending ids are 16 big-endian bytes,
//! and other ids are two lengths.

mod group;
mod node;

use super::decode::counted;
use super::format::Revision;
use super::input::non_negative;
use super::{Error, Input, Item, Output, Result, Visitor, ensure};
use crate::keyspace::types::stream::{History, Id, Stream, StreamEntry};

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
    ensure(input.length()? == len)?;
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
    visit(Item::History(history))?;
    counted(input, |input| group::decode(input, revision, visit))?;
    if revision >= Revision::Producers {
        skip_producers(input)?;
    }
    Ok(())
}

/// Skips the state of XADD IDMP, an option that kvd does not have.
fn skip_producers(input: &mut Input<'_>) -> Result<()> {
    let (_duration, _capacity) = (input.length()?, input.length()?);
    counted(input, |input| {
        let _producer = input.string()?;
        counted(input, |input| {
            let _token = input.string()?;
            read_id(input).map(drop)
        })
    })?;
    let (_added, _duplicates) = (input.length()?, input.length()?);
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
    write_id(stream.first_entry_id()?, out)?;
    write_id(stream.history.max_deleted_id, out)?;
    out.length(stream.history.entries_added)?;
    out.length(stream.group_count())?;
    stream.groups().try_for_each(|row| {
        let (name, position) = row?;
        group::encode(stream, &name, position, out)
    })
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
