//! Sends the replies of reads from memory or from the spool.

use kvd_core::command::session::effect::ReplyMode;
use kvd_core::resp::Reply;

use super::Connection;
use super::socket::Disconnected;
use crate::node::SpooledPiece;
use crate::server::replies::{HeldReply, Piece};

impl Connection {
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
