//! The values of engine keys: records and the keyspace's state.
//!
//! A record is `type u8 | flags u8 | modified index u64 | modified ordinal u32`, the fields of its
//! flags, then the payload. Numbers are little-endian. An unknown type or flag is an error.
//!
//! | flag | fields |
//! | --- | --- |
//! | 1 | expires at ms u64 |
//! | 2 | created index u64, created ordinal u32; never written |
//! | 4 | none: the payload is a collection rather than the bytes of a string or document |
//! | 8 | the id of its pages u64. Without flag 4 they hold the value, and `paged_value` has the payload |
//! | 16 | the first and the last deadline of a hash's fields, ms u64 each |
//! | 32 | the time of its row in the expiry index, if that is before the expiry, ms u64 |

use super::page_sizes::PageSizes;
use super::paged_value::{PagedPayload, PagedValue};
use super::{Failure, collection, corruption};
use crate::storage;

/// The type of a value, as TYPE reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// A byte string.
    String,
    /// A list.
    List,
    /// A set.
    Set,
    /// A sorted set.
    SortedSet,
    /// A hash.
    Hash,
    /// A stream.
    Stream,
    /// A JSON document.
    Json,
}

impl Kind {
    #[inline]
    pub(crate) fn from_code(code: u8) -> Option<Kind> {
        Some(match code {
            1 => Kind::String,
            2 => Kind::List,
            3 => Kind::Set,
            4 => Kind::SortedSet,
            5 => Kind::Hash,
            6 => Kind::Stream,
            7 => Kind::Json,
            _ => return None,
        })
    }

    pub(crate) fn code(self) -> u8 {
        match self {
            Kind::String => 1,
            Kind::List => 2,
            Kind::Set => 3,
            Kind::SortedSet => 4,
            Kind::Hash => 5,
            Kind::Stream => 6,
            Kind::Json => 7,
        }
    }

    /// The name in TYPE's reply.
    pub fn name(self) -> &'static str {
        match self {
            Kind::String => "string",
            Kind::List => "list",
            Kind::Set => "set",
            Kind::SortedSet => "zset",
            Kind::Hash => "hash",
            Kind::Stream => "stream",
            Kind::Json => "ReJSON-RL",
        }
    }

    /// Whether a record of this type may have a collection as its payload, or else plain bytes.
    #[inline]
    pub(super) fn allows_layout(self, structured: bool) -> bool {
        match self {
            Kind::String => true,
            Kind::Json => !structured,
            _ => structured,
        }
    }
}

/// Identifies one write within one log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Version {
    /// The log index of the entry.
    pub index: u64,
    /// The number of the write within the entry, from 1.
    pub ordinal: u32,
}

/// A record's metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordMeta {
    /// The type.
    pub kind: Kind,
    /// When the key expires, in milliseconds since the Unix epoch; `None` is never.
    pub expires_at_ms: Option<u64>,
    /// The log index of the entry that changed the key last; for OBJECT and WATCH.
    pub modified: u64,
    /// The ordinal of that write within the entry.
    pub ordinal: u32,
    /// The length of a string or document, or the size of a collection's payload, in bytes.
    pub payload_len: usize,
}

impl RecordMeta {
    /// The version of the last write. Equal versions of a key imply equal contents.
    pub fn version(&self) -> Version {
        Version {
            index: self.modified,
            ordinal: self.ordinal,
        }
    }

    /// Whether the key has expired at `time_ms`.
    pub(crate) fn due(&self, time_ms: u64) -> bool {
        self.expires_at_ms.is_some_and(|at| at <= time_ms)
    }
}

/// A record's fields other than its payload: the successor of [`RecordMeta`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) meta: RecordMeta,
    pub(super) layout: Layout,
    /// The total size of its pages.
    pub(super) page_bytes: u64,
    /// How a string or document is divided, if it has pages and is no collection.
    page_sizes: Option<PageSizes>,
    /// The time of its row in the expiry index, if the TTL has been extended since. See `lookahead`.
    pub(super) early_row_ms: Option<u64>,
}

/// What the expiry index holds for a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) at_ms: u64,
    /// Later than `at_ms` only for a hash that loses a field first.
    pub(super) gone_at_ms: u64,
}

impl Row {
    /// The row of a record with these [deadlines](Layout::deadlines).
    pub(super) fn of(deadlines: Option<(u64, u64)>, early_row_ms: Option<u64>) -> Option<Row> {
        let (at_ms, gone_at_ms) = early_row_ms.map(|at| (at, at)).or(deadlines)?;
        Some(Row { at_ms, gone_at_ms })
    }
}

pub(super) fn wrong_row() -> Failure {
    Failure::corrupt("the expiry index names a record that does not have this expiry")
}

/// How a value is stored. By default it is the record's payload.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Layout {
    /// The payload is a collection.
    pub(super) structured: bool,
    /// The collection id of its pages, if it has any.
    pub(super) pages: Option<u64>,
    pub(super) fields: Option<FieldDeadlines>,
}

/// When the fields of a hash expire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FieldDeadlines {
    pub(super) first_ms: u64,
    /// `u64::MAX` if a field has no deadline.
    pub(super) last_ms: u64,
}

impl Layout {
    /// Whether the payload is the bytes of a string or document.
    #[inline]
    pub(super) fn is_inline(&self) -> bool {
        !self.structured && self.pages.is_none()
    }

    /// The total size of the pages that `payload` declares; `None` if it is malformed.
    #[inline]
    pub(super) fn page_bytes(&self, payload: &[u8]) -> Option<u64> {
        if self.structured {
            collection::page_bytes(payload)
        } else if self.pages.is_some() {
            PagedPayload::decode(payload).map(PagedPayload::page_bytes)
        } else {
            Some(0)
        }
    }

    /// The record's first deadline, of the key or a field, and the time when all of it has expired.
    pub(super) fn deadlines(&self, expires_at_ms: Option<u64>) -> Option<(u64, u64)> {
        let Some(fields) = self.fields else {
            return expires_at_ms.map(|at| (at, at));
        };
        let at = expires_at_ms.unwrap_or(u64::MAX);
        Some((at.min(fields.first_ms), at.min(fields.last_ms)))
    }
}

impl Header {
    pub(super) fn paged_value(&self) -> Option<PagedValue> {
        Some(PagedValue {
            id: self.layout.pages?,
            sizes: self.page_sizes?,
            kind: self.meta.kind,
            len: self.meta.payload_len,
        })
    }

    /// See [`Layout::deadlines`].
    pub(super) fn deadlines(&self) -> Option<(u64, u64)> {
        self.layout.deadlines(self.meta.expires_at_ms)
    }

    pub(super) fn row(&self) -> Option<Row> {
        Row::of(self.deadlines(), self.early_row_ms)
    }

    /// Whether the key, or each of its fields, has expired at `time_ms`.
    pub(super) fn due(&self, time_ms: u64) -> bool {
        self.deadlines()
            .is_some_and(|(_, gone_at)| gone_at <= time_ms)
    }
}

const FLAG_EXPIRES: u8 = 1;
const FLAG_CREATED: u8 = 2;
const FLAG_STRUCTURED: u8 = 4;
const FLAG_PAGES: u8 = 8;
const FLAG_FIELDS: u8 = 16;
const FLAG_EARLY_ROW: u8 = 32;
const ALL_FLAGS: u8 = 63;

/// The most bytes of a flat string's record before its payload. The 12 bytes of flag 2 cover
/// the 8 of flag 32.
pub(crate) const HEADER_BYTES_MAX: u64 = 2 + 12 + 8 + 12;

/// Writes a record.
pub(super) fn encode(
    kind: Kind,
    version: Version,
    expires_at_ms: Option<u64>,
    early_row_ms: Option<u64>,
    layout: Layout,
    payload: &[u8],
) -> Vec<u8> {
    let optional = [
        (FLAG_EXPIRES, expires_at_ms),
        (FLAG_PAGES, layout.pages),
        (FLAG_FIELDS, layout.fields.map(|fields| fields.first_ms)),
        (FLAG_FIELDS, layout.fields.map(|fields| fields.last_ms)),
        (FLAG_EARLY_ROW, early_row_ms),
    ];
    let present = optional
        .iter()
        .filter_map(|(flag, word)| Some((flag, (*word)?)));
    // Exact, so that the vector becomes shared bytes without another allocation.
    let mut record = Vec::with_capacity(2 + 12 + 8 * present.clone().count() + payload.len());
    record.push(kind.code());
    record.push(if layout.structured {
        FLAG_STRUCTURED
    } else {
        0
    });
    record.extend_from_slice(&version.index.to_le_bytes());
    record.extend_from_slice(&version.ordinal.to_le_bytes());
    for (flag, word) in present {
        record[1] |= flag;
        record.extend_from_slice(&word.to_le_bytes());
    }
    record.extend_from_slice(payload);
    record
}

/// Decodes a record into header and payload.
#[inline]
pub(super) fn decode(record: &[u8]) -> storage::Result<(Header, &[u8])> {
    decode_known(record).ok_or_else(|| corruption("a record has an unknown type, flag or length"))
}

/// A record's metadata, and the total size of its pages.
#[inline]
pub(crate) fn describe_record(record: &[u8]) -> storage::Result<(RecordMeta, u64)> {
    decode(record).map(|(header, _)| (header.meta, header.page_bytes))
}

/// The key of the first page, if the record is that of a string or document with pages.
pub(super) fn first_page_key(record: &[u8]) -> Option<storage::ShortKey> {
    let (header, _) = decode_known(record)?;
    Some(header.paged_value()?.page_key(0)[..].into())
}

#[inline]
fn decode_known(record: &[u8]) -> Option<(Header, &[u8])> {
    let (&[kind, flags], rest) = record.split_first_chunk()?;
    let kind = Kind::from_code(kind)?;
    let structured = flags & FLAG_STRUCTURED != 0;
    let needs_structure = flags & FLAG_FIELDS != 0;
    if flags & !ALL_FLAGS != 0 || needs_structure && !structured || !kind.allows_layout(structured)
    {
        return None;
    }
    let (modified, rest) = rest.split_first_chunk()?;
    let (ordinal, mut rest) = rest.split_first_chunk()?;
    let mut header = Header {
        meta: RecordMeta {
            kind,
            expires_at_ms: None,
            modified: u64::from_le_bytes(*modified),
            ordinal: u32::from_le_bytes(*ordinal),
            payload_len: 0,
        },
        layout: Layout {
            structured,
            ..Layout::default()
        },
        page_bytes: 0,
        page_sizes: None,
        early_row_ms: None,
    };
    if flags & FLAG_EXPIRES != 0 {
        header.meta.expires_at_ms = Some(word(&mut rest)?);
    }
    if flags & FLAG_CREATED != 0 {
        rest = rest.get(12..)?;
    }
    if flags & FLAG_PAGES != 0 {
        header.layout.pages = Some(word(&mut rest)?);
    }
    if flags & FLAG_FIELDS != 0 {
        header.layout.fields = Some(FieldDeadlines {
            first_ms: word(&mut rest)?,
            last_ms: word(&mut rest)?,
        });
    }
    if flags & FLAG_EARLY_ROW != 0 {
        let at_ms = word(&mut rest)?;
        if at_ms >= header.meta.expires_at_ms? || header.layout.fields.is_some() {
            return None;
        }
        header.early_row_ms = Some(at_ms);
    }
    header.meta.payload_len = rest.len();
    if !header.layout.is_inline() {
        header.page_bytes = header.layout.page_bytes(rest)?;
        if !structured {
            let paged = PagedPayload::decode(rest)?;
            header.meta.payload_len = paged.len as usize;
            header.page_sizes = Some(paged.sizes);
        } else if kind == Kind::String {
            header.meta.payload_len = word(&mut collection::sized(rest, &mut 0)?)? as usize;
        }
    }
    Some((header, rest))
}

fn word(bytes: &mut &[u8]) -> Option<u64> {
    bytes
        .split_off(..8)?
        .try_into()
        .ok()
        .map(u64::from_le_bytes)
}

/// One database's epoch and counters.
///
/// Stored as `format u8 = 1 | flags u8 | epoch u32 | keys u64 | expiring u64`, little-endian; flag
/// 1 is `used`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct State {
    /// The current epoch. Records of flushed ones are invisible and deleted in small steps.
    pub epoch: u32,
    /// The key count that earlier versions kept here. The total is this plus the count in
    /// [`encoding::tally`](super::encoding::tally).
    pub keys: u64,
    /// The records of the epoch that have an expiry, including expired ones still stored.
    pub expiring: u64,
    /// Whether a client's entry was ever applied. Until then the node is blank.
    pub used: bool,
}

const STATE_FORMAT: u8 = 1;
const STATE_BYTES: usize = 1 + 1 + 4 + 8 + 8;

impl State {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(STATE_BYTES);
        bytes.push(STATE_FORMAT);
        bytes.push(u8::from(self.used));
        bytes.extend_from_slice(&self.epoch.to_le_bytes());
        bytes.extend_from_slice(&self.keys.to_le_bytes());
        bytes.extend_from_slice(&self.expiring.to_le_bytes());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (&[format, used], rest) = bytes.split_first_chunk()?;
        let (epoch, rest) = rest.split_first_chunk()?;
        let (keys, rest) = rest.split_first_chunk()?;
        let expiring = rest.try_into().ok()?;
        (format == STATE_FORMAT && used <= 1).then_some(State {
            epoch: u32::from_le_bytes(*epoch),
            keys: u64::from_le_bytes(*keys),
            expiring: u64::from_le_bytes(expiring),
            used: used == 1,
        })
    }

    /// Reads the state of database 0; the default for an empty engine.
    ///
    /// # Errors
    ///
    /// The engine's own failure, or a state of an unknown format.
    pub fn read(read: &dyn storage::Read) -> Result<Self, Failure> {
        let mut state = Some(State::default());
        read.get(super::encoding::STATE_KEY, &mut |bytes| {
            state = State::decode(bytes);
        })?;
        state.ok_or_else(|| Failure::corrupt("the keyspace's state has an unknown format"))
    }
}
