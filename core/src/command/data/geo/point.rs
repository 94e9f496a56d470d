//! Positions on the globe, their geohashes and their distances.
//!
//! Scores must equal Redis's bit for bit, so the order of floating-point operations matters.
//! Trigonometry comes from the `libm` crate, which gives the same result on every node.

use libm::{asin, cos, sin};

/// The radius of the sphere that Redis uses.
pub(super) const EARTH_RADIUS_M: f64 = 6_372_797.560_856;

/// The bits per axis in a score.
pub(super) const AXIS_BITS: u32 = 26;
const AXIS_CELLS: f64 = (1u64 << AXIS_BITS) as f64;

pub(super) const LONGITUDE: Axis = Axis { max: 180.0 };
/// The latitudes of the Web Mercator projection.
pub(super) const LATITUDE: Axis = Axis { max: 85.051_128_78 };

/// The degrees from `-max` to `max`, divided into equal cells.
#[derive(Debug, Clone, Copy)]
pub(super) struct Axis {
    pub(super) max: f64,
}

impl Axis {
    /// The cell of a coordinate. `max` itself falls into an extra cell after the last.
    pub(super) fn cell(self, degrees: f64) -> i64 {
        ((degrees + self.max) / (2.0 * self.max) * AXIS_CELLS).floor() as i64
    }

    pub(super) fn clamp(self, degrees: f64) -> f64 {
        degrees.clamp(-self.max, self.max)
    }

    fn centre(self, cell: u64) -> f64 {
        let edge = |cell: u64| cell as f64 / AXIS_CELLS * (2.0 * self.max) - self.max;
        self.clamp((edge(cell) + edge(cell + 1)) / 2.0)
    }
}

/// A position in degrees.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Point {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

impl Point {
    /// The centre of a score's cell. ZADD can store any score, so each one has a position.
    pub(super) fn of_score(score: f64) -> Point {
        let bits = if score < 0.0 {
            score as i64 as u64
        } else {
            score as u64
        };
        Point {
            longitude: LONGITUDE.centre(even_bits(bits >> 1)),
            latitude: LATITUDE.centre(even_bits(bits)),
        }
    }

    pub(super) fn score(self) -> f64 {
        self.hash(LATITUDE) as f64
    }

    /// The standard geohash, whose latitudes reach the poles. Redis pads ten digits with a zero.
    pub(super) fn geohash(self) -> [u8; 11] {
        const DIGITS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let padded = self.hash(Axis { max: 90.0 }) >> 2 << 5;
        std::array::from_fn(|at| DIGITS[(padded >> (50 - 5 * at)) as usize % DIGITS.len()])
    }

    /// The great-circle distance, by the haversine formula.
    pub(super) fn distance_m(self, to: Point) -> f64 {
        let (start, end) = (self.latitude.to_radians(), to.latitude.to_radians());
        let east = sin((to.longitude.to_radians() - self.longitude.to_radians()) / 2.0);
        if east == 0.0 {
            return EARTH_RADIUS_M * (end - start).abs();
        }
        let north = sin((end - start) / 2.0);
        let haversine = north * north + cos(start) * cos(end) * east * east;
        2.0 * EARTH_RADIUS_M * asin(haversine.sqrt().min(1.0))
    }

    fn hash(self, latitude: Axis) -> u64 {
        interleave(LONGITUDE.cell(self.longitude), latitude.cell(self.latitude))
    }
}

/// The Morton code of a cell: the column in the odd bits and the row in the even ones.
pub(super) fn interleave(column: i64, row: i64) -> u64 {
    let spread = |cell: i64| (0..32).fold(0, |code, bit| code | (cell as u64 & 1 << bit) << bit);
    spread(column) << 1 | spread(row)
}

fn even_bits(code: u64) -> u64 {
    (0..32).fold(0, |cell, bit| cell | (code >> bit) & (1 << bit))
}
