//! Rewrites the log of a stopped node.

use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::{fs, io};

use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::files::{CHUNK_BYTES, FileJournal};
use super::format::{self, Identity, OpenError};
use super::journal::{Journal, JournalState};
use super::record::Body;
use super::store::CHUNKS;
use crate::fs::sync_dir;
use crate::raft::types::LogId;

/// The contents of a new log.
pub struct Contents<'a> {
    /// The log's metadata; `last` is derived from the entries.
    pub state: JournalState,
    /// Its entries in order, the first after the purged one.
    pub entries: &'a mut dyn Iterator<Item = (LogId, Body)>,
}

/// Replaces the log in `dir`, which may be absent, by one with `contents`. The previous contents
/// are in the returned folder.
///
/// Each step is durable before the next: a crash in the middle leaves the old log in `dir` or the new
/// one, on file systems that can exchange two names.
///
/// # Errors
///
/// A file could not be written or renamed.
pub fn rebuild(
    dir: &Path,
    identity: Identity,
    contents: Contents<'_>,
) -> Result<Option<PathBuf>, OpenError> {
    let io_error = OpenError::io(dir);
    let new = dir.with_extension("new");
    remove(&new).map_err(io_error)?;
    fs::create_dir(&new).map_err(io_error)?;
    format::check(&new, identity)?;
    write(&new.join(CHUNKS), contents).map_err(io_error)?;
    sync_dir(&new).map_err(io_error)?;
    let replaced = replace(dir, &new).map_err(io_error)?;
    Ok(replaced)
}

fn write(chunks: &Path, contents: Contents<'_>) -> io::Result<()> {
    fs::create_dir(chunks)?;
    let mut journal = FileJournal::open(chunks)?;
    let JournalState {
        vote,
        committed,
        purged,
        ..
    } = contents.state;
    if let Some(purged) = purged {
        journal.purge(purged)?;
    }
    if let Some(vote) = vote {
        journal.save_vote(vote)?;
    }
    let mut flushed = 0;
    for (id, body) in contents.entries {
        journal.append(id, body)?;
        if journal.bytes() >= flushed + CHUNK_BYTES {
            flush(&mut journal)?;
            flushed = journal.bytes();
        }
    }
    if let Some(committed) = committed {
        journal.save_committed(committed)?;
    }
    flush(&mut journal)?;
    sync_dir(chunks)
}

/// Purges a stopped node's log up to an entry that its durable state includes.
pub(crate) fn purge_stopped(dir: &Path, upto: LogId) -> io::Result<()> {
    let mut journal = FileJournal::open(&dir.join(CHUNKS))?;
    journal.purge(upto)?;
    flush(&mut journal)
}

fn flush(journal: &mut FileJournal) -> io::Result<()> {
    let (done, wait) = mpsc::channel();
    journal.flush(Box::new(move |result| drop(done.send(result))))?;
    wait.recv().map_err(io::Error::other)?
}

/// Replaces `dir` with `new`.
fn replace(dir: &Path, new: &Path) -> io::Result<Option<PathBuf>> {
    let parent = dir.parent().unwrap_or(Path::new("."));
    let old = (1..)
        .map(|n| dir.with_extension(format!("old{n}")))
        .find(|old| !old.exists())
        .filter(|_| dir.exists());
    let exchanged =
        old.is_some() && renameat_with(CWD, new, CWD, dir, RenameFlags::EXCHANGE).is_ok();
    match &old {
        Some(old) if exchanged => {
            sync_dir(parent)?;
            fs::rename(new, old)?;
        }
        Some(old) => {
            fs::rename(dir, old)?;
            fs::rename(new, dir)?;
        }
        None => fs::rename(new, dir)?,
    }
    sync_dir(parent)?;
    Ok(old)
}

fn remove(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
