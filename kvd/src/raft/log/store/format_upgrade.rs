//! The change to the log's second format, which has flush marks.

use std::io;

use super::LogStore;

impl LogStore {
    pub(crate) fn can_mark_flushes(&self) -> bool {
        let journal = self.inner.journal.read().expect("no panic while held");
        journal.can_mark_flushes()
    }

    /// Continues in a new chunk with flush marks. Releases below feature level 13 then refuse the log.
    pub(crate) async fn mark_flushes(&self) -> io::Result<()> {
        self.change(|journal| journal.mark_flushes()).await
    }
}
