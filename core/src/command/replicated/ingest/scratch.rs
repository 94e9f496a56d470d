//! A keyspace outside any cluster, in which the importer replays an append-only file.
//!
//! It takes the records of an import's steps, and nothing in it expires. Only the result is imported,
//! so a key counts as it is at the end of the file, and one shard's FLUSHALL cannot reach another's keys.

use std::io::{self, Write};
use std::sync::Arc;

use super::apply;
use crate::command::Failure;
use crate::keyspace::{DATABASES, Db, KEY_BYTES_MAX, Limits, Txn, View};
use crate::rdb::export;
use crate::search;
use crate::storage::{Engine, Mark, Store};

/// Values may be as long as in Redis. No keyspace can look up a longer key.
pub const LIMITS: Limits = Limits {
    key_bytes_max: KEY_BYTES_MAX as u64,
    value_bytes_max: 512 << 20,
};

/// Changes go to the engine once they take this much memory.
const UNFLUSHED_BYTES_MAX: usize = 64 << 20;

pub struct Scratch {
    store: Store,
    index: u64,
}

impl Scratch {
    /// `engine` must be empty.
    pub fn new(engine: Arc<dyn Engine>) -> Self {
        Scratch {
            store: Store::new(engine),
            index: 0,
        }
    }

    /// Takes the records of a LOAD.
    pub fn load(&mut self, records: &[u8]) -> Result<(), Failure> {
        self.transact(|txn| txn.as_replica(0, |txn| apply::store_all(records, txn)))
    }

    /// Takes the records of an APPLY. After an error reply nothing has changed.
    pub fn apply(&mut self, records: &[u8]) -> Result<(), Failure> {
        self.transact(|txn| apply::changes(records, txn.index(), txn))
    }

    /// Removes the keys of a Redis Cluster's slot from all databases.
    pub fn clear_slot(&mut self, slot: u16) -> Result<(), Failure> {
        self.transact(|txn| {
            for db in (0..DATABASES).filter_map(Db::new) {
                txn.select(db);
                let mut keys = Vec::new();
                txn.view().keys_in_slot(slot, |key| {
                    keys.push(key.to_vec());
                    true
                })?;
                for key in keys {
                    txn.delete(&key)?;
                }
            }
            Ok(())
        })
    }

    /// Whether there is a search index, which no export has.
    pub fn has_indexes(&self) -> io::Result<bool> {
        let base = self.store.read().map_err(io::Error::other)?;
        let view = View::new(&base, 0, 0).map_err(io::Error::other)?;
        let indexes = search::recipes(&view).map_err(io::Error::other)?;
        Ok(!indexes.is_empty())
    }

    /// Writes everything as an RDB file, expired keys too.
    pub fn export(&self, file: &mut dyn Write) -> io::Result<()> {
        let base = self.store.read().map_err(io::Error::other)?;
        let view = View::new(&base, 0, 0).map_err(io::Error::other)?;
        export::write_lossless(&view, file)
    }

    fn transact(
        &mut self,
        work: impl FnOnce(&mut Txn<'_>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.index += 1;
        let base = self.store.read().map_err(Failure::Engine)?;
        let mut txn = Txn::new(&base, self.index, 0, 0, LIMITS)?;
        work(&mut txn)?;
        let changes = txn.end().memtable;
        drop(base);
        let mark = Mark {
            index: self.index,
            ..Mark::default()
        };
        self.store.apply(changes, mark).map_err(Failure::Engine)?;
        self.store.tidy();
        if self.store.waiting().bytes > UNFLUSHED_BYTES_MAX {
            // An engine may reuse space only after a sync.
            self.store.sync().map_err(Failure::Engine)?;
        }
        Ok(())
    }
}
