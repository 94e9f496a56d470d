//! Reads and writes of many entries in key order, which visit each leaf once.
//!
//! They count less work than single ones, and fill pages differently. Commands may therefore use them
//! only from [`BULK_LEVEL`](crate::level::BULK_LEVEL) on.

use super::page::{self, Cell, FIRST_CELL, PAGE_BYTES, damaged};
use super::pager::{Page, Pager};
use super::search::{Branch, Probe, Slot, Target};
use super::update::{Change, MERGE_BYTES};
use super::{Collection, Tree};
use crate::keyspace::Failure;
use crate::work::Work;

/// Takes the number that came with a key, and the key's value.
pub(crate) type Found<'f> = dyn FnMut(usize, &[u8]) -> Result<(), Failure> + 'f;

impl Collection<'_> {
    /// Looks up ascending keys in a sorted tree.
    pub(in crate::keyspace) fn get_all(
        &self,
        tree: Tree,
        keys: &[(&[u8], usize)],
        found: &mut Found<'_>,
    ) -> Result<(), Failure> {
        Work::Scanned.count(keys.len());
        self.pager.get_below(self.root(tree), keys, found)
    }

    /// Adds entries at the end of a tree. The keys of a sorted tree must go on ascending.
    pub(crate) fn append_all(
        &mut self,
        tree: Tree,
        entries: impl Iterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>,
    ) -> Result<(), Failure> {
        let mut entries = entries.peekable();
        while entries.peek().is_some() {
            self.update(
                tree,
                Target::Rank(self.len(tree)),
                &mut |pager, leaf, slot| {
                    leaf.edit(0).reserve_exact(PAGE_BYTES);
                    let mut change = Change::NONE;
                    for (added, (key, value)) in (1..).zip(entries.by_ref()) {
                        let end = Slot {
                            start: leaf.len(),
                            ..slot
                        };
                        change = pager.insert_cell(leaf, end, key.as_ref(), value.as_ref());
                        change.added = added;
                        // The split moves this entry to the next leaf.
                        if leaf.len() > PAGE_BYTES {
                            break;
                        }
                    }
                    Ok(change)
                },
            )?;
        }
        Ok(())
    }

    /// Removes ascending keys from a sorted tree, which must have all of them.
    pub(in crate::keyspace) fn remove_all(
        &mut self,
        tree: Tree,
        keys: &[impl AsRef<[u8]>],
    ) -> Result<(), Failure> {
        self.changed |= !keys.is_empty();
        self.edit_root(tree, |pager, root, _| pager.remove_below(root, keys))
    }
}

impl Pager<'_> {
    fn get_below(
        &self,
        page: &[u8],
        mut keys: &[(&[u8], usize)],
        found: &mut Found<'_>,
    ) -> Result<(), Failure> {
        let mut start = FIRST_CELL;
        if page::is_leaf(page) {
            for (key, number) in keys {
                if self.seek(page, &mut start, key)? {
                    found(*number, &self.whole(Cell::at(page, start)?.value)?)?;
                }
            }
            return Ok(());
        }
        let mut children = Vec::new();
        while !keys.is_empty() {
            let end = page::cell_end(page, start)?;
            let (own, later) =
                keys.split_at(self.keys_before(page, end, keys.iter().map(|(key, _)| *key))?);
            if !own.is_empty() {
                children.push((Cell::at(page, start)?.child()?.page, own));
            }
            keys = later;
            start = end;
        }
        let numbers: Vec<u64> = children.iter().map(|(number, _)| *number).collect();
        let _fetched = self.prepare(&numbers);
        for (number, own) in children {
            self.get_below(&self.child(page, number)?, own, found)?;
        }
        Ok(())
    }

    /// The caller balances `page` itself.
    fn remove_below(
        &mut self,
        page: &mut Page<'_>,
        mut keys: &[impl AsRef<[u8]>],
    ) -> Result<Change, Failure> {
        let removal = Change::of(-(keys.len() as i64));
        let mut start = FIRST_CELL;
        if page::is_leaf(page) {
            for key in keys {
                if !self.seek(page, &mut start, key.as_ref())? {
                    return Err(damaged());
                }
                self.remove_cells(page, start, 1)?;
            }
            return Ok(removal);
        }
        let mut previous = None;
        while let Some(first) = keys.first() {
            let probe = Probe::new(first.as_ref());
            let mut end = page::cell_end(page, start)?;
            while end < page.len() {
                let (order, next_end) = self.compare_cell(page, end, probe)?;
                if order.is_gt() {
                    break;
                }
                previous = Some(start);
                start = end;
                end = next_end;
            }
            let (own, later) =
                keys.split_at(self.keys_before(page, end, keys.iter().map(AsRef::as_ref))?);
            let branch = Branch {
                start,
                previous,
                child: Cell::at(page, start)?.child()?,
                target: Target::Key(first.as_ref()),
            };
            let (mut child, _) = self.check_out(page, branch.child.page)?;
            let old_bytes = child.len();
            let change = self.remove_below(&mut child, own)?;
            if child.len() < MERGE_BYTES {
                // A merge moves the cells of this page.
                previous = None;
                start = FIRST_CELL;
            }
            self.put_child(page, branch, child.into_vec(), old_bytes, change)?;
            keys = later;
        }
        Ok(removal)
    }

    /// How many of `keys` are below the cell at `start`; all of them at the end of the page.
    fn keys_before<'k>(
        &self,
        page: &[u8],
        start: usize,
        keys: impl ExactSizeIterator<Item = &'k [u8]>,
    ) -> Result<usize, Failure> {
        let all = keys.len();
        if start < page.len() {
            for (count, key) in keys.enumerate() {
                let (order, _) = self.compare_cell(page, start, Probe::new(key))?;
                if order.is_le() {
                    return Ok(count);
                }
            }
        }
        Ok(all)
    }
}
