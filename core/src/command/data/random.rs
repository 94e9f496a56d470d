//! Random choices from a call's seed. SPOP stores its result, so these algorithms are frozen.

use std::collections::BTreeMap;

use crate::allowance;
use crate::command::args::{error, integer, is_word, syntax_error};
use crate::resp::Reply;
use crate::result_limit::ResultSize;

/// The SplitMix64 generator.
pub(crate) struct Random(u64);

impl Random {
    /// The seeds within a command batch differ only in their low bits, so they are mixed first.
    pub(crate) fn new(seed: u64) -> Self {
        Random(Random(seed).next())
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }

    /// A uniform rank below `len`.
    pub(crate) fn below(&mut self, len: u64) -> u64 {
        ((u128::from(self.next()) * u128::from(len)) >> 64) as u64
    }

    /// The ranks below `len` in random order: a Fisher-Yates shuffle that stores only its swaps.
    pub(crate) fn shuffled(mut self, len: u64) -> impl Iterator<Item = u64> {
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

/// The count argument of SRANDMEMBER, HRANDFIELD and ZRANDMEMBER.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sample {
    count: u64,
    /// The count was negative: the draws are independent.
    pub(crate) repeats: bool,
}

impl Sample {
    pub(crate) const ONE: Sample = Sample {
        count: 1,
        repeats: true,
    };

    pub(crate) fn parse(arg: &[u8]) -> Result<Self, Reply> {
        match integer(arg)? {
            i64::MIN => error(format!(
                "ERR value is out of range, value must between -{0} and {0}",
                i64::MAX
            )),
            count => Ok(Sample {
                count: count.unsigned_abs(),
                repeats: count < 0,
            }),
        }
    }

    /// Parses `[count [word]]`, where `word` asks for pairs. Also returns whether it is there.
    pub(crate) fn parse_with(args: &[&[u8]], word: &str) -> Result<(Option<Self>, bool), Reply> {
        let [count, options @ ..] = args else {
            return Ok((None, false));
        };
        let sample = Sample::parse(count)?;
        let pairs = match options {
            [] => false,
            [option] if is_word(option, word) => true,
            _ => return Err(syntax_error()),
        };
        if pairs && sample.count > i64::MAX as u64 / 2 {
            return error("ERR value is out of range");
        }
        Ok((Some(sample), pairs))
    }

    /// Whether it takes each of `len` elements once.
    pub(crate) fn is_all(self, len: u64) -> bool {
        len == 0 || !self.repeats && self.count >= len
    }

    /// The number of picks from `len` elements. Fails above the result limit.
    pub(crate) fn size(self, len: u64) -> Result<usize, Reply> {
        let size = if self.is_all(len) { len } else { self.count };
        ResultSize::new(size, 0)?;
        allowance::reserve(size as usize * size_of::<Reply>())?;
        Ok(size as usize)
    }

    /// Picks ranks below `len`. A sample of all elements is in order.
    pub(crate) fn ranks(self, mut random: Random, len: u64) -> Result<Vec<u64>, Reply> {
        let size = self.size(len)?;
        Ok(if self.is_all(len) {
            (0..len).collect()
        } else if self.repeats {
            (0..size).map(|_| random.below(len)).collect()
        } else {
            random.shuffled(len).take(size).collect()
        })
    }
}
