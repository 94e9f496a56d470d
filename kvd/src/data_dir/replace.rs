//! Makes room for a restore in a node's own directory, without deleting anything.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::{DataDirError, at, has_only, lock, make, sync_dir};

/// The beginning of the name of a folder with a replaced node's files.
pub(super) const REPLACED: &str = "replaced-";

const NAMES: [&str; 2] = ["NODE", "groups"];

/// Whether a directory has only backups, or else what a replaced node has left.
pub(super) fn is_ready_for_restore(path: &Path) -> io::Result<bool> {
    let name = |entry: &Path| {
        entry
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned()
    };
    let was_replaced = fs::read_dir(path)?
        .flatten()
        .any(|entry| name(&entry.path()).starts_with(REPLACED));
    has_only(path, |entry| match &*name(entry) {
        name if NAMES.contains(&name) => false,
        name => was_replaced || name == "backups" || name.ends_with(".snap"),
    })
}

/// Moves a stopped node's files into a new folder in its directory, which is then
/// itself a data directory. Returns that folder; `None` if there was no node.
///
/// After an interruption the node refuses to start, and a second call moves the rest.
pub fn set_aside(path: &Path) -> Result<Option<PathBuf>, DataDirError> {
    if !NAMES.iter().any(|name| path.join(name).exists()) {
        return Ok(None);
    }
    let _lock = lock(path)?;
    let takes_rest = |folder: &PathBuf| {
        let clashes = |name: &&str| folder.join(name).exists() && path.join(name).exists();
        !NAMES.iter().any(clashes)
    };
    let mut folders = (1..).map(|number| path.join(format!("{REPLACED}{number}")));
    let folder = folders.find(takes_rest).expect("the numbers do not end");
    make(&folder)?;
    for from in NAMES
        .map(|name| path.join(name))
        .iter()
        .filter(|from| from.exists())
    {
        let to = folder.join(from.file_name().expect("it was joined"));
        fs::rename(from, to).map_err(at(from))?;
        for changed in [&folder, path] {
            sync_dir(changed).map_err(at(changed))?;
        }
    }
    Ok(Some(folder))
}
