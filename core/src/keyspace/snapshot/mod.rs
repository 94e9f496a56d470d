//! The snapshot format: the keyspace as an engine-neutral stream.
//!
//! Format 1, numbers little-endian:
//!
//! ```text
//! header    "KVDSNAP1" | format u32 | mark index u64 | length u32 | mark data | crc32 of all before
//! block     1 u8 | length u32 | entries | crc32 of all before in this block
//!   entry   key length u32 | value length u32 | key | value
//! trailer   2 u8 | entries u64 | sha256 of all before
//! ```
//!
//! The entries are the engine's, in strictly ascending key order: the meta keys and everything of
//! the live databases, with the numbers of their records. A block ends with the entry that takes it
//! beyond 64 KiB. Nothing follows the trailer. [`verify`] reads all of it before [`Entries`] feeds an
//! engine.

mod contents;

use std::io::{self, Read as _};

use sha2::{Digest, Sha256};

use self::contents::Checker;
use super::{Databases, Failure};
use crate::storage::{self, ErrorKind, Feed, Mark, Read};

const MAGIC: &[u8; 8] = b"KVDSNAP1";
const FORMAT: u32 = 1;
const BLOCK: u8 = 1;
const TRAILER: u8 = 2;
/// A block is closed when it reaches this size.
const BLOCK_BYTES: usize = 64 << 10;
/// The block size limit: one entry with the protocol's largest value, plus a margin.
const BLOCK_BYTES_MAX: u32 = 600 << 20;
/// The size limit of a mark's data.
const MARK_BYTES_MAX: u32 = 64 << 10;

/// The summary of a verified stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Header {
    /// The mark of the state, for [`Engine::replace`](storage::Engine::replace).
    pub mark: Mark,
    /// The number of engine entries.
    pub entries: u64,
    /// The number of keys, including expired ones that are still stored.
    pub keys: u64,
    /// The length of the stream.
    pub bytes: u64,
}

/// An error in writing or reading a stream.
#[derive(Debug, thiserror::Error)]
pub enum StreamError {
    /// I/O on the stream's file or socket failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The source engine failed.
    #[error(transparent)]
    Engine(#[from] storage::Error),
    /// The input is not a snapshot stream, has an unknown format, or is corrupt.
    #[error("snapshot is refused at byte {offset}: {reason}")]
    Refused {
        /// The byte offset of the error.
        offset: u64,
        /// The cause.
        reason: &'static str,
    },
}

impl From<StreamError> for storage::Error {
    fn from(error: StreamError) -> Self {
        match error {
            StreamError::Io(error) => error.into(),
            StreamError::Engine(error) => error,
            refused @ StreamError::Refused { .. } => {
                storage::Error::new(ErrorKind::Corruption, refused.to_string())
            }
        }
    }
}

/// Writes the keyspace in `read`, which must be a consistent view at `mark`. Flushes `out`; the
/// caller syncs the file.
///
/// # Errors
///
/// `Io` or `Engine`; the partial output is not a valid stream.
pub fn write(read: &dyn Read, mark: &Mark, out: &mut dyn io::Write) -> Result<Header, StreamError> {
    let databases = Databases::read(read).map_err(|failure| match failure {
        Failure::Engine(error) => error,
        answer => storage::Error::new(ErrorKind::Other, answer.to_string()),
    })?;
    let mut writer = Writer {
        out,
        hash: Sha256::new(),
        block: Vec::with_capacity(BLOCK_BYTES + 4096),
        entries: 0,
        bytes: 0,
    };
    writer.header(mark)?;
    let records = writer.contents(read, &databases)?;
    writer.trailer()?;
    Ok(Header {
        mark: mark.clone(),
        entries: writer.entries,
        keys: records,
        bytes: writer.bytes,
    })
}

struct Writer<'a> {
    out: &'a mut dyn io::Write,
    hash: Sha256,
    /// The open block. Its first five bytes are its kind and length.
    block: Vec<u8>,
    entries: u64,
    bytes: u64,
}

impl Writer<'_> {
    fn header(&mut self, mark: &Mark) -> Result<(), StreamError> {
        let mut header = Vec::with_capacity(32 + mark.data.len());
        header.extend_from_slice(MAGIC);
        header.extend_from_slice(&FORMAT.to_le_bytes());
        header.extend_from_slice(&mark.index.to_le_bytes());
        let length = u32::try_from(mark.data.len()).unwrap_or(u32::MAX);
        if length > MARK_BYTES_MAX {
            return Err(too_long("a mark"));
        }
        header.extend_from_slice(&length.to_le_bytes());
        header.extend_from_slice(&mark.data);
        header.extend_from_slice(&crc32fast::hash(&header).to_le_bytes());
        self.put(&header)
    }

    fn entry(&mut self, key: &[u8], value: &[u8]) -> Result<(), StreamError> {
        if self.block.is_empty() {
            self.block.extend_from_slice(&[BLOCK, 0, 0, 0, 0]);
        }
        let length = 8 + key.len() as u64 + value.len() as u64;
        if self.block.len() as u64 + length > u64::from(BLOCK_BYTES_MAX) {
            return Err(too_long("an entry"));
        }
        // Both lengths fit a `u32`, since their sum is below the block size limit.
        self.block
            .extend_from_slice(&(key.len() as u32).to_le_bytes());
        self.block
            .extend_from_slice(&(value.len() as u32).to_le_bytes());
        self.block.extend_from_slice(key);
        self.block.extend_from_slice(value);
        self.entries += 1;
        if self.block.len() >= BLOCK_BYTES {
            self.close_block()?;
        }
        Ok(())
    }

    fn close_block(&mut self) -> Result<(), StreamError> {
        if self.block.is_empty() {
            return Ok(());
        }
        let mut block = std::mem::take(&mut self.block);
        let length = (block.len() - 5) as u32;
        block[1..5].copy_from_slice(&length.to_le_bytes());
        let crc = crc32fast::hash(&block);
        block.extend_from_slice(&crc.to_le_bytes());
        self.put(&block)?;
        block.clear();
        self.block = block;
        Ok(())
    }

    fn trailer(&mut self) -> Result<(), StreamError> {
        self.close_block()?;
        let mut trailer = vec![TRAILER];
        trailer.extend_from_slice(&self.entries.to_le_bytes());
        self.put(&trailer)?;
        let hash = std::mem::take(&mut self.hash).finalize();
        self.out.write_all(&hash)?;
        self.bytes += hash.len() as u64;
        self.out.flush()?;
        Ok(())
    }

    fn put(&mut self, bytes: &[u8]) -> Result<(), StreamError> {
        self.hash.update(bytes);
        self.bytes += bytes.len() as u64;
        self.out.write_all(bytes)?;
        Ok(())
    }
}

fn too_long(what: &str) -> StreamError {
    let message = format!("{what} is too long for a snapshot");
    StreamError::Engine(storage::Error::new(ErrorKind::TooLarge, message))
}

/// Reads a whole stream and verifies its checksums, key order and counters, and that each entry has
/// a known kind and belongs to a live database.
///
/// # Errors
///
/// `Refused`, with the offset of the block; `Io`.
pub fn verify(input: &mut dyn io::Read) -> Result<Header, StreamError> {
    verify_with(input, &mut |_, _| {})
}

/// As [`verify`], and passes each entry to `visit`.
pub(crate) fn verify_with(
    input: &mut dyn io::Read,
    visit: &mut dyn FnMut(&[u8], &[u8]),
) -> Result<Header, StreamError> {
    let mut blocks = Blocks::open(io::BufReader::with_capacity(BLOCK_BYTES, input))?;
    let mut checker = Checker::new();
    let mut last = Vec::new();
    while blocks.next_block()? {
        let offset = blocks.block_offset;
        let refused = |reason| StreamError::Refused { offset, reason };
        while let Some((key, value)) = blocks.next_entry()? {
            if key <= &last[..] {
                return Err(refused("keys are not in ascending order"));
            }
            checker.entry(key, value).map_err(refused)?;
            visit(key, value);
            last.clear();
            last.extend_from_slice(key);
        }
    }
    let header = blocks.header(checker.keys())?;
    if !checker.counters_match() {
        return Err(StreamError::Refused {
            offset: header.bytes,
            reason: "the counters do not match the entries",
        });
    }
    Ok(header)
}

/// Passes the meta keys, with which a stream begins, to `visit`. It reads no further.
pub(crate) fn visit_meta(
    input: &mut dyn io::Read,
    visit: &mut dyn FnMut(&[u8], &[u8]),
) -> Result<(), StreamError> {
    let mut blocks = Blocks::open(io::BufReader::with_capacity(BLOCK_BYTES, input))?;
    while blocks.next_block()? {
        while let Some((key, value)) = blocks.next_entry()? {
            if key.first() != Some(&crate::keyspace::encoding::META) {
                return Ok(());
            }
            visit(key, value);
        }
    }
    Ok(())
}

/// The entries of a stream, for [`Engine::replace`](storage::Engine::replace).
///
/// It rechecks each block's checksum as it reads. Only [`verify`] checks the whole stream up front.
pub struct Entries<R> {
    blocks: Blocks<io::BufReader<R>>,
    ended: bool,
}

impl<R: io::Read> Entries<R> {
    /// Reads the header.
    ///
    /// # Errors
    ///
    /// `Refused` or `Io`.
    pub fn open(input: R) -> Result<Self, StreamError> {
        Ok(Entries {
            blocks: Blocks::open(io::BufReader::with_capacity(BLOCK_BYTES, input))?,
            ended: false,
        })
    }

    /// The mark in the header.
    pub fn mark(&self) -> &Mark {
        &self.blocks.mark
    }
}

impl<R: io::Read> Feed for Entries<R> {
    fn next(&mut self, out: &mut dyn FnMut(&[u8], &[u8])) -> storage::Result<bool> {
        while !self.ended {
            if let Some((key, value)) = self.blocks.next_entry()? {
                out(key, value);
                return Ok(true);
            }
            self.ended = !self.blocks.next_block()?;
        }
        Ok(false)
    }
}

/// A stream that is read block by block.
struct Blocks<R> {
    input: R,
    hash: Sha256,
    offset: u64,
    mark: Mark,
    /// The entries of the current block, and the read position in them.
    block: Vec<u8>,
    at: usize,
    block_offset: u64,
    entries: u64,
    ended: bool,
}

impl<R: io::Read> Blocks<R> {
    fn open(input: R) -> Result<Self, StreamError> {
        let mut blocks = Blocks {
            input,
            hash: Sha256::new(),
            offset: 0,
            mark: Mark::default(),
            block: Vec::new(),
            at: 0,
            block_offset: 0,
            entries: 0,
            ended: false,
        };
        let fixed: [u8; 24] = blocks.array()?;
        if fixed[..8] != MAGIC[..] {
            return Err(blocks.refused("it has no snapshot header"));
        }
        if fixed[8..12] != FORMAT.to_le_bytes() {
            return Err(blocks.refused("it has a format that this version does not read"));
        }
        let mut index = [0; 8];
        index.copy_from_slice(&fixed[12..20]);
        let mut length = [0; 4];
        length.copy_from_slice(&fixed[20..]);
        let length = u32::from_le_bytes(length);
        if length > MARK_BYTES_MAX {
            return Err(blocks.refused("its mark is too long"));
        }
        let mut data = Vec::new();
        blocks.bytes(length, &mut data)?;
        let mut crc = crc32fast::Hasher::new();
        crc.update(&fixed);
        crc.update(&data);
        if blocks.array()? != crc.finalize().to_le_bytes() {
            return Err(blocks.refused("its header is damaged"));
        }
        blocks.mark = Mark {
            index: u64::from_le_bytes(index),
            data,
        };
        Ok(blocks)
    }

    /// Reads the next block. Returns `false` after checking the trailer and the end of the input.
    fn next_block(&mut self) -> Result<bool, StreamError> {
        if self.ended {
            return Ok(false);
        }
        self.block_offset = self.offset;
        match self.array()? {
            [BLOCK] => {
                let length: [u8; 4] = self.array()?;
                if u32::from_le_bytes(length) > BLOCK_BYTES_MAX {
                    return Err(self.refused("a block is too long"));
                }
                let mut block = std::mem::take(&mut self.block);
                block.clear();
                self.bytes(u32::from_le_bytes(length), &mut block)?;
                self.block = block;
                self.at = 0;
                let mut crc = crc32fast::Hasher::new();
                crc.update(&[BLOCK]);
                crc.update(&length);
                crc.update(&self.block);
                if self.array()? != crc.finalize().to_le_bytes() {
                    return Err(self.refused("a block is damaged"));
                }
                Ok(true)
            }
            [TRAILER] => {
                if u64::from_le_bytes(self.array()?) != self.entries {
                    return Err(self.refused("the number of entries is wrong"));
                }
                let hash = std::mem::take(&mut self.hash).finalize();
                let stored: [u8; 32] = self.array()?;
                if stored[..] != hash[..] {
                    return Err(self.refused("the file checksum is wrong"));
                }
                let mut more = Vec::new();
                if (&mut self.input).take(1).read_to_end(&mut more)? != 0 {
                    return Err(self.refused("data follows the trailer"));
                }
                self.ended = true;
                self.block.clear();
                self.at = 0;
                Ok(false)
            }
            _ => Err(self.refused("a block of an unknown kind")),
        }
    }

    /// The next entry of the current block.
    fn next_entry(&mut self) -> Result<Option<(&[u8], &[u8])>, StreamError> {
        if self.at == self.block.len() {
            return Ok(None);
        }
        let split = |rest: &[u8]| {
            let (key_length, rest) = rest.split_first_chunk()?;
            let (value_length, rest) = rest.split_first_chunk()?;
            let key = u32::from_le_bytes(*key_length) as usize;
            let length = key.checked_add(u32::from_le_bytes(*value_length) as usize)?;
            (length <= rest.len()).then_some((key, length))
        };
        let Some((key, length)) = split(&self.block[self.at..]) else {
            return Err(self.refused("an entry is longer than its block"));
        };
        let start = self.at + 8;
        self.at = start + length;
        self.entries += 1;
        Ok(Some(self.block[start..self.at].split_at(key)))
    }

    /// The stream's summary, once the trailer is read.
    fn header(self, keys: u64) -> Result<Header, StreamError> {
        debug_assert!(self.ended);
        Ok(Header {
            mark: self.mark,
            entries: self.entries,
            keys,
            bytes: self.offset,
        })
    }

    fn refused(&self, reason: &'static str) -> StreamError {
        StreamError::Refused {
            offset: self.block_offset,
            reason,
        }
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], StreamError> {
        let mut bytes = [0; N];
        match self.input.read_exact(&mut bytes) {
            Ok(()) => {
                self.read(&bytes);
                Ok(bytes)
            }
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(self.refused("it ends too early"))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Reads `length` bytes, allocating only as they arrive.
    fn bytes(&mut self, length: u32, into: &mut Vec<u8>) -> Result<(), StreamError> {
        let read = (&mut self.input)
            .take(u64::from(length))
            .read_to_end(into)?;
        if read < length as usize {
            return Err(self.refused("it ends too early"));
        }
        self.read(into);
        Ok(())
    }

    fn read(&mut self, bytes: &[u8]) {
        self.hash.update(bytes);
        self.offset += bytes.len() as u64;
    }
}

/// Fuzzes the reader, which must not panic or allocate out of proportion to the input.
#[doc(hidden)]
pub fn fuzz_stream(bytes: &[u8]) {
    let verified = verify(&mut &bytes[..]);
    let mut drained = 0;
    let entries = Entries::open(bytes).map_err(storage::Error::from);
    let result = entries.and_then(|mut entries| {
        while entries.next(&mut |_, _| drained += 1)? {}
        Ok(())
    });
    if let Ok(header) = verified {
        assert!(result.is_ok() && header.entries == drained);
    }
}
