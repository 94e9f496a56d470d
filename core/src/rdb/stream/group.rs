//! A serialized consumer group.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{read_id, write_id};
use crate::keyspace::types::stream::{Consumer, Group, Id, Pending, Stream};
use crate::level::REDIS_8_LEVEL;
use crate::rdb::decode::counted;
use crate::rdb::format::Revision;
use crate::rdb::input::{non_negative, optional};
use crate::rdb::{Error, Input, Item, Output, RELEASED, Result, Visitor, ensure};

/// The delivery time and count of each pending entry that no consumer has listed yet.
type Unowned = BTreeMap<Id, (u64, u64)>;

pub(super) fn decode(
    input: &mut Input<'_>,
    revision: Revision,
    visit: &mut Visitor<'_>,
) -> Result<()> {
    let (name, has_counter) = (&input.string()?, revision >= Revision::Counters);
    let group = Group {
        last_delivered_id: read_id(input)?,
        entries_read: if has_counter {
            optional(input.length()?)?
        } else {
            None
        },
    };
    visit(Item::Group {
        name,
        group,
        has_counter,
    })?;
    let mut unowned = Unowned::new();
    counted(input, |input| {
        let id = Id::decode(input.array()?);
        let delivery = (
            non_negative(input.fixed()?)?,
            non_negative(input.length()?)?,
        );
        ensure(id != Id::ZERO && unowned.insert(id, delivery).is_none())?;
        input.bounds.check_buffered(unowned.len())
    })?;
    let mut has_unnamed = false;
    counted(input, |input| {
        has_unnamed |= consumer(input, revision, name, &mut unowned, visit)?.is_empty();
        Ok(())
    })?;
    if revision >= Revision::ReleasedEntries {
        counted(input, |input| {
            if input.level < REDIS_8_LEVEL {
                let reason =
                    "pending entries released by XNACK are not supported; claim them first";
                return Err(Error::Unsupported(reason.into()));
            }
            if !std::mem::replace(&mut has_unnamed, true) {
                visit(Item::Consumer {
                    group: name,
                    name: b"",
                    consumer: RELEASED,
                })?;
            }
            let pending = assign(input, &Bytes::new(), &mut unowned)?;
            visit(Item::Pending {
                group: name,
                pending,
            })
        })?;
    }
    ensure(unowned.is_empty())
}

/// Returns its name.
fn consumer(
    input: &mut Input<'_>,
    revision: Revision,
    group: &[u8],
    unowned: &mut Unowned,
    visit: &mut Visitor<'_>,
) -> Result<Bytes> {
    let (name, seen_ms) = (&Bytes::from(input.string()?), non_negative(input.fixed()?)?);
    let active_ms = match revision >= Revision::ActiveTimes {
        true => optional(input.fixed()?)?,
        false => Some(seen_ms),
    };
    let consumer = Consumer { seen_ms, active_ms };
    visit(Item::Consumer {
        group,
        name,
        consumer,
    })?;
    counted(input, |input| {
        let pending = assign(input, name, unowned)?;
        visit(Item::Pending { group, pending })
    })?;
    Ok(name.clone())
}

/// Reads the id of a pending entry, and gives that to a consumer.
fn assign(input: &mut Input<'_>, consumer: &Bytes, unowned: &mut Unowned) -> Result<Pending> {
    let id = Id::decode(input.array()?);
    let (delivered_ms, deliveries) = unowned.remove(&id).ok_or(Error::Malformed)?;
    Ok(Pending {
        id,
        consumer: consumer.clone(),
        delivered_ms,
        deliveries,
        release: None,
    })
}

pub(super) fn encode(
    stream: &Stream<'_>,
    group: &[u8],
    position: Group,
    out: &mut Output<'_>,
) -> Result<()> {
    out.string(group)?;
    write_id(position.last_delivered_id, out)?;
    if out.revision >= Revision::Counters {
        out.length(position.entries_read.unwrap_or(u64::MAX))?;
    }
    out.length(stream.pending_count(group, None, ..)?)?;
    let mut released = Vec::new();
    for pending in stream.pending_range(group, None, .., false)? {
        let pending = pending?;
        released.extend(pending.release.map(|number| (number, pending.id)));
        out.raw(&pending.id.encode())?;
        out.fixed(pending.delivered_ms)?;
        out.length(pending.deliveries)?;
    }
    released.sort_unstable();
    let needs_holder = !released.is_empty() && stream.consumer(group, b"")?.is_none();
    let holder = needs_holder.then_some(Ok((Bytes::new(), RELEASED)));
    out.length(stream.consumer_count(group)? + u64::from(needs_holder))?;
    for consumer in holder.into_iter().chain(stream.consumers(group)?) {
        let (name, consumer) = consumer?;
        // The empty name comes first.
        let held = std::mem::take(&mut released);
        out.string(&name)?;
        out.fixed(consumer.seen_ms)?;
        if out.revision >= Revision::ActiveTimes {
            out.fixed(consumer.active_ms.unwrap_or(u64::MAX))?;
        }
        out.length(held.len() as u64 + stream.pending_count(group, Some(&name), ..)?)?;
        held.iter().try_for_each(|(_, id)| out.raw(&id.encode()))?;
        for pending in stream.pending_range(group, Some(&name), .., false)? {
            out.raw(&pending?.id.encode())?;
        }
    }
    Ok(())
}
