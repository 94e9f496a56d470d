//! A checksum over all entries and the mark, stored with every batch. It detects entries that sled
//! silently drops when it recovers from a power loss.

use kvd_plugin_api::Mark;

/// 64-bit FNV-1a (<http://www.isthe.com/chongo/tech/comp/fnv/>), with a final mix so that sums of
/// hashes do not cancel out. It is not cryptographic.
const BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const PRIME: u64 = 0x0100_0000_01b3;

/// An order-independent sum of the entries' hashes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Digest(u64);

impl Digest {
    /// Adds an entry, by its stored key.
    pub(crate) fn add(&mut self, key: &[u8], value: &[u8]) {
        self.0 = self.0.wrapping_add(hash(key, value));
    }

    /// Removes an entry.
    pub(crate) fn remove(&mut self, key: &[u8], value: &[u8]) {
        self.0 = self.0.wrapping_sub(hash(key, value));
    }

    /// The stored form, which also covers the mark.
    pub(crate) fn with(self, mark: &Mark) -> [u8; 8] {
        self.0
            .wrapping_add(hash(b"", &mark.to_bytes()))
            .to_le_bytes()
    }
}

fn hash(key: &[u8], value: &[u8]) -> u64 {
    let length = (key.len() as u64).to_le_bytes();
    let bytes = length.iter().chain(key).chain(value);
    let mut hash = bytes.fold(BASIS, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(PRIME)
    });
    hash ^= hash >> 32;
    hash = hash.wrapping_mul(0xd6e8_feb8_6659_fd93);
    hash ^ (hash >> 32)
}
