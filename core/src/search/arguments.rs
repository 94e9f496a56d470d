//! A cursor over a command's arguments, and the errors that the parsers share.

use crate::resp::number::{parse_double, parse_int};
use crate::resp::{Reply, refusal};

/// An error quotes no more than this of a client's argument.
const SHOWN_BYTES_MAX: usize = 128;

/// No keyword is longer.
const KEYWORD_BYTES_MAX: usize = 32;

pub(super) struct Arguments<'a> {
    rest: &'a [&'a [u8]],
}

impl<'a> Arguments<'a> {
    pub(super) fn new(rest: &'a [&'a [u8]]) -> Self {
        Self { rest }
    }

    pub(super) fn rest(&self) -> &'a [&'a [u8]] {
        self.rest
    }

    pub(super) fn next(&mut self) -> Option<&'a [u8]> {
        self.rest.split_off_first().copied()
    }

    /// Takes the next argument if it is this keyword.
    pub(super) fn accept(&mut self, keyword: &str) -> bool {
        let is_next = self.rest.first().is_some_and(|word| is(word, keyword));
        is_next && self.next().is_some()
    }

    /// The next argument, which `option` needs.
    pub(super) fn value(&mut self, option: &str) -> Result<&'a [u8], Reply> {
        let missing = || bad(option, "Expected an argument, but none provided");
        self.next().ok_or_else(missing)
    }

    pub(super) fn count(&mut self, option: &str) -> Result<usize, Reply> {
        parse_count(self.value(option)?).ok_or_else(|| unconvertible(option))
    }

    pub(super) fn number(&mut self, option: &str) -> Result<f64, Reply> {
        parse_double(self.value(option)?).ok_or_else(|| unconvertible(option))
    }

    /// A count, and then as many arguments.
    pub(super) fn list(&mut self, option: &str) -> Result<&'a [&'a [u8]], Reply> {
        let count = self.count(option)?;
        let missing = || bad(option, "Expected an argument, but none provided");
        self.rest.split_off(..count).ok_or_else(missing)
    }
}

pub(super) fn parse_count(text: &[u8]) -> Option<usize> {
    usize::try_from(parse_int(text)?).ok()
}

pub(super) fn is(word: &[u8], keyword: &str) -> bool {
    word.eq_ignore_ascii_case(keyword.as_bytes())
}

/// `word` in upper case, to be matched against keywords.
pub(super) fn keyword(word: &[u8]) -> String {
    if word.len() > KEYWORD_BYTES_MAX {
        return String::new();
    }
    String::from_utf8_lossy(word).to_ascii_uppercase()
}

/// A client's text as an error can quote it.
pub(super) fn shown(text: &[u8]) -> String {
    let start = &text[..text.len().min(SHOWN_BYTES_MAX)];
    String::from_utf8_lossy(start).replace(|character: char| character.is_ascii_control(), " ")
}

pub(super) fn bad(option: &str, reason: &str) -> Reply {
    Reply::error(format!("Bad arguments for {option}: {reason}"))
}

pub(super) fn unconvertible(option: &str) -> Reply {
    bad(option, "Could not convert argument to expected type")
}

pub(super) fn unknown(word: &[u8]) -> Reply {
    Reply::error(format!("Unknown argument `{}`", shown(word)))
}

/// Refuses a feature of Redis that would change a result.
pub(super) fn unsupported(feature: &str) -> Reply {
    Reply::error(format!("ERR {feature} is not supported"))
}

/// Refuses one value of an option.
pub(super) fn unsupported_value(option: &str, value: &[u8]) -> Reply {
    unsupported(&format!("{option} {}", shown(value)))
}

/// Fails if there are more than `max` of `what`.
pub(super) fn at_most(count: usize, max: usize, what: &str) -> Result<(), Reply> {
    if count > max {
        return refusal(format!("ERR too many {what}: the limit is {max}"));
    }
    Ok(())
}

#[cfg(test)]
pub(super) mod testing {
    use super::Reply;

    /// Splits at spaces. A `·` stands for a space within an argument.
    pub(in crate::search) fn with_args<T>(line: &str, parse: impl FnOnce(&[&[u8]]) -> T) -> T {
        let words: Vec<_> = line.split(' ').map(|word| word.replace('·', " ")).collect();
        parse(&words.iter().map(String::as_bytes).collect::<Vec<_>>())
    }

    #[track_caller]
    pub(in crate::search) fn assert_refused<T>(result: Result<T, Reply>, part: &str) {
        match result {
            Err(Reply::Error(text)) => assert!(text.contains(part), "{text} lacks {part}"),
            _ => panic!("no error with {part}"),
        }
    }
}
