//! Seeks among rows whose keys end in the number of a document.

use std::ops::Range;

use super::{Index, terms};
use crate::keyspace::Failure;
use crate::keyspace::collection::Tree;

/// Above the number of every document.
pub(in crate::search) const END: u64 = u64::MAX;

/// A block doubles between these numbers of rows while no seek skips far.
const BLOCK_ROWS_MIN: u64 = 16;
const BLOCK_ROWS_MAX: u64 = 1024;
const BLOCK_BYTES_MAX: usize = 16 << 10;

/// It copies a block of rows at a time and holds no page, since a query may have thousands.
#[derive(Clone)]
pub(in crate::search) struct Rows {
    tree: Tree,
    prefix: Vec<u8>,
    /// The ranks after the block.
    rest: Range<u64>,
    /// Each number, and where its value ends.
    block: Vec<(u64, usize)>,
    /// `None` if they are not needed.
    values: Option<Vec<u8>>,
    at: usize,
}

impl Rows {
    pub(in crate::search) fn new(
        tree: Tree,
        prefix: &[u8],
        ranks: Range<u64>,
        has_values: bool,
    ) -> Self {
        Rows {
            tree,
            prefix: prefix.to_vec(),
            rest: ranks,
            block: Vec::new(),
            values: has_values.then(Vec::new),
            at: 0,
        }
    }

    /// Moves to the first number from `target` on, and returns it. It never moves back.
    #[inline(always)]
    pub(in crate::search) fn seek(
        &mut self,
        index: &Index<'_>,
        target: u64,
    ) -> Result<u64, Failure> {
        loop {
            while let Some(&(number, _)) = self.block.get(self.at) {
                if number >= target {
                    return Ok(number);
                }
                self.at += 1;
            }
            if self.rest.is_empty() {
                return Ok(END);
            }
            self.read_block(index, target)?;
        }
    }

    /// The value of the current row, if it has this number.
    #[inline]
    pub(in crate::search) fn value_of(&self, number: u64) -> Option<&[u8]> {
        let (_, end) = *self.block.get(self.at).filter(|row| row.0 == number)?;
        let start = self
            .at
            .checked_sub(1)
            .map_or(0, |before| self.block[before].1);
        Some(&self.values.as_deref().unwrap_or_default()[start..end])
    }

    #[inline(never)]
    fn read_block(&mut self, index: &Index<'_>, target: u64) -> Result<(), Failure> {
        let [first, last] =
            [self.block.first(), self.block.last()].map(|row| row.map_or(0, |row| row.0));
        let mut count = (2 * self.block.len() as u64).clamp(BLOCK_ROWS_MIN, BLOCK_ROWS_MAX);
        let usual_gap = (last - first) / self.block.len().max(1) as u64;
        if target - last > 1 + 4 * BLOCK_ROWS_MIN * usual_gap
            && self.rest.end - self.rest.start > count
        {
            self.rest.start = index
                .trees
                .rank(self.tree, &terms::with_number(&self.prefix, target))?;
            count = BLOCK_ROWS_MIN;
        }
        self.block.clear();
        self.values.iter_mut().for_each(Vec::clear);
        self.at = 0;
        let ranks = self.rest.start..self.rest.end.min(self.rest.start + count);
        let (mut rows, mut end) = (index.trees.entries(self.tree, ranks, false), 0);
        while end < BLOCK_BYTES_MAX
            && let Some(row) = rows.next_row()?
        {
            if let Some(values) = &mut self.values {
                match &*row.value()? {
                    // Most words occur once, and a call to copy one byte costs more than the rest of the row.
                    [position] => values.push(*position),
                    value => values.extend_from_slice(value),
                }
                end = values.len();
            }
            self.block
                .push((terms::number_at(&row.key()?, self.prefix.len())?, end));
        }
        self.rest.start += self.block.len() as u64;
        Ok(())
    }
}
