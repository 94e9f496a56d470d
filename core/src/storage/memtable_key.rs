//! Memtable keys with an inline prefix, which decides most comparisons without a pointer chase.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::ops::Deref;
use std::sync::Arc;

/// The first 16 bytes of a key, as integers that sort like the bytes. The keyspace's keys nearly
/// always differ within them.
pub(super) type Head = [u64; 2];

fn head_of(key: &[u8]) -> Head {
    let mut head = [0; 16];
    let known = key.len().min(head.len());
    head[..known].copy_from_slice(&key[..known]);
    let number = u128::from_be_bytes(head);
    [(number >> 64) as u64, number as u64]
}

/// A key in bytewise order. Its bytes are reference-counted, because the undo log holds them too.
#[derive(Debug, Clone)]
pub(crate) struct MemtableKey {
    head: Head,
    bytes: Arc<[u8]>,
}

impl From<&[u8]> for MemtableKey {
    fn from(bytes: &[u8]) -> Self {
        MemtableKey {
            head: head_of(bytes),
            bytes: bytes.into(),
        }
    }
}

impl MemtableKey {
    /// Compares it with a search key.
    pub(super) fn cmp_to(&self, sought: &SearchKey<'_>) -> Ordering {
        compare(self.parts(), sought.parts())
    }
}

impl Deref for MemtableKey {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A borrowed [`MemtableKey`], for lookups without a copy.
pub(super) struct SearchKey<'a> {
    head: Head,
    bytes: &'a [u8],
}

impl<'a> SearchKey<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        SearchKey {
            head: head_of(bytes),
            bytes,
        }
    }

    pub(super) fn bytes(&self) -> &'a [u8] {
        self.bytes
    }
}

impl<'a> From<&'a MemtableKey> for SearchKey<'a> {
    fn from(key: &'a MemtableKey) -> Self {
        SearchKey {
            head: key.head,
            bytes: key,
        }
    }
}

/// The common interface of owned and search keys, for tree lookups.
pub(super) trait Key {
    fn parts(&self) -> (&Head, &[u8]);
}

impl Key for MemtableKey {
    fn parts(&self) -> (&Head, &[u8]) {
        (&self.head, &self.bytes)
    }
}

impl Key for SearchKey<'_> {
    fn parts(&self) -> (&Head, &[u8]) {
        (&self.head, self.bytes)
    }
}

impl<'a> Borrow<dyn Key + 'a> for MemtableKey {
    fn borrow(&self) -> &(dyn Key + 'a) {
        self
    }
}

fn compare(a: (&Head, &[u8]), b: (&Head, &[u8])) -> Ordering {
    a.0.cmp(b.0).then_with(|| a.1.cmp(b.1))
}

impl Ord for dyn Key + '_ {
    fn cmp(&self, other: &Self) -> Ordering {
        compare(self.parts(), other.parts())
    }
}

impl PartialOrd for dyn Key + '_ {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for dyn Key + '_ {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for dyn Key + '_ {}

impl Ord for MemtableKey {
    fn cmp(&self, other: &Self) -> Ordering {
        compare(self.parts(), other.parts())
    }
}

impl PartialOrd for MemtableKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for MemtableKey {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for MemtableKey {}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// A small alphabet makes common prefixes likely.
        #[test]
        fn keys_sort_bytewise(
            a in prop::collection::vec(0_u8..2, 0..20),
            b in prop::collection::vec(0_u8..2, 0..20),
        ) {
            let keys = [&a, &b].map(|bytes| MemtableKey::from(&bytes[..]));
            prop_assert_eq!(keys[0].cmp(&keys[1]), a.cmp(&b));
            let sought: &dyn Key = &SearchKey::new(&a);
            prop_assert_eq!(sought.cmp(keys[1].borrow()), a.cmp(&b));
        }
    }
}
