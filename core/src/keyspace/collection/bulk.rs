//! Reads and writes of many entries in key order, which visit each leaf once.
//!
//! They count less work than single ones, and fill pages differently. Commands may therefore use them
//! only from [`BULK_LEVEL`](crate::level::BULK_LEVEL) on.

use super::page::{self, Cell, FIRST_CELL, PAGE_BYTES, damaged};
use super::pager::Pager;
use super::search::{Probe, Slot, Target};
use super::update::Change;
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
        keys: impl Iterator<Item = impl AsRef<[u8]>>,
    ) -> Result<(), Failure> {
        let mut keys = keys.peekable();
        while let Some(first) = keys.next() {
            self.update(
                tree,
                Target::Key(first.as_ref()),
                &mut |pager, leaf, mut slot| {
                    if !slot.found {
                        return Err(damaged());
                    }
                    pager.remove_cells(leaf, slot, 1)?;
                    let mut removed = 1;
                    while let Some(key) = keys.peek()
                        && pager.seek(leaf, &mut slot.start, key.as_ref())?
                    {
                        pager.remove_cells(leaf, slot, 1)?;
                        removed += 1;
                        keys.next();
                    }
                    Ok(Change::of(-removed))
                },
            )?;
        }
        Ok(())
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
            let (own, later) = keys.split_at(self.keys_before(page, end, keys)?);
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

    /// How many of `keys` are below the cell at `start`; all of them at the end of the page.
    fn keys_before(
        &self,
        page: &[u8],
        start: usize,
        keys: &[(&[u8], usize)],
    ) -> Result<usize, Failure> {
        if start < page.len() {
            for (count, (key, _)) in keys.iter().enumerate() {
                let (order, _) = self.compare_cell(page, start, Probe::new(key))?;
                if order.is_le() {
                    return Ok(count);
                }
            }
        }
        Ok(keys.len())
    }
}
