//! Repairing a damaged log.

use std::fs::{self, OpenOptions};
use std::path::{Path, PathBuf};

use super::{Error, StoppedNode, log_identity, scan_log};
use crate::data_dir::DataDir;
use crate::data_dir::incarnation::Incarnations;
use crate::node::OpenEngine;
use crate::raft::log::{Change, Contents, End, JournalState};
use crate::raft::{LogId, log};

/// The result of a repair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Repaired {
    /// A backup of the log, or of the part that was changed.
    pub kept: Option<PathBuf>,
    /// Bytes that were truncated, or entries that were dropped.
    pub dropped: u64,
    /// The last entry that is left; 0 for none.
    pub last: u64,
}

/// Truncates an unfinished last record. A start does so itself when the case is unambiguous.
///
/// # Errors
///
/// The log is damaged before its tail, in which case nothing is changed, or a file could not be
/// written.
pub fn drop_tail(path: &Path) -> Result<Repaired, Error> {
    let (_dir, scan) = scan_log(path, &mut |_| {})?;
    let last = scan.state.last.map_or(0, |id| id.index);
    match scan.end {
        End::Whole => Ok(Repaired {
            kept: None,
            dropped: 0,
            last,
        }),
        End::Damaged {
            file,
            offset,
            reason,
        } => Err(Error::Refused(format!(
            "{} is damaged at byte {offset}: {reason}; this is not a torn write, and nothing \
             was changed",
            file.display()
        ))),
        End::Torn {
            file,
            offset,
            bytes,
        } => {
            let kept = file.with_extension("wal.bak");
            fs::copy(&file, &kept)?;
            fs::File::open(&kept)?.sync_all()?;
            let chunk = OpenOptions::new().write(true).open(&file)?;
            chunk.set_len(offset)?;
            chunk.sync_all()?;
            Ok(Repaired {
                kept: Some(kept),
                dropped: bytes,
                last,
            })
        }
    }
}

/// The last entry that a stopped node's engine holds, which no change of the log can take back.
#[doc(hidden)]
pub fn applied_index(path: &Path, open_engine: &OpenEngine) -> Result<u64, Error> {
    let dir = DataDir::open_stopped(path)?;
    let state = StoppedNode::open(&dir, open_engine)?;
    let index = state.position().index();
    state.close()?;
    Ok(index)
}

/// Drops all entries from `index` on, and any damage after them. Acknowledged writes may be lost.
///
/// The node's incarnations are cleared, so its old cluster treats it as a stale copy and does not
/// let it vote.
///
/// # Errors
///
/// An entry before `index` cannot be read, or was purged. Or a file could not be written.
pub fn drop_from(path: &Path, index: u64) -> Result<Repaired, Error> {
    // Readable entries after a missing one are dropped too, and are not in the scan.
    let mut end = None;
    let (mut dir, scan) = scan_log(path, &mut |record| match record.change {
        Change::Append(id, _) => end = Some(id),
        Change::Truncate(last) | Change::State(JournalState { last, .. }) => end = last,
        Change::Vote(_) | Change::Commit(_) | Change::Purge(_) => {}
    })?;
    let next = |id: Option<LogId>| id.map_or(0, |id| id.index + 1);
    let purged = scan.state.purged;
    let first = next(purged);
    if index < first {
        return Err(Error::Refused(format!(
            "entry {index} was purged: the log begins with entry {first}"
        )));
    }
    let unreadable = next(scan.state.last.max(purged));
    // Entry 0 holds only the first membership.
    if index > unreadable.max(1) {
        return Err(Error::Refused(format!(
            "entry {unreadable} cannot be read: some entries before {index} are missing"
        )));
    }
    let mut entries: Vec<_> = scan.entries.into_values().collect();
    entries.retain(|(id, _)| id.index < index);
    let last = entries.last().map(|(id, _)| *id).max(purged);
    let dropped = next(end).saturating_sub(index);
    dir.update(|identity| identity.incarnations = Incarnations::default())?;
    let contents = Contents {
        state: JournalState {
            vote: scan.highest_vote,
            last,
            committed: scan.state.committed.min(last),
            purged,
        },
        entries: &mut entries.into_iter(),
    };
    let kept = log::rebuild(&dir.log(), log_identity(&dir), contents)?;
    Ok(Repaired {
        kept,
        dropped,
        last: last.map_or(0, |id| id.index),
    })
}
