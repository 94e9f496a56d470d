//! The [`Journal`] trait that stores the log's records, and a memory implementation that loses
//! unflushed records in a simulated crash.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};

use kvd_core::lock::Locked as _;

use super::record::Body;
use crate::raft::codec::Payload;
use crate::raft::types::{LogId, Proposal, Vote};

/// The log's vote, commit and purge state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct JournalState {
    /// The last vote.
    pub vote: Option<Vote>,
    /// The last entry, or the last one that was purged.
    pub last: Option<LogId>,
    /// The last entry known to be committed.
    pub committed: Option<LogId>,
    /// The last entry that was purged.
    pub purged: Option<LogId>,
}

/// The callback for the end of a flush.
pub type Flushed = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Syncs earlier writes, blocking until the disk is done.
pub type SyncJob = Box<dyn FnOnce() -> io::Result<()> + Send>;

/// Visits entries in order until the visitor stops.
pub type Visit<'a> = &'a mut dyn FnMut(LogId, &Body) -> ControlFlow<()>;

/// A large proposal in a journal, which has not been read yet.
#[doc(hidden)]
pub struct LargeEntry {
    pub(super) id: LogId,
    /// May wait for the disk. It does not need the journal.
    pub(super) load: Box<dyn FnOnce() -> io::Result<Payload> + Send>,
}

/// A sequence of records. Changes are visible at once, and durable when a later flush has ended.
pub trait Journal: Send + Sync {
    /// Adds an entry after the last one.
    ///
    /// # Errors
    ///
    /// Writing failed.
    fn append(&mut self, id: LogId, body: Body) -> io::Result<()>;

    /// As [`Self::append`]. A journal may leave the encoding of a large proposal to its flush.
    #[doc(hidden)]
    fn append_large(&mut self, id: LogId, proposal: Proposal) -> io::Result<()> {
        self.append(id, Body::of(&Payload::Normal(proposal)))
    }

    /// The first entry from `from` on that would be slow to [read](Self::read), unless more than
    /// `bytes_max` precede it or it is not before `to`.
    #[doc(hidden)]
    fn next_large(&self, _from: u64, _to: u64, _bytes_max: usize) -> Option<LargeEntry> {
        None
    }

    /// Whether [`Self::mark_flushes`] would change the format.
    #[doc(hidden)]
    fn can_mark_flushes(&self) -> bool {
        false
    }

    /// Continues in a format that releases below feature level 13 cannot read.
    #[doc(hidden)]
    fn mark_flushes(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// Drops the entries after `last`.
    ///
    /// # Errors
    ///
    /// Writing failed, or `last` is not in the log.
    fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()>;

    /// Drops the entries up to `upto`, which may be beyond the last one.
    ///
    /// # Errors
    ///
    /// Writing failed.
    fn purge(&mut self, upto: LogId) -> io::Result<()>;

    /// Records a vote.
    ///
    /// # Errors
    ///
    /// Writing failed.
    fn save_vote(&mut self, vote: Vote) -> io::Result<()>;

    /// Records the commit index.
    ///
    /// # Errors
    ///
    /// Writing failed.
    fn save_committed(&mut self, committed: LogId) -> io::Result<()>;

    /// Starts a flush of all changes so far. `done` is called once, from any thread, and never
    /// before this returns.
    ///
    /// # Errors
    ///
    /// The flush could not be started.
    fn flush(&mut self, done: Flushed) -> io::Result<()>;

    /// An alternative flush for at most `bytes_max` pending bytes: the caller runs the job
    /// itself, before the next flush. None where that cannot be; nothing
    /// has been done then.
    ///
    /// # Errors
    ///
    /// Writing failed.
    fn write_out(&mut self, bytes_max: usize) -> io::Result<Option<SyncJob>> {
        let _ = bytes_max;
        Ok(None)
    }

    /// Visits the entries with `from <= index < to`.
    ///
    /// # Errors
    ///
    /// Reading failed.
    fn read(&self, from: u64, to: u64, visit: Visit<'_>) -> io::Result<()>;

    /// The log's vote, commit and purge state.
    fn state(&self) -> JournalState;

    /// How many bytes the log takes.
    fn bytes(&self) -> u64;
}

/// An in-memory journal. Its disk outlives it: a new journal on the same disk sees only what was
/// flushed.
#[derive(Default)]
pub struct MemoryJournal {
    now: Contents,
    disk: MemoryDisk,
}

#[derive(Clone, Default)]
struct Contents {
    state: JournalState,
    entries: BTreeMap<u64, (LogId, Body)>,
}

/// What survives the crash of a node with a [`MemoryJournal`].
#[derive(Clone, Default)]
pub struct MemoryDisk(Arc<Mutex<Contents>>);

impl MemoryJournal {
    /// Opens what was flushed to `disk`.
    pub fn open(disk: MemoryDisk) -> Self {
        let now = disk.0.locked().clone();
        MemoryJournal { now, disk }
    }
}

impl Journal for MemoryJournal {
    fn append(&mut self, id: LogId, body: Body) -> io::Result<()> {
        self.now.entries.insert(id.index, (id, body));
        self.now.state.last = Some(id);
        Ok(())
    }

    fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.now
            .entries
            .split_off(&last.map_or(0, |id| id.index + 1));
        self.now.state.last = last.max(self.now.state.purged);
        Ok(())
    }

    fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.now.entries = self.now.entries.split_off(&(upto.index + 1));
        self.now.state.purged = self.now.state.purged.max(Some(upto));
        self.now.state.last = self.now.state.last.max(Some(upto));
        Ok(())
    }

    fn save_vote(&mut self, vote: Vote) -> io::Result<()> {
        self.now.state.vote = Some(vote);
        Ok(())
    }

    fn save_committed(&mut self, committed: LogId) -> io::Result<()> {
        self.now.state.committed = Some(committed);
        Ok(())
    }

    fn flush(&mut self, done: Flushed) -> io::Result<()> {
        *self.disk.0.locked() = self.now.clone();
        // Never call back synchronously, because the caller holds the journal's lock.
        crate::env::spawn(async move { done(Ok(())) });
        Ok(())
    }

    fn read(&self, from: u64, to: u64, visit: Visit<'_>) -> io::Result<()> {
        if from < to {
            for (id, body) in self.now.entries.range(from..to).map(|(_, entry)| entry) {
                if visit(*id, body).is_break() {
                    break;
                }
            }
        }
        Ok(())
    }

    fn state(&self) -> JournalState {
        self.now.state
    }

    fn bytes(&self) -> u64 {
        self.now
            .entries
            .values()
            .map(|(_, body)| body.0.len() as u64)
            .sum()
    }
}
