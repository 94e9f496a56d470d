//! The engine entries that belong in a snapshot, and the check that they are consistent.

use std::collections::BTreeMap;

use super::{StreamError, Writer};
use crate::keyspace::encoding::{
    self, COUNT, EXPIRY, INDEX, META, OWNER, PAGE, Place, RECORD, REMOVAL,
};
use crate::keyspace::lookahead::RowPosition;
use crate::keyspace::record::Header;
use crate::keyspace::{Databases, State, corruption, hash48, record};
use crate::storage::{Read, between, continue_if};

/// Owner rows read per scan. A scan callback cannot read their pages itself.
const OWNERS_PER_SCAN: usize = 8192;

/// After this many pages without an owner in a row, a seek is cheaper.
const GARBAGE_RUN_MAX: usize = 64;

impl Writer<'_> {
    /// Writes all live entries in key order and returns the number of records.
    pub(super) fn contents(
        &mut self,
        read: &dyn Read,
        databases: &Databases,
    ) -> Result<u64, StreamError> {
        let spaces = databases.live_spaces();
        self.range(read, &[META], &[META + 1])?;
        let records = self.spaces(read, RECORD, &spaces)?;
        self.spaces(read, EXPIRY, &spaces)?;
        self.pages(read, &spaces)?;
        self.spaces(read, OWNER, &spaces)?;
        self.spaces(read, INDEX, &spaces)?;
        self.spaces(read, REMOVAL, &spaces)?;
        // Store the counts, so that the receiver need not recount.
        for (space, records) in spaces.iter().zip(&records) {
            let counted = databases
                .with_space(*space)
                .map_or(0, |db| databases[db].state.keys);
            let number = *records as i64 - counted as i64;
            if number != 0 {
                self.entry(&encoding::tally(*space).number, &number.to_le_bytes())?;
            }
        }
        Ok(records.iter().sum())
    }

    fn spaces(
        &mut self,
        read: &dyn Read,
        first_byte: u8,
        spaces: &[u32],
    ) -> Result<Vec<u64>, StreamError> {
        let write = |space: &u32| {
            let [from, to] =
                [Some(*space), space.checked_add(1)].map(|id| encoding::epoch_from(first_byte, id));
            self.range(read, from.as_slice(), to.as_slice())
        };
        spaces.iter().map(write).collect()
    }

    /// Writes the pages that have an owner in one of `spaces`.
    fn pages(&mut self, read: &dyn Read, spaces: &[u32]) -> Result<(), StreamError> {
        let mut next = 0;
        loop {
            let mut ids = Vec::new();
            for space in spaces {
                let [from, to] = [next, u64::MAX].map(|id| encoding::owner_key(*space, id));
                let enough = ids.len() + OWNERS_PER_SCAN;
                read.scan(between(from.as_slice(), to.as_slice()), &mut |key, _| {
                    ids.push(encoding::collection_named_by(key));
                    continue_if(ids.len() < enough)
                })?;
            }
            if ids.is_empty() {
                return Ok(());
            }
            ids.sort_unstable();
            let ids: Option<Vec<u64>> = ids.into_iter().take(OWNERS_PER_SCAN).collect();
            let ids = ids.ok_or_else(|| corruption("the key of an owner row is too short"))?;
            next = ids[ids.len() - 1] + 1;
            self.pages_of(read, &ids, next)?;
        }
    }

    /// One scan passes many collections, so that it can overlap its reads. It seeks past garbage.
    fn pages_of(&mut self, read: &dyn Read, mut ids: &[u64], end: u64) -> Result<(), StreamError> {
        let start_of = |id: u64| encoding::page_key(id, 0);
        while let Some(&first) = ids.first() {
            let (mut written, mut garbage) = (Ok(()), 0);
            read.scan(
                between(&start_of(first), &start_of(end)),
                &mut |key, page| {
                    while ids.len() > 1 && key >= &start_of(ids[0] + 1)[..] {
                        ids = &ids[1..];
                    }
                    if key < &start_of(ids[0])[..] {
                        garbage += 1;
                    } else {
                        garbage = 0;
                        written = self.entry(key, page);
                    }
                    continue_if(written.is_ok() && garbage < GARBAGE_RUN_MAX)
                },
            )?;
            written?;
            if garbage < GARBAGE_RUN_MAX {
                break;
            }
        }
        Ok(())
    }

    fn range(&mut self, read: &dyn Read, from: &[u8], to: &[u8]) -> Result<u64, StreamError> {
        let (before, mut written) = (self.entries, Ok(()));
        read.scan(between(from, to), &mut |key, value| {
            written = self.entry(key, value);
            continue_if(written.is_ok())
        })?;
        written.map(|()| self.entries - before)
    }
}

/// Compares a snapshot's entries with its counters, in constant memory.
pub(super) struct Checker {
    databases: Databases,
    /// The hidden spaces of an import.
    staged: Option<Databases>,
    spaces: BTreeMap<u32, Counted>,
    /// The sum of the page bytes that records declare minus those found, weighted by collection.
    missing_pages: u64,
}

/// Counts of the entries in one space.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
struct Counted {
    keys: u64,
    /// The key count stored in the stream, in addition to the state's.
    number: i64,
    expiring: u64,
    indexed: u64,
    page_bytes: u64,
    /// The XOR of the weights of the collections named by records and by owner rows.
    missing_owners: u64,
    /// The sum of the weights of the expiry rows that records name, minus those found.
    missing_rows: u64,
    /// The catalog of search indexes and its head.
    catalog_rows: u64,
}

const TOO_SHORT: &str = "a key is too short";

impl Checker {
    pub(super) fn new() -> Self {
        Checker {
            databases: Databases::only(State::default()),
            staged: None,
            spaces: BTreeMap::new(),
            missing_pages: 0,
        }
    }

    pub(super) fn entry(&mut self, key: &[u8], value: &[u8]) -> Result<(), &'static str> {
        match key {
            encoding::STATE_KEY => {
                self.databases =
                    Databases::only(State::decode(value).ok_or("the state has an unknown format")?);
            }
            encoding::DATABASES_KEY => {
                let databases = Databases::decode(self.databases.state(Default::default()), value);
                self.databases = databases.ok_or("the table of databases has an unknown format")?;
            }
            encoding::STAGED_KEY => {
                let staged = Databases::decode_staged(value);
                self.staged =
                    Some(staged.ok_or("the table of hidden spaces has an unknown format")?);
            }
            [META, ..] => {}
            [RECORD, ..] => self.record(key, value)?,
            [EXPIRY, ..] => {
                let (_, at_ms, place, _) = encoding::split_expiry(key).ok_or(TOO_SHORT)?;
                let counted = self.space_of(key)?;
                counted.indexed += 1;
                counted.missing_rows = counted.missing_rows.wrapping_sub(row_weight(at_ms, place));
            }
            [PAGE, rest @ ..] => {
                let id = u64::from_be_bytes(*rest.first_chunk().ok_or(TOO_SHORT)?);
                self.missing_pages = self
                    .missing_pages
                    .wrapping_sub(weight(id).wrapping_mul(value.len() as u64));
            }
            [OWNER, ..] => {
                self.space_of(key)?.missing_owners ^=
                    weight(encoding::collection_named_by(key).ok_or(TOO_SHORT)?);
            }
            [INDEX, _, _, _, _] | [INDEX, _, _, _, _, 0] => self.space_of(key)?.catalog_rows += 1,
            [INDEX, ..] => {
                let (header, _) = record::decode(value).map_err(|_| "an index is not readable")?;
                self.pages_of(key, &header)?;
            }
            [REMOVAL, ..] if value.len() != 8 => return Err("a removal is not readable"),
            [REMOVAL, ..] => {
                encoding::split_removal(key).ok_or(TOO_SHORT)?;
                self.space_of(key)?;
            }
            [COUNT, _, _, _, _] => {
                let number = value
                    .try_into()
                    .map_err(|_| "the key count is not readable")?;
                self.space_of(key)?.number = i64::from_le_bytes(number);
            }
            _ => return Err("a key of an unknown kind"),
        }
        Ok(())
    }

    fn record(&mut self, key: &[u8], value: &[u8]) -> Result<(), &'static str> {
        let (_, place, name) = encoding::split_record(key).ok_or(TOO_SHORT)?;
        if place != Place::of(name) {
            return Err("a key has the wrong slot or hash");
        }
        let (header, _) = record::decode(value).map_err(|_| "a record is not readable")?;
        if let Some(at_ms) = header.early_row_ms {
            let (lookahead, position) = (self.databases.lookahead, RowPosition { at_ms, place });
            if !lookahead.is_some_and(|lookahead| lookahead.contains(position)) {
                return Err("an early expiry row is outside the lookahead");
            }
        }
        let counted = self.space_of(key)?;
        counted.keys += 1;
        if let Some(row) = header.row() {
            counted.expiring += 1;
            counted.missing_rows = counted
                .missing_rows
                .wrapping_add(row_weight(row.at_ms, place));
        }
        self.pages_of(key, &header)
    }

    /// Counts the pages that the record or index at `key` declares.
    fn pages_of(&mut self, key: &[u8], header: &Header) -> Result<(), &'static str> {
        let counted = self.space_of(key)?;
        if let Some(id) = header.layout.pages {
            counted.page_bytes = counted.page_bytes.wrapping_add(header.page_bytes);
            counted.missing_owners ^= weight(id);
            self.missing_pages = self
                .missing_pages
                .wrapping_add(weight(id).wrapping_mul(header.page_bytes));
        }
        Ok(())
    }

    fn space_of(&mut self, key: &[u8]) -> Result<&mut Counted, &'static str> {
        let space = u32::from_be_bytes(*key[1..].first_chunk().ok_or(TOO_SHORT)?);
        self.tables()
            .find_map(|table| table.with_space(space))
            .ok_or("a key of another epoch")?;
        Ok(self.spaces.entry(space).or_default())
    }

    fn tables(&self) -> impl Iterator<Item = &Databases> {
        std::iter::once(&self.databases).chain(&self.staged)
    }

    pub(super) fn keys(&self) -> u64 {
        self.spaces.values().map(|counted| counted.keys).sum()
    }

    pub(super) fn counters_match(&self) -> bool {
        let matches = |table: &Databases, db| {
            let space = &table[db];
            let counted = self.spaces.get(&space.id()).copied().unwrap_or_default();
            counted
                == Counted {
                    // A negative count wraps to an impossible one.
                    keys: space.state.keys.wrapping_add_signed(counted.number),
                    number: counted.number,
                    expiring: space.state.expiring,
                    indexed: space.state.expiring,
                    page_bytes: space.page_bytes,
                    missing_owners: 0,
                    missing_rows: 0,
                    catalog_rows: 2 * u64::from(table.is_indexed(db)),
                }
        };
        self.missing_pages == 0
            && self
                .tables()
                .all(|table| table.in_use().all(|db| matches(table, db)))
    }
}

fn weight(collection: u64) -> u64 {
    hash48(&collection.to_le_bytes()) | 1
}

fn row_weight(at_ms: u64, place: Place) -> u64 {
    weight(at_ms).wrapping_mul(weight(place.0))
}
