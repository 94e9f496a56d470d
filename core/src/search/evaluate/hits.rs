//! Sets of documents with their scores, as lists in the order of their numbers.

#[derive(Debug, Clone, Copy, PartialEq)]
pub(in crate::search) struct Hit {
    pub(in crate::search) number: u64,
    pub(in crate::search) score: f64,
}

impl Hit {
    pub(super) fn of(number: u64) -> Hit {
        Hit { number, score: 0.0 }
    }
}

pub(super) fn contains(hits: &[Hit], number: u64) -> bool {
    hits.binary_search_by_key(&number, |hit| hit.number).is_ok()
}

/// Sorts hits, and adds up the scores of those of one document.
pub(super) fn normalize(hits: Vec<Hit>) -> Vec<Hit> {
    merge(hits, |left, right| left + right)
}

/// Sorts hits, and combines the scores of those of one document.
pub(super) fn merge(mut hits: Vec<Hit>, combine: impl Fn(f64, f64) -> f64) -> Vec<Hit> {
    // Stable, so that it merges sorted runs, and sums in the same order on every member.
    hits.sort_by_key(|hit| hit.number);
    hits.dedup_by(|next, kept| {
        let is_same = next.number == kept.number;
        if is_same {
            kept.score = combine(kept.score, next.score);
        }
        is_same
    });
    hits
}

/// Adds to each hit its score in `superset`.
pub(super) fn add_scores(hits: &mut [Hit], superset: &[Hit]) {
    let mut rest = superset.iter();
    for hit in hits {
        let same = rest.find(|other| other.number == hit.number);
        hit.score += same.map_or(0.0, |other| other.score);
    }
}

/// The documents of `hits` that are not in `subset`, without scores.
pub(super) fn without(hits: &[Hit], subset: &[Hit]) -> Vec<Hit> {
    let mut removed = subset.iter().peekable();
    let is_kept = |hit: &&Hit| {
        removed
            .next_if(|other| other.number == hit.number)
            .is_none()
    };
    hits.iter()
        .filter(is_kept)
        .map(|hit| Hit::of(hit.number))
        .collect()
}
