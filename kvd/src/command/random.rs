//! Random choices from a call's seed. SPOP stores its result, so these algorithms are frozen.

use std::collections::BTreeMap;

/// The SplitMix64 generator.
pub(super) struct Random(u64);

impl Random {
    /// The seeds within a command batch differ only in their low bits, so they are mixed first.
    pub(super) fn new(seed: u64) -> Self {
        Random(Random(seed).next())
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }

    /// A uniform rank below `len`.
    pub(super) fn below(&mut self, len: u64) -> u64 {
        ((u128::from(self.next()) * u128::from(len)) >> 64) as u64
    }

    /// The ranks below `len` in random order: a Fisher-Yates shuffle that stores only its swaps.
    pub(super) fn shuffled(mut self, len: u64) -> impl Iterator<Item = u64> {
        let mut swapped = BTreeMap::new();
        (0..len).map(move |at| {
            let first = swapped.remove(&at).unwrap_or(at);
            match at + self.below(len - at) {
                other if other == at => first,
                other => swapped.insert(other, first).unwrap_or(other),
            }
        })
    }
}
