//! The id of a stream entry.

use std::fmt;

use crate::keyspace::Failure;
use crate::keyspace::collection::damaged;

/// Two numbers of 20 digits and a dash.
const TEXT_BYTES_MAX: usize = 41;

/// A time in milliseconds, and a sequence number within it.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Id {
    pub(crate) ms: u64,
    pub(crate) sequence: u64,
}

impl Id {
    /// No entry has this id.
    pub(crate) const ZERO: Id = Id::from_number(0);
    pub(crate) const MAX: Id = Id::from_number(u128::MAX);

    pub(crate) fn successor(self) -> Option<Id> {
        self.number().checked_add(1).map(Id::from_number)
    }

    pub(crate) fn predecessor(self) -> Option<Id> {
        self.number().checked_sub(1).map(Id::from_number)
    }

    /// The same text as `to_string`, several times faster.
    pub(crate) fn format(self, text: &mut [u8; TEXT_BYTES_MAX]) -> &[u8] {
        let mut digits = itoa::Buffer::new();
        let ms = digits.format(self.ms).as_bytes();
        let dash = ms.len();
        text[..dash].copy_from_slice(ms);
        text[dash] = b'-';
        let sequence = digits.format(self.sequence).as_bytes();
        let end = dash + 1 + sequence.len();
        text[dash + 1..end].copy_from_slice(sequence);
        &text[..end]
    }

    /// Bytes that sort as ids do.
    pub(crate) fn encode(self) -> [u8; 16] {
        self.number().to_be_bytes()
    }

    pub(crate) fn decode(bytes: [u8; 16]) -> Id {
        Id::from_number(u128::from_be_bytes(bytes))
    }

    /// Decodes the id at the end of `bytes`, and returns it after the bytes before it.
    pub(super) fn split_last(bytes: &[u8]) -> Result<(&[u8], Id), Failure> {
        let (rest, id) = bytes.split_last_chunk().ok_or_else(damaged)?;
        Ok((rest, Id::decode(*id)))
    }

    fn number(self) -> u128 {
        (u128::from(self.ms) << 64) | u128::from(self.sequence)
    }

    const fn from_number(number: u128) -> Id {
        Id {
            ms: (number >> 64) as u64,
            sequence: number as u64,
        }
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.sequence)
    }
}
