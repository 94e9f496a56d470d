//! Length-prefixed, checksummed frames.
//!
//! ```text
//! len u32 | crc u32 | kind u8 | flags u8 | 0 u16 | group u32 | request u32 | body
//! ```
//!
//! `len` counts the bytes after it. The CRC-32 covers everything but itself, the length too.
//! Integers are little-endian.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use derive_new::new;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::task::yield_now;
use tokio::time::timeout;

use crate::raft::codec::Malformed;
use crate::raft::large::{LARGE_ENTRY_BYTES, PIECE_BYTES};

/// Bytes of a frame before its body.
pub(super) const HEAD_BYTES: usize = 20;

/// The smallest read buffer. A busy connection delivers many frames per read.
const READ_BYTES_MIN: usize = 16 * 1024;

/// The most memory reserved ahead of the data, until a frame has proved to be large.
const READ_BYTES_MAX: usize = 256 * 1024;

/// Payloads of at least this size are written without a copy.
const SHARED_BYTES_MIN: usize = 4 * 1024;

/// Slices handed to one vectored write.
const SLICES_MAX: usize = 64;

/// The frame is the response to the request with its id.
pub(super) const FLAG_RESPONSE: u8 = 1;

/// The response is a failure: a code and a text.
pub(super) const FLAG_FAILED: u8 = 2;

/// An error that closes a connection.
#[derive(Debug, thiserror::Error)]
pub enum WireError {
    /// The socket failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The peer closed the connection between two frames.
    #[error("closed by the peer")]
    Closed,
    /// The peer closed the connection within a frame.
    #[error("closed by the peer in the middle of a frame")]
    Truncated,
    /// A frame is longer than this connection allows.
    #[error("frame of {bytes} bytes, limit {limit}")]
    TooLong {
        /// What the frame's length field says.
        bytes: u64,
        /// The limit of the connection.
        limit: usize,
    },
    /// A frame is shorter than its own header.
    #[error("frame of {0} bytes is shorter than its header")]
    TooShort(u32),
    /// The checksum does not match.
    #[error("frame checksum mismatch")]
    Checksum,
    /// The frame is complete but malformed.
    #[error("{0}")]
    Malformed(#[from] Malformed),
    /// A frame kind that is not allowed on this connection.
    #[error("unexpected frame of kind {0}")]
    Unexpected(u8),
    /// The peer was silent for too long while a response was due.
    #[error("no data from the peer for {0:?}")]
    Silent(Duration),
    /// The peer does not read.
    #[error("peer has read nothing for {0:?}")]
    Stalled(Duration),
    /// This side ends the connection.
    #[error("{0}")]
    Ended(&'static str),
}

impl WireError {
    /// Whether the peer violated the protocol.
    pub fn is_violation(&self) -> bool {
        if let WireError::Io(error) = self {
            // Only TLS reports this, for a bad certificate or record.
            return error.kind() == io::ErrorKind::InvalidData;
        }
        matches!(
            self,
            WireError::TooLong { .. }
                | WireError::TooShort(_)
                | WireError::Checksum
                | WireError::Malformed(_)
                | WireError::Unexpected(_)
        )
    }
}

/// A complete received frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Frame {
    pub(super) kind: u8,
    pub(super) flags: u8,
    pub(super) group: u32,
    pub(super) request: u32,
    /// A slice of the bytes that were read.
    pub(super) body: Bytes,
}

/// Reads frames from a stream. Memory grows with the bytes received, never with a length field.
#[derive(new)]
pub(super) struct FrameReader<R> {
    io: R,
    #[new(default)]
    buffer: BytesMut,
    /// The bytes of a partial frame at the last call of [`FrameReader::advances`].
    #[new(default)]
    known: usize,
    #[new(default)]
    checksum: PartialChecksum,
    /// Longest frame, header included.
    limit: usize,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    /// Changes the frame size limit.
    pub(super) fn set_limit(&mut self, limit: usize) {
        self.limit = limit;
    }

    /// The next frame. Cancel-safe.
    pub(super) async fn next(&mut self) -> Result<Frame, WireError> {
        loop {
            if let Some(frame) = parse_further(&mut self.buffer, self.limit, &mut self.checksum)? {
                self.known = 0;
                if frame.body.len() >= LARGE_ENTRY_BYTES {
                    // The buffer must not keep the frame's memory.
                    self.buffer = BytesMut::from(&self.buffer[..]);
                }
                return Ok(frame);
            }
            let missing = promised(&self.buffer).map_or(0, |len| 4 + len - self.buffer.len());
            if self.buffer.len() < LARGE_ENTRY_BYTES {
                self.buffer
                    .reserve(missing.clamp(READ_BYTES_MIN, READ_BYTES_MAX));
            } else {
                // Growing in steps would copy it. The system provides the pages only as they are filled.
                self.buffer.reserve(missing);
                yield_now().await;
            }
            let mut room = (&mut self.buffer).limit(PIECE_BYTES);
            if self.io.read_buf(&mut room).await? == 0 {
                return Err(match self.buffer.is_empty() {
                    true => WireError::Closed,
                    false => WireError::Truncated,
                });
            }
        }
    }
}

impl<R> FrameReader<R> {
    /// Whether more of a partial frame has arrived since the last call, which shows that a slow
    /// sender is alive.
    pub(super) fn advances(&mut self) -> bool {
        let before = std::mem::replace(&mut self.known, self.buffer.len());
        self.buffer.len() > before
    }
}

fn promised(buffer: &BytesMut) -> Option<usize> {
    let len = buffer.get(..4)?.try_into().expect("four bytes were taken");
    Some(u32::from_le_bytes(len) as usize)
}

/// The checksum of the part of a frame that has arrived.
#[derive(Default)]
struct PartialChecksum {
    crc: crc32fast::Hasher,
    covered: usize,
}

impl PartialChecksum {
    fn extend_to(&mut self, arrived: &[u8]) {
        if arrived.len() < HEAD_BYTES {
            return;
        }
        if self.covered == 0 {
            self.crc.update(&arrived[..4]);
            self.covered = 8;
        }
        self.crc.update(&arrived[self.covered..]);
        self.covered = arrived.len();
    }
}

/// Takes a whole frame off the front of `buffer`, if there is one.
pub(super) fn parse(buffer: &mut BytesMut, limit: usize) -> Result<Option<Frame>, WireError> {
    parse_further(buffer, limit, &mut PartialChecksum::default())
}

/// As [`parse`], for a buffer whose start earlier calls have added to `checksum`.
fn parse_further(
    buffer: &mut BytesMut,
    limit: usize,
    checksum: &mut PartialChecksum,
) -> Result<Option<Frame>, WireError> {
    let Some(len) = promised(buffer) else {
        return Ok(None);
    };
    if len < HEAD_BYTES - 4 {
        return Err(WireError::TooShort(len as u32));
    }
    if len > limit.saturating_sub(4) {
        return Err(WireError::TooLong {
            bytes: len as u64 + 4,
            limit,
        });
    }
    checksum.extend_to(&buffer[..buffer.len().min(4 + len)]);
    if buffer.len() < 4 + len {
        return Ok(None);
    }
    let mut bytes = buffer.split_to(4 + len).freeze();
    let word = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"));
    if std::mem::take(checksum).crc.finalize() != word(4) {
        return Err(WireError::Checksum);
    }
    if bytes[10..12] != [0, 0] {
        return Err(Malformed("frame header").into());
    }
    let (kind, flags, group, request) = (bytes[8], bytes[9], word(12), word(16));
    Ok(Some(Frame {
        kind,
        flags,
        group,
        request,
        body: bytes.split_off(HEAD_BYTES),
    }))
}

enum Segment {
    Own(Vec<u8>),
    Shared(Bytes),
}

impl Segment {
    fn bytes(&self) -> &[u8] {
        match self {
            Segment::Own(bytes) => bytes,
            Segment::Shared(bytes) => bytes,
        }
    }
}

/// The place of a frame in a [`Burst`].
#[derive(Clone, Copy)]
struct FrameSpan {
    segment: usize,
    offset: usize,
    bytes: usize,
}

/// Frames for one vectored write. Large payloads are not copied.
#[derive(Default)]
pub(super) struct Burst {
    segments: Vec<Segment>,
    /// Segment and offset where the frame that is being written begins.
    start: (usize, usize),
    /// Large frames get their checksums when they are written.
    unchecked: Vec<FrameSpan>,
    bytes: usize,
}

impl Burst {
    /// How many bytes wait to be written.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Appends a frame whose body `fill` writes.
    ///
    /// # Errors
    ///
    /// It would be longer than `limit`; nothing was appended then.
    pub(super) fn frame(
        &mut self,
        kind: u8,
        flags: u8,
        group: u32,
        request: u32,
        limit: usize,
        fill: impl FnOnce(&mut Burst),
    ) -> Result<(), WireError> {
        let out = self.own();
        let offset = out.len();
        out.extend_from_slice(&[0; 8]);
        out.extend_from_slice(&[kind, flags, 0, 0]);
        out.extend_from_slice(&group.to_le_bytes());
        out.extend_from_slice(&request.to_le_bytes());
        self.start = (self.segments.len() - 1, offset);
        fill(self);
        self.seal(limit)
    }

    /// The buffer to which small fields of the current frame are appended.
    pub(super) fn own(&mut self) -> &mut Vec<u8> {
        if !matches!(self.segments.last(), Some(Segment::Own(_))) {
            self.segments.push(Segment::Own(Vec::new()));
        }
        match self.segments.last_mut() {
            Some(Segment::Own(bytes)) => bytes,
            _ => unreachable!("an owned segment was just pushed"),
        }
    }

    /// Appends a payload to the current frame.
    pub(super) fn put(&mut self, bytes: &Bytes) {
        if bytes.len() < SHARED_BYTES_MIN {
            self.own().extend_from_slice(bytes);
        } else {
            self.segments.push(Segment::Shared(bytes.clone()));
        }
    }

    fn seal(&mut self, limit: usize) -> Result<(), WireError> {
        let (first, offset) = self.start;
        let total = self.segments[first..]
            .iter()
            .map(|s| s.bytes().len())
            .sum::<usize>()
            - offset;
        if total > limit {
            self.segments.truncate(first + 1);
            self.own().truncate(offset);
            return Err(WireError::TooLong {
                bytes: total as u64,
                limit,
            });
        }
        let len = u32::try_from(total - 4)
            .expect("limits keep frames below 4 GiB")
            .to_le_bytes();
        let span = FrameSpan {
            segment: first,
            offset,
            bytes: total,
        };
        self.head(span)[..4].copy_from_slice(&len);
        self.bytes += total;
        if total >= LARGE_ENTRY_BYTES {
            self.unchecked.push(span);
            return Ok(());
        }
        let mut crc = crc32fast::Hasher::new();
        self.checked_parts(span).for_each(|part| crc.update(part));
        self.head(span)[4..8].copy_from_slice(&crc.finalize().to_le_bytes());
        Ok(())
    }

    fn head(&mut self, span: FrameSpan) -> &mut [u8] {
        let Segment::Own(bytes) = &mut self.segments[span.segment] else {
            unreachable!("a frame begins in an owned segment");
        };
        &mut bytes[span.offset..]
    }

    /// The bytes of a frame that its checksum covers.
    fn checked_parts(&self, span: FrameSpan) -> impl Iterator<Item = &[u8]> + Send {
        let head = &self.segments[span.segment].bytes()[span.offset..];
        let rest = self.segments[span.segment + 1..].iter().map(Segment::bytes);
        let mut left = span.bytes - 4;
        [&head[..4], &head[8..]]
            .into_iter()
            .chain(rest)
            .map(move |part| {
                let own = &part[..part.len().min(left)];
                left -= own.len();
                own
            })
    }

    async fn add_large_checksums(&mut self) {
        while let Some(&span) = self.unchecked.last() {
            let mut crc = crc32fast::Hasher::new();
            for part in self.checked_parts(span) {
                for piece in part.chunks(PIECE_BYTES) {
                    crc.update(piece);
                    yield_now().await;
                }
            }
            self.head(span)[4..8].copy_from_slice(&crc.finalize().to_le_bytes());
            self.unchecked.pop();
        }
    }

    /// Writes and clears all buffered frames. `stall` bounds each wait for progress, not the total
    /// time.
    pub(super) async fn write(
        &mut self,
        io: &mut (impl AsyncWrite + Unpin),
        stall: Duration,
    ) -> Result<(), WireError> {
        self.add_large_checksums().await;
        let (mut at, mut skip) = (0, 0);
        while at < self.segments.len() {
            if self.segments[at].bytes().len() == skip {
                (at, skip) = (at + 1, 0);
                continue;
            }
            let mut slices = Vec::with_capacity(SLICES_MAX.min(self.segments.len() - at));
            let first = &self.segments[at].bytes()[skip..];
            let rest = self.segments[at + 1..].iter().map(Segment::bytes);
            let mut room = LARGE_ENTRY_BYTES;
            for bytes in std::iter::once(first).chain(rest).take(SLICES_MAX) {
                let part = &bytes[..bytes.len().min(room)];
                slices.push(IoSlice::new(part));
                room -= part.len();
            }
            if room == 0 {
                yield_now().await;
            }
            let write = poll_fn(|cx| Pin::new(&mut *io).poll_write_vectored(cx, &slices));
            let mut n = match timeout(stall, write).await {
                Ok(n) => n?,
                Err(_) => return Err(WireError::Stalled(stall)),
            };
            if n == 0 {
                return Err(io::Error::from(io::ErrorKind::WriteZero).into());
            }
            while n > 0 {
                let left = self.segments[at].bytes().len() - skip;
                if n < left {
                    skip += n;
                    break;
                }
                n -= left;
                (at, skip) = (at + 1, 0);
            }
        }
        self.clear();
        match timeout(stall, io.flush()).await {
            Ok(flushed) => Ok(flushed?),
            Err(_) => Err(WireError::Stalled(stall)),
        }
    }

    fn clear(&mut self) {
        // The first buffer is kept for the next burst, unless an unusual frame made it large.
        self.segments.truncate(1);
        match self.segments.first_mut() {
            Some(Segment::Own(bytes)) if bytes.capacity() <= READ_BYTES_MAX => bytes.clear(),
            _ => self.segments.clear(),
        }
        self.bytes = 0;
    }

    #[cfg(test)]
    pub(super) fn to_vec(&self) -> Vec<u8> {
        self.segments
            .iter()
            .flat_map(|segment| segment.bytes().to_vec())
            .collect()
    }
}
