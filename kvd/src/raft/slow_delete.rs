//! Rate-limited deletion of large files.
//!
//! On ext4 or XFS mounted with `discard`, freeing a large file blocks other I/O. So a file is
//! unlinked first and then truncated in steps, as RocksDB does with its tables.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{io, thread};

/// Bytes truncated per step.
const STEP: u64 = 1 << 20;

/// Shorter files are deleted in one step.
const LONG: u64 = 8 << 20;

/// The pause after each truncation step, which leaves the disk to other I/O.
const PAUSE: Duration = Duration::from_millis(5);

static DELETED_BYTES: AtomicU64 = AtomicU64::new(0);

/// The size of the process's deleted files whose space has not come back yet.
pub(crate) fn deleted_bytes() -> u64 {
    DELETED_BYTES.load(Ordering::SeqCst)
}

/// Counts towards [`deleted_bytes`] until it is dropped.
pub(super) struct DeletedSpace(u64);

impl DeletedSpace {
    pub(super) fn new(bytes: u64) -> Self {
        DELETED_BYTES.fetch_add(bytes, Ordering::SeqCst);
        DeletedSpace(bytes)
    }
}

impl Drop for DeletedSpace {
    fn drop(&mut self) {
        DELETED_BYTES.fetch_sub(self.0, Ordering::SeqCst);
    }
}

/// Truncates a file in steps, and calls `pause` after each.
pub(super) fn shrink(file: &File, mut pause: impl FnMut()) -> io::Result<()> {
    let mut len = file.metadata()?.len();
    while len > 0 {
        len = len.saturating_sub(STEP);
        file.set_len(len)?;
        pause();
    }
    Ok(())
}

/// Removes a file that is not open anywhere. Its name is gone on return, and the contents of a long
/// one soon after.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    let file = File::options().write(true).open(path);
    let space = DeletedSpace::new(fs::metadata(path)?.len());
    fs::remove_file(path)?;
    // If truncation fails, closing the file frees the rest.
    if let Ok(file) = file
        && file
            .metadata()
            .is_ok_and(|meta| is_long_and_nameless(&meta))
    {
        #[expect(
            clippy::disallowed_methods,
            reason = "nothing depends on it, and only a real disk has such files"
        )]
        let thread = thread::Builder::new()
            .name("kvd-remove".to_owned())
            .spawn(move || {
                let _space = space;
                shrink(&file, || thread::sleep(PAUSE))
            });
        drop(thread);
    }
    Ok(())
}

/// A file with another hard link is still in use as a copy.
fn is_long_and_nameless(meta: &fs::Metadata) -> bool {
    meta.nlink() == 0 && meta.len() > LONG
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_file_is_unlinked_at_once_and_truncated_later() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("snapshot");
        let file = File::create(&path).unwrap();
        file.set_len(LONG + 1).unwrap();
        remove(&path).unwrap();
        assert!(!path.exists());
        // Poll far more often than there are truncation steps.
        let goes = (0..2000).any(|_| {
            #[expect(
                clippy::disallowed_methods,
                reason = "polls a file that a detached thread shrinks"
            )]
            thread::sleep(PAUSE);
            file.metadata().unwrap().len() == 0
        });
        assert!(goes, "{} bytes stay", file.metadata().unwrap().len());
    }

    #[test]
    fn a_hard_linked_file_is_not_truncated() {
        let temp = tempfile::tempdir().unwrap();
        let [path, copy] = ["snapshot", "copy"].map(|name| temp.path().join(name));
        File::create(&path).unwrap().set_len(LONG + 1).unwrap();
        fs::hard_link(&path, &copy).unwrap();
        let meta = fs::metadata(&copy).unwrap();
        assert!(!is_long_and_nameless(&meta));
        remove(&path).unwrap();
        assert_eq!(fs::metadata(&copy).unwrap().len(), LONG + 1);
    }
}
