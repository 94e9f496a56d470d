//! XACK and XPENDING: acknowledge and list a group's pending entries.

use std::ops::RangeInclusive;

use super::{Answer, clamped, ids, number, open_group};
use crate::command::args::{is_word, syntax_error};
use crate::command::reply::bounded_array::BoundedArray;
use crate::command::reply::range_reply::{Heading, RangeReply, Written, streamed_read};
use crate::command::table::columns::Family;
use crate::command::table::flag_sets::{COSTLY, FAST};
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Call, Spec};
use crate::keyspace::types::stream::{Id, Pending, Stream};
use crate::keyspace::{Txn, View};
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] = &Family::Stream.rows([
    Spec::write("xack", -4, xack)
        .access(KeyFlags::UPDATE)
        .keys(1, 1, 1)
        .flags(FAST)
        .complexity("O(log N) per id, with N pending entries")
        .about(
            "5.0.0",
            "key group id [id ...]",
            "Acknowledges entries, so that they are no longer pending",
        ),
    streamed_read!("xpending", -3, xpending)
        .keys(1, 1, 1)
        .flags(COSTLY)
        .complexity("O(M log N) with N pending entries and M entries or consumers visited")
        .about(
            "5.0.0",
            "key group [[IDLE milliseconds] start-id end-id count [consumer]]",
            "Summarizes or lists the pending entries of a group",
        ),
]);

fn xack(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (key, group) = (call.args[1], call.args[2]);
    let mut stream = Stream::open(&txn.view(), key)?;
    let mut acknowledged = 0;
    if stream.group(group)?.is_some() {
        for id in &call.args[3..] {
            acknowledged += u64::from(stream.remove_pending(group, ids::exact(id)?)?);
        }
        txn.save(key, stream.finish(), &[])?;
    }
    Ok(number(acknowledged))
}

/// The arguments of XPENDING's extended form.
struct Filter<'a> {
    idle_ms_min: u64,
    count: usize,
    ids: RangeInclusive<Id>,
    consumer: Option<&'a [u8]>,
}

impl<'a> Filter<'a> {
    fn parse(args: &[&'a [u8]]) -> Result<Option<Self>, Reply> {
        let (idle_ms_min, rest) = match args.len() {
            0 => return Ok(None),
            3..=6 if is_word(args[0], "IDLE") => (clamped(args[1])?, &args[2..]),
            3..=6 => (0, args),
            _ => return Err(syntax_error()),
        };
        let [start, end, count, rest @ ..] = rest else {
            return Err(syntax_error());
        };
        Ok(Some(Filter {
            idle_ms_min,
            count: clamped(count)? as usize,
            ids: ids::range(start, end)?,
            consumer: rest.first().copied(),
        }))
    }
}

fn xpending(call: &Call<'_>, view: &View<'_>, reply: &mut RangeReply<'_>) -> Written {
    let (group, filter) = (call.args[2], Filter::parse(&call.args[3..])?);
    let (stream, _) = open_group(view, call.args[1], group, "")?;
    let Some(filter) = filter else {
        return reply.element(summary(call, &stream, group)?);
    };
    let is_recent = |pending: &Pending| pending.idle_ms(view.now_ms()) < filter.idle_ms_min;
    let matching = stream
        .pending_range(group, filter.consumer, filter.ids, false)?
        .filter(|pending| !pending.as_ref().is_ok_and(is_recent))
        .take(filter.count);
    reply.listing(|found| {
        for pending in matching {
            let pending = pending?;
            let idle_ms = pending.idle_ms(view.now_ms());
            let parts = vec![
                pending.id.into(),
                pending.consumer.into(),
                number(idle_ms),
                number(pending.deliveries),
            ];
            if !found.element(Reply::Array(parts)) {
                break;
            }
        }
        Ok(Heading::Array)
    })
}

/// The number of pending entries, their least and greatest id, and their number by consumer.
fn summary(call: &Call<'_>, stream: &Stream<'_>, group: &[u8]) -> Answer {
    let end = |reverse| {
        stream
            .pending_range(group, None, .., reverse)?
            .next()
            .transpose()
    };
    let Some((first, last)) = end(false)?.zip(end(true)?) else {
        return Ok(vec![number(0), Reply::Null, Reply::Null, Reply::NullArray].into());
    };
    let mut consumers = BoundedArray::new(call);
    for consumer in stream.consumers(group)? {
        let (name, _) = consumer?;
        let count = stream.pending_count(group, Some(&name), ..)?;
        if count > 0 {
            consumers.add(vec![name.into(), Reply::bulk(count.to_string())])?;
        }
    }
    let total = number(stream.pending_count(group, None, ..)?);
    Ok(vec![total, first.id.into(), last.id.into(), consumers.finish()].into())
}
