//! OBJECT: the encoding and reference count that Redis would report for a value.

use std::ops::Range;

use crate::command::table::container;
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Answer, Call, Failure, Group, Spec};
use crate::keyspace::{Kind, RecordMeta, View};
use crate::level::Redis;
use crate::resp::{Reply, number, refusal};

pub(crate) const ROWS: &[Spec] = &[container::row("object", OBJECT).docs(
    Group::Generic,
    "2.2.3",
    "",
    "Commands that inspect values",
)];

const OBJECT: &[Spec] = &Group::Generic.rows([
    Spec::read("object|encoding", 3, encoding)
        .access(KeyFlags::INSPECT)
        .keys(2, 2, 1)
        .about(
            "2.2.3",
            "key",
            "Returns the encoding that Redis would use for a key's value",
        ),
    Spec::read("object|freq", 3, freq)
        .access(KeyFlags::INSPECT)
        .keys(2, 2, 1)
        .about("4.0.0", "key", "Refused: accesses are not counted"),
    Spec::read("object|idletime", 3, idletime)
        .access(KeyFlags::INSPECT)
        .keys(2, 2, 1)
        .about("2.2.3", "key", "Returns 0: access times are not recorded"),
    Spec::read("object|refcount", 3, refcount)
        .access(KeyFlags::INSPECT)
        .keys(2, 2, 1)
        .about("2.2.3", "key", "Returns 1: values are not shared"),
    container::help("object|help", "6.2.0"),
]);

/// The longest string that Redis encodes as `embstr`.
const EMBEDDED_BYTES_MAX: usize = 44;

/// Redis's shared integer objects.
const SHARED_INTEGERS: Range<i64> = 0..10_000;

/// For a string, the encoding that Redis 7 picks after a SET. A collection counts as compact while
/// it has no pages, if Redis has a compact form of it.
fn encoding(call: &Call<'_>, view: &View<'_>) -> Answer {
    let key = call.args[2];
    let Some(meta) = view.meta(key)? else {
        return Ok(Reply::Null);
    };
    let has_listpack = match meta.kind {
        Kind::Hash | Kind::SortedSet => true,
        Kind::List | Kind::Set => view.redis() >= Redis::V7_4,
        Kind::String | Kind::Stream | Kind::Json => false,
    };
    Ok(Reply::bulk(match meta.kind {
        Kind::String if integer_value(view, key, &meta)?.is_some() => "int",
        Kind::String if meta.payload_len <= EMBEDDED_BYTES_MAX => "embstr",
        Kind::String | Kind::Json => "raw",
        _ if has_listpack && view.collection(key, meta.kind)?.page_bytes() == 0 => "listpack",
        Kind::Hash | Kind::Set => "hashtable",
        Kind::SortedSet => "skiplist",
        Kind::List => "quicklist",
        Kind::Stream => "stream",
    }))
}

fn integer_value(view: &View<'_>, key: &[u8], meta: &RecordMeta) -> Result<Option<i64>, Failure> {
    let mut integer = None;
    if meta.kind == Kind::String && meta.payload_len <= EMBEDDED_BYTES_MAX {
        view.string(key, |value| integer = number::parse_int(value))?;
    }
    Ok(integer)
}

fn freq(call: &Call<'_>, view: &View<'_>) -> Answer {
    if !view.exists(call.args[2])? {
        return Ok(Reply::Null);
    }
    refusal(
        "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note \
         that when switching between policies at runtime LRU and LFU data will take some time to \
         adjust.",
    )
}

fn idletime(call: &Call<'_>, view: &View<'_>) -> Answer {
    let there = view.exists(call.args[2])?;
    Ok(if there { Reply::Int(0) } else { Reply::Null })
}

/// Redis reports the maximum count for its shared integers.
fn refcount(call: &Call<'_>, view: &View<'_>) -> Answer {
    let key = call.args[2];
    let Some(meta) = view.meta(key)? else {
        return Ok(Reply::Null);
    };
    Ok(Reply::Int(match integer_value(view, key, &meta)? {
        Some(value) if SHARED_INTEGERS.contains(&value) => i32::MAX.into(),
        _ => 1,
    }))
}
