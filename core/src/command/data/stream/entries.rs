//! Commands on the entries of one stream: XADD, XTRIM, XDEL, XLEN, XRANGE and XSETID.

use std::ops::Range;

use super::idempotence::Producer;
use super::ids::NewId;
use super::trim::Trim;
use super::{Answer, clamped, ids, number, open_existing, option_pairs};
use crate::command::args::{error, integer, is_word, syntax_error};
use crate::command::data::wait_queue::Serves;
use crate::command::reply::range_reply::{RangeReply, range_read};
use crate::command::table::columns::Family;
use crate::command::table::flag_sets::{FAST, GROWS, ONE_EDIT};
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Call, Failure, Spec};
use crate::keyspace::types::stream::{Id, Stream, Token, increment};
use crate::keyspace::{Txn, View};
use crate::level::{FIRST_LEVEL, REDIS_8_LEVEL, Redis};
use crate::resp::{Reply, refusal};

pub(crate) const ROWS: &[Spec] = &Family::Stream.rows([
    Spec::write("xadd", -5, xadd)
        .serves(Serves::ByAppending)
        .level_by(xadd_level)
        .access(KeyFlags::UPDATE)
        .keys(1, 1, 1)
        .flags(GROWS.with(FAST).with(ONE_EDIT))
        .check(|args| Add::parse(args, false).map(drop))
        .complexity("O(log N + M) with N entries and M trimmed")
        .about(
            "5.0.0",
            "key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [IDMPAUTO producer | \
             IDMP producer idempotent-id] [(MAXLEN | MINID) [= | ~] threshold [LIMIT count]] \
             id field value [field value ...]",
            "Appends an entry to a stream; the id * is generated",
        ),
    Spec::write("xtrim", -4, xtrim)
        .level_by(|args| {
            match args.len() > 4 && parse_xtrim(args).is_ok_and(|trim| trim.policy.is_some()) {
                true => REDIS_8_LEVEL,
                false => FIRST_LEVEL,
            }
        })
        .access(KeyFlags::TRIM)
        .keys(1, 1, 1)
        .check(|args| parse_xtrim(args).map(drop))
        .complexity("O(log N + M) with N entries and M trimmed")
        .about(
            "5.0.0",
            "key (MAXLEN | MINID) [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]",
            "Removes the oldest entries of a stream",
        ),
    Spec::write("xdel", -3, xdel)
        .access(KeyFlags::TRIM)
        .keys(1, 1, 1)
        .flags(FAST)
        .complexity("O(log N) per id, with N entries")
        .about("5.0.0", "key id [id ...]", "Deletes entries from a stream"),
    Spec::read("xlen", 2, xlen)
        .access(KeyFlags::INSPECT)
        .keys(1, 1, 1)
        .flags(FAST)
        .about("5.0.0", "key", "Returns the number of entries in a stream"),
    range_read!("xrange", -4, |call, view, reply| range(
        call, view, reply, false
    ))
    .keys(1, 1, 1)
    .complexity("O(log N + M) with N entries and M returned")
    .about(
        "5.0.0",
        "key start-id end-id [COUNT count]",
        "Returns the entries between two ids",
    ),
    range_read!("xrevrange", -4, |call, view, reply| range(
        call, view, reply, true
    ))
    .keys(1, 1, 1)
    .complexity("O(log N + M) with N entries and M returned")
    .about(
        "5.0.0",
        "key end-id start-id [COUNT count]",
        "Returns the entries between two ids, newest first",
    ),
    Spec::write("xsetid", -3, xsetid)
        .access(KeyFlags::UPDATE)
        .keys(1, 1, 1)
        .flags(GROWS.with(FAST))
        .check(|args| SetId::parse(args).map(drop))
        .complexity("O(log N) with N entries")
        .about(
            "5.0.0",
            "key last-id [ENTRIESADDED count] [MAXDELETEDID id]",
            "Sets the last generated id and the counters of a stream",
        ),
]);

/// The arguments of XADD.
struct Add<'a> {
    creates: bool,
    trim: Trim,
    producer: Option<Producer<'a>>,
    id: NewId,
    fields: &'a [&'a [u8]],
}

impl<'a> Add<'a> {
    /// Only the source of an import may give a producer's entry an id.
    fn parse(args: &'a [&'a [u8]], is_replicated: bool) -> Result<Self, Reply> {
        let (mut trim, mut creates, mut rest) = (Trim::default(), true, &args[2..]);
        let mut producer = None;
        let (id, fields) = loop {
            rest = trim.parse(rest)?;
            if Producer::parse(&mut rest, &mut producer)? {
                continue;
            }
            match rest {
                [option, tail @ ..] if is_word(option, "NOMKSTREAM") => {
                    (creates, rest) = (false, tail)
                }
                [id, fields @ ..] => break (NewId::parse(id)?, fields),
                nothing => break (NewId::Automatic, nothing),
            }
        };
        if producer.is_some() && id != NewId::Automatic && !is_replicated {
            return error(
                "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs",
            );
        }
        trim.check(false)?;
        if fields.is_empty() || !fields.len().is_multiple_of(2) {
            return error("ERR wrong number of arguments for 'xadd' command");
        }
        if id == NewId::Exact(Id::ZERO) {
            return error("ERR The ID specified in XADD must be greater than 0-0");
        }
        Ok(Add {
            creates,
            trim,
            producer,
            id,
            fields,
        })
    }

    /// The id of the entry that this one repeats.
    fn original(
        &self,
        token: Token<'_>,
        stream: &Stream<'_>,
        txn: &Txn<'_>,
    ) -> Result<Option<Id>, Failure> {
        if !txn.is_replica() {
            return Ok(stream.added_with(token, txn.now_ms())?);
        }
        // The source has decided: it replicates a duplicate without a new id.
        let last_id = stream.history.last_id;
        Ok((!matches!(self.id, NewId::Exact(id) if id > last_id)).then_some(last_id))
    }
}

/// Older members know neither policies nor producers.
fn xadd_level(args: &[&[u8]]) -> u16 {
    // Either needs an argument beyond the key, the id and one field.
    let is_new = |add: Add<'_>| add.trim.policy.is_some() || add.producer.is_some();
    match args.len() > 5 && args[2] != b"*" && Add::parse(args, true).is_ok_and(is_new) {
        true => REDIS_8_LEVEL,
        false => FIRST_LEVEL,
    }
}

fn xadd(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (key, add) = (call.args[1], Add::parse(call.args, txn.is_replica())?);
    let mut stream = Stream::open(&txn.view(), key)?;
    if !stream.exists() && !add.creates {
        return Ok(Reply::Null);
    }
    let token = add
        .producer
        .map(|producer| (producer.name, producer.token(add.fields)));
    let token = token
        .as_ref()
        .map(|(producer, name)| Token { producer, name });
    if let Some(token) = token
        && let Some(id) = add.original(token, &stream, txn)?
    {
        let mut counters = stream.deduplication()?.unwrap_or_default();
        counters.duplicates = increment(counters.duplicates);
        stream.put_deduplication(counters)?;
        txn.save(key, stream.finish(), &[])?;
        return Ok(id.into());
    }
    let id = add
        .id
        .resolve(stream.history.last_id, txn.replicated_ms())?;
    stream.append(id, add.fields)?;
    if let Some(token) = token {
        stream.remember(token, id, txn.now_ms())?;
    }
    let events: &[_] = match add.trim.apply(&mut stream)? {
        0 => &["xadd"],
        _ => &["xadd", "xtrim"],
    };
    txn.save(key, stream.finish(), events)?;
    Ok(id.into())
}

fn parse_xtrim(args: &[&[u8]]) -> Result<Trim, Reply> {
    let mut trim = Trim::default();
    if !trim.parse(&args[2..])?.is_empty() {
        return Err(syntax_error());
    }
    trim.check(true)?;
    Ok(trim)
}

fn xtrim(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (key, trim) = (call.args[1], parse_xtrim(call.args)?);
    let mut stream = Stream::open(&txn.view(), key)?;
    let removed = trim.apply(&mut stream)?;
    if removed > 0 {
        txn.save(key, stream.finish(), &["xtrim"])?;
    }
    Ok(number(removed))
}

fn xdel(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let key = call.args[1];
    let mut stream = Stream::open(&txn.view(), key)?;
    let mut deleted = 0;
    if stream.exists() {
        for id in &call.args[2..] {
            deleted += u64::from(stream.delete(ids::exact(id)?)?);
        }
        txn.save(key, stream.finish(), &["xdel"])?;
    }
    Ok(number(deleted))
}

fn xlen(call: &Call<'_>, view: &View<'_>) -> Answer {
    Ok(number(Stream::open(view, call.args[1])?.len()))
}

fn range(
    call: &Call<'_>,
    view: &View<'_>,
    reply: &mut RangeReply<'_>,
    reverse: bool,
) -> Result<(), Failure> {
    let ids = match reverse {
        false => ids::range(call.args[2], call.args[3])?,
        true => ids::range(call.args[3], call.args[2])?,
    };
    let mut count = u64::MAX;
    for pair in option_pairs(&call.args[4..]) {
        match pair? {
            [option, value] if is_word(option, "COUNT") => count = clamped(value)?,
            _ => return Err(syntax_error().into()),
        }
    }
    let stream = Stream::open(view, call.args[1])?;
    if stream.exists() && count == 0 {
        return reply.element(Reply::NullArray);
    }
    let Range { start, end } = stream.ranks(ids)?;
    let len = count.min(end - start);
    let first = if reverse { end - len } else { start };
    write_entries(&stream, first..first + len, reverse, reply)
}

/// Writes the array of the entries with these ranks.
pub(super) fn write_entries(
    stream: &Stream<'_>,
    ranks: Range<u64>,
    reverse: bool,
    reply: &mut RangeReply<'_>,
) -> Result<(), Failure> {
    reply.array(ranks.end - ranks.start)?;
    stream.for_each(ranks, reverse, |id, fields| {
        reply.array(2)?;
        reply.bulk(id.format(&mut [0; _]))?;
        reply.bulks(fields)
    })
}

/// The arguments of XSETID.
#[derive(Default)]
struct SetId {
    last_id: Id,
    entries_added: Option<u64>,
    max_deleted_id: Option<Id>,
}

impl SetId {
    fn parse(args: &[&[u8]]) -> Result<Self, Reply> {
        let mut set = SetId {
            last_id: ids::exact(args[2])?,
            ..SetId::default()
        };
        for pair in option_pairs(&args[3..]) {
            let [option, value] = pair?;
            if is_word(option, "ENTRIESADDED") {
                let added = u64::try_from(integer(value)?);
                set.entries_added =
                    Some(added.or_else(|_| error("ERR entries_added must be positive"))?);
            } else if is_word(option, "MAXDELETEDID") {
                let id = ids::exact(value)?;
                if id > set.last_id {
                    return Err(too_small("ID", "provided max_deleted_entry_id"));
                }
                set.max_deleted_id = (id != Id::ZERO).then_some(id);
            } else {
                return Err(syntax_error());
            }
        }
        Ok(set)
    }
}

fn too_small(what: &str, bound: &str) -> Reply {
    Reply::error(format!(
        "ERR The {what} specified in XSETID is smaller than the {bound}"
    ))
}

fn xsetid(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    set_last_id(call.args, txn, Redis::at(txn.level()))
}

/// XSETID, with the checks of this release.
pub(crate) fn set_last_id(args: &[&[u8]], txn: &mut Txn<'_>, redis: Redis) -> Answer {
    let (key, set) = (args[1], SetId::parse(args)?);
    let mut stream = open_existing(&txn.view(), key)?;
    // Otherwise XADD could use the id of a deleted entry again.
    if set.last_id < stream.history.max_deleted_id && redis >= Redis::V7_4 {
        let text = "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id";
        return refusal(text);
    }
    if set.last_id < stream.last_entry_id()? {
        return Err(too_small("ID", "target stream top item").into());
    }
    if set.entries_added.is_some_and(|added| added < stream.len()) {
        return Err(too_small("entries_added", "target stream length").into());
    }
    let history = &mut stream.history;
    history.last_id = set.last_id;
    history.entries_added = set.entries_added.unwrap_or(history.entries_added);
    history.max_deleted_id = set.max_deleted_id.unwrap_or(history.max_deleted_id);
    txn.save(key, stream.finish(), &[])?;
    txn.tell("xsetid", key);
    Ok(Reply::Ok)
}
