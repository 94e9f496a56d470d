//! Writes of the expiry index: keeps a row for each record with a deadline, moves early rows (see
//! `lookahead`), and removes what has expired.

use bytes::Bytes;

use super::Txn;
use super::records::Value;
use crate::keyspace::encoding::Place;
use crate::keyspace::lookahead::{Lookahead, RowPosition};
use crate::keyspace::record::{Header, Row};
use crate::keyspace::types::hash::Hash;
use crate::keyspace::{Db, ExpiryFloor, Failure, Phase, encoding, record};
use crate::level::EARLY_ROWS_LEVEL;
use crate::storage::{Flow, continue_if};

/// A record with a longer payload always has an exact row. Moving an early one rewrites the record.
const EARLY_PAYLOAD_BYTES_MAX: usize = 4096;

/// An entry visits this many rows more than it may remove, so that ticks alone keep the lookahead
/// ahead.
const EXTRA_VISITS: usize = 1536;

/// This many bytes of a key and its value count as one extra visit.
const BYTES_PER_VISIT: usize = 8192;

type GoesOn<'g> = &'g mut dyn FnMut(&mut Txn<'_>) -> Result<bool, Failure>;

/// The expired records and fields that an entry has removed, and how many it may.
struct Removals {
    done: usize,
    max: usize,
}

impl Removals {
    fn left(&self) -> usize {
        self.max - self.done
    }
}

impl Txn<'_> {
    /// The time of `old`'s row, if `value` can keep that row although it expires later.
    pub(super) fn keep_row(
        &mut self,
        place: Place,
        old: Option<&Header>,
        value: &Value<'_>,
    ) -> Option<u64> {
        let (expires_at_ms, old) = (value.expires_at_ms?, old?);
        let at_ms = old.row()?.at_ms;
        let kept = at_ms < expires_at_ms
            && self.level >= EARLY_ROWS_LEVEL
            // An import suspends the lookahead, and its hidden spaces have none.
            && self.replica_ms.is_none()
            && old.layout.fields.or(value.layout.fields).is_none()
            && value.payload.len() <= EARLY_PAYLOAD_BYTES_MAX
            && self
                .databases
                .admit_early_row(RowPosition { at_ms, place }, self.replicated_ms);
        kept.then_some(at_ms)
    }

    /// Replaces a record's row.
    pub(super) fn replace_row(
        &mut self,
        place: Place,
        key: &[u8],
        old: Option<Row>,
        new: Option<Row>,
    ) {
        if old == new {
            return;
        }
        let space = self.space().id();
        let row_key = |row: Row| encoding::expiry_key(space, row.at_ms, place, key);
        if let Some(row) = old {
            self.change(row_key(row).as_slice(), None);
            self.space_mut().state.expiring -= 1;
        }
        if let Some(row) = new {
            let value = match row.gone_at_ms == row.at_ms {
                true => Bytes::new(),
                false => Bytes::copy_from_slice(&row.gone_at_ms.to_le_bytes()),
            };
            self.change(row_key(row).as_slice(), Some(value));
            self.space_mut().state.expiring += 1;
            if row.at_ms <= self.replicated_ms {
                self.overdue_rows.push((
                    space,
                    RowPosition {
                        at_ms: row.at_ms,
                        place,
                    },
                ));
            }
        }
    }

    /// Extends `floor` to the rows that were written since the last call. A new row can be overdue, if
    /// a hash with an expired field is renamed, moved or copied.
    #[doc(hidden)]
    pub fn lower_expiry_floor(&mut self, floor: &mut ExpiryFloor) {
        for (space, row) in self.overdue_rows.drain(..) {
            floor.include(space, row);
        }
    }

    /// Removes up to `max` expired records and hash fields, earliest first within each database.
    /// Returns their number and a lower bound on the remaining expiries. `from_ms` must be such a
    /// bound.
    ///
    /// # Errors
    ///
    /// An engine error, including an index that does not match the records.
    pub fn remove_due(&mut self, from_ms: u64, max: usize) -> Result<(usize, u64), Failure> {
        let (removed, floor) =
            self.remove_due_while(&ExpiryFloor::at(from_ms), max, &mut |_| Ok(true))?;
        Ok((removed, floor.at_ms))
    }

    /// The same, but calls `goes_on` after each key, and stops once that returns `false`.
    pub(crate) fn remove_due_while(
        &mut self,
        floor: &ExpiryFloor,
        max: usize,
        goes_on: GoesOn<'_>,
    ) -> Result<(usize, ExpiryFloor), Failure> {
        self.unwatched(|txn| txn.remove_due_everywhere(floor, max, goes_on))
    }

    fn remove_due_everywhere(
        &mut self,
        floor: &ExpiryFloor,
        max: usize,
        goes_on: GoesOn<'_>,
    ) -> Result<(usize, ExpiryFloor), Failure> {
        if self.databases.imports.phase.is_running() {
            return Ok((0, ExpiryFloor::default()));
        }
        self.look_ahead(max.saturating_add(EXTRA_VISITS))?;
        // Later writes cannot store an expiry in the past.
        let mut end_ms = self.replicated_ms + 1;
        // After a step of the clock the lookahead may be behind.
        if let Some(lookahead) = self.databases.lookahead {
            end_ms = end_ms.min(lookahead.next.at_ms);
        }
        let end = RowPosition::first_at(end_ms);
        let mut removals = Removals { done: 0, max };
        let mut next_floor = ExpiryFloor::at(end_ms);
        for db in self.databases.in_use() {
            if self.databases[db].state.expiring > 0 {
                let space = self.databases[db].id();
                let remove = |txn: &mut Self| {
                    txn.remove_due_here(floor.of_space(space), end, &mut removals, goes_on)
                };
                next_floor.add_space(space, self.in_database(db, remove)?.min(end));
            }
        }
        Ok((removals.done, next_floor))
    }

    /// Removes what is due in a half-open range of the selected database's rows. Returns where to resume.
    fn remove_due_here(
        &mut self,
        from: RowPosition,
        to: RowPosition,
        removals: &mut Removals,
        goes_on: GoesOn<'_>,
    ) -> Result<RowPosition, Failure> {
        if removals.left() == 0 {
            return Ok(from);
        }
        let mut due = Vec::new();
        // A copy in transit must not change.
        let mut kept = self.view().hidden_ranges()?;
        kept.extend(self.databases.slots.range_in(Phase::Frozen));
        self.view().rows(from, Some(to), &mut |position, _, key| {
            if kept
                .iter()
                .any(|range| range.contains(position.place.slot()))
            {
                return Flow::Continue;
            }
            due.push((position, key.to_vec()));
            continue_if(due.len() != removals.left())
        })?;
        for (RowPosition { at_ms, place }, key) in due {
            let old = self.old(place, &key)?;
            let (_, gone_at) = old
                .and_then(|old| old.deadlines())
                .filter(|(first, _)| *first == at_ms)
                .ok_or_else(record::wrong_row)?;
            if gone_at <= self.replicated_ms {
                self.remove(place, &key, old);
                removals.done += 1;
            } else {
                let mut hash = Hash::open(&self.view(), &key)?;
                removals.done += hash.remove_expired(removals.left())?;
                self.save(&key, hash.finish()?, &["hexpired"])?;
            }
            if !goes_on(self)? {
                removals.max = removals.done;
            }
            if removals.left() == 0 {
                return Ok(RowPosition { at_ms, place });
            }
        }
        Ok(to)
    }

    /// Advances the lookahead towards its horizon, by about `visits` rows at most.
    fn look_ahead(&mut self, visits: usize) -> Result<(), Failure> {
        let Some(mut lookahead) = self.databases.lookahead else {
            return Ok(());
        };
        let horizon_ms = self.databases.horizon_ms(self.replicated_ms);
        lookahead.rewind(horizon_ms);
        let mut stop = RowPosition::first_at(horizon_ms.min(lookahead.end_ms));
        if lookahead.next < stop {
            let mut budget = Budget::new(visits);
            for (position, db, key) in self.rows_to_visit(lookahead, &mut stop, visits)? {
                if !budget.allows(position) {
                    stop = position;
                    break;
                }
                let payload_bytes = self.in_database(db, |txn| txn.move_row(position, &key))?;
                budget.spend(key.len() + payload_bytes);
            }
            lookahead.next = stop;
        }
        let needed = lookahead.next.at_ms < lookahead.end_ms && self.databases.any_expiring();
        self.databases.lookahead = needed.then_some(lookahead);
        Ok(())
    }

    /// All databases' rows from the lookahead up to `stop`, in order. Lowers `stop` if a database has
    /// more than `visits`.
    fn rows_to_visit(
        &self,
        lookahead: Lookahead,
        stop: &mut RowPosition,
        visits: usize,
    ) -> Result<Vec<(RowPosition, Db, Vec<u8>)>, Failure> {
        let mut rows = Vec::new();
        for view in self.view().expiring_databases()? {
            let mut budget = Budget::new(visits);
            view.rows(lookahead.next, Some(*stop), &mut |position, _, key| {
                if !budget.allows(position) {
                    *stop = position;
                    return Flow::Stop;
                }
                budget.spend(key.len());
                rows.push((position, view.db(), key.to_vec()));
                Flow::Continue
            })?;
        }
        rows.retain(|(position, ..)| position < stop);
        rows.sort();
        Ok(rows)
    }

    /// Moves a row to its record's deadline, if it is early. The record keeps its version, so that no
    /// client sees a write. Returns the length of the payload.
    fn move_row(&mut self, position: RowPosition, key: &[u8]) -> Result<usize, Failure> {
        let RowPosition { at_ms, place } = position;
        let found = self.stored(place, key, |old, payload| {
            let exact = old.early_row_ms.map(|_| {
                let (meta, layout) = (old.meta, old.layout);
                let (version, expires_at_ms) = (meta.version(), meta.expires_at_ms);
                record::encode(meta.kind, version, expires_at_ms, None, layout, payload)
            });
            (old, exact, payload.len())
        })?;
        let (old, exact, payload_bytes) = found
            .filter(|(old, ..)| old.row().is_some_and(|row| row.at_ms == at_ms))
            .ok_or_else(record::wrong_row)?;
        if let Some(record) = exact {
            let record_key = encoding::record_key_at(self.space().id(), place, key);
            self.change(record_key.as_slice(), Some(record.into()));
            self.replace_row(place, key, old.row(), Row::of(old.deadlines(), None));
        }
        Ok(payload_bytes)
    }
}

/// Limits the visits of one entry. It never ends between rows of one position, where the lookahead
/// could not resume.
struct Budget {
    visits: usize,
    last: Option<RowPosition>,
}

impl Budget {
    fn new(visits: usize) -> Self {
        Budget { visits, last: None }
    }

    fn allows(&mut self, position: RowPosition) -> bool {
        self.last.replace(position) == Some(position) || self.visits > 0
    }

    fn spend(&mut self, bytes: usize) {
        self.visits = self.visits.saturating_sub(1 + bytes / BYTES_PER_VISIT);
    }
}
