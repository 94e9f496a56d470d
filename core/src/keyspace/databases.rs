//! The table that maps the sixteen databases to *spaces*.
//!
//! A space is the set of engine keys that carry one id, which the released API calls the epoch.
//! FLUSHDB takes a fresh id and SWAPDB exchanges two, so neither touches a record.
//!
//! Database 0 is stored as [`State`], as at feature level 1. The rest has an engine key of its own,
//! which is absent until a cluster uses another database, a page or the lookahead. It holds varints:
//!
//! ```text
//! format = 1 | databases in use, as bits | collections | discarded | swaps
//! with format = 2, after the first import: its phase | imports begun | last hidden space
//! with format = 3, while there are early expiry rows: those three | next ms | next place | end ms
//! with format = 4, in a shard: those three | 1 and the lookahead's three, or 0 | five for the slots
//! each database in use: page bytes | paged keys | swapped at | except for 0: space | keys | expiring
//! while there are search indexes: their databases, as bits
//! ```

mod staging;

use std::fmt;
use std::ops::{Index, IndexMut, Range};

pub(crate) use self::staging::ImportPhase;
use self::staging::Imports;
use super::collection::{put_varint, varint};
use super::encoding::Place;
use super::lookahead::Lookahead;
use super::{Failure, SlotState, State, encoding};
use crate::storage::{Memtable, Op, Read};

/// The number of databases.
pub const DATABASES: usize = 16;

/// Database n > 0 starts in this space plus n. Fresh ids count up from 0.
const INITIAL_SPACES: u32 = 0xffff_ff00;

const FORMAT: u64 = 1;
const IMPORTS_FORMAT: u64 = 2;
const LOOKAHEAD_FORMAT: u64 = 3;
const SHARD_FORMAT: u64 = 4;

/// The number of a database. The default is 0.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Db(u8);

impl Db {
    pub const FIRST: Db = Db(0);

    /// `None` if there is no such database.
    pub fn new(number: impl TryInto<u8>) -> Option<Db> {
        number
            .try_into()
            .ok()
            .filter(|number| usize::from(*number) < DATABASES)
            .map(Db)
    }

    pub fn number(self) -> u8 {
        self.0
    }
}

impl fmt::Display for Db {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// One database's space and counters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Space {
    /// Its id and counters. `expiring` counts the records in the expiry index. Only database 0 keeps
    /// `used`.
    pub(crate) state: State,
    /// The total size of the pages that its records own.
    pub(super) page_bytes: u64,
    /// A one-word Bloom filter of the keys that have had pages.
    paged_keys: u64,
    /// The log index of the last SWAPDB, which counts as a write to every key.
    pub(super) swapped_at: u64,
}

impl Space {
    fn new(id: u32) -> Space {
        Space {
            state: State {
                epoch: id,
                ..State::default()
            },
            ..Space::default()
        }
    }

    pub(crate) fn id(&self) -> u32 {
        self.state.epoch
    }

    /// Whether a record at `place` can be overwritten unread: it has no index entry and no pages.
    pub(super) fn allows_blind_write(&self, place: Place) -> bool {
        self.state.expiring == 0 && self.paged_keys & filter_bit(place) == 0
    }

    pub(super) fn add_pages(&mut self, place: Place, bytes: u64) {
        self.paged_keys |= filter_bit(place);
        self.page_bytes += bytes;
    }

    pub(super) fn remove_pages(&mut self, bytes: u64) {
        self.page_bytes -= bytes;
        if self.page_bytes == 0 {
            self.paged_keys = 0;
        }
    }
}

fn filter_bit(place: Place) -> u64 {
    1 << (place.0 % 64)
}

/// The keyspace's state: the successor of [`State`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Databases {
    spaces: [Space; DATABASES],
    /// A bit for database 0 and for each one that was ever written.
    in_use: u16,
    /// A bit for each database that has a catalog of search indexes.
    indexed: u16,
    /// The number of collection ids allocated.
    pub(super) collections: u64,
    /// The number of collections that were ever queued for garbage collection.
    pub(super) discarded: u64,
    swaps: u64,
    pub(crate) imports: Imports,
    /// `None` while every row of the expiry index is exact.
    pub(super) lookahead: Option<Lookahead>,
    pub slots: SlotState,
}

impl Databases {
    /// A keyspace that has only database 0 and no pages.
    pub(crate) fn only(first: State) -> Self {
        let mut spaces = std::array::from_fn(|db| Space::new(INITIAL_SPACES + db as u32));
        spaces[0].state = first;
        Databases {
            spaces,
            in_use: 1,
            indexed: 0,
            collections: 0,
            discarded: 0,
            swaps: 0,
            imports: Imports::default(),
            lookahead: None,
            slots: SlotState::default(),
        }
    }

    pub fn read(read: &dyn Read) -> Result<Self, Failure> {
        Self::read_rest(read, State::read(read)?)
    }

    /// Reads everything but the state of database 0.
    pub(crate) fn read_rest(read: &dyn Read, first: State) -> Result<Self, Failure> {
        let mut databases = Some(Self::only(first));
        read.get(encoding::DATABASES_KEY, &mut |bytes| {
            databases = Self::decode(first, bytes)
        })?;
        databases.ok_or_else(|| Failure::corrupt("the table of databases has an unknown format"))
    }

    /// The databases that may hold keys, in order.
    pub(crate) fn in_use(&self) -> impl Iterator<Item = Db> + use<> {
        let bits = self.in_use;
        (0..=bits.ilog2() as u8)
            .filter(move |number| bits >> number & 1 == 1)
            .map(Db)
    }

    /// The database whose keys carry the id `space`; `None` for a flushed space.
    pub(crate) fn with_space(&self, space: u32) -> Option<Db> {
        self.in_use().find(|db| self[*db].id() == space)
    }

    /// The spaces of the databases in use and the hidden ones, in ascending order.
    pub(crate) fn live_spaces(&self) -> Vec<u32> {
        let mut ids: Vec<u32> = self.in_use().map(|db| self[db].id()).collect();
        ids.extend(self.imports.hidden_spaces());
        ids.sort_unstable();
        ids
    }

    /// Whether any key or hash field has an expiry.
    pub fn any_expiring(&self) -> bool {
        self.in_use().any(|db| self[db].state.expiring > 0)
    }

    /// Whether any database has search indexes, be they hidden.
    pub fn any_indexed(&self) -> bool {
        self.indexed != 0
    }

    #[inline]
    pub(crate) fn is_indexed(&self, db: Db) -> bool {
        self.indexed >> db.0 & 1 == 1
    }

    pub(super) fn set_indexed(&mut self, db: Db, is_indexed: bool) {
        self.in_use |= u16::from(is_indexed) << db.0;
        self.indexed = self.indexed & !(1 << db.0) | u16::from(is_indexed) << db.0;
    }

    /// A number that rises with every flush and swap, and whenever a move ends.
    pub fn generation(&self) -> u64 {
        u64::from(self.newest_space()) + self.swaps
    }

    /// Makes watchers, waiters and tracking clients look at their keys again.
    pub(super) fn next_generation(&mut self) {
        self.swaps += 1;
    }

    /// One database in the released form.
    pub fn state(&self, db: Db) -> State {
        self[db].state
    }

    /// The last space id allocated. Only a newer one replaces it, so it is live or was hidden.
    fn newest_space(&self) -> u32 {
        let ids = self.in_use().map(|db| self[db].id());
        ids.filter(|id| *id < INITIAL_SPACES)
            .fold(self.imports.last_space, u32::max)
    }

    pub(super) fn flush(&mut self, db: Db) {
        let id = self.newest_space() + 1;
        assert!(id < INITIAL_SPACES, "space ids are exhausted");
        self.assign(db, Space::new(id));
        self.set_indexed(db, false);
    }

    pub(super) fn swap(&mut self, a: Db, b: Db, swapped_at: u64) {
        let contents = |db| (self[db], self.is_indexed(db));
        for (db, (space, is_indexed)) in [(a, contents(b)), (b, contents(a))] {
            self.set_indexed(db, is_indexed);
            self.assign(
                db,
                Space {
                    swapped_at,
                    ..space
                },
            );
        }
        self.swaps += 1;
    }

    fn assign(&mut self, db: Db, mut space: Space) {
        space.state.used = self[db].state.used;
        self[db] = space;
    }

    /// The ranges of ids that were flushed. None of them is ever used again.
    pub(super) fn dead_spaces(&self) -> Vec<Range<u32>> {
        let live = self.live_spaces();
        let fresh = live.iter().copied().filter(|id| *id < INITIAL_SPACES);
        let fresh = fresh.chain([self.newest_space() + 1]);
        let gaps = fresh.scan(0, |from, id| Some(std::mem::replace(from, id + 1)..id));
        let initial = self
            .in_use()
            .skip(1)
            .map(|db| INITIAL_SPACES + u32::from(db.0));
        let initial = initial.filter(|id| !live.contains(id)).map(|id| id..id + 1);
        gaps.filter(|gap| !gap.is_empty()).chain(initial).collect()
    }

    /// Writes the parts that differ from `stored`.
    pub(super) fn write(&self, stored: &Databases, out: &mut Memtable) {
        if self == stored {
            return;
        }
        match self.state(Db::FIRST) {
            first if first == stored.state(Db::FIRST) => {}
            // The default state is stored as absent, so that equal states have equal bytes.
            first if first == State::default() => out.apply(Op::Delete(encoding::STATE_KEY)),
            first => out.apply(Op::Put(encoding::STATE_KEY, &first.encode())),
        }
        let rest = self.encode();
        if rest == stored.encode() {
            return;
        }
        // So is the default table, which recurs only when a lookahead ends.
        match stored.lookahead.is_some() && rest == Self::only(State::default()).encode() {
            true => out.apply(Op::Delete(encoding::DATABASES_KEY)),
            false => out.apply(Op::Put(encoding::DATABASES_KEY, &rest)),
        }
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut put = |numbers: &[u64]| {
            numbers
                .iter()
                .for_each(|number| put_varint(&mut bytes, *number))
        };
        let format = match self.lookahead {
            _ if self.slots != SlotState::default() => SHARD_FORMAT,
            Some(_) => LOOKAHEAD_FORMAT,
            None if self.imports != Imports::default() => IMPORTS_FORMAT,
            None => FORMAT,
        };
        put(&[
            format,
            self.in_use.into(),
            self.collections,
            self.discarded,
            self.swaps,
        ]);
        if format >= IMPORTS_FORMAT {
            put(&self.imports.encode());
        }
        if format == SHARD_FORMAT {
            put(&[self.lookahead.is_some().into()]);
        }
        if let Some(lookahead) = self.lookahead {
            put(&lookahead.encode());
        }
        if format == SHARD_FORMAT {
            put(&self.slots.encode());
        }
        for db in self.in_use() {
            let space = &self[db];
            put(&[space.page_bytes, space.paged_keys, space.swapped_at]);
            if db != Db::FIRST {
                put(&[space.id().into(), space.state.keys, space.state.expiring]);
            }
        }
        if self.any_indexed() {
            put(&[self.indexed.into()]);
        }
        bytes
    }

    pub(super) fn decode(first: State, bytes: &[u8]) -> Option<Self> {
        let mut at = 0;
        let mut next = || varint(bytes, &mut at);
        let format = next()?;
        let mut databases = Databases {
            in_use: u16::try_from(next()?).ok()? | 1,
            collections: next()?,
            discarded: next()?,
            swaps: next()?,
            imports: match format {
                FORMAT => Imports::default(),
                IMPORTS_FORMAT..=SHARD_FORMAT => Imports::decode([next()?, next()?, next()?])?,
                _ => return None,
            },
            lookahead: match format == LOOKAHEAD_FORMAT || format == SHARD_FORMAT && next()? == 1 {
                true => Some(Lookahead::decode([next()?, next()?, next()?])?),
                false => None,
            },
            slots: match format {
                SHARD_FORMAT => SlotState::decode([next()?, next()?, next()?, next()?, next()?])?,
                _ => SlotState::default(),
            },
            ..Self::only(first)
        };
        for db in databases.in_use() {
            let space = &mut databases[db];
            (space.page_bytes, space.paged_keys, space.swapped_at) = (next()?, next()?, next()?);
            if db != Db::FIRST {
                space.state = State {
                    epoch: next()?.try_into().ok()?,
                    keys: next()?,
                    expiring: next()?,
                    used: false,
                };
            }
        }
        if at < bytes.len() {
            databases.indexed = varint(bytes, &mut at)?.try_into().ok()?;
        }
        (at == bytes.len()).then_some(databases)
    }
}

impl Index<Db> for Databases {
    type Output = Space;

    fn index(&self, db: Db) -> &Space {
        &self.spaces[usize::from(db.0)]
    }
}

/// Marks the database as in use.
impl IndexMut<Db> for Databases {
    fn index_mut(&mut self, db: Db) -> &mut Space {
        self.in_use |= 1 << db.0;
        &mut self.spaces[usize::from(db.0)]
    }
}
