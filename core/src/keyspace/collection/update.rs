//! Writes of a counted B+tree: each changes one leaf, then splits or merges pages up to the root.
//!
//! Every page but the root holds at least one entry, and all leaves are at the same depth.

use std::mem;
use std::ops::Range;

use bytes::Bytes;

use super::page::{
    self, Cell, Child, EMPTY_FIELD, EMPTY_LEAF, FIRST_CELL, PAGE_BYTES, ROOT_LEAF_BYTES, damaged,
    splice,
};
use super::pager::{Page, Pager};
use super::search::{Branch, Slot, Target};
use super::{Collection, Root, SPARE_BYTES_MAX, Tree};
use crate::keyspace::Failure;

/// A page that shrinks below this size is merged with a sibling.
pub(super) const MERGE_BYTES: usize = PAGE_BYTES / 4;

/// The effect of a write on a page.
#[derive(Clone, Copy)]
pub(super) struct Change {
    /// Entries added, or removed if negative.
    pub(super) added: i64,
    /// Where the page should split. Splitting at the end that grows leaves queues with full pages.
    side: Side,
    /// Whether the page itself changed, rather than only a page below it.
    rewritten: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    First,
    Middle,
    Last,
}

impl Change {
    pub(super) const NONE: Change = Change {
        added: 0,
        side: Side::Middle,
        rewritten: false,
    };

    pub(super) fn of(added: i64) -> Change {
        Change {
            added,
            side: Side::Middle,
            rewritten: true,
        }
    }
}

type LeafWrite<'w> = dyn FnMut(&mut Pager<'_>, &mut Page<'_>, Slot) -> Result<Change, Failure> + 'w;

impl Collection<'_> {
    /// Sets `key` in a sorted tree and returns its old value.
    pub(crate) fn put(
        &mut self,
        tree: Tree,
        key: &[u8],
        value: &[u8],
    ) -> Result<Option<Bytes>, Failure> {
        let mut old = None;
        self.update(
            tree,
            Target::Key(key),
            &mut |pager, leaf, slot| match slot.found {
                true => pager.replace_value(leaf, slot, value, old.insert(Bytes::new())),
                false => Ok(pager.insert_cell(leaf, slot, key, value)),
            },
        )?;
        Ok(old)
    }

    /// Removes `key` from a sorted tree and returns its value.
    pub(crate) fn remove(&mut self, tree: Tree, key: &[u8]) -> Result<Option<Bytes>, Failure> {
        let mut old = None;
        self.update(tree, Target::Key(key), &mut |pager, leaf, slot| {
            if !slot.found {
                return Ok(Change::NONE);
            }
            old = Some(pager.load(Cell::at(leaf, slot.start)?.value)?);
            pager.remove_cells(leaf, slot.start, 1)
        })?;
        Ok(old)
    }

    /// Inserts an entry at `rank` of an unsorted tree. The rank is at most the length.
    pub(crate) fn insert(
        &mut self,
        tree: Tree,
        rank: u64,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), Failure> {
        assert!(rank <= self.len(tree), "the rank is in the tree");
        self.update(tree, Target::Rank(rank), &mut |pager, leaf, slot| {
            Ok(pager.insert_cell(leaf, slot, key, value))
        })
    }

    /// Sets the value at `rank`, which must exist, and returns the old one.
    pub(crate) fn replace(
        &mut self,
        tree: Tree,
        rank: u64,
        value: &[u8],
    ) -> Result<Bytes, Failure> {
        assert!(rank < self.len(tree), "the rank is in the tree");
        let mut old = Bytes::new();
        self.update(tree, Target::Rank(rank), &mut |pager, leaf, slot| {
            pager.replace_value(leaf, slot, value, &mut old)
        })?;
        Ok(old)
    }

    /// Removes the entry at `rank`, which must exist, and returns its value.
    pub(crate) fn take(&mut self, tree: Tree, rank: u64) -> Result<Bytes, Failure> {
        assert!(rank < self.len(tree), "the rank is in the tree");
        let mut value = Bytes::new();
        self.update(tree, Target::Rank(rank), &mut |pager, leaf, slot| {
            value = pager.load(Cell::at(leaf, slot.start)?.value)?;
            pager.remove_cells(leaf, slot.start, 1)
        })?;
        Ok(value)
    }

    /// Removes the entries with these ranks, as far as they exist, with one descent per leaf.
    pub(crate) fn remove_range(&mut self, tree: Tree, ranks: Range<u64>) -> Result<(), Failure> {
        let kept = self.len(tree) - ranks.end.min(self.len(tree)).saturating_sub(ranks.start);
        while self.len(tree) > kept {
            let left = self.len(tree) - kept;
            self.update(tree, Target::Rank(ranks.start), &mut |pager, leaf, slot| {
                pager.remove_cells(leaf, slot.start, left)
            })?;
        }
        Ok(())
    }

    /// Applies `write` to the leaf of `target`.
    pub(super) fn update(
        &mut self,
        tree: Tree,
        target: Target<'_>,
        write: &mut LeafWrite<'_>,
    ) -> Result<(), Failure> {
        let mut changed = false;
        let mut write = |pager: &mut Pager<'_>, leaf: &mut Page<'_>, slot| {
            write(pager, leaf, slot).inspect(|change| changed |= change.rewritten)
        };
        let updated = self.edit_root(tree, |pager, root, entries| {
            pager.update(root, entries, target, &mut write)
        });
        self.changed |= changed;
        updated
    }

    /// Gives `edit` the root with its number of entries, and balances the root afterwards.
    pub(super) fn edit_root(
        &mut self,
        tree: Tree,
        edit: impl FnOnce(&mut Pager<'_>, &mut Page<'_>, u64) -> Result<Change, Failure>,
    ) -> Result<(), Failure> {
        while self.roots.len() <= tree.0 {
            self.roots.push(Root {
                entries: 0,
                page: page::copy(EMPTY_LEAF, SPARE_BYTES_MAX),
            });
        }
        let root = &mut self.roots[tree.0];
        let mut page = Page::Owned(mem::take(&mut root.page));
        let change = edit(&mut self.pager, &mut page, root.entries);
        root.page = page.into_vec();
        let change = change?;
        if change.rewritten {
            root.entries = root
                .entries
                .checked_add_signed(change.added)
                .ok_or_else(damaged)?;
            self.pager.balance_root(root, change.side)?;
        }
        Ok(())
    }
}

impl Pager<'_> {
    pub(super) fn insert_cell(
        &mut self,
        leaf: &mut Page<'_>,
        slot: Slot,
        key: &[u8],
        value: &[u8],
    ) -> Change {
        let (end, growth) = (leaf.len(), cell_bytes(key, value));
        let leaf = leaf.edit(growth);
        // Doubling would make a large command hold twice its pages.
        leaf.reserve_exact(growth);
        self.put_field(leaf, key);
        self.put_field(leaf, value);
        leaf[slot.start..].rotate_left(end - slot.start);
        let side = match slot.start {
            start if start == end => Side::Last,
            FIRST_CELL => Side::First,
            _ => Side::Middle,
        };
        Change {
            side,
            ..Change::of(1)
        }
    }

    fn replace_value(
        &mut self,
        leaf: &mut Page<'_>,
        slot: Slot,
        value: &[u8],
        old: &mut Bytes,
    ) -> Result<Change, Failure> {
        let cell = Cell::at(leaf, slot.start)?;
        *old = self.load(cell.value)?;
        if old == value {
            return Ok(Change::NONE);
        }
        self.free_field(cell.value)?;
        let (span, mut field) = (
            cell.value_start..cell.end,
            Vec::with_capacity(page::field_bytes(value)),
        );
        self.put_field(&mut field, value);
        let growth = field.len().saturating_sub(span.len());
        splice(leaf.edit(growth), span, &field);
        Ok(Change::of(0))
    }

    /// Removes at least one cell and at most `max`.
    pub(super) fn remove_cells(
        &mut self,
        leaf: &mut Page<'_>,
        start: usize,
        max: u64,
    ) -> Result<Change, Failure> {
        let mut end = start;
        let mut removed = 0;
        while removed == 0 || removed < max && end < leaf.len() {
            let cell = Cell::at(leaf, end)?;
            self.free_field(cell.key)?;
            self.free_field(cell.value)?;
            (end, removed) = (cell.end, removed + 1);
        }
        leaf.edit(0).drain(start..end);
        Ok(Change::of(-(removed as i64)))
    }

    /// Applies `write` below `page`. The caller balances `page` itself.
    fn update(
        &mut self,
        page: &mut Page<'_>,
        entries: u64,
        target: Target<'_>,
        write: &mut LeafWrite<'_>,
    ) -> Result<Change, Failure> {
        if page::is_leaf(page) {
            let slot = self.slot(page, target)?;
            return write(self, page, slot);
        }
        let branch = self.branch(page, entries, target)?;
        let number = branch.child.page;
        let (mut child, was_dirty) = self.check_out(page, number)?;
        let old_bytes = child.len();
        let change = self.update(&mut child, branch.child.entries, branch.target, write)?;
        if !change.rewritten && !was_dirty {
            self.put_unchanged(&child);
            return Ok(change);
        }
        self.put_child(page, branch, child.into_vec(), old_bytes, change)
    }

    /// Returns a changed `child` of `old_bytes` to `page`, and removes, merges or splits it as needed.
    pub(super) fn put_child(
        &mut self,
        page: &mut Page<'_>,
        mut branch: Branch<'_>,
        child: Vec<u8>,
        old_bytes: usize,
        mut change: Change,
    ) -> Result<Change, Failure> {
        let number = branch.child.page;
        branch.child.entries = branch
            .child
            .entries
            .checked_add_signed(change.added)
            .ok_or_else(damaged)?;
        let Cell {
            value_start, end, ..
        } = Cell::at(page, branch.start)?;
        let (is_first, is_last) = (branch.previous.is_none(), end == page.len());
        if change.side == Side::First && !is_first || change.side == Side::Last && !is_last {
            change.side = Side::Middle;
        }
        if branch.child.entries == 0 {
            self.release(number);
            self.remove_child(page.edit(0), branch.start)?;
        } else if child.len() < old_bytes.min(MERGE_BYTES) && !(is_first && is_last) {
            self.merge(page.edit(0), &branch, child)?;
        } else if child.len() <= PAGE_BYTES {
            self.put(number, child);
            if change.added == 0 {
                change.rewritten = false;
            } else {
                splice(
                    page.edit(0),
                    value_start..end,
                    branch.child.encode(&mut [0; _]),
                );
            }
        } else {
            let mut links = Vec::with_capacity(64);
            self.store(branch.child, child, change.side, &mut links)?;
            change.rewritten = page[value_start..end] != links;
            splice(page.edit(links.len()), value_start..end, &links);
        }
        Ok(change)
    }

    /// Removes the cell of an empty child. The first cell hands its empty key to the second.
    fn remove_child(&mut self, page: &mut Vec<u8>, start: usize) -> Result<(), Failure> {
        let cell = Cell::at(page, start)?;
        let (key, span) = if start == FIRST_CELL && cell.end < page.len() {
            let next = Cell::at(page, cell.end)?;
            (next.key, cell.value_start..next.value_start)
        } else {
            (cell.key, cell.start..cell.end)
        };
        self.free_field(key)?;
        page.drain(span);
        Ok(())
    }

    /// Merges `child` with a sibling, and splits the result evenly if it is too large.
    fn merge(
        &mut self,
        page: &mut Vec<u8>,
        branch: &Branch<'_>,
        child: Vec<u8>,
    ) -> Result<(), Failure> {
        let left = Cell::at(page, branch.previous.unwrap_or(branch.start))?;
        let right = Cell::at(page, left.end)?;
        let is_left = branch.previous.is_none();
        let sibling = if is_left { right } else { left }.child()?;
        let other = self.take(page, sibling.page)?;
        let (mut merged, rest) = if is_left {
            (child, other)
        } else {
            (other, child)
        };
        if page::is_leaf(&merged) {
            self.free_field(right.key)?;
            merged.extend_from_slice(&rest[FIRST_CELL..]);
        } else {
            merged.extend_from_slice(&page[right.key_span()]);
            merged.extend_from_slice(&rest[Cell::at(&rest, FIRST_CELL)?.value_start..]);
        }
        let link = Child {
            page: branch.child.page,
            entries: branch.child.entries + sibling.entries,
        };
        let (span, mut links) = (left.value_start..right.end, Vec::new());
        self.store(link, merged, Side::Middle, &mut links)?;
        splice(page, span, &links);
        Ok(())
    }

    /// Stores `page`, split as often as needed. Appends the parent's cells for the pieces to `links`,
    /// without the first key.
    fn store(
        &mut self,
        link: Child,
        mut page: Vec<u8>,
        side: Side,
        links: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        let Some(cells) = splittable(&page, PAGE_BYTES)? else {
            links.extend_from_slice(link.encode(&mut [0; _]));
            self.put(link.page, page);
            return Ok(());
        };
        let at = match side {
            Side::First => 0,
            Side::Middle => cells.partition_point(|cell| cell.start + cell.end < page.len()),
            Side::Last => cells.len(),
        };
        let at = at.clamp(cells_min(&page), cells.len() - cells_min(&page));
        let (first, mut separator) = (cells[at], Vec::new());
        let entries;
        let right = if page::is_leaf(&page) {
            let (below, above) = (self.load(cells[at - 1].key)?, self.load(first.key)?);
            self.put_field(&mut separator, shortest_separator(&below, &above));
            entries = at as u64;
            [EMPTY_LEAF, &page[first.start..]].concat()
        } else {
            separator.extend_from_slice(&page[first.key_span()]);
            entries = page::entries_before(&page, first.start)?;
            [&page[..FIRST_CELL], EMPTY_FIELD, &page[first.value_start..]].concat()
        };
        page.truncate(first.start);
        page.shrink_to_fit();
        self.store(Child { entries, ..link }, page, Side::Middle, links)?;
        links.extend_from_slice(&separator);
        let link = Child {
            page: self.allocate(),
            entries: link.entries.checked_sub(entries).ok_or_else(damaged)?,
        };
        self.store(link, right, Side::Middle, links)
    }

    /// Lowers a root that has a single child, and raises one that is too large.
    fn balance_root(&mut self, root: &mut Root, side: Side) -> Result<(), Failure> {
        if root.entries == 0 {
            root.page = EMPTY_LEAF.to_vec();
        }
        while !page::is_leaf(&root.page) {
            let first = Cell::at(&root.page, FIRST_CELL)?;
            if first.end < root.page.len() {
                break;
            }
            root.page = self.take(&root.page, first.child()?.page)?;
        }
        loop {
            let limit = if page::is_leaf(&root.page) {
                ROOT_LEAF_BYTES
            } else {
                PAGE_BYTES
            };
            if splittable(&root.page, limit)?.is_none() {
                return Ok(());
            }
            let parent = [&[root.page[0] + 1], EMPTY_FIELD].concat();
            let page = mem::replace(&mut root.page, parent);
            let link = Child {
                page: self.allocate(),
                entries: root.entries,
            };
            self.store(link, page, side, &mut root.page)?;
        }
    }
}

fn cell_bytes(key: &[u8], value: &[u8]) -> usize {
    page::field_bytes(key) + page::field_bytes(value)
}

/// The fewest cells that a split leaves in a page. Two per inner page keep the height logarithmic.
fn cells_min(page: &[u8]) -> usize {
    if page::is_leaf(page) { 1 } else { 2 }
}

/// The cells of a page that exceeds `limit` bytes and has enough of them to split.
fn splittable(page: &[u8], limit: usize) -> Result<Option<Vec<Cell<'_>>>, Failure> {
    if page.len() <= limit {
        return Ok(None);
    }
    Ok(Some(page::cells(page)?).filter(|cells| cells.len() >= 2 * cells_min(page)))
}

/// The shortest prefix of `above` that is greater than `below`.
fn shortest_separator<'k>(below: &[u8], above: &'k [u8]) -> &'k [u8] {
    let common = below.iter().zip(above).take_while(|(a, b)| a == b).count();
    &above[..above.len().min(common + 1)]
}
