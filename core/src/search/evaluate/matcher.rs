//! Iterators over matching documents that can seek, and the ways to combine them.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::Searcher;
use super::scoring::Part;
use crate::search::error::SearchError;
use crate::search::index::{DOCUMENTS, END, Rows};

pub(super) type Found<T> = Result<T, SearchError>;
pub(super) type AnyMatcher<'s> = Box<dyn Matcher + 's>;

/// The matches of one clause. The numbers that it is asked for never decrease.
pub(super) trait Matcher {
    /// The first match from `target` on, or [`END`].
    fn seek(&mut self, target: u64) -> Found<u64>;

    /// This can be far cheaper than a seek. A caller uses only one of the two.
    fn contains(&mut self, number: u64) -> Found<bool> {
        Ok(self.seek(number)? == number)
    }

    /// About how many documents match. A clause that should not lead claims more than there are.
    fn estimate(&self) -> u64;

    /// Whether the estimate is their number.
    fn is_counted(&self) -> bool {
        false
    }

    /// Adds what the last match scores by.
    fn parts(&self, _number: u64, _out: &mut Vec<Part>) {}

    /// Adds where its words are in the last match. The field is in the upper bits.
    fn positions(&self, _number: u64, _out: &mut Vec<u64>) {}
}

/// A larger union answers `contains` through its heap.
const FEW_OPERANDS: usize = 8;

/// All documents but the matches of a clause.
pub(super) struct AllBut<'s> {
    searcher: &'s Searcher<'s>,
    rows: Rows,
    excluded: Option<AnyMatcher<'s>>,
}

impl<'s> AllBut<'s> {
    pub(super) fn boxed(
        searcher: &'s Searcher<'s>,
        excluded: Option<AnyMatcher<'s>>,
    ) -> AnyMatcher<'s> {
        let rows = Rows::new(DOCUMENTS, &[], 0..searcher.index.len(DOCUMENTS), false);
        Box::new(AllBut {
            searcher,
            rows,
            excluded,
        })
    }
}

impl Matcher for AllBut<'_> {
    fn seek(&mut self, mut target: u64) -> Found<u64> {
        loop {
            let number = self.rows.seek(&self.searcher.index, target)?;
            if number == END || self.contains(number)? {
                return Ok(number);
            }
            target = number + 1;
        }
    }

    fn contains(&mut self, number: u64) -> Found<bool> {
        self.searcher.budget.spend(1)?;
        self.excluded
            .as_mut()
            .map_or(Ok(true), |excluded| Ok(!excluded.contains(number)?))
    }

    fn estimate(&self) -> u64 {
        self.searcher.index.len(DOCUMENTS) + u64::from(self.excluded.is_some())
    }

    fn is_counted(&self) -> bool {
        self.excluded.is_none()
    }
}

/// The operand with the fewest matches leads, and the others test its matches.
pub(super) struct Intersection<'s> {
    searcher: &'s Searcher<'s>,
    /// At least one, in the order of the query.
    pub(super) operands: Vec<AnyMatcher<'s>>,
    by_size: Vec<usize>,
}

impl<'s> Intersection<'s> {
    pub(super) fn new(searcher: &'s Searcher<'s>, operands: Vec<AnyMatcher<'s>>) -> Self {
        let mut by_size: Vec<usize> = (0..operands.len()).collect();
        by_size.sort_by_cached_key(|at| operands[*at].estimate());
        Intersection {
            searcher,
            operands,
            by_size,
        }
    }

    fn all_contain(&mut self, skipped: usize, number: u64) -> Found<bool> {
        for &at in &self.by_size[skipped..] {
            self.searcher.budget.spend(1)?;
            if !self.operands[at].contains(number)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

impl Matcher for Intersection<'_> {
    fn seek(&mut self, mut target: u64) -> Found<u64> {
        loop {
            let number = self.operands[self.by_size[0]].seek(target)?;
            if number == END || self.all_contain(1, number)? {
                return Ok(number);
            }
            target = number + 1;
        }
    }

    fn contains(&mut self, number: u64) -> Found<bool> {
        self.all_contain(0, number)
    }

    fn estimate(&self) -> u64 {
        self.operands[self.by_size[0]].estimate()
    }

    fn parts(&self, number: u64, out: &mut Vec<Part>) {
        let start = out.len();
        for operand in &self.operands {
            operand.parts(number, out);
        }
        let positions = self.operands.iter().map(|operand| {
            let mut positions = Vec::new();
            operand.positions(number, &mut positions);
            positions
        });
        if let Some(scoring) = &self.searcher.scoring {
            scoring.penalize(&mut out[start..], positions);
        }
    }
}

pub(super) struct Union<'s> {
    searcher: &'s Searcher<'s>,
    operands: Vec<AnyMatcher<'s>>,
    /// The next match of each operand but those that have the current one.
    waiting: BinaryHeap<Reverse<(u64, usize)>>,
    current: u64,
    matching: Vec<usize>,
}

impl<'s> Union<'s> {
    pub(super) fn boxed(
        searcher: &'s Searcher<'s>,
        mut operands: Vec<AnyMatcher<'s>>,
    ) -> AnyMatcher<'s> {
        if operands.len() == 1 {
            return operands.remove(0);
        }
        Box::new(Union {
            searcher,
            matching: (0..operands.len()).collect(),
            operands,
            waiting: BinaryHeap::new(),
            current: 0,
        })
    }
}

impl Matcher for Union<'_> {
    fn seek(&mut self, target: u64) -> Found<u64> {
        if self.current >= target {
            return Ok(self.current);
        }
        while let Some(&Reverse((_, at))) = self.waiting.peek().filter(|next| next.0.0 < target) {
            self.waiting.pop();
            self.matching.push(at);
        }
        for at in self.matching.drain(..) {
            self.searcher.budget.spend(2)?;
            self.waiting
                .push(Reverse((self.operands[at].seek(target)?, at)));
        }
        self.current = self.waiting.peek().map_or(END, |next| next.0.0);
        while let Some(&Reverse((_, at))) =
            self.waiting.peek().filter(|next| next.0.0 == self.current)
        {
            self.waiting.pop();
            self.matching.push(at);
        }
        Ok(self.current)
    }

    fn contains(&mut self, number: u64) -> Found<bool> {
        if self.operands.len() > FEW_OPERANDS {
            return Ok(self.seek(number)? == number);
        }
        self.searcher.budget.spend(self.operands.len())?;
        self.matching.clear();
        for (at, operand) in self.operands.iter_mut().enumerate() {
            self.matching
                .extend(operand.contains(number)?.then_some(at));
        }
        Ok(!self.matching.is_empty())
    }

    fn estimate(&self) -> u64 {
        self.operands.iter().map(|operand| operand.estimate()).sum()
    }

    fn parts(&self, number: u64, out: &mut Vec<Part>) {
        let start = out.len();
        for &at in &self.matching {
            let middle = out.len();
            self.operands[at].parts(number, out);
            self.searcher
                .scoring
                .inspect(|scoring| scoring.unite(out, start, middle));
        }
    }

    fn positions(&self, number: u64, out: &mut Vec<u64>) {
        for &at in &self.matching {
            self.operands[at].positions(number, out);
        }
    }
}

pub(super) struct Weighted<'s>(pub(super) f64, pub(super) AnyMatcher<'s>);

impl Matcher for Weighted<'_> {
    fn seek(&mut self, target: u64) -> Found<u64> {
        self.1.seek(target)
    }

    fn contains(&mut self, number: u64) -> Found<bool> {
        self.1.contains(number)
    }

    fn estimate(&self) -> u64 {
        self.1.estimate()
    }

    fn parts(&self, number: u64, out: &mut Vec<Part>) {
        let start = out.len();
        self.1.parts(number, out);
        out[start..]
            .iter_mut()
            .for_each(|part| part.factor *= self.0);
    }

    fn positions(&self, number: u64, out: &mut Vec<u64>) {
        self.1.positions(number, out);
    }
}

/// Matches that the index does not hold in the order of their numbers.
pub(super) struct Listed {
    /// The next is last.
    numbers: Vec<u64>,
}

impl Listed {
    pub(super) fn new(mut numbers: Vec<u64>) -> Self {
        numbers.sort_unstable_by_key(|number| Reverse(*number));
        Listed { numbers }
    }
}

impl Matcher for Listed {
    fn seek(&mut self, target: u64) -> Found<u64> {
        while self.numbers.pop_if(|number| *number < target).is_some() {}
        Ok(self.numbers.last().copied().unwrap_or(END))
    }

    fn estimate(&self) -> u64 {
        self.numbers.len() as u64
    }
}

/// Tests single documents until that has cost as much as listing all matches.
pub(super) struct Deferred<F> {
    /// Gives the matches among one document, or among all.
    find: F,
    estimate: u64,
    tests_left: u64,
    listed: Option<Listed>,
}

impl<'s, F: Fn(Option<u64>) -> Found<Vec<u64>> + 's> Deferred<F> {
    pub(super) fn boxed(estimate: u64, tests_max: u64, find: F) -> AnyMatcher<'s> {
        Box::new(Deferred {
            find,
            estimate,
            tests_left: tests_max,
            listed: None,
        })
    }
}

impl<F: Fn(Option<u64>) -> Found<Vec<u64>>> Matcher for Deferred<F> {
    fn seek(&mut self, target: u64) -> Found<u64> {
        match &mut self.listed {
            Some(listed) => listed.seek(target),
            None => self
                .listed
                .insert(Listed::new((self.find)(None)?))
                .seek(target),
        }
    }

    fn contains(&mut self, number: u64) -> Found<bool> {
        if self.tests_left == 0 {
            return Ok(self.seek(number)? == number);
        }
        self.tests_left -= 1;
        Ok(!(self.find)(Some(number))?.is_empty())
    }

    fn estimate(&self) -> u64 {
        self.estimate
    }
}
