//! Counts the bytes of the keys that may be evicted. The count is exact, local and never stored.
//!
//! A *hand* walks over the records in their order, a short step at a time. Apply reports each change
//! of a record, and adds it to the *lap* if the hand has passed that record. When the hand reaches the
//! end, the lap is therefore the count of that moment, although no view has lasted longer than a step.
//!
//! The first lap gives the total, which apply keeps up from then on. Later laps find victims, and
//! each one checks the total.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use super::Scope;
use crate::keyspace::encoding::{self, Place, RECORD};
use crate::keyspace::{Databases, Db, Failure, RecordMeta, corruption, describe_record};
use crate::lock::Locked as _;
use crate::storage::{self, Flow, Mark, Memtable, Range, Read, Store};

/// What a key counts beside its name and its record, so that the sum is near Redis's memory.
const KEY_OVERHEAD_BYTES: u64 = 48;

/// A step ends after this many records or bytes, which take a millisecond or two.
const STEP_RECORDS: usize = 4096;
const STEP_BYTES: usize = 4 << 20;

/// A step that meets more changes is repeated, so that a hung read takes bounded memory.
const PENDING_CHANGES_MAX: usize = 1 << 20;

/// A record's position in the walk. All records of one position are visited in one step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Position {
    At { space: u32, place: Place },
    End,
}

impl Position {
    fn first_of(space: u32) -> Self {
        Position::At {
            space,
            place: Place::first_of(0),
        }
    }
}

/// A key that may be evicted.
pub struct Candidate<'a> {
    /// `None` in the hidden spaces of an import.
    pub db: Option<Db>,
    pub space: u32,
    pub key: &'a [u8],
    pub meta: RecordMeta,
    /// What it adds to the count.
    pub bytes: u64,
}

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
    /// During a step: the changes from the hand on that its view lacks.
    pending: Option<Vec<(u32, Place, i64)>>,
    /// `None` before the first apply.
    live_spaces: Option<Vec<u32>>,
    has_restarted: bool,
}

impl CacheMeter {
    /// The bytes of the keys in `scope`; `None` until they have been counted.
    pub fn used_bytes(&self, scope: &Scope) -> Option<u64> {
        let total = self.total.locked();
        let (counted, bytes) = total.as_ref()?;
        (**counted == *scope).then_some(*bytes)
    }

    /// The same for whichever scope is being counted.
    pub fn total_bytes(&self) -> Option<u64> {
        self.total.locked().as_ref().map(|(_, bytes)| *bytes)
    }

    /// Begins to count the keys in `scope`, or stops counting. It may wait for an apply.
    pub fn set_scope(&self, scope: Option<Scope>) {
        let mut counting = self.counting.locked();
        *counting = scope.map(|scope| Counting::new(Arc::new(scope)));
        *self.total.locked() = None;
    }

    /// Must follow a replacement of the store's contents.
    pub fn restart(&self) {
        let mut counting = self.counting.locked();
        *counting = counting.take().map(|old| Counting::new(old.scope));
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
        let mut observe = |key: &[u8], record: &[u8], sign| counting.add(key, record, sign);
        let bytes = store.apply_observed(memtable, mark, Some(&mut observe))?;
        counting.live_spaces = Some(databases.live_spaces());
        counting.drop_flushed();
        self.publish(counting);
        Ok(bytes)
    }

    /// Moves the hand by one step, and shows `visit` the candidates that it passes.
    pub fn walk(
        &self,
        store: &Store,
        visit: &mut dyn FnMut(&Candidate<'_>),
    ) -> Result<WalkStep, Failure> {
        let (view, scope, from) = {
            let mut counting = self.counting.locked();
            let Some(counting) = counting.as_mut() else {
                return Ok(WalkStep::Restarted);
            };
            if std::mem::take(&mut counting.has_restarted) {
                return Ok(WalkStep::Restarted);
            }
            let view = store.try_read()?;
            counting.begin_step();
            (view, counting.scope.clone(), counting.hand)
        };
        let scanned = scan(&view, &scope, from, visit);
        drop(view);
        let mut counting = self.counting.locked();
        let pending = counting.as_mut().and_then(|it| it.pending.take());
        let (Some(counting), Some(pending), scanned) = (counting.as_mut(), pending, scanned?)
        else {
            return Ok(WalkStep::InLap);
        };
        let step = counting.end_step(&scanned, &pending);
        self.publish(counting);
        Ok(step)
    }

    fn publish(&self, counting: &Counting) {
        let bytes = counting.total.as_ref().map(sum);
        *self.total.locked() = bytes.map(|bytes| (counting.scope.clone(), bytes.max(0) as u64));
    }
}

impl Counting {
    fn new(scope: Arc<Scope>) -> Self {
        Counting {
            scope,
            total: None,
            lap: SpaceBytes::new(),
            hand: Position::first_of(0),
            pending: None,
            live_spaces: None,
            has_restarted: true,
        }
    }

    /// Counts a record that has come (`sign` 1) or gone (-1).
    fn add(&mut self, engine_key: &[u8], record: &[u8], sign: i64) {
        // The next lap reports a record that cannot be decoded.
        let Ok((space, place, Some((_, bytes)))) = weigh(&self.scope, engine_key, record) else {
            return;
        };
        if sign < 0 && bytes.is_multiple_of(2) && planted!("drifting_count") {
            return;
        }
        let bytes = sign * bytes as i64;
        if let Some(total) = &mut self.total {
            *total.entry(space).or_default() += bytes;
        }
        if (Position::At { space, place }) < self.hand {
            *self.lap.entry(space).or_default() += bytes;
        } else if let Some(pending) = &mut self.pending {
            pending.push((space, place, bytes));
            self.pending
                .take_if(|pending| pending.len() > PENDING_CHANGES_MAX);
        }
    }

    fn drop_flushed(&mut self) {
        let Some(live) = &self.live_spaces else {
            return;
        };
        for spaces in self.total.iter_mut().chain([&mut self.lap]) {
            spaces.retain(|space, _| live.contains(space));
        }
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

    fn end_step(&mut self, scanned: &Scanned, pending: &[(u32, Place, i64)]) -> WalkStep {
        *self.lap.entry(scanned.space).or_default() += scanned.bytes as i64;
        for &(space, place, bytes) in pending {
            if (Position::At { space, place }) < scanned.next {
                *self.lap.entry(space).or_default() += bytes;
            }
        }
        self.drop_flushed();
        self.hand = scanned.next;
        if self.hand != Position::End {
            return WalkStep::InLap;
        }
        self.hand = Position::first_of(0);
        let lap = std::mem::take(&mut self.lap);
        let drift_bytes = (self.total.as_ref()).map_or(0, |total| sum(total) - sum(&lap));
        self.total = Some(lap);
        WalkStep::LapEnded { drift_bytes }
    }
}

/// Counts the keys of a scope that is not in force yet. Writes between its steps make it inexact.
pub struct Census {
    scope: Scope,
    next: Position,
    /// The count so far.
    pub bytes: u64,
}

impl Census {
    pub fn new(scope: Scope) -> Self {
        Census {
            scope,
            next: Position::first_of(0),
            bytes: 0,
        }
    }

    pub fn is_complete(&self) -> bool {
        self.next == Position::End
    }

    pub fn step(&mut self, store: &Store) -> Result<(), Failure> {
        let scanned = scan(&store.try_read()?, &self.scope, self.next, &mut |_| {})?;
        self.bytes += scanned.bytes;
        self.next = scanned.next;
        Ok(())
    }
}

/// What one step has found in one space.
struct Scanned {
    space: u32,
    bytes: u64,
    next: Position,
}

fn scan(
    read: &dyn Read,
    scope: &Scope,
    from: Position,
    visit: &mut dyn FnMut(&Candidate<'_>),
) -> Result<Scanned, Failure> {
    let databases = Databases::read(read)?;
    let spaces = databases.live_spaces().into_iter();
    let mut starts = spaces.filter_map(|space| match from.max(Position::first_of(space)) {
        Position::At { space: at, place } if at == space => Some((space, place)),
        _ => None,
    });
    let Some((space, first_place)) = starts.next() else {
        return Ok(Scanned {
            space: 0,
            bytes: 0,
            next: Position::End,
        });
    };
    let mut scanned = Scanned {
        space,
        bytes: 0,
        next: (starts.next()).map_or(Position::End, |(space, _)| Position::first_of(space)),
    };
    let db = databases.with_space(space);
    let first_key = encoding::record_from(space, first_place);
    let end_key = encoding::epoch_from(RECORD, space.checked_add(1));
    let range = Range {
        from: first_key.as_slice(),
        to: Some(end_key.as_slice()),
        reverse: false,
    };
    let mut records = 0;
    let mut read_bytes = 0;
    let mut last_place = first_place;
    let mut failure = None;
    read.scan(range, &mut |engine_key, record| {
        let (_, place, candidate) = match weigh(scope, engine_key, record) {
            Ok(weighed) => weighed,
            Err(error) => {
                failure = Some(error);
                return Flow::Stop;
            }
        };
        if (records >= STEP_RECORDS || read_bytes >= STEP_BYTES) && place != last_place {
            scanned.next = Position::At { space, place };
            return Flow::Stop;
        }
        records += 1;
        read_bytes += engine_key.len() + record.len();
        last_place = place;
        if let Some((meta, bytes)) = candidate {
            scanned.bytes += bytes;
            visit(&Candidate {
                db,
                space,
                key: &engine_key[first_key.as_slice().len()..],
                meta,
                bytes,
            });
        }
        Flow::Continue
    })?;
    failure.map_or(Ok(scanned), |error| Err(error.into()))
}

/// A record's space and place, and its metadata and counted bytes if it is in `scope`.
type Weighed = (u32, Place, Option<(RecordMeta, u64)>);

fn weigh(scope: &Scope, engine_key: &[u8], record: &[u8]) -> storage::Result<Weighed> {
    let (space, place, key) = encoding::split_record(engine_key)
        .ok_or_else(|| corruption("the key of a record is too short"))?;
    let (meta, page_bytes) = describe_record(record)?;
    let bytes = KEY_OVERHEAD_BYTES + (key.len() + record.len()) as u64 + page_bytes;
    let counted = scope.includes(key, &meta).then_some((meta, bytes));
    Ok((space, place, counted))
}

fn sum(spaces: &SpaceBytes) -> i64 {
    spaces.values().sum()
}
