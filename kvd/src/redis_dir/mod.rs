//! Redis's files in a node's data directory, under the setting `redis-files`.
//!
//! The directory then has two states: the node's, and the one in Redis's dump or append-only file. The
//! [`Record`] lists the contents that the node has accounted for, because it has imported them, has
//! written them, or was told to ignore them. Any other contents may be newer than the node's data,
//! so a start must not pass them over. Only a dump that the node wrote is ever replaced.
//!
//! ```text
//! DIR/REDIS-FILES      the record (JSON, replaced atomically)
//! DIR/redis-files-N/   Redis's files, after a save has moved them aside
//! ```

mod fingerprint;
mod record;

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

pub use self::record::{Record, RedisFile};
use crate::config::{RedisLayout, Values};
use crate::data_dir::is_reserved;
use crate::fs::sync_dir;
use crate::raft::snapshot::relocate;
use crate::raft::snapshot::spool::Spool;

/// A new dump, until it is recorded.
const PARTIAL_DUMP: &str = ".kvd-dump.part";

/// A data directory, with the names that Redis's files have in it.
pub struct RedisDir {
    path: PathBuf,
    layout: RedisLayout,
}

impl RedisDir {
    /// Fails if one of Redis's names is also that of a file of kvd.
    pub fn new(values: &Values) -> io::Result<Self> {
        let is_taken =
            |name: &&Path| is_reserved(name) || *name == record::FILE || *name == PARTIAL_DUMP;
        if let Some(name) = values.redis_layout.names().into_iter().find(is_taken) {
            return Err(io::Error::other(format!(
                "kvd has a file named {}, so Redis's files need other names",
                name.display()
            )));
        }
        Ok(RedisDir {
            path: values.directory.clone(),
            layout: values.redis_layout.clone(),
        })
    }

    /// Redis's files that exist, in the order of [`RedisLayout::names`]. A file is read only if it
    /// may differ from the record.
    pub fn survey(&self, record: &Record) -> io::Result<Vec<RedisFile>> {
        let mut files = Vec::new();
        for name in self.names() {
            files.extend(record.inspect(&self.path, name)?);
        }
        Ok(files)
    }

    fn names(&self) -> impl Iterator<Item = &Path> {
        let names = self.layout.names().into_iter();
        names.filter(|name| !name.as_os_str().is_empty())
    }

    /// Removes what an interrupted save has left.
    pub fn remove_partial_dump(&self) {
        // If this fails, the next save replaces the file.
        let _ = fs::remove_file(self.path.join(PARTIAL_DUMP));
    }

    /// Makes an RDB file the directory's dump, durably. Redis's own files are moved aside first.
    pub(crate) fn replace_dump(&self, spool: Spool) -> io::Result<()> {
        let name = &self.layout.dump;
        let partial = relocate(spool, self.path.join(PARTIAL_DUMP))?;
        let mut dump = RedisFile::written(name, &partial.path)?;
        let mut record = Record::read(&self.path)?;
        let mut present = Vec::new();
        let mut foreign = Vec::new();
        for name in self.names() {
            match record.inspect(&self.path, name) {
                Ok(None) => {}
                Ok(Some(file)) if file.is_own => present.push(file),
                // A file that the node cannot read may be anybody's.
                Ok(Some(_)) | Err(_) => foreign.push(name),
            }
        }
        self.move_aside(&foreign)?;
        // A crash may leave either dump under the name, so both are recorded until the rename is durable.
        present.push(dump.clone());
        record.replace(&self.path, present)?;
        fs::rename(&partial.path, self.path.join(name))?;
        sync_dir(&self.path)?;
        dump.note_rename(&self.path)?;
        record.replace(&self.path, vec![dump])
    }

    fn move_aside(&self, names: &[&Path]) -> io::Result<()> {
        if names.is_empty() {
            return Ok(());
        }
        let folder = self.new_folder()?;
        sync_dir(&self.path)?;
        for name in names {
            let path = self.path.join(name);
            if let Err(error) = fs::rename(&path, folder.join(name)) {
                // This fails unless the folder is empty.
                let _ = fs::remove_dir(&folder);
                let message = format!("cannot move {} aside: {error}", path.display());
                return Err(io::Error::new(error.kind(), message));
            }
            tracing::info!(file = %path.display(), to = %folder.display(), "moved Redis's file aside");
        }
        sync_dir(&folder)?;
        sync_dir(&self.path)
    }

    /// An existing folder is never used again, so no move can replace a file.
    fn new_folder(&self) -> io::Result<PathBuf> {
        let mut number = 1_u64;
        loop {
            let folder = self.path.join(format!("redis-files-{number}"));
            match DirBuilder::new().mode(0o700).create(&folder) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
                created => return created.map(|()| folder),
            }
        }
    }
}
