//! The writes of a move: the state of the slots, an arriving copy, and the deletion of a hidden one.

use super::Txn;
use super::records::Value;
use crate::keyspace::collection::{put_sized, put_varint, sized, varint};
use crate::keyspace::encoding::{self, Place};
use crate::keyspace::paged_value::PagedPayload;
use crate::keyspace::record::{FieldDeadlines, Header, Kind, Layout};
use crate::keyspace::slots::{KEPT_KEY, OWNED_KEY, WRITTEN_PREFIX};
use crate::keyspace::transfer::{FIELDS, PAGE, PAGED, PAGES, RECORD, STRUCTURED};
use crate::keyspace::{Db, Failure, Phase, SlotRange, SlotSet, SlotState, watch};
use crate::storage::Flow;

/// A value whose pages are arriving.
struct Arriving<'c> {
    db: Db,
    key: &'c [u8],
    id: u64,
    page_bytes: u64,
    /// The placeholder that an earlier chunk has left.
    old: Option<Header>,
}

impl Txn<'_> {
    #[inline]
    #[doc(hidden)]
    pub fn slot_state(&self) -> &SlotState {
        &self.databases.slots
    }

    /// Changes the state of the slots, and raises its version.
    pub(crate) fn change_slots(&mut self, change: impl FnOnce(&mut SlotState)) {
        change(&mut self.databases.slots);
        self.databases.slots.version += 1;
    }

    /// Makes the slots those of a cluster without shards.
    pub(crate) fn reset_slots(&mut self) {
        self.databases.slots = SlotState::default();
    }

    pub(crate) fn set_owned(&mut self, owned: &SlotSet) {
        self.set_system(OWNED_KEY, Some(owned.as_bytes()));
    }

    /// Keeps the records of these slots visible, although they are not owned.
    pub(crate) fn set_kept(&mut self, kept: Option<&SlotSet>) {
        self.set_system(KEPT_KEY, kept.map(SlotSet::as_bytes));
    }

    /// Notes a client's write, if the slots are watched.
    #[inline]
    pub(super) fn note_write(&mut self, place: Place) {
        if self.databases.slots.is_watched && !self.is_replica() {
            let (first, last) = (place.slot(), place.slot());
            self.note_written(SlotRange { first, last });
        }
    }

    /// The same for a flush or an import.
    pub(super) fn note_write_to_all(&mut self) {
        if self.databases.slots.is_watched {
            self.note_written(SlotRange::ALL);
        }
    }

    #[cold]
    pub(crate) fn note_written(&mut self, SlotRange { first, last }: SlotRange) {
        self.set_system(&format!("{WRITTEN_PREFIX}{first:05}-{last:05}"), Some(&[1]));
    }

    pub(crate) fn forget_writes(&mut self) -> Result<(), Failure> {
        for (name, _) in self.view().systems(WRITTEN_PREFIX)? {
            self.set_system(&name, None);
        }
        Ok(())
    }

    /// Runs `work`, whose changes are no client's writes.
    pub(super) fn unwatched<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let is_watched = std::mem::take(&mut self.databases.slots.is_watched);
        let result = work(self);
        self.databases.slots.is_watched = is_watched;
        result
    }

    /// Lets the node be adopted by another cluster again; see [`Self::set_used`].
    pub(crate) fn set_unused(&mut self) {
        self.databases[Db::FIRST].state.used = false;
    }

    /// Notes that slots have changed hands or thawed, although no key has changed.
    pub(crate) fn note_handover(&mut self) {
        self.databases.next_generation();
        self.resumed_expiry = true;
    }

    /// The same for slots that this shard has gained. It fails every WATCH on their keys.
    pub(crate) fn note_arrival(&mut self, range: SlotRange) {
        self.note_handover();
        let removed = self.removed.get_or_insert_default();
        removed.push((Db::FIRST, watch::arrival_of(range)));
    }

    /// Keys that have expired by another shard's time must not come back here.
    pub(crate) fn raise_time(&mut self, time_ms: u64) {
        self.replicated_ms = self.replicated_ms.max(time_ms);
    }

    /// A flush ends an undecided move. It never runs on a ready target.
    pub(super) fn interrupt_move(&mut self) {
        match self.databases.slots.moving {
            Some((Phase::Preparing | Phase::Frozen, range)) => {
                self.change_slots(|slots| slots.moving = Some((Phase::Aborted, range)));
                self.note_handover();
            }
            Some((Phase::Importing, _)) => self.change_slots(|slots| slots.moving = None),
            _ => {}
        }
    }

    /// Stores a chunk of `transfer::Exporter`, whose keys must be absent. Returns `false` if it is
    /// malformed or has a key outside `range`; the caller then rolls back.
    pub(crate) fn load_chunk(&mut self, range: SlotRange, chunk: &[u8]) -> Result<bool, Failure> {
        self.unobserved(|txn| {
            let (mut at, mut arriving, mut fault) = (0, None, None);
            while at < chunk.len() {
                if txn
                    .load_item(range, chunk, &mut at, &mut arriving, &mut fault)
                    .is_none()
                {
                    return fault.map_or(Ok(false), Err);
                }
            }
            if let Some(arriving) = arriving {
                txn.put_placeholder(arriving);
            }
            Ok(true)
        })
    }

    fn load_item<'c>(
        &mut self,
        range: SlotRange,
        chunk: &'c [u8],
        at: &mut usize,
        arriving: &mut Option<Arriving<'c>>,
        fault: &mut Option<Failure>,
    ) -> Option<()> {
        let place_of = |key| Some(Place::of(key)).filter(|place| range.contains(place.slot()));
        match varint(chunk, at)? {
            PAGES if arriving.is_none() => {
                let (db, key) = (Db::new(varint(chunk, at)?)?, sized(chunk, at)?);
                self.select(db);
                let old = self.old(place_of(key)?, key);
                let old = old.map_err(|failure| *fault = Some(failure)).ok()?;
                let id = old.and_then(|old| old.layout.pages);
                *arriving = Some(Arriving {
                    db,
                    key,
                    id: id.unwrap_or_else(|| self.new_collection_id()),
                    page_bytes: old.map_or(0, |old| old.page_bytes),
                    old,
                });
            }
            PAGE => {
                let (number, page) = (varint(chunk, at)?, sized(chunk, at)?);
                let arriving = arriving.as_mut()?;
                arriving.page_bytes += page.len() as u64;
                let key = encoding::page_key(arriving.id, number);
                self.change(&key, Some(bytes::Bytes::copy_from_slice(page)));
            }
            RECORD => {
                let (db, key, mut value, has_pages) = read_record(chunk, at)?;
                let pages = arriving.take();
                let fits = match &pages {
                    Some(pages) => has_pages && (pages.db, pages.key) == (db, key),
                    None => !has_pages,
                };
                let page_bytes = pages.as_ref().map_or(0, |pages| pages.page_bytes);
                value.layout.pages = pages.as_ref().map(|pages| pages.id);
                let is_whole = value.layout.page_bytes(value.payload) == Some(page_bytes);
                let is_known = value.layout.structured
                    || !has_pages
                    || self.level >= PagedPayload::decode(value.payload)?.sizes.first_level();
                if !fits || !is_whole || !is_known {
                    return None;
                }
                self.select(db);
                // The copy keeps its form, or its digest would differ from the source's.
                self.put_record(
                    place_of(key)?,
                    key,
                    pages.and_then(|pages| pages.old),
                    value,
                );
            }
            _ => return None,
        }
        Some(())
    }

    /// Gives the pages so far an owner, so that snapshots include them and an abort frees them.
    fn put_placeholder(&mut self, pages: Arriving<'_>) {
        let mut payload = Vec::new();
        put_sized(&mut payload, &[]);
        put_varint(&mut payload, 0);
        put_varint(&mut payload, pages.page_bytes);
        let value = Value {
            kind: Kind::List,
            expires_at_ms: None,
            layout: Layout {
                structured: true,
                pages: Some(pages.id),
                fields: None,
            },
            payload: &payload,
        };
        self.put(Place::of(pages.key), pages.key, pages.old, value);
    }

    /// Removes up to `max` hidden records, from a database and a place on. Returns where to go on,
    /// which spares the next call the tombstones; `None` if no record is left.
    pub(crate) fn discard_hidden(
        &mut self,
        from: (u64, u64),
        mut max: usize,
    ) -> Result<Option<(u64, u64)>, Failure> {
        let ranges = self.view().hidden_ranges()?;
        let number = |db: Db| u64::from(db.number());
        self.unobserved(|txn| {
            for db in txn.databases.in_use().filter(|db| number(*db) >= from.0) {
                txn.select(db);
                let start = Place(if number(db) == from.0 { from.1 } else { 0 });
                for range in &ranges {
                    let [first, end] = [range.first, range.last + 1].map(Place::first_of);
                    if start >= end {
                        continue;
                    }
                    let (mut found, mut next) = (Vec::new(), None);
                    let view = txn.view();
                    view.stored_records(first.max(start), end, &mut |place, key, header, _| {
                        if found.len() == max {
                            next = Some((number(db), place.0));
                            return Flow::Stop;
                        }
                        found.push((place, key.to_vec(), *header));
                        Flow::Continue
                    })?;
                    max -= found.len();
                    for (place, key, header) in found {
                        txn.remove(place, &key, Some(header));
                    }
                    if next.is_some() {
                        return Ok(next);
                    }
                }
            }
            Ok(None)
        })
    }
}

/// The database, the key, the value without its pages, and whether it has any.
fn read_record<'c>(chunk: &'c [u8], at: &mut usize) -> Option<(Db, &'c [u8], Value<'c>, bool)> {
    let mut number = || varint(chunk, at);
    let (db, kind) = (Db::new(number()?)?, number()?);
    let (kind, flags) = (Kind::from_code(kind.try_into().ok()?)?, number()?);
    let expires_at_ms = number()?.checked_sub(1);
    let fields = match flags & FIELDS {
        0 => None,
        _ => Some(FieldDeadlines {
            first_ms: number()?,
            last_ms: number()?,
        }),
    };
    let structured = flags & STRUCTURED != 0;
    let (key, payload) = (sized(chunk, at)?, sized(chunk, at)?);
    let value = Value {
        kind,
        expires_at_ms,
        layout: Layout {
            structured,
            pages: None,
            fields,
        },
        payload,
    };
    (kind.allows_layout(structured) && (structured || flags & !PAGED == 0)).then_some((
        db,
        key,
        value,
        flags & PAGED != 0,
    ))
}
