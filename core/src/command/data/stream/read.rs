//! XREAD and XREADGROUP as single attempts, and what the server needs to wait between attempts.

use std::time::Duration;

use bytes::Bytes;

use super::delivery::Delivery;
use super::entries::write_entries;
use super::{Answer, clamped, ids, list};
use crate::command::args::{error, is_word, owned, syntax_error, timeout_ms};
use crate::command::data::blocking::Form;
use crate::command::reply::bounded_array::BoundedArray;
use crate::command::reply::range_reply::{RangeReply, Written};
use crate::command::table::columns::{Family, MovableKeys, Shape};
use crate::command::table::flag_sets::COSTLY;
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Call, Failure, Spec};
use crate::keyspace::collection::damaged;
use crate::keyspace::types::stream::{Id, Stream, StreamEntry, increment};
use crate::keyspace::{Txn, View};
use crate::level::{FIRST_LEVEL, REDIS_8_LEVEL, Redis};
use crate::resp::{Reply, number};

pub(crate) const ROWS: &[Spec] = &Family::Stream.rows([
    Spec::read("xread", -4, xread)
        .streamed(write_unread)
        .blocks(Form::Read)
        .movable_keys(MovableKeys::Streams)
        .flags(COSTLY)
        .shape(Shape::MapAsPairs)
        .check(|args| Request::parse(args).map(drop))
        .complexity("O(log N + M) per stream, with N entries and M returned")
        .about(
            "5.0.0",
            "[COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]",
            "Returns the entries after an id from each stream, or waits for some",
        ),
    Spec::write("xreadgroup", -7, xreadgroup)
        .level_by(|args| claim_request(args).map_or(FIRST_LEVEL, |_| REDIS_8_LEVEL))
        .blocks(Form::Read)
        .access(KeyFlags::READ)
        .movable_keys(MovableKeys::Streams)
        .shape(Shape::MapAsPairs)
        .check(|args| Request::parse(args)?.names().map(drop))
        .complexity("O(M log N) per stream, with N entries and M returned")
        .about(
            "5.0.0",
            "GROUP group consumer [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time] \
             [NOACK] STREAMS key [key ...] id [id ...]",
            "Delivers new, pending or idle entries to a consumer, or waits for some",
        ),
]);

/// The timeout of an XREAD or XREADGROUP: `None` without BLOCK or if the options are invalid, and
/// `Some(None)` to wait for ever.
pub(crate) fn block_request(args: &[&[u8]]) -> Option<Option<Duration>> {
    let ms = Request::parse(args).ok()?.block_ms?;
    Some((ms > 0).then(|| Duration::from_millis(ms)))
}

/// The least idle time, in milliseconds, of a valid XREADGROUP with CLAIM.
pub(crate) fn claim_request(args: &[&[u8]]) -> Option<u64> {
    Request::parse(args).ok()?.claim_idle_ms
}

/// The time until a further pending entry of a group has been idle for `idle_ms`.
pub(crate) fn time_to_next_claim(
    view: &View<'_>,
    [key, group]: [&[u8]; 2],
    idle_ms: u64,
) -> Result<Option<Duration>, Failure> {
    let now_ms = view.now_ms();
    let next = Stream::open(view, key)?.next_delivery_ms(group, idle_before(now_ms, idle_ms))?;
    Ok(next.map(|delivered_ms| Duration::from_millis(delivered_ms + idle_ms - now_ms)))
}

/// An entry that was delivered before this time has been idle for `idle_ms`.
fn idle_before(now_ms: u64, idle_ms: u64) -> u64 {
    match idle_ms {
        // An imported delivery may lie in the future.
        0 => i64::MAX as u64,
        _ => (now_ms + 1).saturating_sub(idle_ms),
    }
}

/// The arguments of an XREAD with concrete ids for `$`, and for `+` of an empty stream, so that
/// later attempts see everything added since `view`.
pub(crate) fn resolve_ids(args: &[&[u8]], view: &View<'_>) -> Result<Vec<Bytes>, Failure> {
    let request = Request::parse(args)?;
    let mut resolved: Vec<_> = args[..args.len() - request.ids.len()]
        .iter()
        .copied()
        .map(owned)
        .collect();
    for (key, id) in request.streams() {
        let stream = Stream::open(view, key)?;
        resolved.push(match id {
            b"+" if stream.len() > 0 => owned(id),
            _ => read_after(&stream, id)?.to_string().into(),
        });
    }
    Ok(resolved)
}

/// The id after which a waiting XREAD reads, from its argument after [`resolve_ids`].
pub(crate) fn awaited_id(arg: &[u8]) -> Id {
    ids::exact(arg).unwrap_or(Id::ZERO)
}

/// How many consecutive attempts of an XREADGROUP would deliver, fail, or create the consumer or
/// the index of CLAIM: `u64::MAX` if all would. At 0 the client can keep waiting without a log
/// entry.
pub(crate) fn deliverable(args: &[&[u8]], view: &View<'_>) -> Result<u64, Failure> {
    match useful_attempts(args, view) {
        Err(Failure::Answer(_)) => Ok(u64::MAX),
        other => other,
    }
}

/// As [`deliverable`], but fails as the command would.
pub(crate) fn useful_attempts(args: &[&[u8]], view: &View<'_>) -> Result<u64, Failure> {
    let (request, mut attempts) = (Request::parse(args)?, 0);
    for (key, id) in request.streams() {
        let delivery = request.delivery(view, key)?;
        if reread_after(id)?.is_some() {
            return Ok(u64::MAX);
        }
        let (stream, group) = (&delivery.stream, delivery.group_name);
        let idle = match request.claim_idle_ms {
            None => 0,
            Some(_) if !stream.has_idle_index(group)? => 1,
            Some(idle_ms) => stream.idle_count(group, idle_before(delivery.now_ms, idle_ms))?,
        };
        attempts = (idle + stream.count(ids::after(delivery.group.last_delivered_id))?)
            .div_ceil(request.count())
            .max(delivery.consumer()?.is_none().into())
            .max(attempts);
    }
    Ok(attempts)
}

/// Whether an XREADGROUP that finds nothing should still enter the log, to reset its consumer's
/// idle time. The request must have been found [`deliverable`] without an error.
pub(crate) fn is_unseen(args: &[&[u8]], view: &View<'_>) -> Result<bool, Failure> {
    /// A busy consumer would otherwise write once more for each entry that it waits for.
    const IDLE_PRECISION_MS: u64 = 20;
    if view.redis() < Redis::V7_4 {
        return Ok(false);
    }
    let request = Request::parse(args)?;
    for key in request.keys {
        let consumer = request.delivery(view, key)?.consumer()?;
        if consumer.is_none_or(|it| it.seen_ms.saturating_add(IDLE_PRECISION_MS) <= view.now_ms()) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The arguments of either command. Ids stay unparsed, because Redis looks up each key first.
#[derive(Default)]
struct Request<'a> {
    /// Of the group and the consumer.
    names: Option<[&'a [u8]; 2]>,
    count: u64,
    block_ms: Option<u64>,
    claim_idle_ms: Option<u64>,
    no_ack: bool,
    keys: &'a [&'a [u8]],
    ids: &'a [&'a [u8]],
}

impl<'a> Request<'a> {
    fn parse(args: &'a [&'a [u8]]) -> Result<Self, Reply> {
        let (mut request, mut rest) = (Request::default(), &args[1..]);
        let streams = loop {
            match rest {
                [option, _, ..] if is_word(option, "STREAMS") => break &rest[1..],
                [option, value, tail @ ..] if is_word(option, "COUNT") => {
                    (request.count, rest) = (clamped(value)?, tail)
                }
                [option, value, tail @ ..] if is_word(option, "BLOCK") => {
                    (request.block_ms, rest) = (Some(timeout_ms(value)?), tail)
                }
                [option, group, consumer, tail @ ..] if is_word(option, "GROUP") => {
                    require_xreadgroup(args[0], "GROUP")?;
                    (request.names, rest) = (Some([*group, *consumer]), tail);
                }
                [option, value, tail @ ..] if is_word(option, "CLAIM") => {
                    require_xreadgroup(args[0], "CLAIM")?;
                    (request.claim_idle_ms, rest) = (Some(idle_ms(value)?), tail);
                }
                [option, tail @ ..] if is_word(option, "NOACK") => {
                    require_xreadgroup(args[0], "NOACK")?;
                    (request.no_ack, rest) = (true, tail);
                }
                _ => return Err(syntax_error()),
            }
        };
        if !streams.len().is_multiple_of(2) {
            return error(
                "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be \
                 specified.",
            );
        }
        (request.keys, request.ids) = streams.split_at(streams.len() / 2);
        Ok(request)
    }

    /// The most entries per stream.
    fn count(&self) -> u64 {
        if self.count == 0 {
            u64::MAX
        } else {
            self.count
        }
    }

    fn streams(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        self.keys.iter().copied().zip(self.ids.iter().copied())
    }

    fn names(&self) -> Result<[&'a [u8]; 2], Reply> {
        self.names
            .ok_or_else(|| Reply::error("ERR Missing GROUP option for XREADGROUP"))
    }

    fn delivery(&self, view: &View<'a>, key: &[u8]) -> Result<Delivery<'a>, Failure> {
        Delivery::open(view, key, self.names()?, " in XREADGROUP with GROUP option")
    }
}

fn require_xreadgroup(command: &[u8], option: &str) -> Result<(), Reply> {
    if is_word(command, "XREADGROUP") {
        return Ok(());
    }
    error(format!(
        "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
    ))
}

fn idle_ms(arg: &[u8]) -> Result<u64, Reply> {
    match number::parse_int(arg) {
        None => error("ERR min-idle-time is not an integer or out of range"),
        Some(..0) => error("ERR min-idle-time must be a positive integer"),
        Some(ms) => Ok(ms as u64),
    }
}

/// The id after which XREAD reads.
fn read_after(stream: &Stream<'_>, arg: &[u8]) -> Result<Id, Failure> {
    Ok(match arg {
        b"$" => stream.history.last_id,
        b"+" => stream.last_entry_id()?.predecessor().unwrap_or(Id::ZERO),
        b">" => error(
            "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> \
             <consumer> option.",
        )?,
        _ => ids::exact(arg)?,
    })
}

/// The id after which XREADGROUP rereads pending entries; `None` if it reads new ones.
fn reread_after(arg: &[u8]) -> Result<Option<Id>, Reply> {
    match arg {
        b">" => Ok(None),
        b"$" => error(
            "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the \
             history of this consumer by specifying a proper ID, or use the > ID to get new \
             messages. The $ ID would just return an empty result set.",
        ),
        _ => ids::exact(arg).map(Some),
    }
}

/// The reply of either command. `read` fills an array from a key and an id, or skips the stream.
fn read_each(
    call: &Call<'_>,
    request: &Request<'_>,
    mut read: impl FnMut(&[u8], &[u8], BoundedArray) -> Result<Option<Reply>, Failure>,
) -> Answer {
    let (mut streams, mut room) = (Vec::new(), call.room);
    for (key, id) in request.streams() {
        if let Some(entries) = read(key, id, BoundedArray::new(&Call { room, ..*call }))? {
            room = room.saturating_sub(entries.bytes());
            streams.push((Reply::bulk_from(key), entries));
        }
    }
    Ok(if streams.is_empty() {
        Reply::NullArray
    } else {
        Reply::Map(streams)
    })
}

fn xread(call: &Call<'_>, view: &View<'_>) -> Answer {
    let request = Request::parse(call.args)?;
    read_each(call, &request, |key, id, array| {
        let stream = Stream::open(view, key)?;
        let unread = stream.range(ids::after(read_after(&stream, id)?), false)?;
        let mut entries = unread.take(request.count() as usize).peekable();
        entries
            .peek()
            .is_some()
            .then(|| list(array, entries, Reply::from))
            .transpose()
    })
}

/// The reply of [`xread`]. The error of a later stream precedes the limit here, so this function
/// cannot serve a logged command.
fn write_unread(call: &Call<'_>, view: &View<'_>, reply: &mut RangeReply<'_>) -> Written {
    let (request, mut unread) = (Request::parse(call.args)?, Vec::new());
    for (key, id) in request.streams() {
        let stream = Stream::open(view, key)?;
        let ranks = stream.ranks(ids::after(read_after(&stream, id)?))?;
        if !ranks.is_empty() {
            let len = request.count().min(ranks.end - ranks.start);
            unread.push((key, stream, ranks.start..ranks.start + len));
        }
    }
    if unread.is_empty() {
        return reply.element(Reply::NullArray);
    }
    reply.map_as_pairs(unread.len() as u64)?;
    for (key, stream, ranks) in unread {
        reply.pair_key(key)?;
        write_entries(&stream, ranks, false, reply)?;
    }
    Ok(())
}

fn xreadgroup(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let request = Request::parse(call.args)?;
    read_each(call, &request, |key, id, array| {
        let mut delivery = request.delivery(&txn.view(), key)?;
        let after = reread_after(id)?;
        let entries = match after {
            None => deliver_new(&mut delivery, &request, array)?,
            Some(after) => Some(reread(&mut delivery, after, request.count(), array)?),
        };
        delivery.finish(after.is_some())?.save(txn, key)?;
        Ok(entries)
    })
}

/// With CLAIM, idle entries come first.
fn deliver_new(
    delivery: &mut Delivery<'_>,
    request: &Request<'_>,
    mut array: BoundedArray,
) -> Result<Option<Reply>, Failure> {
    let claimed = match request.claim_idle_ms {
        Some(idle_ms) => claim_idle(delivery, idle_ms, request.count(), &mut array)?,
        None => 0,
    };
    let unread = ids::after(delivery.group.last_delivered_id);
    let count = delivery
        .stream
        .count(unread)?
        .min(request.count() - claimed);
    if claimed + count == 0 {
        return Ok(None);
    }
    delivery.check_size(count)?;
    let mut delivered = Vec::new();
    for entry in delivery.stream.range(unread, false)?.take(count as usize) {
        let entry = entry?;
        delivered.push(entry.id);
        array.add(match request.claim_idle_ms {
            Some(_) => with_history(entry, 0, 0),
            None => entry.into(),
        })?;
    }
    let extent = delivery.stream.extent()?.following(delivery.redis);
    for id in delivered {
        extent.advance(&mut delivery.group, id);
        if !request.no_ack {
            delivery.assign(id, delivery.now_ms, 1)?;
        }
    }
    Ok(Some(array.finish()))
}

/// Returns the number of entries claimed. They stay pending even with NOACK.
fn claim_idle(
    delivery: &mut Delivery<'_>,
    idle_ms: u64,
    count: u64,
    array: &mut BoundedArray,
) -> Result<u64, Failure> {
    let now_ms = delivery.now_ms;
    let idle = delivery.idle_entries(idle_before(now_ms, idle_ms), count)?;
    for pending in &idle {
        let entry = delivery.stream.get(pending.id)?.ok_or_else(damaged)?;
        let idle_ms = now_ms.saturating_sub(pending.delivered_ms);
        array.add(with_history(entry, idle_ms, pending.deliveries))?;
        delivery.assign(pending.id, now_ms, increment(pending.deliveries))?;
    }
    Ok(idle.len() as u64)
}

/// An entry as CLAIM shows it, with its idle time and its earlier deliveries.
fn with_history(entry: StreamEntry, idle_ms: u64, deliveries: u64) -> Reply {
    let fields = entry.fields.into_iter().map(Reply::Bulk).collect();
    let [idle, deliveries] = [idle_ms, deliveries].map(super::number);
    Reply::Array(vec![
        entry.id.into(),
        Reply::Array(fields),
        idle,
        deliveries,
    ])
}

/// Delivers the consumer's pending entries again. A deleted entry has null for its fields.
fn reread(delivery: &mut Delivery<'_>, after: Id, count: u64, mut array: BoundedArray) -> Answer {
    let (stream, group, consumer) = (
        &delivery.stream,
        delivery.group_name,
        Some(&*delivery.consumer_name),
    );
    let count = stream
        .pending_count(group, consumer, ids::after(after))?
        .min(count);
    delivery.check_size(count)?;
    let mut delivered = Vec::new();
    for pending in stream
        .pending_range(group, consumer, ids::after(after), false)?
        .take(count as usize)
    {
        let pending = pending?;
        match stream.get(pending.id)? {
            Some(entry) => {
                array.add(entry)?;
                delivered.push((pending.id, increment(pending.deliveries)));
            }
            None => array.add(vec![pending.id.into(), Reply::NullArray])?,
        }
    }
    for (id, deliveries) in delivered {
        delivery.assign(id, delivery.now_ms, deliveries)?;
    }
    Ok(array.finish())
}
