//! Reads the records of the store in short steps, and weighs those that may be evicted.

use super::Scope;
use crate::keyspace::encoding::{self, Place, RECORD};
use crate::keyspace::{Databases, Db, Failure, RecordMeta, corruption, describe_record};
use crate::storage::{self, Flow, Range, Read, Store};

/// What a key counts beside its name and its record, so that the sum is near Redis's memory.
const KEY_OVERHEAD_BYTES: u64 = 48;

/// A step ends after this many records or bytes, which take a millisecond or two.
const STEP_RECORDS: usize = 4096;
const STEP_BYTES: usize = 4 << 20;

/// A record's position in the walk. All records of one position are visited in one step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Position {
    At { space: u32, place: Place },
    End,
}

impl Position {
    pub(super) fn first_of(space: u32) -> Self {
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
    pub place: Place,
    pub key: &'a [u8],
    pub meta: RecordMeta,
    /// What it adds to the count.
    pub bytes: u64,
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
        let view = store.try_read()?;
        let databases = Databases::read(&view)?;
        let mut add = |candidate: &Candidate<'_>| self.bytes += candidate.bytes;
        self.next = scan_step(&view, &databases, &self.scope, self.next, &mut add)?;
        Ok(())
    }
}

/// Shows `visit` the candidates of one step in one space, and returns where the next step begins.
pub(super) fn scan_step(
    read: &dyn Read,
    databases: &Databases,
    scope: &Scope,
    from: Position,
    visit: &mut dyn FnMut(&Candidate<'_>),
) -> Result<Position, Failure> {
    let spaces = databases.live_spaces().into_iter();
    let mut starts = spaces.filter_map(|space| match from.max(Position::first_of(space)) {
        Position::At { space: at, place } if at == space => Some((space, place)),
        _ => None,
    });
    let Some((space, first_place)) = starts.next() else {
        return Ok(Position::End);
    };
    let mut next = starts
        .next()
        .map_or(Position::End, |(space, _)| Position::first_of(space));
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
        let (place, candidate) = match weigh(scope, engine_key, record) {
            Ok(weighed) => weighed,
            Err(error) => {
                failure = Some(error);
                return Flow::Stop;
            }
        };
        if (records >= STEP_RECORDS || read_bytes >= STEP_BYTES) && place != last_place {
            next = Position::At { space, place };
            return Flow::Stop;
        }
        records += 1;
        read_bytes += engine_key.len() + record.len();
        last_place = place;
        if let Some(candidate) = candidate {
            visit(&Candidate { db, ..candidate });
        }
        Flow::Continue
    })?;
    failure.map_or(Ok(next), |error| Err(error.into()))
}

/// A record's place, and its candidate if it is in `scope`. That candidate has no database.
pub(super) fn weigh<'k>(
    scope: &Scope,
    engine_key: &'k [u8],
    record: &[u8],
) -> storage::Result<(Place, Option<Candidate<'k>>)> {
    let (space, place, key) = encoding::split_record(engine_key)
        .ok_or_else(|| corruption("the key of a record is too short"))?;
    let (meta, page_bytes) = describe_record(record)?;
    let candidate = scope.includes(key, &meta).then(|| Candidate {
        db: None,
        space,
        place,
        key,
        meta,
        bytes: KEY_OVERHEAD_BYTES + (key.len() + record.len()) as u64 + page_bytes,
    });
    Ok((place, candidate))
}
