//! The contents of Redis's files that a node has accounted for.
//!
//! A dump that someone has put back has the contents that the node wrote, and so has the dump in a
//! copy of the whole volume. The record tells them apart by whether it has been copied itself.
//!
//! Release 0.7.0 ignores the fields that have a default, and does not write them.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use kvd_core::rdb::server::Server;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use super::fingerprint::{Parts, birth_hash};
use crate::env::Random;
use crate::fs::{replace_file, unfinished};

pub(super) const FILE: &str = "REDIS-FILES";

/// In place of a hash of metadata that is not known.
const UNKNOWN: u64 = 0;

/// The file `REDIS-FILES`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    files: Vec<RedisFile>,
    /// Changes whenever `use-data` decides, so that each code of that setting works once.
    #[serde(with = "crate::hex::u64")]
    nonce: u64,
    /// See [`Self::server`].
    #[serde(default)]
    server: Option<String>,
    /// The dump of a save that a stop has kept.
    #[serde(default)]
    saved: Option<RedisFile>,
    /// The files that a start has passed over with a warning, and that every start since has found. A
    /// script may copy them in each time. The node did not write them.
    #[serde(default)]
    passed_over: Vec<RedisFile>,
    /// The birth hash of the file to which the node wrote this record.
    #[serde(default, with = "crate::hex::u64")]
    birth: u64,
}

/// Why the node has written a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Occasion {
    /// SAVE or a backup, so it is a restore point.
    Save,
    /// A stop, so the next one may replace it.
    Stop,
}

/// A dump, an append-only file or its folder, as it was at one time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedisFile {
    /// Its name in the data directory.
    pub name: PathBuf,
    #[serde(with = "crate::hex::u128")]
    contents: u128,
    /// While this stays the same, the contents need not be read again.
    #[serde(with = "crate::hex::u128")]
    metadata: u128,
    /// While this stays the same, nobody has put a copy in its place.
    #[serde(default, with = "crate::hex::u64")]
    placement: u64,
    /// The node wrote it.
    is_own: bool,
    #[serde(default)]
    is_from_stop: bool,
}

impl Record {
    /// The name of its file.
    pub const FILE: &str = FILE;

    /// An absent or damaged record accounts for nothing.
    pub fn read(directory: &Path) -> io::Result<Self> {
        let path = directory.join(FILE);
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            read => read.map_err(|error| at(&path, &error))?,
        };
        let mut record = serde_json::from_slice(&bytes).unwrap_or_else(|error| {
            tracing::warn!(file = %path.display(), %error, "ignoring a damaged file");
            Self::default()
        });
        if birth_hash(&path) != Some(record.birth) {
            for file in &mut record.files {
                file.placement = UNKNOWN;
            }
        }
        Ok(record)
    }

    /// Durably accounts for exactly these files.
    pub fn replace(&mut self, directory: &Path, files: Vec<RedisFile>) -> io::Result<()> {
        self.files = files;
        self.store(directory)
    }

    /// Accounts for this file too, from the next [`Self::store`] on.
    pub(super) fn add(&mut self, file: RedisFile) {
        self.files.push(file);
    }

    /// Accounts for nothing under this name, from the next [`Self::store`] on. Returns whether it did.
    pub(super) fn forget(&mut self, name: &Path) -> bool {
        let count = self.files.len();
        self.files.retain(|file| file.name != name);
        self.files.len() < count
    }

    /// Durably replaces its file.
    pub(super) fn store(&mut self, directory: &Path) -> io::Result<()> {
        let path = directory.join(FILE);
        // The replacement goes on to use this file.
        let next = unfinished(&path);
        let mut options = OpenOptions::new();
        let created = options.create(true).append(true).mode(0o600).open(&next);
        created.map_err(|error| at(&path, &error))?;
        self.birth = birth_hash(&next).unwrap_or(UNKNOWN);
        let mut bytes = serde_json::to_vec_pretty(self)?;
        bytes.push(b'\n');
        replace_file(&path, &bytes).map_err(|error| at(&path, &error))
    }

    /// The files that it accounts for.
    pub fn files(&self) -> &[RedisFile] {
        &self.files
    }

    /// Whether it accounts for these contents under this name. A copy that someone has put in the
    /// place of the node's own file is a change. One in the place of an imported file is none.
    pub fn knows(&self, file: &RedisFile) -> bool {
        self.entries_for(&file.name, file.contents)
            .any(|entry| entry.is_own == file.is_own)
    }

    /// As [`Self::knows`], but a copy in the place of Redis's own file is a change too.
    pub(super) fn knows_in_place(&self, file: &RedisFile) -> bool {
        self.entries_for(&file.name, file.contents)
            .any(|entry| entry.placement == file.placement || entry.placement == UNKNOWN)
    }

    /// Takes effect with the next [`Self::replace`].
    pub fn note_passed_over(&mut self, file: &RedisFile) {
        if !file.is_own {
            self.passed_over.retain(|other| other.name != file.name);
            self.passed_over.push(file.clone());
        }
    }

    /// Whether a start has passed over these contents under this name.
    pub fn has_passed_over(&self, file: &RedisFile) -> bool {
        self.passed_over.iter().any(|other| other.is_copy_of(file))
    }

    /// Forgets the files that were passed over, unless they are `present`. Returns whether that changes
    /// anything, which takes effect with the next [`Self::replace`].
    pub fn retain_passed_over(&mut self, present: &[RedisFile]) -> bool {
        let count = self.passed_over.len();
        self.passed_over
            .retain(|file| present.iter().any(|other| other.is_copy_of(file)));
        self.passed_over.len() < count
    }

    /// Whether even the file's metadata is as recorded.
    pub fn is_untouched(&self, file: &RedisFile) -> bool {
        self.entries_for(&file.name, file.contents)
            .any(|entry| entry.metadata == file.metadata)
    }

    /// The server whose files were imported, and for which the node writes its own.
    pub fn server(&self) -> Option<Server> {
        Server::parse(self.server.as_deref()?)
    }

    /// Takes effect with the next [`Self::replace`].
    pub fn note_server(&mut self, server: Server) {
        self.server = Some(server.to_string());
    }

    /// Whether this file is the dump that a stop has kept.
    pub(super) fn is_saved_dump(&self, path: &Path) -> bool {
        let (Some(saved), Ok(Some(parts))) = (&self.saved, Parts::of(path)) else {
            return false;
        };
        parts.placement_hash().ok() == Some(saved.placement)
            || parts.contents_hash().ok() == Some(saved.contents)
    }

    /// Durably notes that the file with this name is about to be kept.
    pub(super) fn note_saved_dump(&mut self, directory: &Path, name: &Path) -> io::Result<()> {
        self.saved = self.inspect(directory, name)?;
        self.store(directory)
    }

    /// The code with which `use-data` decides between this node and these files. `node` is 0 without one.
    pub fn code(&self, node: u64, files: &[RedisFile]) -> String {
        let mut hasher = Xxh3::new();
        hasher.update(&node.to_le_bytes());
        hasher.update(&self.nonce.to_le_bytes());
        // The order of the files depends on the configuration.
        let contents = files.iter().map(|file| file.contents);
        hasher.update(&contents.fold(0, u128::wrapping_add).to_le_bytes());
        format!("{:08x}", hasher.digest() >> 32)
    }

    /// Keeps a code from working on another volume with the same files. A node's id does that too.
    pub fn make_unique(&mut self, directory: &Path) -> io::Result<()> {
        if self.nonce != 0 {
            return Ok(());
        }
        self.nonce = Random::from_os().next();
        self.store(directory)
    }

    /// Invalidates the code, from the next [`Self::replace`] on.
    pub fn note_choice(&mut self) {
        self.nonce = self.nonce.wrapping_add(1);
    }

    /// The present state of a name in the directory; `None` if there is no such file.
    pub(super) fn inspect(&self, directory: &Path, name: &Path) -> io::Result<Option<RedisFile>> {
        let path = directory.join(name);
        let inspect = || {
            let Some(parts) = Parts::of(&path)? else {
                return Ok(None);
            };
            let metadata = parts.metadata_hash()?;
            let is_untouched = |file: &&RedisFile| file.name == name && file.metadata == metadata;
            let contents = match self.files.iter().find(is_untouched) {
                Some(file) => file.contents,
                None => parts.contents_hash()?,
            };
            let placement = parts.placement_hash()?;
            let entries = || self.entries_for(name, contents);
            let entry = entries()
                .find(|entry| entry.placement == placement)
                .or_else(|| entries().find(|entry| entry.placement == UNKNOWN));
            Ok(Some(RedisFile {
                name: name.to_owned(),
                contents,
                metadata,
                placement,
                is_own: entry.is_some_and(|entry| entry.is_own),
                is_from_stop: entry.is_some_and(|entry| entry.is_from_stop),
            }))
        };
        inspect().map_err(|error| at(&path, &error))
    }

    fn entries_for(&self, name: &Path, contents: u128) -> impl Iterator<Item = &RedisFile> {
        let files = self.files.iter();
        files.filter(move |file| file.name == name && file.contents == contents)
    }
}

impl RedisFile {
    /// The file that the node has written to `path`, and is about to give this name.
    pub(super) fn written(name: &Path, path: &Path, occasion: Occasion) -> io::Result<Self> {
        let parts = Parts::of(path)?.ok_or(io::ErrorKind::NotFound)?;
        Ok(RedisFile {
            name: name.to_owned(),
            contents: parts.contents_hash()?,
            metadata: parts.metadata_hash()?,
            placement: parts.placement_hash()?,
            is_own: true,
            is_from_stop: occasion == Occasion::Stop,
        })
    }

    fn is_copy_of(&self, other: &RedisFile) -> bool {
        self.name == other.name && self.contents == other.contents
    }

    /// `None` unless the node wrote it.
    pub fn occasion(&self) -> Option<Occasion> {
        match (self.is_own, self.is_from_stop) {
            (false, _) => None,
            (true, false) => Some(Occasion::Save),
            (true, true) => Some(Occasion::Stop),
        }
    }

    /// Takes over the metadata after the node has renamed the file.
    pub(super) fn note_rename(&mut self, directory: &Path) -> io::Result<()> {
        // A backup script may have moved it on already.
        if let Some(parts) = Parts::of(&directory.join(&self.name))? {
            self.metadata = parts.metadata_hash()?;
            // On some file systems a rename gives the file another number.
            self.placement = parts.placement_hash()?;
        }
        Ok(())
    }
}

fn at(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
