//! The clauses of a query that measure distances. They measure every candidate, unless a KNN clause may
//! choose some by their codes.

use std::hint::black_box;
use std::sync::Once;
use std::time::Duration;

use super::matcher::{AnyMatcher, Deferred, Found};
use super::{Budget, Hit, Matches, Searcher};
use crate::keyspace::collection::Row;
use crate::search::arguments::parse_count;
use crate::search::codes::{Block, Estimator, SLOTS, has_codes};
use crate::search::error::SearchError;
use crate::search::index::{DOCUMENTS, Index, VECTORS, terms};
use crate::search::query::{Nearest, Probe};
use crate::search::schema::{FieldKind, Format, VectorField};
use crate::search::vector::Distance;
use crate::storage::SharedValue;

/// This many bytes of a vector take as long as a scanned row.
const BYTES_PER_ROW: usize = 64;

/// About as many loads as a processor keeps in flight.
const LOADED_TOGETHER: usize = 16;

const CACHE_LINE_BYTES: usize = 64;

/// Finding one vector takes as long as a scan of this many.
const VECTORS_PER_TEST: u64 = 8;

/// The fewest candidates that are ranked exactly: in all, and for each neighbour.
const RANKED_MIN: usize = 200;
const RANKED_PER_NEIGHBOUR: usize = 10;

/// An exact scan that takes longer names the setting, once.
const SLOW_SCAN: Duration = Duration::from_millis(50);
static ADVICE: Once = Once::new();

/// Keeps the hits with the lowest scores. Ties go to the older document.
struct Lowest<T> {
    count: usize,
    hits: Vec<(Hit, T)>,
    /// No higher score is among them.
    bound: f64,
}

impl<T> Lowest<T> {
    fn new(count: usize, bound: f64) -> Self {
        Lowest {
            count,
            hits: Vec::new(),
            bound,
        }
    }

    fn offer(&mut self, hit: Hit, detail: T, budget: &Budget<'_>) -> Found<()> {
        if self.hits.len() / 2 > self.count {
            self.trim();
        }
        if hit.score <= self.bound {
            budget.push(&mut self.hits, (hit, detail))?;
        }
        Ok(())
    }

    fn trim(&mut self) {
        // A document with several vectors takes one place.
        self.hits.sort_unstable_by(|(left, _), (right, _)| {
            left.number
                .cmp(&right.number)
                .then(left.score.total_cmp(&right.score))
        });
        self.hits.dedup_by_key(|(hit, _)| hit.number);
        if self.hits.len() > self.count {
            let order = |(left, _): &(Hit, T), (right, _): &(Hit, T)| {
                left.score
                    .total_cmp(&right.score)
                    .then(left.number.cmp(&right.number))
            };
            let (_, (next, _), _) = self.hits.select_nth_unstable_by(self.count, order);
            self.bound = next.score;
            self.hits.truncate(self.count);
        }
    }

    fn finish(mut self) -> Vec<(Hit, T)> {
        self.trim();
        self.hits
    }
}

fn by_number<T>(hits: Vec<(Hit, T)>) -> Vec<Hit> {
    let mut hits = Vec::from_iter(hits.into_iter().map(|(hit, _)| hit));
    hits.sort_unstable_by_key(|hit| hit.number);
    hits
}

/// Documents with their estimates as scores, and the margins of those.
struct Candidates {
    likely: Vec<(Hit, f32)>,
    /// Each is measured only if it could still be among the nearest. Most of them would be read from the disk.
    others: Vec<(Hit, f32)>,
    estimator: Estimator,
}

/// The numbers of the documents in these slots of a block.
fn numbers_in(block: u64, mut slots: u32) -> impl Iterator<Item = u64> {
    std::iter::from_fn(move || {
        let slot = slots.trailing_zeros();
        slots &= slots.checked_sub(1)?;
        Some(block * SLOTS as u64 + u64::from(slot))
    })
}

impl<'s> Searcher<'s> {
    /// The nearest documents among the matches of `filter`, or among all.
    pub(super) fn nearest(
        &self,
        nearest: &Nearest,
        filter: Option<Matches<'_>>,
    ) -> Found<Vec<u64>> {
        let (probe, began) = (&nearest.probe, self.budget.elapsed());
        let FieldKind::Vector(field) = &self.schema.fields[probe.field].kind else {
            return Ok(Vec::new());
        };
        let among = filter.map(|filter| self.slots_of(filter)).transpose()?;
        let mut best = Lowest::new(nearest.count, f64::INFINITY);
        let mut measure = |hits: Option<&[Hit]>| {
            self.measure(probe, hits, |hit| best.offer(hit, (), self.budget))
        };
        match (self.candidates(nearest, field, among.as_deref())?, &among) {
            (
                Some(Candidates {
                    likely,
                    mut others,
                    estimator,
                }),
                _,
            ) => {
                measure(Some(&by_number(likely)))?;
                best.trim();
                others.retain(|(hit, margin)| {
                    hit.score - f64::from(*margin) <= estimator.bound(best.bound)
                });
                self.measure(probe, Some(&by_number(others)), |hit| {
                    best.offer(hit, (), self.budget)
                })?;
            }
            (None, None) => measure(None)?,
            (None, Some(among)) => {
                for blocks in among.chunks(256) {
                    let numbers = blocks
                        .iter()
                        .flat_map(|&(block, slots)| numbers_in(block, slots));
                    measure(Some(&numbers.map(Hit::of).collect::<Vec<_>>()))?;
                }
            }
        }
        if !self.budget.approximates
            && has_codes(field, Format::Second)
            && self.budget.elapsed().saturating_sub(began) > SLOW_SCAN
        {
            ADVICE.call_once(|| {
                tracing::warn!(
                    "an exact scan of an HNSW field was slow; --approximate-hnsw makes it faster"
                )
            });
        }
        self.name_distances(probe, &by_number(best.finish()))
    }

    /// The matches as blocks of codes, each with a bit for every match.
    fn slots_of(&self, mut filter: Matches<'_>) -> Found<Vec<(u64, u32)>> {
        let mut blocks: Vec<(u64, u32)> = Vec::new();
        while let Some(number) = filter.next_number()? {
            let (block, slot) = (number / SLOTS as u64, 1 << (number % SLOTS as u64));
            match blocks.last_mut() {
                Some(last) if last.0 == block => last.1 |= slot,
                _ => self.budget.push(&mut blocks, (block, slot))?,
            }
        }
        Ok(blocks)
    }

    /// The documents that are nearest by their codes; `None` if all have to be measured.
    fn candidates(
        &self,
        nearest: &Nearest,
        field: &VectorField,
        among: Option<&[(u64, u32)]>,
    ) -> Found<Option<Candidates>> {
        let probe = &nearest.probe;
        let coder = (self.budget.approximates && has_codes(field, self.schema.format))
            .then(|| self.index.coder(probe.field, field));
        let Some(coder) = coder.transpose()?.flatten() else {
            return Ok(None);
        };
        let total = match among {
            Some(among) => among
                .iter()
                .map(|(_, slots)| slots.count_ones() as usize)
                .sum(),
            None => self
                .index
                .ranks(VECTORS, &terms::of_field(probe.field))?
                .count(),
        };
        let of_field = field
            .parameters
            .iter()
            .find(|(name, _)| *name == "ef_runtime");
        let asked = probe
            .ef_runtime
            .or_else(|| parse_count(&of_field?.1))
            .unwrap_or(0);
        let count_min = RANKED_MIN
            .max(asked)
            .max(nearest.count.saturating_mul(RANKED_PER_NEIGHBOUR));
        let count = count_min.max(total.isqrt());
        if total <= count {
            return Ok(None);
        }
        let (estimator, bytes) = (coder.estimator(&probe.vector), coder.block_bytes());
        let (mut best, mut rest) = (
            Lowest::new(count, f32::MAX.into()),
            among.unwrap_or_default(),
        );
        let mut estimate = |block: u64, codes: &[u8], wanted: u32| {
            let (estimates, bound) = (estimator.estimate(Block(codes)), best.bound as f32);
            let near = estimates
                .iter()
                .rfold(0, |near, it| near << 1 | u32::from(*it <= bound));
            let slots = near & Block(codes).used() & wanted;
            for number in
                numbers_in(block, slots).filter(|number| self.is_live(*number, probe.field))
            {
                best.offer(
                    Hit {
                        number,
                        score: estimates[number as usize % SLOTS].into(),
                    },
                    estimator.margin(Block(codes), number as usize % SLOTS),
                    self.budget,
                )?;
            }
            self.budget.spend(bytes / BYTES_PER_ROW)
        };
        let per_row = coder.blocks_per_row();
        let mut estimate_row = |row: u64, codes: &[u8]| {
            while rest.first().is_some_and(|next| next.0 < row * per_row) {
                rest = &rest[1..];
            }
            let mut matches = rest.iter().peekable();
            for (block, codes) in (row * per_row..).zip(codes.chunks(bytes)) {
                if among.is_none() {
                    estimate(block, codes, u32::MAX)?;
                } else if let Some((_, slots)) = matches.next_if(|next| next.0 == block) {
                    estimate(block, codes, *slots)?;
                }
            }
            Ok(())
        };
        let mut rows = among.map(|among| Vec::from_iter(among.iter().map(|it| it.0 / per_row)));
        rows.iter_mut().for_each(Vec::dedup);
        let mut waiting = Waiting::default();
        self.index
            .code_rows(probe.field, rows.as_deref(), |number, row| {
                waiting.add(number, row, coder.row_bytes(), &mut estimate_row)
            })?;
        waiting.drain(&mut estimate_row)?;
        let mut likely = best.finish();
        likely.sort_by(|(left, _), (right, _)| left.score.total_cmp(&right.score));
        let others = likely.split_off(count_min.min(likely.len()));
        // A vector with huge numbers has no estimate.
        Ok((likely.len() >= nearest.count).then_some(Candidates {
            likely,
            others,
            estimator,
        }))
    }

    pub(super) fn within(&'s self, probe: &'s Probe, radius: f64) -> AnyMatcher<'s> {
        let find = move |only: Option<u64>| {
            let (only, mut near) = (only.map(Hit::of), Vec::new());
            self.measure(probe, only.as_ref().map(std::slice::from_ref), |hit| {
                if hit.score <= radius {
                    self.budget.push(&mut near, hit)
                } else {
                    Ok(())
                }
            })?;
            self.name_distances(probe, &near)
        };
        Deferred::boxed(
            self.index.len(DOCUMENTS) + 2,
            self.index.len(VECTORS) / VECTORS_PER_TEST,
            find,
        )
    }

    /// Keeps the distances that results can show, and returns their documents.
    fn name_distances(&self, probe: &Probe, measured: &[Hit]) -> Found<Vec<u64>> {
        self.budget.keep(size_of_val(measured))?;
        if let Some(name) = &probe.distance_name {
            let pairs = measured.iter().map(|hit| (hit.number, hit.score));
            self.distances
                .borrow_mut()
                .entry(name.clone())
                .or_default()
                .extend(pairs);
        }
        Ok(measured.iter().map(|hit| hit.number).collect())
    }

    /// Visits the candidates that have a vector, in order, each with its distance as the score. A
    /// document with several vectors is as near as the nearest.
    fn measure(
        &self,
        probe: &Probe,
        among: Option<&[Hit]>,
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
        let (mut waiting, index) = (Waiting::default(), self.definition.number);
        let ahead = self
            .view
            .reading_ahead(among.unwrap_or_default(), |view, hit| {
                Index::open(view, index)?.first_vector(probe.field, hit.number)
            });
        let mut ahead = ahead.peekable();
        self.index.rows_of(
            rows,
            among,
            |hit| hit.number,
            |number, row| {
                self.budget.spend(1 + field.bytes() / BYTES_PER_ROW)?;
                if !self.is_live(number, probe.field) {
                    return Ok(());
                }
                while ahead.next_if(|hit| hit.number <= number).is_some() {}
                waiting.add(number, row, field.bytes(), &mut measure)
            },
        )?;
        waiting.drain(&mut measure)?;
        current.map_or(Ok(()), visit)
    }
}

/// Cached vectors or rows of codes of one length that are not measured yet, with their numbers.
#[derive(Default)]
struct Waiting(Vec<(u64, SharedValue)>);

impl Waiting {
    /// Has `measure` called with the last `bytes` of the row's value, now or later, but in order.
    fn add(
        &mut self,
        number: u64,
        row: Row<'_>,
        bytes: usize,
        mut measure: impl FnMut(u64, &[u8]) -> Found<()>,
    ) -> Found<()> {
        let Some(shared) = row.shared_tail(bytes) else {
            self.drain(&mut measure)?;
            return row.with_tail(bytes, |value| measure(number, value))?;
        };
        self.0.push((number, shared));
        if self.0.len() < LOADED_TOGETHER {
            Ok(())
        } else {
            self.drain(measure)
        }
    }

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
