//! Released methods of [`View`].

use crate::keyspace::{Failure, View};

impl View<'_> {
    /// As [`Self::records_len`], but omits a transaction's own changes if `goes_on` returns `false`.
    /// In a shard it includes the records of slots that are arriving or have left.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn records_len_while(&self, goes_on: &mut dyn FnMut() -> bool) -> Result<u64, Failure> {
        self.stored_len(|read, count| read.count_while(count, goes_on))
    }
}
