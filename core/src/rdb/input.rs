//! Reads RDB lengths, numbers and strings.
//!
//! Lengths are big-endian, other numbers little-endian. A string is length-prefixed, an integer or
//! LZF-compressed.

use std::cell::{Cell, OnceCell};
use std::io::{self, Read};
use std::rc::Rc;

use super::template::Templates;
use super::{Error, Result, ensure, lzf};
use crate::keyspace::{Failure, Limits, What};
use crate::level::{FEATURE_LEVEL, FIRST_LEVEL};
use crate::resp::number;

/// By how much a node of an imported collection may exceed the limit on values. It is held in memory.
const NODE_ROOM_BYTES: u64 = 64 << 20;

/// A string up to this length gets its buffer before its bytes have arrived.
const SHORT_BYTES: u64 = 4096;

/// Limits on one value. Sizes are those after decompression.
#[derive(Clone, Copy)]
pub(crate) struct Bounds {
    /// The longest string or element.
    pub(crate) string_bytes_max: u64,
    /// The most bytes in all strings and nodes together.
    pub(crate) total_bytes_max: u64,
    /// The most fields of a stream entry, or pending entries of a group. Both are held in memory.
    pub(crate) buffered_items_max: u64,
}

/// The source of one value. It never reads past the value's end.
pub(crate) struct Input<'r> {
    reader: &'r mut dyn Read,
    pub(super) bounds: Bounds,
    /// The feature level that decides what is accepted.
    pub(crate) level: u16,
    pub(super) templates: Option<&'r Templates>,
    /// Receives the description of a flaw that was corrected.
    pub(super) warning: Option<Rc<OnceCell<String>>>,
    total_bytes: u64,
    /// See [`Self::importing`].
    is_import: bool,
    /// A string was too long, and was read as empty. The visitor of the items shares this.
    pub(super) has_skipped: Rc<Cell<bool>>,
}

enum Prefix {
    Length(u64),
    Integer(i64),
    Compressed,
}

impl Bounds {
    /// An imported collection may have any size.
    pub(crate) fn importing(limits: Limits) -> Self {
        Bounds {
            string_bytes_max: limits.value_bytes_max,
            total_bytes_max: u64::MAX,
            buffered_items_max: 1 << 24,
        }
    }

    pub(super) fn check_string(&self, len: u64) -> Result<()> {
        let (what, limit) = (What::Value, self.string_bytes_max);
        if len > limit {
            return Err(Failure::TooLarge { what, limit }.into());
        }
        Ok(())
    }

    pub(super) fn check_buffered(&self, items: usize) -> Result<()> {
        if items as u64 > self.buffered_items_max {
            return Err(Error::TooLarge);
        }
        Ok(())
    }
}

impl<'r> Input<'r> {
    pub(crate) fn new(reader: &'r mut dyn Read, bounds: Bounds) -> Self {
        Input {
            reader,
            bounds,
            level: FIRST_LEVEL,
            templates: None,
            warning: None,
            total_bytes: 0,
            is_import: false,
            has_skipped: Rc::default(),
        }
    }

    /// An input that skips strings beyond the limit, so that a dry run can continue after them.
    pub(super) fn importing(reader: &'r mut dyn Read, limits: Limits) -> Self {
        Input {
            level: FEATURE_LEVEL,
            is_import: true,
            ..Input::new(reader, Bounds::importing(limits))
        }
    }

    pub(crate) fn string(&mut self) -> Result<Vec<u8>> {
        if self.is_import {
            let string = self.string_within(self.bounds.string_bytes_max)?;
            self.has_skipped.update(|has| has || string.is_none());
            return Ok(string.unwrap_or_default());
        }
        self.checked_string(Bounds::check_string)
    }

    /// A string that packs many elements, so the limit of one does not apply.
    pub(super) fn node(&mut self) -> Result<Vec<u8>> {
        if self.is_import {
            return self
                .string_within(self.bounds.string_bytes_max + NODE_ROOM_BYTES)?
                .ok_or(Error::TooLarge);
        }
        self.checked_string(|_, _| Ok(()))
    }

    pub(super) fn length(&mut self) -> Result<u64> {
        match self.prefix()? {
            Prefix::Length(len) => Ok(len),
            Prefix::Integer(_) | Prefix::Compressed => Err(Error::Malformed),
        }
    }

    /// A number of eight bytes.
    pub(super) fn fixed(&mut self) -> Result<u64> {
        self.array().map(u64::from_le_bytes)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let mut bytes = [0; N];
        self.reader.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    fn checked_string(&mut self, check: fn(&Bounds, u64) -> Result<()>) -> Result<Vec<u8>> {
        let (len, compressed) = match self.prefix()? {
            Prefix::Integer(value) => return Ok(number::format_int(value).into_bytes()),
            Prefix::Length(len) => (len, None),
            Prefix::Compressed => {
                let (compressed_len, len) = (self.length()?, self.length()?);
                (len, Some(self.bytes(compressed_len)?))
            }
        };
        check(&self.bounds, len)?;
        self.total_bytes = self.total_bytes.saturating_add(len);
        if self.total_bytes > self.bounds.total_bytes_max {
            return Err(Error::TooLarge);
        }
        match compressed {
            Some(compressed) => lzf::decompress(&compressed, len as usize).ok_or(Error::Malformed),
            None => self.bytes(len),
        }
    }

    /// Skips a longer string without buffering it: the length in a corrupt file may cover all the rest.
    fn string_within(&mut self, limit: u64) -> Result<Option<Vec<u8>>> {
        let (stored_len, decompressed_len) = match self.prefix()? {
            Prefix::Integer(value) => return Ok(Some(number::format_int(value).into_bytes())),
            Prefix::Length(len) => (len, None),
            Prefix::Compressed => (self.length()?, Some(self.length()?)),
        };
        if stored_len > limit || decompressed_len > Some(limit) {
            let skipped = io::copy(&mut (&mut self.reader).take(stored_len), &mut io::sink())?;
            return ensure(skipped == stored_len).map(|()| None);
        }
        let stored = self.bytes(stored_len)?;
        Ok(Some(match decompressed_len {
            Some(len) => lzf::decompress(&stored, len as usize).ok_or(Error::Malformed)?,
            None => stored,
        }))
    }

    pub(super) fn bytes(&mut self, len: u64) -> Result<Vec<u8>> {
        if len <= SHORT_BYTES {
            let mut bytes = vec![0; len as usize];
            self.reader.read_exact(&mut bytes)?;
            return Ok(bytes);
        }
        let mut bytes = Vec::new();
        (&mut self.reader).take(len).read_to_end(&mut bytes)?;
        ensure(bytes.len() as u64 == len)?;
        Ok(bytes)
    }

    fn prefix(&mut self) -> Result<Prefix> {
        let [first] = self.array()?;
        Ok(match first {
            0x00..0x40 => Prefix::Length(first.into()),
            0x40..0x80 => {
                let [second] = self.array()?;
                Prefix::Length(u16::from_be_bytes([first & 0x3f, second]).into())
            }
            0x80 => Prefix::Length(u32::from_be_bytes(self.array()?).into()),
            0x81 => Prefix::Length(u64::from_be_bytes(self.array()?)),
            0xc0 => Prefix::Integer(i8::from_le_bytes(self.array()?).into()),
            0xc1 => Prefix::Integer(i16::from_le_bytes(self.array()?).into()),
            0xc2 => Prefix::Integer(i32::from_le_bytes(self.array()?).into()),
            0xc3 => Prefix::Compressed,
            _ => return Err(Error::Malformed),
        })
    }
}

/// Checks a time or counter, which is signed in Redis and in replies.
pub(crate) fn non_negative(number: u64) -> Result<u64> {
    ensure(i64::try_from(number).is_ok()).map(|()| number)
}

/// As [`non_negative`], where -1 means none.
pub(super) fn optional(number: u64) -> Result<Option<u64>> {
    (number != u64::MAX)
        .then(|| non_negative(number))
        .transpose()
}

/// Splits `len` bytes off the rest of a node.
pub(super) fn take<'a>(rest: &mut &'a [u8], len: usize) -> Result<&'a [u8]> {
    rest.split_off(..len).ok_or(Error::Malformed)
}

/// Splits off a little-endian integer of one to eight bytes.
pub(super) fn take_unsigned(rest: &mut &[u8], width: usize) -> Result<u64> {
    let mut bytes = [0; 8];
    bytes[..width].copy_from_slice(take(rest, width)?);
    Ok(u64::from_le_bytes(bytes))
}

/// As [`take_unsigned`], in two's complement.
pub(super) fn take_signed(rest: &mut &[u8], width: usize) -> Result<i64> {
    Ok(sign_extend(take_unsigned(rest, width)?, 8 * width))
}

/// The low `bits` of `value`, in two's complement.
pub(super) fn sign_extend(value: u64, bits: usize) -> i64 {
    (value << (64 - bits)) as i64 >> (64 - bits)
}
