//! Loads a dataset into the cluster's hidden databases, or into the scratch keyspace of an AOF.

use std::mem;

use kvd::scripting::inspect_library;
use kvd_core::command::replicated::eval::Library;
use kvd_core::command::replicated::ingest::records::Writer;
use kvd_core::keyspace::Limits;
use kvd_core::rdb::file::Key;
use kvd_core::rdb::{self, ITEM_ROOM_BYTES, Value};

use super::Result;
use super::dataset::{Sink, discard, expires_by};
use super::indexes::Index;
use super::session::Batch;
use super::skip::{Misfit, key_misfit};
use super::summary::Summary;
use crate::client::text;

/// Where keys go.
pub(super) trait Destination {
    fn shards(&self) -> usize {
        1
    }
    /// The position of a key's shard.
    fn shard_of(&self, _key: &[u8]) -> usize {
        0
    }
    fn load(&mut self, shard: usize, keys: Batch) -> Result<()>;
    fn limits(&self) -> Limits;
    /// Its feature level.
    fn level(&self) -> u16;
    fn now_ms(&self) -> u64;
}

pub(super) struct Loader<'a> {
    destination: &'a mut dyn Destination,
    /// Keys that have expired by this time are left out.
    expired_ms: u64,
    skip: &'a mut dyn FnMut(Misfit) -> Result<()>,
    /// One for each shard.
    batches: Vec<Batch>,
    libraries: Libraries,
    /// The commands that create the search indexes.
    indexes: Batch,
    summary: Summary,
}

impl<'a> Loader<'a> {
    /// `skip` gets what does not fit, and may stop the import.
    pub(super) fn new(
        destination: &'a mut dyn Destination,
        expired_ms: u64,
        skip: &'a mut dyn FnMut(Misfit) -> Result<()>,
    ) -> Self {
        Loader {
            batches: Vec::from_iter((0..destination.shards()).map(|_| Batch::default())),
            destination,
            expired_ms,
            skip,
            libraries: Libraries::default(),
            indexes: Batch::default(),
            summary: Summary::default(),
        }
    }

    /// Loads the last keys, and returns the records of the search indexes and the libraries.
    pub(super) fn finish(self) -> Result<(Batch, Summary)> {
        for (shard, batch) in self.batches.into_iter().enumerate() {
            self.destination.load(shard, batch)?;
        }
        let mut definitions = self.indexes;
        self.libraries.write(&mut definitions.records);
        Ok((definitions, self.summary))
    }
}

impl Sink for Loader<'_> {
    fn key(&mut self, key: &Key, value: Value<'_>) -> rdb::Result<Option<String>> {
        if expires_by(key, self.expired_ms) {
            self.summary.expired += 1;
            return discard(value).map(|()| None);
        }
        if let Some(reason) = key_misfit(key.db, &key.name, self.destination.limits()) {
            return discard(value).map(|()| Some(reason));
        }
        let (shard, level) = (
            self.destination.shard_of(&key.name),
            self.destination.level(),
        );
        let batch = &mut self.batches[shard];
        // Where the key starts in the batch, until a part of it is sent.
        let mut start = Some((batch.records.bytes.len(), batch.weight));
        let mut found = None;
        let outcome = value.at_level(level).read(|kind, item| {
            if item.level() > level {
                return Ok(());
            }
            let continues = found.replace(kind).is_some();
            if !continues || batch.weight == 0 {
                batch.records.key(key, kind, continues);
            }
            batch.records.item(&item);
            batch.weight += 1;
            if batch.is_full() {
                start = None;
                self.destination.load(shard, mem::take(batch))?;
            }
            Ok(())
        });
        if let Ok(None) = outcome {
            found.inspect(|kind| self.summary.count(key, *kind));
        } else if let Some((len, weight)) = start {
            batch.records.bytes.truncate(len);
            batch.weight = weight;
        } else {
            *batch = Batch::default();
            batch.records.retract(key);
        }
        outcome
    }

    fn library(&mut self, code: &[u8]) -> Option<String> {
        let misfit = self.libraries.add(code, self.destination.limits());
        self.summary.libraries += usize::from(misfit.is_none());
        misfit
    }

    fn index(&mut self, index: &Index) -> Option<String> {
        let misfit = index.misfit(self.destination.level(), self.destination.shards());
        if misfit.is_none() {
            index.write(self.destination.now_ms(), &mut self.indexes);
            self.summary.indexes += 1;
        }
        misfit
    }

    fn misfit(&mut self, misfit: Misfit) -> Result<()> {
        self.summary.skipped += 1;
        (self.skip)(misfit)
    }

    fn note(&mut self, text: String) {
        self.summary.note(text);
    }

    fn omit(&mut self, text: String) {
        self.summary.omission.get_or_insert(text.clone());
        self.note(text);
    }

    fn now_ms(&self) -> u64 {
        self.destination.now_ms()
    }
}

/// Libraries that enter the cluster in one step. The importer runs their code, since members run no Lua
/// when they apply an entry.
#[derive(Default)]
pub(super) struct Libraries {
    inspected: Vec<(Library, Vec<u8>)>,
    bytes: u64,
}

impl Libraries {
    /// Returns the reason if the library does not fit.
    pub(super) fn add(&mut self, code: &[u8], limits: Limits) -> Option<String> {
        let (bytes, limit) = (code.len() as u64, limits.value_bytes_max);
        if bytes > limit || self.bytes + bytes > limit + ITEM_ROOM_BYTES {
            return Some(format!(
                "the libraries are longer than {limit} bytes (--max-entry-bytes)"
            ));
        }
        match inspect_library(code) {
            Ok(library) => self.inspected.push((library, code.to_vec())),
            Err(error) => return Some(text(&error)),
        }
        self.bytes += bytes;
        None
    }

    pub(super) fn write(&self, records: &mut Writer) {
        records.libraries(&self.inspected);
    }
}
