//! Garbage collection: deletes flushed spaces and the pages of deleted collections in small steps.
//!
//! No reader, digest or snapshot sees them, so each node deletes them in its own time, without
//! changing the engine's mark. Ids are never reused, so garbage in the engine's state is garbage in
//! every memtable too. The row that names a collection is deleted with its last pages, so a crash
//! leaks nothing.

use std::collections::VecDeque;

use bytes::Bytes;

use super::collection::damaged;
use super::encoding::{self, GARBAGE, INDEX, OF_EPOCHS, OWNER};
use super::{Databases, Failure, State};
use crate::storage::{Op, Range, Read, Store, between, continue_if};

/// Entries deleted by one step of a [`Sweeper`].
const STEP_ENTRIES: usize = 1024;

/// Rows of the garbage queue read at a time.
const ROWS_PER_SCAN: usize = 32;

type KeyRange = std::ops::Range<Vec<u8>>;

/// Deletes garbage from an engine. It remembers its positions, which saves an LSM tree from
/// skipping the tombstones of earlier steps.
#[derive(Default, Clone)]
pub struct Sweeper {
    /// The engine's generation and garbage sequence when the current pass began.
    generation: u64,
    discarded: u64,
    /// The ranges that the pass has yet to delete.
    pending: VecDeque<KeyRange>,
    /// The rest of a collection whose pages did not fit into one step.
    unfinished: Option<KeyRange>,
    backlog: u64,
}

impl Sweeper {
    /// Runs one step and returns whether another should follow. Only the flusher may call this.
    pub fn step(&mut self, store: &Store) -> Result<bool, Failure> {
        let mut next = self.clone();
        let leftovers = next.find(&**store.engine())?;
        if leftovers.entries > 0 {
            crash_point!("sweep_before");
            if !store.store_unseen(&leftovers.ops())? {
                // A long reader still needs them.
                return Ok(false);
            }
            crash_point!("sweep_after");
        }
        *self = next;
        Ok(!self.pending.is_empty())
    }

    /// The deleted collections whose pages were still in the engine after the last step.
    pub fn backlog(&self) -> u64 {
        self.backlog
    }

    fn find(&mut self, engine: &dyn Read) -> Result<Leftovers, Failure> {
        let databases = Databases::read(engine)?;
        let mut found = Leftovers::default();
        self.plan(&databases);
        while found.entries < STEP_ENTRIES
            && let Some(mut range) = self.pending.pop_front()
        {
            let done = match range.start[0] {
                OWNER | GARBAGE => self.find_pages(engine, &mut range, &mut found)?,
                _ => found.take(engine, &mut range, STEP_ENTRIES)?,
            };
            if !done {
                self.pending.push_front(range);
            }
        }
        self.plan(&databases);
        let queued = self
            .pending
            .front()
            .and_then(|range| range.start.strip_prefix(&[GARBAGE])?.first_chunk());
        self.backlog =
            databases.discarded - queued.map_or(self.discarded, |next| u64::from_be_bytes(*next));
        Ok(found)
    }

    /// Begins a pass if none is running and there is new garbage.
    fn plan(&mut self, databases: &Databases) {
        if !self.pending.is_empty() {
            return;
        }
        if self.discarded != databases.discarded {
            let row = |sequence| encoding::garbage_key(sequence, 0).into_vec();
            self.pending
                .push_back(row(self.discarded)..row(databases.discarded));
        }
        if self.generation != databases.generation() {
            for first_byte in OF_EPOCHS.into_iter().chain([OWNER, INDEX]) {
                self.pending.extend(dead_ranges(databases, first_byte));
            }
        }
        (self.generation, self.discarded) = (databases.generation(), databases.discarded);
    }

    /// Adds some of `rows` and their pages to the step. Returns whether `rows` is exhausted.
    fn find_pages(
        &mut self,
        engine: &dyn Read,
        rows: &mut KeyRange,
        found: &mut Leftovers,
    ) -> Result<bool, Failure> {
        let mut keys = Vec::new();
        engine.scan(forward(rows), &mut |key, _| {
            keys.push(key.to_vec());
            continue_if(keys.len() < ROWS_PER_SCAN)
        })?;
        for key in &keys {
            let id = encoding::collection_named_by(key).ok_or_else(damaged)?;
            let all = encoding::page_key(id, 0).to_vec()..encoding::page_key(id + 1, 0).to_vec();
            let mut pages = self
                .unfinished
                .take()
                .filter(|rest| rest.end == all.end)
                .unwrap_or(all);
            rows.start.clone_from(key);
            if !found.take(engine, &mut pages, STEP_ENTRIES)? {
                self.unfinished = Some(pages);
                return Ok(false);
            }
            rows.start.push(0);
            found
                .ranges
                .push((key.clone().into(), rows.start.clone().into()));
            found.entries += 1;
        }
        Ok(keys.len() < ROWS_PER_SCAN)
    }
}

fn dead_ranges(databases: &Databases, first_byte: u8) -> impl Iterator<Item = KeyRange> {
    let key = move |space| encoding::epoch_from(first_byte, Some(space)).into_vec();
    databases
        .dead_spaces()
        .into_iter()
        .map(move |ids| key(ids.start)..key(ids.end))
}

fn forward(range: &KeyRange) -> Range<'_> {
    between(&range.start, &range.end)
}

/// The deletions of one sweep step.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Leftovers {
    ranges: Vec<(Bytes, Bytes)>,
    /// The number of entries that the step deletes. Fewer than requested means that none remain.
    pub entries: usize,
}

impl Leftovers {
    /// Moves entries from the front of `range` into this step, until the step has `max`. Returns
    /// whether the range is exhausted.
    fn take(&mut self, read: &dyn Read, range: &mut KeyRange, max: usize) -> Result<bool, Failure> {
        if self.entries >= max {
            return Ok(false);
        }
        let (mut first, mut last) = (None, Vec::new());
        read.scan(forward(range), &mut |key, _| {
            first.get_or_insert_with(|| Bytes::copy_from_slice(key));
            key.clone_into(&mut last);
            self.entries += 1;
            continue_if(self.entries < max)
        })?;
        if let Some(first) = first {
            // The smallest key after the last one.
            last.push(0);
            self.ranges.push((first, last.clone().into()));
            range.start = last;
        }
        Ok(self.entries < max)
    }

    /// The position at which the next step resumes.
    pub fn end(&self) -> Option<&[u8]> {
        self.ranges.last().map(|(_, to)| &to[..])
    }

    /// The step as a batch, to be written with the engine's current mark.
    pub fn ops(&self) -> Vec<Op<'_>> {
        self.ranges
            .iter()
            .map(|(from, to)| Op::DeleteRange(from, to))
            .collect()
    }
}

/// Finds up to `max` entries of flushed epochs before `epoch`, from the key `after` on. It leaves the
/// pages of collections to the node.
///
/// # Errors
///
/// The engine's failure.
pub fn sweep(read: &dyn Read, epoch: u32, after: &[u8], max: usize) -> Result<Leftovers, Failure> {
    let mut found = Leftovers::default();
    let databases = Databases::read_rest(
        read,
        State {
            epoch,
            ..State::default()
        },
    )?;
    for first_byte in OF_EPOCHS {
        let end = encoding::epoch_from(first_byte, Some(epoch)).into_vec();
        for dead in dead_ranges(&databases, first_byte) {
            let mut range = dead.start.max(after.to_vec())..dead.end.min(end.clone());
            if !range.is_empty() {
                found.take(read, &mut range, max)?;
            }
        }
    }
    Ok(found)
}
