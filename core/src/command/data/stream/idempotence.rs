//! Idempotent producers: the IDMP options of XADD, XCFGSET and XIDMPRECORD.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use xxhash_rust::xxh3::Xxh3;

use super::{Answer, ids, open_existing, option_pairs};
use crate::command::args::{error, integer, is_word, syntax_error};
use crate::command::table::columns::Family;
use crate::command::table::flag_sets::{FAST, GROWS};
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Call, Spec};
use crate::keyspace::Txn;
use crate::keyspace::types::stream::{Deduplication, Token};
use crate::level::REDIS_8_LEVEL;
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] = &Family::Stream.rows([
    Spec::write("xcfgset", -2, xcfgset)
        .level(REDIS_8_LEVEL)
        .access(KeyFlags::UPDATE)
        .keys(1, 1, 1)
        .flags(FAST)
        .complexity("O(N) with N idempotent ids forgotten")
        .about(
            "8.6.0",
            "key [IDMP-DURATION seconds] [IDMP-MAXSIZE count]",
            "Sets how long and how many idempotent ids of XADD are kept; a change forgets them",
        ),
    Spec::write("xidmprecord", 5, xidmprecord)
        .level(REDIS_8_LEVEL)
        .access(KeyFlags::UPDATE)
        .keys(1, 1, 1)
        .flags(GROWS.with(FAST))
        .complexity("O(log N) with N idempotent ids")
        .about(
            "8.6.2",
            "key producer idempotent-id id",
            "Gives an existing entry an idempotent id, as Redis's append-only file does",
        ),
]);

/// The IDMP or IDMPAUTO option of XADD.
#[derive(Clone, Copy)]
pub(super) struct Producer<'a> {
    pub(super) name: &'a [u8],
    /// `None` derives it from the entry.
    token: Option<&'a [u8]>,
}

impl<'a> Producer<'a> {
    /// Moves the option from the front of `args` into `slot`, and returns whether it was there.
    pub(super) fn parse(args: &mut &'a [&'a [u8]], slot: &mut Option<Self>) -> Result<bool, Reply> {
        let (option, name, token, rest) = match **args {
            [option, name, token, ref rest @ ..] if is_word(option, "IDMP") => {
                ("IDMP", name, Some(token), rest)
            }
            [option, name, ref rest @ ..] if is_word(option, "IDMPAUTO") => {
                ("IDMPAUTO", name, None, rest)
            }
            _ => return Ok(false),
        };
        if slot.is_some() {
            return error("ERR syntax error, IDMP/IDMPAUTO specified multiple times");
        }
        let empty = match (name, token) {
            ([], _) => "producer",
            (_, Some([])) => "idempotent",
            _ => {
                (*args, *slot) = (rest, Some(Producer { name, token }));
                return Ok(true);
            }
        };
        error(format!(
            "ERR syntax error, {option} requires a non-empty {empty} ID"
        ))
    }

    /// The token of an entry with these alternating names and values.
    pub(super) fn token(&self, fields: &[&[u8]]) -> Cow<'a, [u8]> {
        self.token
            .map_or_else(|| content_hash(fields).into(), Cow::Borrowed)
    }
}

/// A hash that ignores the order of the fields. It equals Redis's, so imported tokens stay valid.
fn content_hash(fields: &[&[u8]]) -> Vec<u8> {
    let (mut sums, mut xors) = ([0_u64; 2], [0_u64; 2]);
    for pair in fields.as_chunks::<2>().0 {
        let mut hash = Xxh3::new();
        hash.update(pair[0]);
        hash.update(&(pair[0].len() as u64).to_le_bytes());
        hash.update(pair[1]);
        let hash = hash.digest128();
        for (at, half) in [hash as u64, (hash >> 64) as u64].into_iter().enumerate() {
            sums[at] = sums[at].wrapping_add(half);
            xors[at] ^= half;
        }
    }
    [0, 1]
        .map(|at| (sums[at] ^ xors[1 - at].rotate_left(1)).to_le_bytes())
        .concat()
}

fn xcfgset(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let key = call.args[1];
    let mut stream = open_existing(&txn.view(), key)?;
    let (mut duration, mut capacity) = (None, None);
    for pair in option_pairs(&call.args[2..]) {
        let [option, value] = pair?;
        let set = |slot: &mut Option<u64>, range: RangeInclusive<u64>, unit| {
            let name = String::from_utf8_lossy(option).to_ascii_uppercase();
            if slot.is_some() {
                return error(format!("ERR {name} specified multiple times"));
            }
            *slot = u64::try_from(integer(value)?)
                .ok()
                .filter(|n| range.contains(n));
            let (least, most) = range.into_inner();
            slot.map(drop).ok_or_else(|| {
                Reply::error(format!(
                    "ERR {name} must be between {least} and {most} {unit}"
                ))
            })
        };
        match &*option.to_ascii_uppercase() {
            b"IDMP-DURATION" => set(&mut duration, Deduplication::DURATIONS, "seconds")?,
            b"IDMP-MAXSIZE" => set(&mut capacity, Deduplication::CAPACITIES, "entries")?,
            _ => return Err(syntax_error().into()),
        }
    }
    if duration.or(capacity).is_none() {
        return Ok(error("ERR At least one parameter must be specified")?);
    }
    let old = stream.deduplication()?.unwrap_or_default();
    let new = Deduplication {
        duration_seconds: duration.unwrap_or(old.duration_seconds),
        capacity: capacity.unwrap_or(old.capacity),
        ..old
    };
    if new != old {
        stream.forget_tokens()?;
    }
    stream.put_deduplication(new)?;
    txn.save(key, stream.finish(), &[])?;
    Ok(Reply::Ok)
}

fn xidmprecord(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (key, producer, name) = (call.args[1], call.args[2], call.args[3]);
    let (id, token) = (ids::exact(call.args[4])?, Token { producer, name });
    if producer.is_empty() {
        return Ok(error("ERR producer ID must be non-empty")?);
    }
    if name.is_empty() {
        return Ok(error("ERR idempotent ID must be non-empty")?);
    }
    let mut stream = open_existing(&txn.view(), key)?;
    // A source knows best: its clock may differ, and its file may list a trimmed entry.
    if !txn.is_replica() {
        match (
            stream.count(id..=id)?,
            stream.added_with(token, txn.now_ms())?,
        ) {
            (0, _) => error("ERR No such message in stream")?,
            (_, Some(known)) if known == id => return Ok(Reply::Ok),
            (_, Some(_)) => {
                error("ERR IID already exists for this producer with a different stream ID")?
            }
            (_, None) => {}
        }
    }
    stream.remember(token, id, txn.now_ms())?;
    txn.save(key, stream.finish(), &[])?;
    Ok(Reply::Ok)
}
