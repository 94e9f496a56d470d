//! Iteration over a range of ranks. It parses each page once, and lends the bytes of a leaf.

use std::borrow::Cow;
use std::ops::Range;

use bytes::Bytes;

use super::page::{self, Cell, FIRST_CELL, Field, damaged};
use super::pager::{Page, Pager};
use super::search::Target;
use super::{Collection, Entry, Tree};
use crate::keyspace::Failure;
use crate::storage::{Fetched, Read as _, SharedValue};
use crate::work::Work;

/// About as many loads as a processor keeps in flight.
const PREFETCHED_LEAVES: usize = 16;

/// A scan of a tree. [`Self::next_row`] lends each entry, and the iterator copies it.
pub(crate) struct Entries<'c> {
    pager: &'c Pager<'c>,
    reverse: bool,
    /// The number of entries still to come.
    left: u64,
    /// The root, its number of entries, and the first rank, until the scan has begun.
    start: Option<(&'c [u8], u64, u64)>,
    /// The inner pages above the leaf, from the root on.
    path: Vec<Cursor<'c>>,
    leaf: Cursor<'c>,
    /// How many of the entries to come are in the leaf.
    left_in_leaf: u64,
    /// The caller reads the long values of most entries.
    prefetches: bool,
    /// The leaves to pass before the next ones are prefetched. A short scan prefetches none.
    until_prefetch: usize,
    /// Only on a slow engine.
    ahead: Option<Box<Ahead>>,
}

/// The pages that a scan has read ahead.
#[derive(Default)]
struct Ahead {
    /// It reads as many leaves ahead as it has passed, since its caller may stop at any row.
    passed: usize,
    left: usize,
    leaves: Vec<Fetched>,
    overflow: Vec<Fetched>,
}

/// A page with the cells that a scan has yet to visit.
#[derive(Default)]
struct Cursor<'c> {
    page: Page<'c>,
    /// The offset of the next cell of a forward scan.
    next: usize,
    /// The offsets of the cells of a reverse scan, since a page can only be parsed forwards.
    starts: Vec<usize>,
}

/// An entry in its leaf. Overflow pages are read only on request.
#[derive(Clone, Copy)]
pub(crate) struct Row<'r> {
    pager: &'r Pager<'r>,
    key: Field<'r>,
    value: Field<'r>,
}

impl Collection<'_> {
    /// The entries with these ranks, as far as they exist. `reverse` starts with the last one.
    pub(crate) fn entries(&self, tree: Tree, ranks: Range<u64>, reverse: bool) -> Entries<'_> {
        let len = self.len(tree);
        let (start, end) = (ranks.start, ranks.end.min(len));
        let first = if reverse {
            end.saturating_sub(1)
        } else {
            start
        };
        Entries {
            pager: &self.pager,
            reverse,
            left: end.saturating_sub(start),
            start: Some((self.root(tree), len, first)),
            path: Vec::new(),
            leaf: Cursor::default(),
            left_in_leaf: 0,
            prefetches: false,
            until_prefetch: 1,
            ahead: None,
        }
    }
}

impl<'c> Entries<'c> {
    /// With `prefetches`, a forward scan looks up the overflow pages of each leaf's values together,
    /// so that their cache misses overlap.
    pub(crate) fn prefetching(self, prefetches: bool) -> Self {
        Entries { prefetches, ..self }
    }

    /// The next entry, if any.
    #[inline(always)]
    pub(crate) fn next_row(&mut self) -> Result<Option<Row<'_>>, Failure> {
        if self.left_in_leaf == 0 {
            if self.left == 0 {
                return Ok(None);
            }
            self.next_leaf().inspect_err(|_| self.left = 0)?;
        }
        self.left -= 1;
        self.left_in_leaf -= 1;
        let Cell { key, value, .. } = self.leaf.advance(self.reverse)?;
        Ok(Some(Row {
            pager: self.pager,
            key,
            value,
        }))
    }

    /// An iterator over what `map` makes of each entry.
    pub(in crate::keyspace) fn map_rows<T>(
        mut self,
        mut map: impl FnMut(Row<'_>) -> Result<T, Failure>,
    ) -> impl Iterator<Item = Result<T, Failure>> {
        std::iter::from_fn(move || Some(self.next_row().transpose()?.and_then(&mut map)))
    }

    fn next_leaf(&mut self) -> Result<(), Failure> {
        if let Some((root, entries, rank)) = self.start.take() {
            return self.descend(Page::Borrowed(root), entries, rank);
        }
        let reverse = self.reverse;
        while self.path.pop_if(|inner| inner.is_done(reverse)).is_some() {}
        if self.pager.source.can_read_ahead() {
            self.read_leaves_ahead()?;
        } else if self.until_prefetch > 0 {
            self.until_prefetch -= 1;
        } else if !reverse {
            self.prefetch_leaves()?;
        }
        let parent = self.path.last_mut().ok_or_else(damaged)?;
        let child = parent.advance(reverse)?.child()?;
        let page = self.pager.child(&parent.page, child.page)?;
        let last = child.entries.saturating_sub(1);
        self.descend(page, child.entries, if reverse { last } else { 0 })
    }

    /// Looks up the next leaves together, so that their cache misses overlap.
    fn prefetch_leaves(&mut self) -> Result<(), Failure> {
        let parent = self.path.last().ok_or_else(damaged)?;
        let (mut numbers, mut count, mut entries, mut at) =
            ([0; PREFETCHED_LEAVES], 0, 0, parent.next);
        while parent.page[0] == 1
            && count < numbers.len()
            && entries < self.left
            && at < parent.page.len()
        {
            let cell = Cell::at(&parent.page, at)?;
            let child = cell.child()?;
            numbers[count] = child.page;
            (count, entries, at) = (count + 1, entries + child.entries, cell.end);
        }
        if count > 1 {
            self.pager.prefetch(numbers.into_iter().take(count));
            self.until_prefetch = count - 1;
        }
        Ok(())
    }

    #[cold]
    fn read_leaves_ahead(&mut self) -> Result<(), Failure> {
        let (ahead, parent) = (
            self.ahead.get_or_insert_default(),
            self.path.last().ok_or_else(damaged)?,
        );
        ahead.passed += 1;
        ahead.left = ahead.left.saturating_sub(1);
        if ahead.left > 0 || parent.page[0] > 1 {
            return Ok(());
        }
        let (mut numbers, mut entries) = (Vec::new(), 0);
        for cell in parent.coming(self.reverse)?.iter().take(ahead.passed + 1) {
            let child = cell.child()?;
            numbers.extend((entries < self.left).then_some(child.page));
            entries += child.entries;
        }
        ahead.left = numbers.len();
        ahead.leaves = self.pager.read_ahead(&numbers);
        Ok(())
    }

    #[cold]
    fn read_overflow_ahead(&mut self) -> Result<(), Failure> {
        let cells = self
            .leaf
            .coming(self.reverse)?
            .into_iter()
            .take(self.left_in_leaf as usize);
        let numbers: Vec<_> = cells.filter_map(|cell| cell.value.overflow).collect();
        self.ahead.get_or_insert_default().overflow = self.pager.read_ahead(&numbers);
        Ok(())
    }

    /// Extends the path from `page`, which has `entries` below it, to the entry at `rank` in it.
    fn descend(
        &mut self,
        mut page: Page<'c>,
        mut entries: u64,
        mut rank: u64,
    ) -> Result<(), Failure> {
        while !page::is_leaf(&page) {
            let branch = self.pager.branch(&page, entries, Target::Rank(rank))?;
            let Target::Rank(within_child) = branch.target else {
                unreachable!("a rank stays a rank")
            };
            let child = self.pager.child(&page, branch.child.page)?;
            let (mut starts, mut at) = (Vec::new(), FIRST_CELL);
            while self.reverse && at < branch.start {
                starts.push(at);
                at = page::cell_end(&page, at)?;
            }
            let next = page::cell_end(&page, branch.start)?;
            self.path.push(Cursor { page, next, starts });
            (page, entries, rank) = (child, branch.child.entries, within_child);
        }
        if rank >= entries {
            return Err(damaged());
        }
        let (starts, mut at) = (&mut self.leaf.starts, FIRST_CELL);
        starts.clear();
        for _ in 0..rank {
            if self.reverse {
                starts.push(at);
            }
            at = page::cell_end(&page, at)?;
        }
        if self.reverse {
            starts.push(at);
        }
        (self.leaf.page, self.leaf.next) = (page, at);
        let in_leaf = if self.reverse {
            rank + 1
        } else {
            entries - rank
        };
        self.left_in_leaf = in_leaf.min(self.left);
        Work::Scanned.count(self.left_in_leaf as usize);
        if (self.prefetches || self.pager.reads_overflow.get())
            && self.pager.source.can_read_ahead()
        {
            self.read_overflow_ahead()?;
        } else if self.prefetches {
            let cells = page::cells(&self.leaf.page)?;
            let coming = cells.iter().skip(rank as usize);
            self.pager
                .prefetch(coming.filter_map(|cell| cell.value.overflow));
        }
        Ok(())
    }
}

impl Iterator for Entries<'_> {
    type Item = Result<Entry, Failure>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        Some(self.next_row().transpose()?.and_then(Row::load))
    }
}

impl Cursor<'_> {
    /// The cells that the scan has yet to visit, in its order.
    fn coming(&self, reverse: bool) -> Result<Vec<Cell<'_>>, Failure> {
        if reverse {
            return self
                .starts
                .iter()
                .rev()
                .map(|start| Cell::at(&self.page, *start))
                .collect();
        }
        let mut cells = page::cells(&self.page)?;
        cells.retain(|cell| cell.start >= self.next);
        Ok(cells)
    }

    fn is_done(&self, reverse: bool) -> bool {
        match reverse {
            true => self.starts.is_empty(),
            false => self.next >= self.page.len(),
        }
    }

    #[inline(always)]
    fn advance(&mut self, reverse: bool) -> Result<Cell<'_>, Failure> {
        let start = match reverse {
            true => self.starts.pop().ok_or_else(damaged)?,
            false => self.next,
        };
        let cell = Cell::at(&self.page, start)?;
        self.next = cell.end;
        Ok(cell)
    }
}

impl<'r> Row<'r> {
    #[inline(always)]
    pub(crate) fn key(self) -> Result<Cow<'r, [u8]>, Failure> {
        self.pager.whole(self.key)
    }

    #[inline(always)]
    pub(crate) fn value(self) -> Result<Cow<'r, [u8]>, Failure> {
        self.pager.whole(self.value)
    }

    /// Lends the last `len` bytes of the value; see [`padded`](super::padded).
    pub(crate) fn with_tail<T>(
        self,
        len: usize,
        visit: impl FnOnce(&[u8]) -> T,
    ) -> Result<T, Failure> {
        self.pager.with_tail(self.value, len, visit)
    }

    /// The same bytes, if the table can share them. They are not loaded from main memory yet.
    pub(crate) fn shared_tail(self, len: usize) -> Option<SharedValue> {
        self.pager.shared_tail(self.value, len)
    }

    /// The value, or at least its first 32 bytes.
    #[inline(always)]
    pub(in crate::keyspace) fn value_head(self) -> &'r [u8] {
        self.value.inline
    }

    /// Reads no overflow pages unless the length and the first bytes are equal.
    #[inline(always)]
    pub(crate) fn value_equals(self, value: &[u8]) -> Result<bool, Failure> {
        self.pager.equals(self.value, value)
    }

    pub(in crate::keyspace) fn load_key(self) -> Result<Bytes, Failure> {
        self.pager.load(self.key)
    }

    fn load(self) -> Result<Entry, Failure> {
        Ok(Entry {
            key: self.load_key()?,
            value: self.pager.load(self.value)?,
        })
    }
}
