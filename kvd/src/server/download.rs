//! A temporary file that a client fetches: a backup or an RDB file.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::env::{self, Env, Lane};
use crate::raft::snapshot::spool::Spool;

/// The threads that all downloads share.
const THREADS_MAX: usize = 8;

/// The size of one read, and so of a BACKUP READ reply.
const PIECE_BYTES: u64 = 1 << 20;

pub(crate) struct Downloads {
    lane: Arc<Lane>,
    backup: Arc<Semaphore>,
}

/// A connection's backup.
pub(crate) struct OpenBackup {
    pub(super) file: Download,
    pub(super) _permit: OwnedSemaphorePermit,
}

impl Downloads {
    pub(super) fn new(env: &Env) -> Self {
        Downloads {
            lane: Arc::new(Lane::new(env.workers.clone(), THREADS_MAX)),
            backup: Arc::new(Semaphore::new(1)),
        }
    }

    pub(super) fn offer(&self, spool: Spool) -> Download {
        Download {
            spool: Some(spool),
            lane: self.lane.clone(),
        }
    }

    /// Allows one backup at a time, since each takes as much disk space as the data.
    pub(super) fn backup_permit(&self) -> Option<OwnedSemaphorePermit> {
        self.backup.clone().try_acquire_owned().ok()
    }
}

/// Dropping it deletes the file. No call on the file runs on the connection's thread.
pub(super) struct Download {
    /// Present until the file is deleted.
    spool: Option<Spool>,
    lane: Arc<Lane>,
}

impl Download {
    /// The next part of the file, from `offset` on; `None` if reading fails.
    pub(super) async fn read(&self, offset: u64) -> Option<Vec<u8>> {
        let spool = self.spool.as_ref()?;
        let (path, left) = (spool.path.clone(), spool.bytes.saturating_sub(offset));
        let read = move || {
            let mut piece = vec![0; left.min(PIECE_BYTES) as usize];
            File::open(path)?.read_exact_at(&mut piece, offset)?;
            io::Result::Ok(piece)
        };
        let piece = self.lane.run(read).await?;
        piece
            .inspect_err(|error| tracing::error!(%error, "failed to read a spooled file"))
            .ok()
    }

    /// Returns once the file is gone.
    pub(super) async fn delete(mut self) {
        if let Some(deletion) = self.start_deletion() {
            drop(deletion.await);
        }
    }

    fn start_deletion(&mut self) -> Option<tokio::task::JoinHandle<Option<()>>> {
        let (spool, lane) = (self.spool.take()?, self.lane.clone());
        // Outside a runtime this thread may block, and deletes the file itself.
        tokio::runtime::Handle::try_current().ok()?;
        Some(env::spawn(
            async move { lane.run(move || drop(spool)).await },
        ))
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        self.start_deletion();
    }
}
