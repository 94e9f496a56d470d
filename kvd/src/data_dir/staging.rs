//! Builds a node in a folder of its data directory, and then moves it into place.
//!
//! The folder becomes complete when its *manifest*, a file of the caller's, is written there. Publishing
//! sets an earlier node aside, moves the data, copies the manifest, and moves `NODE` last. So the
//! directory has a `NODE` only with all of its data, and a later call can finish from any step.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::identity::read_identity;
use super::replace::set_aside_locked;
use super::{DataDir, DataDirError, Identity, Stage, at, lock, make_named, read_if_present};
use crate::fs::{replace_file, sync_dir};

pub(super) const FOLDER: &str = "import-partial";

/// A locked data directory, before its node is opened.
pub struct Staging {
    path: PathBuf,
    manifest: &'static str,
    _lock: File,
}

/// What a data directory holds.
pub enum Occupant {
    /// No data of kvd.
    Nothing,
    /// A node.
    Node(Box<Identity>),
    /// The remains of an interrupted command, or data without its `NODE`. Opening it says which.
    Remains,
}

impl Staging {
    /// Locks the directory, creating it if necessary. An interrupted publication is finished, and any
    /// other staged node is discarded.
    pub fn lock(path: &Path, manifest: &'static str) -> Result<Self, DataDirError> {
        if !DataDir::exists(path) {
            make_named(path)?;
        }
        let staging = Staging {
            path: path.to_owned(),
            manifest,
            _lock: lock(path)?,
        };
        let folder = staging.folder();
        let is_complete = folder.join(manifest).exists() && DataDir::exists(&folder);
        // A node that is still in place may have run since, without this step.
        if is_complete && !DataDir::exists(path) {
            staging.publish()?;
        }
        staging.discard()?;
        Ok(staging)
    }

    /// The data directory of the staged node.
    pub fn folder(&self) -> PathBuf {
        self.path.join(FOLDER)
    }

    /// What the directory holds now.
    pub fn occupant(&self) -> Result<Occupant, DataDirError> {
        let file = self.path.join("NODE");
        let Some(bytes) = read_if_present(&file)? else {
            if super::is_half_restored(&self.path) || self.path.join("groups").exists() {
                return Ok(Occupant::Remains);
            }
            return Ok(Occupant::Nothing);
        };
        let identity = read_identity(&file, &bytes)?;
        if identity.rebuilding || identity.migrating {
            return Ok(Occupant::Remains);
        }
        Ok(Occupant::Node(Box::new(identity)))
    }

    /// Makes the complete staged node that of the directory. Returns the folder to which it has moved
    /// an earlier one.
    pub fn publish(&self) -> Result<Option<PathBuf>, DataDirError> {
        let folder = self.folder();
        let mut replaced = None;
        if folder.join("groups").exists() {
            replaced = set_aside_locked(&self.path)?;
            self.move_in("groups")?;
        }
        let staged = folder.join(self.manifest);
        let bytes = fs::read(&staged).map_err(at(&staged))?;
        let manifest = self.path.join(self.manifest);
        replace_file(&manifest, &bytes).map_err(at(&manifest))?;
        self.move_in("NODE")?;
        self.discard()?;
        Ok(replaced)
    }

    /// Removes the staged node, if there is one.
    pub fn discard(&self) -> Result<(), DataDirError> {
        let folder = self.folder();
        let manifest = folder.join(self.manifest);
        // The manifest goes first, so that a partly removed node is never taken for a complete one.
        if manifest.exists() {
            fs::remove_file(&manifest).map_err(at(&manifest))?;
            sync_dir(&folder).map_err(at(&folder))?;
        }
        match fs::remove_dir_all(&folder) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(at(&folder)),
        }
    }

    fn move_in(&self, name: &str) -> Result<(), DataDirError> {
        let folder = self.folder();
        let from = folder.join(name);
        fs::rename(&from, self.path.join(name)).map_err(at(&from))?;
        for changed in [&self.path, &folder] {
            sync_dir(changed).map_err(at(changed))?;
        }
        Ok(())
    }
}

impl Identity {
    /// Whether the node has been the only member of its cluster from its first start on.
    #[doc(hidden)]
    pub fn has_always_been_alone(&self) -> bool {
        matches!(self.stage, Stage::Founding | Stage::Founded) && self.peers.is_empty()
    }
}
