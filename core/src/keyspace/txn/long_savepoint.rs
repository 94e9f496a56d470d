//! A savepoint that stays open over many commands, such as those of a script.

use std::collections::BTreeSet;

use super::{Savepoint, Txn, Undo};
use crate::storage::MemtableKey;

pub struct LongSavepoint {
    start: Savepoint,
    /// The size of the transaction's changes at the start.
    bytes: usize,
    /// The keys whose old value is in the undo log.
    saved: BTreeSet<MemtableKey>,
    /// The same for pages, by collection and number.
    saved_pages: BTreeSet<(u64, u64)>,
}

impl LongSavepoint {
    pub fn start(&self) -> Savepoint {
        self.start
    }
}

impl Txn<'_> {
    #[doc(hidden)]
    pub fn long_savepoint(&self) -> LongSavepoint {
        LongSavepoint {
            start: self.savepoint(),
            bytes: self.bytes(),
            saved: BTreeSet::new(),
            saved_pages: BTreeSet::new(),
        }
    }

    /// Keeps only each key's first old value since `savepoint`, which voids later savepoints. Returns
    /// by how many bytes the changes have grown since, or the undo log if that is more.
    #[doc(hidden)]
    pub fn compact_undo(&mut self, savepoint: &mut LongSavepoint) -> usize {
        let compacted = savepoint.start.undo + savepoint.saved.len();
        self.undo
            .extract_if(compacted.., |undo| {
                !savepoint.saved.insert(undo.key.clone())
            })
            .for_each(drop);
        self.pages
            .compact_undo(savepoint.start.pages, &mut savepoint.saved_pages);
        let saved = savepoint.saved.len() + savepoint.saved_pages.len();
        let undo_bytes = saved * size_of::<(MemtableKey, Undo)>();
        self.bytes().saturating_sub(savepoint.bytes).max(undo_bytes)
    }
}
