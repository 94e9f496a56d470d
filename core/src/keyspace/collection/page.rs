//! The encoding of a B+tree page. Pages are searched and edited in this form.
//!
//! ```text
//! page   height u8 | cells
//! cell   key field | value field
//! field  length varint | the bytes, or the first 32 bytes and the first overflow page as a varint
//! ```
//!
//! A leaf has height 0. In an inner page, a cell's value is `child page varint | entries varint`.
//! Its key is a lower bound of the child's keys, and is empty in the first cell.

use std::ops::Range;

use crate::keyspace::Failure;

/// A page splits above this size. Four pages with their keys fit into a 4 KiB engine page.
pub(crate) const PAGE_BYTES: usize = 980;

/// A root leaf splits above this size, so a small collection needs only its record.
pub(super) const ROOT_LEAF_BYTES: usize = 2048;

/// A longer key or value continues in overflow pages.
pub(super) const INLINE_BYTES_MAX: usize = 1024;

/// The bytes of such a field that stay in its cell. They decide most comparisons.
pub(super) const PREFIX_BYTES: usize = 32;

/// The offset of a page's first cell.
pub(super) const FIRST_CELL: usize = 1;

pub(super) const EMPTY_LEAF: &[u8] = &[0];

/// A cell's key or value.
#[derive(Debug, Clone, Copy)]
pub(super) struct Field<'p> {
    pub(super) len: usize,
    /// All of the field, or its prefix.
    pub(super) inline: &'p [u8],
    /// The first of the consecutive pages that hold the rest.
    pub(super) overflow: Option<u64>,
}

/// A parsed cell with its offsets in the page.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cell<'p> {
    pub(super) key: Field<'p>,
    pub(super) value: Field<'p>,
    pub(super) start: usize,
    pub(super) value_start: usize,
    pub(super) end: usize,
}

/// The value of an inner page's cell.
#[derive(Debug, Clone, Copy)]
pub(super) struct Child {
    pub(super) page: u64,
    pub(super) entries: u64,
}

impl<'p> Cell<'p> {
    #[inline(always)]
    pub(super) fn at(page: &'p [u8], start: usize) -> Result<Self, Failure> {
        let mut end = start;
        let Some(key) = field(page, &mut end) else {
            return Err(damaged());
        };
        let value_start = end;
        let Some(value) = field(page, &mut end) else {
            return Err(damaged());
        };
        Ok(Cell {
            key,
            value,
            start,
            value_start,
            end,
        })
    }

    #[inline(always)]
    pub(super) fn child(&self) -> Result<Child, Failure> {
        let (bytes, mut at) = (self.value.inline, 0);
        match (varint(bytes, &mut at), varint(bytes, &mut at)) {
            (Some(page), Some(entries)) => Ok(Child { page, entries }),
            _ => Err(damaged()),
        }
    }

    pub(super) fn key_span(&self) -> Range<usize> {
        self.start..self.value_start
    }
}

impl Child {
    /// Encodes it as a value field.
    pub(super) fn encode(self, field: &mut [u8; CHILD_BYTES_MAX]) -> &[u8] {
        let mut end = 1;
        for mut number in [self.page, self.entries] {
            while number >= 0x80 {
                field[end] = number as u8 | 0x80;
                (number, end) = (number >> 7, end + 1);
            }
            field[end] = number as u8;
            end += 1;
        }
        field[0] = end as u8 - 1;
        &field[..end]
    }
}

/// A length and two varints.
const CHILD_BYTES_MAX: usize = 21;

/// The encoding of a field without bytes.
pub(super) const EMPTY_FIELD: &[u8] = &[0];

pub(super) fn is_leaf(page: &[u8]) -> bool {
    page[0] == 0
}

pub(super) fn cells(page: &[u8]) -> Result<Vec<Cell<'_>>, Failure> {
    let (mut cells, mut at) = (Vec::with_capacity(16), FIRST_CELL);
    while at < page.len() {
        let cell = Cell::at(page, at)?;
        at = cell.end;
        cells.push(cell);
    }
    Ok(cells)
}

/// The key and the end of the cell at `start`, if both of its lengths take one byte. That holds
/// for most cells, and costs much less than [`Cell::at`].
#[inline(always)]
pub(super) fn short_cell(page: &[u8], start: usize) -> Option<(&[u8], usize)> {
    let (&key_len @ ..0x80, rest) = page.get(start..)?.split_first()? else {
        return None;
    };
    let (key, &[value_len @ ..0x80, ..]) = rest.split_at_checked(key_len.into())? else {
        return None;
    };
    let end = start + 2 + key.len() + usize::from(value_len);
    (end <= page.len()).then_some((key, end))
}

/// The end of the cell at `start`.
#[inline(always)]
pub(super) fn cell_end(page: &[u8], start: usize) -> Result<usize, Failure> {
    match short_cell(page, start) {
        Some((_, end)) => Ok(end),
        None => Ok(Cell::at(page, start)?.end),
    }
}

/// The offsets of the second-to-last cell, if any, and of the last cell.
pub(super) fn last_cells(page: &[u8]) -> Result<(Option<usize>, usize), Failure> {
    let (mut previous, mut start) = (None, FIRST_CELL);
    loop {
        let end = cell_end(page, start)?;
        if end == page.len() {
            return Ok((previous, start));
        }
        // Cells without keys come in runs of one size. With a fixed step, the processor need not
        // wait for one length before it loads the next.
        let (step, head) = (end - start, [page[start], page[start + 1]]);
        (previous, start) = (Some(start), end);
        if matches!(head, [0, ..0x80]) {
            while start + step < page.len() && page[start..start + 2] == head {
                (previous, start) = (Some(start), start + step);
            }
        }
    }
}

/// A copy of `page` that can grow by `spare` bytes.
pub(super) fn copy(page: &[u8], spare: usize) -> Vec<u8> {
    let mut copy = Vec::with_capacity(page.len() + spare);
    copy.extend_from_slice(page);
    copy
}

/// The size of the field for `bytes` in its page; an upper bound if it has overflow pages.
pub(super) fn field_bytes(bytes: &[u8]) -> usize {
    match bytes.len() {
        len @ ..0x80 => 1 + len,
        len @ ..=INLINE_BYTES_MAX => 2 + len,
        _ => PREFIX_BYTES + 16,
    }
}

/// A value that ends with `bytes`, in a form that `Row::with_tail` can lend without a copy.
pub(crate) fn padded(bytes: &[u8]) -> Vec<u8> {
    let padding = if bytes.len() > INLINE_BYTES_MAX {
        PREFIX_BYTES
    } else {
        0
    };
    [&[0; PREFIX_BYTES][..padding], bytes].concat()
}

/// The entries under the cells of an inner page that precede `end`.
pub(super) fn entries_before(page: &[u8], end: usize) -> Result<u64, Failure> {
    let (mut entries, mut at) = (0, FIRST_CELL);
    while at < end {
        let cell = Cell::at(page, at)?;
        (entries, at) = (entries + cell.child()?.entries, cell.end);
    }
    Ok(entries)
}

/// Replaces `span` of `page` by `bytes`.
pub(super) fn splice(page: &mut Vec<u8>, span: Range<usize>, bytes: &[u8]) {
    if bytes.len() == span.len() {
        return page[span].copy_from_slice(bytes);
    }
    page.reserve_exact(bytes.len().saturating_sub(span.len()));
    let (old_len, end) = (page.len(), span.start + bytes.len());
    page.extend_from_slice(&bytes[span.len().min(bytes.len())..]);
    page.copy_within(span.end..old_len, end);
    page[span.start..end].copy_from_slice(bytes);
    page.truncate(end + old_len - span.end);
}

#[inline(always)]
fn field<'p>(page: &'p [u8], at: &mut usize) -> Option<Field<'p>> {
    let len = varint(page, at)? as usize;
    let (start, long) = (*at, len > INLINE_BYTES_MAX);
    *at += if long { PREFIX_BYTES } else { len };
    let inline = page.get(start..*at)?;
    let overflow = if long { Some(varint(page, at)?) } else { None };
    Some(Field {
        len,
        inline,
        overflow,
    })
}

/// Reads an unsigned LEB128 number and advances `at`.
#[inline(always)]
pub(crate) fn varint(bytes: &[u8], at: &mut usize) -> Option<u64> {
    if *at < bytes.len() && bytes[*at] < 0x80 {
        *at += 1;
        return Some(bytes[*at - 1] as u64);
    }
    let (mut number, mut shift) = (0, 0);
    while *at < bytes.len() && shift < u64::BITS {
        let byte = bytes[*at];
        *at += 1;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
        shift += 7;
    }
    None
}

pub(crate) fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Reads bytes that follow their varint length, and advances `at`.
pub(crate) fn sized<'b>(bytes: &'b [u8], at: &mut usize) -> Option<&'b [u8]> {
    let len = varint(bytes, at)? as usize;
    let part = bytes[*at..].get(..len)?;
    *at += len;
    Some(part)
}

pub(crate) fn put_sized(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// The failure for stored bytes that do not decode. It stops the node.
#[cold]
pub(crate) fn damaged() -> Failure {
    Failure::corrupt("a collection is damaged")
}
