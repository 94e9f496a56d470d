//! Distances between vectors, which are packed little-endian numbers at any alignment.

use std::ops::{Add, Mul, Range, Sub};

use rustc_apfloat::ieee::{BFloat, Double, Half};
use rustc_apfloat::{Float, FloatConvert};

use super::schema::{Element, Metric, VectorField};

/// Independent sums let the compiler use vector instructions without reordering additions.
const LANES: usize = 16;

/// Squares of lengths that FLOAT32 can sum without an overflow or a loss of digits.
const SAFE_SQUARES: Range<f64> = 1e-30..1e30;

/// Measures distances from one vector. [`super::number::text`] prints them.
#[derive(Debug, Clone)]
pub(crate) struct Distance {
    element: Element,
    metric: Metric,
    /// The probe's numbers, unless they are FLOAT64.
    singles: Vec<f32>,
    /// The probe's numbers, if they are FLOAT64.
    doubles: Vec<f64>,
    /// The square of the probe's length.
    square: f64,
}

impl Distance {
    pub(crate) fn new(field: &VectorField, probe: &[u8]) -> Distance {
        let (mut singles, mut doubles) = (Vec::new(), Vec::new());
        match field.element {
            Element::Float32 => singles = unpack(probe, f32::from_le_bytes),
            Element::Float16 => singles = unpack(probe, read_float16),
            Element::BFloat16 => singles = unpack(probe, read_bfloat16),
            Element::Float64 => doubles = unpack(probe, f64::from_le_bytes),
        }
        // Summed like the other vector's, so that a vector's cosine with itself is exactly 1.
        let square = sum(&singles, &singles, |a, b| a * b) + sum(&doubles, &doubles, |a, b| a * b);
        Distance {
            element: field.element,
            metric: field.metric,
            singles,
            doubles,
            square,
        }
    }

    /// The squared Euclidean distance, or 1 minus the inner product or the cosine.
    ///
    /// Never NaN: a zero vector has the cosine 0, and a vector with a NaN is infinitely far.
    pub(crate) fn to(&self, vector: &[u8]) -> f64 {
        let single = |distance: f64| f64::from(distance as f32);
        let distance = match self.element {
            Element::Float32 => single(self.measure(&self.singles, vector, f32::from_le_bytes)),
            Element::Float16 => single(self.measure(&self.singles, vector, read_float16)),
            Element::BFloat16 => single(self.measure(&self.singles, vector, read_bfloat16)),
            Element::Float64 => self.measure(&self.doubles, vector, f64::from_le_bytes),
        };
        if distance.is_nan() {
            f64::INFINITY
        } else {
            distance
        }
    }

    fn measure<T: Number, const N: usize>(
        &self,
        probe: &[T],
        vector: &[u8],
        read: impl Fn([u8; N]) -> T,
    ) -> f64 {
        let vector = vector.as_chunks::<N>().0;
        let product = || sum(probe, vector, |a, b| a * read(b));
        match self.metric {
            Metric::L2 => sum(probe, vector, |a, b| (a - read(b)) * (a - read(b))),
            Metric::InnerProduct => 1.0 - product(),
            Metric::Cosine => {
                let squares = [self.square, sum(probe, vector, |_, b| read(b) * read(b))];
                let cosine = if squares.iter().all(|square| SAFE_SQUARES.contains(square)) {
                    product() / (squares[0] * squares[1]).sqrt()
                } else {
                    let vector = vector.iter().map(|&number| read(number).into());
                    scaled_cosine(probe.iter().map(|&number| number.into()), vector)
                };
                (1.0 - cosine).clamp(0.0, 2.0)
            }
        }
    }
}

/// The cosine of vectors whose squares would overflow or vanish. Their lengths do not matter to it.
#[cold]
fn scaled_cosine(
    left: impl Iterator<Item = f64> + Clone,
    right: impl Iterator<Item = f64> + Clone,
) -> f64 {
    let larger = |largest: f64, number: f64| largest.max(number.abs());
    let left_scale = left.clone().fold(f64::MIN_POSITIVE, larger);
    let right_scale = right.clone().fold(f64::MIN_POSITIVE, larger);
    let (mut product, mut left_square, mut right_square) = (0.0, 0.0, 0.0);
    for (a, b) in left.zip(right) {
        let (a, b) = (a / left_scale, b / right_scale);
        product += a * b;
        left_square += a * a;
        right_square += b * b;
    }
    match left_square * right_square {
        0.0 => 0.0,
        squares => product / squares.sqrt(),
    }
}

trait Number:
    Copy + Default + Into<f64> + Add<Output = Self> + Sub<Output = Self> + Mul<Output = Self>
{
}

impl Number for f32 {}
impl Number for f64 {}

#[inline]
fn sum<T: Number, U: Copy>(left: &[T], right: &[U], term: impl Fn(T, U) -> T) -> f64 {
    let (left, left_rest) = left.as_chunks::<LANES>();
    let (right, right_rest) = right.as_chunks::<LANES>();
    let mut sums = [T::default(); LANES];
    for (left, right) in left.iter().zip(right) {
        for lane in 0..LANES {
            sums[lane] = sums[lane] + term(left[lane], right[lane]);
        }
    }
    let rest = left_rest.iter().zip(right_rest).map(|(&a, &b)| term(a, b));
    sums.into_iter().chain(rest).map(Into::<f64>::into).sum()
}

pub(super) fn numbers(element: Element, vector: &[u8]) -> Vec<f64> {
    match element {
        Element::Float32 => unpack(vector, |bytes| f32::from_le_bytes(bytes).into()),
        Element::Float16 => unpack(vector, |bytes| read_float16(bytes).into()),
        Element::BFloat16 => unpack(vector, |bytes| read_bfloat16(bytes).into()),
        Element::Float64 => unpack(vector, f64::from_le_bytes),
    }
}

fn unpack<T, const N: usize>(vector: &[u8], read: impl Fn([u8; N]) -> T) -> Vec<T> {
    vector
        .as_chunks::<N>()
        .0
        .iter()
        .copied()
        .map(read)
        .collect()
}

#[inline]
fn read_float16(bytes: [u8; 2]) -> f32 {
    // 2 to the power of 112, the difference between the biases of the two exponents.
    const REBIAS: f32 = f32::from_bits((127 + 112) << 23);
    let bits = u32::from(u16::from_le_bytes(bytes));
    let magnitude = f32::from_bits((bits & 0x7fff) << 13) * REBIAS;
    let not_finite = if bits & 0x7c00 == 0x7c00 {
        0x7f80_0000
    } else {
        0
    };
    f32::from_bits(magnitude.to_bits() | not_finite | ((bits & 0x8000) << 16))
}

#[inline]
fn read_bfloat16(bytes: [u8; 2]) -> f32 {
    f32::from_bits(u32::from(u16::from_le_bytes(bytes)) << 16)
}

/// Packs numbers, each rounded to the nearest. `None` unless there is one for each dimension.
pub(crate) fn pack(field: &VectorField, numbers: impl Iterator<Item = f64>) -> Option<Vec<u8>> {
    let mut packed = Vec::with_capacity(field.bytes());
    for number in numbers.take(field.dimensions + 1) {
        match field.element {
            Element::Float32 => packed.extend((number as f32).to_le_bytes()),
            Element::Float64 => packed.extend(number.to_le_bytes()),
            Element::Float16 => packed.extend(narrow::<Half>(number)),
            Element::BFloat16 => packed.extend(narrow::<BFloat>(number)),
        }
    }
    (packed.len() == field.bytes()).then_some(packed)
}

fn narrow<T: Float>(number: f64) -> [u8; 2]
where
    Double: FloatConvert<T>,
{
    let narrowed: T = Double::from_bits(number.to_bits().into())
        .convert(&mut false)
        .value;
    (narrowed.to_bits() as u16).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn field(element: Element, metric: Metric, dimensions: usize) -> VectorField {
        VectorField {
            element,
            dimensions,
            metric,
            algorithm: "FLAT",
            parameters: Vec::new(),
        }
    }

    fn distance(element: Element, metric: Metric, from: &[f64], to: &[f64]) -> f64 {
        let field = field(element, metric, from.len());
        let packed = |numbers: &[f64]| pack(&field, numbers.iter().copied()).unwrap();
        let unaligned = [vec![0], packed(to)].concat();
        Distance::new(&field, &packed(from)).to(&unaligned[1..])
    }

    #[test]
    fn distances_follow_their_definitions() {
        for dimensions in [1, 15, 16, 17, 50] {
            let a: Vec<_> = (0..dimensions).map(|i| f64::from(i % 7) - 2.5).collect();
            let b: Vec<_> = (0..dimensions)
                .map(|i| f64::from(i % 5) * 0.25 + 1.0)
                .collect();
            let dot = |a: &[f64], b: &[f64]| a.iter().zip(b).map(|(a, b)| a * b).sum::<f64>();
            let (ab, aa, bb) = (dot(&a, &b), dot(&a, &a), dot(&b, &b));
            for element in Element::ALL {
                for (metric, expected) in [
                    (Metric::L2, aa + bb - 2.0 * ab),
                    (Metric::InnerProduct, 1.0 - ab),
                    (Metric::Cosine, 1.0 - ab / (aa * bb).sqrt()),
                ] {
                    let error = distance(element, metric, &a, &b) - expected;
                    assert!(error.abs() < 1e-6, "{element:?} {metric:?} {dimensions}");
                }
            }
        }
    }

    #[test]
    fn odd_vectors_have_ordered_distances() {
        let some: Vec<_> = (1..40).map(|i| f64::from(i).sqrt()).collect();
        for element in Element::ALL {
            assert_eq!(distance(element, Metric::Cosine, &some, &some), 0.0);
            assert_eq!(distance(element, Metric::Cosine, &[0.0], &[1.0]), 1.0);
            assert_eq!(distance(element, Metric::Cosine, &[1.0], &[0.0]), 1.0);
            for metric in Metric::ALL {
                assert_eq!(
                    distance(element, metric, &[1.0], &[f64::NAN]),
                    f64::INFINITY
                );
            }
        }
    }

    #[test]
    fn a_cosine_does_not_depend_on_the_lengths() {
        for (element, huge) in [(Element::Float32, 1e30), (Element::Float64, 1e300)] {
            for (a, b) in [(huge, 1.0), (huge, huge), (1.0, 1.0 / huge)] {
                let measured = distance(element, Metric::Cosine, &[a, 0.0], &[3.0 * b, 4.0 * b]);
                assert!((measured - 0.4).abs() < 1e-6, "{element:?} {a} {b}");
            }
        }
    }

    #[test]
    fn packing_is_pinned() {
        let packed = |element, numbers: &[f64]| {
            pack(&field(element, Metric::L2, 2), numbers.iter().copied())
        };
        assert_eq!(
            packed(Element::Float16, &[0.1, -2.0]).unwrap(),
            [0x66, 0x2e, 0, 0xc0]
        );
        assert_eq!(
            packed(Element::BFloat16, &[0.1, -2.0]).unwrap(),
            [0xcd, 0x3d, 0, 0xc0]
        );
        assert_eq!(packed(Element::Float32, &[1.0]), None);
        assert_eq!(packed(Element::Float32, &[1.0; 3]), None);
    }

    #[test]
    fn every_float16_is_read_exactly() {
        for bits in (0..=u16::MAX).filter(|bits| bits & 0x7fff <= 0x7c00) {
            let bytes = bits.to_le_bytes();
            assert_eq!(narrow::<Half>(read_float16(bytes).into()), bytes);
        }
    }
}
