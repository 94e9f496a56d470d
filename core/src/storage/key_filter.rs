//! A Bloom filter of all the engine's keys, so that looking up a new key needs no engine read.
//!
//! The flusher builds it by scanning the engine in steps, and adds each key before it writes it.
//! Lookups of absent keys pay for the steps, so a workload without them never causes a scan. A filter
//! that has filled up, with new or with deleted keys, serves until its successor is complete.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use super::overlap::Overlapped;
use super::table::Table;
use super::{Engine, Flow, Read as _, Result, starting_at};

/// A full filter has a false-positive rate of about 4%.
const KEYS_PER_WORD: usize = 8;

const WORDS_MIN: usize = 1 << 10;

/// A new filter has room for this many times the engine's keys.
const GROWTH: usize = 4;

/// Scanning this much costs less than one lookup.
const SCAN_BYTES_PER_LOOKUP: i64 = 2 << 10;

/// The minimum cost of a scanned entry, in bytes.
const ENTRY_BYTES_MIN: usize = 128;

/// The limit of one scan step, since flushes wait for it.
const STEP_BYTES_MAX: i64 = 256 << 20;

/// The limit while a full filter still serves, so that its successor is not urgent.
const SUCCESSOR_STEP_BYTES_MAX: i64 = 24 << 20;

/// After a scan that overflowed the largest filter, lookups pay this many times its cost before the
/// next.
const OVERFLOW_PENALTY: i64 = 32;

/// A register-blocked Bloom filter: all bits of a key are in one word.
pub(super) struct KeyFilter {
    words: Box<[AtomicU64]>,
    keys: AtomicUsize,
}

impl KeyFilter {
    fn new(words: usize) -> Self {
        KeyFilter {
            words: (0..words).map(|_| 0.into()).collect(),
            keys: 0.into(),
        }
    }

    fn bits(&self, hash: u64) -> (&AtomicU64, u64) {
        let word = &self.words[(hash >> 32) as usize & (self.words.len() - 1)];
        let bit = |shift: u32| 1 << (hash >> shift & 63);
        (word, bit(0) | bit(6) | bit(12))
    }

    /// Whether the key of this hash is certainly absent.
    pub(super) fn excludes(&self, hash: u64) -> bool {
        let (word, bits) = self.bits(hash);
        word.load(Relaxed) & bits != bits
    }

    /// Only the flusher inserts.
    fn insert(&self, hash: u64) {
        let (word, bits) = self.bits(hash);
        let before = word.load(Relaxed);
        if before & bits != bits {
            word.store(before | bits, Relaxed);
            self.keys.store(self.keys.load(Relaxed) + 1, Relaxed);
        }
    }

    fn is_full(&self) -> bool {
        self.keys.load(Relaxed) > self.words.len() * KEYS_PER_WORD
    }

    fn memory(&self) -> usize {
        size_of_val(&*self.words)
    }
}

/// The flusher's filters.
#[derive(Default)]
pub(super) struct Filters {
    complete: Option<Arc<KeyFilter>>,
    scan: Option<Scan>,
    /// The number of engine keys that the last scan found.
    keys: usize,
    /// The bytes that may be scanned.
    credit: i64,
}

struct Scan {
    filter: KeyFilter,
    from: Vec<u8>,
    keys: usize,
    bytes: i64,
}

impl Filters {
    pub(super) fn complete(&self) -> Option<&Arc<KeyFilter>> {
        self.complete.as_ref()
    }

    fn all(&self) -> impl Iterator<Item = &KeyFilter> {
        let building = self.scan.iter().map(|scan| &scan.filter);
        building.chain(self.complete.as_deref())
    }

    pub(super) fn memory(&self) -> usize {
        self.all().map(KeyFilter::memory).sum()
    }

    /// Adds a key before it is written to the engine.
    pub(super) fn insert(&self, hash: u64) {
        self.all().for_each(|filter| filter.insert(hash));
    }

    /// Adds scan credit for `absent_lookups`, and spends it on building a filter of at most
    /// `bytes_max`.
    pub(super) fn advance(
        &mut self,
        engine: &dyn Engine,
        table: &Table,
        absent_lookups: u64,
        bytes_max: usize,
    ) -> Result<()> {
        let earned = absent_lookups as i64 * SCAN_BYTES_PER_LOOKUP;
        self.credit = (self.credit + earned).min(STEP_BYTES_MAX);
        self.complete.take_if(|filter| filter.memory() > bytes_max);
        self.scan.take_if(|scan| scan.filter.memory() > bytes_max);
        let Some(words_max) = (bytes_max / size_of::<u64>()).checked_ilog2() else {
            return Ok(());
        };
        let words_max = 1 << words_max;
        let mut room = match self.complete {
            Some(_) => SUCCESSOR_STEP_BYTES_MAX,
            None => STEP_BYTES_MAX,
        };
        while self.credit.min(room) > 0 && self.complete.as_ref().is_none_or(|it| it.is_full()) {
            let mut scan = match self.scan.take() {
                Some(scan) => scan,
                None => match self.begin(engine, words_max) {
                    Some(scan) => scan,
                    None => break,
                },
            };
            let before = scan.bytes;
            let ended = scan.step(engine, table, self.credit.min(room))?;
            room -= scan.bytes - before;
            self.credit -= scan.bytes - before;
            self.keys = scan.keys;
            if !scan.filter.is_full() {
                match ended {
                    true => self.complete = Some(Arc::new(scan.filter)),
                    false => self.scan = Some(scan),
                }
            } else if scan.filter.words.len() == words_max {
                self.credit = -OVERFLOW_PENALTY * scan.bytes;
            }
        }
        Ok(())
    }

    /// Lookups pay for the filter's memory too, so an idle node has none.
    fn begin(&mut self, engine: &dyn Engine, words_max: usize) -> Option<Scan> {
        let reported = engine.property("kvd.keys");
        let keys = reported.and_then(|keys| keys.parse().ok()).unwrap_or(0);
        let words = self.keys.max(keys).saturating_mul(GROWTH) / KEYS_PER_WORD;
        let words = words.max(WORDS_MIN).min(words_max).next_power_of_two();
        let price = ((words * size_of::<u64>()) as i64).min(STEP_BYTES_MAX);
        (self.credit >= price).then(|| Scan {
            filter: KeyFilter::new(words),
            from: Vec::new(),
            keys: 0,
            bytes: 0,
        })
    }
}

impl Scan {
    /// Adds about `bytes` of entries, or stops at a full filter. Returns whether none is left.
    fn step(&mut self, engine: &dyn Engine, table: &Table, bytes: i64) -> Result<bool> {
        let (from, end, mut ended) = (std::mem::take(&mut self.from), self.bytes + bytes, true);
        Overlapped::of(engine).scan(starting_at(&from), &mut |key, value| {
            if self.bytes >= end || self.filter.is_full() {
                (self.from, ended) = (key.to_vec(), false);
                return Flow::Stop;
            }
            self.filter.insert(table.hash(key));
            self.keys += 1;
            self.bytes += ENTRY_BYTES_MIN.max(key.len() + value.len()) as i64;
            Flow::Continue
        })?;
        Ok(ended)
    }
}
