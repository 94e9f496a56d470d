//! A node's data directory: its layout, its lock and its identity file.
//!
//! ```text
//! DIR/LOCK              held while a process uses the directory
//! DIR/NODE              identity, life stage, engine (JSON, replaced atomically)
//! DIR/ADDRESSES         the last known addresses of host names; may be absent
//! DIR/groups/0/log      the Raft log
//! DIR/groups/0/engine   the engine's files
//! DIR/groups/0/snapshots
//! DIR/groups/0/ENGINE-BUSY   not empty if the engine's last write did not end
//! DIR/replaced-N        a node that a restore has moved aside
//! DIR/import-partial    a node that a start is building from Redis's files
//! ```

mod identity;
pub(crate) mod ids;
pub(crate) mod incarnation;
mod owner;
mod replace;
mod staging;
#[cfg(test)]
mod tests;
mod tracked_engine;

use std::fs::{File, OpenOptions, TryLockError};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::{fs, io};

use kvd_core::crash_point;

pub use self::identity::{Addresses, Birth, Identity, Stage, new_ids};
use self::identity::{new_identity, read_identity};
use self::ids::NodeId;
use self::incarnation::{Incarnation, Incarnations};
#[doc(hidden)]
pub use self::owner::{KeepOwner, check_access};
#[doc(hidden)]
pub use self::replace::{is_half_restored, last_replaced, set_aside};
use self::replace::{is_ready_for_restore, unmark};
#[doc(hidden)]
pub use self::staging::{Occupant, Staging};
pub(crate) use self::tracked_engine::open_tracked;
use crate::env::Random;
#[doc(hidden)]
pub use crate::fs::{replace_file, sync_dir, unfinished};

const LOG: &str = "groups/0/log";
const ENGINE: &str = "groups/0/engine";

/// The maximum number of peers whose incarnation is recorded.
const PEERS_MAX: usize = 1024;

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// Another process holds its lock.
    #[error("data directory {} is in use by another process", .0.display())]
    Locked(PathBuf),
    /// The path is not a data directory.
    #[error("{} is not a kvd data directory: it has no NODE file", .0.display())]
    Absent(PathBuf),
    /// A restore or recovery was interrupted.
    #[error("data directory {} is half rebuilt: a restore or recovery was interrupted", .0.display())]
    HalfRebuilt(PathBuf),
    /// A migration was interrupted.
    #[error(
        "data directory {} is incomplete: `kvd backend migrate` was interrupted; the source \
         directory is unchanged",
        .0.display()
    )]
    HalfMigrated(PathBuf),
    /// Reading or writing it failed.
    #[error("data directory {}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// What went wrong.
        source: io::Error,
    },
    /// The `NODE` file was not written by kvd, or is damaged.
    #[error("{}: not a kvd node file: {reason}", path.display())]
    Foreign {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// Another engine wrote it.
    #[error(
        "data directory {} was written by backend '{found}', not '{wanted}'",
        path.display()
    )]
    Backend {
        /// The directory.
        path: PathBuf,
        /// The engine that wrote it.
        found: String,
        /// The engine that was asked for.
        wanted: String,
    },
}

/// A locked data directory.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    identity: Identity,
    lock: File,
}

impl DataDir {
    /// Whether `path` is a node's data directory.
    pub fn exists(path: &Path) -> bool {
        path.join("NODE").exists()
    }

    /// Whether `path` has a node's log or engine files.
    #[doc(hidden)]
    pub fn holds_data(path: &Path) -> bool {
        path.join("groups").exists() && !is_bare(path)
    }

    /// The file with the last known addresses of host names.
    #[doc(hidden)]
    pub fn address_file(path: &Path) -> PathBuf {
        path.join("ADDRESSES")
    }

    /// The name of the engine that a data directory records, read without taking its lock.
    pub fn backend_of(path: &Path) -> Option<String> {
        let file = path.join("NODE");
        let identity = read_identity(&file, &fs::read(&file).ok()?).ok()?;
        Some(identity.backend)
    }

    /// Locks the directory, creating it if necessary, and durably records a new incarnation.
    ///
    /// # Errors
    ///
    /// See [`DataDirError`].
    pub fn open(path: &Path, birth: &Birth, random: &Random) -> Result<Self, DataDirError> {
        if !Self::exists(path) {
            make_named(path)?;
        }
        crash_point!("dir_made");
        let lock = lock(path)?;
        crash_point!("dir_locked");
        let file = path.join("NODE");
        let mut identity = match read_if_present(&file)? {
            Some(bytes) => read_identity(&file, &bytes)?,
            None => {
                if is_half_restored(path) {
                    return Err(DataDirError::HalfRebuilt(path.to_owned()));
                }
                if path.join("groups").exists() {
                    return Err(DataDirError::Foreign {
                        path: file,
                        reason: "it is missing, but the directory holds data".to_owned(),
                    });
                }
                new_identity(birth, random)
            }
        };
        if identity.migrating {
            return Err(DataDirError::HalfMigrated(path.to_owned()));
        }
        if identity.rebuilding {
            return Err(DataDirError::HalfRebuilt(path.to_owned()));
        }
        // If the first engine failed to open, there is no data that ties the directory to it.
        if identity.backend != birth.backend && is_bare(path) {
            identity.backend.clone_from(&birth.backend);
        }
        if identity.backend != birth.backend {
            return Err(DataDirError::Backend {
                path: path.to_owned(),
                found: identity.backend,
                wanted: birth.backend.clone(),
            });
        }
        unmark(path)?;
        identity.incarnations.begin(random);
        let mut dir = DataDir {
            path: path.to_owned(),
            identity,
            lock,
        };
        if dir.identity.wiping {
            dir.finish_wipe()?;
        }
        dir.save()?;
        dir.create_folders()?;
        Ok(dir)
    }

    /// Locks a stopped node's directory for inspection or repair, without changing it.
    ///
    /// # Errors
    ///
    /// See [`DataDirError`]. Also fails after an interrupted wipe, which the next start finishes.
    pub fn open_stopped(path: &Path) -> Result<Self, DataDirError> {
        // Part of a backup must not pass for a node's data.
        if is_half_restored(path) {
            drop(lock(path)?);
            return Err(DataDirError::HalfRebuilt(path.to_owned()));
        }
        let file = path.join("NODE");
        let bytes = read_if_present(&file)?.ok_or_else(|| DataDirError::Absent(path.to_owned()))?;
        let lock = lock(path)?;
        let identity = read_identity(&file, &bytes)?;
        if identity.migrating {
            return Err(DataDirError::HalfMigrated(path.to_owned()));
        }
        if identity.wiping {
            return Err(DataDirError::Foreign {
                path: file,
                reason: "a JOIN was interrupted; start the node to finish it".to_owned(),
            });
        }
        Ok(DataDir {
            path: path.to_owned(),
            identity,
            lock,
        })
    }

    /// Creates a directory, which must be absent or hold only backups, for a node whose state comes from
    /// elsewhere. The node cannot start until [`found`](Self::found) is called. What an unfinished
    /// restore has written there is discarded.
    ///
    /// # Errors
    ///
    /// See [`DataDirError`].
    pub fn create(path: &Path, birth: &Birth, random: &Random) -> Result<Self, DataDirError> {
        make_named(path)?;
        let check = || match is_ready_for_restore(path).map_err(at(path))? {
            true => Ok(()),
            false => Err(at(path)(io::ErrorKind::DirectoryNotEmpty.into())),
        };
        check()?;
        let lock = lock(path)?;
        // Check again: a concurrent restore may have finished in the meantime.
        check()?;
        let mut dir = DataDir {
            path: path.to_owned(),
            identity: Identity {
                rebuilding: true,
                ..new_identity(birth, random)
            },
            lock,
        };
        // Before the new identity is written, since the remains may have filled the disk.
        dir.finish_wipe()?;
        dir.save()?;
        unmark(path)?;
        dir.create_folders()?;
        Ok(dir)
    }

    /// Creates a directory for the same node on another engine. It must be absent, empty, or an
    /// unfinished copy of the same node, which is discarded. Nothing else may use it until
    /// [`end_copy`](Self::end_copy) is called.
    ///
    /// # Errors
    ///
    /// See [`DataDirError`].
    pub fn begin_copy(path: &Path, node: &Identity, backend: &str) -> Result<Self, DataDirError> {
        make_named(path)?;
        takes_copy_of(path, node)?;
        let lock = lock(path)?;
        // Check again: a concurrent migration may have finished in the meantime.
        takes_copy_of(path, node)?;
        let mut dir = DataDir {
            path: path.to_owned(),
            identity: Identity {
                backend: backend.to_owned(),
                migrating: true,
                ..node.clone()
            },
            lock,
        };
        dir.save()?;
        dir.finish_wipe()?;
        dir.create_folders()?;
        Ok(dir)
    }

    /// Durably marks the copy as complete.
    ///
    /// # Errors
    ///
    /// The file could not be replaced.
    pub fn end_copy(&mut self) -> Result<(), DataDirError> {
        self.update(|identity| identity.migrating = false)
    }

    /// Makes the node the only member of a new cluster, with a new identity and `addresses` as its
    /// last known addresses. The caller must make the log and state agree.
    ///
    /// # Errors
    ///
    /// The file could not be replaced.
    pub fn found(
        &mut self,
        node: NodeId,
        cluster: u128,
        addresses: Addresses,
    ) -> Result<(), DataDirError> {
        self.update(|identity| {
            identity.node = node;
            identity.cluster = cluster;
            identity.stage = Stage::Founded;
            identity.incarnations = Incarnations::default();
            identity.peers.clear();
            (identity.addresses, identity.told) = (Some(addresses), None);
            identity.rebuilding = false;
            identity.makes_promises = false;
        })
    }

    /// Renames a node at its first start after a restore or recovery, when no peer knows its name
    /// yet. Any other node keeps its name.
    #[doc(hidden)]
    pub fn offer_name(&mut self, name: &str) -> Result<(), DataDirError> {
        self.update(|identity| {
            let is_first_start = identity.incarnations.number() == 1;
            if is_first_start && identity.stage == Stage::Founded && identity.peers.is_empty() {
                name.clone_into(&mut identity.name);
            }
        })
    }

    /// Releases the lock. This process must not use the directory afterwards.
    pub fn let_go(&self) {
        // If this fails, the lock is released when the process exits.
        let _ = self.lock.unlock();
    }

    /// The directory itself.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The node's identity.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The log's directory.
    pub fn log(&self) -> PathBuf {
        self.path.join(LOG)
    }

    /// The engine's directory.
    pub fn engine(&self) -> PathBuf {
        self.path.join(ENGINE)
    }

    /// The directory of snapshot files.
    pub fn snapshots(&self) -> PathBuf {
        self.path.join("groups/0/snapshots")
    }

    /// Changes the identity durably.
    ///
    /// # Errors
    ///
    /// The file could not be replaced; the identity in memory is then unchanged.
    pub fn update(&mut self, change: impl FnOnce(&mut Identity)) -> Result<(), DataDirError> {
        let before = self.identity.clone();
        change(&mut self.identity);
        if self.identity == before {
            return Ok(());
        }
        self.save().inspect_err(|_| self.identity = before)
    }

    /// Durably records a peer's latest incarnation. If the peer lacks the one recorded before, that
    /// one is the inner error: the peer's directory has lost state, possibly including votes.
    ///
    /// # Errors
    ///
    /// The file could not be replaced.
    pub fn note_peer(
        &mut self,
        node: NodeId,
        starts: &Incarnations,
    ) -> Result<Result<(), Incarnation>, DataDirError> {
        let Some(latest) = starts.latest() else {
            return Ok(Ok(()));
        };
        let name = format!("{node:016x}");
        match self.identity.peers.get(&name) {
            Some(seen) if *seen == latest => return Ok(Ok(())),
            Some(seen) if starts.lack(*seen) => return Ok(Err(*seen)),
            // Removed members are never forgotten, so the map needs a bound.
            None if self.identity.peers.len() >= PEERS_MAX => return Ok(Ok(())),
            _ => {}
        }
        self.update(|identity| {
            identity.peers.insert(name, latest);
        })?;
        Ok(Ok(()))
    }

    /// Wipes the directory and makes the node, at `addresses`, wait to be added to `cluster`.
    ///
    /// Each step is durable before the next, so a crash in the middle ends in the same state at
    /// the next start. The log, engine and snapshots must not be open.
    ///
    /// # Errors
    ///
    /// A file could not be changed; the next start resumes from there.
    pub fn adopt(
        &mut self,
        cluster: u128,
        name: &str,
        addresses: Addresses,
    ) -> Result<(), DataDirError> {
        self.update(|identity| {
            (identity.addresses, identity.told) = (Some(addresses), None);
            identity.stage = Stage::Joining;
            identity.cluster = cluster;
            identity.name = name.to_owned();
            identity.member = false;
            identity.makes_promises = false;
            identity.peers.clear();
            identity.wiping = true;
        })?;
        crash_point!("wipe_noted");
        self.finish_wipe()?;
        self.save()?;
        crash_point!("wipe_forgotten");
        self.create_folders()
    }

    /// Durably creates the log, engine and snapshot folders. Existing ones are synced too, since an
    /// earlier start may have crashed before its sync.
    fn create_folders(&self) -> Result<(), DataDirError> {
        for sub in [self.log(), self.engine(), self.snapshots()] {
            make(&sub)?;
            crash_point!("dir_folder_made");
        }
        for holder in ["groups/0", "groups", ""] {
            let holder = self.path.join(holder);
            sync_dir(&holder).map_err(at(&holder))?;
            crash_point!("dir_folder_synced");
        }
        Ok(())
    }

    fn finish_wipe(&mut self) -> Result<(), DataDirError> {
        let groups = self.path.join("groups");
        match fs::remove_dir_all(&groups) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed.map_err(at(&groups))?,
        }
        crash_point!("wipe_removed");
        sync_dir(&self.path).map_err(at(&self.path))?;
        crash_point!("wipe_synced");
        self.identity.wiping = false;
        Ok(())
    }

    fn save(&self) -> Result<(), DataDirError> {
        let mut bytes = serde_json::to_vec_pretty(&self.identity).expect("plain data serialises");
        bytes.push(b'\n');
        let path = self.path.join("NODE");
        replace_file(&path, &bytes).map_err(|source| DataDirError::Io { path, source })
    }
}

/// Whether a node may have a file or folder of this name in its data directory.
#[doc(hidden)]
pub fn is_reserved(name: &Path) -> bool {
    let others = ["LOCK", "ADDRESSES", "backups", staging::FOLDER];
    let mut names = replace::NAMES.iter().chain(&others);
    names.any(|reserved| name == *reserved) || name == replace::MARKER
}

/// Whether a directory is empty, apart from the entries of a fresh volume and those files of kvd's
/// that hold no state.
///
/// # Errors
///
/// The directory cannot be read.
pub fn is_unused(path: &Path) -> io::Result<bool> {
    has_only(path, |_| false)
}

fn has_only(path: &Path, is_allowed: impl Fn(&Path) -> bool) -> io::Result<bool> {
    const VOLUME_ENTRIES: [&str; 7] = [
        "lost+found",
        ".snapshot",
        ".snapshots",
        ".zfs",
        ".trashcan",
        "aquota.user",
        "aquota.group",
    ];
    let addresses = DataDir::address_file(path);
    let leftovers = [
        path.join("LOCK"),
        unfinished(&path.join("NODE")),
        unfinished(&addresses),
        addresses,
    ];
    for entry in fs::read_dir(path)? {
        let entry = entry?.path();
        let is_volumes = VOLUME_ENTRIES.iter().any(|name| entry.ends_with(name));
        if !leftovers.contains(&entry) && !is_volumes && !is_allowed(&entry) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether a directory has never held an engine or a log.
fn is_bare(path: &Path) -> bool {
    let is_empty = |sub| fs::read_dir(path.join(sub)).is_ok_and(|mut files| files.next().is_none());
    is_empty(ENGINE) && is_empty(LOG)
}

/// Refuses a directory that holds anything but an unfinished copy of `node`.
fn takes_copy_of(path: &Path, node: &Identity) -> Result<(), DataDirError> {
    let file = path.join("NODE");
    let takes_it = match read_if_present(&file)? {
        Some(bytes) => {
            let found = read_identity(&file, &bytes)?;
            found.migrating && found.node == node.node
        }
        None => is_unused(path).map_err(at(path))?,
    };
    if !takes_it {
        return Err(at(path)(io::ErrorKind::DirectoryNotEmpty.into()));
    }
    Ok(())
}

fn read_if_present(file: &Path) -> Result<Option<Vec<u8>>, DataDirError> {
    match fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some).map_err(at(file)),
    }
}

/// Adds the path to an I/O error.
fn at(path: &Path) -> impl FnOnce(io::Error) -> DataDirError {
    let path = path.to_owned();
    move |source| DataDirError::Io { path, source }
}

/// Like [`make`], and syncs the parents: synced files are lost if their folder's entry is.
fn make_named(path: &Path) -> Result<(), DataDirError> {
    let whole = std::path::absolute(path).map_err(at(path))?;
    let absent = whole.ancestors().take_while(|dir| !dir.exists()).count();
    make(path)?;
    // Also for an existing directory, whose creator may have crashed before syncing.
    for holder in whole.ancestors().skip(1).take(absent.max(1)) {
        match sync_dir(holder) {
            // A service may be given a folder inside one that it cannot read.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            synced => synced.map_err(at(holder))?,
        }
    }
    Ok(())
}

/// Creates a directory and its parents, accessible only to the owner.
fn make(path: &Path) -> Result<(), DataDirError> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .map_err(at(path))
}

fn lock(path: &Path) -> Result<File, DataDirError> {
    let lock_path = path.join("LOCK");
    let lock = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .mode(0o600)
        .open(&lock_path)
        .map_err(at(&lock_path))?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => Err(DataDirError::Locked(path.to_owned())),
        Err(TryLockError::Error(source)) => Err(at(&lock_path)(source)),
    }
}
