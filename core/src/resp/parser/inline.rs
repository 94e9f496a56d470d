//! Tokenizes inline requests, with the quoting rules of Redis.

use super::{ProtocolError, Span};

/// Splits a line into words as Redis does: blanks end words; double quotes know the escapes `\n`,
/// `\r`, `\t`, `\a`, `\b` and `\xHH`, single quotes only `\'`; a closing quote ends its word and
/// must be followed by a blank; a zero byte ends the line.
///
/// Appends the words to `text` and their offsets to `spans`.
pub(super) fn split_inline(
    line: &[u8],
    text: &mut Vec<u8>,
    spans: &mut Vec<Span>,
) -> Result<(), ProtocolError> {
    let line = &line[..memchr::memchr(0, line).unwrap_or(line.len())];
    let mut at = 0;
    loop {
        while line.get(at).copied().is_some_and(is_blank) {
            at += 1;
        }
        if at == line.len() {
            return Ok(());
        }
        let start = text.len();
        at = match word(line, at, text) {
            Some(next) => next,
            None => return Err(ProtocolError::UnbalancedQuotes),
        };
        spans.push(Span::new(start, text.len()));
    }
}

/// Unescapes the word at `at` and returns its end, or `None` if a quote is unclosed.
fn word(line: &[u8], mut at: usize, text: &mut Vec<u8>) -> Option<usize> {
    while let Some(&byte) = line.get(at) {
        match byte {
            b' ' | b'\n' | b'\r' | b'\t' => break,
            b'"' | b'\'' => {
                let next = quoted(line, at + 1, byte, text)?;
                let ended = line.get(next).copied().is_none_or(is_blank);
                return ended.then_some(next);
            }
            _ => text.push(byte),
        }
        at += 1;
    }
    Some(at)
}

/// Unescapes a quoted string and returns the offset after the closing quote.
fn quoted(line: &[u8], mut at: usize, quote: u8, text: &mut Vec<u8>) -> Option<usize> {
    loop {
        match &line[at..] {
            [byte, ..] if *byte == quote => return Some(at + 1),
            [b'\\', b'\'', ..] if quote == b'\'' => {
                text.push(b'\'');
                at += 2;
            }
            [b'\\', b'x', high, low, ..]
                if quote == b'"' && high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
            {
                text.push(hex(*high) << 4 | hex(*low));
                at += 4;
            }
            [b'\\', escaped, ..] if quote == b'"' => {
                text.push(match escaped {
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    b'b' => 0x08,
                    b'a' => 0x07,
                    other => *other,
                });
                at += 2;
            }
            [byte, ..] => {
                text.push(*byte);
                at += 1;
            }
            [] => return None,
        }
    }
}

fn is_blank(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

fn hex(digit: u8) -> u8 {
    match digit {
        b'0'..=b'9' => digit - b'0',
        _ => (digit | 0x20) - b'a' + 10,
    }
}
