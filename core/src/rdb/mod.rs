//! Values in Redis's RDB serialization format.
//!
//! Both directions stream. `decode` reads from an [`Input`] and hands each [`Item`] to a visitor,
//! such as the one in `load`, which builds a collection. `encode` writes a stored value to
//! an [`Output`]. Memory grows with the bytes that are present, never with a declared length.
//!
//! RESTORE decodes when its entry is applied, so accepting or refusing more needs a feature level.

mod decode;
pub(crate) mod document;
mod encode;
pub mod export;
pub mod file;
mod format;
mod input;
pub mod libraries;
mod listpack;
mod load;
mod lzf;
mod output;
pub mod server;
mod stream;
mod summary;
mod template;
#[cfg(test)]
mod tests;
mod value;
mod ziplist;
mod zipmap;

use std::borrow::Cow;
use std::io::{self, Write};

pub(crate) use self::encode::encode;
pub use self::format::unseal;
pub(crate) use self::format::{Encoding, MODULE, STRING, seal, unseal_at};
pub(crate) use self::input::{Bounds, Input, non_negative};
pub(crate) use self::load::{Builder, load, stored_bytes};
pub(crate) use self::output::Output;
pub use self::value::{ITEM_ROOM_BYTES, Value};
use crate::keyspace;
use crate::keyspace::types::stream::{Consumer, Deduplication, Group, History, Id, Pending, Token};
use crate::level::{FIRST_LEVEL, REDIS_8_LEVEL};
use crate::resp::number;

/// The payload of DUMP, if the key exists. It fails above `bytes_max`.
pub fn dump(view: &keyspace::View<'_>, key: &[u8], bytes_max: usize) -> Result<Option<Vec<u8>>> {
    let mut payload = Vec::new();
    Ok(dump_to(view, key, bytes_max, &mut payload)?.then_some(payload))
}

/// As [`dump`], into `writer`. Returns whether the key exists.
pub(crate) fn dump_to(
    view: &keyspace::View<'_>,
    key: &[u8],
    bytes_max: usize,
    writer: &mut dyn io::Write,
) -> Result<bool> {
    let mut sealing = export::ChecksumWriter::new(writer);
    let Some(version) = encode(view, key, &mut Output::new(&mut sealing, bytes_max))? else {
        return Ok(false);
    };
    sealing.write_all(&version.to_le_bytes())?;
    sealing.write_all(&sealing.checksum())?;
    Ok(true)
}

/// XNACK of Redis 8.8 leaves pending entries without an owner. In items and in older formats they
/// belong to this consumer, under the empty name, and were delivered at time 0. Below
/// [`REDIS_8_LEVEL`] they are also stored that way.
pub(crate) const RELEASED: Consumer = Consumer {
    seen_ms: 0,
    active_ms: None,
};

/// Why a value was not read or written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the value is malformed")]
    Malformed,
    #[error("{0}")]
    Unsupported(String),
    #[error("the value has too many elements or bytes")]
    TooLarge,
    #[error("the output has no room for the value")]
    NoRoom,
    #[error(transparent)]
    Keyspace(#[from] keyspace::Failure),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Error {
    /// The size limit of a key or value that was exceeded, in bytes.
    pub(crate) fn exceeded_limit(&self) -> Option<u64> {
        match self {
            Error::Keyspace(keyspace::Failure::TooLarge { limit, .. }) => Some(*limit),
            _ => None,
        }
    }
}

pub type Result<T> = std::result::Result<T, Error>;

/// A part of a collection. Decoding checks each alone; the visitor checks that they fit together.
pub enum Item<'a> {
    /// Of a list or a set.
    Element(&'a [u8]),
    /// The score is not NaN.
    Scored(&'a [u8], f64),
    /// A hash field, its value and its deadline in milliseconds since the Unix epoch.
    Field(&'a [u8], &'a [u8], Option<u64>),
    /// A stream entry with at least one name and value.
    Entry(Id, &'a [&'a [u8]]),
    /// Follows the entries and precedes the groups.
    History(History),
    Group {
        name: &'a [u8],
        group: Group,
        /// False before Redis 7.0, which did not store [`Group::entries_read`].
        has_counter: bool,
    },
    Consumer {
        group: &'a [u8],
        name: &'a [u8],
        consumer: Consumer,
    },
    /// Follows its consumer.
    Pending { group: &'a [u8], pending: Pending },
    /// Of an idempotent producer, with the id of its entry.
    Token(Token<'a>, Id),
    /// Follows the tokens.
    Deduplication(Deduplication),
}

impl Item<'_> {
    /// The feature level from which a cluster can store it.
    pub fn level(&self) -> u16 {
        match self {
            Item::Token(..) | Item::Deduplication(_) => REDIS_8_LEVEL,
            _ => FIRST_LEVEL,
        }
    }
}

pub(crate) type Visitor<'v> = dyn FnMut(Item<'_>) -> Result<()> + 'v;

/// An element of a ziplist or listpack.
#[derive(Clone, Copy)]
enum Packed<'a> {
    Integer(i64),
    String(&'a [u8]),
}

impl<'a> Packed<'a> {
    fn bytes(self) -> Cow<'a, [u8]> {
        match self {
            Packed::Integer(value) => number::format_int(value).into_bytes().into(),
            Packed::String(bytes) => bytes.into(),
        }
    }

    fn integer(self) -> Result<i64> {
        match self {
            Packed::Integer(value) => Ok(value),
            Packed::String(bytes) => number::parse_int(bytes).ok_or(Error::Malformed),
        }
    }
}

/// A cursor in a ziplist or listpack.
trait Elements<'a> {
    /// The next element; `None` at the end.
    fn advance(&mut self) -> Result<Option<Packed<'a>>>;

    fn required(&mut self) -> Result<Packed<'a>> {
        self.advance()?.ok_or(Error::Malformed)
    }
}

pub(crate) fn ensure(is_valid: bool) -> Result<()> {
    if is_valid {
        Ok(())
    } else {
        Err(Error::Malformed)
    }
}

/// Quotes foreign bytes for a message.
pub fn quoted(bytes: &[u8]) -> String {
    const SHOWN_BYTES_MAX: usize = 100;
    let (shown, rest) = bytes.split_at(bytes.len().min(SHOWN_BYTES_MAX));
    format!(
        "\"{}\"{}",
        shown.escape_ascii(),
        if rest.is_empty() { "" } else { "..." }
    )
}
