//! Counts what a source holds.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use kvd_core::keyspace::Kind;
use kvd_core::rdb::file::Key;

/// A corrupt file could otherwise fill memory with notes.
const NOTES_MAX: usize = 32;

#[derive(Default)]
pub(super) struct Summary {
    kinds: BTreeMap<&'static str, u64>,
    databases: BTreeSet<u64>,
    expiring: u64,
    pub(super) expired: u64,
    /// The keys, libraries, indexes and commands that do not fit.
    pub(super) skipped: u64,
    pub(super) libraries: usize,
    pub(super) indexes: usize,
    pub(super) notes: BTreeSet<String>,
    /// The first note about something that is left out.
    pub(super) omission: Option<String>,
}

impl Summary {
    pub(super) fn count(&mut self, key: &Key, kind: Kind) {
        *self.kinds.entry(kind.name()).or_default() += 1;
        self.databases.insert(key.db);
        self.expiring += u64::from(key.expires_at_ms.is_some());
    }

    pub(super) fn keys(&self) -> u64 {
        self.kinds.values().sum()
    }

    pub(super) fn note(&mut self, text: String) {
        if self.notes.len() < NOTES_MAX {
            self.notes.insert(text);
        }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "  keys: {} ({} with a TTL)", self.keys(), self.expiring)?;
        for (kind, keys) in &self.kinds {
            writeln!(f, "    {kind}: {keys}")?;
        }
        if self.expired > 0 {
            writeln!(f, "  expired keys left out: {}", self.expired)?;
        }
        if self.skipped > 0 {
            writeln!(f, "  skipped because they do not fit: {}", self.skipped)?;
        }
        write!(
            f,
            "  databases: {}\n  function libraries: {}",
            self.databases.len(),
            self.libraries
        )?;
        if self.indexes > 0 {
            write!(f, "\n  search indexes: {}", self.indexes)?;
        }
        self.notes
            .iter()
            .try_for_each(|note| write!(f, "\nwarning: {note}"))
    }
}
