//! Holds large replies until their clients have taken them.
//!
//! A read produces its whole reply before any of it is sent, so a slow client holds no view. Each
//! connection has a little memory for that, and all share a part of the memory budget. The rest of a
//! reply goes to the node's spool.

mod collector;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use kvd_core::resp::{self, OutputBuffer, Protocol, Reply};
use smallvec::SmallVec;

pub(super) use self::collector::Collector;
use crate::admission::{Admission, Grant};
use crate::node::{ReplySpool, SpooledPiece};

/// Once the replies reach this size, they are sent before the rest of a batch executes.
pub(super) const BATCH_BYTES_MAX: usize = 16 << 20;

/// The memory and the spool that all connections share.
pub(crate) struct ReplyStore {
    pub(super) spool: Option<Arc<ReplySpool>>,
    admission: Arc<Admission>,
}

impl ReplyStore {
    pub(super) fn new(spool: Option<ReplySpool>, admission: Arc<Admission>) -> Self {
        ReplyStore {
            spool: spool.map(Arc::new),
            admission,
        }
    }

    pub(super) fn spooled_bytes(&self) -> u64 {
        self.spool.as_ref().map_or(0, |spool| spool.bytes())
    }

    /// The shared memory that is free now, in bytes.
    pub(super) fn room(&self) -> usize {
        self.admission.replies.room()
    }

    /// Keeps a reply in memory, even beyond the limit.
    pub(super) fn in_memory(&self, reply: Reply) -> HeldReply {
        let grant = self.admission.replies.charge(reply.bytes());
        HeldReply::Built(reply, Some(grant))
    }
}

/// The reply of a read that is waiting to be sent.
pub(super) enum HeldReply {
    Built(Reply, Option<Grant>),
    /// Never an error.
    Encoded(Pieces),
}

impl From<Reply> for HeldReply {
    fn from(reply: Reply) -> Self {
        HeldReply::Built(reply, None)
    }
}

impl HeldReply {
    pub(super) fn is_error(&self) -> bool {
        matches!(self, HeldReply::Built(reply, _) if reply.is_error())
    }

    pub(super) fn is_null_array(&self, protocol: Protocol) -> bool {
        match self {
            HeldReply::Built(reply, _) => *reply == Reply::NullArray,
            HeldReply::Encoded(pieces) => {
                let mut null = OutputBuffer::new();
                resp::write(&Reply::NullArray, protocol, &mut null);
                matches!(&pieces.list[..], [Piece::Memory(only, _)] if only.chunks().eq(null.chunks()))
            }
        }
    }
}

/// An encoded reply. It yields its pieces in order.
#[derive(Default)]
pub(super) struct Pieces {
    /// The last piece first, once the reply is complete.
    list: SmallVec<Piece, 1>,
}

pub(super) enum Piece {
    Memory(OutputBuffer, Option<Grant>),
    Spooled(SpooledPiece),
}

impl Iterator for Pieces {
    type Item = Piece;

    fn next(&mut self) -> Option<Piece> {
        self.list.pop()
    }
}
