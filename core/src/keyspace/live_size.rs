//! The size of the live data in an engine, against which dead space is measured.

use super::encoding::{self, Place};
use super::{Databases, Failure, View};
use crate::storage::{Flow, Range, Read, ReadWaits};

/// Approximately what an engine stores per entry besides its key and value.
const ENTRY_OVERHEAD: u64 = 12;

/// An estimate is the median of this many samples.
const SAMPLES: u64 = 5;
const SAMPLE_ENTRIES: u64 = 64;

/// The limits of one scan, which may block the writer of an engine without views.
const SCAN_ENTRIES: u64 = 1024;
const SCAN_BYTES: u64 = 256 << 10;

#[derive(Default)]
struct Scanned {
    entries: u64,
    bytes: u64,
    /// The last key, if a limit ended the scan.
    stopped_at: Option<Vec<u8>>,
}

/// Estimates the live bytes from the key count and a few samples, chosen by `seed`. Rare large
/// values are missed, so the estimate tends to be low.
pub fn estimate_live_bytes(read: &dyn Read, seed: u64) -> Result<u64, Failure> {
    ReadWaits::sampling(|| {
        let tables = [Some(Databases::read(read)?), Databases::read_staged(read)?];
        tables
            .iter()
            .flatten()
            .map(|databases| estimate_table(read, databases, seed))
            .sum()
    })
}

/// Estimates how many of the `live_bytes` of the state `before` are gone in the state `now`. It
/// compares only counts, so it misses records that have become shorter.
pub fn estimate_deleted_bytes(
    before: &dyn Read,
    live_bytes: u64,
    now: &dyn Read,
) -> Result<u64, Failure> {
    let before = Contents::count(before)?;
    let now = Contents::count(now)?;
    let record_bytes = live_bytes.saturating_sub(before.page_bytes) / before.records.max(1);
    let deleted_records = before.records.saturating_sub(now.records);
    Ok(before.page_bytes.saturating_sub(now.page_bytes) + deleted_records * record_bytes)
}

/// What all databases hold together.
#[derive(Default)]
struct Contents {
    records: u64,
    page_bytes: u64,
}

impl Contents {
    fn count(read: &dyn Read) -> Result<Self, Failure> {
        let databases = Databases::read(read)?;
        let mut contents = Contents::default();
        for db in databases.in_use() {
            contents.records += View::of_database(read, &databases, db, 0, 0).records_len()?;
            contents.page_bytes += databases[db].page_bytes;
        }
        Ok(contents)
    }
}

fn estimate_table(read: &dyn Read, databases: &Databases, seed: u64) -> Result<u64, Failure> {
    let estimate = |db| {
        let records = View::of_database(read, databases, db, 0, 0).records_len()?;
        Ok(databases[db].page_bytes + estimate_records(read, databases[db].id(), records, seed)?)
    };
    databases.in_use().map(estimate).sum()
}

fn estimate_records(read: &dyn Read, epoch: u32, records: u64, seed: u64) -> Result<u64, Failure> {
    if records == 0 {
        return Ok(0);
    }
    let end = encoding::epoch_from(encoding::RECORD, epoch.checked_add(1)).into_vec();
    let scan_from = |place, entries| {
        scan(
            read,
            encoding::record_from(epoch, place).as_slice(),
            Some(&end),
            entries,
        )
    };
    let mut means = Vec::new();
    for sample in 0..SAMPLES {
        let random = (seed * SAMPLES + sample).to_le_bytes();
        // Hash tags may put all keys in a few slots: find one in use, then a position within it.
        let key = match scan_from(Place::of(&random), 1)?.stopped_at {
            None => scan_from(Place::first_of(0), 1)?.stopped_at,
            found => found,
        };
        if let Some((_, place, _)) = key.as_deref().and_then(encoding::split_record) {
            let scanned = scan_from(place.with_hash(encoding::hash48(&random)), SAMPLE_ENTRIES)?;
            means.extend(scanned.bytes.checked_div(scanned.entries));
        }
    }
    means.sort_unstable();
    Ok(means
        .get(means.len() / 2)
        .map_or(0, |mean| mean.saturating_mul(records)))
}

/// Adds up all entries, including any that FLUSHALL left and that are not swept yet.
pub fn measure_live_bytes(read: &dyn Read) -> Result<u64, Failure> {
    let (mut from, mut bytes) = (Vec::new(), 0);
    loop {
        let scanned = scan(read, &from, None, SCAN_ENTRIES)?;
        bytes += scanned.bytes;
        let Some(last) = scanned.stopped_at else {
            return Ok(bytes);
        };
        from = last;
        from.push(0);
    }
}

fn scan(
    read: &dyn Read,
    from: &[u8],
    to: Option<&[u8]>,
    entries_max: u64,
) -> Result<Scanned, Failure> {
    let mut scanned = Scanned::default();
    read.scan(
        Range {
            from,
            to,
            reverse: false,
        },
        &mut |key, value| {
            scanned.entries += 1;
            scanned.bytes += (key.len() + value.len()) as u64 + ENTRY_OVERHEAD;
            if scanned.entries < entries_max && scanned.bytes < SCAN_BYTES {
                return Flow::Continue;
            }
            scanned.stopped_at = Some(key.to_vec());
            Flow::Stop
        },
    )?;
    Ok(scanned)
}
