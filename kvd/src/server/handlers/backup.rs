//! BACKUP: a snapshot file that one connection fetches in chunks.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kvd_core::command::session::effect::Backup;
use kvd_core::resp::Reply;

use crate::env;
use crate::raft::snapshot::spool::Spool;
use crate::server::Host;
use crate::server::connection::{Session, internal};

/// The size of one BACKUP READ reply.
const PIECE_BYTES: usize = 1 << 20;

/// A connection's backup. Dropping it deletes the file.
pub(crate) struct OpenBackup {
    spool: Arc<Spool>,
    _lock: BackupLock,
}

/// Allows one backup at a time, since each takes as much disk space as the data.
struct BackupLock(Arc<AtomicBool>);

impl BackupLock {
    fn take(taken: &Arc<AtomicBool>) -> Option<Self> {
        (!taken.swap(true, Ordering::AcqRel)).then(|| BackupLock(taken.clone()))
    }
}

impl Drop for BackupLock {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

impl<S: Host> Session<S> {
    pub(super) async fn backup(&mut self, what: Backup) -> Reply {
        match what {
            Backup::Open => self.open_backup().await,
            Backup::Read(offset) => self.read_backup(offset).await,
            Backup::Close => {
                self.backup = None;
                Reply::Ok
            }
        }
    }

    async fn open_backup(&mut self) -> Reply {
        self.backup = None;
        let Some(lock) = BackupLock::take(&self.shared.backup_open) else {
            return Reply::error(
                "ERR another connection has a backup open; only one can be open at a time",
            );
        };
        let (index, spool) = match self.shared.host.backup(false).await {
            Ok(taken) => taken,
            Err(reply) => return reply,
        };
        let bytes = spool.bytes;
        self.backup = Some(OpenBackup {
            spool: Arc::new(spool),
            _lock: lock,
        });
        Reply::Array(vec![Reply::Int(index as i64), Reply::Int(bytes as i64)])
    }

    async fn read_backup(&self, offset: u64) -> Reply {
        let Some(copy) = &self.backup else {
            return Reply::error("ERR this connection has no backup open");
        };
        let piece = self.read_piece(&copy.spool, offset).await;
        piece.map_or_else(internal, Reply::bulk)
    }

    /// The next part of a file, from `offset` on; `None` if reading fails.
    pub(crate) async fn read_piece(&self, spool: &Arc<Spool>, offset: u64) -> Option<Vec<u8>> {
        let spool = spool.clone();
        env::blocking(&*self.shared.env.workers, move || read_at(&spool, offset))
            .await?
            .inspect_err(|error| tracing::error!(%error, "failed to read a spooled file"))
            .ok()
    }
}

fn read_at(spool: &Spool, offset: u64) -> io::Result<Vec<u8>> {
    let left = spool.bytes.saturating_sub(offset);
    let mut piece = vec![0; PIECE_BYTES.min(usize::try_from(left).unwrap_or(PIECE_BYTES))];
    File::open(&spool.path)?.read_exact_at(&mut piece, offset)?;
    Ok(piece)
}
