//! An incremental parser for multibulk and inline requests.

mod discard;
mod inline;

use self::discard::Discarding;
use self::inline::split_inline;
use super::number::parse_int;

/// Size limits for one request. The defaults are Redis's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// Arguments of one request.
    pub args_max: usize,
    /// Bytes of one argument.
    pub bulk_len_max: usize,
    /// Bytes of an inline request, and of a line that holds a length.
    pub inline_len_max: usize,
    /// Bytes of one request with all its arguments, at most 4 GiB; it bounds what a connection
    /// has to buffer.
    pub request_len_max: usize,
    /// Arguments of one request before the client has authenticated.
    pub unauthenticated_args_max: usize,
    /// Bytes of one argument before the client has authenticated.
    pub unauthenticated_bulk_len_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            args_max: 1024 * 1024,
            bulk_len_max: 512 * 1024 * 1024,
            inline_len_max: 64 * 1024,
            request_len_max: 1024 * 1024 * 1024,
            unauthenticated_args_max: 10,
            unauthenticated_bulk_len_max: 16 * 1024,
        }
    }
}

/// A malformed request, with Redis's error text. The stream cannot be resynchronized, so the
/// connection replies and closes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The argument count is malformed or too large.
    #[error("Protocol error: invalid multibulk length")]
    InvalidMultibulkLength,
    /// An argument length is malformed, negative or too large.
    #[error("Protocol error: invalid bulk length")]
    InvalidBulkLength,
    /// An inline request exceeds the line limit.
    #[error("Protocol error: too big inline request")]
    TooBigInline,
    /// An argument count exceeds the line limit.
    #[error("Protocol error: too big mbulk count string")]
    TooBigMultibulkCount,
    /// An argument length exceeds the line limit.
    #[error("Protocol error: too big bulk count string")]
    TooBigBulkCount,
    /// An argument does not begin with `$`. Holds its first byte, made printable.
    #[error("Protocol error: expected '$', got '{0}'")]
    ExpectedBulk(char),
    /// An inline request has an unclosed quote, or one that closes inside a word.
    #[error("Protocol error: unbalanced quotes in request")]
    UnbalancedQuotes,
    /// More arguments than a client may send before it has authenticated.
    #[error("Protocol error: unauthenticated multibulk length")]
    UnauthenticatedMultibulkLength,
    /// A longer argument than a client may send before it has authenticated.
    #[error("Protocol error: unauthenticated bulk length")]
    UnauthenticatedBulkLength,
    /// The request exceeds its size limit. Redis closes without a reply.
    #[error("Protocol error: too big request")]
    TooBigRequest,
}

impl ProtocolError {
    /// The error reply for the client.
    pub fn to_reply(self) -> super::Reply {
        super::Reply::error(format!("ERR {self}"))
    }
}

/// The result of parsing the front of the buffer.
#[derive(Debug, PartialEq)]
pub enum Parsed<'a> {
    /// A complete request with at least one argument.
    Command {
        /// Its arguments, the name first.
        args: Args<'a>,
        /// Its length at the front of the buffer.
        consumed: usize,
    },
    /// An empty line or array, to be skipped.
    Nothing {
        /// Their length at the front of the buffer.
        consumed: usize,
    },
    /// The request is incomplete.
    Incomplete {
        /// A lower bound on the missing bytes, at least one. The client controls it, so cap any
        /// allocation based on it.
        needed: usize,
    },
    /// The input is malformed.
    Error(ProtocolError),
}

/// The offsets of an argument. Requests are limited to 4 GiB, so 32 bits suffice.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Span {
    start: u32,
    end: u32,
}

/// The words of a line, quoted as in an inline request; `None` if its quotes are unbalanced.
pub fn split_words(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (mut text, mut spans) = (Vec::new(), Vec::new());
    inline::split_inline(line, &mut text, &mut spans).ok()?;
    Some(
        spans
            .iter()
            .map(|span| text[span.start as usize..span.end as usize].to_vec())
            .collect(),
    )
}

impl Span {
    fn new(start: usize, end: usize) -> Self {
        debug_assert!(start <= end && end <= u32::MAX as usize);
        Span {
            start: start as u32,
            end: end as u32,
        }
    }
}

/// The arguments of one request, as slices of the connection's buffer.
///
/// The arguments of an inline request are slices of the parser's own buffer instead, because they
/// have to be unescaped.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Args<'a> {
    base: &'a [u8],
    spans: &'a [Span],
    inline: bool,
}

impl<'a> Args<'a> {
    /// The number of arguments, including the command's name.
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// Whether there are none; never so for a parsed command.
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// The argument at `index`, the name at 0.
    pub fn get(&self, index: usize) -> Option<&'a [u8]> {
        self.spans
            .get(index)
            .map(|span| &self.base[span.start as usize..span.end as usize])
    }

    /// The arguments in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &'a [u8]> + use<'a> {
        let base = self.base;
        self.spans
            .iter()
            .map(move |span| &base[span.start as usize..span.end as usize])
    }

    /// The byte ranges of the arguments in the parsed buffer, or in [`elsewhere`](Self::elsewhere).
    pub fn ranges(&self) -> impl ExactSizeIterator<Item = std::ops::Range<u32>> + use<'a> {
        self.spans.iter().map(|span| span.start..span.end)
    }

    /// The unescaped text of an inline request; `None` for a multibulk request.
    pub fn elsewhere(&self) -> Option<&'a [u8]> {
        self.inline.then_some(self.base)
    }
}

/// Splits a byte stream into requests.
///
/// It keeps its position, so the cost is linear however the input is fragmented. After
/// [`Parsed::Incomplete`], pass the same bytes with more appended. After a command, pass the bytes
/// that follow it.
#[derive(Debug)]
pub struct RequestParser {
    limits: Limits,
    authenticated: bool,
    /// Everything before this offset has been parsed.
    at: usize,
    /// No line end lies between `at` and this offset.
    scanned: usize,
    /// The arguments still to read, once the count is known.
    args_left: Option<usize>,
    /// The length of the current argument, once it is known.
    bulk_len: Option<usize>,
    spans: Vec<Span>,
    /// The unescaped arguments of an inline request.
    inline: Vec<u8>,
    failed: Option<ProtocolError>,
    /// See [`Self::discard_above`].
    discards: bool,
    discarding: Option<Discarding>,
    /// The last call returned a complete request, whose arguments borrowed from the parser.
    finished: bool,
}

/// The capacity kept between requests, so that one large request does not pin memory.
const SPANS_KEPT_MAX: usize = 1024;
const INLINE_KEPT_MAX: usize = 4096;

enum Step {
    Done,
    Missing(usize),
}

enum Line {
    /// The offset of its carriage return.
    EndsAt(usize),
    Incomplete,
    TooLong,
}

impl RequestParser {
    /// A parser at the start of a stream, for a client that needs no authentication.
    pub fn new(mut limits: Limits) -> Self {
        limits.request_len_max = limits.request_len_max.min(u32::MAX as usize);
        RequestParser {
            limits,
            authenticated: true,
            at: 0,
            scanned: 0,
            args_left: None,
            bulk_len: None,
            spans: Vec::new(),
            inline: Vec::new(),
            failed: None,
            discards: false,
            discarding: None,
            finished: false,
        }
    }

    /// Selects the limits for an authenticated or an unauthenticated client.
    pub fn set_authenticated(&mut self, authenticated: bool) {
        self.authenticated = authenticated;
    }

    /// Parses the request at the front of `buffer`. After an error, every call returns that error.
    pub fn parse<'a>(&'a mut self, buffer: &'a [u8]) -> Parsed<'a> {
        if let Some(error) = self.failed {
            return Parsed::Error(error);
        }
        if self.finished {
            self.reset();
        }
        assert!(
            buffer.len() >= self.at,
            "the buffer lost bytes of an unfinished request"
        );
        let inline = match self.args_left {
            None if self.discarding.is_some() => false,
            Some(_) => false,
            None => match buffer.first() {
                Some(byte) => *byte != b'*',
                None => return Parsed::Incomplete { needed: 1 },
            },
        };
        let step = if inline {
            self.inline_request(buffer)
        } else {
            self.multibulk(buffer)
        };
        match step {
            Ok(Step::Missing(needed)) => {
                debug_assert!(needed > 0);
                Parsed::Incomplete { needed }
            }
            Ok(Step::Done) => {
                self.finished = true;
                let consumed = self.at;
                if self.spans.is_empty() {
                    return Parsed::Nothing { consumed };
                }
                let base = if inline { &self.inline[..] } else { buffer };
                Parsed::Command {
                    args: Args {
                        base,
                        spans: &self.spans,
                        inline,
                    },
                    consumed,
                }
            }
            Err(error) => {
                self.failed = Some(error);
                Parsed::Error(error)
            }
        }
    }

    fn reset(&mut self) {
        self.at = 0;
        self.scanned = 0;
        self.args_left = None;
        self.bulk_len = None;
        self.spans.clear();
        self.spans.shrink_to(SPANS_KEPT_MAX);
        self.inline.clear();
        self.inline.shrink_to(INLINE_KEPT_MAX);
        self.finished = false;
    }

    fn multibulk(&mut self, buffer: &[u8]) -> Result<Step, ProtocolError> {
        if let Some(discarding) = self.discarding {
            return self.discard(discarding, buffer);
        }
        let mut left = match self.args_left {
            Some(left) => left,
            None => {
                let count = match header(buffer, self.at) {
                    Some((count, next)) => {
                        self.at = next;
                        Some(count)
                    }
                    None => match self.line(buffer) {
                        Line::Incomplete => return Ok(Step::Missing(1)),
                        Line::TooLong => return Err(ProtocolError::TooBigMultibulkCount),
                        Line::EndsAt(end) => {
                            let count = parse_int(&buffer[self.at + 1..end]);
                            self.at = end + 2;
                            count
                        }
                    },
                };
                let count = count.ok_or(ProtocolError::InvalidMultibulkLength)?;
                let count = usize::try_from(count.max(0)).unwrap_or(usize::MAX);
                if count > self.limits.args_max {
                    return self.refuse(count);
                }
                if count > self.limits.unauthenticated_args_max && !self.authenticated {
                    return Err(ProtocolError::UnauthenticatedMultibulkLength);
                }
                self.scanned = self.at;
                self.args_left = Some(count);
                count
            }
        };
        while left > 0 {
            let len = match self.bulk_len {
                Some(len) => len,
                None => match self.bulk_header(buffer)? {
                    Some(len) => len,
                    None => return Ok(Step::Missing(1)),
                },
            };
            let end = self.at + len;
            // Redis, too, skips the two bytes after an argument without looking at them.
            if buffer.len() < end + 2 {
                self.bulk_len = Some(len);
                return Ok(Step::Missing(end + 2 - buffer.len()));
            }
            self.spans.push(Span::new(self.at, end));
            self.at = end + 2;
            self.scanned = self.at;
            self.bulk_len = None;
            left -= 1;
            self.args_left = Some(left);
        }
        Ok(Step::Done)
    }

    /// Parses the length of the argument at `at`, and advances `at` to its first byte.
    fn bulk_header(&mut self, buffer: &[u8]) -> Result<Option<usize>, ProtocolError> {
        let (len, next) = match header(buffer, self.at) {
            Some((len, next)) if buffer[self.at] == b'$' => (Some(len), next),
            _ => match self.line(buffer) {
                Line::Incomplete => return Ok(None),
                Line::TooLong => return Err(ProtocolError::TooBigBulkCount),
                Line::EndsAt(end) => {
                    let kind = buffer[self.at];
                    if kind != b'$' {
                        return Err(ProtocolError::ExpectedBulk(printable(kind)));
                    }
                    (parse_int(&buffer[self.at + 1..end]), end + 2)
                }
            },
        };
        let len = len
            .and_then(|len| usize::try_from(len).ok())
            .filter(|len| *len <= self.limits.bulk_len_max)
            .ok_or(ProtocolError::InvalidBulkLength)?;
        if len > self.limits.unauthenticated_bulk_len_max && !self.authenticated {
            return Err(ProtocolError::UnauthenticatedBulkLength);
        }
        if len.saturating_add(next) > self.limits.request_len_max - 2 {
            return Err(ProtocolError::TooBigRequest);
        }
        self.at = next;
        Ok(Some(len))
    }

    /// The line at `at`, which ends at a carriage return and the byte after it, whatever it is.
    fn line(&mut self, buffer: &[u8]) -> Line {
        let from = self.scanned.max(self.at);
        // Searching only up to the limit makes the result independent of fragmentation.
        let until = buffer.len().min(self.at + self.limits.inline_len_max + 1);
        match memchr::memchr(b'\r', &buffer[from..until]) {
            Some(found) => {
                self.scanned = from + found;
                let end = self.scanned;
                if end + 1 < buffer.len() {
                    Line::EndsAt(end)
                } else {
                    Line::Incomplete
                }
            }
            None => {
                self.scanned = until;
                if until - self.at > self.limits.inline_len_max {
                    Line::TooLong
                } else {
                    Line::Incomplete
                }
            }
        }
    }

    fn inline_request(&mut self, buffer: &[u8]) -> Result<Step, ProtocolError> {
        let until = buffer.len().min(self.limits.inline_len_max + 1);
        let Some(found) = memchr::memchr(b'\n', &buffer[self.scanned..until]) else {
            self.scanned = until;
            if until > self.limits.inline_len_max {
                return Err(ProtocolError::TooBigInline);
            }
            return Ok(Step::Missing(1));
        };
        let end = self.scanned + found;
        self.at = end + 1;
        let line = &buffer[..end];
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        split_inline(line, &mut self.inline, &mut self.spans)?;
        if self.spans.len() > self.limits.args_max {
            return Err(ProtocolError::InvalidMultibulkLength);
        }
        Ok(Step::Done)
    }
}

/// The fast path for a canonical header such as `*3\r\n` at `at`: its number and the next offset.
#[inline]
fn header(buffer: &[u8], at: usize) -> Option<(i64, usize)> {
    let digits = buffer.get(at + 1..)?;
    let mut value = i64::from(digits.first()?.wrapping_sub(b'0'));
    if !(1..=9).contains(&value) {
        return None;
    }
    for index in 1..digits.len().min(12) {
        let byte = digits[index];
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            let whole = byte == b'\r' && index + 1 < digits.len();
            return whole.then_some((value, at + 1 + index + 2));
        }
        value = value * 10 + i64::from(digit);
    }
    None
}

fn printable(byte: u8) -> char {
    match byte {
        b'\r' | b'\n' => ' ',
        b' '..=b'~' => char::from(byte),
        _ => '?',
    }
}

/// Parses `data` as a client's stream, in fragments sized by its first byte, and checks the
/// invariants that hold for any input. For fuzzing.
#[doc(hidden)]
pub fn fuzz_requests(data: &[u8]) {
    let Some((&seed, stream)) = data.split_first() else {
        return;
    };
    let limits = Limits {
        args_max: 64,
        inline_len_max: 64,
        ..Limits::default()
    };
    let whole = requests(stream, stream.len().max(1), &limits, seed & 1 == 0);
    let pieces = requests(
        stream,
        usize::from(seed >> 1) % 7 + 1,
        &limits,
        seed & 1 == 0,
    );
    assert_eq!(
        whole, pieces,
        "the pieces in which bytes came changed their meaning"
    );
}

/// Parses a stream in fragments of `step` bytes. Returns the requests and how the stream ended.
fn requests(
    stream: &[u8],
    step: usize,
    limits: &Limits,
    authenticated: bool,
) -> (Vec<Vec<Vec<u8>>>, Option<ProtocolError>, usize) {
    let mut parser = RequestParser::new(limits.clone());
    parser.set_authenticated(authenticated);
    let (mut found, mut from, mut come) = (Vec::new(), 0, 0);
    loop {
        match parser.parse(&stream[from..come]) {
            Parsed::Command { args, consumed } => {
                assert!(!args.is_empty() && consumed > 0 && from + consumed <= come);
                assert!(args.iter().map(<[u8]>::len).sum::<usize>() <= consumed);
                found.push(args.iter().map(<[u8]>::to_vec).collect());
                from += consumed;
            }
            Parsed::Nothing { consumed } => {
                assert!(consumed > 0 && from + consumed <= come);
                from += consumed;
            }
            Parsed::Incomplete { needed } => {
                assert!(needed > 0);
                assert!(parser.spans.capacity() <= 4 + 2 * stream.len());
                if come == stream.len() {
                    return (found, None, from);
                }
                come = stream.len().min(come + step);
            }
            Parsed::Error(error) => return (found, Some(error), from),
        }
    }
}

#[cfg(test)]
mod tests;
