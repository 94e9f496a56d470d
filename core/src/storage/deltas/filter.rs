//! A delta's Bloom filter. It is stored, so neither its hash nor its bits may change.

/// This gives about one false positive in 200 lookups.
const KEYS_PER_WORD: usize = 4;

/// All bits of a key are in one word, so a lookup misses the processor's caches once.
pub(super) struct DeltaFilter {
    words: Box<[u64]>,
}

pub(super) fn hash(key: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(key)
}

impl DeltaFilter {
    pub(super) fn with_room_for(keys: usize) -> Self {
        DeltaFilter {
            words: vec![0; keys / KEYS_PER_WORD + 1].into(),
        }
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (words, rest) = bytes.as_chunks();
        (!words.is_empty() && rest.is_empty()).then(|| DeltaFilter {
            words: words.iter().copied().map(u64::from_le_bytes).collect(),
        })
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let words = self.words.iter();
        words.flat_map(|word| word.to_le_bytes()).collect()
    }

    fn bits(&self, hash: u64) -> (usize, u64) {
        let word = ((hash >> 32) * self.words.len() as u64) >> 32;
        let bit = |shift: u32| 1 << (hash >> shift & 63);
        (word as usize, bit(0) | bit(6) | bit(12) | bit(18) | bit(24))
    }

    pub(super) fn insert(&mut self, hash: u64) {
        let (word, bits) = self.bits(hash);
        self.words[word] |= bits;
    }

    pub(super) fn may_hold(&self, hash: u64) -> bool {
        let (word, bits) = self.bits(hash);
        self.words[word] & bits == bits
    }

    /// The number of keys that it was made for.
    pub(super) fn room(&self) -> usize {
        self.words.len() * KEYS_PER_WORD
    }

    pub(super) fn memory(&self) -> usize {
        size_of_val(&*self.words)
    }
}
