//! The pages of collections that a transaction has changed, with their undo log.
//!
//! Commands on one collection rewrite the same few pages again and again. Here that costs a hash
//! lookup, and only a page's last version enters the memtable, when the transaction ends.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasherDefault, Hasher};

use super::run::Run;
use crate::keyspace::collection::SPARE_BYTES_MAX;
use crate::keyspace::encoding;
use crate::storage::Memtable;

/// The size of a page's engine key.
const KEY_BYTES: usize = 15;

/// The contents of a page; `None` if it was freed.
type Page = Option<Vec<u8>>;

type PagesByNumber = HashMap<u64, Page, BuildHasherDefault<NumberHasher>>;

/// Changes that are newer than the transaction's memtable.
#[derive(Default)]
pub(in crate::keyspace) struct ChangedPages {
    by_collection: BTreeMap<u64, PagesByNumber>,
    /// Their keys and contents, as a memtable counts them.
    bytes: usize,
    undo: Vec<Undo>,
    /// The run of commands in progress, whose collection holds still newer changes.
    pub(in crate::keyspace) run: Option<Run>,
}

struct Undo {
    collection: u64,
    number: u64,
    /// `None` if the page was unchanged.
    old: Option<Page>,
}

impl ChangedPages {
    pub(in crate::keyspace) fn get(&self, collection: u64, number: u64) -> Option<Option<&[u8]>> {
        let page = self.by_collection.get(&collection)?.get(&number)?;
        Some(page.as_deref())
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn set(&mut self, collection: u64, number: u64, mut page: Page) {
        if let Some(page) = &mut page
            && page.capacity() - page.len() > SPARE_BYTES_MAX
        {
            page.shrink_to_fit();
        }
        let old = self.replace(collection, number, Some(page));
        self.undo.push(Undo {
            collection,
            number,
            old,
        });
    }

    /// Makes the changes of collection `from` in collection `to` as well.
    pub(super) fn copy(&mut self, from: u64, to: u64) {
        for (number, page) in self.by_collection.get(&from).cloned().unwrap_or_default() {
            self.set(to, number, page);
        }
    }

    /// Forgets the changes of a collection.
    pub(super) fn discard(&mut self, collection: u64) {
        for (number, page) in self.by_collection.remove(&collection).unwrap_or_default() {
            self.bytes -= bytes_of(&page);
            self.undo.push(Undo {
                collection,
                number,
                old: Some(page),
            });
        }
    }

    /// The length of the undo log, for [`Self::rollback`].
    pub(super) fn savepoint(&self) -> usize {
        self.undo.len()
    }

    pub(super) fn rollback(&mut self, savepoint: usize) {
        for undo in self.undo.split_off(savepoint).into_iter().rev() {
            self.replace(undo.collection, undo.number, undo.old);
        }
    }

    pub(super) fn release_savepoints(&mut self) {
        self.undo.clear();
    }

    /// Keeps only each page's first old version since `savepoint`. `saved` holds the pages that
    /// earlier calls have kept.
    pub(super) fn compact_undo(&mut self, savepoint: usize, saved: &mut BTreeSet<(u64, u64)>) {
        self.undo
            .extract_if(savepoint + saved.len().., |undo| {
                !saved.insert((undo.collection, undo.number))
            })
            .for_each(drop);
    }

    /// Moves the changes into `memtable`. All savepoints are void afterwards.
    pub(super) fn drain_into(&mut self, memtable: &mut Memtable) {
        for (collection, pages) in std::mem::take(self).by_collection {
            for (number, page) in pages {
                let key: [u8; KEY_BYTES] = encoding::page_key(collection, number);
                memtable.set(&key, page.map(Into::into));
            }
        }
    }

    fn replace(&mut self, collection: u64, number: u64, new: Option<Page>) -> Option<Page> {
        let pages = self.by_collection.entry(collection).or_default();
        self.bytes += new.as_ref().map_or(0, bytes_of);
        let old = match new {
            Some(page) => pages.insert(number, page),
            None => pages.remove(&number),
        };
        self.bytes -= old.as_ref().map_or(0, bytes_of);
        old
    }
}

fn bytes_of(page: &Page) -> usize {
    KEY_BYTES + page.as_ref().map_or(0, Vec::len)
}

/// Fibonacci hashing. Page numbers come from a counter, so they need no keyed hash.
#[derive(Default, Clone)]
struct NumberHasher(u64);

impl Hasher for NumberHasher {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64((*byte).into()));
    }

    fn write_u64(&mut self, number: u64) {
        let product = (self.0 ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = product ^ (product >> 32);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
