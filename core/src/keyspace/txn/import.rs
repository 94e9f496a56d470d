//! The writes of an import: into hidden spaces, and with expiry suspended.

use super::Txn;
use crate::keyspace::encoding::STAGED_KEY;
use crate::keyspace::{Databases, Failure, ImportPhase, View};

impl Txn<'_> {
    /// Whether an import is running, and this write is not part of it.
    pub(crate) fn is_closed_by_import(&self) -> bool {
        self.databases.imports.phase.is_running() && self.replica_ms.is_none()
    }

    /// Begins an import, or takes one over and discards its hidden spaces.
    pub(crate) fn begin_import(&mut self) {
        self.note_write_to_all();
        self.databases.imports.begun += 1;
        self.unstage(ImportPhase::Open);
    }

    /// Discards the hidden spaces, and restores writes and expiry.
    pub(crate) fn end_import(&mut self, outcome: ImportPhase) {
        self.unstage(outcome);
        self.resumed_expiry = true;
    }

    /// Provides empty hidden spaces.
    pub(crate) fn stage(&mut self) {
        let staged = self.databases.stage();
        self.change(STAGED_KEY, Some(staged.encode_staged().into()));
    }

    /// Runs `f` on the hidden spaces, which must exist. Neither WATCH nor events see its writes.
    /// `f` must not panic.
    pub(crate) fn in_staging<T>(&mut self, f: impl FnOnce(&mut Self) -> T) -> Result<T, Failure> {
        let mut other = self.staged()?;
        self.databases.exchange_spaces(&mut other);
        let result = self.unobserved(f);
        self.databases.exchange_spaces(&mut other);
        self.change(STAGED_KEY, Some(other.encode_staged().into()));
        Ok(result)
    }

    /// Runs `f` as a replica whose writes neither WATCH nor events see. `f` must not panic.
    pub(super) fn unobserved<T>(&mut self, f: impl FnOnce(&mut Self) -> T) -> T {
        let observers = (self.events.take(), self.removed.replace(Vec::new()));
        let result = self.as_replica(self.replicated_ms, f);
        (self.events, self.removed) = observers;
        result
    }

    /// Replaces all databases by the hidden spaces, which must exist.
    pub(crate) fn publish_staged(&mut self) -> Result<(), Failure> {
        let staged = self.staged()?;
        for db in staged.in_use() {
            let imported = View::within(self.source(), &staged, db, 0, 0);
            if !imported.is_bare()? || !self.view().select(db)?.is_bare()? {
                self.in_database(db, Self::note_all_removed)?;
                self.databases.adopt(&staged, db, self.version.index);
            }
        }
        self.unstage(ImportPhase::Open);
        Ok(())
    }

    /// Runs `f` as a Redis replica runs its primary's commands: nothing counts as expired, because the
    /// primary sends the deletions. Relative times start at `now_ms`. `f` must not panic.
    pub(crate) fn as_replica<T>(&mut self, now_ms: u64, f: impl FnOnce(&mut Self) -> T) -> T {
        let before = (self.replicated_ms, self.replica_ms, self.db);
        (self.replicated_ms, self.replica_ms) = (0, Some(now_ms));
        let result = f(self);
        (self.replicated_ms, self.replica_ms, self.db) = before;
        result
    }

    /// Whether this runs inside [`Self::as_replica`].
    pub(crate) fn is_replica(&self) -> bool {
        self.replica_ms.is_some()
    }

    fn staged(&self) -> Result<Databases, Failure> {
        Databases::read_staged(&self.source())?
            .ok_or_else(|| Failure::corrupt("the table of hidden spaces is missing"))
    }

    fn unstage(&mut self, phase: ImportPhase) {
        self.databases.unstage(phase);
        self.change(STAGED_KEY, None);
    }
}
