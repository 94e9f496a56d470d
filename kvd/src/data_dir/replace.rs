//! Makes room for a restore in a node's own directory. Only the remains of an earlier restore are
//! ever deleted.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::{fs, io};

use kvd_core::crash_point;

use super::identity::read_identity;
use super::{DataDirError, Identity, Stage, at, has_only, lock, make, sync_dir};

/// The beginning of the name of a folder with a replaced node's files.
pub(super) const REPLACED: &str = "replaced-";

/// Gets its number only once it has all of a node's files, so a numbered folder always starts.
const PARTIAL: &str = "replaced-partial";

/// A node's files, in the order in which they are moved.
pub(super) const NAMES: [&str; 3] = ["NODE", "FENCED", "groups"];

/// Exists from before the old `NODE` leaves until a new one is there. Without it, a start in between
/// would take the directory for a new one and serve an empty cluster.
pub(super) const MARKER: &str = "RESTORING";

impl Identity {
    /// A recovery rebuilds a member, whose data may be the only copy. A restore rebuilds a node that
    /// has never run.
    pub(super) fn is_being_restored(&self) -> bool {
        self.rebuilding && self.stage != Stage::Founded
    }
}

fn has_restored_part(path: &Path) -> bool {
    let file = path.join("NODE");
    let identity = fs::read(&file).map(|bytes| read_identity(&file, &bytes));
    matches!(identity, Ok(Ok(identity)) if identity.is_being_restored())
}

/// Whether a restore into the directory has begun and not finished.
pub fn is_half_restored(path: &Path) -> bool {
    has_restored_part(path) || path.join(MARKER).exists() && !path.join("NODE").exists()
}

/// Call this when the directory has a `NODE` again.
pub(super) fn unmark(path: &Path) -> Result<(), DataDirError> {
    let marker = path.join(MARKER);
    match fs::remove_file(&marker) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(at(&marker)),
    }
}

/// Whether a directory has only backups, or else what a replaced node or an unfinished restore has left.
pub(super) fn is_ready_for_restore(path: &Path) -> io::Result<bool> {
    if has_restored_part(path) {
        return Ok(true);
    }
    let was_replaced = last_number(path).is_some() || path.join(MARKER).exists();
    has_only(path, |entry| {
        match &*entry.file_name().unwrap_or_default().to_string_lossy() {
            "NODE" | "groups" => false,
            name => was_replaced || name == "backups" || name.ends_with(".snap"),
        }
    })
}

fn last_number(path: &Path) -> Option<u32> {
    let names = fs::read_dir(path).ok()?.flatten().map(|it| it.file_name());
    let numbers = names.filter_map(|name| name.to_str()?.strip_prefix(REPLACED)?.parse().ok());
    numbers.max()
}

fn has(folder: &Path, name: &str) -> bool {
    folder.join(name).exists()
}

fn has_files(folder: &Path) -> bool {
    has(folder, "NODE") || has(folder, "groups")
}

/// The folder with the node that was replaced last; `None` while that node is half moved.
pub fn last_replaced(path: &Path) -> Option<PathBuf> {
    let number = last_number(path).filter(|_| !has_files(&path.join(PARTIAL)))?;
    Some(path.join(format!("{REPLACED}{number}")))
}

fn number_partial(path: &Path) -> Result<PathBuf, DataDirError> {
    let number = u64::from(last_number(path).unwrap_or(0)) + 1;
    let (partial, folder) = (path.join(PARTIAL), path.join(format!("{REPLACED}{number}")));
    fs::rename(&partial, &folder).map_err(at(&partial))?;
    sync_dir(path).map_err(at(path))?;
    Ok(folder)
}

/// Moves a stopped node's files into a new folder in its directory, which is then
/// itself a data directory. Returns that folder; `None` if there was no node.
///
/// After an interruption no node starts in the directory, and a second call moves the rest.
pub fn set_aside(path: &Path) -> Result<Option<PathBuf>, DataDirError> {
    let has_node = has_files(path) && !has_restored_part(path);
    let has_work = has_node || has_files(&path.join(PARTIAL));
    let _lock = has_work.then(|| lock(path)).transpose()?;
    set_aside_locked(path)
}

/// As [`set_aside`], for a caller that holds the directory's lock.
pub(super) fn set_aside_locked(path: &Path) -> Result<Option<PathBuf>, DataDirError> {
    let (partial, has_node) = (
        path.join(PARTIAL),
        has_files(path) && !has_restored_part(path),
    );
    let clashes = |folder: &Path| NAMES.iter().any(|it| has(folder, it) && has(path, it));
    let is_whole = has_files(&partial) && (!has_node || clashes(&partial));
    if is_whole {
        number_partial(path)?;
    }
    if !has_node {
        return Ok(last_replaced(path).filter(|_| is_half_restored(path)));
    }
    // Release 0.3.0 numbered the folder first.
    let unfinished = last_replaced(path).filter(|it| !has(it, "groups") && !clashes(it));
    let folder = unfinished.as_ref().unwrap_or(&partial);
    make(folder)?;
    let marker = path.join(MARKER);
    if !marker.exists() {
        File::create_new(&marker).map_err(at(&marker))?;
    }
    sync_dir(path).map_err(at(path))?;
    crash_point!("aside_marked");
    for name in NAMES.into_iter().filter(|name| has(path, name)) {
        let from = path.join(name);
        fs::rename(&from, folder.join(name)).map_err(at(&from))?;
        for changed in [folder, path] {
            sync_dir(changed).map_err(at(changed))?;
        }
        crash_point!("aside_moved");
    }
    unfinished
        .map_or_else(|| number_partial(path), Ok)
        .map(Some)
}
