//! Passes over a request with too many arguments, in constant memory.
//!
//! A client reads only after it has sent its request. If the connection closed, it would never see
//! the error that names the limit.

use super::{Line, ProtocolError, RequestParser, Step};
use crate::resp::number::parse_int;

const ARG_BYTES_MIN: usize = "$0\r\n\r\n".len();

/// The rest of a refused request.
#[derive(Debug, Clone, Copy)]
pub(super) struct Discarding {
    /// The arguments that have not begun.
    args: usize,
    /// The rest of the current argument, with its line end.
    bytes: usize,
    is_reported: bool,
}

impl RequestParser {
    /// Sets the limit on arguments. A request above it is then no protocol error: it is parsed as a
    /// series of [`Parsed::Nothing`](super::Parsed::Nothing).
    #[doc(hidden)]
    pub fn discard_above(&mut self, args_max: usize) {
        self.limits.args_max = args_max;
        self.discards = true;
    }

    /// Returns the limit once for each request that is discarded, after its first line.
    #[doc(hidden)]
    pub fn take_refusal(&mut self) -> Option<usize> {
        let was_reported = std::mem::replace(&mut self.discarding.as_mut()?.is_reported, true);
        (!was_reported).then_some(self.limits.args_max)
    }

    /// Handles the first line of a request of `args` arguments, which are too many.
    pub(super) fn refuse(&mut self, args: usize) -> Result<Step, ProtocolError> {
        let is_plausible = args <= self.limits.request_len_max / ARG_BYTES_MIN;
        if !self.discards || !self.authenticated || !is_plausible {
            return Err(ProtocolError::InvalidMultibulkLength);
        }
        self.discarding = Some(Discarding {
            args,
            bytes: 0,
            is_reported: false,
        });
        Ok(Step::Done)
    }

    /// Consumes the length of one argument, or its bytes as far as they have arrived.
    pub(super) fn discard(
        &mut self,
        mut rest: Discarding,
        buffer: &[u8],
    ) -> Result<Step, ProtocolError> {
        if buffer.is_empty() {
            return Ok(Step::Missing(1));
        }
        if rest.bytes > 0 {
            self.at = rest.bytes.min(buffer.len());
            rest.bytes -= self.at;
        } else {
            let end = match self.line(buffer) {
                Line::EndsAt(end) => end,
                Line::Incomplete => return Ok(Step::Missing(1)),
                Line::TooLong => return Err(ProtocolError::InvalidBulkLength),
            };
            let len = buffer[..end].strip_prefix(b"$").and_then(parse_int);
            let len = len
                .and_then(|len| usize::try_from(len).ok())
                .filter(|len| *len <= self.limits.bulk_len_max);
            rest.bytes = len.ok_or(ProtocolError::InvalidBulkLength)? + 2;
            rest.args -= 1;
            self.at = end + 2;
        }
        self.discarding = (rest.args > 0 || rest.bytes > 0).then_some(rest);
        Ok(Step::Done)
    }
}

#[cfg(test)]
mod tests {
    use crate::resp::parser::{Limits, Parsed, RequestParser};

    #[test]
    fn a_discarded_request_is_reported_once_and_none_of_it_runs() {
        let input = b"*3\r\n$3\r\nDEL\r\n$0\r\n\r\n$12\r\n\r\nFLUSHALL\r\n\r\n*1\r\n$4\r\nPING\r\n"
            .repeat(2);
        for piece_bytes in 1..=input.len() {
            let mut parser = RequestParser::new(Limits::default());
            parser.discard_above(2);
            let mut buffer = Vec::new();
            let mut seen = Vec::new();
            for piece in input.chunks(piece_bytes) {
                buffer.extend_from_slice(piece);
                loop {
                    let consumed = match parser.parse(&buffer) {
                        Parsed::Incomplete { .. } => break,
                        Parsed::Error(error) => panic!("{error}"),
                        Parsed::Nothing { consumed } => consumed,
                        Parsed::Command { args, consumed } => {
                            seen.push(args.get(0).unwrap().escape_ascii().to_string());
                            consumed
                        }
                    };
                    seen.extend(parser.take_refusal().map(|limit| limit.to_string()));
                    buffer.drain(..consumed);
                }
            }
            assert_eq!(seen, ["2", "PING", "2", "PING"]);
        }
    }
}
