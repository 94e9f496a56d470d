//! A savepoint that stays open over many commands, such as those of a script.

use std::collections::BTreeSet;

use super::{Savepoint, Txn};

/// The approximate memory that a changed key or page takes beside its bytes.
const CHANGE_OVERHEAD: usize = 104;

pub struct LongSavepoint {
    start: Savepoint,
    /// The size of the transaction's changes at the start.
    bytes: usize,
    /// The number of keys whose old value is in the undo log.
    saved: usize,
    /// The memtable's keys from this number on were first written after the start.
    first_new_key: usize,
    /// The saved keys below that number.
    saved_old_keys: BTreeSet<usize>,
    /// The saved pages, by collection and number.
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
            saved: 0,
            first_new_key: self.layer.next_key_number(),
            saved_old_keys: BTreeSet::new(),
            saved_pages: BTreeSet::new(),
        }
    }

    /// Keeps only each key's first old value since `savepoint`, which voids later savepoints. Returns
    /// by how many bytes the changes have grown since, or the undo log if that is more.
    #[doc(hidden)]
    pub fn compact_undo(&mut self, savepoint: &mut LongSavepoint) -> usize {
        let compacted = savepoint.start.undo + savepoint.saved;
        self.undo
            .extract_if(compacted.., |undo| match undo.key_number() {
                new if new >= savepoint.first_new_key => !undo.is_first(),
                old => !savepoint.saved_old_keys.insert(old),
            })
            .for_each(drop);
        savepoint.saved = self.undo.len() - savepoint.start.undo;
        self.pages
            .compact_undo(savepoint.start.pages, &mut savepoint.saved_pages);
        let saved = savepoint.saved + savepoint.saved_pages.len();
        let undo_bytes = saved * CHANGE_OVERHEAD;
        self.bytes().saturating_sub(savepoint.bytes).max(undo_bytes)
    }
}
