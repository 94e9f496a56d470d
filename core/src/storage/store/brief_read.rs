//! Reads a little of the newest state, on a thread that must neither wait nor work for long.

use std::cell::Cell;
use std::sync::Arc;

use super::Store;
use crate::allowance::{self, Stopped};
use crate::storage::snapshot::Snapshot;
use crate::storage::{Flow, Range, Read, Result};

/// Enough for the pages on a path through a large collection.
const BYTES_MAX: usize = 32 << 10;

/// What a lookup counts as, beside its value.
const LOOKUP_BYTES: usize = 256;

struct BriefRead {
    snapshot: Arc<Snapshot>,
    /// `None` once the read is stopped.
    bytes_left: Cell<Option<usize>>,
}

impl Store {
    /// Like [`Self::latest`], but stops `read` if it needs the engine, many bytes or much memory.
    /// The caller must be the one that applies.
    #[doc(hidden)]
    pub fn read_briefly<T>(
        &self,
        read: impl FnOnce(&dyn Read) -> T,
    ) -> std::result::Result<T, Stopped> {
        let base = BriefRead {
            snapshot: self.current(),
            bytes_left: Cell::new(Some(BYTES_MAX)),
        };
        let result = allowance::as_trial(|| read(&base))?;
        base.bytes_left.get().map(|_| result).ok_or(Stopped)
    }
}

impl BriefRead {
    fn spend(&self, bytes: usize) -> Result<()> {
        let left = self
            .bytes_left
            .get()
            .and_then(|left| left.checked_sub(bytes));
        self.bytes_left.set(left);
        Ok(left.map(drop).ok_or(Stopped)?)
    }

    fn stop<T>(&self) -> Result<T> {
        self.bytes_left.set(None);
        Err(Stopped.into())
    }
}

impl Read for BriefRead {
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        self.spend(LOOKUP_BYTES)?;
        let table = &self.snapshot.table;
        let hash = table.hash(key);
        let Some(version) = table.get(hash, key, self.snapshot.sequence()) else {
            let is_absent = self.snapshot.excludes(hash);
            return if is_absent { Ok(false) } else { self.stop() };
        };
        let Some(value) = version.value() else {
            return Ok(false);
        };
        self.spend(value.len())?;
        out(value);
        Ok(true)
    }

    fn scan(&self, _: Range<'_>, _: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        self.stop()
    }
}
