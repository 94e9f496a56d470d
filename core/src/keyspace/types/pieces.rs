//! Reads of a string or document whose bytes are not the payload of its record.

use std::borrow::Cow;
use std::ops::{ControlFlow, Range};

use super::string::{append_to, visit_chunks};
use crate::keyspace::collection::Collection;
use crate::keyspace::paged_value::{PagedPayload, PagedValue};
use crate::keyspace::record::Header;
use crate::keyspace::source::Source;
use crate::keyspace::{Failure, Kind, View};
use crate::{allowance, storage};

pub(in crate::keyspace) enum ValuePieces<'a> {
    /// A large value that was written whole, and its tail.
    Pages(Source<'a>, PagedValue, Vec<u8>),
    /// A string after a partial write, and its length.
    Chunks(Box<Collection<'a>>, usize),
}

impl<'a> ValuePieces<'a> {
    /// `None` for an inline value and for other types. It reads nothing, so a read callback may call it.
    #[inline]
    pub(in crate::keyspace) fn open(
        source: Source<'a>,
        header: &Header,
        payload: &[u8],
    ) -> Result<Option<Self>, Failure> {
        if header.layout.structured && header.meta.kind == Kind::String {
            let chunks = Collection::decode(source, header, payload)?;
            return Ok(Some(Self::Chunks(
                Box::new(chunks),
                header.meta.payload_len,
            )));
        }
        Ok(header.paged_value().map(|value| {
            let paged = PagedPayload::decode(payload).expect("the header was made from it");
            Self::Pages(source, value, paged.tail.to_vec())
        }))
    }

    pub(in crate::keyspace) fn len(&self) -> usize {
        match self {
            Self::Pages(_, value, _) => value.len,
            Self::Chunks(_, len) => *len,
        }
    }

    /// Lends the bytes in `range`, which must end within the value, in consecutive pieces.
    pub(in crate::keyspace) fn visit(
        &self,
        range: Range<usize>,
        out: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<(), Failure> {
        match self {
            Self::Pages(source, value, tail) => value.visit(*source, tail, range, out),
            Self::Chunks(chunks, _) => visit_chunks(chunks, range, out),
        }
    }

    /// A copy of the whole value.
    pub(in crate::keyspace) fn load(&self) -> Result<Vec<u8>, Failure> {
        allowance::reserve(self.len()).map_err(storage::Error::from)?;
        let mut bytes = Vec::with_capacity(self.len());
        self.visit(0..self.len(), &mut append_to(&mut bytes))?;
        Ok(bytes)
    }
}

impl View<'_> {
    /// Maps the string or document at `key` through `read`, which must not use the view. The value is
    /// copied only if it is stored in several pieces. Fails with `WrongType`.
    pub(in crate::keyspace) fn whole_value<T>(
        &self,
        key: &[u8],
        kind: Kind,
        mut read: impl FnMut(Cow<'_, [u8]>) -> T,
    ) -> Result<Option<T>, Failure> {
        let mut result = None;
        let pieces = self.record(key, &mut |header, payload| {
            if header.meta.kind != kind {
                return Err(Failure::WrongType);
            }
            if header.layout.is_inline() {
                result = Some(read(Cow::Borrowed(payload)));
            }
            ValuePieces::open(self.source(), header, payload)
        })?;
        match pieces.transpose()?.flatten() {
            None => {}
            Some(ValuePieces::Pages(source, value, _)) if value.is_one_page() => {
                value.visit(source, &[], 0..value.len, &mut |page| {
                    result = Some(read(Cow::Borrowed(page)));
                    ControlFlow::Continue(())
                })?;
            }
            Some(pieces) => result = Some(read(Cow::Owned(pieces.load()?))),
        }
        Ok(result)
    }
}
