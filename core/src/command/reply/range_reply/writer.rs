//! The reply that a streamed read writes, whatever its destination.

use std::cell::Cell;
use std::io;
use std::ops::{ControlFlow, Range};

use super::encoder::Encoder;
use super::tree::TreeBuilder;
use crate::command::args::scan;
use crate::command::{Call, Failure, too_long};
use crate::keyspace::{self, View};
use crate::resp::reply::PART_BYTES;
use crate::resp::writer::Aggregate;
use crate::resp::{Protocol, Reply};

pub(crate) type Written = Result<(), Failure>;

/// A reply under construction: each aggregate's length, then its elements.
///
/// A method fails once the reply is certain to exceed the limit. Sizes are counted as by
/// [`Reply::bytes`], whatever the output, because they decide the replies of logged commands.
pub(crate) struct RangeReply<'o> {
    output: Output<'o>,
    /// The bytes that are left after the overhead of all announced elements.
    room: usize,
    /// The elements that were announced and are not written yet.
    missing: usize,
}

pub(super) enum Output<'o> {
    Encoded(Encoder<'o>),
    Tree(&'o mut TreeBuilder),
}

/// What holds the elements of a [`Listing`].
pub(crate) enum Heading {
    Array,
    Set,
    /// The reply of the SCAN family, with this cursor.
    Scan(u64),
}

impl<'o> RangeReply<'o> {
    /// The reply that `fill` writes.
    pub(crate) fn build(
        call: &Call<'_>,
        fill: impl FnOnce(&mut RangeReply<'_>) -> Written,
    ) -> Result<Reply, Failure> {
        let mut tree = TreeBuilder::default();
        RangeReply::write(call, Output::Tree(&mut tree), fill)?;
        Ok(tree.finish())
    }

    pub(super) fn write(
        call: &Call<'_>,
        output: Output<'o>,
        fill: impl FnOnce(&mut RangeReply<'_>) -> Written,
    ) -> Written {
        let mut reply = RangeReply {
            output,
            room: call.room.saturating_sub(PART_BYTES),
            missing: 1,
        };
        fill(&mut reply)?;
        assert_eq!(reply.missing, 0, "the reply has its announced length");
        match &mut reply.output {
            _ if call.room < PART_BYTES => Err(too_long().into()),
            Output::Encoded(encoder) => Ok(encoder.finish()?),
            Output::Tree(_) => Ok(()),
        }
    }

    pub(crate) fn array(&mut self, len: u64) -> Written {
        self.aggregate(Aggregate::Array, len)
    }

    pub(crate) fn set(&mut self, len: u64) -> Written {
        self.aggregate(Aggregate::Set, len)
    }

    /// Begins a map, whose keys and values follow alternately.
    pub(crate) fn map(&mut self, pairs: u64) -> Written {
        self.aggregate(Aggregate::Map, pairs)
    }

    /// As [`Self::map`], for a row whose shape is `MapAsPairs`. Each key is a [`Self::pair_key`].
    pub(crate) fn map_as_pairs(&mut self, pairs: u64) -> Written {
        match &mut self.output {
            Output::Encoded(encoder) if encoder.protocol == Protocol::Resp2 => {
                encoder.aggregate(Aggregate::Array, pairs as usize);
                self.count(2 * pairs, 0)
            }
            _ => self.map(pairs),
        }
    }

    pub(crate) fn pair_key(&mut self, key: &[u8]) -> Written {
        if let Output::Encoded(encoder) = &mut self.output {
            encoder.pair_in(Protocol::Resp2);
        }
        self.bulk(key)
    }

    /// Begins an array for `len` calls of [`Self::pair`]. The row's shape must be `FlatPairs`.
    pub(crate) fn pair_array(&mut self, len: u64) -> Written {
        self.count(len, 0)?;
        self.take_room(len.saturating_mul(2 * PART_BYTES as u64))?;
        match &mut self.output {
            Output::Encoded(encoder) => {
                let parts = match encoder.protocol {
                    Protocol::Resp2 => 2,
                    Protocol::Resp3 => 1,
                };
                encoder.aggregate(Aggregate::Array, parts * len as usize);
            }
            Output::Tree(tree) => tree.begin(Aggregate::Array, len as usize),
        }
        Ok(())
    }

    /// Writes a member with its score, or a field with its value.
    pub(crate) fn pair(&mut self, name: &[u8], value: Reply) -> Written {
        self.count(0, name.len() + value.bytes() - PART_BYTES)?;
        match &mut self.output {
            Output::Encoded(encoder) => {
                encoder.pair_in(Protocol::Resp3);
                encoder.bulk(name)?;
                encoder.reply(&value)?;
            }
            Output::Tree(tree) => {
                let name = tree.copy(name);
                tree.push(Reply::Array(vec![name, value]));
            }
        }
        Ok(())
    }

    #[inline]
    pub(crate) fn bulk(&mut self, bytes: &[u8]) -> Written {
        self.count(0, bytes.len())?;
        match &mut self.output {
            Output::Encoded(encoder) => encoder.bulk(bytes)?,
            Output::Tree(tree) => {
                let bulk = tree.copy(bytes);
                tree.push(bulk);
            }
        }
        Ok(())
    }

    /// Writes an array of strings that are stored together, as the fields of a stream entry are.
    pub(crate) fn bulks(&mut self, parts: &[impl AsRef<[u8]>]) -> Written {
        self.array(parts.len() as u64)?;
        if let Output::Encoded(encoder) = &mut self.output {
            encoder.expect_value(
                parts
                    .iter()
                    .map(|part| part.as_ref().len() + PART_BYTES)
                    .sum(),
            );
        }
        parts.iter().try_for_each(|part| self.bulk(part.as_ref()))
    }

    /// Writes an element that is already built, and that the row's shape does not change.
    pub(crate) fn element(&mut self, element: Reply) -> Written {
        self.count(0, element.bytes() - PART_BYTES)?;
        match &mut self.output {
            Output::Encoded(encoder) => encoder.reply(&element)?,
            Output::Tree(tree) => tree.push(element),
        }
        Ok(())
    }

    /// Writes the part of the string at `key` that `range` selects by its length. Returns false if the
    /// key is absent, and the inner error if it cannot be read. Nothing is written for a wrong type.
    pub(crate) fn string(
        &mut self,
        view: &View<'_>,
        key: &[u8],
        range: impl Fn(usize) -> Range<usize>,
    ) -> Result<Result<bool, keyspace::Failure>, Failure> {
        let (len, mut done, mut written) = (Cell::new(0), 0, Ok(()));
        let select = |whole| {
            let selected = range(whole);
            len.set(selected.end.min(whole).saturating_sub(selected.start));
            selected
        };
        let found = view.string_pieces(key, select, |piece| {
            written = self.string_piece(piece, done, len.get());
            done += piece.len();
            match written {
                Ok(()) => ControlFlow::Continue(()),
                Err(_) => ControlFlow::Break(()),
            }
        });
        written?;
        if matches!(found, Ok(Some(_))) && done == 0 {
            self.bulk(b"")?;
        }
        Ok(found.map(|len| len.is_some()))
    }

    /// Writes the piece at `offset` of a string of `len` bytes.
    fn string_piece(&mut self, piece: &[u8], offset: usize, len: usize) -> Written {
        if piece.len() == len {
            return self.bulk(piece);
        }
        if offset == 0 {
            self.count(0, len)?;
            if let Output::Encoded(encoder) = &mut self.output {
                encoder.expect_value(len);
                encoder.out.put_bulk_header(len);
            }
        }
        self.extend_bulk(piece)?;
        if offset + piece.len() == len {
            self.end_bulk()?;
        }
        Ok(())
    }

    /// The whole reply is the string that `fill` writes, or null if it returns false without writing.
    /// The row must be costly.
    pub(crate) fn serialized(
        &mut self,
        fill: impl FnOnce(&mut dyn io::Write) -> Result<bool, Failure>,
    ) -> Written {
        let mut bulk = BulkWriter {
            reply: self,
            len: 0,
            written: Ok(()),
        };
        let exists = fill(&mut bulk);
        let BulkWriter { len, written, .. } = bulk;
        written?;
        if !exists? {
            return self.element(Reply::Null);
        }
        self.count(0, 0)?;
        if let Output::Encoded(encoder) = &mut self.output {
            encoder.prepend(|header, _| header.put_bulk_header(len));
        }
        self.end_bulk()
    }

    fn extend_bulk(&mut self, bytes: &[u8]) -> Written {
        match &mut self.output {
            Output::Encoded(encoder) => encoder.raw(bytes)?,
            Output::Tree(tree) => tree.extend_bulk(bytes),
        }
        Ok(())
    }

    fn end_bulk(&mut self) -> Written {
        match &mut self.output {
            Output::Encoded(encoder) => encoder.raw(b"\r\n")?,
            Output::Tree(tree) => tree.end_bulk(),
        }
        Ok(())
    }

    /// The whole reply is the elements that `fill` finds, whose number is not known in advance. An
    /// error of `fill` takes precedence over the limit. The row must be costly.
    pub(crate) fn listing(
        &mut self,
        fill: impl FnOnce(&mut Listing<'_, 'o>) -> Result<Heading, Failure>,
    ) -> Written {
        self.count(0, 0)?;
        if let Output::Tree(tree) = &mut self.output {
            tree.begin_listing();
        }
        let mut listing = Listing {
            reply: self,
            len: 0,
            written: Ok(()),
        };
        let heading = fill(&mut listing)?;
        let Listing { len, written, .. } = listing;
        written?;
        let mut digits = itoa::Buffer::new();
        if let Heading::Scan(cursor) = heading {
            self.take_room((2 * PART_BYTES + digits.format(cursor).len()) as u64)?;
        }
        match &mut self.output {
            Output::Encoded(encoder) => encoder.prepend(|header, protocol| match heading {
                Heading::Array => header.put_aggregate(Aggregate::Array, len, protocol),
                Heading::Set => header.put_aggregate(Aggregate::Set, len, protocol),
                Heading::Scan(cursor) => {
                    header.put_aggregate(Aggregate::Array, 2, protocol);
                    header.put_value(digits.format(cursor).as_bytes());
                    header.put_aggregate(Aggregate::Array, len, protocol);
                }
            }),
            Output::Tree(tree) => tree.end_listing(|items| match heading {
                Heading::Array => Reply::Array(items),
                Heading::Set => Reply::Set(items),
                Heading::Scan(cursor) => scan::reply(cursor, Reply::Array(items)),
            }),
        }
        Ok(())
    }

    fn aggregate(&mut self, kind: Aggregate, len: u64) -> Written {
        let parts = if kind == Aggregate::Map { 2 } else { 1 };
        self.count(len.saturating_mul(parts), 0)?;
        match &mut self.output {
            Output::Encoded(encoder) => encoder.aggregate(kind, len as usize),
            Output::Tree(tree) => tree.begin(kind, len as usize),
        }
        Ok(())
    }

    /// Counts one element, which has `bytes` of its own and announces `children` others.
    #[inline(always)]
    fn count(&mut self, children: u64, bytes: usize) -> Written {
        assert!(self.missing > 0, "the element was announced");
        let overhead = children.saturating_mul(PART_BYTES as u64);
        self.take_room(overhead.saturating_add(bytes as u64))?;
        self.missing = self.missing - 1 + children as usize;
        Ok(())
    }

    #[inline(always)]
    fn take_room(&mut self, bytes: u64) -> Written {
        if bytes > self.room as u64 {
            return Err(too_long().into());
        }
        self.room -= bytes as usize;
        Ok(())
    }
}

/// The elements of [`RangeReply::listing`]. Its methods return false once the reply has failed.
pub(crate) struct Listing<'r, 'o> {
    reply: &'r mut RangeReply<'o>,
    len: usize,
    written: Written,
}

impl<'o> Listing<'_, 'o> {
    pub(crate) fn bulk(&mut self, bytes: &[u8]) -> bool {
        self.add(|reply| reply.bulk(bytes))
    }

    pub(crate) fn element(&mut self, element: Reply) -> bool {
        self.add(|reply| reply.element(element))
    }

    fn add(&mut self, write: impl FnOnce(&mut RangeReply<'o>) -> Written) -> bool {
        if self.written.is_ok() {
            self.len += 1;
            self.reply.missing += 1;
            let announced = self.reply.take_room(PART_BYTES as u64);
            self.written = announced.and_then(|()| write(self.reply));
        }
        self.written.is_ok()
    }
}

/// Keeps the failure that an I/O error cannot carry.
struct BulkWriter<'r, 'o> {
    reply: &'r mut RangeReply<'o>,
    len: usize,
    written: Written,
}

impl io::Write for BulkWriter<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.written.is_ok() {
            self.len += bytes.len();
            let counted = self.reply.take_room(bytes.len() as u64);
            self.written = counted.and_then(|()| self.reply.extend_bulk(bytes));
        }
        match self.written {
            Ok(()) => Ok(bytes.len()),
            Err(_) => Err(io::ErrorKind::StorageFull.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
