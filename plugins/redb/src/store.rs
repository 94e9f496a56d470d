//! One redb file: its two tables, and how they are read and written.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use kvd_plugin_api::space;
use kvd_plugin_api::{Error, ErrorKind, Feed, Flow, Limits, Mark, Op, Range, Result, View};
use redb::{
    Builder, Database, Durability, ReadOnlyTable, ReadableDatabase, ReadableTable,
    ReadableTableMetadata, StorageBackend, Table, TableDefinition, WriteTransaction,
};

use crate::data_file::DataFile;
use crate::error::from_redb;
use crate::write_behind::Writeback;

const DATA: TableDefinition<'static, &[u8], &[u8]> = TableDefinition::new("data");
const MARK: TableDefinition<'static, (), &[u8]> = TableDefinition::new("mark");

/// redb stores a key and its value in one leaf page of at most 3.75 GiB, and a value of at most
/// 3 GiB: any key and value within these two limits fit together.
pub(crate) const LIMITS: Limits = Limits {
    key_bytes_max: 768 << 20,
    value_bytes_max: 3 << 30,
    batch_bytes_max: u64::MAX,
};

/// The feed bytes per transaction: enough to amortize its fsync, and few enough to bound redb's
/// per-transaction bookkeeping.
const FILL_BYTES: usize = 64 << 20;

/// The smallest page; every change copies at least one.
const PAGE_BYTES: usize = 4096;

/// redb merges underfull pages only on removal, so shrinking values would leave them nearly empty.
/// After values have shrunk by this many bytes, one key is removed and reinserted.
const JOIN_AFTER: usize = PAGE_BYTES / 4;

/// Read-ahead may cover this much however small the engine's cache is, since it fills the OS page
/// cache.
const READ_AHEAD_MIN: u64 = 64 << 20;

/// An open redb file.
pub(crate) struct Store {
    db: Database,
    path: PathBuf,
    writeback: Arc<Writeback>,
    /// The most bytes of pages that one transaction may dirty.
    piece_bytes: usize,
    /// The changes of the running batch up to the end of its current transaction.
    begun_changes: AtomicUsize,
}

impl Store {
    /// Creates a new file at `path`.
    pub(crate) fn create(path: &Path, cache_bytes: usize) -> Result<Store> {
        let file = DataFile::create(path)?;
        let writeback = file.writeback();
        let db = Builder::new()
            .set_cache_size(cache_bytes)
            .create_with_backend(file)
            .map_err(from_redb)?;
        Store::with_database(db, path, writeback, cache_bytes)
    }

    /// Opens the existing file at `path`, and repairs it after a crash. Verifies every page's
    /// checksum if the file is no larger than `checked_bytes_max`.
    pub(crate) fn open(path: &Path, cache_bytes: usize, checked_bytes_max: u64) -> Result<Store> {
        let file = DataFile::open(path)?;
        let check = file.len().map_err(from_redb)? <= checked_bytes_max;
        if check {
            // Data that does not fit in memory would be read twice.
            file.read_ahead(READ_AHEAD_MIN.max(cache_bytes as u64))?;
        }
        let writeback = file.writeback();
        let db = Builder::new()
            .set_cache_size(cache_bytes)
            .set_check_integrity_on_open(check)
            .create_with_backend(file)
            .map_err(from_redb)?;
        if check {
            // The check counts as a repair, whose result is saved by the next commit. Without this
            // commit, each later open would repair the file again.
            commit_durably(db.begin_write().map_err(from_redb)?)?;
        }
        Store::with_database(db, path, writeback, cache_bytes)
    }

    /// Wraps an open database with a cache of `cache_bytes`; creates the tables if there are none.
    pub(crate) fn with_database(
        db: Database,
        path: &Path,
        writeback: Arc<Writeback>,
        cache_bytes: usize,
    ) -> Result<Store> {
        let txn = db.begin_read().map_err(from_redb)?;
        let is_new = txn.list_tables().map_err(from_redb)?.next().is_none();
        drop(txn);
        if is_new {
            let txn = db.begin_write().map_err(from_redb)?;
            txn.open_table(DATA).map_err(from_redb)?;
            put_mark(&txn, &Mark::default())?;
            commit_durably(txn)?;
        }
        Ok(Store {
            db,
            path: path.to_owned(),
            writeback,
            // Half of the cache holds dirty pages, and some of those are branch pages.
            piece_bytes: cache_bytes / 4,
            begun_changes: AtomicUsize::new(0),
        })
    }

    /// A snapshot of the current state.
    pub(crate) fn read(self: &Arc<Self>) -> Result<RedbSnapshot> {
        let txn = self.db.begin_read().map_err(from_redb)?;
        let table = txn.open_table(MARK).map_err(from_redb)?;
        let bytes = table
            .get(())
            .map_err(from_redb)?
            .ok_or_else(|| Error::new(ErrorKind::Corruption, "redb: the mark is missing"))?;
        let mark = Mark::from_bytes(bytes.value())?;
        self.read_at(mark)
    }

    /// As [`read`](Self::read), with a known mark.
    pub(crate) fn read_at(self: &Arc<Self>, mark: Mark) -> Result<RedbSnapshot> {
        let txn = self.db.begin_read().map_err(from_redb)?;
        let table = txn.open_table(DATA).map_err(from_redb)?;
        Ok(RedbSnapshot {
            table,
            mark,
            store: Arc::clone(self),
        })
    }

    /// Applies `batch` and `mark`; a crash undoes them unless [`sync`](Self::sync) follows.
    ///
    /// A batch whose pages exceed the cache is split into several transactions, because redb would
    /// spill the excess pages, then reread and rewrite them at commit. The mark is absent until the
    /// last transaction, so a partial batch that becomes durable is refused on open.
    ///
    /// # Errors
    ///
    /// After `TooLarge` nothing was applied. After any other error nothing more may be written.
    pub(crate) fn write(&self, batch: &[Op<'_>], mark: &Mark) -> Result<()> {
        for op in batch {
            LIMITS.check(op)?;
        }
        let mut left = batch;
        loop {
            let (piece, rest) = left.split_at(self.fitting(left));
            self.begun_changes.fetch_add(piece.len(), Relaxed);
            self.commit(piece, rest.is_empty().then_some(mark))?;
            if rest.is_empty() {
                self.begun_changes.store(0, Relaxed);
                return Ok(());
            }
            left = rest;
        }
    }

    /// How far into the running batch the host should read. More pages would not stay in the cache.
    pub(crate) fn read_ahead_changes(&self) -> usize {
        self.begun_changes.load(Relaxed)
    }

    /// How many of these changes fit in one transaction.
    fn fitting(&self, ops: &[Op<'_>]) -> usize {
        let mut bytes = 0;
        let fits = |op: &&Op<'_>| {
            let fits = bytes < self.piece_bytes;
            bytes += PAGE_BYTES;
            if let Op::Put(key, value) = op {
                bytes += key.len() + value.len();
            }
            fits
        };
        ops.iter().take_while(fits).count()
    }

    /// Commits one transaction. `mark` is given only for a batch's last.
    pub(crate) fn commit(&self, batch: &[Op<'_>], mark: Option<&Mark>) -> Result<()> {
        let mut txn = self.db.begin_write().map_err(from_redb)?;
        txn.set_durability(Durability::None).map_err(from_redb)?;
        let mut table = txn.open_table(DATA).map_err(from_redb)?;
        let mut shorter = 0;
        for op in batch {
            // Any change may spill pages. Wait between changes, where redb holds no locks.
            self.writeback.room().map_err(from_redb)?;
            match *op {
                Op::Put(key, value) => {
                    let before = table.insert(key, value).map_err(from_redb)?;
                    shorter +=
                        before.map_or(0, |old| old.value().len().saturating_sub(value.len()));
                    if shorter >= JOIN_AFTER {
                        shorter = 0;
                        table.remove(key).map_err(from_redb)?;
                        table.insert(key, value).map_err(from_redb)?;
                    }
                }
                Op::Delete(key) => {
                    table.remove(key).map_err(from_redb)?;
                }
                Op::DeleteRange(from, to) => {
                    if from >= to {
                        continue;
                    }
                    if covers(&table, from, to)? {
                        // Frees whole pages instead of taking the tree apart entry by entry.
                        drop(table);
                        txn.delete_table(DATA).map_err(from_redb)?;
                        table = txn.open_table(DATA).map_err(from_redb)?;
                    } else {
                        table.retain_in(from..to, |_, _| false).map_err(from_redb)?;
                    }
                }
            }
        }
        drop(table);
        match mark {
            Some(mark) => put_mark(&txn, mark)?,
            None => {
                let mut table = txn.open_table(MARK).map_err(from_redb)?;
                table.remove(()).map_err(from_redb)?;
            }
        }
        txn.commit().map_err(from_redb)
    }

    /// Makes all earlier writes durable.
    pub(crate) fn sync(&self) -> Result<()> {
        commit_durably(self.db.begin_write().map_err(from_redb)?)
    }

    /// Fills a new store from `feed`; durable on return.
    pub(crate) fn fill(&self, feed: &mut dyn Feed, mark: &Mark) -> Result<()> {
        let mut more = true;
        while more {
            let txn = self.db.begin_write().map_err(from_redb)?;
            let mut table = txn.open_table(DATA).map_err(from_redb)?;
            let mut bytes = 0;
            // redb buffers a transaction's pages, where a check of the free space misses them.
            let free = space::volume(&self.path).map_or(u64::MAX, |volume| volume.free_bytes);
            let bytes_max = (free / 8).clamp(PAGE_BYTES as u64, FILL_BYTES as u64) as usize;
            while more && bytes < bytes_max {
                let mut inserted = Ok(());
                more = feed.next(&mut |key, value| {
                    bytes += key.len() + value.len();
                    inserted = LIMITS
                        .check(&Op::Put(key, value))
                        .and_then(|()| table.insert(key, value).map(drop).map_err(from_redb));
                })?;
                inserted?;
            }
            drop(table);
            if !more {
                put_mark(&txn, mark)?;
            }
            commit_durably(txn)?;
        }
        Ok(())
    }

    /// Verifies every page's checksum; returns whether the file was intact.
    ///
    /// Needs exclusive access: no [`RedbSnapshot`] of this store may exist.
    pub(crate) fn check(&mut self) -> Result<bool> {
        self.db.check_integrity().map_err(from_redb)
    }

    /// The disk space of the file's free pages. Walks the whole tree.
    pub(crate) fn reusable_bytes(&self) -> Result<u64> {
        let txn = self.db.begin_write().map_err(from_redb)?;
        let stats = txn.stats().map_err(from_redb)?;
        txn.abort().map_err(from_redb)?;
        let used = stats.allocated_pages() * stats.page_size() as u64;
        Ok(space::allocated_bytes(&self.path).saturating_sub(used))
    }

    /// The file.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// How much of the cache is in use, in bytes.
    pub(crate) fn cache_used_bytes(&self) -> usize {
        self.db.cache_stats().used_bytes()
    }
}

/// The contents at one moment.
pub(crate) struct RedbSnapshot {
    // Declared before the store, so that the database closes after its readers.
    table: ReadOnlyTable<&'static [u8], &'static [u8]>,
    mark: Mark,
    store: Arc<Store>,
}

impl RedbSnapshot {
    /// The store it belongs to.
    pub(crate) fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// The number of keys.
    pub(crate) fn len(&self) -> Result<u64> {
        self.table.len().map_err(from_redb)
    }

    /// All entries in order, as a feed for another store.
    pub(crate) fn feed(&self) -> Result<impl Feed + use<>> {
        Ok(StateFeed {
            range: self.table.range_owned(..).map_err(from_redb)?,
        })
    }
}

impl View for RedbSnapshot {
    fn mark(&self) -> &Mark {
        &self.mark
    }

    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        match self.table.get(key).map_err(from_redb)? {
            Some(value) => {
                out(value.value());
                Ok(true)
            }
            None => Ok(false),
        }
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        if range.to.is_some_and(|to| to <= range.from) {
            return Ok(());
        }
        let mut entries = match range.to {
            Some(to) => self.table.range(range.from..to),
            None => self.table.range(range.from..),
        }
        .map_err(from_redb)?;
        let mut next = || {
            if range.reverse {
                entries.next_back()
            } else {
                entries.next()
            }
        };
        while let Some(entry) = next() {
            let (key, value) = entry.map_err(from_redb)?;
            if out(key.value(), value.value()) == Flow::Stop {
                break;
            }
        }
        Ok(())
    }
}

struct StateFeed {
    range: redb::OwnedRange<&'static [u8], &'static [u8]>,
}

impl Feed for StateFeed {
    fn next(&mut self, out: &mut dyn FnMut(&[u8], &[u8])) -> Result<bool> {
        match self.range.next() {
            Some(entry) => {
                let (key, value) = entry.map_err(from_redb)?;
                out(key.value(), value.value());
                Ok(true)
            }
            None => Ok(false),
        }
    }
}

/// Whether every key of `table` is `>= from` and `< to`.
fn covers(table: &Table<'_, &'static [u8], &'static [u8]>, from: &[u8], to: &[u8]) -> Result<bool> {
    let first = table.first().map_err(from_redb)?;
    let last = table.last().map_err(from_redb)?;
    Ok(match (first, last) {
        (Some(first), Some(last)) => first.0.value() >= from && last.0.value() < to,
        _ => false,
    })
}

/// Commits with an fsync and with quick repair, so that crash recovery need not walk the file.
fn commit_durably(mut txn: WriteTransaction) -> Result<()> {
    txn.set_durability(Durability::Immediate)
        .map_err(from_redb)?;
    txn.set_quick_repair(true);
    txn.commit().map_err(from_redb)
}

fn put_mark(txn: &WriteTransaction, mark: &Mark) -> Result<()> {
    let mut table = txn.open_table(MARK).map_err(from_redb)?;
    let bytes = mark.to_bytes();
    table.insert((), bytes.as_slice()).map_err(from_redb)?;
    Ok(())
}
