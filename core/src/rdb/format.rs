//! Type numbers, versions, and the footer of a DUMP payload.
//!
//! ```text
//! type u8 | value | version u16 | CRC-64 of all before
//! ```

use crc::{CRC_64_REDIS, Crc, Table};

use super::Error;
use crate::keyspace::Kind;
use crate::resp::Reply;

// The types that kvd writes.
pub(crate) const STRING: u8 = 0;
pub(super) const LIST: u8 = 1;
pub(super) const SET: u8 = 2;
pub(super) const HASH: u8 = 4;
pub(super) const SORTED_SET: u8 = 5;
pub(super) const STREAM: u8 = 19;
pub(super) const VALKEY_EXPIRING_HASH: u8 = 22;
pub(super) const EXPIRING_HASH: u8 = 24;

/// The version of Redis 7.0.
pub(super) const VERSION: u16 = 10;

/// The version of Redis 7.4.
pub(super) const FIELD_EXPIRY_VERSION: u16 = 12;

/// Valkey's own versions start here. From 22 on, their type numbers differ from Redis's.
pub(super) const VALKEY_VERSION: u16 = 80;

/// How a collection is serialized.
#[derive(Clone, Copy)]
pub(crate) struct Encoding {
    pub(super) kind: Kind,
    pub(super) layout: Layout,
}

#[derive(Clone, Copy)]
pub(super) enum Layout {
    /// A count, then the items.
    Plain,
    Intset,
    Ziplist,
    Listpack,
    /// A count, then ziplists.
    ZiplistNodes,
    /// A count, then listpacks and single elements, each after a tag.
    ListpackNodes,
    /// The earliest deadline and a count, then each field after its relative deadline.
    RelativeDeadlines,
    /// A count, then each field before its deadline.
    AbsoluteDeadlines,
    /// The earliest deadline, then a listpack of fields, values and deadlines.
    ListpackDeadlines,
    Stream(Revision),
}

/// The revisions of the stream format, named for what each added.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Revision {
    Original,
    Counters,
    ActiveTimes,
    Producers,
    ReleasedEntries,
}

impl Encoding {
    /// The meaning of a type number other than [`STRING`] in an RDB version.
    pub(crate) fn of(number: u8, version: u16) -> Result<Self, Error> {
        let is_valkey = version >= VALKEY_VERSION;
        let stream = |revision| (Kind::Stream, Layout::Stream(revision));
        let (kind, layout) = match (number, is_valkey) {
            (LIST, _) => (Kind::List, Layout::Plain),
            (10, _) => (Kind::List, Layout::Ziplist),
            (14, _) => (Kind::List, Layout::ZiplistNodes),
            (18, _) => (Kind::List, Layout::ListpackNodes),
            (SET, _) => (Kind::Set, Layout::Plain),
            (11, _) => (Kind::Set, Layout::Intset),
            (20, _) => (Kind::Set, Layout::Listpack),
            (SORTED_SET, _) => (Kind::SortedSet, Layout::Plain),
            (12, _) => (Kind::SortedSet, Layout::Ziplist),
            (17, _) => (Kind::SortedSet, Layout::Listpack),
            (HASH, _) => (Kind::Hash, Layout::Plain),
            (13, _) => (Kind::Hash, Layout::Ziplist),
            (16, _) => (Kind::Hash, Layout::Listpack),
            (VALKEY_EXPIRING_HASH, true) => (Kind::Hash, Layout::AbsoluteDeadlines),
            (EXPIRING_HASH, false) => (Kind::Hash, Layout::RelativeDeadlines),
            (25, false) => (Kind::Hash, Layout::ListpackDeadlines),
            (15, _) => stream(Revision::Original),
            (STREAM, _) => stream(Revision::Counters),
            (21, _) => stream(Revision::ActiveTimes),
            (26, false) => stream(Revision::Producers),
            (27, false) => stream(Revision::ReleasedEntries),
            (6 | 7, _) => return Err(Error::Unsupported("module values are not supported".into())),
            _ => {
                let reason = format!("type {number} of RDB version {version} is not supported");
                return Err(Error::Unsupported(reason));
            }
        };
        Ok(Encoding { kind, layout })
    }
}

/// Appends the footer to a type and value.
pub(crate) fn seal(mut body: Vec<u8>, version: u16) -> Vec<u8> {
    body.reserve_exact(size_of::<u16>() + size_of::<u64>());
    body.extend(version.to_le_bytes());
    body.extend(CRC.checksum(&body).to_le_bytes());
    body
}

/// The payload without its footer, and its version, if the checksum matches.
pub fn unseal(payload: &[u8]) -> Result<(&[u8], u16), Reply> {
    if let Some((rest, crc)) = payload.split_last_chunk()
        && let Some((body, version)) = rest.split_last_chunk()
        && CRC.checksum(rest) == u64::from_le_bytes(*crc)
    {
        return Ok((body, u16::from_le_bytes(*version)));
    }
    Err(Reply::error(
        "ERR DUMP payload version or checksum are wrong",
    ))
}

pub(super) static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);
