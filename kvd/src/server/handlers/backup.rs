//! BACKUP: a snapshot file that one connection fetches in chunks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kvd_core::command::session::effect::Backup;
use kvd_core::resp::Reply;

use crate::server::connection::{Session, internal};
use crate::server::download::Download;

/// A connection's backup. Dropping it deletes the file.
pub(crate) struct OpenBackup {
    file: Download,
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

impl Session {
    pub(super) async fn backup(&mut self, what: Backup) -> Reply {
        match what {
            Backup::Open => self.open_backup().await,
            Backup::Read(offset) => self.read_backup(offset).await,
            Backup::Close => {
                self.close_backup().await;
                Reply::Ok
            }
        }
    }

    async fn open_backup(&mut self) -> Reply {
        self.close_backup().await;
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
            file: Download::new(spool, self.shared.downloads.clone()),
            _lock: lock,
        });
        Reply::Array(vec![Reply::Int(index as i64), Reply::Int(bytes as i64)])
    }

    async fn read_backup(&self, offset: u64) -> Reply {
        let Some(copy) = &self.backup else {
            return Reply::error("ERR this connection has no backup open");
        };
        let piece = copy.file.read(offset).await;
        piece.map_or_else(internal, Reply::bulk)
    }

    async fn close_backup(&mut self) {
        if let Some(backup) = self.backup.take() {
            backup.file.delete().await;
        }
    }
}
