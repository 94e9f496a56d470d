//! Recovery of the engine at startup, before the log is replayed.

use std::io;

use kvd_core::crash_point;
use kvd_core::storage::{self, Caps, Store};

use super::position::Position;
use crate::raft::snapshot::{self, SnapshotDir};

/// Recovers the state: removes partial files, and installs a complete snapshot file that is newer
/// than the engine, as after a crash during an install.
///
/// Returns the position that a restart can begin from.
///
/// # Errors
///
/// The engine or the disk failed, or the file is damaged.
pub fn recover(store: &Store, dir: &SnapshotDir) -> io::Result<Option<Position>> {
    let mark = store.mark().map_err(io::Error::other)?;
    if let Some((index, path)) = dir.complete()?.pop()
        && (index > mark.index || mark.data.is_empty())
    {
        tracing::info!(file = %path.display(), "installing a snapshot that is newer than the engine");
        crash_point!("recover_install_before");
        let installed = snapshot::install(&path, store);
        if let Err(error) = &installed
            && is_full(error)
            && !mark.data.is_empty()
            && store.engine().caps().contains(Caps::DURABLE)
            // If the engine has lost its contents, the file is the only copy.
            && store.engine().mark().is_ok_and(|now| now == mark)
        {
            // The log still continues from the engine's state: it is purged only after an
            // installation.
            tracing::warn!(file = %path.display(), "no space to install the snapshot; deleting it");
            std::fs::remove_file(&path)?;
        }
        crash_point!("recover_install_after");
        return installed.map(Some);
    }
    let durable = store.sync().map_err(io::Error::other)?;
    let position = Position::from_mark(&durable).map_err(io::Error::other)?;
    Ok(position.log_id.is_some().then_some(position))
}

/// Whether the error, from the engine or from file I/O, means that the disk is full.
fn is_full(error: &io::Error) -> bool {
    let inner = error.get_ref();
    let engine = inner.and_then(|error| error.downcast_ref::<storage::Error>());
    error.kind() == io::ErrorKind::StorageFull
        || engine.is_some_and(|error| error.kind() == storage::ErrorKind::NoSpace)
}
