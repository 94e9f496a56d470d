//! The area of a search, and the score ranges that cover it.

use std::f64::consts::{FRAC_PI_2, PI};
use std::iter::once;
use std::ops::Range;

use libm::{asin, cos, sin};

use super::point::{AXIS_BITS, Axis, EARTH_RADIUS_M, LATITUDE, LONGITUDE, Point, interleave};

/// Widens the bounding box by more than any rounding error; about a metre.
const MARGIN_DEGREES: f64 = 1e-5;

#[derive(Debug, Clone, Copy)]
pub(super) struct Area {
    pub(super) centre: Point,
    pub(super) extent: Extent,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Extent {
    Circle {
        radius_m: f64,
    },
    /// The width is measured at each point's own latitude.
    Box {
        width_m: f64,
        height_m: f64,
    },
}

impl Area {
    /// The distance of `point` from the centre, if the area contains it.
    pub(super) fn distance_m(&self, point: Point) -> Option<f64> {
        let distance = || self.centre.distance_m(point);
        match self.extent {
            Extent::Circle { radius_m } => Some(distance()).filter(|m| *m <= radius_m),
            Extent::Box { width_m, height_m } => {
                let corner = Point {
                    latitude: point.latitude,
                    ..self.centre
                };
                (corner.distance_m(self.centre) <= height_m / 2.0
                    && corner.distance_m(point) <= width_m / 2.0)
                    .then(distance)
            }
        }
    }

    /// Disjoint score ranges that hold every point of the area: the geohash cell of the centre, and
    /// the neighbours that the bounding box overlaps. Nearer cells come first, for COUNT ANY.
    pub(super) fn score_ranges(&self) -> impl Iterator<Item = Range<f64>> {
        let Point {
            longitude,
            latitude,
        } = self.centre;
        let [east, north] = self
            .reach()
            .map(|angle| angle.to_degrees() + MARGIN_DEGREES);
        // Dropping this many bits per axis makes a cell at least as large as the reach.
        let bits = |axis: Axis, reach: f64| axis.cell(reach - axis.max).max(1).ilog2() + 1;
        let shift = bits(LONGITUDE, east)
            .max(bits(LATITUDE, north))
            .min(AXIS_BITS - 1);

        let row = |degrees| LATITUDE.cell(LATITUDE.clamp(degrees)) >> shift;
        let rows = distinct(
            row(latitude),
            (row(latitude - north)..=row(latitude + north)).rev(),
        );

        let column = |degrees| LONGITUDE.cell(degrees) >> shift;
        let antimeridian = column(LONGITUDE.max);
        let wrapped = (column(longitude - east)..=column(longitude + east))
            .rev()
            .map(|column| column.rem_euclid(antimeridian));
        let extra = (longitude.abs() + east >= LONGITUDE.max).then_some(antimeridian);
        let columns = distinct(column(longitude), wrapped.chain(extra));

        let mut cells: Vec<_> = rows
            .iter()
            .flat_map(|row| columns.iter().map(|column| (*column, *row)))
            .collect();
        cells.sort_by_key(|(column, row)| (*column != columns[0], *row != rows[0]));
        cells.into_iter().map(move |(column, row)| {
            let score = |code: u64| (code << (2 * shift)) as f64;
            let code = interleave(column, row);
            score(code)..score(code + 1)
        })
    }

    /// The greatest differences from the centre's longitude and latitude, in radians.
    fn reach(&self) -> [f64; 2] {
        let angle = |metres: f64| (metres / EARTH_RADIUS_M).min(PI);
        let span = |angle: f64, latitude: f64| asin((sin(angle) / cos(latitude)).min(1.0));
        let latitude = self.centre.latitude.abs().to_radians();
        match self.extent {
            Extent::Circle { radius_m } => match angle(radius_m) {
                // A circle around a pole has every longitude.
                radius if latitude + radius >= FRAC_PI_2 => [PI, radius],
                radius => [span(radius, latitude), radius],
            },
            Extent::Box { width_m, height_m } => {
                let north = angle(height_m / 2.0);
                let widest_at = (latitude + north).min(LATITUDE.max.to_radians());
                [2.0 * span(angle(width_m / 2.0) / 2.0, widest_at), north]
            }
        }
    }
}

/// A handful of cells without repetitions.
fn distinct(first: i64, others: impl Iterator<Item = i64>) -> Vec<i64> {
    let mut cells = Vec::new();
    for cell in once(first).chain(others) {
        if !cells.contains(&cell) {
            cells.push(cell);
        }
    }
    cells
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::data::random::Random;

    /// Each area is just large enough for its point. Some points lie on the edges of the map.
    #[test]
    fn exactly_one_range_holds_each_point_of_an_area() {
        let mut random = Random::new(1);
        let mut near = |point: Point, degrees: f64| {
            let mut offset = || (random.below(2_000_001) as f64 / 1e6 - 1.0) * degrees;
            Point {
                longitude: LONGITUDE.clamp(point.longitude + offset()),
                latitude: LATITUDE.clamp(point.latitude + offset() / 2.0),
            }
        };
        for round in 0..10_000 {
            let mut centre = near(Point::default(), 190.0);
            let score = near(centre, 360.0 / f64::from(1 << (round % 27))).score();
            if round % 5 == 0 {
                centre.longitude = -centre.longitude;
            }
            let point = Point::of_score(score);
            let corner = Point {
                latitude: point.latitude,
                ..centre
            };
            for extent in [
                Extent::Circle {
                    radius_m: centre.distance_m(point),
                },
                Extent::Circle {
                    radius_m: f64::INFINITY,
                },
                Extent::Box {
                    width_m: 2.0 * corner.distance_m(point),
                    height_m: 2.0 * corner.distance_m(centre),
                },
            ] {
                let area = Area { centre, extent };
                assert!(area.distance_m(point).is_some());
                let holding = area.score_ranges().filter(|range| range.contains(&score));
                assert_eq!(holding.count(), 1, "{area:?} {point:?}");
            }
        }
    }

    #[test]
    fn a_small_area_covers_few_scores() {
        let area = Area {
            centre: Point::default(),
            extent: Extent::Circle { radius_m: 1000.0 },
        };
        let scores: f64 = area
            .score_ranges()
            .map(|range| range.end - range.start)
            .sum();
        assert!(scores / ((1u64 << (2 * AXIS_BITS)) as f64) < 1e-7);
    }
}
