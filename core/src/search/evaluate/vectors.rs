//! The clauses of a query that measure distances. They scan every candidate, so they are exact.

use std::hint::black_box;

use super::hits::{self, Hit};
use super::{Candidates, Searcher};
use crate::search::error::SearchError;
use crate::search::index::{VECTORS, terms};
use crate::search::query::{Nearest, Probe};
use crate::search::schema::FieldKind;
use crate::search::vector::Distance;
use crate::storage::SharedValue;

/// This many bytes of a vector take as long as a scanned row.
const BYTES_PER_ROW: usize = 64;

/// About as many loads as a processor keeps in flight.
const LOADED_TOGETHER: usize = 16;

const CACHE_LINE_BYTES: usize = 64;

impl Searcher<'_> {
    /// The nearest candidates, with the scores that they have. Ties go to the older document.
    pub(super) fn nearest(
        &self,
        nearest: &Nearest,
        among: Candidates<'_>,
    ) -> Result<Vec<Hit>, SearchError> {
        let mut best = Vec::new();
        let trim = |best: &mut Vec<Hit>| {
            if best.len() > nearest.count {
                let order = |left: &Hit, right: &Hit| {
                    left.score
                        .total_cmp(&right.score)
                        .then(left.number.cmp(&right.number))
                };
                best.select_nth_unstable_by(nearest.count, order);
                best.truncate(nearest.count);
            }
        };
        self.measure(&nearest.probe, among, |measured| {
            if best.len() / 2 > nearest.count.max(128) {
                trim(&mut best);
            }
            self.budget.push(&mut best, measured)
        })?;
        trim(&mut best);
        let mut hits = self.name_distances(&nearest.probe, hits::normalize(best))?;
        hits::add_scores(&mut hits, among.unwrap_or_default());
        Ok(hits)
    }

    pub(super) fn within(
        &self,
        probe: &Probe,
        radius: f64,
        among: Candidates<'_>,
    ) -> Result<Vec<Hit>, SearchError> {
        let mut near = Vec::new();
        self.measure(probe, among, |measured| {
            if measured.score <= radius {
                self.budget.push(&mut near, measured)
            } else {
                Ok(())
            }
        })?;
        self.name_distances(probe, near)
    }

    /// Keeps the distances that results can show, and returns their documents.
    fn name_distances(&self, probe: &Probe, measured: Vec<Hit>) -> Result<Vec<Hit>, SearchError> {
        let documents = hits::without(&measured, &[]);
        if let Some(name) = &probe.distance_name {
            self.budget.keep(size_of_val(&measured[..]))?;
            self.distances.borrow_mut().insert(name.clone(), measured);
        }
        Ok(documents)
    }

    /// Visits the candidates that have a vector, in order, each with its distance as the score. A
    /// document with several vectors is as near as the nearest.
    fn measure(
        &self,
        probe: &Probe,
        among: Candidates<'_>,
        mut visit: impl FnMut(Hit) -> Result<(), SearchError>,
    ) -> Result<(), SearchError> {
        let FieldKind::Vector(field) = &self.schema.fields[probe.field].kind else {
            return Ok(());
        };
        let (distance, prefix) = (
            Distance::new(field, &probe.vector),
            terms::of_field(probe.field),
        );
        let rows = (VECTORS, &prefix[..], self.index.ranks(VECTORS, &prefix)?);
        let mut current: Option<Hit> = None;
        let mut measure = |number, vector: &[u8]| {
            let score = distance.to(vector);
            match &mut current {
                Some(same) if same.number == number => same.score = same.score.min(score),
                _ => current
                    .replace(Hit { number, score })
                    .map_or(Ok(()), &mut visit)?,
            }
            Ok(())
        };
        let mut waiting = Waiting::default();
        self.index.rows_of(
            rows,
            among,
            |hit| hit.number,
            |number, row| {
                self.budget.spend(1 + field.bytes() / BYTES_PER_ROW)?;
                if !self.is_live(number, probe.field) {
                    return Ok(());
                }
                let Some(vector) = row.shared_tail(field.bytes()) else {
                    waiting.drain(&mut measure)?;
                    return row.with_tail(field.bytes(), |vector| measure(number, vector))?;
                };
                waiting.0.push((number, vector));
                match waiting.0.len() < LOADED_TOGETHER {
                    true => Ok(()),
                    false => waiting.drain(&mut measure),
                }
            },
        )?;
        waiting.drain(&mut measure)?;
        current.map_or(Ok(()), visit)
    }
}

/// Cached vectors of one length that are not measured yet, with the numbers of their documents.
#[derive(Default)]
struct Waiting(Vec<(u64, SharedValue)>);

impl Waiting {
    /// Each vector is an allocation of its own, and too short for the processor to learn to load
    /// ahead. Reading one cache line of each in turn overlaps their waits for main memory.
    fn drain(
        &mut self,
        mut measure: impl FnMut(u64, &[u8]) -> Result<(), SearchError>,
    ) -> Result<(), SearchError> {
        let Some(bytes) = self.0.first().map(|(_, vector)| vector.len()) else {
            return Ok(());
        };
        let vectors = Vec::from_iter(self.0.iter().map(|(_, vector)| &vector[..]));
        for at in (0..bytes).step_by(CACHE_LINE_BYTES) {
            black_box(vectors.iter().fold(0, |sum, vector| sum ^ vector[at]));
        }
        (self.0.drain(..)).try_for_each(|(number, vector)| measure(number, &vector))
    }
}
