//! One value of one key, as the table holds it.

use std::ops::Deref;
use std::sync::Arc;

/// The size of an `Arc`'s reference counts.
const ARC_BYTES: usize = 16;

const FLAG_BITS: u32 = 8;
const TOMBSTONE: u64 = 1;
/// Applied rather than read from the engine.
const WRITTEN: u64 = 2;
const DIRTY: u64 = 4;
const FRESH: u64 = 8;
const USED: u64 = 16;
const PINNED: u64 = 32;

/// A key with its value or tombstone. Clones share the bytes.
#[derive(Clone)]
pub(in crate::storage) struct Version {
    /// The key, then the value.
    bytes: Arc<[u8]>,
    /// The sequence number above the flags.
    stamp: u64,
    hash: u32,
    key_bytes: u32,
}

/// A value of the table that is read in place. It keeps its memory alive, outside the budget.
pub struct SharedValue(pub(super) Version);

impl Deref for SharedValue {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.0.bytes[self.0.key_bytes as usize..]
    }
}

fn written_stamp(value: Option<&[u8]>, sequence: u64) -> u64 {
    sequence << FLAG_BITS | WRITTEN | DIRTY | if value.is_none() { TOMBSTONE } else { 0 }
}

impl Version {
    fn new(hash: u32, key: &[u8], value: &[u8], stamp: u64) -> Self {
        // Collecting an iterator would write byte by byte in a debug build, while readers wait.
        let mut bytes: Arc<[u8]> = bytemuck::zeroed_arc_slice(key.len() + value.len());
        let own = Arc::get_mut(&mut bytes).expect("not shared yet");
        let (front, back) = own.split_at_mut(key.len());
        front.copy_from_slice(key);
        back.copy_from_slice(value);
        Version {
            bytes,
            stamp,
            hash,
            key_bytes: u32::try_from(key.len()).expect("keys are shorter than 4 GiB"),
        }
    }

    /// The change that the batch `sequence` makes.
    pub(super) fn written(hash: u32, key: &[u8], value: Option<&[u8]>, sequence: u64) -> Self {
        let stamp = written_stamp(value, sequence);
        Self::new(hash, key, value.unwrap_or_default(), stamp)
    }

    /// Becomes [`Self::written`] for its key. It keeps its allocation if that has the right size and
    /// no clone shares it.
    pub(super) fn overwrite(&mut self, value: Option<&[u8]>, sequence: u64) {
        let (key_bytes, new) = (self.key_bytes as usize, value.unwrap_or_default());
        if self.len() == key_bytes + new.len()
            && let Some(bytes) = Arc::get_mut(&mut self.bytes)
        {
            bytes[key_bytes..].copy_from_slice(new);
            self.stamp = written_stamp(value, sequence);
        } else {
            *self = Self::written(self.hash, self.key(), value, sequence);
        }
    }

    /// A value or an absence that the engine has held since the batch `sequence` or longer.
    pub(super) fn cached(hash: u32, key: &[u8], value: Option<&[u8]>, sequence: u64) -> Self {
        let flags = if value.is_none() { TOMBSTONE } else { 0 };
        Self::new(
            hash,
            key,
            value.unwrap_or_default(),
            sequence << FLAG_BITS | flags,
        )
    }

    /// A cached version that is not evicted before [`Self::unpin`].
    pub(super) fn pinned(hash: u32, key: &[u8], value: Option<&[u8]>, sequence: u64) -> Self {
        let mut version = Self::cached(hash, key, value, sequence);
        version.stamp |= PINNED;
        version
    }

    pub(super) fn unpin(&mut self) {
        self.stamp &= !PINNED;
    }

    pub(super) fn is_evictable(&self) -> bool {
        self.stamp & (DIRTY | PINNED) == 0
    }

    /// Whether it only says that the engine lacks its key.
    pub(super) fn is_cached_absence(&self) -> bool {
        self.stamp & (TOMBSTONE | WRITTEN) == TOMBSTONE
    }

    pub(in crate::storage) fn key(&self) -> &[u8] {
        &self.bytes[..self.key_bytes as usize]
    }

    /// `None` for a tombstone.
    pub(in crate::storage) fn value(&self) -> Option<&[u8]> {
        (self.stamp & TOMBSTONE == 0).then(|| &self.bytes[self.key_bytes as usize..])
    }

    /// The first batch in whose state it is known to be current.
    pub(super) fn sequence(&self) -> u64 {
        self.stamp >> FLAG_BITS
    }

    pub(super) fn hash(&self) -> u32 {
        self.hash
    }

    pub(super) fn has_key(&self, hash: u32, key: &[u8]) -> bool {
        self.hash == hash && self.key() == key
    }

    /// Identifies the version among all that exist, without reading its bytes.
    pub(super) fn address(&self) -> usize {
        self.bytes.as_ptr().addr()
    }

    /// Reads a byte from each of its first cache lines.
    pub(super) fn touch(&self) -> u8 {
        let byte = |at: usize| self.bytes.get(at.min(self.len().saturating_sub(1)));
        [0, 64, 128]
            .into_iter()
            .filter_map(byte)
            .fold(0, |sum, byte| sum ^ byte)
    }

    /// The length of the key and the value.
    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// The resident size of its allocation. jemalloc has four size classes per power of two.
    pub(super) fn memory(&self) -> usize {
        let bytes = ARC_BYTES + self.len();
        bytes.next_multiple_of((bytes.next_power_of_two() / 8).clamp(16, 4096))
    }

    pub(in crate::storage) fn is_written(&self) -> bool {
        self.stamp & WRITTEN != 0
    }

    /// Whether the engine may lack it.
    pub(super) fn is_dirty(&self) -> bool {
        self.stamp & DIRTY != 0
    }

    pub(super) fn set_clean(&mut self) {
        self.stamp &= !(DIRTY | FRESH);
    }

    /// Whether neither the engine nor an earlier generation has its key.
    pub(super) fn is_fresh(&self) -> bool {
        self.stamp & FRESH != 0
    }

    pub(super) fn set_fresh(&mut self) {
        self.stamp |= FRESH;
    }

    pub(super) fn set_used(&mut self) {
        self.stamp |= USED;
    }

    /// Whether it was used since the last call.
    pub(super) fn take_used(&mut self) -> bool {
        let used = self.stamp & USED != 0;
        self.stamp &= !USED;
        used
    }
}
