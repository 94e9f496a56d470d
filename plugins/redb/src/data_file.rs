//! redb's file backend, with paced writeback before each sync.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _};
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use kvd_plugin_api::{Error, ErrorKind, Result, write_out_yielding};
use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};

use crate::error::{from_redb, note_failure};
use crate::write_behind::{WriteBehind, Writeback};

/// Wraps redb's `FileBackend` and changes how it syncs.
#[derive(Debug)]
pub(crate) struct DataFile {
    inner: FileBackend,
    /// Another handle to the same file.
    file: File,
    behind: WriteBehind,
}

impl DataFile {
    /// A new file at `path`.
    pub(crate) fn create(path: &Path) -> Result<Self> {
        Self::with(OpenOptions::new().create(true).truncate(false), path)
    }

    /// Opens an existing redb file.
    pub(crate) fn open(path: &Path) -> Result<Self> {
        let file = Self::with(&mut OpenOptions::new(), path)?;
        // redb would treat an empty file as a new database.
        match file.len().map_err(from_redb)? {
            0 => Err(Error::new(ErrorKind::Corruption, "redb: the file is empty")),
            _ => Ok(file),
        }
    }

    /// Prefetches up to `bytes_max` from the start of the file, ahead of random access: reading the
    /// pages one by one is many times slower.
    pub(crate) fn read_ahead(&self, bytes_max: u64) -> Result<()> {
        let mut first = (&self.file).take(bytes_max);
        io::copy(&mut first, &mut io::sink()).map_err(from_redb)?;
        Ok(())
    }

    /// The parts not yet written to disk.
    pub(crate) fn writeback(&self) -> Arc<Writeback> {
        self.behind.writeback()
    }

    fn with(options: &mut OpenOptions, path: &Path) -> Result<Self> {
        let opened = options.read(true).write(true).open(path);
        let file = opened.map_err(from_redb)?;
        let same = file.try_clone().map_err(from_redb)?;
        // Opened separately: on a shared descriptor, an error reported here would be hidden from a
        // later sync.
        let other = File::open(path).map_err(from_redb)?;
        Ok(DataFile {
            inner: FileBackend::new(same),
            file,
            behind: WriteBehind::start(other).map_err(from_redb)?,
        })
    }
}

type BackendResult<T> = std::result::Result<T, BackendError>;

impl StorageBackend for DataFile {
    fn len(&self) -> BackendResult<u64> {
        self.inner.len().inspect_err(note_failure)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> BackendResult<()> {
        self.inner.read(offset, out).inspect_err(note_failure)
    }

    fn set_len(&self, len: u64) -> BackendResult<()> {
        self.inner.set_len(len).inspect_err(note_failure)
    }

    fn sync_data(&self) -> BackendResult<()> {
        let write_out = |piece| write_out_yielding(&self.file, piece);
        let written = self.behind.rest().try_for_each(write_out);
        written
            .map_err(BackendError::from)
            .and_then(|()| self.inner.sync_data())
            .inspect_err(note_failure)
    }

    fn write(&self, offset: u64, data: &[u8]) -> BackendResult<()> {
        self.inner.write(offset, data).inspect_err(note_failure)?;
        self.behind.written(offset, data.len());
        Ok(())
    }

    fn close(&self) -> BackendResult<()> {
        self.inner.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> BackendResult<bool> {
        self.inner.try_lock_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> BackendResult<bool> {
        self.inner.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> BackendResult<()> {
        self.inner.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> BackendResult<()> {
        self.inner.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> BackendResult<()> {
        self.inner.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> BackendResult<bool> {
        self.inner.query_lock_range(start, end)
    }
}
