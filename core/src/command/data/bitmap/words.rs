//! A working copy of only those words of a string that a command's bit fields touch.

use crate::keyspace::{Failure, Txn, View};

const WORD_BYTES: usize = 8;

/// From 1 to 64 consecutive bits. They lie within the word of the first one and the next word.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bits {
    pub(super) offset: u64,
    pub(super) width: u32,
}

impl Bits {
    /// The length of the shortest string that has these bits.
    pub(super) fn end_byte(self) -> usize {
        (self.offset + u64::from(self.width)).div_ceil(8) as usize
    }

    /// The byte offset of the first word.
    fn word(self) -> usize {
        (self.offset / 64) as usize * WORD_BYTES
    }

    /// Their place in the two words, read as one big-endian number.
    fn mask(self) -> u128 {
        !(u128::MAX >> self.width) >> (self.offset % 64)
    }
}

pub(super) struct Words {
    /// The words with their byte offsets, in order.
    words: Vec<(usize, [u8; WORD_BYTES])>,
    changed: Vec<bool>,
    /// The length of the stored string.
    len: usize,
}

impl Words {
    /// Reads the words of `fields`, the only bits that may be accessed. Missing bits are zero.
    pub(super) fn read(
        view: &View<'_>,
        key: &[u8],
        fields: impl Iterator<Item = Bits>,
    ) -> Result<Self, Failure> {
        let offsets = fields.flat_map(|bits| [bits.word(), bits.word() + WORD_BYTES]);
        let mut words: Vec<_> = offsets.map(|at| (at, [0; WORD_BYTES])).collect();
        words.sort_by_key(|(at, _)| *at);
        words.dedup();
        Ok(Words {
            len: view.gather_string(key, &mut words)?,
            changed: vec![false; words.len()],
            words,
        })
    }

    pub(super) fn get(&self, bits: Bits) -> u64 {
        let (_, pair) = self.pair(bits);
        ((pair & bits.mask()) >> bits.mask().trailing_zeros()) as u64
    }

    /// Stores the low bits of `value`.
    pub(super) fn set(&mut self, bits: Bits, value: u64) {
        let ((first, pair), mask) = (self.pair(bits), bits.mask());
        let pair = (pair & !mask) | ((u128::from(value) << mask.trailing_zeros()) & mask);
        for (index, word) in [(first, (pair >> 64) as u64), (first + 1, pair as u64)] {
            self.changed[index] |= self.words[index].1 != word.to_be_bytes();
            self.words[index].1 = word.to_be_bytes();
        }
    }

    /// Writes the changed words and pads the string to `len_min`, which must cover all bits that
    /// were set. Returns whether there was anything to write.
    pub(super) fn write(
        &self,
        txn: &mut Txn<'_>,
        key: &[u8],
        len_min: usize,
    ) -> Result<bool, Failure> {
        let len = self.len.max(len_min);
        let mut parts: Vec<_> = self
            .words
            .iter()
            .zip(&self.changed)
            .filter(|(_, changed)| **changed)
            .map(|((at, word), _)| (*at, &word[..WORD_BYTES.min(len - at)]))
            .collect();
        if len > self.len {
            parts.push((len, &[]));
        }
        if !parts.is_empty() {
            txn.patch_string(key, &parts)?;
        }
        Ok(!parts.is_empty())
    }

    /// The index of the first word of `bits`, and both words as one number.
    fn pair(&self, bits: Bits) -> (usize, u128) {
        let first = self.words.partition_point(|(at, _)| *at < bits.word());
        let word = |index: usize| u128::from(u64::from_be_bytes(self.words[index].1));
        (first, (word(first) << 64) | word(first + 1))
    }
}
