//! Single words and tags, with their wildcards.

use super::Pattern;
use super::pattern::PATTERN_BYTES_MAX;
use super::scanner::Scanner;
use crate::resp::Reply;
use crate::search::arguments::at_most;
use crate::search::text;

/// As in Redis, where each pair of `%` allows one edit.
const EDITS_MAX: usize = 3;

/// A word that is not quoted. It is `Stemmed` unless it has wildcards.
pub(super) fn word(scanner: &mut Scanner<'_>) -> Result<Pattern, Reply> {
    if let Some(pattern) = wildcard(scanner)? {
        return Ok(folded(pattern));
    }
    let edits = scanner.take_while(|byte| byte == b'%').len();
    if edits > 0 {
        let word = bare_word(scanner)?;
        if edits > EDITS_MAX || !scanner.accept(&"%".repeat(edits)) {
            return Err(scanner.syntax_error());
        }
        at_most(word.len(), PATTERN_BYTES_MAX, "bytes in a fuzzy term")?;
        return Ok(folded(Pattern::Fuzzy(word, edits as u8)));
    }
    let is_open_before = scanner.accept("*");
    let word = bare_word(scanner)?;
    Ok(folded(
        match affix(word, is_open_before, scanner.accept("*")) {
            Pattern::Exact(word) if !word.is_empty() => Pattern::Stemmed(word),
            pattern => pattern,
        },
    ))
}

fn bare_word(scanner: &mut Scanner<'_>) -> Result<Vec<u8>, Reply> {
    if scanner.accept("$") {
        let name = scanner.word()?;
        return Ok(unescape_tag(scanner.parameter(&name)?));
    }
    match number_len(scanner.rest()) {
        Some(len) => Ok(scanner.take(len).to_vec()),
        None => scanner.word(),
    }
}

/// The length of the number at the start of `text`. Its sign and its point belong to the word.
pub(super) fn number_len(text: &[u8]) -> Option<usize> {
    let digits_end = |start: usize| {
        let count = text[start..]
            .iter()
            .take_while(|byte| byte.is_ascii_digit())
            .count();
        (count > 0).then_some(start + count)
    };
    let mut end = digits_end(usize::from(text.starts_with(b"-")))?;
    if text.get(end) == Some(&b'.') {
        end = digits_end(end + 1).unwrap_or(end);
    }
    let goes_on = text.get(end).is_some_and(|&byte| text::starts_word(byte));
    (!goes_on).then_some(end)
}

/// One tag of a list in braces, not yet folded, and what Redis reads instead if that differs.
pub(super) fn tag(scanner: &mut Scanner<'_>) -> Result<(Pattern, Option<Pattern>), Reply> {
    scanner.skip_spaces();
    if let Some(pattern) = wildcard(scanner)? {
        return Ok((pattern, None));
    }
    let mut as_words = None;
    let is_open_before = scanner.accept("*");
    let tag = if scanner.is_at_quote() {
        unescape_tag(scanner.quoted()?)
    } else if scanner.peek() == Some(b'$') {
        bare_word(scanner)?
    } else {
        let raw = scanner.take_until(b"|{}*");
        let trimmed = raw.trim_ascii_end();
        // A backslash keeps the space after it.
        let backslashes = trimmed
            .iter()
            .rev()
            .take_while(|&&byte| byte == b'\\')
            .count();
        let len = (trimmed.len() + backslashes % 2).min(raw.len());
        if len == 0 {
            return Err(scanner.syntax_error());
        }
        as_words = joined_words(&raw[..len]);
        unescape_tag(&raw[..len])
    };
    let pattern = affix(tag, is_open_before, scanner.accept("*"));
    let as_words = as_words.filter(|words| matches!(&pattern, Pattern::Exact(tag) if tag != words));
    Ok((pattern, as_words.map(Pattern::Exact)))
}

/// The words of a tag with one space between them; `None` if it has other punctuation.
fn joined_words(mut raw: &[u8]) -> Option<Vec<u8>> {
    let mut words = Vec::new();
    while let Some(start) = raw.iter().position(|byte| !b" \t,.'".contains(byte)) {
        raw = &raw[start..];
        let len = number_len(raw).unwrap_or_else(|| text::word_len(raw));
        words.extend((!words.is_empty()).then_some(b' '));
        words.extend(unescape_tag(
            raw.split_off(..len).filter(|word| !word.is_empty())?,
        ));
    }
    (!words.is_empty()).then_some(words)
}

/// A backslash before a letter or a digit is a part of the tag or the parameter.
fn unescape_tag(mut raw: &[u8]) -> Vec<u8> {
    let mut tag = Vec::with_capacity(raw.len());
    loop {
        let (byte, rest) = match raw {
            [b'\\', byte, rest @ ..] if !byte.is_ascii_alphanumeric() => (byte, rest),
            [byte, rest @ ..] => (byte, rest),
            [] => return tag,
        };
        tag.push(*byte);
        raw = rest;
    }
}

fn wildcard(scanner: &mut Scanner<'_>) -> Result<Option<Pattern>, Reply> {
    if !scanner.rest().starts_with(b"w'") {
        return Ok(None);
    }
    scanner.require_dialect_2("a wildcard pattern")?;
    scanner.take(1);
    let quoted = scanner.quoted()?;
    wildcard_of(scanner.resolve(quoted)?).map(Some)
}

pub(super) fn wildcard_of(pattern: &[u8]) -> Result<Pattern, Reply> {
    at_most(
        pattern.len(),
        PATTERN_BYTES_MAX,
        "bytes in a wildcard pattern",
    )?;
    Ok(Pattern::Wildcard(pattern.to_vec()))
}

fn affix(text: Vec<u8>, is_open_before: bool, is_open_after: bool) -> Pattern {
    match (is_open_before, is_open_after) {
        (false, false) => Pattern::Exact(text),
        (false, true) => Pattern::Prefix(text),
        (true, false) => Pattern::Suffix(text),
        (true, true) => Pattern::Infix(text),
    }
}

pub(super) fn folded(mut pattern: Pattern) -> Pattern {
    let (Pattern::Exact(text)
    | Pattern::Stemmed(text)
    | Pattern::Prefix(text)
    | Pattern::Suffix(text)
    | Pattern::Infix(text)
    | Pattern::Wildcard(text)
    | Pattern::Fuzzy(text, _)) = &mut pattern;
    *text = text::fold(text).into_owned();
    pattern
}
