//! Disk space: measuring it, and the properties through which an engine informs kvd's disk guard.

use std::ffi::CString;
use std::mem::MaybeUninit;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{fs, io};

use crate::{Error, ErrorKind, Feed, Result};

/// Property: the free bytes that the engine needs for its own work, such as merges or
/// copy-on-write. kvd refuses growth that would use them. It is polled, so it must be cheap.
pub const RESERVE_BYTES: &str = "kvd.disk.reserve.bytes";

/// Property: the dead bytes inside the engine's files that later writes will reuse. It may be slow
/// to compute and should not be listed. kvd asks for it only when space is low, and only if the
/// engine lists [`RESERVE_BYTES`].
pub const REUSABLE_BYTES: &str = "kvd.disk.reusable.bytes";

/// Property: a listed number that asks kvd to store a batch of at least this many small changes as a
/// *delta*: a few large values, which it merges into the real keys later. That suits an engine that
/// rewrites a page for each scattered change. It needs `DURABLE` and `VIEW`, and is read once.
/// 0 asks for none.
pub const DELTA_CHANGES_MIN: &str = "kvd.delta.changes.min";

/// A [`CheckedFeed`] checks the free space after this many bytes.
const CHECK_INTERVAL_BYTES: usize = 512 << 10;

/// A [`CheckedFeed`] leaves this much for the Raft log and for writes that are still buffered.
const FREE_BYTES_MIN: u64 = 8 << 20;

/// The size of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Volume {
    /// Bytes available to an unprivileged process.
    pub free_bytes: u64,
    /// The capacity.
    pub total_bytes: u64,
}

/// Measures the file system that holds `path`.
///
/// # Errors
///
/// `statvfs` failed, or the file system reports no size.
#[expect(unsafe_code, reason = "the standard library has no statvfs")]
#[allow(clippy::unnecessary_cast, reason = "the field types vary by platform")]
pub fn volume(path: &Path) -> io::Result<Volume> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    let mut stat = MaybeUninit::<libc::statvfs>::zeroed();
    // SAFETY: both pointers are valid during the call, and the structure holds only integers.
    let stat = unsafe {
        if libc::statvfs(path.as_ptr(), stat.as_mut_ptr()) != 0 {
            return Err(io::Error::last_os_error());
        }
        stat.assume_init()
    };
    if stat.f_blocks == 0 {
        return Err(io::ErrorKind::Unsupported.into());
    }
    Ok(Volume {
        free_bytes: (stat.f_bavail as u64).saturating_mul(stat.f_frsize as u64),
        total_bytes: (stat.f_blocks as u64).saturating_mul(stat.f_frsize as u64),
    })
}

/// The bytes allocated to a file or a directory tree, as `du` counts them. Files that vanish or
/// cannot be read count as zero.
pub fn allocated_bytes(path: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(path) else {
        return fs::metadata(path).map_or(0, |meta| meta.blocks() * 512);
    };
    let bytes = entries.flatten().map(|entry| match entry.metadata() {
        Ok(meta) if meta.is_dir() => allocated_bytes(&entry.path()),
        Ok(meta) => meta.blocks() * 512,
        Err(_) => 0,
    });
    bytes.sum()
}

/// A feed that fails with `NoSpace` shortly before a volume is full, so that a compaction which
/// does not fit is abandoned while the Raft log can still be written.
pub struct CheckedFeed<'a, F> {
    feed: F,
    path: &'a Path,
    unchecked_bytes: usize,
}

impl<'a, F: Feed> CheckedFeed<'a, F> {
    /// Wraps a feed that is being copied to the volume of `path`.
    pub fn new(feed: F, path: &'a Path) -> Self {
        CheckedFeed {
            feed,
            path,
            unchecked_bytes: 0,
        }
    }
}

impl<F: Feed> Feed for CheckedFeed<'_, F> {
    fn next(&mut self, out: &mut dyn FnMut(&[u8], &[u8])) -> Result<bool> {
        if self.unchecked_bytes >= CHECK_INTERVAL_BYTES {
            self.unchecked_bytes = 0;
            if volume(self.path).is_ok_and(|volume| volume.free_bytes < FREE_BYTES_MIN) {
                let message = "not enough free space for a copy of the live data";
                return Err(Error::new(ErrorKind::NoSpace, message));
            }
        }
        self.feed.next(&mut |key, value| {
            self.unchecked_bytes += key.len() + value.len();
            out(key, value);
        })
    }
}
