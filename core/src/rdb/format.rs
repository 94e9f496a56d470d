//! Type numbers, versions, and the footer of a DUMP payload.
//!
//! ```text
//! type u8 | value | version u16 | CRC-64 of all before
//! ```

use crc::{CRC_64_REDIS, Crc, Table};

use super::Error;
use crate::keyspace::Kind;
use crate::level::{FIRST_LEVEL, REDIS_8_LEVEL};
use crate::resp::{Reply, refusal};

// The types that kvd writes.
pub(crate) const STRING: u8 = 0;
pub(super) const LIST: u8 = 1;
pub(super) const SET: u8 = 2;
pub(super) const HASH: u8 = 4;
pub(super) const SORTED_SET: u8 = 5;
/// Only for documents.
pub(crate) const MODULE: u8 = 7;
pub(super) const ORIGINAL_STREAM: u8 = 15;
pub(super) const STREAM: u8 = 19;
pub(super) const STREAM_WITH_PRODUCERS: u8 = 26;
pub(super) const VALKEY_EXPIRING_HASH: u8 = 22;
pub(super) const EXPIRING_HASH: u8 = 24;

// Types that kvd can only skip or name.
pub(super) const OPAQUE_MODULE: u8 = 6;
pub(super) const ARRAY: u8 = 28;
const RATE_LIMITER: u8 = 33;

/// The version of Redis 5 and 6.
pub(super) const OLDEST_VERSION: u16 = 9;

/// The version of Redis 7.0.
pub(super) const VERSION: u16 = 10;

/// The version of Redis 7.4.
pub(super) const FIELD_EXPIRY_VERSION: u16 = 12;

/// The version of Redis 8.10.
pub(super) const NEWEST_VERSION: u16 = 15;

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
    /// A count, then each member before its score as text.
    TextScores,
    Zipmap,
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
    /// The last two without the earliest deadline, as the release candidates of Redis 7.4 wrote them.
    DraftDeadlines,
    DraftListpackDeadlines,
    /// The values of a hash apart from its field names. See `template`.
    Template {
        /// The names are in an earlier record of the file.
        is_shared: bool,
        is_packed: bool,
    },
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
    /// The meaning of a type number other than [`STRING`] in an RDB version, at a feature level.
    pub(crate) fn of(number: u8, version: u16, level: u16) -> Result<Self, Error> {
        let is_valkey = version >= VALKEY_VERSION;
        let stream = |revision| (Kind::Stream, Layout::Stream(revision));
        let template = |is_shared, is_packed| {
            (
                Kind::Hash,
                Layout::Template {
                    is_shared,
                    is_packed,
                },
            )
        };
        let refuse = |what: &str| Err(Error::Unsupported(format!("{what} not supported")));
        let unknown = || refuse(&format!("type {number} of RDB version {version} is"));
        let (kind, layout) = match (number, is_valkey) {
            (3 | 9 | 23 | ARRAY.., _) | (22, false) if level < REDIS_8_LEVEL => return unknown(),
            (LIST, _) => (Kind::List, Layout::Plain),
            (10, _) => (Kind::List, Layout::Ziplist),
            (14, _) => (Kind::List, Layout::ZiplistNodes),
            (18, _) => (Kind::List, Layout::ListpackNodes),
            (SET, _) => (Kind::Set, Layout::Plain),
            (11, _) => (Kind::Set, Layout::Intset),
            (20, _) => (Kind::Set, Layout::Listpack),
            (SORTED_SET, _) => (Kind::SortedSet, Layout::Plain),
            (3, _) => (Kind::SortedSet, Layout::TextScores),
            (12, _) => (Kind::SortedSet, Layout::Ziplist),
            (17, _) => (Kind::SortedSet, Layout::Listpack),
            (HASH, _) => (Kind::Hash, Layout::Plain),
            (9, _) => (Kind::Hash, Layout::Zipmap),
            (13, _) => (Kind::Hash, Layout::Ziplist),
            (16, _) => (Kind::Hash, Layout::Listpack),
            (VALKEY_EXPIRING_HASH, true) => (Kind::Hash, Layout::AbsoluteDeadlines),
            (EXPIRING_HASH, false) => (Kind::Hash, Layout::RelativeDeadlines),
            (25, false) => (Kind::Hash, Layout::ListpackDeadlines),
            (22, false) => (Kind::Hash, Layout::DraftDeadlines),
            (23, false) => (Kind::Hash, Layout::DraftListpackDeadlines),
            (29, false) => template(false, true),
            (30, false) => template(true, true),
            (31, false) => template(false, false),
            (32, false) => template(true, false),
            (ORIGINAL_STREAM, _) => stream(Revision::Original),
            (STREAM, _) => stream(Revision::Counters),
            (21, _) => stream(Revision::ActiveTimes),
            (STREAM_WITH_PRODUCERS, false) => stream(Revision::Producers),
            (27, false) => stream(Revision::ReleasedEntries),
            (OPAQUE_MODULE | MODULE, _) => return refuse("module values are"),
            (ARRAY, false) => return refuse("the array type is"),
            (RATE_LIMITER, false) if version <= NEWEST_VERSION => {
                return refuse("the GCRA type is");
            }
            _ => return unknown(),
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
    unseal_at(payload, FIRST_LEVEL)
}

/// As [`unseal`]. From [`REDIS_8_LEVEL`] on the checksum may be zero, as in the RESTORE commands that
/// Redis 8.10 replicates.
pub(crate) fn unseal_at(payload: &[u8], level: u16) -> Result<(&[u8], u16), Reply> {
    if let Some((rest, crc)) = payload.split_last_chunk()
        && let Some((body, version)) = rest.split_last_chunk()
        && (level >= REDIS_8_LEVEL && *crc == [0; 8]
            || CRC.checksum(rest) == u64::from_le_bytes(*crc))
    {
        return Ok((body, u16::from_le_bytes(*version)));
    }
    refusal("ERR DUMP payload version or checksum are wrong")
}

pub(super) static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);
