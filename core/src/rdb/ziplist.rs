//! Reads ziplists, the packed sequences of Redis before 7.0.
//!
//! ```text
//! size u32 | offset of the last element u32 | count u16 | (previous size | tag | data)... | 0xff
//! ```

use super::input::{take, take_signed, take_unsigned};
use super::listpack::Frame;
use super::{Elements, Error, Packed, Result, ensure};

pub(super) struct Ziplist<'a> {
    frame: Frame<'a>,
    previous_size: u64,
}

impl<'a> Ziplist<'a> {
    pub(super) fn open(node: &'a [u8]) -> Result<Self> {
        Ok(Ziplist {
            frame: Frame::open(node, size_of::<u32>())?,
            previous_size: 0,
        })
    }
}

impl<'a> Elements<'a> for Ziplist<'a> {
    fn advance(&mut self) -> Result<Option<Packed<'a>>> {
        let Some(rest) = self.frame.next_element()? else {
            return Ok(None);
        };
        let before = rest.len();
        let previous_size = match take_unsigned(rest, 1)? {
            0xfe => take_unsigned(rest, 4)?,
            short => short,
        };
        ensure(previous_size == self.previous_size)?;
        let element = element(rest)?;
        self.previous_size = (before - rest.len()) as u64;
        Ok(Some(element))
    }
}

fn element<'a>(rest: &mut &'a [u8]) -> Result<Packed<'a>> {
    let tag = take_unsigned(rest, 1)?;
    let len = match tag {
        0x00..0x40 => tag,
        0x40..0x80 => ((tag & 0x3f) << 8) | take_unsigned(rest, 1)?,
        0x80 => (take_unsigned(rest, 4)? as u32).swap_bytes().into(),
        _ => return integer(tag, rest).map(Packed::Integer),
    };
    take(rest, len as usize).map(Packed::String)
}

fn integer(tag: u64, rest: &mut &[u8]) -> Result<i64> {
    match tag {
        0xf1..=0xfd => Ok(tag as i64 - 0xf1),
        0xfe => take_signed(rest, 1),
        0xc0 => take_signed(rest, 2),
        0xf0 => take_signed(rest, 3),
        0xd0 => take_signed(rest, 4),
        0xe0 => take_signed(rest, 8),
        _ => Err(Error::Malformed),
    }
}
