//! Background writeback of tables while they are written.
//!
//! The tree syncs a table only when it is complete, which delays the Raft log's syncs. A thread
//! follows the growing files, so that little is left for that sync.

use std::collections::HashSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, SystemTime};

use kvd_plugin_api::write_out_yielding;

/// The tree's subdirectory for tables.
const TABLES: &str = "tables";

/// This many bytes are written at a time.
const PIECE: u64 = 512 << 10;

/// The polling interval while tables are being written.
const PERIOD: Duration = Duration::from_millis(10);

/// A table that has not grown for this many polls is complete.
const COMPLETE_AFTER: u32 = 100;

/// The writeback thread, which sleeps while no table is being written.
pub(crate) struct WriteBehind {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    work: Mutex<Work>,
    changed: Condvar,
}

#[derive(Default)]
struct Work {
    /// The number of threads that are writing tables.
    makers: usize,
    stop: bool,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Work> {
        self.work.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn serve(&self, mut tables: Tables) {
        let mut work = self.lock();
        while !work.stop {
            if work.makers == 0 {
                tables.growing.clear();
                work = { self.changed.wait(work) }.unwrap_or_else(PoisonError::into_inner);
                continue;
            }
            drop(work);
            // A failure here also fails the tree's own sync.
            let _ = tables.look();
            tables.write_out();
            let waited = self.changed.wait_timeout(self.lock(), PERIOD);
            work = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
    }
}

impl WriteBehind {
    /// Starts watching the tables of the tree in `dir`. No table may be in progress.
    #[expect(
        clippy::disallowed_methods,
        reason = "it lives as long as the tree, and a plugin owns its threads"
    )]
    pub(crate) fn start(dir: &Path) -> io::Result<Self> {
        let shared = Arc::new(Shared::default());
        let mut tables = Tables::new(dir.join(TABLES));
        tables.look()?;
        tables.growing.clear();
        let served = Arc::clone(&shared);
        let thread = thread::Builder::new().name("fjall-write".to_owned());
        Ok(WriteBehind {
            thread: Some(thread.spawn(move || served.serve(tables))?),
            shared,
        })
    }

    /// Writes back growing tables until the guard is dropped.
    pub(crate) fn follow(&self) -> Following<'_> {
        self.shared.lock().makers += 1;
        self.shared.changed.notify_all();
        Following(&self.shared)
    }
}

impl Drop for WriteBehind {
    fn drop(&mut self) {
        self.shared.lock().stop = true;
        self.shared.changed.notify_all();
        if let Some(thread) = self.thread.take() {
            // It does not panic, and nothing depends on it.
            drop(thread.join());
        }
    }
}

/// A guard that is held while tables are being written.
pub(crate) struct Following<'a>(&'a Shared);

impl Drop for Following<'_> {
    fn drop(&mut self) {
        self.0.lock().makers -= 1;
    }
}

/// The tracked state of the tree's folder.
struct Tables {
    dir: PathBuf,
    /// The folder's modification time and file names at the last listing.
    changed: Option<SystemTime>,
    known: HashSet<OsString>,
    growing: Vec<Growing>,
}

struct Growing {
    file: File,
    /// The bytes written back so far, in whole pieces.
    done: u64,
    /// The number of polls that found no new data.
    rested: u32,
}

impl Tables {
    fn new(dir: PathBuf) -> Self {
        Tables {
            dir,
            changed: None,
            known: HashSet::new(),
            growing: Vec::new(),
        }
    }

    /// Finds new tables.
    fn look(&mut self) -> io::Result<()> {
        let changed = fs::metadata(&self.dir)?.modified()?;
        if self.changed == Some(changed) {
            return Ok(());
        }
        let names = fs::read_dir(&self.dir)?;
        let names: HashSet<OsString> = { names.filter_map(|entry| entry.ok()) }
            .map(|entry| entry.file_name())
            .collect();
        for name in names.difference(&self.known) {
            // It may be gone already.
            if let Ok(file) = File::open(self.dir.join(name)) {
                self.growing.push(Growing {
                    file,
                    done: 0,
                    rested: 0,
                });
            }
        }
        (self.known, self.changed) = (names, Some(changed));
        Ok(())
    }

    fn write_out(&mut self) {
        self.growing
            .retain_mut(|table| table.write_out().is_ok() && table.rested < COMPLETE_AFTER);
    }
}

impl Growing {
    /// Writes back the newly appended data.
    fn write_out(&mut self) -> io::Result<()> {
        let end = self.file.metadata()?.len() / PIECE * PIECE;
        if end <= self.done {
            self.rested += 1;
            return Ok(());
        }
        for at in (self.done..end).step_by(PIECE as usize) {
            write_out_yielding(&self.file, at..at + PIECE)?;
        }
        (self.done, self.rested) = (end, 0);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_that_grow_are_followed_until_they_are_complete() {
        let temp = tempfile::tempdir().unwrap();
        let old = temp.path().join("1");
        fs::write(&old, vec![0; 3 * PIECE as usize]).unwrap();
        let mut tables = Tables::new(temp.path().to_owned());
        tables.look().unwrap();
        tables.growing.clear();
        // The folder's modification time may be too coarse to change at once.
        while tables.growing.is_empty() {
            let new = tempfile::NamedTempFile::new_in(temp.path()).unwrap();
            new.as_file().set_len(PIECE * 5 / 2).unwrap();
            new.keep().unwrap();
            tables.look().unwrap();
        }
        tables.growing.truncate(1);
        tables.write_out();
        assert_eq!(tables.growing[0].done, 2 * PIECE);
        for _ in 0..COMPLETE_AFTER {
            assert_eq!(tables.growing.len(), 1);
            tables.write_out();
        }
        assert!(tables.growing.is_empty());
    }
}
