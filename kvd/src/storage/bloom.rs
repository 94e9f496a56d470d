//! A register-blocked Bloom filter.

/// Smaller sets are as fast to search directly.
const KEYS_MIN: usize = 8;

/// Bits of the filter for each key; with three of them set, 1 to 2 of 100 absent keys are taken
/// for present.
const BITS_PER_KEY: usize = 16;

/// A Bloom filter whose bits for one key are all in one word.
#[derive(Debug, Clone)]
pub(super) struct BloomFilter {
    words: Box<[u64]>,
}

impl BloomFilter {
    /// A filter over `keys`; `None` if there are too few.
    pub(super) fn new<'k>(keys: impl ExactSizeIterator<Item = &'k [u8]>) -> Option<Self> {
        if keys.len() < KEYS_MIN {
            return None;
        }
        let words = (keys.len() * BITS_PER_KEY).div_ceil(64).next_power_of_two();
        let mut filter = BloomFilter::empty(words);
        for key in keys {
            filter.insert(hash(key));
        }
        Some(filter)
    }

    /// An empty filter of `words` words, a power of two.
    pub(super) fn empty(words: usize) -> Self {
        BloomFilter {
            words: vec![0; words].into(),
        }
    }

    /// Adds a key by its hash, and returns whether the filter changed.
    pub(super) fn insert(&mut self, hash: u64) -> bool {
        let is_new = !self.may_hold(hash);
        self.words[place(hash, self.words.len())] |= bits(hash);
        is_new
    }

    /// Whether the set may hold a key of this hash; `false` is certain.
    pub(super) fn may_hold(&self, hash: u64) -> bool {
        let bits = bits(hash);
        self.words[place(hash, self.words.len())] & bits == bits
    }
}

fn place(hash: u64, words: usize) -> usize {
    (hash >> 32) as usize & (words - 1)
}

fn bits(hash: u64) -> u64 {
    1 << (hash & 63) | 1 << (hash >> 6 & 63) | 1 << (hash >> 12 & 63)
}

const ODD: u64 = 0x9e37_79b9_7f4a_7c15;

/// An unkeyed hash: a collision costs only a false positive.
pub(super) fn hash(key: &[u8]) -> u64 {
    let mut hash = ODD ^ key.len() as u64;
    let mut mix = |word: u64| {
        let wide = u128::from(hash ^ word) * u128::from(ODD);
        hash = (wide >> 64) as u64 ^ wide as u64;
    };
    let (words, rest) = key.as_chunks::<8>();
    for word in words {
        mix(u64::from_le_bytes(*word));
    }
    let mut last = [0; 8];
    last[..rest.len()].copy_from_slice(rest);
    mix(u64::from_le_bytes(last));
    hash
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(from: u32, to: u32) -> Vec<Vec<u8>> {
        let keys = (from..to).map(|n| format!("some prefix:{n:012}").into_bytes());
        keys.collect()
    }

    #[test]
    fn what_a_set_holds_is_never_denied_and_of_the_rest_nearly_all() {
        for count in [8, 100, 5000] {
            let held = keys(0, count);
            let filter = BloomFilter::new(held.iter().map(Vec::as_slice)).unwrap();
            assert!(held.iter().all(|key| filter.may_hold(hash(key))));
            let others = keys(1_000_000, 1_010_000);
            let mistaken = others.iter().filter(|key| filter.may_hold(hash(key)));
            let mistaken = mistaken.count();
            assert!(mistaken < 500, "{mistaken} of 10000 with {count} keys");
        }
    }
}
