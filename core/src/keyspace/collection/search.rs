//! Reads of a counted B+tree: descent by key or rank.

use std::cmp::Ordering;

use bytes::Bytes;

use super::page::{self, Cell, Child, FIRST_CELL, damaged};
use super::pager::{Page, Pager};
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

/// The number of leading bytes of two keys that are compared as integers.
const HEAD_BYTES: usize = 16;

/// For each length up to [`HEAD_BYTES`], the bits of a head that belong to such a key.
static HEAD_MASKS: [u128; HEAD_BYTES + 1] = {
    let (mut masks, mut len) = ([0; HEAD_BYTES + 1], 1);
    while len <= HEAD_BYTES {
        masks[len] = u128::MAX << (8 * (HEAD_BYTES - len));
        len += 1;
    }
    masks
};

/// A key that is searched for.
#[derive(Clone, Copy)]
pub(super) struct Probe<'k> {
    key: &'k [u8],
    /// Its first bytes, padded with zeros. Hashes, scores and ids differ within them.
    head: u128,
    /// The bytes after those. Members with equal scores usually differ within them.
    second_head: u128,
}

impl<'k> Probe<'k> {
    #[inline(always)]
    pub(super) fn new(key: &'k [u8]) -> Self {
        Probe {
            key,
            head: padded_head(key),
            second_head: key.get(HEAD_BYTES..).map_or(0, padded_head),
        }
    }
}

#[inline(always)]
fn padded_head(key: &[u8]) -> u128 {
    let head = key.first_chunk().copied().unwrap_or_else(|| {
        let mut head = [0; HEAD_BYTES];
        head[..key.len()].copy_from_slice(key);
        head
    });
    u128::from_be_bytes(head)
}

/// The head of the `len` bytes at `start`. `None` near the end of the page.
#[inline(always)]
fn head_at(page: &[u8], start: usize, len: usize) -> Option<u128> {
    let bytes = page.get(start..)?.first_chunk()?;
    Some(u128::from_be_bytes(*bytes) & HEAD_MASKS[len.min(HEAD_BYTES)])
}

impl Pager<'_> {
    /// Compares the key of the cell at `start` with `probe`, and also returns the cell's end.
    #[inline(always)]
    pub(super) fn compare_cell(
        &self,
        page: &[u8],
        start: usize,
        probe: Probe<'_>,
    ) -> Result<(Ordering, usize), Failure> {
        if let Some((key, end)) = page::short_cell(page, start) {
            let is_second_less = || {
                let len = key.len().saturating_sub(HEAD_BYTES);
                head_at(page, start + 1 + HEAD_BYTES, len)
                    .is_some_and(|head| head < probe.second_head)
            };
            if let Some(head) = head_at(page, start + 1, key.len())
                && (head < probe.head || head == probe.head && is_second_less())
            {
                return Ok((Ordering::Less, end));
            }
            return Ok((key.cmp(probe.key), end));
        }
        let cell = Cell::at(page, start)?;
        Ok((self.compare(cell.key, probe.key)?, cell.end))
    }

    /// Searches an inner page that has `entries` below it.
    pub(super) fn branch<'k>(
        &self,
        page: &[u8],
        entries: u64,
        mut target: Target<'k>,
    ) -> Result<Branch<'k>, Failure> {
        // Decoding the counts is most of the work. Keys and the end of a queue do not need them.
        let (mut previous, mut start) = (None, FIRST_CELL);
        match &mut target {
            Target::Key(key) => {
                let (probe, mut end) = (Probe::new(key), page::cell_end(page, start)?);
                while end < page.len() {
                    let (order, next_end) = self.compare_cell(page, end, probe)?;
                    if order.is_gt() {
                        break;
                    }
                    (previous, start, end) = (Some(start), end, next_end);
                }
            }
            Target::Rank(rank) if *rank + 1 >= entries => {
                (previous, start) = page::last_cells(page)?;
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
        let (mut start, mut rank, mut found) = (FIRST_CELL, 0, false);
        match target {
            Target::Key(key) => {
                let probe = Probe::new(key);
                while start < leaf.len() {
                    let (order, end) = self.compare_cell(leaf, start, probe)?;
                    if order.is_ge() {
                        found = order.is_eq();
                        break;
                    }
                    (start, rank) = (end, rank + 1);
                }
            }
            Target::Rank(wanted) => {
                while start < leaf.len() && rank < wanted {
                    (start, rank) = (page::cell_end(leaf, start)?, rank + 1);
                }
                found = start < leaf.len();
            }
        }
        Ok(Slot { start, rank, found })
    }

    /// Advances `start` in a leaf to the first cell that is not below `key`. Returns whether it has that key.
    pub(super) fn seek(&self, leaf: &[u8], start: &mut usize, key: &[u8]) -> Result<bool, Failure> {
        let probe = Probe::new(key);
        while *start < leaf.len() {
            let (order, end) = self.compare_cell(leaf, *start, probe)?;
            if order.is_ge() {
                return Ok(order.is_eq());
            }
            *start = end;
        }
        Ok(false)
    }
}

impl Collection<'_> {
    /// The leaf of a target, and its slot there.
    fn descend(&self, tree: Tree, mut target: Target<'_>) -> Result<(Page<'_>, Slot), Failure> {
        let (mut page, mut entries) = (Page::Borrowed(self.root(tree)), self.len(tree));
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
            (Page::Borrowed(self.root(tree)), self.len(tree), 0);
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
            if self.pager.equals(cell.key, key)? {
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
        let cell = Cell::at(&leaf, slot.start)?;
        Ok(Entry {
            key: self.pager.load(cell.key)?,
            value: self.pager.load(cell.value)?,
        })
    }

    /// The key at `rank`, which must exist. Its value is not loaded.
    pub(crate) fn key(&self, tree: Tree, rank: u64) -> Result<Bytes, Failure> {
        assert!(rank < self.len(tree), "the rank is in the tree");
        let (leaf, slot) = self.descend(tree, Target::Rank(rank))?;
        self.pager.load(Cell::at(&leaf, slot.start)?.key)
    }
}
