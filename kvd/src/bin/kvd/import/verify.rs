//! `--verify`: compares the keys, expiries and libraries of the source and the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use std::{fmt, mem};

use kvd_core::command::replicated::ingest::digest::Digest;
use kvd_core::keyspace::{DATABASES, Limits};
use kvd_core::rdb::file::Key;
use kvd_core::rdb::{self, Value};

use super::dataset::{Dataset, Sink, discard, expires_by};
use super::load::Libraries;
use super::redis::Redis;
use super::shards::{Owners, Targets, common_limits};
use super::skip::{Misfit, Skipped, key_misfit, library_named, named};
use super::target::Target;
use super::{Failed, Import, Result};
use crate::client::retry::check_stop;
use crate::client::{Endpoint, SlotSet, integer, items, text};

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
    /// One for each shard.
    targets: Vec<Target>,
    owners: Owners,
    limits: Limits,
    heartbeat: &'a mut dyn FnMut() -> Result<()>,
    /// The keys that a live import has left out, although they may fit by now.
    skipped: &'a Skipped,
    tolerance_ms: u64,
    /// Keys of one database of the source, digested up to `horizon_ms`.
    batch: Vec<Digested>,
    horizon_ms: u64,
    libraries: BTreeSet<Vec<u8>>,
    compared: u64,
    /// How many of the source's keys each database of the cluster has, or may have.
    shared: [u64; DATABASES],
    differences: u64,
    left_out: u64,
}

/// `member` is a node that is up. `heartbeat` is called often.
pub(super) fn run(
    import: &Import,
    member: &Endpoint,
    source: &mut Dataset,
    skipped: &Skipped,
    heartbeat: &mut dyn FnMut() -> Result<()>,
) -> Result<()> {
    let mut targets = Targets::connect(member)?.all;
    for target in &mut targets {
        target.cluster.reply_time = DIGEST_TIME;
    }
    let is_relative = match source {
        Dataset::Servers(topology) => {
            !Redis::connect(&topology.shards[0].endpoint)?.has_exact_expiry
        }
        Dataset::Files(_) => false,
    };
    let mut verifier = Verifier {
        import,
        owners: Owners::ask(targets.iter_mut())?,
        limits: common_limits(targets.iter()),
        targets,
        heartbeat,
        skipped,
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
        left_out: 0,
    };
    source.read(import, "verifying", verifier.limits, &mut verifier)?;
    verifier.compare_batch()?;
    verifier.find_surplus(source)?;
    if Owners::ask(verifier.targets.iter_mut())? != verifier.owners {
        let error =
            Failed::refused("slots have moved during the comparison, so its result is invalid");
        return Err(error.hint("repeat the command without --replace, which only compares"));
    }
    let Verifier {
        compared,
        differences,
        left_out,
        ..
    } = verifier;
    if differences > 0 {
        return Err(Failed::line(
            kvd::exit::FINDINGS,
            format!("keys compared: {compared}, differences: {differences}"),
        ));
    }
    let skipped = match left_out {
        0 => String::new(),
        count => format!("; skipped: {count}"),
    };
    (import.say)(&format!(
        "verified: no differences; keys compared: {compared}{skipped}"
    ));
    Ok(())
}

impl Verifier<'_> {
    fn differs(&mut self, how: impl fmt::Display) {
        self.differences += 1;
        if self.differences <= DIFFERENCES_SHOWN {
            (self.import.say)(&how.to_string());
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
        self.differs(format_args!("{}: {how}", named(key.db, &key.name)));
    }

    /// These keys as their shards have them.
    fn stored(&mut self, db: u64, names: &[&[u8]]) -> Result<Vec<Digested>> {
        let mut of_shards = vec![Vec::new(); self.targets.len()];
        for name in names {
            of_shards[self.owners.of(name)].push(*name);
        }
        let mut stored = Vec::new();
        for (shard, names) in of_shards.iter().enumerate() {
            stored.push(self.stored_in(shard, db, names)?.into_iter());
        }
        let next = |name: &&[u8]| stored[self.owners.of(name)].next();
        Ok(names.iter().map_while(next).collect())
    }

    fn stored_in(&mut self, shard: usize, db: u64, names: &[&[u8]]) -> Result<Vec<Digested>> {
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let words = [
            "IMPORT",
            "DIGEST",
            &db.to_string(),
            &self.horizon_ms.to_string(),
        ];
        let reply = self.targets[shard].call(&[&words.map(str::as_bytes), names].concat())?;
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
    fn find_surplus(&mut self, source: &Dataset) -> Result<()> {
        let (mut shards, mut is_hidden) = (Vec::new(), false);
        if let Dataset::Servers(topology) = source {
            for shard in &topology.shards {
                let mut server = Redis::connect(&shard.endpoint)?;
                // An older server has no functions to hide.
                is_hidden |= server.has_exact_expiry && server.libraries()?.is_none();
                shards.push((&shard.slots, server));
            }
        }
        let mut sizes = BTreeMap::<u64, u64>::new();
        for n in 0..self.targets.len() {
            let target = &self.targets[n];
            let (prefix, mut cluster) = (target.prefix(), Redis::connect(&target.member())?);
            match cluster.libraries()? {
                Some(stored) if !is_hidden => {
                    self.compare_libraries(&prefix, &BTreeSet::from_iter(stored))
                }
                _ => (self.import.say)(&format!(
                    "warning: {prefix}FUNCTION DUMP is refused, so functions are not compared"
                )),
            }
            for (db, keys) in cluster.databases()? {
                match source {
                    Dataset::Servers(_) => cluster.for_each_name(db, |_, names| {
                        self.report_surplus(db, &absent(&mut shards, db, names)?)
                    })?,
                    Dataset::Files(_) => *sizes.entry(db).or_default() += keys,
                }
            }
        }
        for (db, keys) in sizes {
            if let surplus @ 1.. = keys.saturating_sub(self.shared[db as usize]) {
                self.differs(format_args!("database {db}: keys only in kvd: {surplus}"));
            }
        }
        Ok(())
    }

    /// `prefix` names the shard that has `stored`.
    fn compare_libraries(&mut self, prefix: &str, stored: &BTreeSet<Vec<u8>>) {
        for code in &(&self.libraries ^ stored) {
            let how = if stored.contains(code) {
                "only"
            } else {
                "missing"
            };
            self.differs(format_args!(
                "{prefix}{}: this code is {how} in kvd",
                library_named(code)
            ));
        }
    }

    fn report_surplus(&mut self, db: u64, names: &[&[u8]]) -> Result<()> {
        check_stop()?;
        self.horizon_ms = self.now_ms() + HORIZON_MS;
        for stored in self.stored(db, names)? {
            self.compare(&(stored.0.clone(), None), &stored);
        }
        (self.heartbeat)()
    }
}

/// Those of these keys that the shard of their slot does not have.
fn absent<'k>(
    shards: &mut [(&SlotSet, Redis)],
    db: u64,
    names: &[&'k [u8]],
) -> Result<Vec<&'k [u8]>> {
    let (mut absent, mut rest) = (Vec::new(), names.to_vec());
    for (slots, server) in shards {
        let own = Vec::from_iter(rest.extract_if(.., |name| slots.has_key(name)));
        absent.extend(server.absent(db, &own)?);
    }
    Ok([absent, rest].concat())
}

impl Sink for Verifier<'_> {
    fn key(&mut self, key: &Key, value: Value<'_>) -> rdb::Result<Option<String>> {
        if self.skipped.contains(key.db, &key.name) {
            self.left_out += 1;
            return discard(value).map(|()| None);
        }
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
        let misfit = key_misfit(key.db, &key.name, self.limits).or(of_value);
        if misfit.is_none() {
            self.compared += 1;
            self.batch.push((key.clone(), digest.finish()));
        }
        Ok(misfit.filter(|_| !expires_by(key, self.horizon_ms)))
    }

    fn library(&mut self, code: &[u8]) -> Option<String> {
        let misfit = Libraries::default().add(code, self.limits);
        if misfit.is_none() {
            self.libraries.insert(code.to_vec());
        }
        misfit
    }

    fn misfit(&mut self, misfit: Misfit) -> Result<()> {
        match self.import.skip_incompatible {
            true => self.left_out += 1,
            false => self.differs(misfit),
        }
        Ok(())
    }

    fn now_ms(&self) -> u64 {
        self.targets[0].clock.now_ms()
    }
}
