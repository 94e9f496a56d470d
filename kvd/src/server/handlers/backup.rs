//! BACKUP: a snapshot file that one connection fetches in chunks.

use kvd_core::command::session::effect::Backup;
use kvd_core::resp::Reply;

use crate::server::download::{Downloads, OpenBackup};
use crate::server::host::{Host, internal};

pub(super) async fn backup(
    open: &mut Option<OpenBackup>,
    host: &dyn Host,
    downloads: &Downloads,
    what: Backup,
) -> Reply {
    match what {
        Backup::Open => open_backup(open, host, downloads).await,
        Backup::Read(offset) => read_backup(open, offset).await,
        Backup::Close => {
            close_backup(open).await;
            Reply::Ok
        }
    }
}

async fn open_backup(
    open: &mut Option<OpenBackup>,
    host: &dyn Host,
    downloads: &Downloads,
) -> Reply {
    close_backup(open).await;
    let Some(permit) = downloads.backup_permit() else {
        return Reply::error(
            "ERR another connection has a backup open; only one can be open at a time",
        );
    };
    let (index, spool) = match host.backup(false).await {
        Ok(taken) => taken,
        Err(reply) => return reply,
    };
    let bytes = spool.bytes;
    *open = Some(OpenBackup {
        file: downloads.offer(spool),
        _permit: permit,
    });
    Reply::Array(vec![Reply::Int(index as i64), Reply::Int(bytes as i64)])
}

async fn read_backup(open: &mut Option<OpenBackup>, offset: u64) -> Reply {
    let Some(copy) = open else {
        return Reply::error("ERR this connection has no backup open");
    };
    let piece = copy.file.read(offset).await;
    piece.map_or_else(internal, Reply::bulk)
}

async fn close_backup(open: &mut Option<OpenBackup>) {
    if let Some(backup) = open.take() {
        backup.file.delete().await;
    }
}
