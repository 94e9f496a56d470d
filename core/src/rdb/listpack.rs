//! Reads and writes listpacks, the packed sequences of Redis 7 and of all streams.
//!
//! ```text
//! size u32 | count u16 | (tag | data | size of both, readable backwards)... | 0xff
//! ```

use super::input::{sign_extend, take, take_signed, take_unsigned};
use super::{Elements, Error, Packed, Result, ensure};

const HEADER_BYTES: usize = 6;
const END: u8 = 0xff;

/// The count of a sequence that has, or once had, too many elements for its header.
const UNCOUNTED: u16 = u16::MAX;

/// The tags of integers with their widths in bytes, narrowest first.
const INTEGERS: [(u8, usize); 4] = [(0xf1, 2), (0xf2, 3), (0xf3, 4), (0xf4, 8)];

/// The size, count and terminator around the elements of a listpack or ziplist.
pub(super) struct Frame<'a> {
    rest: &'a [u8],
    declared: u16,
    seen: u16,
}

impl<'a> Frame<'a> {
    /// `gap` is the number of bytes between the size and the count.
    pub(super) fn open(node: &'a [u8], gap: usize) -> Result<Self> {
        let mut rest = node.strip_suffix(&[END]).ok_or(Error::Malformed)?;
        ensure(take_unsigned(&mut rest, 4)? == node.len() as u64)?;
        take(&mut rest, gap)?;
        let declared = take_unsigned(&mut rest, 2)? as u16;
        Ok(Frame {
            rest,
            declared,
            seen: 0,
        })
    }

    /// The bytes from the next element on, for the caller to consume it; `None` at the end.
    pub(super) fn next_element(&mut self) -> Result<Option<&mut &'a [u8]>> {
        if self.rest.is_empty() {
            ensure(self.declared == self.seen || self.declared == UNCOUNTED)?;
            return Ok(None);
        }
        self.seen = self.seen.saturating_add(1);
        Ok(Some(&mut self.rest))
    }
}

pub(super) struct Listpack<'a>(Frame<'a>);

impl<'a> Listpack<'a> {
    pub(super) fn open(node: &'a [u8]) -> Result<Self> {
        Frame::open(node, 0).map(Listpack)
    }

    pub(super) fn integer(&mut self) -> Result<i64> {
        self.required()?.integer()
    }
}

impl<'a> Elements<'a> for Listpack<'a> {
    fn advance(&mut self) -> Result<Option<Packed<'a>>> {
        let Some(rest) = self.0.next_element()? else {
            return Ok(None);
        };
        let before = rest.len();
        let element = element(rest)?;
        let size = (before - rest.len()) as u64;
        // Reads both forms of `Backlens`.
        let mut declared = take_unsigned(rest, 1)?;
        while declared < size {
            let digit = take_unsigned(rest, 1)?;
            ensure(digit >= 0x80)?;
            declared = (declared << 7) | (digit & 0x7f);
        }
        ensure(declared == size)?;
        Ok(Some(element))
    }
}

fn element<'a>(rest: &mut &'a [u8]) -> Result<Packed<'a>> {
    let tag = take_unsigned(rest, 1)?;
    let len = match tag {
        0x80..0xc0 => tag & 0x3f,
        0xe0..0xf0 => ((tag & 0x0f) << 8) | take_unsigned(rest, 1)?,
        0xf0 => take_unsigned(rest, 4)?,
        _ => return integer(tag, rest).map(Packed::Integer),
    };
    take(rest, len as usize).map(Packed::String)
}

fn integer(tag: u64, rest: &mut &[u8]) -> Result<i64> {
    match tag {
        0x00..0x80 => Ok(tag as i64),
        0xc0..0xe0 => Ok(sign_extend((tag << 8) | take_unsigned(rest, 1)?, 13)),
        _ => {
            let known = INTEGERS.iter().find(|(known, _)| u64::from(*known) == tag);
            take_signed(rest, known.ok_or(Error::Malformed)?.1)
        }
    }
}

/// How to write the back-lengths on which servers disagree: 2^14 - 1, 2^21 - 1 and 2^28 - 1.
///
/// Redis before 8.8 and Valkey before 9.1 pad them with a leading zero. Each server skips as many
/// bytes as it would have written, and a string of such a size has only one encoding, so no
/// listpack suits both.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Backlens {
    pub(super) are_short: bool,
    /// One of them has been written.
    pub(super) are_used: bool,
}

/// A listpack under construction.
pub(super) struct Builder<'a> {
    bytes: Vec<u8>,
    count: u16,
    backlens: &'a mut Backlens,
}

impl<'a> Builder<'a> {
    pub(super) fn new(backlens: &'a mut Backlens) -> Self {
        Builder {
            backlens,
            bytes: vec![0; HEADER_BYTES],
            count: 0,
        }
    }

    pub(super) fn integer(&mut self, value: i64) {
        if (0..0x80).contains(&value) {
            return self.push(&[value as u8], &[]);
        }
        let (tag, width) = INTEGERS
            .into_iter()
            .find(|(_, width)| sign_extend(value as u64, 8 * width) == value)
            .expect("eight bytes hold any integer");
        self.push(&[tag], &value.to_le_bytes()[..width]);
    }

    pub(super) fn string(&mut self, bytes: &[u8]) {
        let [a, b, c, d] = (bytes.len() as u32).to_le_bytes();
        match bytes.len() {
            0..0x40 => self.push(&[0x80 | a], bytes),
            0x40..0x1000 => self.push(&[0xe0 | b, a], bytes),
            _ => self.push(&[0xf0, a, b, c, d], bytes),
        }
    }

    pub(super) fn finish(mut self) -> Result<Vec<u8>> {
        self.bytes.push(END);
        let size = u32::try_from(self.bytes.len()).map_err(|_| Error::TooLarge)?;
        self.bytes[..4].copy_from_slice(&size.to_le_bytes());
        self.bytes[4..HEADER_BYTES].copy_from_slice(&self.count.to_le_bytes());
        Ok(self.bytes)
    }

    fn push(&mut self, tag: &[u8], data: &[u8]) {
        self.count = self.count.saturating_add(1);
        self.bytes.extend_from_slice(tag);
        self.bytes.extend_from_slice(data);
        let size = tag.len() + data.len();
        // The size is in base 128.
        let mut top = size.ilog(128);
        if top > 0 && (size + 1).ilog(128) > top {
            self.backlens.are_used = true;
            top += u32::from(!self.backlens.are_short);
        }
        self.bytes.push((size >> (7 * top)) as u8);
        self.bytes.extend(
            (0..top)
                .rev()
                .map(|digit| 0x80 | (size >> (7 * digit)) as u8),
        );
    }
}
