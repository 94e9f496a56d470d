//! Finds values in a stored document without parsing it.
//!
//! Stored text is valid and has no white space, so its commas and brackets are all of its structure.
//! They are found 64 bytes at a time, by the method of simdjson (Langdale and Lemire, 2019).

use wide::u8x64;

const BLOCK_BYTES: usize = 64;

/// Yields the commas and brackets outside strings, with their positions.
struct Marks<'t> {
    text: &'t [u8],
    /// The end of the current block.
    block_end: usize,
    /// A bit for each mark that is left in it.
    bits: u64,
    /// All ones if it ends inside a string.
    in_string: u64,
    /// It ends with a backslash that escapes the next byte.
    escapes_next: bool,
}

impl<'t> Marks<'t> {
    /// `start` must not be inside a string.
    fn new(text: &'t [u8], start: usize) -> Self {
        Marks {
            text,
            block_end: start,
            bits: 0,
            in_string: 0,
            escapes_next: false,
        }
    }

    #[inline(always)]
    fn next_block(&mut self) -> Option<()> {
        let rest = self.text.get(self.block_end..)?;
        let block = u8x64::from_array(rest.first_chunk().copied().unwrap_or_else(|| {
            let mut padded = [0; BLOCK_BYTES];
            padded[..rest.len()].copy_from_slice(rest);
            padded
        }));
        self.block_end += BLOCK_BYTES;
        let equal = |bytes: u8x64, byte| bytes.simd_eq(u8x64::splat(byte));
        let escaped = self.escaped(equal(block, b'\\').to_bitmask());
        // A byte is in a string if an odd number of quotes precede it.
        let mut in_string = equal(block, b'"').to_bitmask() & !escaped;
        for shift in [1, 2, 4, 8, 16, 32] {
            in_string ^= in_string << shift;
        }
        in_string ^= self.in_string;
        self.in_string = (in_string >> 63).wrapping_neg();
        if in_string != u64::MAX {
            // Square and curly brackets differ in one bit.
            let curly = block | u8x64::splat(b'[' ^ b'{');
            let marks = equal(block, b',') | equal(curly, b'{') | equal(curly, b'}');
            self.bits = marks.to_bitmask() & !in_string;
        }
        Some(())
    }

    /// The bytes of a block that a backslash escapes.
    #[inline(always)]
    fn escaped(&mut self, mut backslashes: u64) -> u64 {
        let mut escaped = u64::from(std::mem::take(&mut self.escapes_next));
        backslashes &= !escaped;
        while backslashes != 0 {
            let first = backslashes.isolate_lowest_one();
            escaped |= first << 1;
            backslashes &= !(first | first << 1);
            self.escapes_next = first >> 63 == 1;
        }
        escaped
    }

    /// Passes one value or member, and returns the comma or bracket after it.
    #[inline(always)]
    fn pass_item(&mut self) -> Option<(usize, u8)> {
        let mut depth = 0_isize;
        self.find(|(_, mark)| {
            let (opens, closes) = (matches!(mark, b'[' | b'{'), matches!(mark, b']' | b'}'));
            let is_end = depth == 0 && !opens;
            depth += isize::from(opens) - isize::from(closes);
            is_end
        })
    }
}

impl Iterator for Marks<'_> {
    type Item = (usize, u8);

    #[inline(always)]
    fn next(&mut self) -> Option<(usize, u8)> {
        while self.bits == 0 {
            self.next_block()?;
        }
        let at = self.block_end - BLOCK_BYTES + self.bits.trailing_zeros() as usize;
        self.bits &= self.bits - 1;
        Some((at, self.text[at]))
    }
}

/// Yields where each element of an array, or each member of an object, starts.
pub(crate) struct Children<'t> {
    marks: Marks<'t>,
    first: Option<usize>,
    /// The position of the closing bracket, once it has been reached.
    pub(crate) close: Option<usize>,
}

impl<'t> Children<'t> {
    /// `None` unless the value at `start` opens with `bracket`.
    pub(crate) fn of(text: &'t [u8], start: usize, bracket: u8) -> Option<Self> {
        let inside = start + 1;
        let is_empty = matches!(text.get(inside)?, b']' | b'}');
        (text[start] == bracket).then(|| Children {
            marks: Marks::new(text, inside),
            first: (!is_empty).then_some(inside),
            close: is_empty.then_some(inside),
        })
    }
}

impl Iterator for Children<'_> {
    type Item = usize;

    #[inline(always)]
    fn next(&mut self) -> Option<usize> {
        if self.first.is_some() || self.close.is_some() {
            return self.first.take();
        }
        let (at, mark) = self.marks.pass_item()?;
        self.close = (mark != b',').then_some(at);
        self.close.is_none().then_some(at + 1)
    }
}

/// The end of the value at `start`.
pub(crate) fn end_of(text: &[u8], start: usize) -> usize {
    let after = (start > 0).then(|| Marks::new(text, start).pass_item());
    after.flatten().map_or(text.len(), |(at, _)| at)
}

/// Equal to [`Value::count`](super::Value::count).
pub(crate) fn count_values(text: &[u8]) -> usize {
    let is_close = |at: usize| matches!(text.get(at), Some(b']' | b'}'));
    1 + Marks::new(text, 0)
        .filter(|(at, _)| !is_close(*at) && !is_close(at + 1))
        .count()
}
