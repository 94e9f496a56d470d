//! Partial reads and writes of strings.
//!
//! SET stores a string whole (see `paged_value`). A partial write to a long one converts it to a
//! collection of fixed-size chunks, so later writes cost only the chunks that they touch. The main
//! tree maps a chunk's offset to its bytes, missing bytes are zero, and the attributes hold the
//! length.
//!
//! Reading all chunks takes a lookup for each, and bitmaps are usually counted whole. A string that
//! got its chunks at level 12 or later therefore has the number of its set bits after the length.

use std::ops::{ControlFlow, Range};

use bytes::{Buf, BufMut};

use super::pieces::ValuePieces;
use crate::allowance;
use crate::bits::count_ones;
use crate::keyspace::collection::{Collection, Tree, damaged, payload_head};
use crate::keyspace::record::Header;
use crate::keyspace::{Expire, Failure, Kind, Txn, View, What};
use crate::level::{BIT_COUNT_LEVEL, DATA_TYPES_LEVEL};
use crate::work::Work;

/// A partial write leaves a string of up to this length flat.
const FLAT_BYTES_MAX: usize = 4096;

/// One chunk fills a page.
const CHUNK_BYTES: usize = 960;

static ZEROS: [u8; 16 << 10] = [0; _];

impl View<'_> {
    /// Visits part of the string at `key` in consecutive pieces, and returns the string's length.
    /// `range` gets that length, and its result is clipped to it. Fails with `WrongType`.
    pub(crate) fn string_pieces(
        &self,
        key: &[u8],
        mut range: impl FnMut(usize) -> Range<usize>,
        mut out: impl FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<Option<usize>, Failure> {
        let mut apart = None;
        let len = self.record(key, &mut |header, payload| {
            if header.meta.kind != Kind::String {
                return Err(Failure::WrongType);
            }
            let len = header.meta.payload_len;
            let Range { start, end } = range(len);
            match start..end.min(len) {
                range if range.is_empty() => {}
                range if header.layout.is_inline() => _ = out(&payload[range]),
                range => {
                    apart = ValuePieces::open(self.source(), header, payload)?.zip(Some(range))
                }
            }
            Ok(len)
        })?;
        if let Some((pieces, range)) = apart {
            pieces.visit(range, &mut out)?;
        }
        len.transpose()
    }

    /// A copy of the bytes that [`Self::string_pieces`] visits.
    pub(crate) fn substring(
        &self,
        key: &[u8],
        range: impl FnMut(usize) -> Range<usize>,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let mut part = Vec::new();
        let len = self.string_pieces(key, range, append_to(&mut part))?;
        Ok(len.map(|_| part))
    }

    /// Fills each buffer from its offset in the string at `key`, as far as the string reaches, with
    /// one read of the record. Returns the length, 0 if the key is absent. Fails with `WrongType`.
    pub(crate) fn gather_string<const N: usize>(
        &self,
        key: &[u8],
        parts: &mut [(usize, [u8; N])],
    ) -> Result<usize, Failure> {
        let mut apart = None;
        let len = self.record(key, &mut |header, payload| {
            if header.meta.kind != Kind::String {
                return Err(Failure::WrongType);
            }
            apart = ValuePieces::open(self.source(), header, payload)?;
            if apart.is_none() {
                for (at, buffer) in parts.iter_mut() {
                    _ = fill(buffer)(payload.get(*at..).unwrap_or_default());
                }
            }
            Ok(header.meta.payload_len)
        })?;
        let len = len.unwrap_or(Ok(0))?;
        if let Some(pieces) = apart {
            for (at, buffer) in parts {
                pieces.visit(*at..len.min(*at + N), &mut fill(buffer))?;
            }
        }
        Ok(len)
    }

    /// The number of set bits of the string at `key`, if its record has it. It counts a lookup only then.
    pub(crate) fn stored_bit_count(&self, key: &[u8]) -> Result<Option<i64>, Failure> {
        if self.level() < BIT_COUNT_LEVEL {
            return Ok(None);
        }
        let has_count = self.peek(key, &mut |header, payload| {
            bit_count(header, payload).is_some()
        })?;
        if has_count != Some(true) {
            return Ok(None);
        }
        Ok(self.record(key, &mut bit_count)?.flatten())
    }

    /// The length of the string at `key`. Fails with `WrongType`.
    pub(crate) fn string_len(&self, key: &[u8]) -> Result<Option<usize>, Failure> {
        self.string_pieces(key, |_| 0..0, |_| ControlFlow::Break(()))
    }
}

impl Txn<'_> {
    /// Overwrites parts of the string at `key`, each given with its offset, and returns the new
    /// length. The string is created or padded with zeros to reach every part, even an empty one.
    pub(crate) fn patch_string(
        &mut self,
        key: &[u8],
        parts: &[(usize, &[u8])],
    ) -> Result<usize, Failure> {
        let view = self.view();
        let stored = view.record(key, &mut |header, payload| (*header, payload.to_vec()))?;
        let (header, payload) = stored.unzip();
        let mut payload = payload.unwrap_or_default();
        if header.is_some_and(|header| header.meta.kind != Kind::String) {
            return Err(Failure::WrongType);
        }
        let ends = parts.iter().map(|(at, part)| at.saturating_add(part.len()));
        let len = ends.fold(
            header.map_or(0, |header| header.meta.payload_len),
            usize::max,
        );
        self.check(What::Value, len)?;
        if let Some(header) = header.filter(|header| header.paged_value().is_some())
            && let Some(pieces) = ValuePieces::open(view.source(), &header, &payload)?
        {
            payload = pieces.load()?;
        }
        if len <= FLAT_BYTES_MAX || self.level() < DATA_TYPES_LEVEL {
            payload.resize(len, 0);
            for (at, part) in parts {
                payload[*at..][..part.len()].copy_from_slice(part);
            }
            self.set_string(key, &payload, Expire::Keep)?;
            return Ok(len);
        }
        let mut chunks = Collection::replacing(view.source(), Kind::String, header);
        let mut set_bits;
        if let Some(header) = header.filter(|header| header.layout.structured) {
            chunks = Collection::decode(view.source(), &header, &payload)?;
            set_bits = bit_count(&header, &payload);
        } else {
            let written = write_chunks(&mut chunks, 0, &payload)?;
            set_bits = (self.level() >= BIT_COUNT_LEVEL).then_some(written);
        }
        for (at, part) in parts {
            let gained = write_chunks(&mut chunks, *at, part)?;
            set_bits = set_bits.map(|count| count + gained);
        }
        let mut attributes = Vec::with_capacity(16);
        attributes.put_u64_le(len as u64);
        if let Some(count) = set_bits {
            attributes.put_i64_le(count);
        }
        chunks.set_attributes(&attributes);
        chunks.touch();
        self.save(key, chunks.finish(), &[])?;
        Ok(len)
    }
}

/// A visitor that collects the pieces.
pub(crate) fn append_to(bytes: &mut Vec<u8>) -> impl FnMut(&[u8]) -> ControlFlow<()> {
    |piece| {
        bytes.extend_from_slice(piece);
        ControlFlow::Continue(())
    }
}

/// A visitor that copies the pieces into `buffer`, as far as they fit.
fn fill(mut buffer: &mut [u8]) -> impl FnMut(&[u8]) -> ControlFlow<()> {
    move |piece| {
        buffer.put_slice(&piece[..piece.len().min(buffer.len())]);
        ControlFlow::Continue(())
    }
}

pub(super) fn visit_chunks(
    chunks: &Collection<'_>,
    Range { start: mut at, end }: Range<usize>,
    out: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
) -> Result<(), Failure> {
    let first = chunks.rank(Tree::MAIN, &chunk_key(at))?;
    let mut stored = chunks.entries(Tree::MAIN, first..u64::MAX, false);
    while at < end {
        let (start, bytes) = match stored.next_row()? {
            Some(row) => {
                let offset = (&*row.key()?).try_get_u64().map_err(|_| damaged())?;
                (offset as usize, row.value()?)
            }
            None => (end, Default::default()),
        };
        while at < end.min(start + bytes.len()) {
            let piece = match at.checked_sub(start) {
                Some(within) => &bytes[within..],
                None => &ZEROS[..ZEROS.len().min(start - at)],
            };
            let wanted = &piece[..piece.len().min(end - at)];
            Work::Read.count(wanted.len());
            // Zeros come without an access to the store.
            allowance::reserve(0).map_err(crate::storage::Error::from)?;
            if out(wanted).is_break() {
                return Ok(());
            }
            at += piece.len();
        }
    }
    Ok(())
}

/// The number of set bits that a string with chunks has in its record.
fn bit_count(header: &Header, payload: &[u8]) -> Option<i64> {
    if header.meta.kind != Kind::String || !header.layout.structured {
        return None;
    }
    let (attributes, ..) = payload_head(payload, &mut 0)?;
    attributes.get(size_of::<u64>()..)?.try_get_i64_le().ok()
}

/// Returns the change in the number of set bits.
fn write_chunks(
    chunks: &mut Collection<'_>,
    mut at: usize,
    mut bytes: &[u8],
) -> Result<i64, Failure> {
    let mut gained = count_ones(bytes);
    while !bytes.is_empty() {
        let (key, within) = (chunk_key(at), at % CHUNK_BYTES);
        let (part, rest) = bytes.split_at(bytes.len().min(CHUNK_BYTES - within));
        if part.len() == CHUNK_BYTES {
            let old = chunks.put(Tree::MAIN, &key, part)?;
            gained -= count_ones(&old.unwrap_or_default());
        } else {
            let mut chunk = Vec::from(chunks.get(Tree::MAIN, &key)?.unwrap_or_default());
            chunk.resize(chunk.len().max(within + part.len()), 0);
            gained -= count_ones(&chunk[within..][..part.len()]);
            chunk[within..][..part.len()].copy_from_slice(part);
            chunks.put(Tree::MAIN, &key, &chunk)?;
        }
        (at, bytes) = (at + part.len(), rest);
    }
    Ok(gained)
}

/// The key of the chunk that holds the byte at `offset`.
fn chunk_key(offset: usize) -> [u8; 8] {
    ((offset - offset % CHUNK_BYTES) as u64).to_be_bytes()
}
