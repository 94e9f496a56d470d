//! Snapshot files. A snapshot is spooled to a file before it is sent or installed.
//!
//! ```text
//! snapshots/out-N.tmp               being sent; dropped when it was
//! snapshots/in-N.tmp                being received; worthless after a crash
//! snapshots/INDEX-TERM.snap         complete, verified and synced
//! ```
//!
//! A complete file from a leader stays until the log has moved past it, because it is the only
//! proof that a state ahead of the log is legitimate. With a volatile engine, a restart begins from
//! the newest complete file.

pub mod spool;
pub(crate) mod writeback;

use std::fs::{File, OpenOptions};
use std::io::{BufReader, BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fs, io};

use kvd_core::crash_point;
use kvd_core::keyspace::snapshot;
use kvd_core::shards::Label;
use kvd_core::storage::{Mark, ReadView, Store};

use self::spool::{SnapshotMeta, SnapshotSink, Spool, SpoolWriter};
use self::writeback::{WritebackFile, write_back_all};
use super::types::LogId;
use crate::env::NotingProgress;
use crate::fs::sync_dir;
use crate::raft::apply::position::Position;

/// The snapshot metadata for a position.
pub fn meta_of(position: &Position) -> SnapshotMeta {
    SnapshotMeta {
        last_log_id: position.log_id,
        last_membership: position.membership.clone(),
    }
}

/// A node's directory of snapshot files.
#[derive(Debug)]
pub struct SnapshotDir {
    path: PathBuf,
    next: AtomicU64,
}

impl SnapshotDir {
    /// Opens the directory and removes partial files left by a crash.
    ///
    /// # Errors
    ///
    /// It could not be read, or a file could not be removed.
    pub fn open(path: &Path) -> io::Result<Self> {
        for file in fs::read_dir(path)? {
            let file = file?.path();
            if file.extension().is_some_and(|extension| extension == "tmp") {
                fs::remove_file(file)?;
            }
        }
        // The last process may have ended between a file's rename and this sync.
        sync_dir(path)?;
        Ok(SnapshotDir {
            path: path.to_owned(),
            next: AtomicU64::new(0),
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The complete files, oldest first, with the indices they end at.
    ///
    /// # Errors
    ///
    /// The directory could not be read.
    pub fn complete(&self) -> io::Result<Vec<(u64, PathBuf)>> {
        let mut found = Vec::new();
        for file in fs::read_dir(&self.path)? {
            let file = file?.path();
            let index = file
                .file_name()
                .and_then(|name| name.to_str())
                .and_then(|name| name.strip_suffix(".snap"))
                .and_then(|name| name.split('-').next())
                .and_then(|index| index.parse().ok());
            if let Some(index) = index {
                found.push((index, file));
            }
        }
        found.sort();
        Ok(found)
    }

    /// Writes the contents of `view` to a temporary file.
    ///
    /// # Errors
    ///
    /// The engine could not be read or the file not written.
    pub fn spool_out(&self, view: ReadView) -> io::Result<(Position, Spool)> {
        write(view, &self.temporary("out"))
    }

    /// Lets `write` fill an unbuffered temporary file from `store`.
    pub(crate) fn spool_with<T>(
        &self,
        store: &Store,
        write: impl FnOnce(&mut dyn Write) -> io::Result<T>,
    ) -> io::Result<(T, Spool)> {
        let mut spool = Spool::temporary(self.temporary("out"), 0);
        let mut file = WritebackFile::of_read(create(&spool.path)?, store.views_block_stores());
        let result = file.work().run(|| write(&mut file))?;
        spool.bytes = file.len();
        Ok((result, spool))
    }

    /// Makes a temporary snapshot file durable under its final name, and removes older ones.
    ///
    /// # Errors
    ///
    /// Syncing or renaming failed.
    pub fn keep(&self, position: &Position, spool: Spool) -> io::Result<()> {
        let kept = self.finish(position, spool)?;
        crash_point!("keep_before_pruning");
        for (index, path) in self.complete()? {
            if index < position.index() && path != kept.path {
                // Readers that have the file open are unaffected.
                fs::remove_file(path)?;
                crash_point!("keep_pruned");
            }
        }
        Ok(())
    }

    /// Verifies a file on the same file system and moves it into this directory as a complete
    /// snapshot.
    ///
    /// # Errors
    ///
    /// The file is damaged, or syncing or renaming failed.
    pub fn take_in(&self, spool: Spool) -> io::Result<Spool> {
        let mark = verify(&spool.path)?;
        let position = Position::from_mark(&mark).map_err(io::Error::other)?;
        self.finish(&position, spool)
    }

    fn finish(&self, position: &Position, mut spool: Spool) -> io::Result<Spool> {
        crash_point!("spool_sync_before");
        let file = File::open(&spool.path)?;
        write_back_all(&file)?;
        file.sync_all()?;
        crash_point!("spool_sync_after");
        let term = position.log_id.map_or(0, |id| id.leader_id.term);
        let path = self
            .path
            .join(format!("{:020}-{term}.snap", position.index()));
        fs::rename(&spool.path, &path)?;
        crash_point!("spool_renamed");
        sync_dir(&self.path)?;
        crash_point!("spool_finished");
        spool.keep = true;
        Ok(Spool::kept(path, spool.bytes))
    }

    fn temporary(&self, kind: &str) -> PathBuf {
        self.path.join(format!(
            "{kind}-{}.tmp",
            self.next.fetch_add(1, Ordering::Relaxed)
        ))
    }
}

/// This much is written at a time, in bytes.
const BUFFER: usize = 256 << 10;

fn create(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    let options = options.create_new(true).write(true).mode(0o600);
    options.open(path).map_err(|error| named(path, &error))
}

/// Adds the file's path to an error.
fn named(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Writes the contents of `view` to a new file, which is deleted when the spool is dropped.
fn write(view: ReadView, path: &Path) -> io::Result<(Position, Spool)> {
    let file = WritebackFile::of_read(create(path)?, view.needs_before_images());
    let mut out = BufWriter::with_capacity(BUFFER, file);
    // From here on, any failure deletes the file.
    let mut spool = Spool::temporary(path.to_owned(), 0);
    crash_point!("spool_created");
    let position = Position::from_mark(view.mark()).map_err(io::Error::other)?;
    let work = out.get_ref().work();
    let written = work.run(|| snapshot::write(&view, view.mark(), &mut out));
    written.map_err(io::Error::other)?;
    drop(view);
    out.flush()?;
    spool.bytes = out.get_ref().len();
    crash_point!("spool_written");
    Ok((position, spool))
}

/// Writes the current state of `store` durably to a new, permanent file.
///
/// # Errors
///
/// The file exists, the engine could not be read or the file not written.
pub fn export(store: &Store, path: &Path) -> io::Result<Position> {
    let view = store.read().map_err(io::Error::other)?;
    let (position, mut spool) = write(view, path)?;
    File::open(path)?.sync_all()?;
    std::path::absolute(path)?
        .parent()
        .map_or(Ok(()), sync_dir)?;
    spool.keep = true;
    Ok(position)
}

/// Moves a temporary file to `path`, which may be on another file system, and syncs its contents.
pub(crate) fn relocate(spool: Spool, path: PathBuf) -> io::Result<Spool> {
    let moved = Spool::temporary(path, spool.bytes);
    match fs::rename(&spool.path, &moved.path) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            // If an existing file cannot be removed, `create` reports it.
            let _ = fs::remove_file(&moved.path);
            let mut input = BufReader::with_capacity(BUFFER, File::open(&spool.path)?);
            io::copy(&mut input, &mut WritebackFile::new(create(&moved.path)?))?;
        }
        renamed => renamed?,
    }
    File::open(&moved.path)?.sync_all()?;
    Ok(moved)
}

/// Verifies a snapshot file and replaces the contents of `store` by it.
///
/// # Errors
///
/// The file is damaged (nothing is replaced then), or the engine failed.
pub fn install(path: &Path, store: &Store) -> io::Result<Position> {
    let mark = verify(path)?;
    replace(File::open(path)?, &mark, store)
}

/// Like [`install`], but returns `None` unless the snapshot is newer than the state, which ends at
/// `own`.
///
/// # Errors
///
/// As for [`install`]; or the snapshot contradicts the state.
pub fn install_beyond(
    own: Option<LogId>,
    path: &Path,
    store: &Store,
) -> io::Result<Option<Position>> {
    let mark = verify(path)?;
    let offered = Position::from_mark(&mark).map_err(io::Error::other)?.log_id;
    if offered <= own {
        return Ok(None);
    }
    let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
    if own.is_some() && index(offered) <= index(own) {
        return Err(io::Error::other(format!(
            "a snapshot that ends at {offered:?} contradicts the state, which ends at {own:?}"
        )));
    }
    replace(File::open(path)?, &mark, store).map(Some)
}

/// Replaces the contents of `store` by those of a file that was verified.
pub(crate) fn replace(file: impl io::Read, mark: &Mark, store: &Store) -> io::Result<Position> {
    let position = Position::from_mark(mark).map_err(io::Error::other)?;
    let file = BufReader::with_capacity(BUFFER, file);
    let mut feed = snapshot::Entries::open(file).map_err(io::Error::other)?;
    store.replace(&mut feed, mark).map_err(io::Error::other)?;
    Ok(position)
}

/// Reads a whole snapshot file and checks everything in it; returns the mark of its state.
///
/// # Errors
///
/// It is damaged, or could not be read.
pub fn verify(path: &Path) -> io::Result<Mark> {
    Ok(verify_through(path, NotingProgress)?.mark)
}

/// As [`verify`], and returns the replicated time, the number of keys and the shard too.
#[doc(hidden)]
pub fn describe(path: &Path) -> io::Result<(Mark, u64, u64, Option<Label>)> {
    let (header, label) = check_file(path, |file| Label::verify(&mut NotingProgress(file)))?;
    let time_ms = Position::time_of(&header.mark);
    Ok((header.mark, time_ms, header.keys, label))
}

/// As [`verify`], reading through an adapter such as a progress bar.
pub(crate) fn verify_through<R: io::Read>(
    path: &Path,
    adapter: impl FnOnce(File) -> R,
) -> io::Result<snapshot::Header> {
    check_file(path, |file| {
        snapshot::verify(&mut BufReader::with_capacity(BUFFER, adapter(file)))
    })
}

fn check_file<T>(
    path: &Path,
    check: impl FnOnce(File) -> Result<T, snapshot::StreamError>,
) -> io::Result<T> {
    let file = File::open(path).map_err(|error| named(path, &error))?;
    check(file).map_err(|error| {
        let error = io::Error::new(io::ErrorKind::InvalidData, error.to_string());
        named(path, &error)
    })
}

impl SnapshotSink for Arc<SnapshotDir> {
    fn begin(&self, meta: &SnapshotMeta, _: u64) -> io::Result<Box<dyn SpoolWriter>> {
        let path = self.temporary("in");
        let out = BufWriter::with_capacity(BUFFER, WritebackFile::new(create(&path)?));
        Ok(Box::new(Receiving {
            dir: self.clone(),
            meta: meta.clone(),
            out,
            spool: Spool::temporary(path, 0),
        }))
    }
}

struct Receiving {
    dir: Arc<SnapshotDir>,
    meta: SnapshotMeta,
    out: BufWriter<WritebackFile>,
    spool: Spool,
}

impl SpoolWriter for Receiving {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.spool.bytes += bytes.len() as u64;
        self.out.write_all(bytes)
    }

    fn finish(mut self: Box<Self>) -> io::Result<Spool> {
        self.out.flush()?;
        let mark = verify(&self.spool.path)?;
        let position = Position::from_mark(&mark).map_err(io::Error::other)?;
        if position.log_id != self.meta.last_log_id {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!(
                    "snapshot ends at {:?}, announced {:?}",
                    position.log_id, self.meta.last_log_id
                ),
            ));
        }
        let Receiving { dir, spool, .. } = *self;
        dir.finish(&position, spool)
    }
}
