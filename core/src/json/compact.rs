//! Turns JSON text into the stored form in one pass, without a tree.
//!
//! Most tokens are stored as they came, so the scan only checks them. It drops white space, and
//! rewrites some numbers and escapes. [`parse`] decides every text that the scan does not accept, so
//! all errors are its own. With the scan, pipelined JSON.SET of 1 kB is 1.6 times as fast.

use std::borrow::Cow;

use smallvec::SmallVec;

use super::read::{ParseError, has_repeats, parse};
use super::write::{put_characters, put_float};
use super::{DEPTH_MAX, Excess, TEXT_BYTES_MAX, VALUES_MAX};
use crate::work::uncounted;

/// A decimal with this many digits is the shortest text of its float.
const FLOAT_DIGITS_MAX: usize = 15;

/// An integer with this many digits fits in 64 bits.
const INTEGER_DIGITS_MAX: usize = 18;

/// The standard library and [`parse`] read some floats of hundreds of digits differently.
const FLOAT_BYTES_MAX: usize = 64;

/// Equal to [`parse`] and [`Value::to_text`](super::Value::to_text).
pub(crate) fn compact(text: &[u8]) -> Result<Cow<'_, [u8]>, ParseError> {
    let compact = match scan(text) {
        Some(compact) => compact,
        // What the scan accepts is no replicated behaviour.
        None => uncounted(|| parse(text))?.to_text().into(),
    };
    if compact.len() > TEXT_BYTES_MAX {
        return Err(Excess::Bytes.into());
    }
    Ok(compact)
}

/// `None` if the text is invalid, exceeds a limit or repeats a name in an object.
pub(super) fn scan(text: &[u8]) -> Option<Cow<'_, [u8]>> {
    if text.len() > TEXT_BYTES_MAX || std::str::from_utf8(text).is_err() {
        return None;
    }
    let mut scan = Scan {
        text,
        at: 0,
        out: Vec::new(),
        copied: 0,
        values: 0,
        names: SmallVec::new(),
    };
    scan.value(0)?;
    if scan.peek().is_some() {
        return None;
    }
    if scan.copied == 0 {
        return Some(text.into());
    }
    scan.drop_from(scan.at);
    Some(scan.out.into())
}

struct Scan<'t> {
    text: &'t [u8],
    at: usize,
    /// The stored form of the text before `copied`. From there to `at` the text needs no change.
    out: Vec<u8>,
    copied: usize,
    values: usize,
    /// The names of the open objects, in their stored form.
    names: SmallVec<Cow<'t, [u8]>, 32>,
}

impl<'t> Scan<'t> {
    /// Leaves out the text from `start` to `at`.
    fn drop_from(&mut self, start: usize) {
        if self.copied == 0 {
            self.out.reserve(self.text.len());
        }
        self.out.extend_from_slice(&self.text[self.copied..start]);
        self.copied = self.at;
    }

    /// The first byte of the next token.
    #[inline(always)]
    fn peek(&mut self) -> Option<u8> {
        match *self.text.get(self.at)? {
            byte @ b'!'.. => Some(byte),
            _ => self.peek_after_space(),
        }
    }

    fn peek_after_space(&mut self) -> Option<u8> {
        let start = self.at;
        self.skip(|byte| matches!(byte, b' ' | b'\n' | b'\r' | b'\t'));
        self.drop_from(start);
        self.text.get(self.at).copied()
    }

    /// Passes the next token if it is `byte`.
    #[inline(always)]
    fn take(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        self.at += usize::from(is_next);
        is_next
    }

    /// Passes the bytes that `is_wanted` accepts, and returns them.
    #[inline(always)]
    fn skip(&mut self, is_wanted: impl Fn(u8) -> bool) -> &'t [u8] {
        let rest = &self.text[self.at..];
        let count = rest.iter().take_while(|byte| is_wanted(**byte)).count();
        self.at += count;
        &rest[..count]
    }

    /// `depth` counts the arrays and objects around the value.
    #[inline(always)]
    fn value(&mut self, depth: usize) -> Option<()> {
        self.values += 1;
        match self.peek().filter(|_| self.values <= VALUES_MAX)? {
            b'"' => self.string(),
            b'[' if depth < DEPTH_MAX => self.array(depth + 1),
            b'{' if depth < DEPTH_MAX => self.object(depth + 1),
            b't' => self.word(b"true"),
            b'f' => self.word(b"false"),
            b'n' => self.word(b"null"),
            b'-' | b'0'..=b'9' => self.number(),
            _ => None,
        }
    }

    fn array(&mut self, depth: usize) -> Option<()> {
        self.items(b']', |scan| scan.value(depth))
    }

    fn object(&mut self, depth: usize) -> Option<()> {
        let first = self.names.len();
        self.items(b'}', |scan| {
            let name = scan.name()?;
            scan.names.push(name);
            scan.take(b':').then_some(())?;
            scan.value(depth)
        })?;
        let repeats = has_repeats(&self.names[first..], |name| name);
        self.names.truncate(first);
        (!repeats).then_some(())
    }

    /// Passes an opening bracket, the items with their commas, and `close`.
    #[inline(always)]
    fn items(&mut self, close: u8, item: impl Fn(&mut Self) -> Option<()>) -> Option<()> {
        self.at += 1;
        if self.take(close) {
            return Some(());
        }
        loop {
            item(self)?;
            if !self.take(b',') {
                return self.take(close).then_some(());
            }
        }
    }

    #[inline(always)]
    fn word(&mut self, word: &[u8]) -> Option<()> {
        let is_next = self.text[self.at..].starts_with(word);
        is_next.then(|| self.at += word.len())
    }

    /// Passes a member's name, and returns its stored form.
    #[inline(always)]
    fn name(&mut self) -> Option<Cow<'t, [u8]>> {
        self.peek().filter(|byte| *byte == b'"')?;
        let (start, stored_start) = (self.at, self.out.len() + self.at - self.copied);
        self.string()?;
        Some(match self.copied <= start {
            true => self.text[start..self.at].into(),
            false => [&self.out[stored_start..], &self.text[self.copied..self.at]]
                .concat()
                .into(),
        })
    }

    #[inline(always)]
    fn string(&mut self) -> Option<()> {
        self.at += 1;
        loop {
            self.at += plain_bytes(&self.text[self.at..]);
            match self.text[self.at..] {
                [b'"', ..] => break,
                [b'\\', b'"' | b'\\' | b'b' | b'f' | b'n' | b'r' | b't', ..] => self.at += 2,
                _ => self.rewrite_escape()?,
            }
        }
        self.at += 1;
        Some(())
    }

    #[inline(never)]
    fn rewrite_escape(&mut self) -> Option<()> {
        let start = self.at;
        let character = if self.word(br"\/").is_some() {
            '/'
        } else {
            let units = std::iter::from_fn(|| self.code_unit());
            char::decode_utf16(units).next()?.ok()?
        };
        self.drop_from(start);
        put_characters(&mut self.out, character.encode_utf8(&mut [0; 4]));
        Some(())
    }

    /// Passes `\u` and four hexadecimal digits.
    fn code_unit(&mut self) -> Option<u16> {
        self.word(br"\u")?;
        let digits: &[u8; 4] = self.text[self.at..].first_chunk()?;
        self.at += digits.len();
        digits.iter().try_fold(0, |unit, digit| {
            Some(unit << 4 | char::from(*digit).to_digit(16)? as u16)
        })
    }

    fn number(&mut self) -> Option<()> {
        let start = self.at;
        self.at += usize::from(self.text[start] == b'-');
        let whole = self
            .digits()
            .filter(|digits| matches!(digits, [_] | [b'1'..=b'9', ..]))?;
        let fraction = match self.word(b".") {
            Some(()) => Some(self.digits()?),
            None => None,
        };
        if self.word(b"e").or_else(|| self.word(b"E")).is_some() {
            self.word(b"-").or_else(|| self.word(b"+"));
            self.digits()?;
            return self.rewrite_float(start);
        }
        match fraction {
            Some(fraction) if is_shortest_float(whole, fraction) => Some(()),
            Some(_) => self.rewrite_float(start),
            None if whole.len() <= INTEGER_DIGITS_MAX && self.text[start..self.at] != *b"-0" => {
                Some(())
            }
            None => self.rewrite_number(start),
        }
    }

    /// Passes one digit or more.
    #[inline(always)]
    fn digits(&mut self) -> Option<&'t [u8]> {
        Some(self.skip(|byte| byte.is_ascii_digit())).filter(|digits| !digits.is_empty())
    }

    /// Replaces the float from `start` to `at` by its stored form.
    #[inline(never)]
    fn rewrite_float(&mut self, start: usize) -> Option<()> {
        if self.at - start > FLOAT_BYTES_MAX {
            return self.rewrite_number(start);
        }
        let number = str::from_utf8(&self.text[start..self.at])
            .ok()?
            .parse()
            .ok();
        let number = number.filter(|number: &f64| number.is_finite())?;
        self.drop_from(start);
        put_float(&mut self.out, number);
        Some(())
    }

    /// The same for any number, but slower.
    #[cold]
    fn rewrite_number(&mut self, start: usize) -> Option<()> {
        let stored = parse(&self.text[start..self.at]).ok()?.to_text();
        self.drop_from(start);
        self.out.extend_from_slice(&stored);
        Some(())
    }
}

/// Whether a float is certainly written with these digits before and after its point.
fn is_shortest_float(whole: &[u8], fraction: &[u8]) -> bool {
    let needs_exponent = whole == b"0" && fraction.starts_with(b"00000");
    matches!(fraction, [b'0'] | [.., b'1'..=b'9'])
        && whole.len() + fraction.len() <= FLOAT_DIGITS_MAX
        && !needs_exponent
}

/// The number of bytes before the first quote, backslash or control character.
#[inline(always)]
fn plain_bytes(text: &[u8]) -> usize {
    const EACH: u64 = u64::MAX / 0xff;
    // The lowest bit that this sets is in the first byte below `limit`.
    let below = |word: u64, limit: u64| word.wrapping_sub(EACH * limit) & !word & (EACH << 7);
    let (words, rest) = text.as_chunks::<8>();
    for (number, word) in words.iter().enumerate() {
        let word = u64::from_le_bytes(*word);
        let equal = |byte: u8| below(word ^ (EACH * u64::from(byte)), 1);
        let found = below(word, 0x20) | equal(b'"') | equal(b'\\');
        if found != 0 {
            return number * 8 + found.trailing_zeros() as usize / 8;
        }
    }
    let is_plain = |byte: &&u8| !matches!(byte, ..0x20 | b'"' | b'\\');
    words.len() * 8 + rest.iter().take_while(is_plain).count()
}
