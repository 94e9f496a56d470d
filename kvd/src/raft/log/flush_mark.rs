//! The mark that names a record's flush, in chunks of format 2.
//!
//! A flush is written only after the previous one is synced. So a mark proves that all bytes before
//! its flush were durable, and that an unreadable record among them is damaged and not torn. Every
//! record has one, because the start of a flush shares its sector with the end of the previous one.
//!
//! ```text
//! mark = "kvdF" | salt u64 | offset u64 | earlier bytes u32 | crc32 of those bytes u32     big-endian
//! ```
//!
//! A value may contain the bytes of a mark. To tell them apart, each chunk has a random salt, and a
//! mark names its own offset in the log.

use std::io;

pub(super) const MAGIC: [u8; 4] = *b"kvdF";
pub(super) const MARK_BYTES: usize = 28;

const CHECKED_BYTES: usize = MARK_BYTES - 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FlushMark {
    pub(super) salt: u64,
    /// Where the mark begins in the whole log.
    pub(super) offset: u64,
    /// The bytes of its flush before it.
    pub(super) earlier_bytes: u32,
}

impl FlushMark {
    /// Where its flush begins in the whole log.
    pub(super) fn flush_start(self) -> u64 {
        self.offset.saturating_sub(self.earlier_bytes.into())
    }

    pub(super) fn encode(self) -> [u8; MARK_BYTES] {
        let mut bytes = [0; MARK_BYTES];
        bytes[..4].copy_from_slice(&MAGIC);
        bytes[4..12].copy_from_slice(&self.salt.to_be_bytes());
        bytes[12..20].copy_from_slice(&self.offset.to_be_bytes());
        bytes[20..CHECKED_BYTES].copy_from_slice(&self.earlier_bytes.to_be_bytes());
        let checksum = crc32fast::hash(&bytes[..CHECKED_BYTES]);
        bytes[CHECKED_BYTES..].copy_from_slice(&checksum.to_be_bytes());
        bytes
    }

    pub(super) fn decode(bytes: &[u8; MARK_BYTES]) -> io::Result<Self> {
        let number = |at: usize| u64::from_be_bytes(std::array::from_fn(|n| bytes[at + n]));
        let mark = FlushMark {
            salt: number(4),
            offset: number(12),
            earlier_bytes: u32::from_be_bytes(std::array::from_fn(|n| bytes[20 + n])),
        };
        if mark.encode() != *bytes {
            let reason = "the mark of a flush is damaged";
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        Ok(mark)
    }

    /// The marks in `bytes` that name their own offsets. `bytes` begins at `offset` in the log.
    pub(super) fn all_in(bytes: &[u8], offset: u64) -> impl Iterator<Item = Self> {
        let places = (offset..).zip(bytes.array_windows());
        places
            .filter(|(_, bytes)| bytes.starts_with(&MAGIC))
            .filter_map(|(at, bytes)| Self::decode(bytes).ok().filter(|mark| mark.offset == at))
    }
}

/// The salt of a new chunk.
pub(super) fn new_salt() -> u64 {
    let bytes = crate::env::secret_bytes(size_of::<u64>());
    u64::from_be_bytes(std::array::from_fn(|n| bytes[n]))
}
