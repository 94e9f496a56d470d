//! Decides where the replies of one batch of reads are held.

use std::sync::Arc;

use derive_new::new;
use kvd_core::command::{Call, ReplySink};
use kvd_core::keyspace::View;
use kvd_core::resp::{OutputBuffer, Protocol, Reply, refusal};
use kvd_core::{allowance, command, storage};

use super::{BATCH_BYTES_MAX, HeldReply, Piece, Pieces, ReplyStore};
use crate::admission::Grant;
use crate::admission::limits::OWN_REPLY_BYTES;
use crate::node::Reading;

/// The most that shares the first and the last piece of a value with it.
const AROUND_VALUE_BYTES: usize = 2 * OWN_REPLY_BYTES;

/// Collects the replies of reads on one view. Its methods return `None` for a reply that needs the
/// spool, on a thread that must not block.
#[derive(new)]
pub(in crate::server) struct Collector<'a> {
    store: &'a Arc<ReplyStore>,
    /// The view that the replies come from, if it is still open.
    reading: Option<&'a Reading>,
    protocol: Protocol,
    may_block: bool,
    #[new(default)]
    has_refused_to_block: bool,
    /// The size of the replies so far.
    #[new(default)]
    bytes: usize,
    /// What is left of the connection's own memory.
    #[new(value = "OWN_REPLY_BYTES")]
    own_bytes: usize,
    /// The reply that is being written.
    #[new(default)]
    pieces: Pieces,
    /// The size of its largest value. A read holds a value whole, so a refusal would save no memory.
    #[new(default)]
    value_bytes: usize,
    /// What it holds beyond every limit, for the sake of that value.
    #[new(default)]
    excess_bytes: usize,
}

impl<'a> Collector<'a> {
    /// The size of the replies so far.
    pub(in crate::server) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether to send the replies before the next read, so that a pipeline needs no spool.
    pub(in crate::server) fn is_full(&self) -> bool {
        self.bytes >= OWN_REPLY_BYTES / 2 && self.bytes >= self.store.room().min(BATCH_BYTES_MAX)
    }

    /// Executes a streamed read.
    pub(in crate::server) fn stream(
        &mut self,
        spec: &command::Spec,
        call: &Call<'_>,
        view: &View<'_>,
    ) -> Result<Option<HeldReply>, storage::Error> {
        let written = command::run_streamed(spec, call, view, self.protocol, self)?;
        Ok(self.finish(written.map_err(HeldReply::from)))
    }

    /// Takes a reply that was built in memory, and has the shape of the protocol.
    pub(in crate::server) fn keep(&mut self, reply: Reply) -> Option<HeldReply> {
        let bytes = reply.bytes();
        if let Some(grant) = self.reserve(bytes) {
            self.bytes += bytes;
            return Some(HeldReply::Built(reply, grant));
        }
        let is_written =
            !reply.is_error() && command::stream_reply(&reply, self.protocol, self).is_ok();
        if is_written {
            return self.finish(Ok(()));
        }
        // It is in memory anyway, so an error would save little.
        self.bytes += bytes;
        self.finish(Err(self.store.in_memory(reply)))
    }

    /// Ends the reply that is being written. An error replaces it.
    fn finish(&mut self, written: Result<(), HeldReply>) -> Option<HeldReply> {
        let mut pieces = std::mem::take(&mut self.pieces);
        pieces.list.reverse();
        self.value_bytes = 0;
        self.excess_bytes = 0;
        match written {
            _ if self.has_refused_to_block => None,
            Ok(()) => Some(HeldReply::Encoded(pieces)),
            Err(replacement) => Some(replacement),
        }
    }

    /// Finds memory for `bytes`: the connection's own, or a grant.
    fn reserve(&mut self, bytes: usize) -> Option<Option<Grant>> {
        if let Some(left) = self.own_bytes.checked_sub(bytes) {
            self.own_bytes = left;
            return Some(None);
        }
        self.store.admission.replies.try_take(bytes).map(Some)
    }

    fn spool(&mut self, piece: OutputBuffer) -> Result<Piece, Reply> {
        let Some(spool) = &self.store.spool else {
            return Ok(Piece::Memory(piece, None));
        };
        if !self.may_block {
            self.has_refused_to_block = true;
            return refusal("ERR the reply needs a worker");
        }
        if let Some(reading) = self.reading {
            reading.become_long();
        }
        let error = match allowance::excluding(|| spool.write(&piece)) {
            Ok(spooled) => return Ok(Piece::Spooled(spooled)),
            Err(error) => error,
        };
        match self.store.admission.try_hold_unspooled(piece.len()) {
            Some(grant) => Ok(Piece::Memory(piece, Some(grant))),
            None if self.excess_bytes + piece.len() <= self.value_bytes + AROUND_VALUE_BYTES => {
                self.excess_bytes += piece.len();
                let grant = self.store.admission.replies.charge(piece.len());
                Ok(Piece::Memory(piece, Some(grant)))
            }
            None => refusal(format!(
                "ERR the reply fits neither in memory nor on disk: {error}; read less at a time, \
                 or raise the memory budget (maxmemory)"
            )),
        }
    }
}

impl ReplySink for Collector<'_> {
    fn append(&mut self, piece: OutputBuffer) -> Result<(), Reply> {
        self.bytes += piece.len();
        let piece = match self.reserve(piece.len()) {
            Some(grant) => Piece::Memory(piece, grant),
            None => self.spool(piece)?,
        };
        if let Piece::Memory(kept, _) = &piece {
            allowance::hand_over(kept.len() + kept.spare_capacity());
        }
        self.pieces.list.push(piece);
        Ok(())
    }

    fn expect_value(&mut self, bytes: usize) {
        self.value_bytes = self.value_bytes.max(bytes);
    }

    fn prepend(&mut self, header: OutputBuffer) {
        self.bytes += header.len();
        self.pieces.list.insert(0, Piece::Memory(header, None));
    }
}
