//! Keys that the engine is known to have, so that a write over one of them need not ask.

use std::hash::{BuildHasher as _, RandomState};
use std::hint::black_box;
use std::mem;

use super::filter;

/// Hashes that may be at one place: as many as fit into what the processor loads at once, which is
/// two lines that are beside each other.
const WAYS: usize = 20;

/// Places at first, for 10,000 keys, in 64 KiB.
const BUCKETS_MIN: usize = 1 << 9;

const PLACE_BITS: u32 = BUCKETS_MIN.ilog2();

/// Most places: 10 million keys, in 64 MiB. Where there are more, the engine is asked for the rest:
/// that takes it as long as the write does.
const BUCKETS_MAX: usize = 1 << 19;

/// Hashes of keys, each at one of some places; a new one drives out the one that has been there the
/// longest.
///
/// Two keys are taken for the same once in some 10^11 times that a new one comes. Who chooses keys
/// does not know the hashes.
pub(super) struct Present {
    buckets: Box<[Bucket]>,
    secret: u64,
}

/// The 48 bits of each hash behind those that tell its place among the fewest; 0 is none.
#[derive(Clone, Default)]
#[repr(align(128))]
struct Bucket {
    low: [u32; WAYS],
    high: [u16; WAYS],
}

impl Bucket {
    fn find(&self, low: u32, high: u16) -> Option<usize> {
        // All of them, which the processor does at once, before it is known whether it is there.
        let ways = self.low.iter().zip(&self.high).enumerate();
        let found = ways.fold(0_u32, |found, (way, (known_low, known_high))| {
            found | u32::from(*known_low == low && *known_high == high) << way
        });
        (found != 0).then(|| found.trailing_zeros() as usize)
    }

    fn push(&mut self, low: u32, high: u16) {
        self.low.rotate_right(1);
        self.high.rotate_right(1);
        (self.low[0], self.high[0]) = (low, high);
    }
}

impl Default for Present {
    fn default() -> Self {
        Present {
            buckets: vec![Bucket::default(); BUCKETS_MIN].into(),
            secret: RandomState::new().hash_one(0),
        }
    }
}

impl Present {
    /// Makes room for so many keys, within bounds.
    pub(super) fn fit(&mut self, keys: i64) {
        // Places are not filled evenly.
        let wanted = usize::try_from(keys).unwrap_or(0) * 5 / 4 / WAYS;
        let buckets = wanted.next_power_of_two().min(BUCKETS_MAX);
        if buckets <= self.buckets.len() {
            return;
        }
        let small = mem::replace(&mut self.buckets, vec![Bucket::default(); buckets].into());
        for (place, bucket) in small.iter().enumerate() {
            // What was there the longest first.
            for (&low, &high) in bucket.low.iter().zip(&bucket.high).rev() {
                let known = u64::from(high) << 32 | u64::from(low);
                if known != 0 {
                    let hash = known << PLACE_BITS | (place % BUCKETS_MIN) as u64;
                    self.buckets[hash as usize % buckets].push(low, high);
                }
            }
        }
    }

    /// What a key is known by here.
    pub(super) fn hash(&self, key: &[u8]) -> u64 {
        bloom::hash_from(self.secret, key)
    }

    /// Notes that the key of a hash is there; `true` where it is known that it was.
    pub(super) fn put(&mut self, hash: u64) -> bool {
        let (bucket, low, high) = self.place(hash);
        if bucket.find(low, high).is_some() {
            return true;
        }
        bucket.push(low, high);
        false
    }

    /// Notes that the key of a hash is not there; `true` where it is known that it was.
    pub(super) fn remove(&mut self, hash: u64) -> bool {
        let (bucket, low, high) = self.place(hash);
        let known = bucket.find(low, high);
        if let Some(way) = known {
            (bucket.low[way], bucket.high[way]) = (0, 0);
        }
        known.is_some()
    }

    /// Has the processor load what is known of these keys, all at once: one after the other they
    /// take most of the time that [`put`](Self::put) does.
    pub(super) fn load(&self, hashes: &[u64]) {
        for hash in hashes {
            black_box(self.buckets[*hash as usize % self.buckets.len()].low[0]);
        }
    }

    fn place(&mut self, hash: u64) -> (&mut Bucket, u32, u16) {
        let place = hash as usize % self.buckets.len();
        let known = hash >> PLACE_BITS;
        // Not 0, which is none.
        let low = (known as u32).max(1);
        (&mut self.buckets[place], low, (known >> 32) as u16)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_of_as_many_keys_as_there_is_room_for_are_known_and_no_others() {
        let mut present = Present::default();
        let keys = (WAYS * BUCKETS_MIN * 4) as u64;
        let known = |present: &mut Present, from: u64, to: u64| {
            let known = (from..to).filter(|n| present.put(present.hash(&n.to_le_bytes())));
            known.count() as u64
        };
        // With more of them it has more room, and forgets nothing for that.
        for from in (0..keys).step_by(5000) {
            let to = keys.min(from + 5000);
            present.fit(to as i64);
            assert_eq!(known(&mut present, from, to), 0);
        }
        assert!(known(&mut present, 0, keys) > keys * 9 / 10);
        assert_eq!(known(&mut present, keys, keys + 1000), 0);
        let last = present.hash(&(keys + 999).to_le_bytes());
        assert!(present.remove(last) && !present.remove(last) && !present.put(last));
    }
}
