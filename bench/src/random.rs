//! Seeded random numbers: uniform and Zipf.

/// The SplitMix64 generator.
pub(crate) struct Random(pub u64);

impl Random {
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        ((u128::from(mixed ^ (mixed >> 31)) * u128::from(bound)) >> 64) as u64
    }

    /// A sample of the exponential distribution with a mean of 1.
    pub(crate) fn exponential(&mut self) -> f64 {
        const STEPS: u64 = 1 << 53;
        -((self.below(STEPS) + 1) as f64 / STEPS as f64).ln()
    }
}

/// A Zipf distribution, approximated by rounding a continuous power law. That needs no table, and
/// overweights the first rank by a tenth.
pub(crate) struct Zipf {
    keys: u64,
    exponent: f64,
    /// The density's antiderivative at the ends of the range.
    bounds: [f64; 2],
}

impl Zipf {
    const EXPONENT: f64 = 0.99;

    /// A prime that permutes the ranks, so that hot keys are not neighbours.
    const SCATTER: u64 = 2_654_435_761;

    pub(crate) fn new(keys: u64) -> Self {
        Zipf::with_exponent(keys, Self::EXPONENT)
    }

    /// `exponent` must be below 1.
    pub(crate) fn with_exponent(keys: u64, exponent: f64) -> Self {
        let bounds = [0.5, keys as f64 + 0.5].map(|rank| rank.powf(1.0 - exponent));
        Zipf {
            keys,
            exponent,
            bounds,
        }
    }

    /// A key's number, below `keys`.
    pub(crate) fn sample(&self, random: &mut Random) -> u64 {
        self.rank(random) * Self::SCATTER % self.keys
    }

    /// The most frequent is 1.
    pub(crate) fn rank(&self, random: &mut Random) -> u64 {
        const STEPS: u64 = 1 << 53;
        let [low, high] = self.bounds;
        let uniform = low + (high - low) * random.below(STEPS) as f64 / STEPS as f64;
        (uniform.powf(1.0 / (1.0 - self.exponent)) + 0.5) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_below_a_bound_are_uniform() {
        let (mut random, mut counts) = (Random(1), [0; 10]);
        for _ in 0..10_000 {
            counts[random.below(10) as usize] += 1;
        }
        assert!(counts.iter().all(|count| (800..1200).contains(count)));
    }

    #[test]
    fn the_hottest_keys_get_their_zipf_share() {
        let (zipf, mut random, mut counts) = (Zipf::new(1000), Random(1), [0_u32; 1000]);
        for _ in 0..200_000 {
            counts[zipf.sample(&mut random) as usize] += 1;
        }
        counts.sort_unstable();
        assert!(counts[0] > 0, "every key is drawn");
        let weight = |ranks| {
            (1..=ranks)
                .map(|rank| (rank as f64).powf(-0.99))
                .sum::<f64>()
        };
        for ranks in [1, 10, 100] {
            let share = f64::from(counts.iter().rev().take(ranks).sum::<u32>()) / 200_000.0;
            assert!(
                (share - weight(ranks) / weight(1000)).abs() < 0.02,
                "{ranks}: {share}"
            );
        }
    }
}
