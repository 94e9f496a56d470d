//! The leaves of a query that name a range of terms: numbers, and positions within a radius.

use std::ops::Bound;

use libm::{asin, cos, sin};

use super::matcher::{AnyMatcher, Deferred, Found};
use super::{ROWS_PER_DOCUMENT, Searcher};
use crate::keyspace::collection::damaged;
use crate::search::index::{POSTINGS, terms};
use crate::search::query::Node;

/// The radius of the sphere that Redis uses.
const EARTH_RADIUS_M: f64 = 6_372_797.560_856;

/// The terms that a range or a radius stands for.
pub(super) struct Span {
    field: usize,
    pub(super) from: Vec<u8>,
    /// Excluded.
    pub(super) to: Vec<u8>,
    /// A longitude, a latitude and a radius in metres. The terms are then a band of latitudes.
    circle: Option<(f64, f64, f64)>,
}

impl Span {
    /// # Panics
    ///
    /// Unless `node` is a range or a radius.
    pub(super) fn of(node: &Node) -> Span {
        let (field, min, max, circle) = match *node {
            Node::Range { field, min, max } => (field, min, max, None),
            Node::Radius {
                field,
                longitude,
                latitude,
                radius_m,
            } => {
                // The margin covers rounding.
                let reach = (radius_m / EARTH_RADIUS_M).to_degrees() + 1e-9;
                let [min, max] = [latitude - reach, latitude + reach].map(Bound::Included);
                (field, min, max, Some((longitude, latitude, radius_m)))
            }
            _ => unreachable!("the node has no span"),
        };
        let at = |value| terms::of_number(field, value);
        let from = match min {
            Bound::Included(value) => at(value),
            Bound::Excluded(value) => terms::after(&at(value)),
            Bound::Unbounded => at(f64::NEG_INFINITY),
        };
        let to = match max {
            Bound::Included(value) => terms::after(&at(value)),
            Bound::Excluded(value) => at(value),
            Bound::Unbounded => terms::after(&at(f64::INFINITY)),
        };
        Span {
            field,
            from,
            to,
            circle,
        }
    }

    /// Whether a term between `from` and `to` is also within the circle.
    fn accepts(&self, term: &[u8]) -> bool {
        self.circle.is_none_or(|(longitude, latitude, radius_m)| {
            terms::position_of(term)
                .is_some_and(|position| distance_m((longitude, latitude), position) <= radius_m)
        })
    }
}

impl Searcher<'_> {
    /// The postings are in the order of their values, so a single document is tested by its own terms.
    pub(super) fn in_range(&self, node: &Node) -> Found<AnyMatcher<'_>> {
        let span = Span::of(node);
        let ranks = self.index.ranks_between(POSTINGS, &span.from, &span.to)?;
        let postings = ranks.end - ranks.start;
        let find = move |only: Option<u64>| {
            let mut numbers = Vec::new();
            if let Some(number) = only {
                self.spend_on_document()?;
                let listing = self
                    .index
                    .listing(&self.index.key_of(number)?)?
                    .ok_or_else(damaged)?;
                let is_within =
                    |term: &[u8]| *term >= *span.from && *term < *span.to && span.accepts(term);
                let matches = listing
                    .terms(self.schema.format)?
                    .iter()
                    .any(|(term, _)| is_within(term));
                numbers.extend(matches.then_some(number));
            } else {
                self.index.scan(POSTINGS, ranks.clone(), |key, _| {
                    let (term, number) = terms::split_posting(key)?;
                    if span.accepts(term) {
                        self.budget.push(&mut numbers, number)?;
                    }
                    self.budget.spend(2)
                })?;
                self.budget.keep(size_of_val(&numbers[..]))?;
            }
            numbers.retain(|number| !self.expired.has_lost(*number, span.field));
            Ok(numbers)
        };
        Ok(Deferred::boxed(
            postings,
            postings / ROWS_PER_DOCUMENT as u64,
            find,
        ))
    }
}

/// The great-circle distance between two pairs of longitude and latitude.
fn distance_m(from: (f64, f64), to: (f64, f64)) -> f64 {
    let haversine = |degrees: f64| sin(degrees.to_radians() / 2.0).powi(2);
    let across = cos(from.1.to_radians()) * cos(to.1.to_radians()) * haversine(to.0 - from.0);
    2.0 * EARTH_RADIUS_M * asin((haversine(to.1 - from.1) + across).sqrt().min(1.0))
}
