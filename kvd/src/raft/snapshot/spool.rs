//! The snapshot types shared by openraft and the transport: a source, a sink and spool files.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use openraft::type_config::alias::SnapshotMetaOf;

use crate::env::BoxFuture;
use crate::raft::log::Hold;
use crate::raft::slow_delete;
use crate::raft::types::{NodeId, TypeConfig};

/// A snapshot's metadata: the last entry that it covers, and the membership.
pub type SnapshotMeta = SnapshotMetaOf<TypeConfig>;

/// The contents of a snapshot, as passed to and from openraft.
pub enum SnapshotData {
    /// The state of this node: a view is opened only when a peer needs it.
    Live(Arc<dyn SnapshotSource>),
    /// A file that a leader sent.
    Spool(Spool),
}

/// The source of an outgoing snapshot.
pub trait SnapshotSource: Send + Sync {
    /// Opens a view and writes it to a file. Its metadata may be newer than Raft expects.
    fn spool(&self) -> BoxFuture<'_, io::Result<(SnapshotMeta, Spool)>>;

    /// Retains the log after entry `from` while a snapshot is sent to `member`.
    fn hold_log(&self, member: NodeId, from: u64) -> Hold;
}

/// The destination of an incoming snapshot.
pub trait SnapshotSink: Send + Sync {
    /// Begins a file for the snapshot with this meta, of this many bytes.
    ///
    /// # Errors
    ///
    /// There is no room for it, or the file could not be created.
    fn begin(&self, meta: &SnapshotMeta, bytes: u64) -> io::Result<Box<dyn SpoolWriter>>;
}

/// One file being received.
pub trait SpoolWriter: Send {
    /// Adds the next bytes.
    ///
    /// # Errors
    ///
    /// The file could not be written.
    fn write(&mut self, bytes: &[u8]) -> io::Result<()>;

    /// Verifies the whole file and makes it durable.
    ///
    /// # Errors
    ///
    /// The file is incomplete or does not match the announced metadata, or syncing failed.
    fn finish(self: Box<Self>) -> io::Result<Spool>;
}

/// A snapshot file. A temporary one is deleted on drop.
#[derive(Debug)]
pub struct Spool {
    /// The file's path.
    pub path: PathBuf,
    /// The file's length.
    pub bytes: u64,
    pub(super) keep: bool,
}

impl Spool {
    /// A file that is deleted on drop.
    pub fn temporary(path: PathBuf, bytes: u64) -> Self {
        Spool {
            path,
            bytes,
            keep: false,
        }
    }

    /// A file that is kept on drop.
    pub fn kept(path: PathBuf, bytes: u64) -> Self {
        Spool {
            path,
            bytes,
            keep: true,
        }
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        if !self.keep
            && let Err(error) = slow_delete::remove(&self.path)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(file = %self.path.display(), %error, "snapshot file not removed");
        }
    }
}
