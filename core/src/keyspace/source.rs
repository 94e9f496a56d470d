//! The data source of a view or collection.

use super::collection::Edit;
use super::txn::ChangedPages;
use crate::storage::{
    AheadStep, Fetched, Flow, KeyCount, Memtable, NextKey, Range, Read, Result, SharedValue,
    ShortKey, Stack,
};

/// A base, optionally overlaid with a transaction's changes.
///
/// [`Read`] omits the transaction's changed pages, so a reader of pages asks
/// [`Self::changed_page`] first.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    stack: Stack<'a>,
    pages: Option<&'a ChangedPages>,
}

impl<'a> Source<'a> {
    pub(super) fn new(base: &'a dyn Read) -> Self {
        Source {
            stack: Stack::new(base, &[]),
            pages: None,
        }
    }

    pub(super) fn with_changes(
        base: &'a dyn Read,
        memtable: &'a Memtable,
        pages: &'a ChangedPages,
    ) -> Self {
        Source {
            stack: Stack::new(base, std::slice::from_ref(memtable)),
            pages: Some(pages),
        }
    }

    /// A page that the transaction has written, or `Some(None)` for one that it has freed.
    pub(super) fn changed_page(&self, collection: u64, number: u64) -> Option<Option<&'a [u8]>> {
        self.pages?.get(collection, number)
    }

    /// Takes the collection that the previous command of a run has left open at `key`.
    pub(super) fn resume(&self, key: &[u8]) -> Option<Edit> {
        self.pages?.run.as_ref()?.resume(key)
    }
}

impl Read for Source<'_> {
    fn prefetch(&self, keys: &mut dyn Iterator<Item = ShortKey>, next_key: NextKey) {
        self.stack.prefetch(keys, next_key);
    }

    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        self.stack.get(key, out)
    }

    fn can_read_ahead(&self) -> bool {
        self.stack.can_read_ahead()
    }

    fn read_ahead(&self, count: usize, step: AheadStep<'_>) -> Vec<Fetched> {
        self.stack.read_ahead(count, step)
    }

    fn share(&self, key: &[u8]) -> Option<SharedValue> {
        self.stack.share(key)
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        self.stack.scan(range, out)
    }

    fn count_while(&self, count: &KeyCount, keep_going: &mut dyn FnMut() -> bool) -> Result<i64> {
        self.stack.count_while(count, keep_going)
    }
}
