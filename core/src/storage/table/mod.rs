//! The write-back table: one sharded hash table for unflushed changes and cached values.
//!
//! Applied batches are numbered, and each version carries the number of its batch. A reader names
//! the number of its snapshot. The table holds the newest version of a key, and an older one only
//! while a snapshot needs it (`retention`). If it has no version for a reader, the engine's is right.
//!
//! Any thread may look up and cache. Everything else needs the [`Retention`], which has one owner.

mod eviction;
mod fetched;
mod prefetch;
mod retention;
mod version;

use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicU64, AtomicUsize};
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use crate::allowance;
use crate::lock::Locked as _;

pub use self::fetched::Fetched;
pub(super) use self::prefetch::PREFETCH_KEYS;
pub(super) use self::retention::{Lease, Retention};
pub use self::version::SharedValue;
pub(super) use self::version::Version;

/// With many shards, resizing one causes only a short pause.
const SHARDS: usize = 256;

/// Beyond this size, a batch frees each value once the table has its copy. A smaller batch frees them
/// afterwards, because readers may be waiting for it.
const DUPLICATED_BYTES_MAX: usize = 4 << 20;

/// A larger entry stays only while it is dirty, and is then left to the system's page cache. A vector
/// of 3,072 floats fits: a query reads thousands, which takes several times longer from the engine.
const CACHED_BYTES_MAX: usize = 13 << 10;

/// A cache that is less than half full also takes what is read, up to this size.
const ROOMY_CACHED_BYTES_MAX: usize = 256 << 10;

/// A full cache admits one miss in this many, which keeps the hit rate of uniform reads and saves
/// most copies.
const ADMITTED_OF: u64 = 8;

/// The read cache's statistics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CacheCounts {
    /// The memory in use.
    pub bytes: usize,
    /// Reads served from the cache.
    pub hits: u64,
    /// Reads that went to the engine.
    pub misses: u64,
}

pub(super) struct Table {
    shards: Box<[Mutex<Shard>]>,
    /// Keeps clients from choosing keys that collide.
    seed: u64,
    /// The engine holds the state of this batch, or of a later one.
    flushed: AtomicU64,
    /// The memory of clean versions. Updated in bulk, so it may be briefly negative.
    clean_bytes: AtomicIsize,
    /// Reads cache nothing beyond this.
    clean_bytes_max: AtomicUsize,
    /// The memory of all [`Fetched`] versions, and its limit.
    pinned_bytes: AtomicUsize,
    pinned_bytes_max: AtomicUsize,
    /// The last trim evicted something, or left no room.
    is_full: AtomicBool,
    /// The memory of the shards' buckets.
    bucket_bytes: AtomicUsize,
}

#[derive(Default)]
struct Shard {
    newest: HashTable<Version>,
    /// Replaced and evicted versions, each with the first batch for which it is not needed.
    retained: HashTable<(Version, u64)>,
    /// The eviction clock's position.
    hand: usize,
    hits: u64,
    misses: u64,
}

/// One change of a batch.
pub(super) struct Change<'a> {
    pub(super) hash: u64,
    pub(super) key: &'a [u8],
    /// The table empties it if the batch is large.
    pub(super) value: Option<&'a mut Bytes>,
    /// Neither the table nor the engine has the key.
    pub(super) is_new: bool,
}

/// How a batch changed the open generation.
#[derive(Default)]
pub(super) struct Written<'a> {
    /// The keys that it may not have held, in the order of the batch.
    pub(super) keys: Vec<&'a [u8]>,
    pub(super) added_bytes: usize,
    pub(super) removed_bytes: usize,
}

/// hashbrown takes the bucket from a hash's low bits, and a tag from its top seven.
pub(super) fn spread(hash: u32) -> u64 {
    u64::from(hash).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

impl Table {
    /// An empty table over an engine that holds the state of batch `flushed`.
    pub(super) fn new(seed: u64, flushed: u64) -> Self {
        Table {
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            seed,
            flushed: flushed.into(),
            clean_bytes: 0.into(),
            clean_bytes_max: 0.into(),
            pinned_bytes: 0.into(),
            pinned_bytes_max: 0.into(),
            is_full: false.into(),
            bucket_bytes: 0.into(),
        }
    }

    /// An empty table that continues this one's statistics.
    pub(super) fn successor(&self, flushed: u64) -> Self {
        let (next, counts) = (Table::new(self.seed, flushed), self.counts());
        let mut first = next.shard(0);
        (first.hits, first.misses) = (counts.hits, counts.misses);
        drop(first);
        next
    }

    pub(super) fn hash(&self, key: &[u8]) -> u64 {
        xxhash_rust::xxh3::xxh3_64_with_seed(key, self.seed)
    }

    fn shard(&self, hash: u32) -> MutexGuard<'_, Shard> {
        let shard = &self.shards[(hash >> 24) as usize % SHARDS];
        shard.locked()
    }

    /// The version of `key` in the state of batch `sequence`. Counts as a use.
    pub(super) fn get(&self, hash: u64, key: &[u8], sequence: u64) -> Option<Version> {
        let mut shard = self.shard(hash as u32);
        let found = shard.find(hash as u32, key, sequence).map(|version| {
            version.set_used();
            version.clone()
        });
        match found {
            Some(_) => shard.hits += 1,
            None if allowance::may_wait() => shard.misses += 1,
            // The read starts again on a worker, and counts there.
            None => {}
        }
        found
    }

    /// The same if it has a value. Otherwise it counts nothing, since a [`Self::get`] follows.
    pub(super) fn share(&self, key: &[u8], sequence: u64) -> Option<SharedValue> {
        let hash = self.hash(key) as u32;
        let mut shard = self.shard(hash);
        let version = shard.find(hash, key, sequence)?;
        version.value()?;
        version.set_used();
        let shared = SharedValue(version.clone());
        shard.hits += 1;
        Some(shared)
    }

    /// Maps the same version through `f`, which runs under the shard's lock. Not a use.
    pub(super) fn peek<T>(
        &self,
        hash: u64,
        key: &[u8],
        sequence: u64,
        f: impl FnOnce(&Version) -> T,
    ) -> Option<T> {
        let mut shard = self.shard(hash as u32);
        shard.find(hash as u32, key, sequence).map(|found| f(found))
    }

    /// Offers what the engine had for `key` when it held batch `flushed`. Returns whether the
    /// cache needs a trim.
    pub(super) fn cache(&self, hash: u64, key: &[u8], value: Option<&[u8]>, flushed: u64) -> bool {
        let (hash, bytes_max) = (hash as u32, self.clean_bytes_max.load(Relaxed));
        let bytes = key.len() + value.map_or(0, <[u8]>::len);
        let has_room =
            || bytes <= ROOMY_CACHED_BYTES_MAX && self.clean_bytes() + bytes < bytes_max / 2;
        if bytes_max == 0 || bytes > CACHED_BYTES_MAX && !has_room() {
            return false;
        }
        if self.clean_bytes() >= bytes_max {
            return true;
        }
        let mut shard = self.shard(hash);
        if self.is_full.load(Relaxed) && !shard.misses.is_multiple_of(ADMITTED_OF) {
            return false;
        }
        // After a later flush, a newer version may have been written and evicted.
        if self.flushed.load(SeqCst) == flushed {
            self.resizing(&mut shard.newest, |newest| {
                if let Entry::Vacant(vacant) = entry(newest, hash, key) {
                    let version = Version::cached(hash, key, value, flushed);
                    self.add_clean(version.memory() as isize);
                    vacant.insert(version);
                }
            });
        }
        false
    }

    /// Writes the batch after the newest snapshot. The open generation began after batch `sealed`.
    pub(super) fn write<'a>(
        &self,
        retention: &mut Retention,
        changes: &mut [Change<'a>],
        sealed: u64,
    ) -> Written<'a> {
        let (mut written, mut unclean) = (Written::default(), 0);
        let sequence = retention.next_sequence();
        for change in changes {
            let hash = change.hash as u32;
            let key = change.key;
            let value = change.value.as_ref().map(|value| &value[..]);
            let shard = &mut *self.shard(hash);
            let old = self.resizing(&mut shard.newest, |newest| {
                let entry = entry(newest, hash, key);
                let (is_listed, is_fresh) = match &entry {
                    Entry::Occupied(old) if old.get().sequence() > sealed => {
                        written.removed_bytes += old.get().memory();
                        (true, old.get().is_fresh())
                    }
                    Entry::Occupied(old) => {
                        if !old.get().is_dirty() {
                            unclean += old.get().memory() as isize;
                        }
                        (false, old.get().is_cached_absence())
                    }
                    Entry::Vacant(_) => (false, change.is_new),
                };
                if is_fresh && value.is_none() {
                    // A key created and deleted within one generation needs no tombstone.
                    return match entry {
                        Entry::Occupied(old) => Some(old.remove().0),
                        Entry::Vacant(_) => None,
                    };
                }
                let (new, mut old) = (|| Version::written(hash, key, value, sequence), None);
                let version = match entry {
                    Entry::Occupied(entry) => {
                        let version = entry.into_mut();
                        match retention.needs(version) {
                            true => old = Some(std::mem::replace(version, new())),
                            false => version.overwrite(value, sequence),
                        }
                        version.set_used();
                        version
                    }
                    Entry::Vacant(vacant) => vacant.insert(new()).into_mut(),
                };
                if is_fresh {
                    version.set_fresh();
                }
                if !is_listed {
                    written.keys.push(key);
                }
                written.added_bytes += version.memory();
                old
            });
            if let Some(old) = old {
                retention.offer(self, shard, old);
            }
            if written.added_bytes > DUPLICATED_BYTES_MAX
                && let Some(value) = change.value.as_deref_mut()
            {
                *value = Bytes::new();
            }
        }
        self.add_clean(-unclean);
        written
    }

    /// Records that the engine holds the state of batch `sequence`.
    pub(super) fn set_flushed(&self, sequence: u64) {
        self.flushed.store(sequence, SeqCst);
    }

    /// Makes flushed versions clean, or removes them if they are not worth caching.
    pub(super) fn settle(&self, retention: &mut Retention, flushed: &[Version], caches: bool) {
        let mut clean = 0;
        for (n, version) in flushed.iter().enumerate() {
            if n % PREFETCH_KEYS == 0 {
                self.prefetch(flushed[n..].iter().take(PREFETCH_KEYS).map(Version::hash));
            }
            let shard = &mut *self.shard(version.hash());
            let is_same = |other: &Version| other.address() == version.address();
            let Ok(mut entry) = shard.newest.find_entry(spread(version.hash()), is_same) else {
                continue;
            };
            // Empty values are index rows, which are only scanned.
            let has_value = version.value().is_some_and(|value| !value.is_empty());
            if caches && has_value && version.len() <= CACHED_BYTES_MAX {
                entry.get_mut().set_clean();
                clean += version.memory() as isize;
            } else {
                let old = entry.remove().0;
                self.shrink(&mut shard.newest, Version::hash);
                retention.offer(self, shard, old);
            }
        }
        self.add_clean(clean);
    }

    /// Removes `key` if it is clean.
    pub(super) fn forget(&self, retention: &mut Retention, key: &[u8]) {
        let hash = self.hash(key) as u32;
        let shard = &mut *self.shard(hash);
        let is_it = |version: &Version| version.has_key(hash, key) && !version.is_dirty();
        if let Ok(entry) = shard.newest.find_entry(spread(hash), is_it) {
            let old = entry.remove().0;
            self.add_clean(-(old.memory() as isize));
            self.shrink(&mut shard.newest, Version::hash);
            retention.offer(self, shard, old);
        }
    }

    pub(super) fn clean_bytes(&self) -> usize {
        self.clean_bytes.load(Relaxed).max(0) as usize
    }

    pub(super) fn bucket_bytes(&self) -> usize {
        self.bucket_bytes.load(Relaxed)
    }

    pub(super) fn counts(&self) -> CacheCounts {
        let mut counts = CacheCounts {
            bytes: self.clean_bytes(),
            ..CacheCounts::default()
        };
        for shard in &self.shards {
            let shard = shard.locked();
            counts.hits += shard.hits;
            counts.misses += shard.misses;
        }
        counts
    }

    fn add_clean(&self, bytes: isize) {
        self.clean_bytes.fetch_add(bytes, Relaxed);
    }

    /// Runs `f`, and accounts for the buckets that it allocates or frees.
    fn resizing<T, R>(
        &self,
        table: &mut HashTable<T>,
        f: impl FnOnce(&mut HashTable<T>) -> R,
    ) -> R {
        let before = table.allocation_size();
        let result = f(table);
        let after = table.allocation_size();
        if after != before {
            self.bucket_bytes.fetch_add(after, Relaxed);
            self.bucket_bytes.fetch_sub(before, Relaxed);
        }
        result
    }

    /// Frees the buckets of a table that is mostly empty.
    fn shrink<T>(&self, table: &mut HashTable<T>, hash: impl Fn(&T) -> u32) {
        const BUCKETS_MIN: usize = 32;
        if table.num_buckets() > BUCKETS_MIN.max(8 * table.len()) {
            let capacity = 2 * table.len();
            self.resizing(table, |table| {
                table.shrink_to(capacity, |item| spread(hash(item)));
            });
        }
    }
}

fn entry<'t>(newest: &'t mut HashTable<Version>, hash: u32, key: &[u8]) -> Entry<'t, Version> {
    newest.entry(
        spread(hash),
        |version| version.has_key(hash, key),
        |version| spread(version.hash()),
    )
}

impl Shard {
    fn find(&mut self, hash: u32, key: &[u8], sequence: u64) -> Option<&mut Version> {
        let is_visible =
            |version: &Version| version.sequence() <= sequence && version.has_key(hash, key);
        let newest = self.newest.find_mut(spread(hash), is_visible);
        // A key that came and went between two flushes is absent from the engine, but not for all readers.
        if newest.as_ref().is_some_and(|it| !it.is_cached_absence()) {
            return newest;
        }
        let is_it = |(version, until): &(Version, u64)| sequence < *until && is_visible(version);
        let retained = self.retained.find_mut(spread(hash), is_it);
        retained.map(|(version, _)| version).or(newest)
    }
}
