//! Adds the syncs that sled omits.
//!
//! On Linux sled flushes with `sync_file_range`, which covers neither the disk's cache nor the
//! file's length, and it never syncs blob files. Its recovery skips what it cannot read, so a power
//! loss could silently drop synced entries.
//!
//! `build.rs` makes the linker redirect three calls here. Blobs are synced before the log is
//! written, and `sync_file_range` becomes `fdatasync`. Failures of these and of `fsync` are
//! recorded, because sled ignores some and hangs after others. On other systems sled calls `fsync`
//! itself, and blobs are synced only by the plugin's `sync`.

use std::collections::HashMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

/// The synced blob files (large values) and their lengths. A blob that has grown since was still
/// being written.
type Blobs = HashMap<OsString, u64>;

/// The tracked state of an open sled directory.
#[derive(Default)]
struct Known {
    synced: Blobs,
    /// The errno of the first failed sync of one of its files.
    failed: Option<i32>,
    /// The directory was replaced and will be removed.
    is_replaced: bool,
}

static KNOWN: LazyLock<Mutex<HashMap<PathBuf, Known>>> = LazyLock::new(Mutex::default);

fn known() -> MutexGuard<'static, HashMap<PathBuf, Known>> {
    KNOWN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// How often a caller waiting for sled checks whether the wait can still succeed.
const LOOK: Duration = Duration::from_millis(100);

/// The number of intercepted log syncs.
#[cfg(all(test, wrapped))]
pub(crate) static LOG_SYNCS: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);

/// Tracks a sled directory's blobs and sync failures until it is dropped.
pub(crate) struct Watched(PathBuf);

impl Watched {
    pub(crate) fn new(dir: &Path) -> io::Result<Self> {
        let dir = dir.canonicalize()?;
        known().insert(dir.clone(), Known::default());
        Ok(Watched(dir))
    }

    /// How many files were synced.
    #[cfg(test)]
    pub(crate) fn synced(&self) -> usize {
        known().get(&self.0).map_or(0, |known| known.synced.len())
    }

    /// Marks the directory as replaced. sled writes once more on drop; that write needs no sync,
    /// and its failure must not stop the node.
    pub(crate) fn replaced(&self) {
        if let Some(known) = known().get_mut(&self.0) {
            known.is_replaced = true;
        }
    }

    /// Fails if any caller's sync has failed: the kernel reports a write-back error only once.
    pub(crate) fn check(&self) -> io::Result<()> {
        let Some(error) = known().get(&self.0).and_then(|known| known.failed) else {
            return Ok(());
        };
        let error = io::Error::from_raw_os_error(error);
        let told = format!("an earlier sync failed: {error}");
        Err(io::Error::new(error.kind(), told))
    }

    /// Runs `work` on a new thread, and abandons it if a sync fails meanwhile: sled may then hang,
    /// because it loses the error.
    pub(crate) fn unless_failed<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let (done, wait) = mpsc::channel();
        let run = move || drop(done.send(work()));
        #[expect(
            clippy::disallowed_methods,
            reason = "it has to outlive its waiter, and a plugin owns its threads"
        )]
        thread::Builder::new()
            .name("kvd-sled-flush".to_owned())
            .spawn(run)?;
        loop {
            match wait.recv_timeout(LOOK) {
                Ok(result) => return Ok(result),
                Err(RecvTimeoutError::Timeout) => self.check()?,
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(io::Error::other("sled's flush panicked"));
                }
            }
        }
    }

    /// Its path as the kernel reports it.
    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        known().remove(&self.0);
    }
}

/// Syncs the unsynced blob files and their directory.
pub(crate) fn sync_blobs(dir: &Path) -> io::Result<()> {
    if known().get(dir).is_some_and(|known| known.is_replaced) {
        return Ok(());
    }
    let blobs = dir.join("blobs");
    let entries = match fs::read_dir(&blobs) {
        // It has since been replaced entirely and is no longer needed.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    let mut found = Blobs::new();
    for entry in entries {
        let entry = entry?;
        match entry.metadata() {
            Ok(meta) => drop(found.insert(entry.file_name(), meta.len())),
            // Removed since, because nothing needs it any more.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    if let Some(Known { synced, .. }) = known().get_mut(dir) {
        synced.retain(|name, bytes| found.get(name) == Some(bytes));
        found.retain(|name, _| !synced.contains_key(name));
    }
    if found.is_empty() {
        return Ok(());
    }
    for name in found.keys() {
        match File::open(blobs.join(name)) {
            Ok(file) => file.sync_all()?,
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    File::open(&blobs)?.sync_all()?;
    if let Some(Known { synced, .. }) = known().get_mut(dir) {
        synced.extend(found);
    }
    Ok(())
}

/// Whether a file belongs to a replaced directory.
#[cfg(wrapped)]
fn is_replaced(file: &Path) -> bool {
    let of = |(dir, known): (&PathBuf, &Known)| known.is_replaced && file.starts_with(dir);
    known().iter().any(of)
}

#[cfg(wrapped)]
#[expect(unsafe_code, reason = "wraps functions of the C library")]
mod wrapped {
    use std::ffi::{c_int, c_uint, c_void};
    use std::io;
    use std::panic::catch_unwind;
    use std::path::PathBuf;

    use super::{is_replaced, known, sync_blobs};

    fn path_of(file: c_int) -> io::Result<PathBuf> {
        std::fs::read_link(format!("/proc/self/fd/{file}"))
    }

    /// Whether this file's directory was replaced, so that a sync is unnecessary.
    fn is_needless(file: c_int) -> bool {
        catch_unwind(|| path_of(file).is_ok_and(|path| is_replaced(&path))).unwrap_or(false)
    }

    /// Records a failed call on this file, and sets `errno`.
    fn fail(file: c_int, error: &io::Error) {
        let number = error.raw_os_error().unwrap_or(libc::EIO);
        if number != libc::EINTR {
            let noted = catch_unwind(|| {
                let path = path_of(file)?;
                for (dir, known) in known().iter_mut() {
                    if path.starts_with(dir) {
                        known.failed.get_or_insert(number);
                    }
                }
                io::Result::Ok(())
            });
            // If the failure cannot be attributed, the caller still sees it.
            drop(noted);
        }
        // SAFETY: `errno` is thread-local and always valid.
        unsafe { *libc::__errno_location() = number };
    }

    unsafe extern "C" {
        fn __real_fsync(file: c_int) -> c_int;
        fn __real_pwrite64(file: c_int, bytes: *const c_void, len: usize, at: i64) -> isize;
    }

    /// The wrapper for `pwrite64`, which in this library only sled calls, and only for its log.
    ///
    /// # Safety
    ///
    /// As for `pwrite64`.
    #[unsafe(no_mangle)]
    unsafe extern "C" fn __wrap_pwrite64(
        log: c_int,
        bytes: *const c_void,
        len: usize,
        at: i64,
    ) -> isize {
        let synced = catch_unwind(|| {
            let path = path_of(log)?;
            path.parent().map_or(Ok(()), sync_blobs)
        });
        let synced = synced.unwrap_or_else(|_| Err(io::Error::from_raw_os_error(libc::EIO)));
        if let Err(error) = synced {
            fail(log, &error);
            return -1;
        }
        // SAFETY: as the caller promises.
        let written = unsafe { __real_pwrite64(log, bytes, len, at) };
        if written < 0 {
            fail(log, &io::Error::last_os_error());
        }
        written
    }

    /// The wrapper for `fsync`.
    ///
    /// # Safety
    ///
    /// As for `fsync`.
    #[unsafe(no_mangle)]
    unsafe extern "C" fn __wrap_fsync(file: c_int) -> c_int {
        if is_needless(file) {
            return 0;
        }
        // SAFETY: as the caller promises.
        let synced = unsafe { __real_fsync(file) };
        if synced == 0 {
            return 0;
        }
        fail(file, &io::Error::last_os_error());
        synced
    }

    /// The wrapper for `sync_file_range`, which only sled calls, and only for its log.
    #[unsafe(no_mangle)]
    extern "C" fn __wrap_sync_file_range(log: c_int, _at: i64, _len: i64, _flags: c_uint) -> c_int {
        #[cfg(test)]
        super::LOG_SYNCS.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        if is_needless(log) {
            return 0;
        }
        // SAFETY: only a descriptor is passed, and an invalid one gives an error.
        let synced = unsafe { libc::fdatasync(log) };
        if synced != 0 {
            fail(log, &io::Error::last_os_error());
        }
        synced
    }
}
