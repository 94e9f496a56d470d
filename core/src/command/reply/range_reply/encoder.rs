//! Encodes a reply, and hands a long one to a sink in pieces.

use bytes::Bytes;

use crate::resp::writer::{Aggregate, CHAIN_LEN_MIN};
use crate::resp::{self, OutputBuffer, Protocol, Reply};

/// The output goes to the sink once it has this size. One more short value still fits 256 KiB.
const PIECE_BYTES: usize = 232 << 10;

/// The first allocation, which holds most replies.
const FIRST_BYTES: usize = 256;

/// Takes an encoded reply in pieces of less than 512 KiB, unless one is a long line of text.
pub trait ReplySink {
    /// Takes the next piece. An error ends the command, and is its reply.
    fn append(&mut self, piece: OutputBuffer) -> Result<(), Reply>;

    /// Takes the few bytes that precede all pieces: a length that was not known at the start.
    fn prepend(&mut self, header: OutputBuffer);

    /// The next pieces have one value of this size: a string, an element or a stream entry.
    fn expect_value(&mut self, _bytes: usize) {}
}

/// Encodes a reply that is already in memory into `sink`.
pub fn stream_reply(
    reply: &Reply,
    protocol: Protocol,
    sink: &mut dyn ReplySink,
) -> Result<(), Reply> {
    let mut out = Encoder::buffer();
    let mut encoder = Encoder {
        out: &mut out,
        protocol,
        sink: Some(sink),
    };
    encoder.reply(reply)?;
    encoder.finish()
}

/// Without a sink, the whole reply stays in `out`.
pub(super) struct Encoder<'o> {
    pub(super) out: &'o mut OutputBuffer,
    pub(super) protocol: Protocol,
    pub(super) sink: Option<&'o mut dyn ReplySink>,
}

impl Encoder<'_> {
    /// The `out` of an encoder with a sink.
    pub(super) fn buffer() -> OutputBuffer {
        OutputBuffer::with_capacity(FIRST_BYTES)
    }

    pub(super) fn aggregate(&mut self, kind: Aggregate, len: usize) {
        self.out.put_aggregate(kind, len, self.protocol);
    }

    /// Begins a pair that has its own array only in `protocol`.
    pub(super) fn pair_in(&mut self, protocol: Protocol) {
        if self.protocol == protocol {
            self.aggregate(Aggregate::Array, 2);
        }
    }

    #[inline]
    pub(super) fn bulk(&mut self, bytes: &[u8]) -> Result<(), Reply> {
        if bytes.len() > PIECE_BYTES && self.sink.is_some() {
            self.out.put_bulk_header(bytes.len());
            self.raw(bytes)?;
            return self.raw(b"\r\n");
        }
        self.out.put_value(bytes);
        self.drain_if_full()
    }

    #[inline]
    pub(super) fn expect_value(&mut self, bytes: usize) {
        if let Some(sink) = &mut self.sink {
            sink.expect_value(bytes);
        }
    }

    pub(super) fn raw(&mut self, bytes: &[u8]) -> Result<(), Reply> {
        self.expect_value(bytes.len());
        for part in bytes.chunks(PIECE_BYTES) {
            if part.len() < CHAIN_LEN_MIN {
                self.out.put(part);
            } else {
                self.out.put_shared(&Bytes::copy_from_slice(part));
            }
            self.drain_if_full()?;
        }
        Ok(())
    }

    pub(super) fn reply(&mut self, reply: &Reply) -> Result<(), Reply> {
        match reply {
            Reply::Bulk(bytes) if self.sink.is_some() => self.bulk(bytes),
            Reply::Array(items) => self.items(Aggregate::Array, items),
            Reply::Set(items) => self.items(Aggregate::Set, items),
            Reply::Map(pairs) => {
                self.aggregate(Aggregate::Map, pairs.len());
                pairs.iter().try_for_each(|(key, value)| {
                    self.reply(key)?;
                    self.reply(value)
                })
            }
            _ => {
                resp::write(reply, self.protocol, self.out);
                self.drain_if_full()
            }
        }
    }

    fn items(&mut self, kind: Aggregate, items: &[Reply]) -> Result<(), Reply> {
        self.aggregate(kind, items.len());
        items.iter().try_for_each(|item| self.reply(item))
    }

    /// Puts what `write` encodes before everything else.
    pub(super) fn prepend(&mut self, write: impl FnOnce(&mut OutputBuffer, Protocol)) {
        let mut header = OutputBuffer::new();
        write(&mut header, self.protocol);
        let sink = self.sink.as_mut();
        sink.expect("a reply of unknown length is costly, so it has a sink")
            .prepend(header);
    }

    #[inline(always)]
    fn drain_if_full(&mut self) -> Result<(), Reply> {
        if self.sink.is_some() && self.out.len() >= PIECE_BYTES {
            return self.finish();
        }
        Ok(())
    }

    /// Hands the rest to the sink.
    pub(super) fn finish(&mut self) -> Result<(), Reply> {
        match &mut self.sink {
            Some(sink) if !self.out.is_empty() => sink.append(std::mem::take(self.out)),
            _ => Ok(()),
        }
    }
}
