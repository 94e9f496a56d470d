//! When this node's clients last read each key, for eviction. No command's result depends on it.
//!
//! The log index is the clock, because a record already has the index of its last write. The table has
//! a fixed size, and forgets the oldest reads first. Concurrent reads may overwrite each other's
//! stamps, which only makes a key look older.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::{Version, hash48};

/// A cell has a stamp in its high bits, and a fingerprint of the key in these low ones.
const FINGERPRINT_BITS: u32 = 16;
const FINGERPRINT_MASK: u64 = (1 << FINGERPRINT_BITS) - 1;

/// A stamp is a log index and then this many bits of ticks, which order the reads while nothing is
/// written. Tick 0 is the entry itself.
const TICK_BITS: u32 = 8;
const LAST_TICK: u64 = (1 << TICK_BITS) - 1;

/// The time of a key's use. Later ones are greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct UseTime(pub u64);

impl UseTime {
    pub fn of_write(version: Version) -> Self {
        let ordinal = u64::from(version.ordinal).min(FINGERPRINT_MASK);
        UseTime(version.index << (TICK_BITS + FINGERPRINT_BITS) | ordinal)
    }
}

/// One cache line.
#[derive(Default)]
#[repr(align(64))]
struct Bucket([AtomicU64; 8]);

impl Bucket {
    /// Replaces the cell with the same fingerprint, or else the oldest.
    #[inline]
    fn put(&self, new: u64) {
        let mut oldest = (u64::MAX, &self.0[0]);
        for cell in &self.0 {
            let old = cell.load(Relaxed);
            if (old ^ new) & FINGERPRINT_MASK == 0 {
                oldest = (old, cell);
                break;
            }
            if old < oldest.0 {
                oldest = (old, cell);
            }
        }
        // Most reads of a hot key write nothing, so its readers can share the cache line.
        if oldest.0 < new {
            oldest.1.store(new, Relaxed);
        }
    }
}

pub struct ReadStamps {
    buckets: Box<[Bucket]>,
    /// The stamp of a read now.
    now: AtomicU64,
}

impl ReadStamps {
    /// A table of about `bytes`, for a state whose last entry is `index`.
    pub fn new(bytes: usize, index: u64) -> Self {
        let count = (bytes / size_of::<Bucket>()).clamp(1, u32::MAX as usize);
        ReadStamps {
            buckets: (0..count).map(|_| Bucket::default()).collect(),
            now: AtomicU64::new(index << TICK_BITS | 1),
        }
    }

    /// Takes over the reads of a table of another size.
    pub fn copy_from(&self, other: &ReadStamps) {
        let own_count = self.buckets.len() as u64;
        let other_count = other.buckets.len() as u64;
        for (number, bucket) in (0..).zip(&other.buckets) {
            // A cell does not say which of the overlapping buckets its key has here.
            let first = number * own_count / other_count;
            let end = ((number + 1) * own_count).div_ceil(other_count);
            for target in &self.buckets[first as usize..end as usize] {
                for cell in &bucket.0 {
                    target.put(cell.load(Relaxed));
                }
            }
        }
        self.now.fetch_max(other.now.load(Relaxed), Relaxed);
    }

    /// Later reads count as newer than the writes of entry `index`.
    pub fn advance(&self, index: u64) {
        self.now.fetch_max(index << TICK_BITS | 1, Relaxed);
    }

    /// Later reads count as newer than the earlier ones, up to 254 times for each entry.
    pub fn tick(&self) {
        let next = |now: u64| now + u64::from(now & LAST_TICK != LAST_TICK);
        self.now.update(Relaxed, Relaxed, next);
    }

    #[inline]
    pub(super) fn record(&self, space: u32, key: &[u8]) {
        let (bucket, fingerprint) = self.locate(space, key);
        bucket.put(self.now.load(Relaxed) << FINGERPRINT_BITS | fingerprint);
    }

    /// 0 if no read of the key is known.
    pub fn last_read(&self, space: u32, key: &[u8]) -> UseTime {
        let (bucket, fingerprint) = self.locate(space, key);
        let mut cells = bucket.0.iter().map(|cell| cell.load(Relaxed));
        let found = cells.find(|cell| cell & FINGERPRINT_MASK == fingerprint);
        UseTime(found.unwrap_or(0) & !FINGERPRINT_MASK)
    }

    #[inline]
    fn locate(&self, space: u32, key: &[u8]) -> (&Bucket, u64) {
        let hash = hash48(key) ^ u64::from(space).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16;
        let number = ((hash >> FINGERPRINT_BITS) * self.buckets.len() as u64) >> 32;
        (&self.buckets[number as usize], hash & FINGERPRINT_MASK)
    }
}
