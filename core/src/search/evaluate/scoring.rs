//! How much a word adds to the score of a document.

use crate::search::document::GAP_BETWEEN_TEXTS;
use crate::search::request::Scorer;

/// How quickly further occurrences stop counting.
const K1: f64 = 1.2;

/// What one term adds to a score, apart from the size of the document.
#[derive(Debug, Clone, Copy)]
pub(super) struct Part {
    /// Its rarity, times the weights in the query.
    pub(super) factor: f64,
    pub(super) frequency: f64,
}

/// A scorer with the figures of an index.
#[derive(Debug, Clone, Copy)]
pub(super) struct Scoring {
    pub(super) scorer: Scorer,
    pub(super) documents: f64,
    pub(super) mean_length: f64,
}

impl Scoring {
    /// The inverse document frequency of a word with this many postings.
    pub(super) fn rarity(&self, postings: u64) -> f64 {
        let (all, some) = (
            self.documents,
            (postings as f64).min(self.documents).max(1.0),
        );
        match self.scorer {
            Scorer::Bm25Std => libm::log(1.0 + (all - some + 0.5) / (some + 0.5)),
            Scorer::Bm25 | Scorer::TfIdf | Scorer::TfIdfDocNorm => {
                libm::log2(1.0 + all / some).floor()
            }
            Scorer::DisMax | Scorer::DocScore => 1.0,
        }
    }

    /// `frequency` is the word's count, weighted by its fields. `size` is the document's length, or under
    /// TFIDF its top frequency.
    #[inline]
    pub(super) fn score(&self, rarity: f64, frequency: f64, size: f64) -> f64 {
        let saturated = |penalty: f64| frequency / (frequency + K1 * penalty);
        rarity
            * match self.scorer {
                Scorer::Bm25Std => (K1 + 1.0) * saturated(0.25 + 0.75 * size / self.mean_length),
                // Redis's older formula ignores the document's own length.
                Scorer::Bm25 => saturated(0.5 + 0.5 * self.mean_length),
                Scorer::TfIdf | Scorer::TfIdfDocNorm => frequency / size.max(1.0),
                Scorer::DisMax => frequency,
                Scorer::DocScore => 0.0,
            }
    }

    /// Joins the parts of a union's operand, from `middle` on, with those of the operands from `start` on.
    pub(super) fn unite(&self, parts: &mut Vec<Part>, start: usize, middle: usize) {
        if self.scorer == Scorer::DisMax {
            let sum = |parts: &[Part]| {
                parts
                    .iter()
                    .map(|part| part.factor * part.frequency)
                    .sum::<f64>()
            };
            let is_better = sum(&parts[middle..]) > sum(&parts[start..middle]);
            parts.drain(if is_better {
                start..middle
            } else {
                middle..parts.len()
            });
        }
    }

    /// Under the older scorers, divides an intersection's parts by the distance between its operands.
    pub(super) fn penalize(&self, parts: &mut [Part], operands: impl Iterator<Item = Vec<u64>>) {
        if !matches!(
            self.scorer,
            Scorer::Bm25 | Scorer::TfIdf | Scorer::TfIdfDocNorm
        ) {
            return;
        }
        let (mut before, mut squares) = (Vec::new(), 0);
        for mut positions in operands.filter(|positions| !positions.is_empty()) {
            positions.sort_unstable();
            let distances = positions.iter().flat_map(|&position| {
                let after = before.partition_point(|other| *other < position);
                before[after.saturating_sub(1)..]
                    .iter()
                    .take(2)
                    .map(move |other| position.abs_diff(*other))
            });
            squares += distances
                .min()
                .map_or(0, |least| least.min(GAP_BETWEEN_TEXTS).pow(2));
            before = positions;
        }
        let penalty = u64::isqrt(squares).max(1) as f64;
        parts.iter_mut().for_each(|part| part.factor /= penalty);
    }

    /// The score of a match, from that of its words and the index's SCORE.
    pub(super) fn total(&self, of_words: f64, of_index: f64) -> f64 {
        match self.scorer {
            Scorer::DisMax => of_words,
            Scorer::DocScore => of_index,
            _ => of_words * of_index,
        }
    }
}
