//! A temporary file that a client fetches: a backup or an RDB file.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use crate::env::{self, Lane};
use crate::raft::snapshot::spool::Spool;

/// The threads that all downloads share.
pub(super) const THREADS_MAX: usize = 8;

/// The size of one read, and so of a BACKUP READ reply.
const PIECE_BYTES: u64 = 1 << 20;

/// Dropping it deletes the file. No call on the file runs on the connection's thread.
pub(super) struct Download {
    /// Present until the file is deleted.
    spool: Option<Spool>,
    lane: Arc<Lane>,
}

impl Download {
    pub(super) fn new(spool: Spool, lane: Arc<Lane>) -> Self {
        let spool = Some(spool);
        Download { spool, lane }
    }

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
