//! Numeric ranges and circles, for the query language and for FILTER and GEOFILTER.

use std::ops::Bound;

use super::Node;
use crate::resp::number::parse_double;
use crate::resp::{Reply, refusal};
use crate::search::arguments::{keyword, shown};

/// The numbers between two bounds. A `(` before a bound excludes it.
pub(in crate::search) fn range(field: usize, min: &[u8], max: &[u8]) -> Result<Node, Reply> {
    Ok(Node::Range {
        field,
        min: bound(min, "lower")?,
        max: bound(max, "upper")?,
    })
}

fn bound(text: &[u8], side: &str) -> Result<Bound<f64>, Reply> {
    let bound = match text {
        [b'(', number @ ..] => parse_double(number).map(Bound::Excluded),
        _ => parse_double(text).map(Bound::Included),
    };
    bound.ok_or_else(|| Reply::error(format!("Bad {side} range: {}", shown(text))))
}

/// A circle from its longitude, latitude, radius and unit.
pub(in crate::search) fn circle(field: usize, parts: [&[u8]; 4]) -> Result<Node, Reply> {
    let [longitude, latitude, radius, unit] = parts;
    let number = |text, min: f64, max: f64, what| {
        let number = parse_double(text).filter(|number| (min..=max).contains(number));
        number.ok_or_else(|| Reply::error(format!("Invalid GeoFilter {what}")))
    };
    let unit_m = match keyword(unit).as_str() {
        "M" => 1.0,
        "KM" => 1000.0,
        "MI" => 1609.34,
        "FT" => 0.3048,
        _ => return refusal("Invalid GeoFilter unit"),
    };
    Ok(Node::Radius {
        field,
        longitude: number(longitude, -180.0, 180.0, "lat/lon")?,
        latitude: number(latitude, -90.0, 90.0, "lat/lon")?,
        radius_m: number(radius, 0.0, f64::MAX, "radius")? * unit_m,
    })
}
