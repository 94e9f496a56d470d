//! How a string or document is divided between its pages and its record. This is replicated behaviour.
//!
//! A B-tree rounds the space of a large entry up to a power of two. Each page is therefore a little
//! below one, and a remainder that would leave much of it empty is divided further. A short *tail*
//! stays in the record, since a leaf of its own between two full ones would be nearly empty.

use std::ops::Range;

use super::Kind;
use crate::level::{FITTED_PAGES_LEVEL, PAGED_VALUES_LEVEL};

/// A longer value gets pages. A shorter one is read with its record, which saves a cold GET a wait.
///
/// Up to this size, three records share a B-tree's leaf. With fewer, a SCAN would read a leaf for
/// nearly every key.
pub(super) const INLINE_VALUE_BYTES_MAX: usize = 1200;

/// At levels 12 and 13, only a value above this length gets pages.
pub(super) const EQUAL_INLINE_BYTES_MAX: usize = 8 << 10;

/// A record with a tail is no longer than one with a whole value.
const TAIL_BYTES_MAX: usize = INLINE_VALUE_BYTES_MAX - 16;

/// What a page leaves of a power of two, for its key and an engine's header.
const OVERHEAD_BYTES: usize = 128;

/// A B-tree's smallest leaf.
const LEAF_BYTES: usize = 4 << 10;

/// Larger pages make a cold GET cheaper, and a cold GETRANGE dearer. The table would not cache them.
/// Every engine can store a page, since it is no longer than its value.
pub(super) const STRING_PAGE_BYTES: usize = (256 << 10) - OVERHEAD_BYTES;

/// A document is always read whole.
pub(super) const DOCUMENT_PAGE_BYTES: usize = (4 << 20) - OVERHEAD_BYTES;

/// The last page may leave the value's length divided by this unused.
const UNUSED_PART: usize = 4;

/// The rule by which a value was divided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PageSizes {
    /// All pages but the last are full, and there is no tail. Levels 12 and 13 write this.
    Equal,
    /// The full pages are followed by up to three smaller ones, and perhaps a tail.
    Fitted,
}

impl PageSizes {
    /// The rule for a new value of `len` bytes; `None` if it stays in its record.
    #[inline]
    pub(super) fn for_new_value(len: usize, level: u16) -> Option<Self> {
        if len <= INLINE_VALUE_BYTES_MAX {
            return None;
        }
        if level >= FITTED_PAGES_LEVEL {
            return Some(PageSizes::Fitted);
        }
        (len > EQUAL_INLINE_BYTES_MAX && level >= PAGED_VALUES_LEVEL).then_some(PageSizes::Equal)
    }

    pub(super) fn first_level(self) -> u16 {
        match self {
            PageSizes::Equal => PAGED_VALUES_LEVEL,
            PageSizes::Fitted => FITTED_PAGES_LEVEL,
        }
    }

    /// The number and the byte range of each page of a value, from the one that holds `offset` on.
    pub(super) fn pages(
        self,
        kind: Kind,
        len: usize,
        offset: usize,
    ) -> impl Iterator<Item = (usize, Range<usize>)> + Clone {
        let full_bytes = if kind == Kind::Json {
            DOCUMENT_PAGE_BYTES
        } else {
            STRING_PAGE_BYTES
        };
        let page_at = move |start: usize| {
            let rest = len - start;
            let bytes = match self {
                _ if rest >= full_bytes => full_bytes,
                PageSizes::Equal => rest,
                PageSizes::Fitted => fitted_page_bytes(rest, len),
            };
            (bytes > 0).then_some(start..start + bytes)
        };
        let first = offset.min(len) / full_bytes;
        let pages =
            std::iter::successors(page_at(first * full_bytes), move |last| page_at(last.end));
        (first..)
            .zip(pages)
            .skip_while(move |(_, page)| page.end <= offset)
    }
}

/// The length of the next page, if `rest` bytes of a value are left. It is 0 if they are the tail.
fn fitted_page_bytes(rest: usize, len: usize) -> usize {
    if rest <= TAIL_BYTES_MAX {
        return 0;
    }
    let space = (rest + OVERHEAD_BYTES).next_power_of_two();
    let half = space / 2 - OVERHEAD_BYTES;
    // A further page takes at least a leaf.
    let can_save = space > 2 * LEAF_BYTES || space > LEAF_BYTES && rest - half <= TAIL_BYTES_MAX;
    if can_save && space - rest > len / UNUSED_PART {
        half
    } else {
        rest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lengths(sizes: PageSizes, len: usize) -> Vec<usize> {
        let pages = sizes.pages(Kind::String, len, 0);
        pages.map(|(_, page)| page.len()).collect()
    }

    #[test]
    fn the_stored_sizes_do_not_change() {
        let expected: [(usize, &[usize]); 10] = [
            (1201, &[1201]),
            (3968, &[3968]),
            (4096, &[3968]),
            (6000, &[6000]),
            (17_000, &[16_256]),
            (30_000, &[30_000]),
            (70_000, &[65_408, 4592]),
            (100_000, &[65_408, 32_640, 1952]),
            (262_100, &[262_016]),
            (700_000, &[262_016, 262_016, 175_968]),
        ];
        for (len, pages) in expected {
            assert_eq!(lengths(PageSizes::Fitted, len), pages, "{len}");
        }
        assert_eq!(lengths(PageSizes::Equal, 17_000), [17_000]);
        assert_eq!(lengths(PageSizes::Equal, 262_100), [262_016, 84]);
    }

    #[test]
    fn a_value_takes_few_pages_and_little_more_than_its_length() {
        for len in (7000..1_200_000).step_by(61) {
            let pages = lengths(PageSizes::Fitted, len);
            let tail = len - pages.iter().sum::<usize>();
            let space = |page: &usize| (page + OVERHEAD_BYTES).next_power_of_two().max(LEAF_BYTES);
            let used = tail + pages.iter().map(space).sum::<usize>();
            assert!(tail <= TAIL_BYTES_MAX, "{len}");
            assert!(pages.len() <= len / STRING_PAGE_BYTES + 3, "{len}");
            assert!(3 * used <= 4 * len, "{len}: {pages:?}");
        }
    }

    #[test]
    fn the_pages_from_an_offset_are_the_last_of_all_pages() {
        for sizes in [PageSizes::Equal, PageSizes::Fitted] {
            for len in [4096, 100_000, 2 * STRING_PAGE_BYTES, 400_000] {
                let all = sizes.pages(Kind::String, len, 0);
                for offset in all.clone().flat_map(|(_, page)| [page.end - 1, page.end]) {
                    let later = all.clone().filter(|(_, page)| page.end > offset);
                    assert!(sizes.pages(Kind::String, len, offset).eq(later));
                }
            }
        }
    }
}
