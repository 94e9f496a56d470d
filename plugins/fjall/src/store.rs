//! One tree: how it is read, written, made durable and checked.

use std::fs::{self, File};
use std::io::{BufReader, Read as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kvd_plugin_api::space;
use kvd_plugin_api::{
    Error, ErrorKind, Feed, Flow, Limits, LongKeys, Mark, Op, Range, Result, Stored, StoredMut,
    View,
};
use lsm_tree::config::{
    BloomConstructionPolicy, CompressionPolicy, FilterPolicy, FilterPolicyEntry, PartitioningPolicy,
};
use lsm_tree::{
    AbstractTree, AnyTree, Cache, CompressionType, Config, DescriptorTable, SeqNo,
    SequenceNumberCounter,
};
use xxhash_rust::xxh3::Xxh3;

use crate::background::{Background, MergeDebt, TABLE_BYTES};
use crate::error::from_lsm;
use crate::pinned::{PinnedTree, SealedMemtables};
use crate::read_points::{ReadPoint, ReadPoints};
use crate::sizes::TreeSizes;
use crate::writeback::Writeback;

/// The mark's key. It sorts before the host's keys, which begin with 1 or 2.
const MARK: &[u8] = &[0];

/// The tree stores a key's length in 16 bits.
const KEYS: LongKeys = LongKeys::new(u16::MAX as usize);

/// The largest sizes tested. The tree stores a value's length in 32 bits.
pub(crate) const LIMITS: Limits = Limits {
    key_bytes_max: 1 << 20,
    value_bytes_max: 512 << 20,
    batch_bytes_max: u64::MAX,
};

/// With more sealed memtables than this, a write flushes them itself.
const SEALED_MAX: usize = 3;

/// A larger batch is ingested as tables. The flush of a memtable can outrun its writeback.
const TABLE_FROM_BYTES: u64 = 4 << 20;

/// A batch of this many changes is ingested as tables, bypassing the memtable.
pub(crate) const TABLE_FROM: usize = if cfg!(test) { 64 } else { 1 << 14 };

/// Table files to keep open: the share of the process's limit that kvd reserves for an engine.
fn open_files() -> usize {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    limit.map_or(512, |limit| (limit / 8).clamp(8, 512) as usize)
}

/// The bytes of a feed's long-key entries that are buffered in memory.
const LONG_BYTES: u64 = 16 << 20;

/// How a tree is opened.
#[derive(Clone, Copy)]
pub(crate) struct Settings {
    pub(crate) cache_bytes: u64,
    pub(crate) memory_bytes: u64,
    pub(crate) is_compressed: bool,
}

/// An open tree.
pub(crate) struct Store {
    background: Background,
    writeback: Writeback,
    read_points: Arc<ReadPoints>,
    sealed: Mutex<SealedMemtables>,
    seqno: SequenceNumberCounter,
    cache: Arc<Cache>,
    dir: PathBuf,
    memory_bytes: u64,
    /// Whether to delete the directory on drop: it was replaced, but views may still read it.
    is_replaced: AtomicBool,
}

impl Store {
    /// Opens or creates the tree in `dir`.
    pub(crate) fn open(dir: &Path, settings: Settings) -> Result<Store> {
        check_manifest(dir)?;
        let seqno = SequenceNumberCounter::default();
        let cache = Arc::new(Cache::with_capacity_bytes(settings.cache_bytes));
        let compression = if settings.is_compressed {
            // The upper levels stay uncompressed, since they are soon merged again.
            CompressionPolicy::new([
                CompressionType::None,
                CompressionType::None,
                CompressionType::Lz4,
            ])
        } else {
            CompressionPolicy::disabled()
        };
        let bloom = FilterPolicyEntry::Bloom;
        let writeback = Writeback::default();
        // The tree's own visibility tracking is not used: it exposes incomplete batches if a table
        // is installed concurrently.
        let tree = Config::new(dir, seqno.clone(), SequenceNumberCounter::default())
            .use_cache(Arc::clone(&cache))
            .use_descriptor_table(Some(Arc::new(DescriptorTable::new(open_files()))))
            .with_compaction_filter_factory(Some(Arc::new(writeback.clone())))
            .data_block_compression_policy(compression)
            .filter_policy(FilterPolicy::new([
                bloom(BloomConstructionPolicy::FalsePositiveRate(0.0001)),
                bloom(BloomConstructionPolicy::BitsPerKey(10.0)),
            ]))
            // A whole filter or index takes megabytes. A small cache would drop it, and each lookup
            // would read it again. Those of level 0 stay in memory.
            .filter_block_partitioning_policy(PartitioningPolicy::new([false, true]))
            .index_block_partitioning_policy(PartitioningPolicy::new([false, true]))
            .open()
            .map_err(from_lsm)?;
        // The last process may have died before syncing the rename of `current`.
        File::open(dir)?.sync_all()?;
        // Nothing is readable at 0.
        seqno.set(tree.get_highest_persisted_seqno().unwrap_or(0) + 1);
        writeback.follow(dir, &tree);
        let read_points = Arc::new(ReadPoints::default());
        Ok(Store {
            background: Background::start(dir, tree, writeback.clone(), Arc::clone(&read_points))?,
            writeback,
            read_points,
            sealed: Mutex::default(),
            seqno,
            cache,
            dir: dir.to_owned(),
            memory_bytes: settings.memory_bytes,
            is_replaced: AtomicBool::new(false),
        })
    }

    pub(crate) fn tree(&self) -> &AnyTree {
        self.background.tree()
    }

    fn sealed(&self) -> MutexGuard<'_, SealedMemtables> {
        self.sealed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The entries below `at`. No other thread may be writing.
    fn pin(&self, at: SeqNo) -> PinnedTree {
        PinnedTree::new(self.tree(), &mut self.sealed(), at)
    }

    /// The current state, with its stored mark. No write may be in progress.
    pub(crate) fn read(self: &Arc<Self>) -> Result<FjallSnapshot> {
        let mut state = self.read_at(Mark::default());
        let mut mark = None;
        let mut parse = |bytes: &[u8]| mark = Some(Mark::from_bytes(bytes));
        let is_there = state.entries.get(MARK, &mut parse)?;
        if let Some(mark) = mark {
            state.mark = mark?;
        }
        if !is_there {
            let message = "fjall: the mark is missing";
            return Err(Error::new(ErrorKind::Corruption, message));
        }
        Ok(state)
    }

    /// As [`read`](Self::read), with a known mark.
    pub(crate) fn read_at(self: &Arc<Self>, mark: Mark) -> FjallSnapshot {
        let read_point = self.read_points.keep(self.seqno.get());
        FjallSnapshot {
            entries: self.pin(read_point.at()),
            _read_point: read_point,
            mark,
            sizes: TreeSizes::measure(self.tree()),
            merge_debt: self.background.debt(),
            store: Arc::clone(self),
        }
    }

    /// Writes a batch and its mark to memory, where it is invisible until the next
    /// [`read_at`](Self::read_at). No write may follow an error, because the batch is partly
    /// applied.
    pub(crate) fn write(&self, batch: &[Op<'_>], mark: Option<&Mark>) -> Result<()> {
        self.background.check()?;
        let bytes = batch.iter().map(entry_bytes).sum::<usize>() as u64;
        let is_large = batch.len() >= TABLE_FROM || bytes > TABLE_FROM_BYTES;
        if is_large && self.write_tables(batch, mark)? {
            return Ok(());
        }
        let mut writing = Writing {
            store: self,
            seqno: self.seqno.next(),
        };
        for op in batch {
            match *op {
                Op::Put(key, value) => KEYS.put(&mut writing, key, value)?,
                Op::Delete(key) => KEYS.delete(&mut writing, key)?,
                Op::DeleteRange(from, to) => KEYS.delete_range(&mut writing, from, to)?,
            }
        }
        if let Some(mark) = mark {
            writing.put(MARK, &mark.to_bytes())?;
        }
        Ok(())
    }

    /// Ingests a batch and its mark atomically as tables, if its keys are sorted and fit the tree's
    /// key limit. Returns whether it did.
    fn write_tables(&self, batch: &[Op<'_>], mark: Option<&Mark>) -> Result<bool> {
        let keys = batch.iter().map(|op| match *op {
            Op::Put(key, _) | Op::Delete(key) => Some(key),
            Op::DeleteRange(..) => None,
        });
        let longest = keys.clone().flatten().max_by_key(|key| key.len());
        let fits = longest.and_then(|key| KEYS.short(key)).is_some();
        // A range delete has no key, and rules out ingestion.
        if !fits || keys.clone().any(|key| key.is_none()) || !keys.is_sorted_by(|a, b| a < b) {
            return Ok(false);
        }
        self.background.wait_for_merges()?;
        let mut pacer = self.writeback.pacer();
        let mut ingestion = self.tree().ingestion().map_err(from_lsm)?;
        if let Some(mark) = mark {
            ingestion.write(MARK, mark.to_bytes()).map_err(from_lsm)?;
        }
        let mut stored = Vec::new();
        for op in batch {
            let written = match *op {
                Op::Put(key, value) => {
                    { KEYS.short_in(key, &mut stored) }.map(|key| ingestion.write(key, value))
                }
                Op::Delete(key) => {
                    { KEYS.short_in(key, &mut stored) }.map(|key| ingestion.write_tombstone(key))
                }
                Op::DeleteRange(..) => None,
            };
            written.unwrap_or(Ok(())).map_err(from_lsm)?;
            pacer.add(entry_bytes(op));
        }
        // The tree flushes its memtable here, since that is older than the batch.
        let finish = || ingestion.finish();
        self.writeback.beside_flush(finish).map_err(from_lsm)?;
        self.background.merge_soon();
        Ok(true)
    }

    /// Seals the memtable and schedules its flush if it is full.
    pub(crate) fn make_room(&self) -> Result<()> {
        if self.tree().active_memtable().size() < self.memory_bytes {
            return Ok(());
        }
        self.sealed().seal(self.tree());
        if self.tree().sealed_memtable_count() > SEALED_MAX {
            self.background.flush()?;
        } else {
            self.background.flush_soon();
        }
        self.background.wait_for_merges()
    }

    /// Durably flushes all writes to tables.
    pub(crate) fn sync(&self) -> Result<()> {
        self.background.check()?;
        self.sealed().seal(self.tree());
        self.background.flush()?;
        if self.tree().sealed_memtable_count() > 0 {
            let message = "fjall: a memtable was not flushed";
            return Err(Error::new(ErrorKind::Other, message));
        }
        self.background.wait_for_merges()
    }

    /// Drops tree versions that have no readers.
    pub(crate) fn drop_old_versions(&self) -> Result<()> {
        let oldest = self.read_points.oldest();
        let mut versions = self.tree().get_version_history_lock();
        versions.maintenance(&self.dir, oldest).map_err(from_lsm)
    }

    /// Fills a new tree from `feed`; durable on return.
    pub(crate) fn fill(&self, feed: &mut dyn Feed, mark: &Mark) -> Result<()> {
        let mut pacer = self.writeback.pacer();
        let mut ingestion = self.tree().ingestion().map_err(from_lsm)?;
        ingestion.write(MARK, mark.to_bytes()).map_err(from_lsm)?;
        let mut long: Vec<(Vec<u8>, Vec<u8>)> = Vec::new();
        let mut long_bytes = 0;
        let mut more = true;
        while more {
            let mut taken = Ok(());
            let mut bytes = 0;
            more = feed.next(&mut |key, value| {
                bytes += key.len() + value.len();
                taken = LIMITS
                    .check(&Op::Put(key, value))
                    .and_then(|()| match KEYS.short(key) {
                        Some(stored) => ingestion.write(stored, value).map_err(from_lsm),
                        None => {
                            long_bytes += (key.len() + value.len()) as u64;
                            long.push((key.to_vec(), value.to_vec()));
                            Ok(())
                        }
                    });
            })?;
            taken?;
            pacer.add(bytes);
            if long_bytes >= LONG_BYTES || !more {
                let ops: Vec<Op<'_>> = { long.iter() }
                    .map(|(key, value)| Op::Put(key, value))
                    .collect();
                self.write(&ops, None)?;
                self.make_room()?;
                long.clear();
                long_bytes = 0;
            }
        }
        ingestion.finish().map_err(from_lsm)?;
        self.sync()?;
        self.background.settle()
    }

    /// Whether the disk can hold the output of a running merge and of a major compaction.
    pub(crate) fn major_compaction_fits(&self) -> bool {
        let free = space::volume(&self.dir).map_or(u64::MAX, |volume| volume.free_bytes);
        free / 3 > self.tree().disk_space()
    }

    /// Merges all tables into the last level.
    pub(crate) fn major_compact(&self) -> Result<()> {
        self.tree()
            .major_compact(TABLE_BYTES, self.read_points.oldest())
            .map_err(from_lsm)
    }

    /// Runs `work` while no new merge starts.
    pub(crate) fn without_merges<T>(&self, work: impl FnOnce() -> T) -> T {
        self.background.pause_merges(true);
        let result = work();
        self.background.pause_merges(false);
        result
    }

    /// Retries a merge that did not fit on the disk.
    pub(crate) fn retry_deferred_merge(&self) {
        self.background.retry_deferred_merge();
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Compares every table with its checksum in the manifest.
    pub(crate) fn verify(&self) -> Result<()> {
        check_manifest(&self.dir)?;
        // Holding a version keeps its tables from being deleted by merges.
        let version = self.tree().current_version();
        for table in version.iter_tables() {
            if checksum(&table.path)? != table.checksum().into_u128() {
                let name = table.path.display();
                let message = format!("fjall: {name} has a wrong checksum");
                return Err(Error::new(ErrorKind::Corruption, message));
            }
        }
        Ok(())
    }

    /// Stops the background threads, so that nothing writes to the directory any more.
    pub(crate) fn stop(&self) {
        self.background.stop();
    }

    /// Marks the store as replaced: its directory is removed when its last reader is dropped.
    pub(crate) fn was_replaced(&self) {
        self.stop();
        self.is_replaced.store(true, Ordering::Release);
    }

    /// The size of all files, including obsolete tables and the output of a running merge.
    pub(crate) fn disk_bytes(&self) -> u64 {
        space::allocated_bytes(&self.dir)
    }

    /// The bytes in the block cache.
    pub(crate) fn cache_used_bytes(&self) -> u64 {
        self.cache.size()
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.background.stop();
        if self.is_replaced.load(Ordering::Acquire) {
            // If this fails, the next open removes the rest.
            let _ = fs::remove_dir_all(&self.dir);
        }
    }
}

/// A batch that is being written.
struct Writing<'a> {
    store: &'a Store,
    seqno: SeqNo,
}

impl Stored for Writing<'_> {
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        self.store.pin(self.seqno + 1).get(key, out)
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        self.store.pin(self.seqno + 1).scan(range, out)
    }
}

impl StoredMut for Writing<'_> {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.store.tree().insert(key, value, self.seqno);
        Ok(())
    }

    fn delete(&mut self, key: &[u8]) -> Result<()> {
        self.store.tree().remove(key, self.seqno);
        Ok(())
    }
}

/// The contents at one moment.
pub(crate) struct FjallSnapshot {
    /// Dropped before `store`, which may delete its directory.
    entries: PinnedTree,
    _read_point: ReadPoint,
    mark: Mark,
    sizes: TreeSizes,
    merge_debt: Option<MergeDebt>,
    store: Arc<Store>,
}

impl FjallSnapshot {
    /// The store it belongs to.
    pub(crate) fn store(&self) -> &Arc<Store> {
        &self.store
    }

    pub(crate) fn sizes(&self) -> &TreeSizes {
        &self.sizes
    }

    pub(crate) fn merge_debt(&self) -> Option<MergeDebt> {
        self.merge_debt
    }

    /// The free space that the next merge needs, less what a merge occupies already.
    pub(crate) fn reserve_bytes(&self) -> u64 {
        let disk_bytes = self.store.disk_bytes();
        self.sizes.peak_disk_bytes.saturating_sub(disk_bytes)
    }
}

impl View for FjallSnapshot {
    fn mark(&self) -> &Mark {
        &self.mark
    }

    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        KEYS.get(&self.entries, key, out)
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        KEYS.scan(&self.entries, range, out)
    }
}

/// About what a change adds to a table.
fn entry_bytes(op: &Op<'_>) -> usize {
    match *op {
        Op::Put(key, value) => key.len() + value.len(),
        Op::Delete(key) | Op::DeleteRange(key, _) => key.len(),
    }
}

/// Verifies the active manifest against the checksum in the file `current`, which the tree itself
/// does not do.
fn check_manifest(dir: &Path) -> Result<()> {
    let damaged = |what: &str| {
        let message = format!("fjall: {}: {what}", dir.display());
        Error::new(ErrorKind::Corruption, message)
    };
    let current = match fs::read(dir.join("current")) {
        Ok(current) => current,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    let (number, rest) = { current.split_first_chunk() }
        .ok_or_else(|| damaged("the file 'current' is cut short"))?;
    let (expected, _) =
        { rest.split_first_chunk() }.ok_or_else(|| damaged("the file 'current' is cut short"))?;
    let manifest = dir.join(format!("v{}", u64::from_le_bytes(*number)));
    match checksum(&manifest) {
        Ok(found) if found == u128::from_le_bytes(*expected) => Ok(()),
        Ok(_) => Err(damaged("the manifest has a wrong checksum")),
        Err(error) => Err(damaged(&format!("the manifest: {error}"))),
    }
}

fn checksum(path: &Path) -> Result<u128> {
    let mut file = BufReader::with_capacity(1 << 20, File::open(path)?);
    let mut hasher = Xxh3::new();
    let mut bytes = vec![0; 1 << 16];
    loop {
        match file.read(&mut bytes)? {
            0 => return Ok(hasher.digest128()),
            count => hasher.update(&bytes[..count]),
        }
    }
}
