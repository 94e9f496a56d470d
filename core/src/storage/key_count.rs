//! The key count: an ordinary entry that the store updates at apply.
//!
//! That makes DBSIZE one lookup. The price is an engine lookup for a write to an existing key that is
//! not in the table.

use bytes::Bytes;

/// A counted key range and the key that stores its count.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyCount {
    /// The prefix of the counted keys.
    pub prefix: Bytes,
    /// The key that stores the count as a little-endian `i64`; absent means 0.
    pub number: Bytes,
}
