//! Whether a transaction must be logged, or has only read.

use super::Txn;
use crate::keyspace::{Databases, Phase};

impl Txn<'_> {
    /// Whether it has changed the state or caused an event, or its replies may depend on its time being
    /// replicated. Otherwise it equals a read of its base. The events of misses do not count.
    #[doc(hidden)]
    pub fn has_effect(&self) -> bool {
        if !self.layer.is_empty() || self.pages.bytes() > 0 || self.flushed || self.must_be_logged {
            return true;
        }
        // The lookahead advances with the time alone, and any later entry makes up for that.
        let mut databases = self.databases;
        databases.lookahead = self.stored.lookahead;
        databases != self.stored || self.may_store_expired_keys()
    }

    /// Records that a reply says that something has expired which is still stored.
    pub(crate) fn rely_on_time(&mut self) {
        self.must_be_logged = true;
    }

    /// An entry begins by removing the keys that its time expires, which is a change. A key that it
    /// leaves is absent only by that time, and would come back if the next leader's clock were behind.
    fn may_store_expired_keys(&self) -> bool {
        let Databases {
            imports,
            slots,
            lookahead,
            ..
        } = &self.databases;
        imports.phase.is_running()
            || slots.range_in(Phase::Frozen).is_some()
            || lookahead.is_some_and(|lookahead| lookahead.next.at_ms <= self.replicated_ms)
    }
}
