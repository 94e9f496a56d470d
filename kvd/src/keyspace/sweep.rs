//! Garbage collection after FLUSHALL: deletes the entries of earlier epochs in small steps.
//!
//! No reader, digest or snapshot sees them, so each node deletes them in its own time, without
//! changing the engine's mark.

use bytes::Bytes;

use super::{Failure, State, encoding};
use crate::storage::{Flow, Op, Range, Read, Store};

/// Entries deleted by one step of a [`Sweeper`].
const STEP_ENTRIES: usize = 1024;

/// Deletes the entries of earlier epochs from an engine, one bounded step at a time.
#[derive(Default)]
pub(crate) struct Sweeper {
    /// The engine's epoch when the current pass began.
    epoch: u32,
    /// The key at which the pass continues; `None` once it is complete.
    resume_at: Option<Vec<u8>>,
}

impl Sweeper {
    /// Runs one step and returns whether another should follow. Only the flusher may call this.
    pub(crate) fn step(&mut self, store: &Store) -> Result<bool, Failure> {
        // The memtables are of the engine's epoch or a later one, so they need not be consulted.
        let engine = &**store.engine();
        let epoch = State::read(engine)?.epoch;
        if epoch != self.epoch {
            (self.epoch, self.resume_at) = (epoch, Some(Vec::new()));
        }
        let Some(from) = &self.resume_at else {
            return Ok(false);
        };
        let leftovers = sweep(engine, epoch, from, STEP_ENTRIES)?;
        if leftovers.entries > 0 {
            crash_point!("sweep_before");
            if !store.store_unseen(&leftovers.ops())? {
                // A long reader still needs them.
                return Ok(false);
            }
            crash_point!("sweep_after");
        }
        let more = leftovers.entries == STEP_ENTRIES;
        self.resume_at = leftovers.end().filter(|_| more).map(<[u8]>::to_vec);
        Ok(more)
    }
}

/// One step of removal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Leftovers {
    ranges: Vec<(Bytes, Bytes)>,
    /// The number of entries that the step removes; less than was asked for when none is left
    /// after it.
    pub entries: usize,
}

impl Leftovers {
    /// The position at which the next step resumes.
    pub fn end(&self) -> Option<&[u8]> {
        self.ranges.last().map(|(_, to)| &to[..])
    }

    /// The step as a batch, to be written with the mark that the engine has.
    pub fn ops(&self) -> Vec<Op<'_>> {
        self.ranges
            .iter()
            .map(|(from, to)| Op::DeleteRange(from, to))
            .collect()
    }
}

/// Finds up to `max` entries of epochs before `epoch`, the epoch of `read`. Starting at `after`
/// saves an LSM tree from skipping the tombstones of earlier steps.
///
/// # Errors
///
/// The engine's failure.
pub fn sweep(read: &dyn Read, epoch: u32, after: &[u8], max: usize) -> Result<Leftovers, Failure> {
    let mut found = Leftovers::default();
    for first_byte in encoding::OF_EPOCHS {
        if found.entries == max {
            break;
        }
        let from = encoding::epoch_from(first_byte, Some(0));
        let to = encoding::epoch_from(first_byte, Some(epoch));
        if after >= to.as_slice() {
            continue;
        }
        let range = Range {
            from: from.as_slice().max(after),
            to: Some(to.as_slice()),
            reverse: false,
        };
        let mut first: Option<Bytes> = None;
        let mut last = Vec::new();
        read.scan(range, &mut |key, _| {
            if first.is_none() {
                first = Some(Bytes::copy_from_slice(key));
            }
            last.clear();
            last.extend_from_slice(key);
            found.entries += 1;
            if found.entries == max {
                Flow::Stop
            } else {
                Flow::Continue
            }
        })?;
        if let Some(first) = first {
            // The least key after the last one.
            last.push(0);
            found.ranges.push((first, last.into()));
        }
    }
    Ok(found)
}
