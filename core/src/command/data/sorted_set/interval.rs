//! Intervals of ranks, scores or names. Each resolves to a range of ranks.

use std::ops::Range;

use crate::command::Failure;
use crate::command::args::{error, integer, rank_range};
use crate::keyspace::types::sorted_set::{Boundary, SortedSet};
use crate::resp::Reply;
use crate::resp::number::Rounded;

/// What the ends of an interval are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum By {
    Rank,
    Score,
    Lex,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Interval<'a> {
    /// Both are included, and negative ones count from the end.
    Ranks(i64, i64),
    Between(Bound<'a>, Bound<'a>),
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Bound<'a> {
    Start,
    End,
    Score(Boundary<f64>),
    Name(Boundary<&'a [u8]>),
}

impl<'a> Interval<'a> {
    /// With `reverse`, the arguments describe the set from its highest score down.
    pub(super) fn parse(
        by: By,
        from: &'a [u8],
        to: &'a [u8],
        reverse: bool,
    ) -> Result<Self, Reply> {
        let (min, max) = if reverse { (to, from) } else { (from, to) };
        Ok(match by {
            By::Rank if reverse => Interval::Ranks(-1 - integer(min)?, -1 - integer(max)?),
            By::Rank => Interval::Ranks(integer(min)?, integer(max)?),
            By::Score => Interval::Between(Bound::score(min, false)?, Bound::score(max, true)?),
            By::Lex => Interval::Between(Bound::name(min, false)?, Bound::name(max, true)?),
        })
    }

    pub(super) fn ranks(self, set: &SortedSet<'_>) -> Result<Range<u64>, Failure> {
        match self {
            Interval::Ranks(start, stop) => Ok(rank_range(start, stop, set.len())),
            Interval::Between(min, max) => {
                let start = min.rank(set)?;
                Ok(start..max.rank(set)?.max(start))
            }
        }
    }
}

impl<'a> Bound<'a> {
    fn score(arg: &[u8], is_max: bool) -> Result<Self, Reply> {
        let excluded = arg.strip_prefix(b"(");
        match Rounded::parse_leniently(excluded.unwrap_or(arg)) {
            Some(score) => Ok(Bound::Score(boundary(
                score.value,
                excluded.is_none(),
                is_max,
            ))),
            None => error("ERR min or max is not a float"),
        }
    }

    fn name(arg: &'a [u8], is_max: bool) -> Result<Self, Reply> {
        match arg {
            b"-" => Ok(Bound::Start),
            b"+" => Ok(Bound::End),
            [bracket @ (b'[' | b'('), name @ ..] => {
                Ok(Bound::Name(boundary(name, *bracket == b'[', is_max)))
            }
            _ => error("ERR min or max not valid string range item"),
        }
    }

    fn rank(self, set: &SortedSet<'_>) -> Result<u64, Failure> {
        Ok(match self {
            Bound::Start => 0,
            Bound::End => set.len(),
            Bound::Score(boundary) => set.score_rank(boundary)?,
            Bound::Name(boundary) => set.lex_rank(boundary)?,
        })
    }
}

fn boundary<T>(value: T, included: bool, is_max: bool) -> Boundary<T> {
    if included == is_max {
        Boundary::After(value)
    } else {
        Boundary::Before(value)
    }
}
