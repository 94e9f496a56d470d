//! Assembles a [`Reply`] from its pieces, which come in the order of their encoding.

use bytes::BytesMut;

use crate::resp::Reply;
use crate::resp::writer::Aggregate;

/// The most elements that memory is reserved for in advance.
const RESERVED_PARTS_MAX: usize = 1024;

/// A longer string gets its own allocation.
const SHARED_LEN_MAX: usize = 512;

/// The size of the allocations that shorter strings share, once the reply is long.
const CHUNK_BYTES_MAX: usize = 16 << 10;

#[derive(Default)]
pub(super) struct TreeBuilder {
    /// The incomplete aggregates, outermost first.
    open: Vec<Open>,
    complete: Option<Reply>,
    chunk: BytesMut,
    /// The bytes copied into chunks so far.
    copied: usize,
    /// The start of a string that comes in pieces.
    bulk: Vec<u8>,
}

struct Open {
    kind: Aggregate,
    len: usize,
    parts: Vec<Reply>,
}

impl TreeBuilder {
    /// Begins an aggregate of `len` items or pairs.
    pub(super) fn begin(&mut self, kind: Aggregate, len: usize) {
        let len = if kind == Aggregate::Map { 2 * len } else { len };
        let parts = Vec::with_capacity(len.min(RESERVED_PARTS_MAX));
        let aggregate = Open { kind, len, parts };
        match len {
            0 => self.push(aggregate.close()),
            _ => self.open.push(aggregate),
        }
    }

    /// Begins an aggregate that lasts until [`Self::end_listing`].
    pub(super) fn begin_listing(&mut self) {
        self.open.push(Open {
            kind: Aggregate::Array,
            len: usize::MAX,
            parts: Vec::new(),
        });
    }

    pub(super) fn end_listing(&mut self, wrap: impl FnOnce(Vec<Reply>) -> Reply) {
        let listing = self.open.pop().expect("a listing has begun");
        self.push(wrap(listing.parts));
    }

    pub(super) fn extend_bulk(&mut self, bytes: &[u8]) {
        self.bulk.extend_from_slice(bytes);
    }

    pub(super) fn end_bulk(&mut self) {
        let bytes = std::mem::take(&mut self.bulk);
        self.push(Reply::bulk(bytes.into_boxed_slice()));
    }

    /// Adds an element, and closes the aggregates that it completes.
    pub(super) fn push(&mut self, mut element: Reply) {
        while let Some(innermost) = self.open.last_mut() {
            innermost.parts.push(element);
            match self.open.pop_if(|open| open.parts.len() == open.len) {
                Some(full) => element = full.close(),
                None => return,
            }
        }
        self.complete = Some(element);
    }

    /// A bulk string with a copy of `bytes`. Chunks grow with the reply, so a short one stays small.
    pub(super) fn copy(&mut self, bytes: &[u8]) -> Reply {
        if bytes.len() > SHARED_LEN_MAX {
            return Reply::bulk_from(bytes);
        }
        self.copied += bytes.len();
        if self.chunk.capacity() < bytes.len() {
            self.chunk = BytesMut::with_capacity((2 * self.copied).min(CHUNK_BYTES_MAX));
        }
        self.chunk.extend_from_slice(bytes);
        Reply::Bulk(self.chunk.split().freeze())
    }

    pub(super) fn finish(self) -> Reply {
        self.complete.expect("the reply is complete")
    }
}

impl Open {
    fn close(self) -> Reply {
        match self.kind {
            Aggregate::Array => Reply::Array(self.parts),
            Aggregate::Set => Reply::Set(self.parts),
            Aggregate::Map => {
                let mut pairs = Vec::with_capacity(self.len / 2);
                let mut parts = self.parts.into_iter();
                pairs.extend(std::iter::from_fn(|| parts.next().zip(parts.next())));
                Reply::Map(pairs)
            }
        }
    }
}
