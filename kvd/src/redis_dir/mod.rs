//! Redis's files in a node's data directory, under the setting `redis-files`.
//!
//! The directory then has two states: the node's, and the one in Redis's dump or append-only file. The
//! [`Record`] lists the contents that the node has accounted for, because it has imported them, has
//! written them, or was told to ignore them. Any other contents may be newer than the node's data,
//! so a start must not pass them over. Only a file that the node wrote is ever replaced.
//!
//! ```text
//! DIR/REDIS-FILES      the record (JSON, replaced atomically)
//! DIR/redis-files-N/   Redis's files, after a save or a stop has moved them aside
//! DIR/dump.rdb.saved   the dump of a save, after a stop has written a newer one
//! ```

mod aside;
mod fingerprint;
mod record;
mod update;

use std::path::{Path, PathBuf};
use std::{fs, io};

use kvd_core::rdb::server::Server;

pub use self::record::{Occasion, Record, RedisFile};
use self::update::Update;
use crate::config::{RedisLayout, Values};
use crate::data_dir::is_reserved;
use crate::raft::snapshot::spool::Spool;

/// A new dump or append-only file, until it is recorded.
const PARTIAL_FILE: &str = ".kvd-dump.part";

/// A data directory, with the names that Redis's files have in it.
pub struct RedisDir {
    path: PathBuf,
    layout: RedisLayout,
}

impl RedisDir {
    /// Fails if one of Redis's names is also that of a file of kvd.
    pub fn new(values: &Values) -> io::Result<Self> {
        let is_taken =
            |name: &&Path| is_reserved(name) || *name == record::FILE || *name == PARTIAL_FILE;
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

    /// The paths at which Redis's files may lie after they have been moved aside.
    pub fn paths_aside(&self) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        for entry in fs::read_dir(&self.path).into_iter().flatten().flatten() {
            let folder = entry.file_name();
            if folder.to_string_lossy().starts_with(aside::PREFIX) {
                paths.extend(self.names().map(|name| entry.path().join(name)));
            }
        }
        paths
    }

    /// Removes what an interrupted save has left.
    pub fn remove_partial_file(&self) {
        // If this fails, the next save replaces the file.
        let _ = fs::remove_file(self.path.join(PARTIAL_FILE));
    }

    /// See [`Record::server`].
    pub(crate) fn server(&self) -> io::Result<Option<Server>> {
        Ok(Record::read(&self.path)?.server())
    }

    /// Makes an RDB file the directory's dump, durably. All files that the node has not written are
    /// moved aside.
    pub(crate) fn save(&self, spool: Spool) -> io::Result<()> {
        Update::begin(self, Occasion::Save)?.save(spool)
    }

    /// Makes an RDB file what Redis would load, durably, and returns its path. The dump of a save and
    /// Redis's own files are kept under other names. A file that someone has put there stays.
    pub(crate) fn save_at_stop(&self, spool: Spool) -> io::Result<PathBuf> {
        Update::begin(self, Occasion::Stop)?.stop(spool)
    }

    /// Removes the append-only file, if the node has written it and it is unchanged.
    pub(crate) fn remove_own_aof(&self) -> io::Result<()> {
        Update::begin(self, Occasion::Stop)?.remove_own_aof()
    }
}
