//! Verification and backup of a stopped node's data.

use std::io;
use std::path::{Path, PathBuf};

use indicatif::ProgressBar;
use kvd_core::keyspace;
use kvd_core::shards::Label;
use kvd_core::storage::Store;

use super::migrate::piped;
use super::{Error, StoppedNode, fits, log_damaged, read_log, scan_of};
use crate::data_dir::DataDir;
use crate::node::OpenEngine;
use crate::raft::log::{End, Scan};
use crate::raft::snapshot;

/// The result of [`verify_data`].
#[derive(Debug, Clone)]
pub struct DataReport {
    /// The engine's name and version.
    pub backend: String,
    /// The last applied entry.
    pub applied: u64,
    /// The number of keys.
    pub keys: u64,
    /// The digest of the contents, equal to `DEBUG DIGEST` at the same applied index.
    pub digest: String,
    /// The snapshot files, all verified.
    pub snapshots: Vec<PathBuf>,
    /// The log.
    pub log: Scan,
}

/// Checks a stopped node: its log records, the engine's own integrity check, the key counters, the
/// snapshot files, and that the log and the state are consistent.
///
/// # Errors
///
/// The first inconsistency or I/O error.
pub fn verify_data(path: &Path, open_engine: &OpenEngine) -> Result<DataReport, Error> {
    let dir = DataDir::open_stopped(path)?;
    let scanned = scan_of(&dir, &mut |_| {})?;
    let mut log = scanned.scan;
    // The report includes a torn last record, whether or not a start would truncate it.
    if let (Some(reason), End::Damaged { .. }) = (&scanned.refusal, &log.end) {
        return Err(log_damaged(reason));
    }
    let state = StoppedNode::open(&dir, open_engine)?;
    let engine = state.store.engine().clone();
    match engine.verify() {
        Err(error) if error.kind() != kvd_core::storage::ErrorKind::Unsupported => {
            return Err(error.into());
        }
        _ => {}
    }
    let (keys, _) = verify_contents(&state.store, &ProgressBar::hidden())?;
    let mut snapshots = Vec::new();
    let complete = state.snapshots.complete()?;
    for (_, file) in &complete {
        snapshot::verify(file)?;
        snapshots.push(file.clone());
    }
    fits(&dir, &mut log, &state)?;
    let position = state.position();
    let report = DataReport {
        backend: format!("{} {}", engine.name(), engine.version()),
        applied: position.index(),
        keys,
        digest: state.digest()?,
        snapshots,
        log,
    };
    state.close()?;
    Ok(report)
}

/// Streams the whole keyspace as a snapshot and verifies it as a receiver would. Returns the key
/// count and the stream's checksum, which depends only on the contents and position, not on the
/// engine.
pub(super) fn verify_contents(store: &Store, bar: &ProgressBar) -> Result<(u64, [u8; 32]), Error> {
    let read = store.read().map_err(io::Error::other)?;
    let (sent, verified) = piped(read, bar, |mut pipe| keyspace::snapshot::verify(&mut pipe))?;
    let refused = |error| Error::Refused(format!("contents: {error}"));
    Ok((verified.map_err(refused)?.keys, sent.map_err(refused)?))
}

/// A snapshot that was saved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Saved {
    /// The last entry that it holds.
    pub index: u64,
    /// The number of later log entries, which the node does not know to be committed.
    pub behind: u64,
}

/// Writes the state of a stopped node, with all entries that it knows to be committed, to a new
/// snapshot file.
///
/// # Errors
///
/// The file exists, the log is damaged, or something could not be read or written.
pub fn save_snapshot(path: &Path, to: &Path, open_engine: &OpenEngine) -> Result<Saved, Error> {
    save(path, open_engine, |store| {
        snapshot::export(store, to).map(drop)
    })
    .map(|(saved, _)| saved)
}

/// As [`save_snapshot`], to a stream. It also returns the shard that the node is of.
#[doc(hidden)]
pub fn write_snapshot(
    path: &Path,
    out: &mut dyn io::Write,
    open_engine: &OpenEngine,
) -> Result<(Saved, Option<Label>), Error> {
    save(path, open_engine, |store| {
        let view = store.read().map_err(io::Error::other)?;
        match keyspace::snapshot::write(&view, view.mark(), out) {
            Err(keyspace::snapshot::StreamError::Io(error)) => Err(error),
            written => written.map(drop).map_err(io::Error::other),
        }
    })
}

fn save(
    path: &Path,
    open_engine: &OpenEngine,
    write: impl FnOnce(&Store) -> io::Result<()>,
) -> Result<(Saved, Option<Label>), Error> {
    let dir = DataDir::open_stopped(path)?;
    let mut log = read_log(&dir)?;
    let mut state = StoppedNode::open(&dir, open_engine)?;
    fits(&dir, &mut log, &state)?;
    if let Some(committed) = log.state.committed {
        state.catch_up(&log, committed.index)?;
    }
    write(&state.store)?;
    let (index, label) = (state.position().index(), state.label()?);
    state.close()?;
    let behind = log.entries.range(index + 1..).count() as u64;
    Ok((Saved { index, behind }, label))
}
