//! The parts of a parsed path, its limits and its errors.

use crate::json::{VALUES_MAX, Value};

/// The longest path. It leaves room for a filter with a thousand alternatives.
pub(super) const PATH_BYTES_MAX: usize = 64 << 10;

/// The most filters, parentheses and negations inside each other. It bounds recursion.
pub(super) const NESTING_MAX: usize = 32;

/// The most work of one command's paths, in visits of a value: a few tenths of a second.
pub(super) const WORK_MAX: usize = 1 << 25;

/// The most matches of a step. Only a path that selects values repeatedly can have more.
pub(super) const MATCHES_MAX: usize = VALUES_MAX;

/// Why a path cannot be parsed or evaluated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PathError {
    /// The position counts bytes from 1.
    #[error("JSON Path error: expected {expected} at position {position}")]
    Syntax {
        expected: &'static str,
        position: usize,
    },
    #[error("JSON Path error: the path is longer than {PATH_BYTES_MAX} bytes")]
    TooLong,
    #[error("JSON Path error: filters are nested more than {NESTING_MAX} deep")]
    TooDeep,
    #[error("JSON Path error: the evaluation takes more than {WORK_MAX} steps")]
    TooMuchWork,
    #[error("JSON Path error: more than {MATCHES_MAX} values match")]
    TooManyMatches,
    #[error("JSON Path error: a regular expression is invalid, unsupported or too large")]
    Pattern,
}

#[derive(Debug, Clone)]
pub(super) struct Step {
    /// It follows `..`, so it also applies to all descendants.
    pub(super) descends: bool,
    pub(super) selectors: Vec<Selector>,
}

#[derive(Debug, Clone)]
pub(super) enum Selector {
    Name(String),
    /// Negative indexes count from the end.
    Index(i64),
    Slice {
        start: i64,
        end: i64,
        step: usize,
    },
    Wildcard,
    Filter(Condition),
}

#[derive(Debug, Clone)]
pub(super) enum Condition {
    Any(Vec<Condition>),
    All(Vec<Condition>),
    Not(Box<Condition>),
    Exists(Operand),
    Compare(Operand, Comparison, Operand),
}

#[derive(Debug, Clone)]
pub(super) enum Operand {
    Literal(Value),
    /// A path from `@`.
    Current(Vec<Step>),
    /// A path from `$`.
    Root(Vec<Step>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Matches,
}
