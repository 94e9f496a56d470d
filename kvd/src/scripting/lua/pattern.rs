//! A backtracking matcher for Lua patterns. Unlike Lua's own it checks the budget and uses no
//! recursion. As in Lua, a malformed part of a pattern is an error only once it is reached.

use std::ops::Range;

use mlua::{Error, Result};

use super::errors::depth_error;
use super::native::Meter;

const CAPTURES_MAX: usize = 32;

/// The most quantifiers with alternatives left to try.
const CHOICES_MAX: usize = 10_000;

#[derive(Clone)]
pub(super) enum Capture {
    Text(Range<usize>),
    Position(usize),
}

/// A point in a match. Patterns have no alternation, so restoring it also restores the captures.
#[derive(Clone, Copy, Default)]
struct State {
    text: usize,
    pattern: usize,
    /// The captures begun.
    captures: usize,
    /// One bit for each of them that has not ended.
    open: u32,
}

/// How a quantifier can match differently.
enum Retry {
    /// Give back a byte, down to this position.
    Shorter(usize),
    /// Take another byte of this class.
    Longer(Range<usize>),
}

pub(super) struct Matcher<'a> {
    text: &'a [u8],
    pattern: &'a [u8],
    pub(super) anchored: bool,
    meter: Meter,
    state: State,
    captures: Vec<Capture>,
    choices: Vec<(State, Retry)>,
}

impl<'a> Matcher<'a> {
    /// Without `may_anchor`, a leading `^` is literal.
    pub(super) fn new(text: &'a [u8], pattern: &'a [u8], may_anchor: bool, meter: Meter) -> Self {
        let anchored = may_anchor && pattern.starts_with(b"^");
        let pattern = &until_zero(pattern)[usize::from(anchored)..];
        Matcher {
            text,
            pattern,
            anchored,
            meter,
            state: State::default(),
            captures: Vec::new(),
            choices: Vec::new(),
        }
    }

    /// The first match that starts at `from` or later.
    pub(super) fn find(&mut self, from: usize) -> Result<Option<Range<usize>>> {
        let attempts = if self.anchored { 1 } else { usize::MAX };
        for start in (from..=self.text.len()).take(attempts) {
            if self.matches_at(start)? {
                return Ok(Some(start..self.state.text));
            }
        }
        Ok(None)
    }

    /// The captures of the last match.
    pub(super) fn captures(&self) -> Result<&[Capture]> {
        match self.state.open {
            0 => Ok(&self.captures[..self.state.captures]),
            _ => Err(Error::runtime("unfinished capture")),
        }
    }

    fn matches_at(&mut self, start: usize) -> Result<bool> {
        self.state = State {
            text: start,
            ..State::default()
        };
        self.choices.clear();
        while self.state.pattern < self.pattern.len() {
            self.meter.spend(1)?;
            if !self.step()? && !self.backtrack()? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Matches the next item of the pattern.
    fn step(&mut self) -> Result<bool> {
        let at = self.state.text;
        let (width, taken) = match self.pattern[self.state.pattern..] {
            [b'(', b')', ..] => (2, self.begin_capture(Capture::Position(at))?),
            [b'(', ..] => (1, self.begin_capture(Capture::Text(at..at))?),
            [b')', ..] => (1, self.end_capture()?),
            [b'$'] => (1, (at == self.text.len()).then_some(0)),
            [b'%', b'b', open, close, ..] => (4, self.balanced(open, close)?),
            [b'%', b'b', ..] => return Err(Error::runtime("unbalanced pattern")),
            [b'%', b'f', b'[', ..] => {
                let class = self.class(self.state.pattern + 2)?;
                let has = |at: usize| {
                    in_class(
                        &self.pattern[class.clone()],
                        self.text.get(at).copied().unwrap_or(0),
                    )
                };
                (
                    2 + class.len(),
                    (!has(at.wrapping_sub(1)) && has(at)).then_some(0),
                )
            }
            [b'%', b'f', ..] => return Err(Error::runtime("missing '[' after '%f' in pattern")),
            [b'%', digit @ b'0'..=b'9', ..] => (2, self.back_reference(digit)?),
            _ => return self.repetition(),
        };
        self.state.pattern += width;
        self.state.text += taken.unwrap_or(0);
        Ok(taken.is_some())
    }

    /// Matches a class with its quantifier, if it has one.
    fn repetition(&mut self) -> Result<bool> {
        let class = self.class(self.state.pattern)?;
        let quantifier = self
            .pattern
            .get(class.end)
            .filter(|byte| b"?*+-".contains(byte));
        let (min, max) = match quantifier {
            None => (1, 1),
            Some(b'?') => (0, 1),
            Some(b'*') => (0, usize::MAX),
            Some(b'+') => (1, usize::MAX),
            Some(_) => (0, 0),
        };
        self.state.pattern = class.end + usize::from(quantifier.is_some());
        let start = self.state.text;
        while self.state.text - start < max && self.take(&class)? {}
        if quantifier == Some(&b'-') {
            self.choices.push((self.state, Retry::Longer(class)));
        } else if self.state.text > start + min {
            self.choices.push((self.state, Retry::Shorter(start + min)));
        }
        if self.choices.len() > CHOICES_MAX {
            return Err(depth_error("pattern too complex"));
        }
        Ok(self.state.text >= start + min)
    }

    fn backtrack(&mut self) -> Result<bool> {
        while let Some((state, retry)) = self.choices.pop() {
            self.state = state;
            match &retry {
                Retry::Shorter(min) if state.text > *min => self.state.text -= 1,
                Retry::Longer(class) if self.take(class)? => {}
                _ => continue,
            }
            self.choices.push((self.state, retry));
            return Ok(true);
        }
        Ok(false)
    }

    /// Consumes the next byte if it is in `class`.
    fn take(&mut self, class: &Range<usize>) -> Result<bool> {
        self.meter.spend(class.len())?;
        let next = self.text.get(self.state.text);
        let found = next.is_some_and(|byte| in_class(&self.pattern[class.clone()], *byte));
        self.state.text += usize::from(found);
        Ok(found)
    }

    /// The extent of the character class at `start` of the pattern.
    fn class(&mut self, start: usize) -> Result<Range<usize>> {
        let len = match &self.pattern[start..] {
            [b'%'] => return Err(Error::runtime("malformed pattern (ends with '%')")),
            [b'%', ..] => 2,
            set @ [b'[', ..] => {
                set_len(set).ok_or_else(|| Error::runtime("malformed pattern (missing ']')"))?
            }
            _ => 1,
        };
        self.meter.spend(len)?;
        Ok(start..start + len)
    }

    fn begin_capture(&mut self, capture: Capture) -> Result<Option<usize>> {
        if self.state.captures == CAPTURES_MAX {
            return Err(Error::runtime("too many captures"));
        }
        self.state.open |= u32::from(matches!(capture, Capture::Text(_))) << self.state.captures;
        self.captures.truncate(self.state.captures);
        self.captures.push(capture);
        self.state.captures += 1;
        Ok(Some(0))
    }

    fn end_capture(&mut self) -> Result<Option<usize>> {
        let innermost = self
            .state
            .open
            .checked_ilog2()
            .ok_or_else(|| Error::runtime("invalid pattern capture"))?;
        self.state.open ^= 1 << innermost;
        if let Capture::Text(range) = &mut self.captures[innermost as usize] {
            range.end = self.state.text;
        }
        Ok(Some(0))
    }

    fn back_reference(&mut self, digit: u8) -> Result<Option<usize>> {
        let index = usize::from(digit.wrapping_sub(b'1'));
        if index >= self.state.captures || self.state.open >> index & 1 == 1 {
            return Err(Error::runtime("invalid capture index"));
        }
        let Capture::Text(range) = self.captures[index].clone() else {
            return Ok(None);
        };
        let earlier = &self.text[range];
        self.meter.spend(earlier.len())?;
        Ok(self.text[self.state.text..]
            .starts_with(earlier)
            .then_some(earlier.len()))
    }

    fn balanced(&mut self, open: u8, close: u8) -> Result<Option<usize>> {
        let Some(rest) = self.text[self.state.text..].strip_prefix(&[open]) else {
            return Ok(None);
        };
        let mut depth = 1_i64;
        let end = rest.iter().position(|byte| {
            depth += if *byte == close {
                -1
            } else {
                i64::from(*byte == open)
            };
            depth == 0
        });
        self.meter.spend(end.unwrap_or(rest.len()))?;
        Ok(end.map(|end| end + 2))
    }
}

/// In Lua 5.1 a zero byte ends a pattern or a format.
pub(super) fn until_zero(bytes: &[u8]) -> &[u8] {
    &bytes[..memchr::memchr(0, bytes).unwrap_or(bytes.len())]
}

/// The length of a set with its brackets. Its first member may be `]`.
fn set_len(set: &[u8]) -> Option<usize> {
    let mut at = 1 + usize::from(set.get(1) == Some(&b'^'));
    loop {
        at += 1 + usize::from(*set.get(at)? == b'%');
        if *set.get(at)? == b']' {
            return Some(at + 1);
        }
    }
}

fn in_class(class: &[u8], byte: u8) -> bool {
    match class {
        [b'.'] => true,
        [b'%', name] => in_named_class(*name, byte),
        [b'[', b'^', members @ .., _] => !in_set(members, byte),
        [b'[', members @ .., _] => in_set(members, byte),
        _ => class[0] == byte,
    }
}

fn in_set(mut members: &[u8], byte: u8) -> bool {
    loop {
        let found;
        (found, members) = match members {
            [] => return false,
            [b'%', name, rest @ ..] => (in_named_class(*name, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [single, rest @ ..] => (*single == byte, rest),
        };
        if found {
            return true;
        }
    }
}

fn in_named_class(name: u8, byte: u8) -> bool {
    let found = match name.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return name == byte,
    };
    found != name.is_ascii_uppercase()
}
