//! The pages of the file that have been written since their last writeback.

use std::collections::BTreeMap;
use std::ops::Range;

const PAGE_BYTES: u64 = 4096;

/// The pages of one bitmap.
const PART_PAGES: u64 = u128::BITS as u64;

/// The Raft log's syncs wait for the piece under writeback. So a piece takes a cloud volume only as
/// long as this many pages in a row, which is 4 ms.
const PIECE_PAGES: u64 = 128;

/// Each run of pages is an operation on the disk, and costs at least as much as this many pages.
const OPERATION_PAGES: u64 = 6;

#[derive(Debug, Default)]
pub(crate) struct DirtyPages {
    /// A bit for each page, by the number of its part. No bitmap is empty.
    parts: BTreeMap<u64, u128>,
    pages: u64,
}

impl DirtyPages {
    pub(crate) fn bytes(&self) -> u64 {
        self.pages * PAGE_BYTES
    }

    pub(crate) fn add(&mut self, offset: u64, len: u64) {
        for page in offset / PAGE_BYTES..(offset + len).div_ceil(PAGE_BYTES) {
            let bitmap = self.parts.entry(page / PART_PAGES).or_default();
            let bit = 1 << (page % PART_PAGES);
            self.pages += u64::from(*bitmap & bit == 0);
            *bitmap |= bit;
        }
    }

    /// Removes the first pages, and returns the byte range that holds them.
    pub(crate) fn take_piece(&mut self) -> Option<Range<u64>> {
        let first = self.take_page()?;
        let mut last = first;
        let mut earlier_cost = 0;
        let mut run_pages = 1;
        while earlier_cost + OPERATION_PAGES.max(run_pages) < PIECE_PAGES
            && let Some(page) = self.take_page()
        {
            if page > last + 1 {
                earlier_cost += OPERATION_PAGES.max(run_pages);
                run_pages = 0;
            }
            run_pages += 1;
            last = page;
        }
        Some(first * PAGE_BYTES..(last + 1) * PAGE_BYTES)
    }

    /// Removes the first page, and returns its number.
    fn take_page(&mut self) -> Option<u64> {
        let mut part = self.parts.first_entry()?;
        let bitmap = *part.get();
        let page = part.key() * PART_PAGES + u64::from(bitmap.trailing_zeros());
        *part.get_mut() = bitmap & (bitmap - 1);
        if *part.get() == 0 {
            part.remove();
        }
        self.pages -= 1;
        Some(page)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pages(range: Range<u64>) -> Option<Range<u64>> {
        Some(range.start * PAGE_BYTES..range.end * PAGE_BYTES)
    }

    #[test]
    fn a_piece_has_many_pages_in_a_row_or_few_scattered_ones() {
        let mut dirty = DirtyPages::default();
        dirty.add(100 * PAGE_BYTES + 1, 127 * PAGE_BYTES);
        for page in (1000..2000).step_by(25) {
            dirty.add(page * PAGE_BYTES, PAGE_BYTES);
            dirty.add(page * PAGE_BYTES, 10);
        }
        assert_eq!(dirty.bytes(), (128 + 40) * PAGE_BYTES);
        assert_eq!(dirty.take_piece(), pages(100..228));
        assert_eq!(dirty.take_piece(), pages(1000..1526));
        assert_eq!(dirty.take_piece(), pages(1550..1976));
        assert_eq!((dirty.take_piece(), dirty.bytes()), (None, 0));
    }
}
