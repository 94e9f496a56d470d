//! The position in a query's text, with its parameters and what remains of its limits.

use std::collections::BTreeMap;

use crate::resp::{Reply, refusal};
use crate::search::arguments::{at_most, shown};
use crate::search::text;

/// The longest query, and the most that its terms hold once parameters are substituted. A list of
/// 50,000 escaped UUIDs fits.
const QUERY_BYTES_MAX: usize = 4 << 20;

/// The most terms of a query. A word counts once for each field that it is looked up in.
pub(super) const TERMS_MAX: usize = 65_536;

pub(super) struct Scanner<'a> {
    text: &'a [u8],
    at: usize,
    /// Dialect 1.
    pub(super) is_legacy: bool,
    parameters: BTreeMap<&'a [u8], &'a [u8]>,
    terms: usize,
    term_bytes: usize,
}

impl<'a> Scanner<'a> {
    pub(super) fn new(text: &'a [u8], syntax: &super::Syntax<'a>) -> Result<Self, Reply> {
        at_most(text.len(), QUERY_BYTES_MAX, "bytes in a query")?;
        Ok(Self {
            text,
            at: 0,
            is_legacy: syntax.dialect < 2,
            parameters: syntax.parameters.iter().copied().collect(),
            terms: 0,
            term_bytes: 0,
        })
    }

    pub(super) fn offset(&self) -> usize {
        self.at
    }

    pub(super) fn rest(&self) -> &'a [u8] {
        &self.text[self.at..]
    }

    /// What has been taken from `offset` on.
    pub(super) fn since(&self, offset: usize) -> &'a [u8] {
        &self.text[offset..self.at]
    }

    pub(super) fn peek(&self) -> Option<u8> {
        self.rest().first().copied()
    }

    pub(super) fn take(&mut self, len: usize) -> &'a [u8] {
        let taken = &self.rest()[..len];
        self.at += len;
        taken
    }

    pub(super) fn take_while(&mut self, is_taken: impl Fn(u8) -> bool) -> &'a [u8] {
        self.take(
            self.rest()
                .iter()
                .take_while(|&&byte| is_taken(byte))
                .count(),
        )
    }

    /// Takes everything before the first of `ends` that has no backslash before it.
    pub(super) fn take_until(&mut self, ends: &[u8]) -> &'a [u8] {
        self.take(len_until(self.rest(), ends))
    }

    pub(super) fn skip_spaces(&mut self) {
        self.take_while(|byte| byte.is_ascii_whitespace());
    }

    /// Skips spaces, and the punctuation that only separates words.
    pub(super) fn skip_separators(&mut self) {
        while let Some(byte) = self.peek() {
            let has_meaning = match byte {
                b'\'' => self.is_at_quote(),
                b'=' => self.rest().starts_with(b"=>"),
                _ => text::starts_word(byte) || b"\"$%()*-:;@[]{|}~".contains(&byte),
            };
            if has_meaning {
                return;
            }
            self.at += 1;
        }
    }

    /// An apostrophe is a quote only in dialect 2, outside a word, and if another one follows.
    pub(super) fn is_at_quote(&self) -> bool {
        match self.rest() {
            [b'"', ..] => true,
            [b'\'', rest @ ..] if !self.is_legacy => {
                let before = self.text[..self.at].last();
                !before.is_some_and(|&byte| text::is_word_byte(byte))
                    && len_until(rest, b"'") < rest.len()
            }
            _ => false,
        }
    }

    /// Takes `token` if it is next.
    pub(super) fn accept(&mut self, token: &str) -> bool {
        let is_next = self.rest().starts_with(token.as_bytes());
        if is_next {
            self.at += token.len();
        }
        is_next
    }

    /// Takes these tokens, in any case and with spaces before each, if all of them are next.
    pub(super) fn accept_all(&mut self, tokens: &[&str]) -> bool {
        let mut rest = self.rest();
        for token in tokens {
            match rest.trim_ascii_start().split_at_checked(token.len()) {
                Some((next, after)) if next.eq_ignore_ascii_case(token.as_bytes()) => rest = after,
                _ => return false,
            }
        }
        self.at = self.text.len() - rest.len();
        true
    }

    pub(super) fn expect(&mut self, token: &str) -> Result<(), Reply> {
        if self.accept_all(&[token]) {
            Ok(())
        } else {
            Err(self.syntax_error())
        }
    }

    /// A word or a name, without its escapes.
    pub(super) fn word(&mut self) -> Result<Vec<u8>, Reply> {
        let word = text::unescape(self.take(text::word_len(self.rest())));
        if word.is_empty() {
            Err(self.syntax_error())
        } else {
            Ok(word)
        }
    }

    /// What stands between the quote that is next and its partner, with the escapes.
    pub(super) fn quoted(&mut self) -> Result<&'a [u8], Reply> {
        let quote = self.take(1);
        let content = self.take_until(quote);
        if self.peek().is_none() {
            return Err(self.syntax_error());
        }
        self.at += 1;
        Ok(content)
    }

    /// The value of the parameter with this name.
    pub(super) fn parameter(&mut self, name: &[u8]) -> Result<&'a [u8], Reply> {
        self.require_dialect_2("a parameter")?;
        let Some(&value) = self.parameters.get(name) else {
            return refusal(format!("No such parameter `{}`", shown(name)));
        };
        self.charge(0, value.len())?;
        Ok(value)
    }

    /// `token`, or the value of the parameter that it names.
    pub(super) fn resolve(&mut self, token: &'a [u8]) -> Result<&'a [u8], Reply> {
        match token {
            [b'$', name @ ..] => self.parameter(name),
            _ => Ok(token),
        }
    }

    pub(super) fn charge(&mut self, terms: usize, bytes: usize) -> Result<(), Reply> {
        self.terms += terms;
        self.term_bytes += bytes;
        at_most(self.terms, TERMS_MAX, "terms in a query")?;
        at_most(
            self.term_bytes,
            QUERY_BYTES_MAX,
            "bytes of parameters in a query",
        )
    }

    pub(super) fn require_dialect_2(&self, what: &str) -> Result<(), Reply> {
        if self.is_legacy {
            let place = self.place(self.at);
            return refusal(format!("Syntax error {place}: {what} needs DIALECT 2"));
        }
        Ok(())
    }

    pub(super) fn syntax_error(&self) -> Reply {
        self.error_at("Syntax error", self.at)
    }

    pub(super) fn error_at(&self, what: &str, offset: usize) -> Reply {
        Reply::error(format!("{what} {}", self.place(offset)))
    }

    fn place(&self, offset: usize) -> String {
        let rest = &self.text[offset..];
        let rest = rest.strip_prefix(b"@").unwrap_or(rest).trim_ascii_start();
        let near = &rest[..text::word_len(rest).max(1).min(rest.len())];
        format!("at offset {offset} near {}", shown(near))
    }
}

fn len_until(text: &[u8], ends: &[u8]) -> usize {
    let mut len = 0;
    while let Some(byte) = text.get(len).filter(|byte| !ends.contains(byte)) {
        len += if *byte == b'\\' { 2 } else { 1 };
    }
    len.min(text.len())
}
