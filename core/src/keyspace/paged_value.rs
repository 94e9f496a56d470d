//! A large string or document, stored apart from its record.
//!
//! The record holds the length and the id of the pages, so a command that needs only the key reads
//! and writes no byte of the value. The pages are numbered from 0, and all but the last are full.
//! They have an owner row, as those of a collection have.
//!
//! The length names every page. A new value therefore overwrites the pages of the old one, and a
//! removal deletes them at once. Through the garbage queue, every version of a busy key would reach
//! the engine.

use std::ops::{ControlFlow, Range};

use super::source::Source;
use super::{Failure, Kind, encoding};
use crate::storage::{self, Fetched, Read as _};
use crate::work::{self, Work};

/// A longer value gets pages. A shorter one is read with its record, which saves a cold GET a wait.
pub(super) const INLINE_VALUE_BYTES_MAX: usize = 8 << 10;

/// Larger pages make a cold GET cheaper, and a cold GETRANGE dearer. The table would not cache them.
///
/// With its key and an engine's header, a page stays below a power of two. Every engine can store
/// it, since it is no longer than its value.
pub(super) const STRING_PAGE_BYTES: usize = (256 << 10) - 128;

/// A document is always read whole, and a single page is parsed without a copy.
pub(super) const DOCUMENT_PAGE_BYTES: usize = (4 << 20) - 128;

/// The pages that are fetched together from a slow engine.
const WINDOW_PAGES: usize = 16;

#[derive(Debug, Clone, Copy)]
pub(super) struct PagedValue {
    pub(super) id: u64,
    pub(super) len: usize,
    pub(super) kind: Kind,
}

impl PagedValue {
    /// The payload of its record.
    pub(super) fn payload(self) -> [u8; 8] {
        (self.len as u64).to_le_bytes()
    }

    pub(super) fn page_bytes(self) -> usize {
        if self.kind == Kind::Json {
            DOCUMENT_PAGE_BYTES
        } else {
            STRING_PAGE_BYTES
        }
    }

    pub(super) fn page_count(self) -> usize {
        self.len.div_ceil(self.page_bytes())
    }

    pub(super) fn page_key(self, number: usize) -> [u8; 15] {
        encoding::page_key(self.id, number as u64)
    }

    /// Lends the bytes in `range`, which must end within the value, page by page.
    pub(super) fn visit(
        self,
        source: Source<'_>,
        range: Range<usize>,
        out: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<(), Failure> {
        if range.is_empty() {
            return Ok(());
        }
        let pages = range.start / self.page_bytes()..range.end.div_ceil(self.page_bytes());
        for first in pages.clone().step_by(WINDOW_PAGES) {
            let window = first..pages.end.min(first + WINDOW_PAGES);
            let _fetched = self.fetch(source, &window);
            for number in window {
                if self.visit_page(source, number, &range, out)?.is_break() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    fn visit_page(
        self,
        source: Source<'_>,
        number: usize,
        range: &Range<usize>,
        out: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, Failure> {
        let offset = number * self.page_bytes();
        let page_len = self.page_bytes().min(self.len - offset);
        let wanted = range.start.saturating_sub(offset)..page_len.min(range.end - offset);
        Work::Read.count(page_len);
        work::check_limit().map_err(storage::Error::from)?;
        let mut flow = None;
        source.get(&self.page_key(number), &mut |page| {
            if page.len() == page_len {
                flow = Some(out(&page[wanted.clone()]));
            }
        })?;
        flow.ok_or_else(|| Failure::corrupt("a page of a value is missing or has the wrong length"))
    }

    /// Reads pages in parallel if the engine is slow. They stay in memory with the result.
    fn fetch(self, source: Source<'_>, pages: &Range<usize>) -> Vec<Fetched> {
        if pages.len() == 1 || !source.can_read_ahead() {
            return Vec::new();
        }
        source.read_ahead(pages.len(), &|read, n| {
            // A real failure recurs when the page is visited.
            drop(read.get(&self.page_key(pages.start + n), &mut |_| {}));
        })
    }
}
