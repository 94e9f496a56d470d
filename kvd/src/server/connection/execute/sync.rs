//! SYNC: sends an RDB file as `$length\r\n` and its bytes, then closes the connection.

use std::pin::pin;
use std::time::Duration;

use kvd_core::command::session::sync;
use kvd_core::resp::Reply;
use tokio::time::timeout;

use crate::server::connection::output::ReplyWriter;
use crate::server::connection::socket::{Disconnected, HALF_CLOSE_GRACE};
use crate::server::download::Download;
use crate::server::session::Session;
use crate::server::shared::Shared;

/// While the file is written, the client gets a newline this often, so that it does not time out.
const KEEPALIVE: Duration = Duration::from_secs(1);

/// Returns a reply only if there is no file to send.
pub(super) async fn sync(
    shared: &Shared,
    session: &mut Session,
    output: &mut ReplyWriter,
) -> Option<Reply> {
    if !session.sync.rdb_only {
        return Some(sync::refusal());
    }
    let host = shared.host.clone();
    let mut export = pin!(host.export(session.sync.file));
    let (summary, spool) = loop {
        let wait = timeout(KEEPALIVE, &mut export);
        let Some(waited) = output
            .socket()
            .while_served(&shared.clients, wait, HALF_CLOSE_GRACE)
            .await
        else {
            session.close();
            return None;
        };
        match waited {
            Ok(Ok(written)) => break written,
            Ok(Err(reply)) => return Some(reply),
            Err(_) => output.socket().out.put(b"\n"),
        }
        if output.socket().flush().await.is_err() {
            session.close();
            return None;
        }
    };
    if session.sync.wants_summary {
        output.put(&Reply::simple(summary), session.protocol());
    }
    let bytes = spool.bytes;
    let file = shared.operations.downloads.offer(spool);
    let complete = send_file(shared, session, output, &file, bytes)
        .await
        .is_ok();
    file.delete().await;
    tracing::info!(client = %session.entry.addr, bytes, complete, "RDB transfer ended");
    output.socket().out.clear();
    session.close();
    None
}

async fn send_file(
    shared: &Shared,
    session: &mut Session,
    output: &mut ReplyWriter,
    file: &Download,
    bytes: u64,
) -> Result<(), Disconnected> {
    output.socket().out.put(format!("${bytes}\r\n").as_bytes());
    let mut offset = 0;
    while offset < bytes {
        if shared.clients.is_stopping() || session.entry.is_killed() {
            return Err(Disconnected);
        }
        let piece = file.read(offset).await.ok_or(Disconnected)?;
        offset += piece.len() as u64;
        output.socket().out.put_shared(&piece.into());
        output.socket().flush().await?;
    }
    Ok(())
}
