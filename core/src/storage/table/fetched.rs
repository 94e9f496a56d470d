//! Keeps what was fetched for a command in the table until the command has run.
//!
//! Unlike an ordinary miss it is always admitted, also if the cache is full or the value is large. It
//! counts as cached, so other values make room for it.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use hashbrown::hash_table::Entry;

use super::{Table, Version, entry, spread};

/// Versions that are not evicted until this is dropped.
pub struct Fetched {
    table: Arc<Table>,
    /// The hash and the address of each.
    versions: Vec<(u32, usize)>,
    bytes: usize,
    /// One did not fit.
    is_full: bool,
}

impl Fetched {
    pub(in crate::storage) fn new(table: Arc<Table>) -> Self {
        Fetched {
            table,
            versions: Vec::new(),
            bytes: 0,
            is_full: false,
        }
    }

    pub fn is_full(&self) -> bool {
        self.is_full
    }

    /// The part that it takes of all that may be pinned.
    pub fn share(&self) -> f64 {
        self.bytes as f64 / self.table.pinned_bytes_max.load(Relaxed).max(1) as f64
    }

    /// Adds what the engine had for `key` when it held batch `flushed`. Returns whether there was room.
    pub(in crate::storage) fn add(
        &mut self,
        hash: u64,
        key: &[u8],
        value: Option<&[u8]>,
        flushed: u64,
    ) -> bool {
        let (table, hash) = (&self.table, hash as u32);
        let bytes = key.len() + value.map_or(0, <[u8]>::len);
        if table.pinned_bytes.load(Relaxed) + bytes > table.pinned_bytes_max.load(Relaxed) {
            self.is_full = true;
            return false;
        }
        let version = Version::pinned(hash, key, value, flushed);
        let mut shard = table.shard(hash);
        // See `Table::cache`.
        if table.flushed.load(SeqCst) == flushed {
            table.resizing(&mut shard.newest, |newest| {
                if let Entry::Vacant(vacant) = entry(newest, hash, key) {
                    table.pinned_bytes.fetch_add(version.memory(), Relaxed);
                    table.add_clean(version.memory() as isize);
                    self.bytes += version.memory();
                    self.versions.push((hash, version.address()));
                    vacant.insert(version);
                }
            });
        }
        true
    }
}

impl Drop for Fetched {
    fn drop(&mut self) {
        for &(hash, address) in &self.versions {
            let mut shard = self.table.shard(hash);
            if let Some(version) = shard
                .newest
                .find_mut(spread(hash), |it| it.address() == address)
            {
                version.unpin();
            }
        }
        self.table.pinned_bytes.fetch_sub(self.bytes, Relaxed);
    }
}
