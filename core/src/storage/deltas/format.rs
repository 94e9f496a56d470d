//! The engine keys and values of deltas.
//!
//! ```text
//! key    = 0xff "delta" | kind | delta u64 | number u32         big-endian
//! chunk  = change...                                            kind 'c', ascending keys
//! change = key length u16 | value length u16 | key | value      0xffff: a deletion
//! filter = u64...                                               kind 'f', in numbered pieces
//! index  = changes u32 | deletions u32 | bytes u32              kind 'i', one for each chunk
//!        | length of the first key u16 | first key | last key
//! ```

use crate::storage::{Error, ErrorKind, Op, Result};

/// Sorts after every key of the keyspace.
pub(super) const PREFIX: &[u8] = b"\xffdelta";
pub(super) const END: &[u8] = b"\xffdeltb";

/// The sizes of a chunk, which fill two, four and eight pages of a B-tree. A chunk grows to the next
/// one until it holds [`CHUNK_CHANGES`]. Only a single change makes a larger one.
///
/// A cloud volume charges one operation for any of them, but a lookup copies the whole chunk.
pub(super) const CHUNK_SIZES: [usize; 3] = [8000, (16 << 10) - 128, (32 << 10) - 128];
pub(super) const CHUNK_CHANGES: usize = 32;

/// The size of a stored filter's pieces. It is part of the format.
pub(super) const FILTER_PIECE_BYTES: usize = 8000;

/// The longest key in a delta, since the index holds two for each chunk.
const KEY_BYTES_MAX: usize = 1 << 10;
const VALUE_BYTES_MAX: usize = 60 << 10;

/// The engine must take values of this size.
pub(super) const ENGINE_VALUE_BYTES: u64 = 64 << 10;

const HEADER_BYTES: usize = 4;
const DELETION: u16 = u16::MAX;
const KEY_BYTES: usize = PREFIX.len() + 1 + 8 + 4;

pub(super) type EngineKey = [u8; KEY_BYTES];

#[derive(Clone, Copy)]
pub(super) enum Kind {
    Chunk = b'c' as isize,
    Filter = b'f' as isize,
    Index = b'i' as isize,
}

impl Kind {
    pub(super) fn key(self, delta: u64, number: u32) -> EngineKey {
        let mut key = [0; KEY_BYTES];
        let (prefix, rest) = key.split_at_mut(PREFIX.len());
        prefix.copy_from_slice(PREFIX);
        rest[0] = self as u8;
        rest[1..9].copy_from_slice(&delta.to_be_bytes());
        rest[9..].copy_from_slice(&number.to_be_bytes());
        key
    }

    /// Sorts after every key of this kind.
    pub(super) fn end(self) -> EngineKey {
        self.key(u64::MAX, u32::MAX)
    }
}

/// The delta and the number that an engine key names.
pub(super) fn split_key(key: &[u8]) -> Result<(u64, u32)> {
    let rest = key.get(PREFIX.len() + 1..).ok_or_else(damaged)?;
    let (delta, number) = rest.split_first_chunk().ok_or_else(damaged)?;
    let number = number.try_into().map_err(|_| damaged())?;
    Ok((u64::from_be_bytes(*delta), u32::from_be_bytes(number)))
}

pub(super) fn damaged() -> Error {
    Error::new(ErrorKind::Corruption, "a delta is damaged")
}

/// A key with its new value; `None` is a deletion.
#[derive(Clone, Copy)]
pub(super) struct KeyChange<'a> {
    pub(super) key: &'a [u8],
    pub(super) value: Option<&'a [u8]>,
}

impl<'a> KeyChange<'a> {
    /// `None` for an operation that no chunk can hold.
    pub(super) fn of(op: &Op<'a>) -> Option<Self> {
        let (key, value) = match *op {
            Op::Put(key, value) => (key, Some(value)),
            Op::Delete(key) => (key, None),
            Op::DeleteRange(..) => return None,
        };
        let fits = key.len() <= KEY_BYTES_MAX && value.map_or(0, <[u8]>::len) <= VALUE_BYTES_MAX;
        fits.then_some(KeyChange { key, value })
    }

    pub(super) fn op(self) -> Op<'a> {
        match self.value {
            Some(value) => Op::Put(self.key, value),
            None => Op::Delete(self.key),
        }
    }

    /// Its size in a chunk.
    pub(super) fn bytes(self) -> usize {
        HEADER_BYTES + self.key.len() + self.value.map_or(0, <[u8]>::len)
    }

    pub(super) fn append_to(self, chunk: &mut Vec<u8>) {
        let value_bytes = self.value.map_or(DELETION, |value| value.len() as u16);
        chunk.extend_from_slice(&(self.key.len() as u16).to_le_bytes());
        chunk.extend_from_slice(&value_bytes.to_le_bytes());
        chunk.extend_from_slice(self.key);
        chunk.extend_from_slice(self.value.unwrap_or_default());
    }

    /// The change at the start of `bytes`.
    pub(super) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (&[k0, k1, v0, v1], rest) = bytes.split_first_chunk()?;
        let (key, rest) = rest.split_at_checked(u16::from_le_bytes([k0, k1]).into())?;
        let value = match u16::from_le_bytes([v0, v1]) {
            DELETION => None,
            length => Some(rest.get(..length.into())?),
        };
        Some(KeyChange { key, value })
    }
}

/// The changes of a chunk. Nothing follows an error.
pub(super) fn changes(mut chunk: &[u8]) -> impl Iterator<Item = Result<KeyChange<'_>>> {
    std::iter::from_fn(move || {
        if chunk.is_empty() {
            return None;
        }
        let change = KeyChange::decode(chunk);
        chunk = &chunk[change.map_or(chunk.len(), KeyChange::bytes)..];
        Some(change.ok_or_else(damaged))
    })
}

/// What the index says about one chunk, which is never empty.
pub(super) struct ChunkInfo {
    pub(super) number: u32,
    pub(super) changes: u32,
    pub(super) deletions: u32,
    pub(super) bytes: u32,
    first_bytes: u16,
    /// The first key, then the last.
    bounds: Box<[u8]>,
}

impl ChunkInfo {
    pub(super) fn of(number: u32, chunk: &[u8]) -> Result<Self> {
        let first = KeyChange::decode(chunk).ok_or_else(damaged)?.key;
        let (mut last, mut count, mut deletions) = (first, 0, 0);
        for change in changes(chunk) {
            let change = change?;
            last = change.key;
            count += 1;
            deletions += u32::from(change.value.is_none());
        }
        Ok(ChunkInfo {
            number,
            changes: count,
            deletions,
            bytes: chunk.len() as u32,
            first_bytes: first.len() as u16,
            bounds: [first, last].concat().into(),
        })
    }

    pub(super) fn first(&self) -> &[u8] {
        &self.bounds[..self.first_bytes.into()]
    }

    pub(super) fn last(&self) -> &[u8] {
        &self.bounds[self.first_bytes.into()..]
    }

    /// Includes the `Arc` that holds it, and the pointer to that.
    pub(super) fn memory(&self) -> usize {
        size_of::<Self>() + 4 * size_of::<usize>() + self.bounds.len().next_multiple_of(16)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let numbers = [self.changes, self.deletions, self.bytes].map(u32::to_le_bytes);
        let first_bytes = self.first_bytes.to_le_bytes();
        [numbers.as_flattened(), &first_bytes, &self.bounds].concat()
    }

    pub(super) fn decode(number: u32, row: &[u8]) -> Option<Self> {
        let (changes, row) = row.split_first_chunk()?;
        let (deletions, row) = row.split_first_chunk()?;
        let (bytes, row) = row.split_first_chunk()?;
        let (first_bytes, bounds) = row.split_first_chunk()?;
        let first_bytes = u16::from_le_bytes(*first_bytes);
        (usize::from(first_bytes) <= bounds.len()).then(|| ChunkInfo {
            number,
            changes: u32::from_le_bytes(*changes),
            deletions: u32::from_le_bytes(*deletions),
            bytes: u32::from_le_bytes(*bytes),
            first_bytes,
            bounds: bounds.into(),
        })
    }
}
