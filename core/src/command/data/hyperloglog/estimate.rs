//! The mathematics of HyperLogLog, with Redis's hash function and parameters.
//!
//! The estimator is the one from Otmar Ertl's "New cardinality estimation algorithms for
//! HyperLogLog sketches". It needs only operations that IEEE 754 rounds exactly, so all replicas
//! agree.

use std::f64::consts::LN_2;

/// The low bits of a hash select a register.
const INDEX_BITS: u32 = 14;
pub(super) const REGISTERS: usize = 1 << INDEX_BITS;

/// The other bits give the rank: the position of the lowest set bit, counted from 1.
const RANK_BITS: u32 = u64::BITS - INDEX_BITS;

/// The greatest rank that each register has seen, below 64.
pub(super) type Ranks = [u8; REGISTERS];

/// The register and rank of an element.
pub(super) fn observe(element: &[u8]) -> (usize, u8) {
    let hash = murmur_hash_64a(element);
    let zeros = (hash >> INDEX_BITS).trailing_zeros().min(RANK_BITS);
    (hash as usize % REGISTERS, zeros as u8 + 1)
}

fn murmur_hash_64a(bytes: &[u8]) -> u64 {
    const SEED: u64 = 0xadc8_3b19;
    let multiply = |word: u64| word.wrapping_mul(0xc6a4_a793_5bd1_e995);
    let shift = |word: u64| word ^ (word >> 47);
    let hash = bytes
        .chunks(8)
        .fold(SEED ^ multiply(bytes.len() as u64), |hash, block| {
            let mut word = [0; 8];
            word[..block.len()].copy_from_slice(block);
            let word = u64::from_le_bytes(word);
            match block.len() {
                8 => multiply(hash ^ multiply(shift(multiply(word)))),
                _ => multiply(hash ^ word),
            }
        });
    shift(multiply(shift(hash)))
}

/// The estimated number of distinct elements.
pub(super) fn cardinality(ranks: &Ranks) -> i64 {
    // Neighbours often have the same rank. With one counter, each increment would wait for the last.
    let mut lanes = [[0_u32; 64]; 8];
    for group in ranks.as_chunks::<8>().0 {
        for (lane, rank) in lanes.iter_mut().zip(group) {
            let count = &mut lane[usize::from(rank % 64)];
            *count = count.wrapping_add(1);
        }
    }
    let histogram: [u32; 64] =
        std::array::from_fn(|rank| lanes.iter().map(|lane| lane[rank]).sum());
    let share = |rank: u32| f64::from(histogram[rank as usize]) / REGISTERS as f64;
    // The mean of 2^-rank, with corrections for saturated and for empty registers.
    let saturated = tau(1.0 - share(RANK_BITS + 1));
    let occupied = (1..=RANK_BITS).rfold(saturated, |sum, rank| (sum + share(rank)) / 2.0);
    let mean = occupied + sigma(share(0));
    (REGISTERS as f64 / (2.0 * LN_2) / mean).round() as i64
}

/// Both series reach the precision of a double within this many terms.
const TERMS: u32 = 60;

/// `x + sum over k >= 1 of x^(2^k) * 2^(k-1)`. At 1 it is so large that the estimate rounds to 0.
fn sigma(x: f64) -> f64 {
    let mut power = x;
    (1..=TERMS).fold(x, |sum, k| {
        power *= power;
        sum + power * (1_u64 << (k - 1)) as f64
    })
}

/// `(1 - x - sum over k >= 1 of (1 - x^(2^-k))^2 * 2^-k) / 3`
fn tau(x: f64) -> f64 {
    let mut root = x;
    let sum = (1..=TERMS).fold(1.0 - x, |sum, k| {
        root = root.sqrt();
        sum - (1.0 - root) * (1.0 - root) / (1_u64 << k) as f64
    });
    sum / 3.0
}
