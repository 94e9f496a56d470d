//! The leaves of a query that name a range of terms: numbers, and positions within a radius.

use std::ops::Bound;

use libm::{asin, cos, sin};

use super::hits::{self, Hit};
use super::{Candidates, Need, ROWS_PER_DOCUMENT, Searcher};
use crate::keyspace::collection::damaged;
use crate::search::error::SearchError;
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
    pub(super) fn in_range(
        &self,
        node: &Node,
        among: Candidates<'_>,
    ) -> Result<Vec<Hit>, SearchError> {
        let (span, mut hits) = (Span::of(node), Vec::new());
        let ranks = self.index.ranks_between(POSTINGS, &span.from, &span.to)?;
        let are_few =
            |among: &&[Hit]| ((among.len() * ROWS_PER_DOCUMENT) as u64) < ranks.end - ranks.start;
        if let Some(candidates) = among.filter(are_few) {
            // The postings are in the order of their values, so a document is found by its own terms.
            self.summaries(candidates, Need::Summary, |hit, summary| {
                self.spend_on_document()?;
                let listing = self.index.listing(summary.key)?.ok_or_else(damaged)?;
                let is_within =
                    |term: &[u8]| *term >= *span.from && *term < *span.to && span.accepts(term);
                let matches = listing.terms()?.iter().any(|(term, _)| is_within(term));
                hits.extend(matches.then_some(Hit::of(hit.number)));
                Ok(())
            })?;
        } else {
            self.index.scan(POSTINGS, ranks, |key, _| {
                let (term, number) = terms::split_posting(key)?;
                if among.is_none_or(|among| hits::contains(among, number)) && span.accepts(term) {
                    self.budget.push(&mut hits, Hit::of(number))?;
                }
                self.budget.spend(2)
            })?;
        }
        hits.retain(|hit| !self.expired.has_lost(hit.number, span.field));
        // No hit has a score, so the sort need not be stable, which would take as much memory again.
        hits.sort_unstable_by_key(|hit| hit.number);
        hits.dedup_by_key(|hit| hit.number);
        Ok(hits)
    }
}

/// The great-circle distance between two pairs of longitude and latitude.
fn distance_m(from: (f64, f64), to: (f64, f64)) -> f64 {
    let haversine = |degrees: f64| sin(degrees.to_radians() / 2.0).powi(2);
    let across = cos(from.1.to_radians()) * cos(to.1.to_radians()) * haversine(to.0 - from.0);
    2.0 * EARTH_RADIUS_M * asin((haversine(to.1 - from.1) + across).sqrt().min(1.0))
}
