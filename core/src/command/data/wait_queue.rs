//! The queues in which blocked clients wait, and what a command means for them.

use bytes::Bytes;

use crate::command::args::integer;
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Flags, Role, Spec};
use crate::keyspace::Db;
use crate::keyspace::types::stream::Id;
use crate::{wire_enum, wire_struct};

/// A TTL of this length outlasts the time that a woken waiter gets for its pop.
const LONG_TTL_MS: i64 = 60_000;

/// What a waiter wants from a key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Interest {
    List,
    SortedSet,
    /// The entries of a stream after this one.
    Entries(Id),
    /// Stream entries that were not yet delivered to this consumer group.
    Group(Bytes),
    /// The same, or its pending entries that have been idle for this many milliseconds.
    Claim(Bytes, u64),
    /// A reply that ONCE stores. The key is the name of its system key, in the first database.
    StoredReply,
}

impl Interest {
    /// Whether the waiter takes what it gets, by an attempt in the log.
    pub fn takes(&self) -> bool {
        !matches!(self, Interest::Entries(_) | Interest::StoredReply)
    }
}

/// Names the waiters with one interest in one key. If the key has nothing for the oldest, it has
/// nothing for the others.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Queue {
    pub db: Db,
    pub key: Bytes,
    pub interest: Interest,
}

wire_struct!(Queue { db, key, interest });
wire_enum!(Interest {
    1 => List,
    2 => SortedSet,
    3 => Entries(after),
    4 => Group(name),
    5 => Claim(name, idle_ms),
    6 => StoredReply,
});
wire_struct!(Id { ms, sequence });

/// The column for how a write can serve a waiter, where the flags of its keys do not say so.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Serves {
    ByAdding,
    /// It adds an entry, and has options that trim the stream.
    ByAppending,
    /// It makes existing entries available to a consumer group.
    ByReleasing,
    /// It may bring a key into another database.
    AcrossDatabases,
}

/// What a command does with one key, as far as the key's waiters are concerned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyUse {
    /// It may add elements, and neither returns nor removes any.
    OnlyAdds,
    /// It may provide elements, and may also read or remove some.
    MayProvide,
    /// It cannot serve a waiter.
    ProvidesNothing,
}

/// The keys that a command names, with their uses.
pub fn key_uses<'a>(
    spec: &'a Spec,
    args: &'a [&'a [u8]],
) -> impl Iterator<Item = (&'a [u8], KeyUse)> {
    spec.keys_with_flags(args)
        .filter_map(move |(at, flags)| Some((*args.get(at)?, key_use(spec, args, flags))))
}

fn key_use(spec: &Spec, args: &[&[u8]], flags: KeyFlags) -> KeyUse {
    let may_grow = spec.has(Flags::DENYOOM) || spec.has(Flags::INTERPRETED);
    match spec.behaviour().serves {
        _ if !spec.is_write() || !flags.writes() || flags == KeyFlags::POP => {
            KeyUse::ProvidesNothing
        }
        Some(Serves::ByAppending) if may_trim(args) => KeyUse::MayProvide,
        Some(Serves::ByAdding | Serves::ByAppending) => KeyUse::OnlyAdds,
        Some(Serves::ByReleasing | Serves::AcrossDatabases) => KeyUse::MayProvide,
        None if flags == KeyFlags::ADD => KeyUse::OnlyAdds,
        None if flags.overwrites() || may_grow => KeyUse::MayProvide,
        None => KeyUse::ProvidesNothing,
    }
}

/// A field with the name of an option counts too, which costs at most a commit.
fn may_trim(args: &[&[u8]]) -> bool {
    args.iter()
        .any(|arg| arg.eq_ignore_ascii_case(b"MAXLEN") || arg.eq_ignore_ascii_case(b"MINID"))
}

/// Whether a command does nothing but give its key a TTL of minutes, or more.
pub fn sets_long_ttl(spec: &Spec, args: &[&[u8]]) -> bool {
    let ttl = || args.get(2).and_then(|ttl| integer(ttl).ok());
    let unit_ms = spec.behaviour().ttl_unit_ms;
    let ttl_ms = unit_ms.and_then(|unit_ms| ttl()?.checked_mul(unit_ms.into()));
    ttl_ms.is_some_and(|ttl_ms| ttl_ms >= LONG_TTL_MS)
}

/// Whether a command may remove elements, and otherwise at most adds some. It returns none.
pub fn is_trim(spec: &Spec, args: &[&[u8]]) -> bool {
    if spec.behaviour().serves == Some(Serves::ByAppending) {
        return may_trim(args);
    }
    let mut keys = spec.keys_with_flags(args);
    keys.next()
        .is_some_and(|(_, flags)| flags == KeyFlags::TRIM)
        && keys.next().is_none()
}

/// Whether a command's keys may be in any database.
pub fn crosses_databases(spec: &Spec) -> bool {
    spec.behaviour().serves == Some(Serves::AcrossDatabases)
}

/// Whether a read or a write may use keys that it does not name, as a script or a flush does.
pub fn may_use_any_key(spec: &Spec, args: &[&[u8]]) -> bool {
    spec.has(Flags::INTERPRETED)
        || spec.is(Role::Sort)
        || spec.all_key_positions(args).next().is_none() && !spec.has(Flags::ABOUT_TOKENS)
}
