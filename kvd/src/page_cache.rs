//! Makes the page cache and the disk agree again, after a failed sync.
//!
//! Linux marks a page clean when its writeback fails, and reports that once. The next process then
//! reads bytes that the disk lacks, and its own sync succeeds without writing them. There are two
//! remedies:
//!
//! - Evicting the page is quick, and leaves what a power loss could have left. But if its block was
//!   new, ext4 may fail every read of it until the next mount.
//! - Comparing the page with the disk and rewriting it has no such limit, but takes a read.
//!
//! So the newest bytes are compared, and the others are evicted. A file that is synced before it gets
//! its name, such as `NODE` or a snapshot, needs neither.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The bytes of a folder that are compared. A cloud volume reads them in half a second.
const COMPARED_BYTES: u64 = 64 << 20;

/// The bytes that are kept in memory for a comparison. The kernel caches pages in aligned groups, and
/// evicts only whole groups, so this is a multiple of their size.
const PIECE_BYTES: u64 = 8 << 20;

/// The bytes that are read and written at a time.
const BLOCK_BYTES: u64 = 256 << 10;

/// Makes a file durable with the contents that a reader sees. It reads the whole file from the disk.
pub(crate) fn reconcile_file(path: &Path) -> io::Result<()> {
    reconcile(path, u64::MAX)?;
    Ok(())
}

/// Afterwards, all that a reader sees in the files below `folder` is durable.
pub(crate) fn reconcile_folder(folder: &Path) -> io::Result<()> {
    let mut files = Vec::new();
    list_files(folder, &mut files)?;
    files.sort();
    let mut left_bytes = COMPARED_BYTES;
    for (_, path) in files.iter().rev() {
        left_bytes = left_bytes.saturating_sub(reconcile(path, left_bytes)?);
    }
    Ok(())
}

/// Adds each file with the time of its last change.
fn list_files(folder: &Path, files: &mut Vec<(SystemTime, PathBuf)>) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let path = entry.path();
        if path.is_file() {
            files.push((path.metadata()?.modified()?, path));
        } else if entry.file_type()?.is_dir() && entry.file_name() != "lost+found" {
            list_files(&path, files)?;
        }
    }
    Ok(())
}

/// Compares at least the last `compared_bytes` of a file, and evicts the rest. Returns its length.
fn reconcile(path: &Path, compared_bytes: u64) -> io::Result<u64> {
    let file = File::open(path)?;
    // A dirty page cannot be evicted. An error here may be that of an earlier process's write.
    let mut needs_sync = file.sync_data().is_err();
    let len = file.metadata()?.len();
    if compared_bytes > 0 {
        let first = len.saturating_sub(compared_bytes) / PIECE_BYTES * PIECE_BYTES;
        if first > 0 {
            evict(&file, 0, first)?;
        }
        for start in (first..len).step_by(PIECE_BYTES as usize) {
            needs_sync |= rewrite_differences(path, &file, start, len)?;
        }
    } else {
        evict(&file, 0, 0)?;
    }
    if needs_sync {
        file.sync_data()?;
    }
    Ok(len)
}

/// Compares the piece at `start` of a file of `len` bytes. Returns whether it has written anything.
fn rewrite_differences(path: &Path, file: &File, start: u64, len: u64) -> io::Result<bool> {
    let read_block = |offset: u64| {
        let mut block = vec![0; BLOCK_BYTES.min(len - offset) as usize];
        // The file's owner reports a block that stays unreadable, if it needs that block.
        file.read_exact_at(&mut block, offset).ok()?;
        Some(block)
    };
    let offsets = (start..len.min(start + PIECE_BYTES)).step_by(BLOCK_BYTES as usize);
    let cached: Vec<(u64, Vec<u8>)> = offsets
        .filter_map(|offset| Some((offset, read_block(offset)?)))
        .collect();
    evict(file, start, PIECE_BYTES)?;
    let mut has_written = false;
    for (offset, block) in cached {
        if read_block(offset).as_ref() != Some(&block) {
            // A file that is intact needs no permission to write.
            let writable = OpenOptions::new().write(true).open(path)?;
            writable.write_all_at(&block, offset)?;
            has_written = true;
        }
    }
    if has_written {
        tracing::warn!(file = %path.display(), "rewriting bytes that had not reached the disk");
    }
    Ok(has_written)
}

/// Evicts the clean pages of a range. A `len` of 0 means the rest of the file.
#[cfg(target_os = "linux")]
fn evict(file: &File, start: u64, len: u64) -> io::Result<()> {
    use rustix::fs::{Advice, fadvise};
    use rustix::io::Errno;

    match fadvise(file, start, len.try_into().ok(), Advice::DontNeed) {
        // A sandbox may lack the call, or forbid it.
        Ok(()) | Err(Errno::NOSYS | Errno::PERM) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(not(target_os = "linux"))]
fn evict(_file: &File, _start: u64, _len: u64) -> io::Result<()> {
    Ok(())
}
