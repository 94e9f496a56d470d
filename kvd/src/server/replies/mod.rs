//! Holds large replies until their clients have taken them.
//!
//! A read produces its whole reply before any of it is sent, so a slow client holds no view. Each
//! connection has a little memory for that, and all share a part of the memory budget. The rest of a
//! reply goes to the node's spool.

mod collector;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use kvd_core::resp::{self, OutputBuffer, Protocol, Reply};
use smallvec::SmallVec;

pub(super) use self::collector::Collector;
use crate::node::{ReplySpool, SpooledPiece};

/// The replies that a connection holds without a lease.
pub(super) const OWN_BYTES: usize = 256 << 10;

/// Once the replies reach this size, they are sent before the rest of a batch executes.
pub(super) const BATCH_BYTES_MAX: usize = 16 << 20;

/// Leases take at most the memory budget divided by this.
const BUDGET_DIVISOR: usize = 16;

/// The same while the spool fails, as on a full disk, where reads must go on.
const WITHOUT_SPOOL_DIVISOR: usize = 2;

/// The memory and the spool that all connections share.
pub(crate) struct ReplyStore {
    pub(super) spool: Option<Arc<ReplySpool>>,
    budget_bytes: AtomicUsize,
    leased_bytes: AtomicUsize,
}

/// Shared memory that a reply occupies.
pub(super) struct Lease {
    store: Arc<ReplyStore>,
    bytes: usize,
}

impl ReplyStore {
    pub(super) fn new(spool: Option<ReplySpool>, budget_bytes: usize) -> Self {
        ReplyStore {
            spool: spool.map(Arc::new),
            budget_bytes: AtomicUsize::new(budget_bytes),
            leased_bytes: AtomicUsize::new(0),
        }
    }

    pub(super) fn set_budget(&self, bytes: usize) {
        self.budget_bytes.store(bytes, Relaxed);
    }

    /// The node's whole memory budget.
    pub(super) fn budget_bytes(&self) -> usize {
        self.budget_bytes.load(Relaxed)
    }

    pub(super) fn leased_bytes(&self) -> usize {
        self.leased_bytes.load(Relaxed)
    }

    pub(super) fn spooled_bytes(&self) -> u64 {
        self.spool.as_ref().map_or(0, |spool| spool.bytes())
    }

    /// The bytes that can be leased now.
    pub(super) fn room(&self) -> usize {
        (self.budget_bytes.load(Relaxed) / BUDGET_DIVISOR).saturating_sub(self.leased_bytes())
    }

    /// Counts memory that is already in use, even beyond the limit.
    pub(super) fn lease(self: &Arc<Self>, bytes: usize) -> Lease {
        self.leased_bytes.fetch_add(bytes, Relaxed);
        let store = self.clone();
        Lease { store, bytes }
    }

    /// Keeps a reply in memory, even beyond the limit.
    pub(super) fn leasing(self: &Arc<Self>, reply: Reply) -> HeldReply {
        let lease = self.lease(reply.bytes());
        HeldReply::Built(reply, Some(lease))
    }

    fn lease_within(self: &Arc<Self>, bytes: usize, divisor: usize) -> Option<Lease> {
        let limit = self.budget_bytes.load(Relaxed) / divisor;
        let grown = |leased: usize| Some(leased + bytes).filter(|sum| *sum <= limit);
        self.leased_bytes
            .fetch_update(Relaxed, Relaxed, grown)
            .ok()?;
        let store = self.clone();
        Some(Lease { store, bytes })
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.store.leased_bytes.fetch_sub(self.bytes, Relaxed);
    }
}

/// The reply of a read that is waiting to be sent.
pub(super) enum HeldReply {
    Built(Reply, Option<Lease>),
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
    list: SmallVec<[Piece; 1]>,
}

pub(super) enum Piece {
    Memory(OutputBuffer, Option<Lease>),
    Spooled(SpooledPiece),
}

impl Iterator for Pieces {
    type Item = Piece;

    fn next(&mut self) -> Option<Piece> {
        self.list.pop()
    }
}
