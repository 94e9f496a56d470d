//! Writes values as text. The rules are kvd's own, because stored bytes must not change with a
//! dependency.

use std::io::Write as _;

use super::Value;
use crate::allowance;

/// A read checks its memory whenever its text has grown by this much.
const BYTES_PER_CHECK: usize = 64 << 10;

/// The white space of JSON.GET's options. The default is compact.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Format<'a> {
    /// Before a line, once for each level.
    pub(crate) indent: &'a [u8],
    pub(crate) newline: &'a [u8],
    /// After a member's colon.
    pub(crate) space: &'a [u8],
}

/// The text would exceed the writer's limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TooLong;

/// Builds a text, and stops within one scalar of its limit.
pub(crate) struct Writer<'a> {
    text: Vec<u8>,
    format: Format<'a>,
    bytes_max: usize,
    depth: usize,
    /// The length of the text at which a read next checks its memory.
    next_check: usize,
    /// The white space so far, if it is only counted.
    omitted_bytes: Option<usize>,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(format: Format<'a>, bytes_max: usize) -> Self {
        Writer {
            text: Vec::new(),
            format,
            bytes_max,
            depth: 0,
            next_check: BYTES_PER_CHECK,
            omitted_bytes: None,
        }
    }

    /// A writer of compact text that never fails.
    pub(super) fn unlimited() -> Self {
        Writer {
            next_check: usize::MAX,
            ..Writer::new(Format::default(), usize::MAX)
        }
    }

    /// Only finds out whether the text fits. White space can make it far longer than its document.
    pub(crate) fn measuring(format: Format<'a>, bytes_max: usize) -> Self {
        Writer {
            omitted_bytes: Some(0),
            ..Writer::new(format, bytes_max)
        }
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        self.text
    }

    pub(crate) fn value(&mut self, value: &Value) -> Result<(), TooLong> {
        match value {
            Value::Null => self.text.extend_from_slice(b"null"),
            Value::Bool(truth) => put_bool(&mut self.text, *truth),
            Value::Int(number) => put_integer(&mut self.text, *number),
            Value::UInt(number) => put_integer(&mut self.text, *number),
            Value::Float(number) => put_float(&mut self.text, *number),
            Value::String(string) => put_string(&mut self.text, string),
            Value::Array(elements) => self.array(elements)?,
            Value::Object(members) => {
                let members = members.iter().map(|(name, value)| (name.as_str(), value));
                self.object(members, Self::value)?;
            }
        }
        self.check()
    }

    pub(crate) fn array<'v>(
        &mut self,
        elements: impl IntoIterator<Item = &'v Value>,
    ) -> Result<(), TooLong> {
        self.sequence(*b"[]", elements, Self::value)
    }

    /// An object whose values `write` writes.
    pub(crate) fn object<'n, T>(
        &mut self,
        members: impl IntoIterator<Item = (&'n str, T)>,
        mut write: impl FnMut(&mut Self, T) -> Result<(), TooLong>,
    ) -> Result<(), TooLong> {
        self.sequence(*b"{}", members, |writer, (name, value)| {
            put_string(&mut writer.text, name);
            writer.text.push(b':');
            writer.white_space(writer.format.space);
            write(writer, value)
        })
    }

    fn sequence<T>(
        &mut self,
        [open, close]: [u8; 2],
        items: impl IntoIterator<Item = T>,
        mut write: impl FnMut(&mut Self, T) -> Result<(), TooLong>,
    ) -> Result<(), TooLong> {
        self.text.push(open);
        self.depth += 1;
        let mut is_empty = true;
        for item in items {
            if !std::mem::take(&mut is_empty) {
                self.text.push(b',');
            }
            self.line()?;
            write(self, item)?;
        }
        self.depth -= 1;
        if !is_empty {
            self.line()?;
        }
        self.text.push(close);
        self.check()
    }

    fn line(&mut self) -> Result<(), TooLong> {
        self.white_space(self.format.newline);
        if !self.format.indent.is_empty() {
            for _ in 0..self.depth {
                self.white_space(self.format.indent);
                self.check()?;
            }
        }
        self.check()
    }

    fn white_space(&mut self, bytes: &[u8]) {
        match &mut self.omitted_bytes {
            Some(omitted) => *omitted += bytes.len(),
            None => self.text.extend_from_slice(bytes),
        }
    }

    fn check(&mut self) -> Result<(), TooLong> {
        if self.text.len() + self.omitted_bytes.unwrap_or(0) > self.bytes_max {
            return Err(TooLong);
        }
        if self.text.len() >= self.next_check {
            self.next_check = self.text.len() + BYTES_PER_CHECK;
            allowance::reserve(0).map_err(|_| TooLong)?;
        }
        Ok(())
    }
}

fn put_bool(text: &mut Vec<u8>, truth: bool) {
    text.extend_from_slice(if truth { b"true" } else { b"false" });
}

fn put_integer(text: &mut Vec<u8>, number: impl itoa::Integer) {
    text.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
}

/// The shortest digits that read back as `number`. There is always a point or an exponent, so that
/// it stays a float.
pub(super) fn put_float(text: &mut Vec<u8>, number: f64) {
    let written = if number != 0.0 && !(1e-5..1e16).contains(&number.abs()) {
        write!(text, "{number:e}")
    } else if number.fract() == 0.0 {
        write!(text, "{number}.0")
    } else {
        write!(text, "{number}")
    };
    written.expect("a vector takes any bytes");
}

pub(super) fn put_string(text: &mut Vec<u8>, string: &str) {
    text.push(b'"');
    put_characters(text, string);
    text.push(b'"');
}

/// Escapes only what JSON requires.
pub(super) fn put_characters(text: &mut Vec<u8>, string: &str) {
    let mut rest = string.as_bytes();
    let needs_escape = |byte: &u8| matches!(byte, ..0x20 | b'"' | b'\\');
    while let Some(at) = rest.iter().position(needs_escape) {
        text.extend_from_slice(&rest[..at]);
        text.push(b'\\');
        match rest[at] {
            0x08 => text.push(b'b'),
            0x0c => text.push(b'f'),
            b'\n' => text.push(b'n'),
            b'\r' => text.push(b'r'),
            b'\t' => text.push(b't'),
            byte @ (b'"' | b'\\') => text.push(byte),
            byte => write!(text, "u{byte:04x}").expect("a vector takes any bytes"),
        }
        rest = &rest[at + 1..];
    }
    text.extend_from_slice(rest);
}
