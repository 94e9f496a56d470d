//! The contents of Redis's files that a node has accounted for.

use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use super::fingerprint::Parts;
use crate::env::Random;
use crate::fs::replace_file;

pub(super) const FILE: &str = "REDIS-FILES";

/// The file `REDIS-FILES`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    files: Vec<RedisFile>,
    /// Changes whenever `use-data` decides, so that each code of that setting works once.
    #[serde(with = "crate::hex::u64")]
    nonce: u64,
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
    /// The node wrote it.
    pub(super) is_own: bool,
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
        Ok(serde_json::from_slice(&bytes).unwrap_or_else(|error| {
            tracing::warn!(file = %path.display(), %error, "ignoring a damaged file");
            Self::default()
        }))
    }

    /// Durably accounts for exactly these files.
    pub fn replace(&mut self, directory: &Path, files: Vec<RedisFile>) -> io::Result<()> {
        self.files = files;
        let path = directory.join(FILE);
        let mut bytes = serde_json::to_vec_pretty(self)?;
        bytes.push(b'\n');
        replace_file(&path, &bytes).map_err(|error| at(&path, &error))
    }

    /// The files that it accounts for.
    pub fn files(&self) -> &[RedisFile] {
        &self.files
    }

    /// Whether it accounts for these contents under this name.
    pub fn knows(&self, file: &RedisFile) -> bool {
        self.entry_for(&file.name, file.contents).is_some()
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
        self.replace(directory, self.files.clone())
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
            if let Some(file) = self.files.iter().find(is_untouched) {
                return Ok(Some(file.clone()));
            }
            let contents = parts.contents_hash()?;
            let entry = self.entry_for(name, contents);
            Ok(Some(RedisFile {
                name: name.to_owned(),
                contents,
                metadata,
                is_own: entry.is_some_and(|entry| entry.is_own),
            }))
        };
        inspect().map_err(|error| at(&path, &error))
    }

    fn entry_for(&self, name: &Path, contents: u128) -> Option<&RedisFile> {
        let mut files = self.files.iter();
        files.find(|file| file.name == name && file.contents == contents)
    }
}

impl RedisFile {
    /// The dump that the node has written to `path`, and is about to give this name.
    pub(super) fn written(name: &Path, path: &Path) -> io::Result<Self> {
        let parts = Parts::of(path)?.ok_or(io::ErrorKind::NotFound)?;
        Ok(RedisFile {
            name: name.to_owned(),
            contents: parts.contents_hash()?,
            metadata: parts.metadata_hash()?,
            is_own: true,
        })
    }

    /// Takes over the metadata after the node has renamed the file.
    pub(super) fn note_rename(&mut self, directory: &Path) -> io::Result<()> {
        // A backup script may have moved it on already.
        if let Some(parts) = Parts::of(&directory.join(&self.name))? {
            self.metadata = parts.metadata_hash()?;
        }
        Ok(())
    }
}

fn at(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
