//! SYNC: sends an RDB file as `$length\r\n` and its bytes, then closes the connection.

use std::pin::pin;
use std::time::Duration;

use kvd_core::command::session::sync;
use kvd_core::resp::Reply;
use tokio::time::timeout;

use super::socket::Disconnected;
use super::{Connection, HALF_CLOSE_GRACE};
use crate::server::download::Download;

/// While the file is written, the client gets a newline this often, so that it does not time out.
const KEEPALIVE: Duration = Duration::from_secs(1);

impl Connection {
    /// Returns a reply only if there is no file to send.
    pub(super) async fn sync(&mut self) -> Option<Reply> {
        if !self.session.sync.rdb_only {
            return Some(sync::refusal());
        }
        let host = self.shared.host.clone();
        let mut export = pin!(host.export(self.session.sync.file));
        let (summary, spool) = loop {
            match self
                .wait_with_grace(timeout(KEEPALIVE, &mut export), HALF_CLOSE_GRACE)
                .await?
            {
                Ok(Ok(written)) => break written,
                Ok(Err(reply)) => return Some(reply),
                Err(_) => self.socket.out.put(b"\n"),
            }
            if self.socket.flush().await.is_err() {
                self.session.closing = true;
                return None;
            }
        };
        if self.session.sync.wants_summary {
            self.put(&Reply::simple(summary));
        }
        let bytes = spool.bytes;
        let file = self.shared.operations.downloads.offer(spool);
        let complete = self.send_file(&file, bytes).await.is_ok();
        file.delete().await;
        tracing::info!(client = %self.session.entry.addr, bytes, complete, "RDB transfer ended");
        self.socket.out.clear();
        self.session.closing = true;
        None
    }

    async fn send_file(&mut self, file: &Download, bytes: u64) -> Result<(), Disconnected> {
        self.socket.out.put(format!("${bytes}\r\n").as_bytes());
        let mut offset = 0;
        while offset < bytes {
            if self.shared.clients.is_stopping() || self.session.entry.is_killed() {
                return Err(Disconnected);
            }
            let piece = file.read(offset).await.ok_or(Disconnected)?;
            offset += piece.len() as u64;
            self.socket.out.put_shared(&piece.into());
            self.socket.flush().await?;
        }
        Ok(())
    }
}
