//! WATCH: a token for the state of a key, and whether the key has changed since.
//!
//! The token of a key that exists is the index of the entry that last wrote it. An absent key has no
//! record to show that it was set and removed in between. At feature level 1 its token is therefore
//! the last removal in its slot, so removing a neighbour aborts the transaction too.
//!
//! From level 2 on, removals are numbered, and a ring holds the places of the last [`REMOVALS_KEPT`].
//! The token of an absent key is the number of removals so far. A slot's row holds that number as of
//! its last removal, which spares most checks the search through the ring.
//!
//! From level 12 on, a swap of many keys is one entry of the ring. A check then follows the contents
//! that have left the watched database, and looks for the key there too.
//!
//! ```text
//! head   removals u64 | removals at the last flush u64 | generation u64 | places of the open block
//! block  64 places, u64 each, XORed with the number of their database
//! ```

use std::collections::BTreeMap;

use super::encoding::{HISTORY_KEY, Place};
use super::view::ABSENT;
use super::{Databases, Db, Failure, KEY_BYTES_MAX, SlotRange, Txn, View, encoding};
use crate::level::OPERATIONS_LEVEL;
use crate::storage::{Memtable, Op, continue_if};

/// A watch on an absent key may abort spuriously after this many removals.
const REMOVALS_KEPT: u64 = 1 << 16;

/// Places in one block of the ring.
const BLOCK_PLACES: u64 = 64;

/// A flush reads at most this many bytes of values to list the keys that it removes.
const FLUSH_BYTES_MAX: usize = 16 << 20;

/// A swap lists this many keys of each database, which is exact. The single entry of a larger swap
/// cannot show whether a key of the other database was created after it.
const SWAP_LISTED_KEYS_MAX: u64 = 8;

/// Stands for all the keys of a flush that was too large to list.
const EVERY_PLACE: Place = Place(u64::MAX);

/// The top two bits of a ring entry that stands for slots which have arrived from another shard.
const ARRIVAL: u64 = 0b10;

/// The top two bits of a ring entry that stands for a swap of two databases.
const SWAP: u64 = 0b01;

/// Marks a token or a slot's row as a number of removals rather than a log index.
const COUNTED: u64 = 1 << 61;

/// Marks the token of a key that has expired and is still stored. Removing it is no change.
const EXPIRED: u64 = 1 << 60;

/// A token holds its database in the four bits from here.
const DB_SHIFT: u32 = 56;
const DB_BITS: u64 = 0xf << DB_SHIFT;

/// A place as the ring stores it.
fn in_ring(db: Db, place: Place) -> Place {
    Place(place.0 ^ u64::from(db.number()))
}

/// The ring entry for slots whose keys may have come and gone on another shard.
pub(super) fn arrival_of(range: SlotRange) -> Place {
    Place(ARRIVAL << 62 | u64::from(range.first) << 16 | u64::from(range.last))
}

fn arrived(entry: u64) -> Option<SlotRange> {
    SlotRange::new((entry >> 16) as u16, entry as u16).filter(|_| entry >> 62 == ARRIVAL)
}

/// The ring entry for a swap of two databases.
fn swap_of(a: Db, b: Db) -> Place {
    Place(SWAP << 62 | u64::from(a.number()) << 8 | u64::from(b.number()))
}

fn swapped(entry: u64) -> Option<(Db, Db)> {
    Db::new((entry >> 8) as u8)
        .zip(Db::new(entry as u8))
        .filter(|_| entry >> 62 == SWAP)
}

fn count_in(token: u64) -> Option<u64> {
    (token & COUNTED != 0).then_some(token & (EXPIRED - 1))
}

impl Txn<'_> {
    /// [`View::unchanged`] by the rules of this entry's feature level.
    #[doc(hidden)]
    pub fn unchanged<K: AsRef<[u8]>>(
        &self,
        watched: impl IntoIterator<Item = (K, u64)>,
    ) -> Result<bool, Failure> {
        self.view()
            .check_tokens(watched, self.level() >= OPERATIONS_LEVEL)
    }
}

impl View<'_> {
    /// The token that WATCH keeps for `key`. It names this view's database.
    #[doc(hidden)]
    pub fn watch(&self, key: &[u8]) -> Result<u64, Failure> {
        Ok(self.token(key)? | u64::from(self.db().number()) << DB_SHIFT)
    }

    fn token(&self, key: &[u8]) -> Result<u64, Failure> {
        let modified = self.modified(key)?;
        if modified < ABSENT {
            // Makes WATCH wait for the removal of fields that are due.
            self.has_expired_field(key)?;
            return Ok(modified);
        }
        let Some(history) = History::read(self)? else {
            return Ok(modified);
        };
        let expired = if self.is_stored(key)? { EXPIRED } else { 0 };
        Ok(ABSENT | COUNTED | expired | history.removals)
    }

    /// Whether none of these keys, of any databases, has changed since [`Self::watch`] gave its token.
    #[doc(hidden)]
    pub fn unchanged<K: AsRef<[u8]>>(
        &self,
        watched: impl IntoIterator<Item = (K, u64)>,
    ) -> Result<bool, Failure> {
        self.check_tokens(watched, true)
    }

    /// With `field_expiry`, a hash counts as changed while it stores an expired field.
    fn check_tokens<K: AsRef<[u8]>>(
        &self,
        watched: impl IntoIterator<Item = (K, u64)>,
        field_expiry: bool,
    ) -> Result<bool, Failure> {
        let mut by_database: BTreeMap<Option<Db>, Vec<(K, u64)>> = BTreeMap::new();
        for (key, token) in watched {
            let db = Db::new((token & DB_BITS) >> DB_SHIFT);
            by_database
                .entry(db)
                .or_default()
                .push((key, token & !DB_BITS));
        }
        for (db, watched) in by_database {
            let view = self.select(db.expect("four bits name a database"))?;
            let unchanged = view.unchanged_here(watched, field_expiry)?;
            if view.met_due() {
                self.meet_deadline(self.now_ms());
            }
            if !unchanged {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn unchanged_here<K: AsRef<[u8]>>(
        &self,
        watched: Vec<(K, u64)>,
        field_expiry: bool,
    ) -> Result<bool, Failure> {
        let mut suspects: BTreeMap<Place, Vec<Suspect<'_>>> = BTreeMap::new();
        let ownership = self.ownership()?;
        for &(ref key, token) in &watched {
            let key = key.as_ref();
            if (ownership.as_ref()).is_some_and(|it| !it.owned.contains(encoding::slot(key))) {
                return Ok(false);
            }
            let now = self.modified(key)?;
            let Some(since) = count_in(token).filter(|_| now >= ABSENT) else {
                if now == token && !(field_expiry && self.has_expired_field(key)?) {
                    continue;
                }
                return Ok(false);
            };
            let (was_stored, is_stored) = (token & EXPIRED != 0, self.is_stored(key)?);
            if is_stored && !was_stored {
                return Ok(false);
            }
            if count_in(now) > Some(since) || History::expect(self)?.last_flush(self)? > since {
                let excused = was_stored && !is_stored;
                suspects.entry(Place::of(key)).or_default().push(Suspect {
                    key,
                    since,
                    excused,
                });
            }
        }
        Ok(suspects.is_empty() || History::expect(self)?.clears(self, suspects)?)
    }

    /// Whether `key` is a hash with an expired field that is still stored. Updates [`Self::met_due`].
    fn has_expired_field(&self, key: &[u8]) -> Result<bool, Failure> {
        if self.state().expiring == 0 {
            return Ok(false);
        }
        let fields = self.peek(key, &mut |header, _| header.layout.fields)?;
        Ok(fields.flatten().is_some_and(|fields| {
            self.meet_deadline(fields.first_ms);
            fields.first_ms <= self.replicated_ms()
        }))
    }

    /// Whether the absent `key` still has an expired record.
    fn is_stored(&self, key: &[u8]) -> Result<bool, Failure> {
        Ok(self.state().expiring > 0 && self.has_record(key)?)
    }

    /// Whether `key` has a record, expired or not.
    fn has_record(&self, key: &[u8]) -> Result<bool, Failure> {
        if key.len() > KEY_BYTES_MAX {
            return Ok(false);
        }
        let record = encoding::record_key(self.state().epoch, key);
        Ok(self.read().get(record.as_slice(), &mut |_| {})?)
    }
}

/// The places of the keys that a flush removes.
pub(super) fn flushed_places(view: &View<'_>) -> Result<Vec<Place>, Failure> {
    Ok(all_places(view, REMOVALS_KEPT)?.unwrap_or_else(|| vec![EVERY_PLACE]))
}

/// What a swap adds to the history, from level 12 on.
pub(super) fn swapped_places(view: &View<'_>, a: Db, b: Db) -> Result<Vec<(Db, Place)>, Failure> {
    let mut removed = Vec::new();
    for db in [a, b] {
        let Some(places) = all_places(&view.select(db)?, SWAP_LISTED_KEYS_MAX)? else {
            return Ok(vec![(Db::FIRST, swap_of(a, b))]);
        };
        removed.extend(places.into_iter().map(|place| (db, place)));
    }
    Ok(removed)
}

/// `None` if the database has too many keys or bytes to list.
fn all_places(view: &View<'_>, keys_max: u64) -> Result<Option<Vec<Place>>, Failure> {
    let mut places = Vec::new();
    let mut bytes = 0;
    let mut fits = true;
    view.records(Place::first_of(0), None, &mut |place, key, _, value, _| {
        places.push(place);
        bytes += key.len() + value.len();
        fits = places.len() as u64 <= keys_max && bytes <= FLUSH_BYTES_MAX;
        continue_if(fits)
    })?;
    Ok(fits.then_some(places))
}

/// A watched absent key in whose slot a key was removed.
struct Suspect<'k> {
    key: &'k [u8],
    /// The number of removals when it was watched.
    since: u64,
    /// It had expired by then, so the first trace of its record does not count.
    excused: bool,
}

impl Suspect<'_> {
    /// Counts a record of the key that was in the watched database up to the removal `number`.
    /// Returns whether that is a change.
    fn is_changed_by(&mut self, number: u64) -> bool {
        number >= self.since && !std::mem::take(&mut self.excused)
    }
}

/// The databases whose contents have been in the watched one.
struct FollowedContents {
    watched: Db,
    /// The number of the swap that last took each out of it, or `u64::MAX` for its present contents.
    left_at: BTreeMap<Db, u64>,
}

impl FollowedContents {
    fn new(watched: Db) -> Self {
        FollowedContents {
            watched,
            left_at: BTreeMap::from([(watched, u64::MAX)]),
        }
    }

    fn swap(&mut self, a: Db, b: Db, number: u64) {
        let moved = [(b, self.left_at.remove(&a)), (a, self.left_at.remove(&b))];
        for (db, left_at) in moved {
            if let Some(left_at) = left_at {
                self.left_at.insert(db, left_at.min(number));
            }
        }
        self.left_at.insert(self.watched, u64::MAX);
    }
}

/// The head of the history of removals.
pub(super) struct History {
    removals: u64,
    /// `removals` after the last flush or swap, which dropped the slots' rows.
    flushed: u64,
    /// See [`Databases::generation`].
    generation: u64,
    open_block: Vec<u64>,
}

impl History {
    pub(super) fn new(databases: &Databases) -> Self {
        History {
            removals: 0,
            flushed: 0,
            generation: databases.generation(),
            open_block: Vec::new(),
        }
    }

    /// `None` at feature level 1.
    fn read(view: &View<'_>) -> Result<Option<Self>, Failure> {
        match read_words(view, HISTORY_KEY)?[..] {
            [] => Ok(None),
            [removals, flushed, generation, ref open @ ..]
                if open.len() as u64 == removals % BLOCK_PLACES =>
            {
                Ok(Some(History {
                    removals,
                    flushed,
                    generation,
                    open_block: open.to_vec(),
                }))
            }
            _ => Err(damaged()),
        }
    }

    /// Reads the history, which must exist.
    pub(super) fn expect(view: &View<'_>) -> Result<Self, Failure> {
        Self::read(view)?.ok_or_else(damaged)
    }

    /// The slots' rows cover only removals after this number. A swap of empty databases moves the rows
    /// without reaching the history.
    fn last_flush(&self, view: &View<'_>) -> Result<u64, Failure> {
        Ok(if self.generation == view.databases()?.generation() {
            self.flushed
        } else {
            self.removals
        })
    }

    /// Writes `removed` to the ring. `databases` is the table after these removals.
    pub(super) fn append(
        mut self,
        databases: &Databases,
        removed: &[(Db, Place)],
        out: &mut Memtable,
    ) {
        let generation = databases.generation();
        let flushed = self.generation != generation;
        for &(db, place) in removed {
            self.open_block.push(in_ring(db, place).0);
            if self.open_block.len() as u64 == BLOCK_PLACES {
                put_words(
                    out,
                    &block_key(self.removals / BLOCK_PLACES),
                    &self.open_block,
                );
                self.open_block.clear();
            }
            self.removals += 1;
            if !flushed {
                let row = encoding::removal_key(databases[db].id(), place);
                out.apply(Op::Put(
                    row.as_slice(),
                    &(COUNTED | self.removals).to_le_bytes(),
                ));
            }
        }
        if flushed {
            self.flushed = self.removals;
        }
        let head = [self.removals, self.flushed, generation];
        put_words(out, HISTORY_KEY, &[&head[..], &self.open_block].concat());
    }

    /// Whether the ring proves that no suspect was removed since it was watched.
    fn clears(
        &self,
        view: &View<'_>,
        mut suspects: BTreeMap<Place, Vec<Suspect<'_>>>,
    ) -> Result<bool, Failure> {
        let watches = suspects.values().flatten().map(|suspect| suspect.since);
        let oldest = watches.fold(self.removals, u64::min);
        if self.removals - oldest > REMOVALS_KEPT {
            return Ok(false);
        }
        let mut contents = FollowedContents::new(view.db());
        for block in oldest / BLOCK_PLACES..=self.removals / BLOCK_PLACES {
            for (number, place) in (block * BLOCK_PLACES..).zip(self.block(view, block)?) {
                if number < oldest {
                    continue;
                }
                if let Some((a, b)) = swapped(place) {
                    contents.swap(a, b, number);
                }
                if let Some(range) = arrived(place) {
                    let [from, to] = [range.first, range.last + 1].map(Place::first_of);
                    let mut within = suspects.range(from..to).flat_map(|(_, suspects)| suspects);
                    if within.any(|suspect| number >= suspect.since) {
                        return Ok(false);
                    }
                }
                for (&db, &left_at) in &contents.left_at {
                    // The XOR undoes itself.
                    let place = in_ring(db, Place(place));
                    let mut removed = suspects.get_mut(&place).into_iter().flatten();
                    if place == EVERY_PLACE
                        || removed.any(|suspect| suspect.is_changed_by(number.min(left_at)))
                    {
                        return Ok(false);
                    }
                }
            }
        }
        contents.left_at.remove(&view.db());
        for (db, left_at) in contents.left_at {
            let other = view.select(db)?;
            for suspect in suspects.values_mut().flatten() {
                if other.has_record(suspect.key)? && suspect.is_changed_by(left_at) {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    fn block(&self, view: &View<'_>, block: u64) -> Result<Vec<u64>, Failure> {
        if block == self.removals / BLOCK_PLACES {
            return Ok(self.open_block.clone());
        }
        let places = read_words(view, &block_key(block))?;
        (places.len() as u64 == BLOCK_PLACES)
            .then_some(places)
            .ok_or_else(damaged)
    }
}

fn block_key(block: u64) -> Vec<u8> {
    let in_ring = (block % (REMOVALS_KEPT / BLOCK_PLACES)) as u16;
    [HISTORY_KEY, &in_ring.to_be_bytes()].concat()
}

fn read_words(view: &View<'_>, key: &[u8]) -> Result<Vec<u64>, Failure> {
    let mut words = Vec::new();
    view.read().get(key, &mut |bytes| {
        words.extend(bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes));
    })?;
    Ok(words)
}

fn put_words(out: &mut Memtable, key: &[u8], words: &[u64]) {
    let bytes: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
    out.apply(Op::Put(key, &bytes));
}

fn damaged() -> Failure {
    Failure::corrupt("the history of removals is damaged")
}

#[cfg(test)]
mod tests;
