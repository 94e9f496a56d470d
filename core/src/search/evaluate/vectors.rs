//! The clauses of a query that measure distances. They measure every candidate, unless a KNN clause may
//! rule some out by their codes.
//!
//! That takes two passes. The first measures the vectors with the lowest estimates, which shows how near a
//! neighbour must be. The second measures every other vector that could be so near. Between them a query
//! holds one number for each block of codes, however many vectors are in doubt.

use std::collections::BTreeSet;
use std::hint::black_box;
use std::sync::Once;
use std::time::Duration;

use super::matcher::{AnyMatcher, Deferred, Found};
use super::{Budget, Hit, Matches, Searcher};
use crate::keyspace::collection::Row;
use crate::search::arguments::parse_count;
use crate::search::codes::{Block, Coder, SLOTS, has_codes};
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

/// The candidates of this many blocks of codes are measured together.
const BLOCKS_PER_BATCH: usize = 256;

/// An exact scan that takes longer names the setting, once.
const SLOW_SCAN: Duration = Duration::from_millis(50);
static ADVICE: Once = Once::new();

/// Keeps the hits with the lowest scores. Ties go to the older document.
struct Lowest {
    count: usize,
    hits: Vec<Hit>,
    /// No higher score is among them.
    bound: f64,
}

impl Lowest {
    fn new(count: usize, bound: f64) -> Self {
        Lowest {
            count,
            hits: Vec::new(),
            bound,
        }
    }

    fn offer(&mut self, hit: Hit, budget: &Budget<'_>) -> Found<()> {
        if self.hits.len() / 2 > self.count {
            self.trim();
        }
        if hit.score <= self.bound {
            budget.push(&mut self.hits, hit)?;
        }
        Ok(())
    }

    fn trim(&mut self) {
        // A document with several vectors takes one place.
        self.hits.sort_unstable_by(|left, right| {
            left.number
                .cmp(&right.number)
                .then(left.score.total_cmp(&right.score))
        });
        self.hits.dedup_by_key(|hit| hit.number);
        if self.hits.len() > self.count {
            let order = |left: &Hit, right: &Hit| {
                left.score
                    .total_cmp(&right.score)
                    .then(left.number.cmp(&right.number))
            };
            let (_, next, _) = self.hits.select_nth_unstable_by(self.count, order);
            self.bound = next.score;
            self.hits.truncate(self.count);
        }
    }

    /// The hits in the order of their numbers.
    fn finish(mut self) -> Vec<Hit> {
        self.trim();
        self.hits.sort_unstable_by_key(|hit| hit.number);
        self.hits
    }
}

/// The candidates in a block of codes, and the lowest of their floors.
struct BlockFloor {
    block: u64,
    slots: u32,
    floor: f32,
}

/// One entry for each block, in order. Documents with several vectors have given their block several.
fn merged(mut blocks: Vec<BlockFloor>) -> Vec<BlockFloor> {
    blocks.sort_unstable_by_key(|block| block.block);
    blocks.dedup_by(|next, kept| {
        let is_same = next.block == kept.block;
        if is_same {
            kept.slots |= next.slots;
            kept.floor = kept.floor.min(next.floor);
        }
        is_same
    });
    blocks
}

/// A bit for each slot whose value is at most `limit`.
fn slots_up_to(values: &[f32; SLOTS], limit: f32) -> u32 {
    values
        .iter()
        .rfold(0, |slots, value| slots << 1 | u32::from(*value <= limit))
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
        if let Some((coder, count)) = self.approximation(nearest, field, among.as_deref())? {
            self.measure_by_codes(probe, &coder, count, among.as_deref(), &mut best)?;
        } else if let Some(among) = among {
            for blocks in among.chunks(BLOCKS_PER_BATCH) {
                let hits: Vec<Hit> = blocks
                    .iter()
                    .flat_map(|&(block, slots)| numbers_in(block, slots))
                    .map(Hit::of)
                    .collect();
                self.measure(probe, Some(&hits), |hit| best.offer(hit, self.budget))?;
            }
        } else {
            self.measure(probe, None, |hit| best.offer(hit, self.budget))?;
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
        self.name_distances(probe, &best.finish())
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

    /// The field's coder, and how many documents the first pass measures. `None` if all have to be measured.
    fn approximation<'f>(
        &self,
        nearest: &Nearest,
        field: &'f VectorField,
        among: Option<&[(u64, u32)]>,
    ) -> Found<Option<(Coder<'f>, usize)>> {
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
        let count = RANKED_MIN
            .max(asked)
            .max(nearest.count.saturating_mul(RANKED_PER_NEIGHBOUR));
        Ok((total > count).then_some((coder, count)))
    }

    /// Offers `best` the `count` documents with the lowest estimates, and all that their codes cannot rule out.
    fn measure_by_codes(
        &self,
        probe: &Probe,
        coder: &Coder<'_>,
        count: usize,
        among: Option<&[(u64, u32)]>,
        best: &mut Lowest,
    ) -> Found<()> {
        let estimator = coder.estimator(&probe.vector);
        let mut likely = Lowest::new(count, f32::MAX.into());
        let mut blocks = Vec::new();
        self.scan_codes(probe.field, coder, among, |block, codes, slots| {
            let estimates = estimator.estimate(codes);
            for number in numbers_in(block, slots & slots_up_to(&estimates, likely.bound as f32)) {
                if self.is_live(number, probe.field) {
                    let score = estimates[number as usize % SLOTS].into();
                    likely.offer(Hit { number, score }, self.budget)?;
                }
            }
            let floors = estimator.floors(codes, &estimates);
            let floor = numbers_in(0, slots)
                .map(|slot| floors[slot as usize])
                .fold(f32::INFINITY, f32::min);
            self.budget.push(
                &mut blocks,
                BlockFloor {
                    block,
                    slots,
                    floor,
                },
            )
        })?;
        let likely = likely.finish();
        self.measure(probe, Some(&likely), |hit| best.offer(hit, self.budget))?;

        // Similar vectors share their error. If it is beyond the margin, the measured neighbours would rule
        // out all of them, so the limit stays above the lowest estimates too.
        let mut estimates: Vec<f64> = likely.iter().map(|hit| hit.score).collect();
        estimates.sort_unstable_by(f64::total_cmp);
        let limit_min = estimates.get(best.count).copied().unwrap_or(f64::INFINITY);

        for batch in merged(blocks).chunks(BLOCKS_PER_BATCH) {
            best.trim();
            let limit = estimator.bound(best.bound).max(limit_min) as f32;
            let in_doubt: Vec<(u64, u32)> = batch
                .iter()
                .filter(|block| block.floor <= limit)
                .map(|block| (block.block, block.slots))
                .collect();
            if in_doubt.is_empty() {
                continue;
            }
            let mut numbers = BTreeSet::new();
            self.scan_codes(
                probe.field,
                coder,
                Some(&in_doubt),
                |block, codes, slots| {
                    let floors = estimator.floors(codes, &estimator.estimate(codes));
                    numbers.extend(numbers_in(block, slots & slots_up_to(&floors, limit)));
                    Ok(())
                },
            )?;
            let others: Vec<Hit> = numbers
                .into_iter()
                .filter(|number| {
                    likely
                        .binary_search_by_key(number, |hit| hit.number)
                        .is_err()
                })
                .map(Hit::of)
                .collect();
            self.measure(probe, Some(&others), |hit| best.offer(hit, self.budget))?;
        }
        Ok(())
    }

    /// Visits the blocks of `among`, or all, each with its number and the slots of its candidates. A number
    /// comes again for each further vector of a document.
    fn scan_codes(
        &self,
        field: usize,
        coder: &Coder<'_>,
        among: Option<&[(u64, u32)]>,
        mut visit: impl FnMut(u64, Block<'_>, u32) -> Found<()>,
    ) -> Found<()> {
        let bytes = coder.block_bytes();
        let mut rest = among.unwrap_or_default();
        let mut visit_block = |block: u64, codes: &[u8], wanted: u32| {
            self.budget.spend(bytes / BYTES_PER_ROW)?;
            match Block(codes).used() & wanted {
                0 => Ok(()),
                slots => visit(block, Block(codes), slots),
            }
        };
        let per_row = coder.blocks_per_row();
        let mut visit_row = |row: u64, codes: &[u8]| {
            while rest.first().is_some_and(|next| next.0 < row * per_row) {
                rest = &rest[1..];
            }
            let mut matches = rest.iter().peekable();
            for (block, codes) in (row * per_row..).zip(codes.chunks(bytes)) {
                if among.is_none() {
                    visit_block(block, codes, u32::MAX)?;
                } else if let Some((_, slots)) = matches.next_if(|next| next.0 == block) {
                    visit_block(block, codes, *slots)?;
                }
            }
            Ok(())
        };
        let mut rows = among.map(|among| Vec::from_iter(among.iter().map(|it| it.0 / per_row)));
        rows.iter_mut().for_each(Vec::dedup);
        let mut waiting = Waiting::default();
        self.index
            .code_rows(field, rows.as_deref(), |number, row| {
                waiting.add(number, row, coder.row_bytes(), &mut visit_row)
            })?;
        waiting.drain(&mut visit_row)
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
