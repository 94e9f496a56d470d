//! One bit for each number of a vector, from which a query estimates distances: RaBitQ (Gao and Long,
//! 2024).
//!
//! A vector less the field's centre is rotated, and its signs are stored with two factors. This is a
//! stored format. It uses only exactly rounded operations in a fixed order, so all members store the
//! same bits.
//!
//! ```text
//! block  used slots u32 | 32 offsets f32 | 32 scales f32 | for every 8 numbers, a byte of each slot
//! ```

mod sums;

use self::sums::{Table, sums};
use super::schema::{Format, Metric, VectorField};
use super::vector;

/// The vectors of a block.
pub(super) const SLOTS: usize = 32;

/// Consecutive blocks share a row of an index, since finding a row takes longer than scanning a block.
/// Each write copies a whole row.
const ROW_BYTES: usize = 8000;
const BLOCKS_PER_ROW_MAX: usize = 4;

/// The centre is the median of this many vectors, and never changes.
pub(super) const CENTRE_VECTORS: usize = 256;

/// A shorter vector is measured about as fast as its code, which says too little.
const DIMENSIONS_MIN: usize = 32;

const OFFSETS_AT: usize = 4;
const SCALES_AT: usize = OFFSETS_AT + 4 * SLOTS;
const SIGNS_AT: usize = SCALES_AT + 4 * SLOTS;

/// The size of a Hadamard transform. A vector is padded to a multiple of it.
const MIXED: usize = 64;
const ROUNDS: usize = 3;

/// A number of a query has four bits.
const LEVEL_MAX: u8 = 15;

/// Two standard deviations of an estimate's error. One is about
/// 0.62 times the product of the code's scale and the query's distance from the centre.
const MARGIN: f64 = 2.0 * 0.62;

pub(super) fn has_codes(field: &VectorField, format: Format) -> bool {
    format == Format::Second && field.algorithm == "HNSW" && field.dimensions >= DIMENSIONS_MIN
}

pub(super) struct Coder<'f> {
    field: &'f VectorField,
    centre: Vec<f64>,
}

#[derive(Clone, Copy)]
pub(super) struct Block<'b>(pub(super) &'b [u8]);

/// A query's vector, as tables of what four signs add to an inner product.
pub(super) struct Estimator {
    tables: Vec<Table>,
    step: f32,
    /// The sum that stands for a product of 0.
    middle: f32,
    margin_per_scale: f32,
    /// The factor and the term that turn a distance into the unit of the estimates.
    unit: [f64; 2],
}

impl<'f> Coder<'f> {
    pub(super) fn new(field: &'f VectorField, centre: &[u8]) -> Self {
        let numbers = centre.as_chunks().0.iter();
        Coder {
            field,
            centre: numbers
                .map(|bytes| f32::from_le_bytes(*bytes).into())
                .collect(),
        }
    }

    /// The centre as it is stored. It is a median without the vectors of zeros, so that neither outliers
    /// nor placeholders move it.
    pub(super) fn centre_of<'v>(
        field: &VectorField,
        vectors: impl Iterator<Item = &'v [u8]>,
    ) -> Vec<u8> {
        let vectors: Vec<Vec<f32>> = (vectors.take(CENTRE_VECTORS))
            .map(|vector| Vec::from_iter(prepared(field, vector).iter().map(|it| *it as f32)))
            .filter(|numbers| {
                numbers.iter().all(|it| it.is_finite()) && numbers.iter().any(|it| *it != 0.0)
            })
            .collect();
        let median = |at: usize| {
            let mut numbers: Vec<f32> = vectors.iter().map(|numbers| numbers[at]).collect();
            numbers.sort_unstable_by(f32::total_cmp);
            numbers.get(numbers.len() / 2).copied().unwrap_or(0.0)
        };
        (0..field.dimensions)
            .flat_map(|at| median(at).to_le_bytes())
            .collect()
    }

    pub(super) fn block_bytes(&self) -> usize {
        SIGNS_AT + self.field.dimensions.next_multiple_of(MIXED) / 8 * SLOTS
    }

    pub(super) fn blocks_per_row(&self) -> u64 {
        (ROW_BYTES / self.block_bytes()).clamp(1, BLOCKS_PER_ROW_MAX) as u64
    }

    pub(super) fn row_bytes(&self) -> usize {
        self.blocks_per_row() as usize * self.block_bytes()
    }

    /// Puts the code of `vector` into a slot, or empties the slot.
    pub(super) fn set(&self, block: &mut [u8], slot: usize, vector: Option<&[u8]>) {
        let used = Block(block).used() & !(1 << slot) | u32::from(vector.is_some()) << slot;
        block[..OFFSETS_AT].copy_from_slice(&used.to_le_bytes());
        let (factors, rotated) = vector.map(|vector| self.code(vector)).unwrap_or_default();
        for (start, factor) in [OFFSETS_AT, SCALES_AT].into_iter().zip(factors) {
            block[start + 4 * slot..][..4].copy_from_slice(&factor.to_le_bytes());
        }
        let mut eights = rotated.chunks(8);
        for row in block[SIGNS_AT..].chunks_mut(SLOTS) {
            let eight = eights.next().unwrap_or_default().iter();
            row[slot] = eight.rfold(0, |byte, number| byte << 1 | u8::from(*number > 0.0));
        }
    }

    /// The offset and the scale, and the numbers whose signs are stored.
    fn code(&self, vector: &[u8]) -> ([f32; 2], Vec<f64>) {
        let numbers = prepared(self.field, vector);
        let rest = self.less_centre(&numbers);
        let square = product(&rest, &rest);
        let offset = match self.field.metric {
            Metric::L2 => square,
            // A vector of zeros is as far as one at a right angle.
            Metric::Cosine => square + 1.0 - product(&numbers, &numbers),
            Metric::InnerProduct => -2.0 * product(&rest, &self.centre),
        };
        let rotated = rotate(rest);
        let size = rotated
            .iter()
            .fold(f64::MIN_POSITIVE, |sum, number| sum + number.abs());
        let factors = [offset as f32, (-2.0 * square / size) as f32];
        // Processors differ in the bits of a NaN.
        let is_finite = factors.iter().all(|factor| factor.is_finite());
        (
            if is_finite {
                factors
            } else {
                [f32::INFINITY, 0.0]
            },
            rotated,
        )
    }

    fn less_centre(&self, numbers: &[f64]) -> Vec<f64> {
        numbers
            .iter()
            .zip(&self.centre)
            .map(|(number, centre)| number - centre)
            .collect()
    }

    pub(super) fn estimator(&self, vector: &[u8]) -> Estimator {
        let numbers = prepared(self.field, vector);
        let rotated = rotate(self.less_centre(&numbers));
        let square = product(&rotated, &rotated);
        let half = f64::from(LEVEL_MAX) / 2.0;
        let step = rotated
            .iter()
            .fold(f64::MIN_POSITIVE, |most, number| most.max(number.abs()))
            / half;
        let levels: Vec<u8> = rotated
            .iter()
            .map(|number| ((number / step + half).round() as u8).min(LEVEL_MAX))
            .collect();
        let of_signs = |four: &[u8], signs: usize| {
            let term = |bit: usize| {
                if signs >> bit & 1 == 1 {
                    four[bit]
                } else {
                    LEVEL_MAX - four[bit]
                }
            };
            (0..4).map(term).sum()
        };
        let table = |eight: &[u8]| {
            [&eight[..4], &eight[4..]]
                .map(|four| std::array::from_fn(|signs| of_signs(four, signs)))
        };
        Estimator {
            tables: levels.chunks(8).map(table).collect(),
            step: step as f32,
            middle: (half * levels.len() as f64) as f32,
            margin_per_scale: (-MARGIN * square.sqrt()) as f32,
            unit: match self.field.metric {
                Metric::L2 => [1.0, -square],
                Metric::Cosine => [2.0, -square],
                Metric::InnerProduct => [2.0, 2.0 * (product(&numbers, &self.centre) - 1.0)],
            },
        }
    }
}

impl Block<'_> {
    /// A bit for each slot that has a vector.
    pub(super) fn used(self) -> u32 {
        u32::from_le_bytes(self.0.as_chunks().0[0])
    }
}

impl Estimator {
    /// Each of a block's `estimates` less its margin of error. A vector with huge numbers has no estimate,
    /// so its floor is minus infinity.
    pub(super) fn floors(&self, Block(block): Block<'_>, estimates: &[f32; SLOTS]) -> [f32; SLOTS] {
        let scales = block[SCALES_AT..SIGNS_AT].as_chunks().0;
        std::array::from_fn(|slot| {
            let floor = estimates[slot] - f32::from_le_bytes(scales[slot]) * self.margin_per_scale;
            if floor.is_finite() {
                floor
            } else {
                f32::NEG_INFINITY
            }
        })
    }

    /// A vector whose floor is higher is very probably farther than `distance`.
    pub(super) fn bound(&self, distance: f64) -> f64 {
        self.unit[0] * distance + self.unit[1]
    }

    /// For each slot, a number that grows with its estimated distance.
    pub(super) fn estimate(&self, Block(block): Block<'_>) -> [f32; SLOTS] {
        let sums = sums(&self.tables, block[SIGNS_AT..].as_chunks().0);
        let factors = block[OFFSETS_AT..SIGNS_AT].as_chunks().0;
        std::array::from_fn(|slot| {
            let [offset, scale] = [factors[slot], factors[SLOTS + slot]].map(f32::from_le_bytes);
            offset + scale * self.step * (sums[slot] as f32 - self.middle)
        })
    }
}

/// For a cosine it has the length 1, so that the Euclidean distance gives the same order.
fn prepared(field: &VectorField, vector: &[u8]) -> Vec<f64> {
    let mut numbers = vector::numbers(field.element, vector);
    let length = product(&numbers, &numbers).sqrt();
    if field.metric == Metric::Cosine && length > 0.0 {
        numbers.iter_mut().for_each(|number| *number /= length);
    }
    numbers
}

fn product(left: &[f64], right: &[f64]) -> f64 {
    left.iter()
        .zip(right)
        .fold(0.0, |sum, (left, right)| sum + left * right)
}

/// Each round flips signs, shuffles, and mixes neighbours. Lengths and angles stay the same.
fn rotate(mut numbers: Vec<f64>) -> Vec<f64> {
    numbers.resize(numbers.len().next_multiple_of(MIXED), 0.0);
    for round in 0..ROUNDS {
        for at in 0..numbers.len() {
            let random = xxhash_rust::xxh3::xxh3_64(&((ROUNDS * at + round) as u64).to_le_bytes());
            // The transform multiplies a length by 8.
            numbers[at] *= [0.125, -0.125][random as usize & 1];
            numbers.swap(at, (((random >> 32) * (at as u64 + 1)) >> 32) as usize);
        }
        for half in (0..MIXED.ilog2()).map(|power| 1 << power) {
            for pairs in numbers.chunks_exact_mut(2 * half) {
                let (left, right) = pairs.split_at_mut(half);
                for (left, right) in left.iter_mut().zip(right) {
                    (*left, *right) = (*left + *right, *left - *right);
                }
            }
        }
    }
    numbers
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::search::schema::Element;

    fn field(metric: Metric) -> VectorField {
        VectorField {
            element: Element::Float32,
            dimensions: 100,
            metric,
            algorithm: "HNSW",
            parameters: Vec::new(),
        }
    }

    #[test]
    fn about_one_estimate_in_forty_exceeds_the_bound_of_its_distance() {
        let mut random = StdRng::seed_from_u64(1);
        for field in Metric::ALL.map(field) {
            let mut any =
                |_| vector::pack(&field, (0..100).map(|_| random.random_range(3.0..5.0))).unwrap();
            let (probe, vectors) = (any(0), Vec::from_iter((0..2000).map(any)));
            let coder = Coder::new(
                &field,
                &Coder::centre_of(&field, vectors.iter().map(|it| &it[..])),
            );
            let (estimator, distance) = (
                coder.estimator(&probe),
                vector::Distance::new(&field, &probe),
            );
            let mut block = vec![0; coder.block_bytes()];
            let exceeding = vectors
                .iter()
                .filter(|vector| {
                    coder.set(&mut block, 0, Some(vector));
                    let estimates = estimator.estimate(Block(&block));
                    f64::from(estimator.floors(Block(&block), &estimates)[0])
                        > estimator.bound(distance.to(vector))
                })
                .count();
            assert!(
                (20..80).contains(&exceeding),
                "{:?}: {exceeding}",
                field.metric
            );
        }
    }

    #[test]
    fn codes_never_change() {
        let mut blocks = Vec::new();
        for field in Metric::ALL.map(field) {
            let vectors = [1.0, -0.3, 0.0, f64::NAN].map(|factor| {
                vector::pack(&field, (0..100).map(|n| factor * f64::from(n * n % 17))).unwrap()
            });
            let coder = Coder::new(
                &field,
                &Coder::centre_of(&field, vectors.iter().map(|it| &it[..])),
            );
            let block = blocks.push_mut(vec![0; coder.block_bytes()]);
            for (slot, vector) in vectors.iter().enumerate() {
                coder.set(block, 9 * slot, Some(vector));
            }
        }
        assert_eq!(
            xxhash_rust::xxh3::xxh3_64(&blocks.concat()),
            1_277_654_811_795_767_657
        );
    }
}
