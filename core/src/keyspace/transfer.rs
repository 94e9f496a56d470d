//! Reads a range of slots for a move, exactly as it is stored.
//!
//! Pages do not name their collection, so the target stores them unchanged under an id of its own.
//! That loses nothing that a logical format would, such as insertion order, and rebuilds no tree.
//!
//! ```text
//! 1 record  db | type | flags | expiry? | with flag 4: first ms | last ms | [key] | [payload]
//! 2 pages   db | [key]              before the record that owns them; repeated in each chunk
//! 3 page    number | [bytes]
//! ```
//!
//! Numbers are varints, `x?` is x + 1 or 0 for none, and `[x]` is a length and that many bytes.
//! Flag 1 is a collection, and flag 2 a value with pages.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::collection::{damaged, put_sized, put_varint};
use super::deferred_records::{DeferredRecord, DeferredRecords};
use super::encoding::{self, Place};
use super::record::Header;
use super::{DATABASES, Db, Failure, SlotRange, View, hash48};
use crate::storage::{Flow, between};

pub(super) const RECORD: u64 = 1;
pub(super) const PAGES: u64 = 2;
pub(super) const PAGE: u64 = 3;

pub(super) const STRUCTURED: u64 = 1;
pub(super) const PAGED: u64 = 2;
pub(super) const FIELDS: u64 = 4;

/// Moving a key costs about as much as this many bytes of values.
const KEY_COST: u64 = 256;

/// The stored size of some slots.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Size {
    pub keys: u64,
    pub bytes: u64,
}

impl Size {
    /// The work of moving it, in bytes.
    pub fn cost(self) -> u64 {
        self.bytes + KEY_COST * self.keys
    }
}

impl std::ops::AddAssign for Size {
    fn add_assign(&mut self, other: Size) {
        self.keys += other.keys;
        self.bytes += other.bytes;
    }
}

/// Finds the longest start of a range that costs at most a budget, or else its first slot.
///
/// It takes several passes in the order of the slots, each of which shortens the range for the next.
/// They overlap their reads, and leave the range in the caches for the copy, which holds its writers.
pub(crate) struct Survey {
    range: SlotRange,
    budget: u64,
    /// The first slot is measured only up to this cost.
    limit: u64,
    sizes: BTreeMap<u16, Size>,
    this_pass: Size,
}

impl Survey {
    pub(crate) fn new(range: SlotRange, budget: u64, limit: u64) -> Self {
        Survey {
            range,
            budget,
            limit: limit.max(budget),
            sizes: BTreeMap::new(),
            this_pass: Size::default(),
        }
    }

    /// Counts an item, and says whether the pass goes on.
    pub(crate) fn add(&mut self, slot: u16, size: Size) -> Flow {
        self.this_pass += size;
        *self.sizes.entry(slot).or_default() += size;
        let is_first = slot == self.range.first;
        if self.this_pass.cost() <= if is_first { self.limit } else { self.budget } {
            return Flow::Continue;
        }
        self.range.last = slot.saturating_sub(1).max(self.range.first);
        Flow::Stop
    }

    /// Makes a pass over each database. Returns the slots, with their size.
    pub(crate) fn finish(mut self, view: &View<'_>) -> Result<(SlotRange, Size), Failure> {
        for view in view.databases_in_use()? {
            self.this_pass = Size::default();
            let ([from, to], mut paged) = (bounds(self.range), Vec::new());
            view.stored_records(from, to, &mut |place, key, header, payload| {
                let bytes = (key.len() + payload.len()) as u64 + header.page_bytes;
                if header.layout.pages.is_some() && self.this_pass.cost() < self.budget {
                    paged.push(key.to_vec());
                }
                self.add(place.slot(), Size { keys: 1, bytes })
            })?;
            view.reading_ahead(&paged, |view, key| view.warm_pages(key))
                .for_each(drop);
        }
        let (mut range, mut total) = (self.range, Size::default());
        for (&slot, &size) in self.sizes.range(range.slots()) {
            if slot > range.first && total.cost() + size.cost() > self.budget {
                range.last = slot - 1;
                break;
            }
            total += size;
        }
        // The empty slots after a large one need not wait for it.
        if total.cost() > self.budget {
            range.last = range.first;
        }
        Ok((range, total))
    }
}

fn bounds(range: SlotRange) -> [Place; 2] {
    [range.first, range.last + 1].map(Place::first_of)
}

/// Reads a range in chunks. They may come from different views, while the range does not change.
pub struct Exporter {
    range: SlotRange,
    db: usize,
    /// The first record that is not complete yet.
    next: (Place, Vec<u8>),
    /// Its first page that has not been read.
    next_page: u64,
    /// The sum of the hashes of all records and pages so far, however they were cut into chunks.
    pub digest: u128,
}

impl Exporter {
    pub fn new(range: SlotRange) -> Self {
        Exporter {
            range,
            db: 0,
            next: (bounds(range)[0], Vec::new()),
            next_page: 0,
            digest: 0,
        }
    }

    pub fn is_done(&self) -> bool {
        self.db == DATABASES
    }

    /// The next chunk. It ends with the item that takes it to `bytes`.
    pub fn chunk(&mut self, view: &View<'_>, bytes: usize) -> Result<Vec<u8>, Failure> {
        let mut out = Vec::new();
        while out.len() < bytes
            && let Some(db) = Db::new(self.db)
        {
            let is_in_use = view.databases()?.in_use().any(|used| used == db);
            if !is_in_use || self.read_records(&view.select(db)?, bytes, &mut out)? {
                self.db += 1;
                self.next = (bounds(self.range)[0], Vec::new());
            }
        }
        Ok(out)
    }

    /// Makes one scan of the database, and reads the pages of the records that it has met. Returns
    /// whether the database is complete.
    fn read_records(
        &mut self,
        view: &View<'_>,
        bytes: usize,
        out: &mut Vec<u8>,
    ) -> Result<bool, Failure> {
        let (from, from_key) = self.next.clone();
        let to = bounds(self.range)[1];
        let mut deferred = DeferredRecords::new();
        let mut is_complete = true;
        view.stored_records(from, to, &mut |place, key, header, payload| {
            if (place, key) < (from, &from_key) {
                return Flow::Continue;
            }
            if out.len() >= bytes {
                self.next = (place, key.to_vec());
                is_complete = false;
                return Flow::Stop;
            }
            if deferred.must_take(header) {
                is_complete = false;
                return deferred.push(place, key, header, payload, (bytes - out.len()) as u64);
            }
            self.put_record(view.db(), key, header, payload, out);
            Flow::Continue
        })?;
        for record in deferred.iter(view) {
            if out.len() >= bytes || !self.read_pages(view, record, bytes, out)? {
                self.next = (record.place, record.key.clone());
                break;
            }
            self.put_record(view.db(), &record.key, &record.header, &record.payload, out);
            self.next = record.successor();
            self.next_page = 0;
        }
        Ok(is_complete)
    }

    /// Returns whether no page of `record` is left.
    fn read_pages(
        &mut self,
        view: &View<'_>,
        record: &DeferredRecord,
        bytes: usize,
        out: &mut Vec<u8>,
    ) -> Result<bool, Failure> {
        let Some(id) = record.header.layout.pages else {
            return Ok(true);
        };
        put_varint(out, PAGES);
        put_varint(out, view.db().number().into());
        put_sized(out, &record.key);
        let seed = hash48(&record.key) ^ u64::from(view.db().number()) << 48;
        // The length of a string or document names its pages, and a lookup is cheaper than a scan.
        if let Some(value) = record.header.paged_value() {
            for (number, _) in value.pages_from(0).skip(self.next_page as usize) {
                let mut put = |page: &[u8]| self.put_page(number as u64, page, seed, out);
                if !view.read().get(&value.page_key(number), &mut put)? {
                    return Err(damaged());
                }
                if out.len() >= bytes {
                    return Ok(false);
                }
            }
            return Ok(true);
        }
        let from = encoding::page_key(id, self.next_page);
        let to = encoding::page_key(id + 1, 0);
        let mut is_complete = Ok(true);
        view.read().scan(between(&from, &to), &mut |key, page| {
            let Some(number) = encoding::page_number(key) else {
                is_complete = Err(damaged());
                return Flow::Stop;
            };
            self.put_page(number, page, seed, out);
            if out.len() < bytes {
                return Flow::Continue;
            }
            is_complete = Ok(false);
            Flow::Stop
        })?;
        is_complete
    }

    fn put_page(&mut self, number: u64, page: &[u8], seed: u64, out: &mut Vec<u8>) {
        let start = out.len();
        put_varint(out, PAGE);
        put_varint(out, number);
        put_sized(out, page);
        self.hash(&out[start..], seed);
        self.next_page = number + 1;
    }

    fn put_record(
        &mut self,
        db: Db,
        key: &[u8],
        header: &Header,
        payload: &[u8],
        out: &mut Vec<u8>,
    ) {
        let (start, layout) = (out.len(), header.layout);
        let flags = STRUCTURED * u64::from(layout.structured)
            + PAGED * u64::from(layout.pages.is_some())
            + FIELDS * u64::from(layout.fields.is_some());
        let expiry = header.meta.expires_at_ms.map_or(0, |at_ms| at_ms + 1);
        let kind = header.meta.kind.code().into();
        let fields = layout
            .fields
            .iter()
            .flat_map(|it| [it.first_ms, it.last_ms]);
        for number in [RECORD, db.number().into(), kind, flags, expiry]
            .into_iter()
            .chain(fields)
        {
            put_varint(out, number);
        }
        put_sized(out, key);
        put_sized(out, payload);
        self.hash(&out[start..], 0);
    }

    fn hash(&mut self, item: &[u8], seed: u64) {
        self.digest = self.digest.wrapping_add(xxh3_128_with_seed(item, seed));
    }
}
