//! The contents of a file, decompressed if it is gzipped.

use std::io::{self, BufRead, BufReader, Cursor, ErrorKind, Read};

use flate2::read::MultiGzDecoder;

use crate::import::{Failed, Result};

const BUFFER_BYTES: usize = 256 << 10;

/// Enough for the auxiliary fields at the start of an RDB file.
const HEAD_BYTES: u64 = 1024;

const GZIP: &[u8] = b"\x1f\x8b";

/// The formats that must be unpacked first, by the offset and the bytes of their signatures.
const PACKED: [(usize, &[u8], &str); 9] = [
    (0, b"\x28\xb5\x2f\xfd", "compressed with zstd"),
    (0, b"\xfd7zXZ\0", "compressed with xz"),
    (0, b"BZh", "compressed with bzip2"),
    (0, b"\x04\x22\x4d\x18", "compressed with lz4"),
    (0, b"\xff\x06\0\0sNaPpY", "compressed with snappy"),
    (0, GZIP, "compressed with gzip twice"),
    (0, b"PK\x03\x04", "a zip archive"),
    (0, b"7z\xbc\xaf", "a 7z archive"),
    (257, b"ustar", "a tar archive"),
];

pub(super) struct Input<'a> {
    /// The first bytes, which `reader` also has.
    pub(super) head: Vec<u8>,
    pub(super) reader: Box<dyn BufRead + 'a>,
}

impl<'a> Input<'a> {
    /// `name` is for errors.
    pub(super) fn open(name: &str, file: impl Read + 'a) -> Result<Self> {
        let mut input = Self::peek(name, file)?;
        if input.head.starts_with(GZIP) {
            let gzip = Gzip(name.to_owned(), MultiGzDecoder::new(input.reader));
            input = Self::peek(name, gzip)?;
        }
        let has = |at: usize, magic| input.head.get(at..).is_some_and(|s| s.starts_with(magic));
        match PACKED.iter().find(|(at, magic, _)| has(*at, magic)) {
            Some((_, _, format)) if !input.is_rdb() && !input.is_commands() => {
                Err(Failed::refused(format!("{name} is {format}"))
                    .hint("unpack it first; only gzip is read directly"))
            }
            _ => Ok(input),
        }
    }

    pub(super) fn is_rdb(&self) -> bool {
        self.head.starts_with(b"REDIS") || self.head.starts_with(b"VALKEY")
    }

    /// Whether it starts with a command or an annotation.
    pub(super) fn is_commands(&self) -> bool {
        matches!(self.head.first(), Some(b'*' | b'#'))
    }

    fn peek(name: &str, mut reader: impl Read + 'a) -> Result<Self> {
        let mut head = Vec::new();
        (reader.by_ref().take(HEAD_BYTES).read_to_end(&mut head))
            .map_err(|error| Failed::decoding(name, error.into()))?;
        let reader = Cursor::new(head.clone()).chain(reader);
        let reader = Box::new(BufReader::with_capacity(BUFFER_BYTES, reader));
        Ok(Input { head, reader })
    }
}

/// Its errors name the file, and cannot be taken for the end of the data.
struct Gzip<R>(String, MultiGzDecoder<R>);

impl<R: Read> Read for Gzip<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.1.read(buffer).map_err(|error| {
            let problem = match error.kind() {
                ErrorKind::UnexpectedEof => "truncated".to_owned(),
                ErrorKind::InvalidInput | ErrorKind::InvalidData => format!("corrupt: {error}"),
                _ => return error,
            };
            io::Error::other(Failed::refused(format!("the gzip data is {problem}")).at(&self.0))
        })
    }
}
