//! The `LIMIT offset count` option of ZRANGE and SORT.

use std::ops::Range;

/// A part of a sequence: `count` elements after the first `offset`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Window {
    pub(crate) offset: u64,
    pub(crate) count: u64,
}

impl Window {
    /// A negative count takes all the rest.
    pub(crate) fn new(offset: u64, count: i64) -> Self {
        Window {
            offset,
            count: count.try_into().unwrap_or(u64::MAX),
        }
    }

    /// Its part of `ranks`. `reverse` counts from their end.
    pub(crate) fn of(self, ranks: Range<u64>, reverse: bool) -> Range<u64> {
        let len = ranks.end - ranks.start;
        let near = self.offset.min(len);
        let far = self.offset.saturating_add(self.count).min(len);
        if reverse {
            ranks.end - far..ranks.end - near
        } else {
            ranks.start + near..ranks.start + far
        }
    }
}

impl Default for Window {
    /// The whole sequence.
    fn default() -> Self {
        Window::new(0, -1)
    }
}
