//! Turns the commands of a replication stream or an append-only file into records.

use kvd_core::command::replicated::eval::decode_libraries;
use kvd_core::command::replicated::ingest::KEEP_EMPTY;
use kvd_core::keyspace::Limits;
use kvd_core::level::SEARCH_LEVEL;
use kvd_core::rdb::quoted;
use kvd_core::resp::number;

use super::load::Libraries;
use super::rewrite::rewrite;
use super::session::Batch;
use super::skip::Skipped;
use super::{Failed, Result};
use crate::client::text;

pub(super) struct Translator {
    pub(super) limits: Limits,
    /// The feature level at which the commands are applied.
    pub(super) level: u16,
    /// The selected database.
    pub(super) db: u64,
    /// When relative times start.
    pub(super) now_ms: u64,
    /// See [`keeps_empty_documents`].
    pub(super) keeps_empty_documents: bool,
}

/// Whether a server that reports this version of Redis keeps a document that JSON.DEL has emptied.
pub(super) fn keeps_empty_documents(version: &[u8]) -> bool {
    matches!(version, [b'0'..=b'7', b'.', ..])
}

impl Translator {
    /// Takes any command but MULTI and EXEC. `skipped` collects what does not fit.
    pub(super) fn add(
        &mut self,
        args: &[&[u8]],
        skipped: &mut Skipped,
        batch: &mut Batch,
    ) -> Result<()> {
        let name = args[0].to_ascii_uppercase();
        let is = |word: &[u8], wanted: &[u8]| word.eq_ignore_ascii_case(wanted);
        match (&name[..], &args[1..]) {
            (b"SELECT", [db]) => {
                let number = number::parse_int(db).and_then(|db| db.try_into().ok());
                self.db = number.ok_or_else(|| {
                    Failed::refused(format!("{} is not a database number", quoted(db)))
                })?;
            }
            (b"FUNCTION", [verb, .., code]) if is(verb, b"LOAD") => {
                self.libraries(&[code.to_vec()], skipped, batch)
            }
            (b"FUNCTION", [verb, payload, policy @ ..]) if is(verb, b"RESTORE") => {
                if policy.iter().any(|word| is(word, b"FLUSH")) {
                    self.add(&[b"FUNCTION", b"FLUSH"], skipped, batch)?;
                }
                let codes = decode_libraries(payload, self.limits.value_bytes_max)
                    .map_err(|error| Failed::refused(text(&error)))?;
                self.libraries(&codes, skipped, batch);
            }
            (b"JSON.DEL" | b"JSON.FORGET", [_, _])
                if self.keeps_empty_documents && self.level >= SEARCH_LEVEL =>
            {
                self.add(&[args, &[KEEP_EMPTY]].concat(), skipped, batch)?;
            }
            // Valkey's marks around an atomic slot migration.
            (b"CLUSTER", [verb, ..]) if is(verb, b"SYNCSLOTS") => {}
            (b"EVAL" | b"EVALSHA" | b"FCALL", _) => {
                return Err(Failed::refused(format!(
                    "{}: the source has logged a script instead of its effects",
                    quoted(&name)
                ))
                .hint(
                    "a server needs lua-replicate-commands yes; for a file, start Redis on it and \
                     import the dump.rdb that SAVE writes",
                ));
            }
            _ => {
                for args in rewrite(&name, args, self.level) {
                    skipped.filter((self.db, self.now_ms, &args), self.limits, batch);
                }
            }
        }
        Ok(())
    }

    fn libraries(&self, codes: &[Vec<u8>], skipped: &mut Skipped, batch: &mut Batch) {
        let mut libraries = Libraries::default();
        for code in codes {
            if let Some(reason) = libraries.add(code, self.limits) {
                skipped.library(code, &reason);
            }
        }
        libraries.write(&mut batch.records);
    }
}
