//! A large string or document, stored apart from its record.
//!
//! The record holds the length, the id of the pages and at most a short tail (see `page_sizes`). So a
//! command that needs only the key costs the same at any length. The pages are numbered from 0, and
//! have an owner row, as those of a collection have.
//!
//! The length names every page. A new value therefore overwrites the pages of the old one, and a
//! removal deletes them at once. Through the garbage queue, every version of a busy key would reach
//! the engine.
//!
//! ```text
//! payload = length u64                   pages of equal sizes
//!         | length u64 | 1 u8 | tail     fitted pages
//! ```

use std::ops::{ControlFlow, Range};

use super::page_sizes::PageSizes;
use super::source::Source;
use super::{Failure, Kind, encoding};
use crate::storage::{self, Fetched, Read as _};
use crate::work::{self, Work};

/// The pages that are fetched together from a slow engine.
const WINDOW_PAGES: usize = 16;

const FITTED: u8 = 1;

/// The payload of a paged value's record.
#[derive(Debug, Clone, Copy)]
pub(super) struct PagedPayload<'a> {
    pub(super) len: u64,
    pub(super) sizes: PageSizes,
    pub(super) tail: &'a [u8],
}

impl<'a> PagedPayload<'a> {
    /// `None` if it is malformed.
    #[inline]
    pub(super) fn decode(payload: &'a [u8]) -> Option<Self> {
        let (len, rest) = payload.split_first_chunk()?;
        let len = u64::from_le_bytes(*len);
        let (sizes, tail) = match rest {
            [] => (PageSizes::Equal, rest),
            [FITTED, tail @ ..] => (PageSizes::Fitted, tail),
            _ => return None,
        };
        (tail.len() as u64 <= len).then_some(PagedPayload { len, sizes, tail })
    }

    pub(super) fn encode(self) -> Vec<u8> {
        let rule: &[u8] = match self.sizes {
            PageSizes::Equal => &[],
            PageSizes::Fitted => &[FITTED],
        };
        [&self.len.to_le_bytes(), rule, self.tail].concat()
    }

    /// The total size of the pages.
    pub(super) fn page_bytes(self) -> u64 {
        self.len - self.tail.len() as u64
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct PagedValue {
    pub(super) id: u64,
    pub(super) len: usize,
    pub(super) kind: Kind,
    pub(super) sizes: PageSizes,
}

impl PagedValue {
    /// The number and the byte range of each page, from the one that holds `offset` on.
    pub(super) fn pages_from(
        self,
        offset: usize,
    ) -> impl Iterator<Item = (usize, Range<usize>)> + Clone {
        self.sizes.pages(self.kind, self.len, offset)
    }

    /// Whether one page holds all of it.
    pub(super) fn is_one_page(self) -> bool {
        self.pages_from(0).next() == Some((0, 0..self.len))
    }

    pub(super) fn page_key(self, number: usize) -> [u8; 15] {
        encoding::page_key(self.id, number as u64)
    }

    /// Lends the bytes in `range`, which must end within the value, piece by piece.
    pub(super) fn visit(
        self,
        source: Source<'_>,
        tail: &[u8],
        range: Range<usize>,
        out: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<(), Failure> {
        if range.is_empty() {
            return Ok(());
        }
        let wanted = self.pages_from(range.start);
        let mut wanted = wanted.take_while(|(_, page)| page.start < range.end);
        let mut visited_to = range.start;
        while let Some((first, _)) = wanted.clone().next() {
            let count = wanted.clone().take(WINDOW_PAGES).count();
            let _fetched = self.fetch(source, &(first..first + count));
            for (number, page) in wanted.by_ref().take(count) {
                visited_to = page.end;
                if self
                    .visit_page(source, number, page, &range, out)?
                    .is_break()
                {
                    return Ok(());
                }
            }
        }
        if visited_to < range.end {
            let tail_start = self.len - tail.len();
            let skipped = visited_to.checked_sub(tail_start);
            let skipped =
                skipped.ok_or_else(|| Failure::corrupt("the tail of a value is too short"))?;
            _ = out(&tail[skipped..range.end - tail_start]);
        }
        Ok(())
    }

    /// Lends the part of a page that lies in `range`.
    fn visit_page(
        self,
        source: Source<'_>,
        number: usize,
        page: Range<usize>,
        range: &Range<usize>,
        out: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, Failure> {
        let wanted = range.start.saturating_sub(page.start)..page.end.min(range.end) - page.start;
        Work::Read.count(page.len());
        work::check_limit().map_err(storage::Error::from)?;
        let mut flow = None;
        source.get(&self.page_key(number), &mut |bytes| {
            if bytes.len() == page.len() {
                flow = Some(out(&bytes[wanted.clone()]));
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
