//! Loads a dataset into the cluster's hidden databases, or into the scratch keyspace of an AOF.

use std::mem;

use kvd::scripting::inspect_library;
use kvd_core::command::replicated::eval::Library;
use kvd_core::command::replicated::ingest::records::Writer;
use kvd_core::keyspace::Limits;
use kvd_core::rdb;
use kvd_core::rdb::file::Key;
use kvd_core::rdb::{ITEM_ROOM_BYTES, Value};

use super::Result;
use super::dataset::{Sink, discard, expires_by};
use super::redis::text;
use super::session::Batch;
use super::skip::{Misfit, key_misfit};
use super::summary::Summary;

/// Where keys go.
pub(super) trait Destination {
    fn load(&mut self, keys: Batch) -> Result<()>;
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
    batch: Batch,
    libraries: Libraries,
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
            destination,
            expired_ms,
            skip,
            batch: Batch::default(),
            libraries: Libraries::default(),
            summary: Summary::default(),
        }
    }

    /// Loads the last keys, and returns the records of the libraries.
    pub(super) fn finish(self) -> Result<(Batch, Summary)> {
        self.destination.load(self.batch)?;
        let mut libraries = Batch::default();
        self.libraries.write(&mut libraries.records);
        Ok((libraries, self.summary))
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
        // Where the key starts in the batch, until a part of it is sent.
        let mut start = Some((self.batch.records.bytes.len(), self.batch.weight));
        let mut found = None;
        let outcome = value.read(|kind, item| {
            if item.level() > self.destination.level() {
                return Ok(());
            }
            let continues = found.replace(kind).is_some();
            if !continues || self.batch.weight == 0 {
                self.batch.records.key(key, kind, continues);
            }
            self.batch.records.item(&item);
            self.batch.weight += 1;
            if self.batch.is_full() {
                start = None;
                self.destination.load(mem::take(&mut self.batch))?;
            }
            Ok(())
        });
        if let Ok(None) = outcome {
            found.inspect(|kind| self.summary.count(key, *kind));
        } else if let Some((len, weight)) = start {
            self.batch.records.bytes.truncate(len);
            self.batch.weight = weight;
        } else {
            self.batch = Batch::default();
            self.batch.records.retract(key);
        }
        outcome
    }

    fn library(&mut self, code: &[u8]) -> Option<String> {
        let misfit = self.libraries.add(code, self.destination.limits());
        self.summary.libraries += usize::from(misfit.is_none());
        misfit
    }

    fn misfit(&mut self, misfit: Misfit) -> Result<()> {
        self.summary.skipped += 1;
        (self.skip)(misfit)
    }

    fn note(&mut self, text: String) {
        self.summary.note(text);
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
