//! Loads a dataset into the cluster's hidden databases, and publishes them.

use std::mem;

use kvd::scripting::inspect_library;
use kvd_core::command::replicated::eval::Library;
use kvd_core::command::replicated::ingest::records::Writer;
use kvd_core::keyspace::Limits;
use kvd_core::rdb;
use kvd_core::rdb::file::Key;
use kvd_core::rdb::{ITEM_ROOM_BYTES, Value, quoted};

use super::dataset::{Sink, expires_by, misfit};
use super::redis::text;
use super::session::{Batch, Session};
use super::summary::Summary;
use super::{Error, Result};

pub(super) struct Loader<'s> {
    session: &'s mut Session,
    /// Keys that have expired by this time are left out.
    expired_ms: u64,
    batch: Batch,
    libraries: Libraries,
    summary: Summary,
}

impl<'s> Loader<'s> {
    pub(super) fn new(expired_ms: u64, session: &'s mut Session) -> Result<Self> {
        session.stage()?;
        Ok(Loader {
            session,
            expired_ms,
            batch: Batch::default(),
            libraries: Libraries::default(),
            summary: Summary::default(),
        })
    }

    pub(super) fn publish(self, position: &str) -> Result<Summary> {
        self.session.load(self.batch)?;
        let mut libraries = Batch::default();
        self.libraries.write(&mut libraries.records);
        self.session.publish(position, libraries)?;
        Ok(self.summary)
    }
}

impl Sink for Loader<'_> {
    fn key(&mut self, key: &Key, value: Value<'_>) -> rdb::Result<()> {
        if expires_by(key, self.expired_ms) {
            self.summary.expired += 1;
            return value.read(|_, _| Ok(())).map(drop);
        }
        let refuse = |misfit: Option<String>| {
            misfit.map_or(Ok(()), |reason| Err(rdb::Error::Unsupported(reason)))
        };
        refuse(misfit(key, self.session.target.limits))?;
        let mut continues = false;
        refuse(value.read(|kind, item| {
            if !continues {
                self.summary.count(key, kind);
            }
            if !continues || self.batch.weight == 0 {
                self.batch
                    .records
                    .key(key, kind, mem::replace(&mut continues, true));
            }
            self.batch.records.item(&item);
            self.batch.weight += 1;
            if self.batch.is_full() {
                self.session.load(mem::take(&mut self.batch))?;
            }
            Ok(())
        })?)
    }

    fn library(&mut self, code: Vec<u8>) -> Result<()> {
        self.summary.libraries += 1;
        self.libraries.add(code, self.session.target.limits)
    }

    fn note(&mut self, text: String) {
        self.summary.note(text);
    }

    fn now_ms(&self) -> u64 {
        self.session.target.clock.now_ms()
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
    pub(super) fn add(&mut self, code: Vec<u8>, limits: Limits) -> Result<()> {
        let refused = |reason: &str| Error::refused(format!("{}: {reason}", library_named(&code)));
        let (bytes, limit) = (code.len() as u64, limits.value_bytes_max);
        if bytes > limit || self.bytes + bytes > limit + ITEM_ROOM_BYTES {
            return Err(refused(&format!(
                "the libraries are longer than {limit} bytes (--max-entry-bytes)"
            )));
        }
        let library = inspect_library(&code).map_err(|error| refused(&text(&error)))?;
        self.bytes += bytes;
        self.inspected.push((library, code));
        Ok(())
    }

    pub(super) fn write(&self, records: &mut Writer) {
        records.libraries(&self.inspected);
    }
}

pub(super) fn library_named(code: &[u8]) -> String {
    format!(
        "library {}",
        quoted(code.split(|byte| *byte == b'\n').next().unwrap_or_default())
    )
}
