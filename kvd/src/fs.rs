//! Durable file operations.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use kvd_core::crash_point;

/// The temporary file of a replacement, which a crash may leave.
pub fn unfinished(path: &Path) -> PathBuf {
    path.with_extension("tmp")
}

/// Replaces a file atomically: a crash leaves either the old or the new contents.
///
/// # Errors
///
/// Writing, syncing or renaming failed.
pub fn replace_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = unfinished(path);
    let mut file = OpenOptions::new()
        .create(true)
        .write(true)
        .truncate(true)
        .mode(0o600)
        .open(&temporary)?;
    crash_point!("file_created");
    file.write_all(bytes)?;
    crash_point!("file_written");
    file.sync_all()?;
    crash_point!("file_synced");
    fs::rename(&temporary, path)?;
    crash_point!("file_renamed");
    let synced = sync_dir(path.parent().unwrap_or(Path::new(".")));
    crash_point!("file_replaced");
    synced
}

/// Syncs a directory, which makes file creations, renames and removals in it durable.
///
/// # Errors
///
/// The directory could not be opened or synced.
pub fn sync_dir(path: &Path) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, Unsupported};
    match File::open(path)?.sync_all() {
        // Some network and shared-folder file systems cannot sync a directory.
        Err(error) if matches!(error.kind(), InvalidInput | Unsupported) => Ok(()),
        synced => synced,
    }
}
