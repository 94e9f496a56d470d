//! Takes the next request from a socket's input buffer.

use bytes::{Buf as _, Bytes};
use kvd_core::command::{self, Spec};
use kvd_core::resp::{Limits, Parsed, Reply, RequestParser};

use super::affinity::Affinity;
use super::socket::Socket;
use crate::server::request::{Args, Ranges};

/// The item at the front of the input.
pub(super) enum NextInput {
    Args(Args),
    /// No request to process here. Holds the number of missing bytes, or 0 if none are expected.
    Incomplete(usize),
    /// A protocol error, after which the connection closes.
    Invalid(Reply),
    /// A request with more than this many arguments. The following calls discard it.
    TooManyArgs(usize),
    Http,
}

/// `pending` counts the steps that are waiting in the batch.
#[inline]
pub(super) fn next_input(
    parser: &mut RequestParser,
    socket: &mut Socket,
    affinity: &mut Affinity,
    pending: usize,
) -> NextInput {
    loop {
        let input = &mut socket.input;
        if input.is_empty() {
            return NextInput::Incomplete(0);
        }
        let (consumed, ranges, inline) = match parser.parse(input) {
            Parsed::Incomplete { needed } => {
                if input.len() + needed > socket.query_bytes_max {
                    socket.overflow();
                    return NextInput::Incomplete(0);
                }
                let stays = affinity.admits(None, input.len(), 0);
                return NextInput::Incomplete(if stays { needed } else { 0 });
            }
            Parsed::Nothing { consumed } => {
                input.advance(consumed);
                if let Some(args_max) = parser.take_refusal() {
                    return NextInput::TooManyArgs(args_max);
                }
                continue;
            }
            Parsed::Error(error) => return NextInput::Invalid(error.to_reply()),
            Parsed::Command { args, consumed } => {
                let inline = args.elsewhere().map(Bytes::copy_from_slice);
                let mut ranges = Ranges::with_capacity(args.ranges().len());
                for range in args.ranges() {
                    ranges.push(range);
                }
                (consumed, ranges, inline)
            }
        };
        let name = ranges[0].start as usize..ranges[0].end as usize;
        let name = &inline.as_deref().unwrap_or(input)[name];
        // Cross-protocol scripting: the body of a browser's request must not run as commands.
        if name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:") {
            return NextInput::Http;
        }
        if !affinity.admits(Some(name), consumed, pending) {
            return NextInput::Incomplete(0);
        }
        let taken = socket.take_request(consumed);
        return NextInput::Args(Args::new(inline.unwrap_or(taken), ranges));
    }
}

/// Whether the incomplete request at the front of `input` may be a write.
pub(super) fn may_be_write(input: &[u8]) -> bool {
    // The lines before the name have the number of arguments and its length.
    let name = input
        .split(|byte| *byte == b'\n')
        .nth(2)
        .unwrap_or_default();
    match command::lookup(&[name.trim_ascii_end()]) {
        Ok(spec) => spec.is_write(),
        Err(_) => true,
    }
}

/// Whether `input` begins with a whole read or write of at most `bytes_max`, which `is_permitted`.
pub(super) fn begins_with_data_command(
    input: &[u8],
    bytes_max: usize,
    is_permitted: impl FnOnce(&Spec, &[&[u8]]) -> bool,
) -> bool {
    let mut parser = RequestParser::new(Limits::default());
    let Parsed::Command { args, .. } = parser.parse(&input[..input.len().min(bytes_max)]) else {
        return false;
    };
    let args: Vec<&[u8]> = args.iter().collect();
    command::lookup(&args).is_ok_and(|spec| {
        (spec.is_read() || spec.is_write()) && spec.accepts(args.len()) && is_permitted(spec, &args)
    })
}
