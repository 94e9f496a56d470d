//! Sends replies from memory or from the spool.

use kvd_core::command::session::effect::ReplyMode;
use kvd_core::resp::Reply;

use super::Connection;
use super::socket::Disconnected;
use crate::node::SpooledPiece;
use crate::server::replies::{HeldReply, Piece};

impl Connection {
    /// Sends the replies of writes or of a transaction, which a slow client must not keep in memory.
    /// Returns the slots of `order` that it has answered.
    pub(super) async fn send_large(
        &mut self,
        replies: Vec<Reply>,
        order: &[Option<Reply>],
    ) -> Result<usize, Disconnected> {
        let are_applied = self.claim.is_none();
        let held = self
            .shared
            .reader
            .hold(replies, self.session.protocol, are_applied)
            .await;
        self.claim = None;
        self.session.has_spooled_write =
            are_applied && held.iter().any(|it| matches!(it, HeldReply::Encoded(_)));
        self.send_in_order(held, order).await
    }

    /// Sends each reply after the known ones before it. Returns the slots that it has answered.
    pub(super) async fn send_in_order(
        &mut self,
        replies: Vec<HeldReply>,
        order: &[Option<Reply>],
    ) -> Result<usize, Disconnected> {
        let mut next = 0;
        for reply in replies {
            next += self.put_known(&order[next..]) + 1;
            self.send_held(reply).await?;
        }
        Ok(next)
    }

    /// Returns when little output is left. No push message can come between the pieces, because
    /// only this task writes them.
    pub(super) async fn send_held(&mut self, held: HeldReply) -> Result<(), Disconnected> {
        match held {
            HeldReply::Built(reply, _lease) => {
                self.put(&reply);
                drop(reply);
                self.socket.flush_if_large().await
            }
            HeldReply::Encoded(_) if self.session.reply_mode != ReplyMode::On => {
                // CLIENT REPLY SKIP counts it.
                self.put(&Reply::Null);
                Ok(())
            }
            HeldReply::Encoded(pieces) => {
                for piece in pieces {
                    let _lease = match piece {
                        Piece::Memory(bytes, lease) => {
                            self.socket.out.append(bytes);
                            lease
                        }
                        Piece::Spooled(spooled) => {
                            Box::pin(self.put_spooled(spooled)).await?;
                            None
                        }
                    };
                    self.socket.flush_if_large().await?;
                }
                Ok(())
            }
        }
    }

    /// A part of the reply has been sent, so a failure can only close the connection.
    async fn put_spooled(&mut self, piece: SpooledPiece) -> Result<(), Disconnected> {
        if self.session.entry.is_killed() {
            return Err(Disconnected);
        }
        let read = piece.take().await.map_err(|_| Disconnected)?;
        let bytes = read.map_err(|error| {
            tracing::error!(%error, client = %self.session.entry.addr, "failed to read a spooled reply");
            Disconnected
        })?;
        self.socket.out.put_shared(&bytes.into());
        Ok(())
    }
}
