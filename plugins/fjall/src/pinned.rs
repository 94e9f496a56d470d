//! The memtables and tables of one moment, read without the tree's lock.
//!
//! The tree holds that lock while it syncs its manifest and deletes old files. Its own `get` and
//! `range` would wait for both.

use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::{Arc, Weak};

use kvd_plugin_api::{Flow, Range, Result, Stored};
use lsm_tree::table::filter::standard_bloom::Builder;
use lsm_tree::{AbstractTree, AnyTree, InternalValue, Memtable, SeqNo, Tree};

use crate::error::from_lsm;

type Found = lsm_tree::Result<Option<InternalValue>>;
type Entries = Box<dyn DoubleEndedIterator<Item = lsm_tree::Result<InternalValue>>>;

// lsm-tree does not export the types of its versions, so closures hold them.
type TableLookup = Box<dyn Fn(&[u8]) -> Found + Send + Sync>;
type RangeLookup = Box<dyn Fn(Range<'_>) -> Entries + Send + Sync>;

/// The memtables that were sealed, newest first. The tree tells only how many of them are unflushed.
#[derive(Default)]
pub(crate) struct SealedMemtables(VecDeque<Weak<Memtable>>);

impl SealedMemtables {
    /// Seals the tree's active memtable, unless it is empty.
    pub(crate) fn seal(&mut self, tree: &AnyTree) {
        if let Some(memtable) = tree.rotate_memtable() {
            self.0.push_front(Arc::downgrade(&memtable));
        }
    }

    /// Forgets the flushed ones, which could hide newer entries of a table.
    fn unflushed(&mut self, tree: &AnyTree) -> impl Iterator<Item = Arc<Memtable>> {
        self.0.truncate(tree.sealed_memtable_count());
        self.0.iter().filter_map(Weak::upgrade)
    }
}

/// The entries below one sequence number.
pub(crate) struct PinnedTree {
    at: SeqNo,
    /// Newest first.
    memtables: Vec<Arc<Memtable>>,
    in_tables: TableLookup,
    in_range: RangeLookup,
}

impl PinnedTree {
    /// No write may be in progress, but a flush or a merge may.
    pub(crate) fn new(tree: &AnyTree, sealed: &mut SealedMemtables, at: SeqNo) -> Self {
        // The order matters. `whole` keeps the sealed memtables alive, and `tables` includes each
        // one that was flushed before they were counted.
        let whole = tree.get_version_history_lock().latest_version();
        let mut memtables = vec![Arc::clone(&whole.active_memtable)];
        memtables.extend(sealed.unflushed(tree));
        let tables = tree.current_version();

        let in_tables = move |key: &[u8]| -> Found {
            let hash = Builder::get_hash(key);
            for level in tables.iter_levels() {
                for run in level.iter() {
                    if let Some(table) = run.get_for_key(key)
                        && let Some(entry) = table.get(key, at, hash)?
                    {
                        return Ok(Some(entry));
                    }
                }
            }
            Ok(None)
        };
        let in_range = move |range: Range<'_>| -> Entries {
            let to = range.to.map_or(Bound::Unbounded, Bound::Excluded);
            let bounds = (Bound::Included(range.from), to);
            Box::new(Tree::create_internal_range::<&[u8], _>(
                whole.clone(),
                &bounds,
                at,
                None,
            ))
        };
        PinnedTree {
            at,
            memtables,
            in_tables: Box::new(in_tables),
            in_range: Box::new(in_range),
        }
    }

    fn newest_entry(&self, key: &[u8]) -> Found {
        for memtable in &self.memtables {
            if let Some(entry) = memtable.get(key, self.at) {
                return Ok(Some(entry));
            }
        }
        (self.in_tables)(key)
    }
}

impl Stored for PinnedTree {
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        match self.newest_entry(key).map_err(from_lsm)? {
            Some(entry) if !entry.is_tombstone() => {
                out(&entry.value);
                Ok(true)
            }
            _ => Ok(false),
        }
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        if range.to.is_some_and(|to| to <= range.from) {
            return Ok(());
        }
        let mut entries = (self.in_range)(range);
        if range.reverse {
            entries = Box::new(entries.rev());
        }
        for entry in entries {
            let entry = entry.map_err(from_lsm)?;
            if out(&entry.key.user_key, &entry.value) == Flow::Stop {
                break;
            }
        }
        Ok(())
    }
}
