//! `kvd snapshot load` and `kvd archive load`: copy keys into a running cluster.
//!
//! Each key is one RESTORE from an ordinary client, so no other key can change. Missing search indexes
//! are created after the last key.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;

use kvd::env::{Clock as _, SystemClock};
use kvd::offline::archive::Rebuilt;
use kvd::{exit, progress};
use kvd_core::keyspace::encoding::Place;
use kvd_core::keyspace::{DATABASES, Db, Failure, Kind, RecordMeta, SlotRange, View, slot};
use kvd_core::rdb;
use kvd_core::resp::{Reply, glob};
use kvd_core::search::{self, Recipe};
use tempfile::TempDir;

use super::load_indexes::IndexLoader;
use super::remote::Remote;
use super::scratch::ScratchFlags;
use crate::Failed;
use crate::client::retry::COPY_PATIENCE;
use crate::client::{Answer, Cause, Cluster, ConnectFlags, Endpoint, SlotSet};
use crate::output::{printable, say};

/// A pipeline ends after this many keys or bytes, so that other clients' writes do not wait long.
const BATCH_KEYS: usize = 256;
const BATCH_BYTES: usize = 1 << 20;

/// The longest argument that any node accepts.
const VALUE_BYTES_MAX: usize = 512 << 20;

#[derive(Debug, clap::Args)]
pub(crate) struct LoadFlags {
    /// Only this database
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u8).range(..DATABASES as i64))]
    db: Option<u8>,
    /// Only the keys that match this glob-style pattern; repeatable
    #[arg(long = "match", value_name = "PATTERN")]
    patterns: Vec<OsString>,
    /// Only the keys of these slots, such as 0-99,5000; repeatable
    #[arg(long, value_name = "SLOTS", value_parser = slots)]
    slots: Vec<SlotSet>,
    /// Overwrite keys that exist, instead of adding only the missing ones
    #[arg(long)]
    replace: bool,
    /// Count what would change, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    scratch: ScratchFlags,
    #[command(flatten)]
    connect: ConnectFlags,
}

struct Key {
    name: Vec<u8>,
    /// In decimal; 0 means never.
    expires_at_ms: String,
    /// What DUMP gives.
    value: Vec<u8>,
}

pub(super) struct Loader<'a> {
    flags: &'a LoadFlags,
    /// The node that the user has named.
    pub(super) node: Endpoint,
    scratch: Option<TempDir>,
    has_begun: bool,
    cluster: Cluster,
    /// The longest value that the cluster accepts, as far as it tells.
    value_bytes_max: usize,
    db: u8,
    batch: Vec<Key>,
    batch_bytes: usize,
    added: u64,
    existing: u64,
    expired: u64,
    failed: u64,
    /// The keys of lost slots.
    unserved: u64,
    /// The source's indexes in the selected databases.
    indexes: Vec<Recipe>,
}

fn slots(text: &str) -> Result<SlotSet, &'static str> {
    text.parse().or(Err(
        "expected slots from 0 to 16383, or ranges of them: 0-99,5000",
    ))
}

fn unreadable(failure: Failure) -> Failed {
    Failed::new(
        exit::IO,
        format!("cannot read the temporary copy: {failure}"),
    )
}

impl LoadFlags {
    /// `fill` rebuilds the source's data, and copies it with the loader.
    pub(super) fn run(
        &self,
        fill: impl FnOnce(&mut Loader<'_>) -> Result<(), Failed>,
    ) -> Result<(), Failed> {
        // A wrong address or password shows before the long part.
        let mut probe = Remote::connect(&self.connect, COPY_PATIENCE)?;
        let reply = probe.call(&["EXISTS", ""])?;
        match Cause::of(&reply) {
            Some(Cause::Login | Cause::Fenced) => return Err(probe.refused(&reply)),
            _ if probe.endpoint.database().is_some_and(|db| db > 0) => {
                let text = "keys keep their database; remove the number from the URL, or use --db";
                return Err(Failed::new(exit::USAGE, text));
            }
            _ => {}
        }
        let value_bytes_max = match probe.call(&["CONFIG", "GET", "max-entry-bytes"])? {
            Reply::Array(ref pair) if let [_, Reply::Bulk(bytes)] = &pair[..] => {
                String::from_utf8_lossy(bytes).parse().ok()
            }
            _ => None,
        };
        let value_bytes_max = value_bytes_max.unwrap_or(VALUE_BYTES_MAX);
        let mut cluster = Cluster::new(&probe.endpoint, &[]);
        cluster.reply_time = COPY_PATIENCE;
        cluster.discover();
        let mut loader = Loader {
            flags: self,
            node: probe.endpoint,
            scratch: None,
            has_begun: false,
            value_bytes_max,
            cluster,
            db: 0,
            batch: Vec::new(),
            batch_bytes: 0,
            added: 0,
            existing: 0,
            expired: 0,
            failed: 0,
            unserved: 0,
            indexes: Vec::new(),
        };
        let loaded = fill(&mut loader);
        if !loader.has_begun {
            return loaded;
        }
        loader.report();
        let indexes_left_out = loaded
            .and_then(|()| {
                IndexLoader::new(&mut loader.cluster, &loader.node, self.dry_run)
                    .load(&loader.indexes)
            })
            .map_err(|failed| failed.with_hint(Some("it is safe to run the command again")))?;
        let (count, hint) = match (loader.failed, loader.unserved) {
            (0, 0) if indexes_left_out == 0 => return Ok(()),
            (0, 0) => {
                let text =
                    format!("search indexes or aliases that are left out: {indexes_left_out}");
                return Err(Failed::new(1, text));
            }
            (count, 0) => (
                count,
                "raise --max-entry-bytes for long values or the setting that an error names, or use `restore` instead of `load`",
            ),
            (failed, unserved) => (
                failed + unserved,
                "`kvd shard claim` serves lost slots again; then repeat the command",
            ),
        };
        Err(Failed::new(1, format!("keys that are left out: {count}")).with_hint(Some(hint)))
    }

    fn selects(&self, key: &[u8]) -> bool {
        let mut patterns = self.patterns.iter().map(|pattern| pattern.as_bytes());
        (self.slots.is_empty() || self.slots.iter().any(|slots| slots.has_key(key)))
            && (self.patterns.is_empty() || patterns.any(|it| glob::matches(it, key, false)))
    }

    fn restore<'k>(&self, key: &'k Key) -> Vec<&'k [u8]> {
        let expiry = key.expires_at_ms.as_bytes();
        let mut args = vec![b"RESTORE", &key.name[..], expiry, &key.value, b"ABSTTL"];
        args.extend(self.replace.then_some(&b"REPLACE"[..]));
        args
    }
}

impl Loader<'_> {
    /// An empty state. It replaces the earlier one with this number.
    pub(super) fn scratch(&mut self, number: usize) -> Result<Rebuilt, Failed> {
        self.flags.scratch.create(&mut self.scratch, number)
    }

    /// Whether `--slots` selects this slot.
    pub(super) fn wants(&self, slot: u16) -> bool {
        let chosen = &self.flags.slots;
        chosen.is_empty() || chosen.iter().any(|it| it.contains(slot))
    }

    /// Copies a state that is the only source.
    pub(super) fn copy_all(&mut self, source: &Rebuilt) -> Result<(), Failed> {
        if let Some(label) = source.label()? {
            say!("it holds {label}, one shard of several; each key goes to its present shard");
        }
        self.copy(source, &[SlotRange::ALL])
    }

    /// Copies the selected keys of some slots.
    pub(super) fn copy(&mut self, source: &Rebuilt, slots: &[SlotRange]) -> Result<(), Failed> {
        self.has_begun = true;
        source.read(0, |all| {
            let mut views = Vec::from_iter(all.databases_in_use().map_err(unreadable)?);
            let chosen = self.flags.db;
            let is_chosen = |db: Db| chosen.is_none_or(|chosen| chosen == db.number());
            views.retain(|view| is_chosen(view.db()));
            let indexes = search::recipes(all).map_err(unreadable)?.into_iter();
            self.indexes
                .extend(indexes.filter(|index| is_chosen(index.db)));
            let total: Result<u64, _> = views.iter().map(View::len).sum();
            let bar = progress::items("loading", Some(total.map_err(unreadable)?));
            for view in &views {
                self.db = view.db().number();
                for range in slots {
                    self.copy_range(source, view, *range, &|| bar.inc(1))?;
                }
                self.send()?;
            }
            Ok(())
        })?
    }

    fn copy_range(
        &mut self,
        source: &Rebuilt,
        view: &View<'_>,
        range: SlotRange,
        count: &dyn Fn(),
    ) -> Result<(), Failed> {
        let [mut cursor, end] =
            [range.first, range.last + 1].map(|slot| Place::first_of(slot).cursor());
        loop {
            let mut keys = Vec::new();
            let scanned = view.scan(cursor, BATCH_KEYS, |key, meta| {
                if range.contains(slot(key)) {
                    count();
                    keys.extend(self.flags.selects(key).then(|| (key.to_vec(), *meta)));
                }
            });
            cursor = scanned.map_err(unreadable)?;
            for (name, meta) in keys {
                self.add(source, view, name, meta)?;
            }
            if cursor == 0 || cursor >= end {
                return Ok(());
            }
        }
    }

    fn add(
        &mut self,
        source: &Rebuilt,
        view: &View<'_>,
        name: Vec<u8>,
        meta: RecordMeta,
    ) -> Result<(), Failed> {
        // RESTORE would delete a newer value of the key.
        if Self::has_expired(source, view, &name, meta)? {
            self.expired += 1;
            return Ok(());
        }
        let value = match rdb::dump(view, &name, self.value_bytes_max) {
            Ok(Some(value)) if value.len() <= self.value_bytes_max => value,
            _ => {
                let limit = self.value_bytes_max;
                self.fail(
                    &name,
                    &format!("it does not fit in {limit} bytes (max-entry-bytes)"),
                );
                return Ok(());
            }
        };
        self.batch_bytes += name.len() + value.len();
        self.batch.push(Key {
            name,
            expires_at_ms: meta.expires_at_ms.unwrap_or(0).to_string(),
            value,
        });
        match self.batch.len() >= BATCH_KEYS || self.batch_bytes >= BATCH_BYTES {
            true => self.send(),
            false => Ok(()),
        }
    }

    fn has_expired(
        source: &Rebuilt,
        view: &View<'_>,
        key: &[u8],
        meta: RecordMeta,
    ) -> Result<bool, Failed> {
        let now_ms = SystemClock.wall_ms();
        if meta.kind != Kind::Hash {
            return Ok(meta.expires_at_ms.is_some_and(|at_ms| at_ms <= now_ms));
        }
        // A hash also expires with its last field.
        let exists = |now: &View<'_>| now.in_database(view.db(), |now| now.exists(key))?;
        Ok(!source.read(now_ms, exists)?.map_err(unreadable)?)
    }

    fn fail(&mut self, key: &[u8], reason: &str) {
        self.failed += 1;
        say!(
            "{} in database {}: {}",
            rdb::quoted(key),
            self.db,
            printable(reason)
        );
    }

    fn send(&mut self) -> Result<(), Failed> {
        self.batch_bytes = 0;
        let keys = std::mem::take(&mut self.batch);
        if keys.is_empty() {
            return Ok(());
        }
        let exists = Vec::from_iter(keys.iter().map(|key| vec![b"EXISTS", &key.name[..]]));
        // A RESTORE that is sent again after a failover may find its own key. So only an earlier
        // look shows whether that key existed.
        let mut before = Vec::new();
        if !self.flags.dry_run && !self.flags.replace {
            before = match self.call_each(&exists) {
                Err(failed) if failed.cause == Cause::Forbidden => Vec::new(),
                answers => answers?,
            };
        }
        let requests = match self.flags.dry_run {
            true => exists,
            false => keys.iter().map(|key| self.flags.restore(key)).collect(),
        };
        for (n, answer) in self.call_each(&requests)?.iter().enumerate() {
            let existed = before.get(n).is_some_and(|it| it.reply == Reply::Int(1));
            match (&answer.reply, Cause::of(&answer.reply)) {
                (_, Some(Cause::KeyExists)) if answer.is_repeat && !existed => self.added += 1,
                (Reply::Int(1), _) | (_, Some(Cause::KeyExists)) => self.existing += 1,
                (_, Some(Cause::Unserved)) => self.unserved += 1,
                (Reply::Error(text), _) => self.fail(&keys[n].name, text),
                _ => self.added += 1,
            }
        }
        Ok(())
    }

    fn call_each(&mut self, requests: &[Vec<&[u8]>]) -> Result<Vec<Answer>, Failed> {
        let answers = self.cluster.call_each(self.db, requests);
        answers.map_err(|failed| match failed.at(self.cluster.member()) {
            last if last.is_transient => Failed::new(
                exit::IO,
                format!("no node has accepted a key for {COPY_PATIENCE:?}; {last}"),
            ),
            failed => failed,
        })
    }

    fn report(&self) {
        let Loader {
            added, existing, ..
        } = self;
        match (self.flags.dry_run, self.flags.replace) {
            (true, true) => say!("keys to add: {added}, to replace: {existing}"),
            (true, false) => say!("keys to add: {added}, to leave because they exist: {existing}"),
            (false, true) => say!("keys added or replaced: {added}"),
            (false, false) => say!("keys added: {added}, left because they exist: {existing}"),
        }
        if self.expired > 0 {
            say!(
                "keys left out because they have expired since: {}",
                self.expired
            );
        }
        if self.unserved > 0 {
            say!(
                "keys left out because no shard serves their slots: {}",
                self.unserved
            );
        }
    }
}
