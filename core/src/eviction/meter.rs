//! Counts the bytes of the keys that may be evicted. The count is exact, local and never stored.
//!
//! A *hand* walks over the records in their order, a short step at a time. Apply reports each change
//! of a record, and adds it to the *lap* if the hand has passed that record. When the hand reaches the
//! end, the lap is therefore the count of that moment, although no view has lasted longer than a step.
//!
//! The first lap gives the total, which apply keeps up from then on. The leader's later laps find
//! victims, and each lap over the store checks the total. A lap also fills a [`Roster`] in that way, if
//! the keys fit into one. The hand then walks over the roster, until the keys outgrow it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use super::roster::{self, Roster, Row};
use super::scan::{Position, scan_step, weigh};
use super::{Candidate, Scope};
use crate::keyspace::encoding::Place;
use crate::keyspace::{Databases, Failure};
use crate::lock::Locked as _;
use crate::storage::{self, Mark, Memtable, Store};

/// A step over the roster makes apply wait, so it visits only this many rows.
const STEP_ROWS: usize = 1024;

/// A step that meets more changes is repeated, so that a hung read takes bounded memory.
const PENDING_CHANGES_MAX: usize = 1 << 17;

/// How a step of the hand has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WalkStep {
    InLap,
    /// `drift_bytes` is by how much the total was too high. It is 0 unless kvd has a bug.
    LapEnded {
        drift_bytes: i64,
    },
    /// The count has begun anew, so the candidates so far belong to no lap.
    Restarted,
}

/// Bytes by space, so that a flush drops its keys from the count at once.
type SpaceBytes = BTreeMap<u32, i64>;

/// The count of one member. Only one caller may [`walk`](Self::walk) at a time.
#[derive(Default)]
pub struct CacheMeter {
    /// Held during an apply, so that a step's view and its pending changes begin at one state.
    counting: Mutex<Option<Counting>>,
    /// A copy of the total, for callers that must not wait for an apply.
    total: Mutex<Option<(Arc<Scope>, u64)>>,
}

struct Counting {
    scope: Arc<Scope>,
    /// `None` during the first lap.
    total: Option<SpaceBytes>,
    /// The records before the hand.
    lap: SpaceBytes,
    hand: Position,
    /// During a step over the store: the changes from the hand on that its view lacks.
    pending: Option<Vec<Change>>,
    /// `None` before the first apply or step.
    databases: Option<Databases>,
    has_restarted: bool,
    /// It has the keys before the hand, or all if it is complete. `None` if they do not fit.
    roster: Option<Roster>,
    is_roster_complete: bool,
    roster_bytes_max: usize,
    /// The memory that a roster would need for the keys that this lap has found in the store.
    lap_roster_bytes: usize,
}

/// A key that has come or gone.
struct Change {
    space: u32,
    place: Place,
    /// Negative if it has gone.
    bytes: i64,
    /// Present if it has come while there is a roster.
    row: Option<Row>,
}

impl Change {
    fn of(candidate: &Candidate<'_>, sign: i64, has_roster: bool) -> Self {
        Change {
            space: candidate.space,
            place: candidate.place,
            bytes: sign * candidate.bytes as i64,
            row: (has_roster && sign > 0).then(|| Row {
                key: candidate.key.into(),
                meta: candidate.meta,
                bytes: candidate.bytes,
            }),
        }
    }

    fn position(&self) -> Position {
        Position::At {
            space: self.space,
            place: self.place,
        }
    }
}

impl CacheMeter {
    /// The bytes of the keys in `scope`; `None` until they have been counted.
    pub fn used_bytes(&self, scope: &Scope) -> Option<u64> {
        let total = self.total.locked();
        let (counted, bytes) = total.as_ref()?;
        (**counted == *scope).then_some(*bytes)
    }

    /// The bytes of the keys in whichever scope is being counted; `None` during the first lap.
    pub fn total_bytes(&self) -> Option<u64> {
        self.total.locked().as_ref().map(|(_, bytes)| *bytes)
    }

    /// Begins to count the keys in `scope`, or stops counting. It may wait for an apply.
    pub fn set_scope(&self, scope: Option<Scope>, roster_bytes_max: usize) {
        let mut counting = self.counting.locked();
        *counting = scope.map(|scope| Counting::new(Arc::new(scope), roster_bytes_max));
        *self.total.locked() = None;
    }

    /// Changes the memory that the roster may take. It may wait for an apply.
    pub fn set_roster_bytes_max(&self, bytes: usize) {
        if let Some(counting) = self.counting.locked().as_mut() {
            counting.roster_bytes_max = bytes;
            counting.trim();
        }
    }

    /// Must follow a replacement of the store's contents.
    pub fn restart(&self) {
        let mut counting = self.counting.locked();
        let old = counting.take();
        *counting = old.map(|old| Counting::new(old.scope, old.roster_bytes_max));
        *self.total.locked() = None;
    }

    /// As [`Store::apply`]. `databases` is the table after these changes.
    pub fn apply(
        &self,
        store: &Store,
        memtable: Memtable,
        mark: Mark,
        databases: &Databases,
    ) -> storage::Result<usize> {
        let mut counting = self.counting.locked();
        let Some(counting) = counting.as_mut() else {
            return store.apply(memtable, mark);
        };
        let mut observe = |key: &[u8], record: &[u8], sign| counting.observe(key, record, sign);
        let bytes = store.apply_observed(memtable, mark, Some(&mut observe))?;
        counting.databases = Some(*databases);
        counting.trim();
        self.publish(counting);
        Ok(bytes)
    }

    /// Moves the hand by one step, and shows `visit` the candidates that it passes. `visit` may run
    /// while apply waits.
    pub fn walk(
        &self,
        store: &Store,
        visit: &mut dyn FnMut(&Candidate<'_>),
    ) -> Result<WalkStep, Failure> {
        let (view, scope, from, has_roster) = {
            let mut counting = self.counting.locked();
            let Some(counting) = counting.as_mut() else {
                return Ok(WalkStep::Restarted);
            };
            if std::mem::take(&mut counting.has_restarted) {
                return Ok(WalkStep::Restarted);
            }
            if let Some(next) = counting.walk_roster(visit) {
                let step = counting.move_hand(next);
                self.publish(counting);
                return Ok(step);
            }
            let view = store.try_read()?;
            counting.begin_step();
            let has_roster = counting.roster.is_some();
            (view, counting.scope.clone(), counting.hand, has_roster)
        };
        let mut found = Vec::new();
        let mut roster_bytes = 0;
        let scanned = Databases::read(&view).and_then(|databases| {
            let next = scan_step(&view, &databases, &scope, from, &mut |candidate| {
                found.push(Change::of(candidate, 1, has_roster));
                roster_bytes += roster::memory_for(candidate.key);
                visit(candidate);
            })?;
            Ok((databases, next))
        });
        drop(view);
        let mut counting = self.counting.locked();
        let pending = counting
            .as_mut()
            .and_then(|counting| counting.pending.take());
        let (databases, next) = scanned?;
        let Some((counting, pending)) = counting.as_mut().zip(pending) else {
            return Ok(WalkStep::InLap);
        };
        let passed = pending
            .into_iter()
            .filter(|change| change.position() < next);
        for change in found.into_iter().chain(passed) {
            *counting.lap.entry(change.space).or_default() += change.bytes;
            counting.change_roster(change);
        }
        counting.lap_roster_bytes += roster_bytes;
        counting.databases.get_or_insert(databases);
        counting.trim();
        let step = counting.move_hand(next);
        self.publish(counting);
        Ok(step)
    }

    fn publish(&self, counting: &Counting) {
        let bytes = counting.total.as_ref().map(sum);
        *self.total.locked() = bytes.map(|bytes| (counting.scope.clone(), bytes.max(0) as u64));
    }
}

impl Counting {
    fn new(scope: Arc<Scope>, roster_bytes_max: usize) -> Self {
        Counting {
            scope,
            total: None,
            lap: SpaceBytes::new(),
            hand: Position::first_of(0),
            pending: None,
            databases: None,
            has_restarted: true,
            roster: (roster_bytes_max > 0).then(Roster::default),
            is_roster_complete: false,
            roster_bytes_max,
            lap_roster_bytes: 0,
        }
    }

    /// Counts a record that has come (`sign` 1) or gone (-1).
    fn observe(&mut self, engine_key: &[u8], record: &[u8], sign: i64) {
        // A read of the key reports a record that cannot be decoded.
        let Ok((_, Some(candidate))) = weigh(&self.scope, engine_key, record) else {
            return;
        };
        let change = Change::of(&candidate, sign, self.roster.is_some());
        let is_lost = sign < 0 && candidate.bytes.is_multiple_of(2) && planted!("drifting_count");
        if let Some(total) = self.total.as_mut().filter(|_| !is_lost) {
            *total.entry(change.space).or_default() += change.bytes;
        }
        let is_passed = change.position() < self.hand;
        if is_passed && !is_lost {
            *self.lap.entry(change.space).or_default() += change.bytes;
        }
        if is_passed || self.is_roster_complete {
            self.change_roster(change);
        } else if let Some(pending) = &mut self.pending {
            pending.push(change);
            self.pending
                .take_if(|pending| pending.len() > PENDING_CHANGES_MAX);
        }
    }

    fn change_roster(&mut self, change: Change) {
        let Some(roster) = &mut self.roster else {
            return;
        };
        let Some(row) = change.row else {
            return roster.remove(change.space, change.place);
        };
        if !roster.insert(change.space, change.place, row) {
            self.drop_roster();
        }
    }

    fn drop_roster(&mut self) {
        self.roster = None;
        self.is_roster_complete = false;
        // This lap has not measured all keys, so it must not start the next roster.
        self.lap_roster_bytes += self.roster_bytes_max;
    }

    /// Drops the keys of flushed spaces, and a roster that has grown too large.
    fn trim(&mut self) {
        if let Some(live) = self.databases.as_ref().map(Databases::live_spaces) {
            for spaces in self.total.iter_mut().chain([&mut self.lap]) {
                spaces.retain(|space, _| live.contains(space));
            }
            if let Some(roster) = &mut self.roster {
                roster.keep_spaces(&live);
            }
        }
        if self.roster.as_ref().map(Roster::memory_bytes) > Some(self.roster_bytes_max) {
            self.drop_roster();
        }
    }

    /// Takes a step over the roster if that is complete, and returns where the next step begins.
    fn walk_roster(&mut self, visit: &mut dyn FnMut(&Candidate<'_>)) -> Option<Position> {
        let roster = self.roster.as_ref().filter(|_| self.is_roster_complete)?;
        let (databases, Position::At { space, place }) = (self.databases.as_ref()?, self.hand)
        else {
            return None;
        };
        let mut rows = roster.rows_from(space, place);
        for (space, place, row) in rows.by_ref().take(STEP_ROWS) {
            *self.lap.entry(space).or_default() += row.bytes as i64;
            visit(&Candidate {
                db: databases.with_space(space),
                space,
                place,
                key: &row.key,
                meta: row.meta,
                bytes: row.bytes,
            });
        }
        let next = rows.next();
        Some(
            next.map_or(Position::End, |(space, place, _)| Position::At {
                space,
                place,
            }),
        )
    }

    /// The hand skips the databases that have no candidate.
    fn begin_step(&mut self) {
        if let (Some(total), Position::At { space, .. }) = (&self.total, self.hand) {
            let next = total.range(space..).find(|(_, bytes)| **bytes != 0);
            let first = next.map_or(Position::End, |(space, _)| Position::first_of(*space));
            self.hand = self.hand.max(first);
        }
        self.pending = Some(Vec::new());
    }

    fn move_hand(&mut self, next: Position) -> WalkStep {
        if next != Position::End {
            self.hand = next;
            return WalkStep::InLap;
        }
        self.hand = Position::first_of(0);
        self.is_roster_complete = self.roster.is_some();
        // A tenth is left for growth, so that a new roster is not dropped at once.
        if std::mem::take(&mut self.lap_roster_bytes) < self.roster_bytes_max / 10 * 9 {
            self.roster.get_or_insert_default();
        }
        let lap = std::mem::take(&mut self.lap);
        let drift_bytes = self
            .total
            .as_ref()
            .map_or(0, |total| sum(total) - sum(&lap));
        self.total = Some(lap);
        WalkStep::LapEnded { drift_bytes }
    }
}

fn sum(spaces: &SpaceBytes) -> i64 {
    spaces.values().sum()
}
