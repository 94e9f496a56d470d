//! Splits an append-only file into commands, and tells a torn end from damage.

use std::io::{self, BufRead, BufReader, Read};

use kvd_core::command::replicated::ingest::keys::keys_of;
use kvd_core::command::replicated::ingest::scratch::LIMITS;
use kvd_core::resp::number;

/// The longest annotation that Redis reads.
const LINE_BYTES_MAX: u64 = 1024;

pub(super) type Command = Vec<Vec<u8>>;

/// Why no command follows.
#[derive(Debug)]
pub(super) enum Stop {
    End,
    /// The file ends inside a command, or with zeros, as after a crash.
    Torn,
    Damaged(&'static str),
    Io(io::Error),
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Self {
        Stop::Io(error)
    }
}

pub(super) struct AofReader<R> {
    input: BufReader<Unpadded<R>>,
    /// Where the last command, or what was there instead, begins.
    pub(super) start: u64,
    offset: u64,
}

impl<R: BufRead> AofReader<R> {
    /// `input` is at `offset` of its file.
    pub(super) fn new(input: R, offset: u64) -> Self {
        AofReader {
            input: BufReader::new(Unpadded { input, zeros: 0 }),
            start: offset,
            offset,
        }
    }

    /// The next command, which has at least a name. Annotations such as `#TS` are passed over.
    pub(super) fn command(&mut self) -> Result<Command, Stop> {
        loop {
            self.start = self.offset;
            match self.input.fill_buf()?.first().copied() {
                None if self.input.get_ref().zeros > 0 => return Err(Stop::Torn),
                None => return Err(Stop::End),
                Some(b'#') => _ = self.line()?,
                Some(_) => {
                    return match self.length(b'*', i32::MAX as u64)? {
                        0 => Err(Stop::Damaged("a command has no name")),
                        count => (0..count).map(|_| self.argument()).collect(),
                    };
                }
            }
        }
    }

    fn argument(&mut self) -> Result<Vec<u8>, Stop> {
        let len = self.length(b'$', LIMITS.value_bytes_max)?;
        let mut bytes = Vec::with_capacity(len.min(LINE_BYTES_MAX) as usize + 2);
        let count = self.input.by_ref().take(len + 2).read_to_end(&mut bytes)? as u64;
        self.offset += count;
        if count < len + 2 {
            return Err(match ends_with_command(&bytes) {
                true => Stop::Damaged(
                    "the declared length of an argument extends into the following commands",
                ),
                false => Stop::Torn,
            });
        }
        if !bytes.ends_with(b"\r\n") {
            return Err(Stop::Damaged(
                "an argument does not end at its declared length",
            ));
        }
        bytes.truncate(len as usize);
        Ok(bytes)
    }

    fn length(&mut self, tag: u8, most: u64) -> Result<u64, Stop> {
        if self
            .input
            .fill_buf()?
            .first()
            .is_some_and(|byte| *byte != tag)
        {
            return Err(Stop::Damaged("not a command"));
        }
        let length = number::parse_int(self.line()?[1..].trim_ascii_end());
        (length.and_then(|length| u64::try_from(length).ok()))
            .filter(|length| *length <= most)
            .ok_or(Stop::Damaged("a length is invalid"))
    }

    fn line(&mut self) -> Result<Vec<u8>, Stop> {
        let mut line = Vec::new();
        let count = (self.input.by_ref().take(LINE_BYTES_MAX)).read_until(b'\n', &mut line)? as u64;
        self.offset += count;
        match line.last() {
            Some(b'\n') => Ok(line),
            _ if count < LINE_BYTES_MAX => Err(Stop::Torn),
            _ => Err(Stop::Damaged("a line is too long")),
        }
    }
}

/// Whether the last bytes of a file are a whole write, which a value that was cut hardly ever is.
fn ends_with_command(bytes: &[u8]) -> bool {
    /// The last command's own arguments may look like the start of one.
    const TRIES: usize = 8;
    let is_last_command = |at: usize| {
        let mut lines = &bytes[at + 2..];
        let mut args = Vec::new();
        let length = |lines: &mut &[u8]| {
            let line = lines.split_off(..memchr::memchr(b'\n', lines)? + 1)?;
            usize::try_from(number::parse_int(line[1..].trim_ascii_end())?).ok()
        };
        for _ in 0..length(&mut lines).filter(|count| *count > 0)? {
            let len = length(&mut lines)?;
            args.push(lines.split_off(..len + 2)?.strip_suffix(b"\r\n")?);
        }
        let is_write = args[0].eq_ignore_ascii_case(b"EXEC")
            || keys_of(&args)?.iter().any(|key| key.is_written);
        Some(lines.is_empty() && is_write)
    };
    let starts = memchr::memmem::rfind_iter(bytes, b"\r\n*");
    starts
        .take(TRIES)
        .any(|at| is_last_command(at) == Some(true))
}

/// Leaves out the zeros at the end, which a file system may show in place of the last writes.
struct Unpadded<R> {
    input: R,
    /// Those that are read and not passed on. At the end, the padding.
    zeros: usize,
}

impl<R: BufRead> Read for Unpadded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let piece = self.input.fill_buf()?;
            match piece.iter().position(|byte| *byte != 0) {
                _ if piece.is_empty() => return Ok(0),
                None => {
                    let len = piece.len();
                    self.zeros += len;
                    self.input.consume(len);
                }
                Some(leading) if self.zeros + leading > 0 => {
                    self.input.consume(leading);
                    let count = buffer.len().min(self.zeros + leading);
                    self.zeros = self.zeros + leading - count;
                    buffer[..count].fill(0);
                    return Ok(count);
                }
                Some(_) => {
                    let piece = &piece[..piece.len().min(buffer.len())];
                    let count = piece
                        .iter()
                        .rposition(|byte| *byte != 0)
                        .map_or(0, |at| at + 1);
                    buffer[..count].copy_from_slice(&piece[..count]);
                    self.input.consume(count);
                    return Ok(count);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SET: &[u8] = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$6\r\n\0\0\0\0\0\0\r\n";

    /// The number of commands, where the rest begins, and what it is.
    fn read(parts: &[&[u8]]) -> (usize, u64, Stop) {
        let file = parts.concat();
        let mut reader = AofReader::new(BufReader::with_capacity(4, &file[..]), 0);
        for count in 0.. {
            match reader.command() {
                Ok(command) => assert_eq!(command, [&b"SET"[..], b"k", &[0; 6]]),
                Err(stop) => return (count, reader.start, stop),
            }
        }
        unreachable!()
    }

    #[test]
    fn a_file_that_is_cut_anywhere_is_torn_with_or_without_padding() {
        assert!(matches!(read(&[SET, b"#TS:1\r\n", SET]), (2, _, Stop::End)));
        for (len, padding) in (0..SET.len()).flat_map(|len| [0, 3, 9000].map(|n| (len, n))) {
            let (count, start, stop) = read(&[SET, &SET[..len], &vec![0; padding]]);
            assert_eq!((count, start), (1, SET.len() as u64));
            assert_eq!(
                matches!(stop, Stop::Torn),
                len + padding > 0,
                "{len} {padding}"
            );
        }
    }

    #[test]
    fn damage_before_further_commands_is_no_torn_end() {
        for damage in [
            &b"\0\0\0"[..],
            b"SET k v\r\n",
            b"*0\r\n",
            b"*2\r\n$1\r\nk\r\n",
            b"*1\r\n$-1\r\n",
            b"*1\r\n$1\r\nkk\r\n",
            b"*1\r\n$999\r\nk\r\n",
        ] {
            let outcome = read(&[SET, damage, SET]);
            assert!(matches!(outcome, (1, _, Stop::Damaged(_))), "{outcome:?}");
        }
    }
}
