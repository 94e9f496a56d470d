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
