//! Stream ids and ranges of them as arguments.

use std::ops::{Bound, RangeInclusive};

use crate::command::args::error;
use crate::keyspace::types::stream::Id;
use crate::resp::Reply;

/// Redis refuses a longer id, even if it is padded with zeros.
const ID_BYTES_MAX: usize = 127;

/// `ms-sequence`, or `ms` for sequence 0.
pub(in crate::command) fn exact(arg: &[u8]) -> Result<Id, Reply> {
    parse(arg, 0)
}

/// An id, `-` or `+`. `sequence` completes an id that has none.
pub(super) fn bound(arg: &[u8], sequence: u64) -> Result<Id, Reply> {
    match arg {
        b"-" => Ok(Id::ZERO),
        b"+" => Ok(Id::MAX),
        _ => parse(arg, sequence),
    }
}

/// The ids between two bounds. A `(` before an id excludes it.
pub(super) fn range(start: &[u8], end: &[u8]) -> Result<RangeInclusive<Id>, Reply> {
    let included = |arg: &[u8], sequence, inwards: fn(Id) -> Option<Id>, side| match arg {
        [b'(', id @ ..] => inwards(parse(id, sequence)?)
            .ok_or_else(|| Reply::error(format!("ERR invalid {side} ID for the interval"))),
        _ => bound(arg, sequence),
    };
    Ok(included(start, 0, Id::successor, "start")?
        ..=included(end, u64::MAX, Id::predecessor, "end")?)
}

/// The ids greater than `id`.
pub(in crate::command) fn after(id: Id) -> (Bound<Id>, Bound<Id>) {
    (Bound::Excluded(id), Bound::Unbounded)
}

/// The id argument of XADD.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NewId {
    /// `*`
    Automatic,
    /// `ms-*`
    InMillisecond(u64),
    Exact(Id),
}

impl NewId {
    pub(super) fn parse(arg: &[u8]) -> Result<NewId, Reply> {
        match arg {
            b"*" => Ok(NewId::Automatic),
            [ms @ .., b'-', b'*'] if arg.len() <= ID_BYTES_MAX => {
                part(ms).map(NewId::InMillisecond)
            }
            _ => exact(arg).map(NewId::Exact),
        }
    }

    /// The id of the entry that follows `last`.
    pub(super) fn resolve(self, last: Id, now_ms: u64) -> Result<Id, Reply> {
        let Some(least) = last.successor() else {
            return error(
                "ERR The stream has exhausted the last possible ID, unable to add more items",
            );
        };
        let first_from = |ms| least.max(Id { ms, sequence: 0 });
        match self {
            NewId::Automatic => Ok(first_from(now_ms)),
            NewId::InMillisecond(ms) if ms >= least.ms => Ok(first_from(ms)),
            NewId::Exact(id) if id >= least => Ok(id),
            _ => error(
                "ERR The ID specified in XADD is equal or smaller than the target stream top item",
            ),
        }
    }
}

fn parse(arg: &[u8], sequence: u64) -> Result<Id, Reply> {
    if arg.len() > ID_BYTES_MAX {
        return Err(invalid());
    }
    let (ms, sequence) = match memchr::memchr(b'-', arg) {
        Some(dash) => (part(&arg[..dash])?, part(&arg[dash + 1..])?),
        None => (part(arg)?, sequence),
    };
    Ok(Id { ms, sequence })
}

/// Unlike other integers, half of an id may start with spaces, a plus sign or zeros.
fn part(digits: &[u8]) -> Result<u64, Reply> {
    let text = str::from_utf8(digits.trim_ascii_start()).map_err(|_| invalid())?;
    text.parse().map_err(|_| invalid())
}

fn invalid() -> Reply {
    Reply::error("ERR Invalid stream ID specified as stream command argument")
}
