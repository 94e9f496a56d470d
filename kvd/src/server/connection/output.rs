//! Writes a connection's replies and push messages, from memory or from the spool.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use kvd_core::command::session::effect::ReplyMode;
use kvd_core::resp::{self, Protocol, Reply};
use kvd_core::search::cursor::framed_row;

use super::socket::{Disconnected, Socket};
use crate::admission::limits::OWN_REPLY_BYTES;
use crate::metrics::Metrics;
use crate::node::SpooledPiece;
use crate::server::cursors::{CursorPage, Cursors};
use crate::server::reads::{Claim, Reader};
use crate::server::replies::{HeldReply, Piece};
use crate::server::session::{Delivery, Session};

/// Encodes replies in the order of its calls.
pub(super) struct ReplyWriter {
    socket: Socket,
    metrics: Arc<Metrics>,
    mode: ReplyMode,
    /// See [`Self::take_has_spooled_write`].
    has_spooled_write: bool,
}

impl ReplyWriter {
    pub(super) fn new(socket: Socket, metrics: Arc<Metrics>) -> Self {
        ReplyWriter {
            socket,
            metrics,
            mode: ReplyMode::On,
            has_spooled_write: false,
        }
    }

    /// The writer owns the socket, because a blocked write has to read ahead.
    #[inline]
    pub(super) fn socket(&mut self) -> &mut Socket {
        &mut self.socket
    }

    /// CLIENT REPLY.
    pub(super) fn set_mode(&mut self, mode: ReplyMode) {
        // SKIP does not override OFF.
        if self.mode != ReplyMode::Off || mode == ReplyMode::On {
            self.mode = mode;
        }
    }

    /// Whether the client wants the next reply.
    pub(super) fn is_on(&self) -> bool {
        self.mode == ReplyMode::On
    }

    /// Whether the replies of the last write did not fit in memory, so that the next counts as heavy.
    pub(super) fn take_has_spooled_write(&mut self) -> bool {
        std::mem::take(&mut self.has_spooled_write)
    }

    /// Encodes a reply, unless CLIENT REPLY suppresses it.
    #[inline]
    pub(super) fn put(&mut self, reply: &Reply, protocol: Protocol) {
        if !self.is_on() {
            return self.end_skip();
        }
        if let Some(prefix) = reply.error_prefix() {
            self.metrics.error(prefix);
        }
        resp::write(reply, protocol, &mut self.socket.out);
    }

    /// As [`Self::put`], for an encoded reply that is no error.
    pub(super) fn put_encoded(&mut self, reply: &Bytes) {
        if self.is_on() {
            self.socket.out.put_shared(reply);
        }
        self.end_skip();
    }

    /// Encodes the confirmations of subscriptions, which CLIENT REPLY does not suppress.
    pub(super) fn put_confirmations(&mut self, confirmations: &[Reply], protocol: Protocol) {
        for confirmation in confirmations {
            resp::write(confirmation, protocol, &mut self.socket.out);
        }
        self.end_skip();
    }

    fn end_skip(&mut self) {
        if self.mode == ReplyMode::Skip {
            self.mode = ReplyMode::On;
        }
    }

    /// Sends replies that a slow client must not keep in memory. `claim` covers those of a read until
    /// they have a place.
    pub(super) async fn send(
        &mut self,
        session: &Session,
        reader: &Reader,
        replies: Vec<Reply>,
        claim: Option<Claim>,
    ) -> Result<(), Disconnected> {
        if replies.iter().map(Reply::bytes).sum::<usize>() <= OWN_REPLY_BYTES {
            for reply in replies {
                self.put(&reply, session.protocol());
            }
            drop(claim);
            return self.socket.flush_if_large().await;
        }
        let are_applied = claim.is_none();
        let held = Box::pin(reader.hold(replies, session.protocol(), are_applied)).await;
        drop(claim);
        self.has_spooled_write = are_applied
            && held
                .iter()
                .any(|reply| matches!(reply, HeldReply::Encoded(_)));
        for reply in held {
            self.send_held(session, reply).await?;
        }
        Ok(())
    }

    /// Returns when little output is left. No push message can come between the pieces, because
    /// only this task writes them.
    pub(super) async fn send_held(
        &mut self,
        session: &Session,
        held: HeldReply,
    ) -> Result<(), Disconnected> {
        match held {
            HeldReply::Built(reply, _grant) => {
                self.put(&reply, session.protocol());
                drop(reply);
                self.socket.flush_if_large().await?;
            }
            HeldReply::Encoded(_) if !self.is_on() => self.end_skip(),
            HeldReply::Encoded(pieces) => {
                for piece in pieces {
                    let _grant = match piece {
                        Piece::Memory(bytes, grant) => {
                            self.socket.out.append(bytes);
                            grant
                        }
                        Piece::Spooled(spooled) => {
                            Box::pin(self.put_spooled(session, spooled)).await?;
                            None
                        }
                    };
                    self.socket.flush_if_large().await?;
                }
            }
        }
        Ok(())
    }

    /// A part of the reply has been sent, so a failure can only close the connection.
    async fn put_spooled(
        &mut self,
        session: &Session,
        piece: SpooledPiece,
    ) -> Result<(), Disconnected> {
        if session.entry.is_killed() {
            return Err(Disconnected);
        }
        let read = piece.take().await.map_err(|_| Disconnected)?;
        let bytes = read.map_err(|error| unreadable(session, &error))?;
        self.socket.out.put_shared(&bytes.into());
        Ok(())
    }

    /// Sends a cursor's page piece by piece. A failure can only close the connection and the cursor.
    pub(super) async fn send_page(
        &mut self,
        session: &Session,
        cursors: &Cursors,
        mut page: CursorPage,
    ) -> Result<(), Disconnected> {
        if self.is_on() {
            let protocol = session.protocol();
            let [head, end] = page.frame(protocol);
            self.socket.out.append(head);
            loop {
                let rows = page
                    .next_rows()
                    .await
                    .map_err(|error| unreadable(session, &error))?;
                if rows.is_empty() {
                    break;
                }
                for row in rows {
                    resp::write(&framed_row(row, protocol), protocol, &mut self.socket.out);
                }
                self.socket.flush_if_large().await?;
            }
            self.socket.out.append(end);
        }
        self.end_skip();
        cursors.end_page(page);
        Ok(())
    }

    /// Writes the pending push messages. Fails if the inbox has overflowed.
    pub(super) async fn deliver(&mut self, session: &mut Session) -> Result<(), Disconnected> {
        if !session.entry.inbox.any() {
            return Ok(());
        }
        let delivery = session.begin_delivery();
        self.send_pushes(session, delivery).await
    }

    pub(super) async fn send_pushes(
        &mut self,
        session: &Session,
        mut delivery: Delivery,
    ) -> Result<(), Disconnected> {
        while let Some(pushes) = session
            .next_pushes(&mut delivery)
            .await
            .map_err(|_| Disconnected)?
        {
            for push in pushes {
                resp::write(&push, session.protocol(), &mut self.socket.out);
            }
            self.socket.flush().await?;
        }
        Ok(())
    }

    /// Writes the remaining replies, with the reason if the client has sent too much.
    pub(super) async fn close(&mut self, protocol: Protocol) -> Result<(), Disconnected> {
        if self.socket.has_overflowed() {
            let limit = self.socket.query_bytes_max;
            let error = Reply::error(format!(
                "ERR client query buffer limit of {limit} bytes exceeded; send less before reading \
                 replies, or raise client-query-buffer-limit"
            ));
            self.mode = ReplyMode::On;
            self.put(&error, protocol);
        }
        self.socket.close().await
    }
}

fn unreadable(session: &Session, error: &io::Error) -> Disconnected {
    tracing::error!(%error, client = %session.entry.addr, "failed to read a spooled reply");
    Disconnected
}
