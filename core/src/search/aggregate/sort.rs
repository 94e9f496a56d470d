//! SORTBY, which keeps only the rows that can still be among the first.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use super::value::{Budget, Row};
use crate::resp::Reply;

#[derive(Debug)]
pub(super) struct Sorting {
    /// Each column, and whether it descends.
    pub(super) keys: Vec<(usize, bool)>,
    /// How many rows come out at most.
    pub(super) count: usize,
}

pub(super) struct Sorter<'a> {
    sorting: &'a Sorting,
    /// The last of the kept rows is on top.
    kept: BinaryHeap<Ranked<'a>>,
    arrivals: u64,
}

struct Ranked<'a> {
    keys: &'a [(usize, bool)],
    row: Row,
    /// Breaks ties.
    arrival: u64,
}

impl<'a> Sorter<'a> {
    pub(super) fn new(sorting: &'a Sorting) -> Self {
        Self {
            sorting,
            kept: BinaryHeap::new(),
            arrivals: 0,
        }
    }

    pub(super) fn add(&mut self, row: Row, budget: &mut Budget) -> Result<(), Reply> {
        self.arrivals += 1;
        let ranked = Ranked {
            keys: &self.sorting.keys,
            row,
            arrival: self.arrivals,
        };
        if self.kept.len() == self.sorting.count {
            if self.kept.peek().is_none_or(|last| *last < ranked) {
                return Ok(());
            }
            budget.release(self.kept.pop().map_or(0, |last| last.row.bytes()));
        }
        budget.take(ranked.row.bytes())?;
        self.kept.push(ranked);
        Ok(())
    }

    /// The rows in order. Each is still counted in the budget.
    pub(super) fn finish(self) -> impl Iterator<Item = Row> {
        self.kept
            .into_sorted_vec()
            .into_iter()
            .map(|ranked| ranked.row)
    }
}

impl Ord for Ranked<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        let (own, others) = (&self.row.values, &other.row.values);
        let mut orders = self
            .keys
            .iter()
            .map(|&(at, descends)| own[at].order(&others[at], descends));
        orders
            .find(|order| order.is_ne())
            .unwrap_or(self.arrival.cmp(&other.arrival))
    }
}

impl PartialOrd for Ranked<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Ranked<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Ranked<'_> {}
