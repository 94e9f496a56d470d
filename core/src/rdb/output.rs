//! Writes RDB lengths, numbers and strings, without compression.

use std::io::Write;

use super::format::Revision;
use super::listpack::Backlens;
use super::{Error, Result};
use crate::resp::number;

/// A destination that takes a limited number of bytes.
pub(crate) struct Output<'w> {
    writer: &'w mut dyn Write,
    room: usize,
    pub(super) backlens: Backlens,
    /// [`Revision::Counters`], [`Revision::Producers`] to lose nothing of a stream, or
    /// [`Revision::Original`] for Redis 6.
    pub(super) revision: Revision,
    /// A JSON document has been written.
    pub(super) has_documents: bool,
}

impl<'w> Output<'w> {
    pub(crate) fn new(writer: &'w mut dyn Write, room: usize) -> Self {
        Output {
            writer,
            room,
            backlens: Backlens::default(),
            revision: Revision::Counters,
            has_documents: false,
        }
    }

    /// Fails unless `bytes` more bytes fit.
    pub(super) fn check_room(&self, bytes: usize) -> Result<()> {
        if bytes > self.room {
            return Err(Error::NoRoom);
        }
        Ok(())
    }

    pub(super) fn raw(&mut self, bytes: &[u8]) -> Result<()> {
        self.check_room(bytes.len())?;
        self.room -= bytes.len();
        Ok(self.writer.write_all(bytes)?)
    }

    /// A number of eight bytes.
    pub(super) fn fixed(&mut self, number: u64) -> Result<()> {
        self.raw(&number.to_le_bytes())
    }

    pub(super) fn length(&mut self, len: u64) -> Result<()> {
        match len {
            0..0x40 => self.raw(&[len as u8]),
            0x40..0x4000 => self.raw(&(0x4000 | len as u16).to_be_bytes()),
            0x4000..0x1_0000_0000 => self.tagged(0x80, &(len as u32).to_be_bytes()),
            _ => self.tagged(0x81, &len.to_be_bytes()),
        }
    }

    pub(super) fn string(&mut self, bytes: &[u8]) -> Result<()> {
        let Some(Ok(value)) = number::parse_int(bytes).map(i32::try_from) else {
            self.length(bytes.len() as u64)?;
            return self.raw(bytes);
        };
        let (tag, width) = match value {
            _ if i8::try_from(value).is_ok() => (0xc0, 1),
            _ if i16::try_from(value).is_ok() => (0xc1, 2),
            _ => (0xc2, 4),
        };
        self.tagged(tag, &value.to_le_bytes()[..width])
    }

    fn tagged(&mut self, tag: u8, bytes: &[u8]) -> Result<()> {
        self.raw(&[tag])?;
        self.raw(bytes)
    }
}
