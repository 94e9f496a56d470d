//! `--verify`: compares the keys, expiries and libraries of the source and the cluster.

use std::collections::BTreeSet;
use std::mem;
use std::time::Duration;

use kvd_core::command::replicated::ingest::digest::Digest;
use kvd_core::keyspace::DATABASES;
use kvd_core::rdb;
use kvd_core::rdb::Value;
use kvd_core::rdb::file::Key;

use super::dataset::{Dataset, Sink, expires_by, misfit, named};
use super::load::library_named;
use super::redis::{Redis, integer, items, text};
use super::target::Target;
use super::{Error, Import, Result};
use crate::client::Endpoint;

/// The sides are read at different moments, so what expires this soon may be missing from either.
const HORIZON_MS: u64 = 10_000;

/// By how much an expiry may differ if the source only knows relative times.
const RELATIVE_TOLERANCE_MS: u64 = 5_000;

const KEYS_PER_REQUEST: usize = 256;
const DIFFERENCES_SHOWN: u64 = 100;

/// The digest of a collection reads all of it.
const DIGEST_TIME: Duration = Duration::from_secs(600);

/// A key with the digest of its value, or without if it is absent.
type Digested = (Key, Option<String>);

struct Verifier<'a> {
    import: &'a Import,
    target: Target,
    heartbeat: &'a mut dyn FnMut() -> Result<()>,
    tolerance_ms: u64,
    /// Keys of one database of the source, digested up to `horizon_ms`.
    batch: Vec<Digested>,
    horizon_ms: u64,
    libraries: BTreeSet<Vec<u8>>,
    compared: u64,
    /// How many of the source's keys each database of the cluster has, or may have.
    shared: [u64; DATABASES],
    differences: u64,
}

/// `member` is a node that is up. `heartbeat` is called often.
pub(super) fn run(
    import: &Import,
    member: &Endpoint,
    mut source: Dataset,
    heartbeat: &mut dyn FnMut() -> Result<()>,
) -> Result<()> {
    let mut target = Target::connect(member, import.requests.clone())?;
    target.reply_time = DIGEST_TIME;
    let is_relative = matches!(&source, Dataset::Server(server) if !server.has_exact_expiry);
    let mut verifier = Verifier {
        import,
        target,
        heartbeat,
        tolerance_ms: if is_relative {
            RELATIVE_TOLERANCE_MS
        } else {
            0
        },
        batch: Vec::new(),
        horizon_ms: 0,
        libraries: BTreeSet::new(),
        compared: 0,
        shared: [0; DATABASES],
        differences: 0,
    };
    source.read(import, "verifying", verifier.target.limits, &mut verifier)?;
    verifier.compare_batch()?;
    verifier.find_surplus(&mut source)?;
    let Verifier {
        compared,
        differences,
        ..
    } = verifier;
    if differences > 0 {
        return Err(Error::found(format!(
            "keys compared: {compared}, differences: {differences}"
        )));
    }
    (import.say)(&format!(
        "verified: no differences; keys compared: {compared}"
    ));
    Ok(())
}

impl Verifier<'_> {
    fn differs(&mut self, subject: &str, how: &str) {
        self.differences += 1;
        if self.differences <= DIFFERENCES_SHOWN {
            (self.import.say)(&format!("{subject}: {how}"));
        }
    }

    fn compare_batch(&mut self) -> Result<()> {
        (self.heartbeat)()?;
        let batch = mem::take(&mut self.batch);
        let Some(db) = batch.first().map(|(key, _)| key.db) else {
            return Ok(());
        };
        let names = Vec::from_iter(batch.iter().map(|(key, _)| &key.name[..]));
        for (source, stored) in batch.iter().zip(self.stored(db, &names)?) {
            // A hash whose fields all expire soon has no digest on either side.
            self.shared[db as usize] += u64::from(stored.1.is_some() || source.1.is_none());
            self.compare(source, &stored);
        }
        Ok(())
    }

    fn compare(&mut self, (key, digest): &Digested, (stored, stored_digest): &Digested) {
        let soon_ms = self.now_ms() + HORIZON_MS;
        let expiry = |key: &Key| key.expires_at_ms.unwrap_or(u64::MAX);
        let how = match (digest, stored_digest) {
            (Some(_), None) if !expires_by(key, soon_ms) => "missing in kvd",
            (None, Some(_)) if !expires_by(stored, soon_ms) => "only in kvd",
            (Some(a), Some(b)) if a != b => "the values differ",
            (Some(_), Some(_)) if expiry(key).abs_diff(expiry(stored)) > self.tolerance_ms => {
                "the TTLs differ"
            }
            _ => return,
        };
        self.differs(&named(key), how);
    }

    /// These keys as the cluster has them.
    fn stored(&mut self, db: u64, names: &[&[u8]]) -> Result<Vec<Digested>> {
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let words = [
            "IMPORT",
            "DIGEST",
            &db.to_string(),
            &self.horizon_ms.to_string(),
        ];
        let reply = self
            .target
            .call(&[&words.map(str::as_bytes), names].concat())?;
        let digested = names.iter().zip(items(&reply)).map(|(name, reply)| {
            let expires_at_ms = items(reply).get(1).and_then(integer);
            (
                Key {
                    db,
                    name: name.to_vec(),
                    expires_at_ms,
                    offset: None,
                },
                items(reply).first().map(text),
            )
        });
        Ok(digested.collect())
    }

    /// Finds the keys that only the cluster has. A file cannot be queried by key, so for a file
    /// they are only counted.
    fn find_surplus(&mut self, source: &mut Dataset) -> Result<()> {
        let mut cluster = Redis::connect(&self.target.member())?;
        // An older server has no functions to hide.
        let is_hidden = match source {
            Dataset::Server(server) => server.has_exact_expiry && server.libraries()?.is_none(),
            Dataset::File(_) => false,
        };
        match cluster.libraries()? {
            Some(stored) if !is_hidden => self.compare_libraries(&BTreeSet::from_iter(stored)),
            _ => (self.import.say)(
                "warning: FUNCTION DUMP is refused, so functions are not compared",
            ),
        }
        for (db, keys) in cluster.databases()? {
            match source {
                Dataset::Server(server) => cluster.for_each_name(db, |_, names| {
                    self.report_surplus(db, &server.absent(db, names)?)
                })?,
                Dataset::File(_) => {
                    if let surplus @ 1.. = keys.saturating_sub(self.shared[db as usize]) {
                        self.differs(
                            &format!("database {db}"),
                            &format!("keys only in kvd: {surplus}"),
                        );
                    }
                }
            }
        }
        Ok(())
    }

    fn compare_libraries(&mut self, stored: &BTreeSet<Vec<u8>>) {
        for code in mem::take(&mut self.libraries).symmetric_difference(stored) {
            self.differs(
                &library_named(code),
                if stored.contains(code) {
                    "this code is only in kvd"
                } else {
                    "this code is missing in kvd"
                },
            );
        }
    }

    fn report_surplus(&mut self, db: u64, names: &[&[u8]]) -> Result<()> {
        self.import.requests.check_stop()?;
        self.horizon_ms = self.now_ms() + HORIZON_MS;
        for stored in self.stored(db, names)? {
            self.compare(&(stored.0.clone(), None), &stored);
        }
        (self.heartbeat)()
    }
}

impl Sink for Verifier<'_> {
    fn key(&mut self, key: &Key, value: Value<'_>) -> rdb::Result<()> {
        let is_stale = self.now_ms() + HORIZON_MS / 2 > self.horizon_ms;
        if is_stale
            || self.batch.len() == KEYS_PER_REQUEST
            || self.batch.last().is_some_and(|(last, _)| last.db != key.db)
        {
            self.compare_batch()?;
            self.horizon_ms = self.now_ms() + HORIZON_MS;
        }
        let mut digest = Digest::new(self.horizon_ms);
        let of_value = value.read(|kind, item| {
            digest.add(kind, item);
            Ok(())
        })?;
        self.compared += 1;
        match misfit(key, self.target.limits).or(of_value) {
            Some(_) if expires_by(key, self.horizon_ms) => {}
            Some(reason) => self.differs(&named(key), &reason),
            None => self.batch.push((key.clone(), digest.finish())),
        }
        Ok(())
    }

    fn library(&mut self, code: Vec<u8>) -> Result<()> {
        self.libraries.insert(code);
        Ok(())
    }

    fn now_ms(&self) -> u64 {
        self.target.clock.now_ms()
    }
}
