//! Limits on results that a short command computes from stored data.
//!
//! All writes wait while one is applied, and its changes stay in memory until the entry ends. The
//! limits decide the outcome of logged commands, so changing them needs a feature level.

use crate::keyspace::Txn;
use crate::resp::Reply;

/// The most elements that one command may generate, sort or store.
pub(super) const RESULT_ELEMENTS_MAX: u64 = 1 << 21;

/// The most bytes of such elements, or of a copied collection.
pub(super) const RESULT_BYTES_MAX: u64 = 256 << 20;

/// The most bytes of stored results in one log entry.
const ENTRY_RESULT_BYTES_MAX: u64 = 512 << 20;

/// The error for a result beyond the limits of one command.
pub(super) fn too_large() -> Reply {
    Reply::error(format!(
        "ERR result is too large: the limit is {RESULT_ELEMENTS_MAX} elements and {RESULT_BYTES_MAX} bytes"
    ))
}

/// The size of a result under construction.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct ResultSize {
    elements: u64,
    bytes: u64,
}

impl ResultSize {
    /// Checks a size that is known in advance.
    pub(super) fn new(elements: u64, bytes: u64) -> Result<Self, Reply> {
        if elements > RESULT_ELEMENTS_MAX || bytes > RESULT_BYTES_MAX {
            return Err(too_large());
        }
        Ok(ResultSize { elements, bytes })
    }

    /// Counts one more element of `bytes` bytes.
    pub(super) fn add(&mut self, bytes: usize) -> Result<(), Reply> {
        *self = ResultSize::new(self.elements + 1, self.bytes + bytes as u64)?;
        Ok(())
    }

    /// Counts a stored result against the entry's limit.
    pub(super) fn charge(self, txn: &mut Txn<'_>) -> Result<(), Reply> {
        // Roughly what the trees add to an element.
        const ELEMENT_BYTES: u64 = 32;
        if txn.count_derived(self.bytes + self.elements * ELEMENT_BYTES) > ENTRY_RESULT_BYTES_MAX {
            return Err(Reply::error(format!(
                "ERR results stored by one batch of writes exceed {ENTRY_RESULT_BYTES_MAX} bytes; send fewer at a time"
            )));
        }
        Ok(())
    }
}
