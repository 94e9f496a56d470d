//! Entries, logs and executors for unit tests.

use std::sync::{Arc, mpsc};

use bytes::Bytes;
use kvd_core::keyspace::Limits;
use kvd_core::storage::{MemoryEngine, Store};
use openraft::EntryPayload;

use super::apply::entries::executor::Executor;
use super::entry::{self, Group, GroupBuilder, Rule, Stamp};
use super::log::{FileJournal, Journal, LogStore};
use super::{Entry, Proposal, log_id};

pub(crate) fn stamp(level: u16, time_ms: u64) -> Stamp {
    Stamp {
        level,
        time_ms,
        seed: 7,
        limits: Limits::default(),
    }
}

/// A batch of one command.
pub(crate) fn group(args: &[&str]) -> Group {
    let mut group = GroupBuilder::new(Rule::Each);
    group.command(args);
    group.finish()
}

/// An entry that proposes any bytes.
pub(crate) fn entry_of(term: u64, index: u64, bytes: impl Into<Bytes>) -> Entry {
    Entry {
        log_id: log_id(term, index),
        payload: EntryPayload::Normal(Proposal::new(bytes.into())),
    }
}

/// An entry of term 1.
pub(crate) fn stamped(index: u64, stamp: Stamp, groups: &[Group]) -> Entry {
    entry_of(1, index, entry::encode(stamp, groups))
}

/// An executor over an empty memory engine.
pub(crate) fn executor() -> Executor {
    Executor::new(Arc::new(Store::new(Arc::new(MemoryEngine::new())))).unwrap()
}

/// A log that tells nobody of its failure.
pub(crate) fn log_over(journal: impl Journal + 'static) -> LogStore {
    LogStore::over(Box::new(journal), Arc::new(|_| {}))
}

/// Flushes, and waits for the end.
pub(crate) fn sync(journal: &mut FileJournal) {
    let (done, wait) = mpsc::channel();
    let done = Box::new(move |result| done.send(result).unwrap());
    journal.flush(done).unwrap();
    wait.recv().unwrap().unwrap();
}

/// An empty journal and its folder.
pub(crate) fn new_journal() -> (tempfile::TempDir, FileJournal) {
    let temp = tempfile::tempdir().unwrap();
    let journal = FileJournal::open(temp.path()).unwrap();
    (temp, journal)
}
