//! The key count: an ordinary entry that the store updates with each batch.

use bytes::Bytes;

/// A counted key range and the key that stores its count.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyCount {
    /// The prefix of the counted keys.
    pub prefix: Bytes,
    /// The key of their number, an `i64`, little-endian; none is 0.
    pub number: Bytes,
}
