//! Reads of a counted B+tree: descent by key or rank, and iteration.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::ops::Range;

use bytes::Bytes;

use super::page::{self, Cell, Child, FIRST_CELL, Field, damaged};
use super::pager::Pager;
use super::{Collection, Entry, Tree};
use crate::keyspace::Failure;

/// The target of a descent.
#[derive(Debug, Clone, Copy)]
pub(super) enum Target<'k> {
    Key(&'k [u8]),
    Rank(u64),
}

/// The cell of an inner page that leads to a target.
pub(super) struct Branch<'k> {
    pub(super) start: usize,
    /// The start of the cell before it.
    pub(super) previous: Option<usize>,
    pub(super) child: Child,
    /// The same target within the child.
    pub(super) target: Target<'k>,
}

/// The place in a leaf where a target is, or would be inserted.
#[derive(Clone, Copy)]
pub(super) struct Slot {
    pub(super) start: usize,
    pub(super) rank: u64,
    pub(super) found: bool,
}

impl Pager<'_> {
    /// Searches an inner page that has `entries` below it.
    pub(super) fn branch<'k>(
        &self,
        page: &[u8],
        entries: u64,
        mut target: Target<'k>,
    ) -> Result<Branch<'k>, Failure> {
        // Decoding the counts is most of the work. Keys and the end of a queue do not need them.
        let (mut previous, mut start) = (None, FIRST_CELL);
        let mut end = page::cell_end(page, start)?;
        match &mut target {
            Target::Key(key) => {
                while end < page.len() {
                    let next = Cell::at(page, end)?;
                    if self.compare(next.key, key)?.is_gt() {
                        break;
                    }
                    (previous, start, end) = (Some(start), end, next.end);
                }
            }
            Target::Rank(rank) if *rank + 1 >= entries => {
                while end < page.len() {
                    (previous, start, end) = (Some(start), end, page::cell_end(page, end)?);
                }
                let last = Cell::at(page, start)?.child()?.entries;
                *rank = rank
                    .saturating_add(last)
                    .checked_sub(entries)
                    .ok_or_else(damaged)?;
            }
            Target::Rank(rank) => loop {
                let cell = Cell::at(page, start)?;
                let Some(rest) = rank.checked_sub(cell.child()?.entries) else {
                    break;
                };
                (previous, start, *rank) = (Some(start), cell.end, rest);
            },
        }
        Ok(Branch {
            start,
            previous,
            child: Cell::at(page, start)?.child()?,
            target,
        })
    }

    pub(super) fn slot(&self, leaf: &[u8], target: Target<'_>) -> Result<Slot, Failure> {
        let (mut start, mut rank, mut order) = (FIRST_CELL, 0, Ordering::Less);
        while start < leaf.len() {
            let cell = Cell::at(leaf, start)?;
            order = match target {
                Target::Key(key) => self.compare(cell.key, key)?,
                Target::Rank(wanted) => rank.cmp(&wanted),
            };
            if order.is_ge() {
                break;
            }
            (start, rank) = (cell.end, rank + 1);
        }
        Ok(Slot {
            start,
            rank,
            found: order.is_eq(),
        })
    }
}

impl Collection<'_> {
    /// The leaf of a target, and its slot there.
    fn descend(
        &self,
        tree: Tree,
        mut target: Target<'_>,
    ) -> Result<(Cow<'_, [u8]>, Slot), Failure> {
        let (mut page, mut entries) = (Cow::Borrowed(self.root(tree)), self.len(tree));
        while !page::is_leaf(&page) {
            let branch = self.pager.branch(&page, entries, target)?;
            (target, entries) = (branch.target, branch.child.entries);
            page = self.pager.child(&page, branch.child.page)?;
        }
        let slot = self.pager.slot(&page, target)?;
        Ok((page, slot))
    }

    /// The value of `key` in a sorted tree.
    pub(crate) fn get(&self, tree: Tree, key: &[u8]) -> Result<Option<Bytes>, Failure> {
        let (leaf, slot) = self.descend(tree, Target::Key(key))?;
        let load = || self.pager.load(Cell::at(&leaf, slot.start)?.value);
        slot.found.then(load).transpose()
    }

    /// As [`Self::get`], but reads no overflow pages: the value's first bytes, and its length.
    pub(in crate::keyspace) fn head(
        &self,
        tree: Tree,
        key: &[u8],
    ) -> Result<Option<(Bytes, usize)>, Failure> {
        let (leaf, slot) = self.descend(tree, Target::Key(key))?;
        let cell = slot
            .found
            .then(|| Cell::at(&leaf, slot.start))
            .transpose()?;
        Ok(cell.map(|Cell { value, .. }| (Bytes::copy_from_slice(value.inline), value.len)))
    }

    /// The number of keys below `key` in a sorted tree.
    pub(crate) fn rank(&self, tree: Tree, key: &[u8]) -> Result<u64, Failure> {
        let (mut page, mut entries, mut before) =
            (Cow::Borrowed(self.root(tree)), self.len(tree), 0);
        while !page::is_leaf(&page) {
            let Branch { start, child, .. } =
                self.pager.branch(&page, entries, Target::Key(key))?;
            before += page::entries_before(&page, start)?;
            (page, entries) = (self.pager.child(&page, child.page)?, child.entries);
        }
        Ok(before + self.pager.slot(&page, Target::Key(key))?.rank)
    }

    /// The rank of `key` in an unsorted tree that fits its root, by linear search.
    pub(in crate::keyspace) fn position(
        &self,
        tree: Tree,
        key: &[u8],
    ) -> Result<Option<u64>, Failure> {
        let (leaf, mut at) = (self.root(tree), FIRST_CELL);
        for rank in 0..self.len(tree) {
            let cell = Cell::at(leaf, at)?;
            if cell.key.len == key.len() && self.pager.compare(cell.key, key)?.is_eq() {
                return Ok(Some(rank));
            }
            at = cell.end;
        }
        Ok(None)
    }

    /// The entry at `rank`, which must exist.
    pub(crate) fn entry(&self, tree: Tree, rank: u64) -> Result<Entry, Failure> {
        assert!(rank < self.len(tree), "the rank is in the tree");
        let (leaf, slot) = self.descend(tree, Target::Rank(rank))?;
        self.load(&leaf, slot.start, false)
    }

    /// The key at `rank`, which must exist. Its value is not loaded.
    pub(crate) fn key(&self, tree: Tree, rank: u64) -> Result<Bytes, Failure> {
        assert!(rank < self.len(tree), "the rank is in the tree");
        let (leaf, slot) = self.descend(tree, Target::Rank(rank))?;
        self.pager.load(Cell::at(&leaf, slot.start)?.key)
    }

    /// The entries with these ranks, as far as they exist. `reverse` starts with the last one.
    pub(crate) fn entries(&self, tree: Tree, ranks: Range<u64>, reverse: bool) -> Entries<'_> {
        let len = self.len(tree);
        Entries {
            collection: self,
            ranks: ranks.start..ranks.end.min(len),
            reverse,
            heads_only: false,
            shared: None,
            leaf: 0..0,
            path: vec![(Cow::Borrowed(self.root(tree)), 0..len)],
            starts: vec![FIRST_CELL],
        }
    }

    fn load(&self, leaf: &[u8], start: usize, head_only: bool) -> Result<Entry, Failure> {
        let cell = Cell::at(leaf, start)?;
        Ok(Entry {
            key: self.pager.load(cell.key)?,
            value: match head_only {
                true => Bytes::copy_from_slice(cell.value.inline),
                false => self.pager.load(cell.value)?,
            },
        })
    }
}

/// An iterator over a range of ranks. It reads each page once.
pub(crate) struct Entries<'c> {
    collection: &'c Collection<'c>,
    ranks: Range<u64>,
    reverse: bool,
    heads_only: bool,
    /// With [`Self::sharing`]: a copy of the current leaf's cells in `ranks`, and their offset.
    shared: Option<(Bytes, usize)>,
    /// The ranks in the current leaf.
    leaf: Range<u64>,
    /// The pages from the root to the current leaf, with the ranks under each.
    path: Vec<(Cow<'c, [u8]>, Range<u64>)>,
    /// The offsets of the current leaf's cells, as far as they are parsed.
    starts: Vec<usize>,
}

impl Entries<'_> {
    /// Truncates the values as [`Collection::head`] does.
    pub(in crate::keyspace) fn heads(self) -> Self {
        Entries {
            heads_only: true,
            ..self
        }
    }

    /// Makes the entries of a leaf share one allocation. The caller should keep all of them or none.
    pub(crate) fn sharing(self) -> Self {
        Entries {
            shared: Some((Bytes::new(), 0)),
            ..self
        }
    }

    /// The entry at `rank`, which has just left `self.ranks`.
    #[inline]
    fn at(&mut self, rank: u64) -> Result<Entry, Failure> {
        if !self.leaf.contains(&rank) {
            self.enter_leaf(rank)?;
        }
        let start = self.starts[(rank - self.leaf.start) as usize];
        let Some((cells, offset)) = &self.shared else {
            let (leaf, _) = self.path.last().ok_or_else(damaged)?;
            return self.collection.load(leaf, start, self.heads_only);
        };
        let share = |field: Field<'_>| match field.overflow {
            None => Ok(cells.slice_ref(field.inline)),
            Some(_) => self.collection.pager.load(field),
        };
        let cell = Cell::at(cells, start - offset)?;
        Ok(Entry {
            key: share(cell.key)?,
            value: share(cell.value)?,
        })
    }

    /// Moves to the leaf of `rank`, and parses it as far as the iteration will reach.
    fn enter_leaf(&mut self, rank: u64) -> Result<(), Failure> {
        self.leaf = 0..0;
        self.seek(rank)?;
        let (leaf, ranks) = self.path.last().ok_or_else(damaged)?;
        if !ranks.contains(&rank) {
            return Err(damaged());
        }
        let wanted = [self.ranks.start.min(rank), self.ranks.end.max(rank + 1)];
        let [first, end] =
            wanted.map(|rank| (rank.clamp(ranks.start, ranks.end) - ranks.start) as usize);
        self.starts.truncate(1);
        for parsed in 0..end {
            self.starts.push(Cell::at(leaf, self.starts[parsed])?.end);
        }
        if let Some(shared) = &mut self.shared {
            let span = self.starts[first]..self.starts[end];
            *shared = (Bytes::copy_from_slice(&leaf[span.clone()]), span.start);
        }
        self.leaf = ranks.clone();
        Ok(())
    }

    /// Makes `path` lead to the leaf of `rank`.
    fn seek(&mut self, rank: u64) -> Result<(), Failure> {
        self.path.retain(|(_, ranks)| ranks.contains(&rank));
        let pager = &self.collection.pager;
        loop {
            let (page, ranks) = self.path.last().ok_or_else(damaged)?;
            if page::is_leaf(page) {
                return Ok(());
            }
            let within = Target::Rank(rank - ranks.start);
            let Branch { child, target, .. } =
                pager.branch(page, ranks.end - ranks.start, within)?;
            let Target::Rank(within_child) = target else {
                unreachable!("a rank stays a rank")
            };
            let first = rank.checked_sub(within_child).ok_or_else(damaged)?;
            self.path
                .push((pager.child(page, child.page)?, first..first + child.entries));
        }
    }
}

impl Iterator for Entries<'_> {
    type Item = Result<Entry, Failure>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let rank = if self.reverse {
            self.ranks.next_back()
        } else {
            self.ranks.next()
        }?;
        Some(self.at(rank))
    }
}
