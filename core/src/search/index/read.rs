//! Reads of an index. The counts of its trees give the size of any range without a scan.

use std::ops::Range;

use bytes::Bytes;

use super::{CODES, DOCUMENTS, IDS, Index, Listing, POSTINGS, Summary, VECTORS, terms};
use crate::keyspace::Failure;
use crate::keyspace::collection::{Row, Tree, damaged};

/// A descent costs about as much as a scan of this many rows.
pub(in crate::search) const ROWS_PER_DESCENT: u64 = 64;

impl Index<'_> {
    pub(in crate::search) fn len(&self, tree: Tree) -> u64 {
        self.trees.len(tree)
    }

    pub(in crate::search) fn listing(&self, key: &[u8]) -> Result<Option<Listing>, Failure> {
        Ok(self.trees.get(IDS, key)?.map(Listing))
    }

    /// The number of the document at `key`, if the index has it.
    pub(in crate::search) fn number_of(&self, key: &[u8]) -> Result<Option<u64>, Failure> {
        self.listing(key)?
            .map(|listing| listing.number())
            .transpose()
    }

    /// The key of a document, which must exist.
    pub(in crate::search) fn key_of(&self, number: u64) -> Result<Bytes, Failure> {
        Ok(Bytes::copy_from_slice(
            Summary::decode(&self.summary_of(number)?)?.key,
        ))
    }

    pub(super) fn summary_of(&self, number: u64) -> Result<Bytes, Failure> {
        let summary = self.trees.get(DOCUMENTS, &terms::number_bytes(number))?;
        summary.ok_or_else(damaged)
    }

    pub(in crate::search) fn first_vector(
        &self,
        field: usize,
        number: u64,
    ) -> Result<Option<Bytes>, Failure> {
        self.trees
            .get(VECTORS, &super::vector_key(field, number, 0))
    }

    /// The ranks of the keys that start with `prefix`.
    pub(in crate::search) fn ranks(
        &self,
        tree: Tree,
        prefix: &[u8],
    ) -> Result<Range<u64>, Failure> {
        self.ranks_between(tree, prefix, &terms::after(prefix))
    }

    /// The ranks of the keys from `from` on and before `to`.
    pub(in crate::search) fn ranks_between(
        &self,
        tree: Tree,
        from: &[u8],
        to: &[u8],
    ) -> Result<Range<u64>, Failure> {
        let start = self.trees.rank(tree, from)?;
        Ok(start..self.trees.rank(tree, to)?.max(start))
    }

    /// Lends `visit` the key of each row with these ranks, and the row.
    pub(in crate::search) fn scan<E: From<Failure>>(
        &self,
        tree: Tree,
        ranks: Range<u64>,
        mut visit: impl FnMut(&[u8], Row<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let rows = self.trees.entries(tree, ranks, false);
        let mut rows = rows.prefetching(matches!(tree, VECTORS | CODES));
        while let Some(row) = rows.next_row()? {
            visit(&row.key()?, row)?;
        }
        Ok(())
    }

    /// Visits the rows of the documents in `wanted`, which ascend, or of all. `ranks` are those of
    /// the keys that start with `prefix`, after which a document's number follows.
    ///
    /// It scans the rows, or descends to each document if that is cheaper.
    pub(in crate::search) fn rows_of<T, E: From<Failure>>(
        &self,
        (tree, prefix, ranks): (Tree, &[u8], Range<u64>),
        wanted: Option<&[T]>,
        number_of: impl Fn(&T) -> u64,
        mut visit: impl FnMut(u64, Row<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let Some(mut wanted) = wanted else {
            return self.scan(tree, ranks, |key, row| {
                visit(terms::number_at(key, prefix.len())?, row)
            });
        };
        let mut start = ranks.start;
        'descent: while let Some(first) = wanted.first() {
            if ranks.end - start > ROWS_PER_DESCENT {
                start = self
                    .trees
                    .rank(tree, &terms::with_number(prefix, number_of(first)))?;
            }
            let span = number_of(&wanted[wanted.len() - 1]) - number_of(first);
            let is_sparse = (wanted.len() as u64 - 1) * ROWS_PER_DESCENT <= span;
            let rows = self.trees.entries(tree, start..ranks.end, false);
            let mut rows = rows.prefetching(matches!(tree, VECTORS | CODES) && !is_sparse);
            while let Some(row) = rows.next_row()? {
                let number = terms::number_at(&row.key()?, prefix.len())?;
                if wanted.first().is_some_and(|next| number_of(next) < number) {
                    wanted = &wanted[wanted.partition_point(|next| number_of(next) < number)..];
                }
                match wanted.first().map(&number_of) {
                    None => break 'descent,
                    Some(next) if next == number => visit(number, row)?,
                    Some(next) if is_sparse && next - number > ROWS_PER_DESCENT => {
                        start += 1;
                        continue 'descent;
                    }
                    Some(_) => {}
                }
                start += 1;
            }
            break;
        }
        Ok(())
    }

    /// Visits each distinct term that starts with `prefix`, with the ranks of its postings.
    pub(in crate::search) fn terms<E: From<Failure>>(
        &self,
        prefix: &[u8],
        mut visit: impl FnMut(&[u8], Range<u64>) -> Result<(), E>,
    ) -> Result<(), E> {
        let Range { mut start, end } = self.ranks(POSTINGS, prefix)?;
        let mut term = Vec::new();
        while start < end {
            let mut rows = self.trees.entries(POSTINGS, start..end, false);
            let mut rank = start;
            // The postings of a frequent term are skipped by a descent.
            while rank - start < ROWS_PER_DESCENT
                && let Some(row) = rows.next_row()?
            {
                let key = row.key()?;
                let (next, _) = terms::split_posting(&key)?;
                if rank > start && next != term {
                    visit(&term, start..rank)?;
                    start = rank;
                }
                if rank == start {
                    next.clone_into(&mut term);
                }
                rank += 1;
            }
            let last = self.trees.rank(POSTINGS, &terms::after(&term))?;
            visit(&term, start..last)?;
            start = last;
        }
        Ok(())
    }
}
