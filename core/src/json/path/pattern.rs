//! The regular expressions of `=~`, with what they cost.

use regex_lite::{Regex, RegexBuilder};

use super::syntax::PathError;

/// The longest pattern. It bounds the capture groups, each of which takes memory in every state.
const PATTERN_BYTES_MAX: usize = 1024;

/// The library does not report a program's size, so a pattern is compiled under growing limits.
const PROGRAM_BYTES: [usize; 4] = [1 << 10, 4 << 10, 16 << 10, 64 << 10];

/// The size of a state in the library's program.
const STATE_BYTES: usize = 32;

pub(super) struct Pattern {
    regex: Regex,
    /// An upper bound.
    states: usize,
}

impl Pattern {
    pub(super) fn compile(text: &str) -> Result<Pattern, PathError> {
        if text.len() > PATTERN_BYTES_MAX {
            return Err(PathError::Pattern);
        }
        let within = |bytes| {
            Some(Pattern {
                regex: RegexBuilder::new(text).size_limit(bytes).build().ok()?,
                states: bytes / STATE_BYTES,
            })
        };
        let pattern = PROGRAM_BYTES.into_iter().find_map(within);
        pattern.ok_or(PathError::Pattern)
    }

    /// The work of compiling it. This is about its memory in bytes, so the limit on work also
    /// bounds the patterns that are kept.
    pub(super) fn compile_work(&self) -> usize {
        self.states * STATE_BYTES * (1 + self.regex.captures_len())
    }

    /// The work of a search, in which a quarter of the states are taken to be active.
    pub(super) fn search_work(&self, text: &str) -> usize {
        (text.len() + 1) * (self.states / 4)
    }

    pub(super) fn is_found_in(&self, text: &str) -> bool {
        self.regex.is_match(text)
    }
}
