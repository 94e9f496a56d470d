//! Maintenance of a stopped node: verification, backup, restore, repair and engine migration.
//!
//! Each operation locks the data directory, so it fails while the node runs. None of them prints,
//! except through the progress bars that its caller supplies.

#[doc(hidden)]
pub mod archive;
mod compact;
mod migrate;
mod new_cluster;
mod new_node;
mod repair;
mod verify;

use std::io;
use std::path::Path;
use std::sync::Arc;

use kvd_core::keyspace::{Failure, View};
use kvd_core::shards::Label;
use kvd_core::storage::{self, Budget, Caps, Store};
use openraft::EntryPayload;

pub use self::compact::{Compacted, compact_data};
pub use self::migrate::{Migrated, Place, migrate, migrate_with_progress};
pub use self::new_cluster::{
    Reborn, force_new_cluster, force_with_label, restore_snapshot, restore_with_progress,
};
#[doc(hidden)]
pub use self::new_node::NewNode;
pub use self::repair::{Repaired, applied_index, drop_from, drop_tail};
pub use self::verify::{DataReport, Saved, save_snapshot, verify_data, write_snapshot};
use crate::data_dir::{DataDir, DataDirError, Stage, open_tracked};
use crate::env::MemoryLimits;
use crate::node::OpenEngine;
use crate::raft::apply::entries::executor::{Executor, Stop};
use crate::raft::apply::position::Position;
use crate::raft::apply::state_machine;
use crate::raft::snapshot::SnapshotDir;
use crate::raft::{Entry, LogId, log};

/// The number of entries applied in one batch.
const ENTRIES_AT_ONCE: usize = 1024;

/// The bytes of entries applied in one batch of a long replay.
const BYTES_AT_ONCE: usize = 256 << 10;

/// The most memory for values and unflushed changes during a replay.
const TABLE_BYTES_MAX: u64 = 512 << 20;

/// Flushes take most of a replay's time, so nearly all of the table is for unflushed changes.
fn replay_budget() -> Budget {
    let limits = MemoryLimits::current();
    let shares = [limits.machine, limits.cgroup].into_iter().flatten();
    let total = shares
        .map(|bytes| bytes / 3)
        .fold(TABLE_BYTES_MAX, u64::min) as usize;
    Budget {
        total,
        cache: total,
        unflushed: total / 8 * 7,
    }
}

/// The failure of an offline operation.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The directory.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The engine.
    #[error("backend: {0}")]
    Engine(#[from] storage::Error),
    /// The log.
    #[error(transparent)]
    Log(#[from] log::OpenError),
    /// The log and the state are inconsistent.
    #[error(transparent)]
    Restart(#[from] log::RestartError),
    /// A file.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The directory's contents do not allow the operation.
    #[error("{0}")]
    Refused(String),
}

impl From<Stop> for Error {
    fn from(stop: Stop) -> Self {
        match stop {
            Stop::Engine(error) => Error::Engine(error),
            Stop::Entry { .. } => Error::Refused(stop.to_string()),
        }
    }
}

fn engine_failed(failure: Failure) -> Error {
    match failure {
        Failure::Engine(error) => Error::Engine(error),
        Failure::WrongType | Failure::TooLarge { .. } => Error::Refused(failure.to_string()),
    }
}

/// The opened state of a stopped node.
struct StoppedNode {
    store: Arc<Store>,
    snapshots: Arc<SnapshotDir>,
    executor: Executor,
}

impl StoppedNode {
    /// Opens the engine and the snapshots, and finishes an interrupted snapshot installation.
    fn open(dir: &DataDir, open_engine: &OpenEngine) -> Result<Self, Error> {
        let engine = open_tracked(&dir.engine(), &**open_engine)?;
        let store = Arc::new(Store::new(engine));
        let snapshots = Arc::new(SnapshotDir::open(&dir.snapshots())?);
        state_machine::recover(&store, &snapshots)?;
        let executor = Executor::new(store.clone()).map_err(io::Error::other)?;
        Ok(StoppedNode {
            store,
            snapshots,
            executor,
        })
    }

    /// Persists the current state, in a snapshot if the engine is volatile.
    fn make_durable(&self) -> io::Result<()> {
        if self.store.engine().caps().contains(Caps::DURABLE) {
            self.store.sync().map_err(io::Error::other)?;
            for (_, file) in self.snapshots.complete()? {
                std::fs::remove_file(file)?;
            }
            return Ok(());
        }
        let view = self.store.read().map_err(io::Error::other)?;
        let (position, spool) = self.snapshots.spool_out(view)?;
        self.snapshots.keep(&position, spool)
    }

    /// Applies the unapplied log entries up to `end`, and returns their number.
    fn catch_up(&mut self, log: &log::Scan, end: u64) -> Result<u64, Error> {
        let from = self.position().next_index();
        let entries = log.entries.range(from..).map(|(_, entry)| entry);
        let entries: Vec<_> = entries.take_while(|(id, _)| id.index <= end).collect();
        for some in entries.chunks(ENTRIES_AT_ONCE) {
            let some = some.iter().map(|(id, body)| {
                body.payload().map(|payload| Entry {
                    log_id: *id,
                    payload,
                })
            });
            let some: Vec<Entry> = some.collect::<Result<_, _>>()?;
            self.apply(&some)?;
        }
        Ok(entries.len() as u64)
    }

    fn apply(&mut self, entries: &[Entry]) -> Result<(), Error> {
        let mut entries = entries.iter();
        loop {
            self.executor.apply_some(&mut entries)?;
            self.store.store_all()?;
            if entries.len() == 0 {
                return Ok(());
            }
        }
    }

    /// Flushes only when the store's budget requires it.
    fn apply_unflushed(&mut self, entries: &[Entry]) -> Result<(), Error> {
        let mut rest = entries;
        while !rest.is_empty() {
            let mut bytes = 0;
            let some = rest.iter().take_while(|entry| {
                let fits = bytes < BYTES_AT_ONCE;
                if let EntryPayload::Normal(proposal) = &entry.payload {
                    bytes += proposal.bytes.len();
                }
                fits
            });
            rest = &rest[self.executor.apply_some(some)?.len()..];
            self.flush_if_full()?;
        }
        Ok(())
    }

    fn flush_if_full(&self) -> Result<(), Error> {
        self.store.tidy();
        let counters = self.store.counters();
        if counters.unflushed.bytes > counters.unflushed_bytes_max {
            self.store.sync()?;
        } else {
            self.store.tend()?;
        }
        Ok(())
    }

    fn position(&self) -> &Position {
        self.executor.position()
    }

    /// Equal to `DEBUG DIGEST` at the same applied index.
    fn digest(&self) -> Result<String, Error> {
        let (read, time_ms) = (self.store.read()?, self.position().time_ms);
        let digest = View::new(&read, time_ms, time_ms).and_then(|view| view.digest());
        Ok(kvd_core::hex::text(&digest.map_err(engine_failed)?))
    }

    /// The shard that the applied entries make it.
    fn label(&self) -> Result<Option<Label>, Error> {
        let read = self.store.read()?;
        let label = View::new(&read, 0, 0).and_then(|view| Label::of(&view));
        label.map_err(engine_failed)
    }

    fn close(self) -> io::Result<()> {
        self.store.engine().close().map_err(io::Error::other)
    }
}

/// Scans a directory's log and passes each record to `visit`.
///
/// # Errors
///
/// The path is not a data directory, the directory is in use, the log is another node's, or a file
/// could not be read.
pub fn scan_log(
    path: &Path,
    visit: &mut dyn FnMut(&log::Record),
) -> Result<(DataDir, log::Scan), Error> {
    let dir = DataDir::open_stopped(path)?;
    let scan = scan_of(&dir, visit)?.scan;
    Ok((dir, scan))
}

/// Runs the part of the startup check that does not depend on the engine.
#[doc(hidden)]
pub fn check_log_alone(dir: &DataDir, log: &log::Scan) -> Result<(), Error> {
    // A state that ends where the log begins always fits it.
    match check_restart(dir, log, log.state.purged, None) {
        Err(log::RestartError::Lost) => Err(Error::Refused(
            "this node is a member of its cluster, but its log has no entries: they were lost"
                .to_owned(),
        )),
        checked => Ok(checked?),
    }
}

fn log_identity(dir: &DataDir) -> log::Identity {
    log::Identity {
        cluster: dir.identity().cluster,
        group: 0,
        node: dir.identity().node,
    }
}

fn scan_of(dir: &DataDir, visit: &mut dyn FnMut(&log::Record)) -> Result<log::Scanned, Error> {
    // An interrupted recovery may have written the log of the new cluster already.
    let owner = (!dir.identity().rebuilding).then(|| log_identity(dir));
    Ok(log::scan_of(&dir.log(), owner, visit)?)
}

/// Reads a directory's log, unless a start would refuse it.
fn read_log(dir: &DataDir) -> Result<log::Scan, Error> {
    let scanned = scan_of(dir, &mut |_| {})?;
    match scanned.refusal {
        Some(reason) => Err(log_damaged(&reason)),
        None => Ok(scanned.scan),
    }
}

fn log_damaged(reason: &str) -> Error {
    Error::Refused(format!("the log is damaged: {reason}"))
}

/// Runs the startup check that the log and the state are consistent. Like a start, it first drops
/// the entries that an installed snapshot contradicts, but only from `log`.
fn fits(dir: &DataDir, log: &mut log::Scan, state: &StoppedNode) -> Result<(), Error> {
    let applied = state.position().log_id;
    let newest_spool = state.snapshots.complete()?.last().map(|(index, _)| *index);
    if let Some(applied) = applied.filter(|id| newest_spool == Some(id.index)) {
        let own = log.entries.get(&applied.index).map(|(id, _)| *id);
        if let Some(kept) = log::kept_after_snapshot(&log.state, own, applied) {
            log.entries.retain(|_, (id, _)| Some(*id) <= kept);
            log.state.last = kept;
        }
    }
    let next = state.position().next_index();
    if log.state.purged.is_none() && log.entries.keys().next() > Some(&next) {
        return Err(log_damaged(&format!("entry {next} is missing")));
    }
    Ok(check_restart(dir, log, applied, newest_spool)?)
}

fn check_restart(
    dir: &DataDir,
    log: &log::Scan,
    applied: Option<LogId>,
    newest_spool: Option<u64>,
) -> Result<(), log::RestartError> {
    log::check_restart(&log::RestartState {
        applied,
        purged: log.state.purged,
        last: log.state.last,
        committed: log.state.committed,
        vote: log.state.vote,
        newest_spool,
        member: dir.identity().stage == Stage::Founded,
    })
}
