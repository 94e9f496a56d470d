//! Reads of an interval: ZRANGE, its older forms, ZRANGESTORE and the counts.

use std::ops::Range;

use super::interval::{By, Interval};
use super::output::{self, NewSet};
use crate::command::args::window::Window;
use crate::command::args::{error, integer, is_word, syntax_error};
use crate::command::reply::range_reply::{RangeReply, range_read};
use crate::command::table::columns::{Family, Shape};
use crate::command::table::flag_sets::{FAST, GROWS};
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Answer, Call, Failure, Spec};
use crate::keyspace::types::sorted_set::SortedSet;
use crate::keyspace::{Txn, View};
use crate::resp::Reply;
use crate::result_limit::ResultSize;

pub(crate) const ROWS: &[Spec] = &Family::SortedSet.rows([
    range_read!("zrange", -4, |call, view, reply| range(
        call,
        view,
        reply,
        Form::General
    ))
    .keys(1, 1, 1)
    .shape(Shape::FlatPairs)
    .complexity("O(log N + M) with M members returned")
    .about(
        "1.2.0",
        "key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]",
        "Returns the members between two ranks, scores or names",
    ),
    range_read!("zrevrange", -4, |call, view, reply| {
        range(call, view, reply, Form::Descending(By::Rank))
    })
    .keys(1, 1, 1)
    .shape(Shape::FlatPairs)
    .complexity("O(log N + M) with M members returned")
    .about(
        "1.2.0",
        "key start stop [WITHSCORES]",
        "Returns the members between two ranks, counted from the highest score",
    ),
    range_read!("zrangebyscore", -4, |call, view, reply| {
        range(call, view, reply, Form::Ascending(By::Score))
    })
    .keys(1, 1, 1)
    .shape(Shape::FlatPairs)
    .complexity("O(log N + M) with M members returned")
    .about(
        "1.0.5",
        "key min max [WITHSCORES] [LIMIT offset count]",
        "Returns the members between two scores",
    ),
    range_read!("zrevrangebyscore", -4, |call, view, reply| {
        range(call, view, reply, Form::Descending(By::Score))
    })
    .keys(1, 1, 1)
    .shape(Shape::FlatPairs)
    .complexity("O(log N + M) with M members returned")
    .about(
        "2.2.0",
        "key max min [WITHSCORES] [LIMIT offset count]",
        "Returns the members between two scores, highest first",
    ),
    range_read!("zrangebylex", -4, |call, view, reply| {
        range(call, view, reply, Form::Ascending(By::Lex))
    })
    .keys(1, 1, 1)
    .complexity("O(log N + M) with M members returned")
    .about(
        "2.8.9",
        "key min max [LIMIT offset count]",
        "Returns the members between two names",
    ),
    range_read!("zrevrangebylex", -4, |call, view, reply| {
        range(call, view, reply, Form::Descending(By::Lex))
    })
    .keys(1, 1, 1)
    .complexity("O(log N + M) with M members returned")
    .about(
        "2.8.9",
        "key max min [LIMIT offset count]",
        "Returns the members between two names, last first",
    ),
    Spec::write("zrangestore", -5, zrangestore)
        .access_apart(KeyFlags::OVERWRITE, KeyFlags::READ)
        .keys(1, 2, 1)
        .check(|args| Query::parse(&args[3..], Form::Store).map(drop))
        .flags(GROWS)
        .complexity("O(log N + M log M) with M members stored")
        .about(
            "6.2.0",
            "destination source min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]",
            "Stores the members between two ranks, scores or names",
        ),
    Spec::read("zcount", 4, |call, view| count(call, view, By::Score))
        .keys(1, 1, 1)
        .flags(FAST)
        .complexity("O(log N)")
        .about(
            "2.0.0",
            "key min max",
            "Counts the members between two scores",
        ),
    Spec::read("zlexcount", 4, |call, view| count(call, view, By::Lex))
        .keys(1, 1, 1)
        .flags(FAST)
        .complexity("O(log N)")
        .about(
            "2.8.9",
            "key min max",
            "Counts the members between two names",
        ),
]);

/// What a command's name decides, so that its options cannot.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    General,
    Store,
    Ascending(By),
    Descending(By),
}

struct Query<'a> {
    interval: Interval<'a>,
    window: Window,
    reverse: bool,
    with_scores: bool,
}

impl<'a> Query<'a> {
    /// Parses the arguments after the keys.
    fn parse(args: &[&'a [u8]], form: Form) -> Result<Self, Reply> {
        let (mut by, mut reverse) = match form {
            Form::General | Form::Store => (None, None),
            Form::Ascending(by) => (Some(by), Some(false)),
            Form::Descending(by) => (Some(by), Some(true)),
        };
        let (mut limit, mut with_scores) = ((0, -1), false);
        let mut rest = &args[2..];
        while let Some(option) = rest.split_off_first() {
            let is = |word| is_word(option, word);
            match rest {
                [offset, count, after @ ..] if is("LIMIT") => {
                    (limit, rest) = ((integer(offset)?, integer(count)?), after)
                }
                _ if is("WITHSCORES") && form != Form::Store => with_scores = true,
                _ if is("BYSCORE") && by.is_none() => by = Some(By::Score),
                _ if is("BYLEX") && by.is_none() => by = Some(By::Lex),
                _ if is("REV") && reverse.is_none() => reverse = Some(true),
                _ => return Err(syntax_error()),
            }
        }
        let (by, reverse) = (by.unwrap_or(By::Rank), reverse.unwrap_or(false));
        let window = match (by, limit) {
            (By::Rank, (_, -1)) => Ok(Window::default()),
            (By::Rank, _) => error(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ),
            (By::Lex, _) if with_scores => {
                error("ERR syntax error, WITHSCORES not supported in combination with BYLEX")
            }
            // A negative offset skips everything.
            (_, (offset, count)) => Ok(Window::new(offset.try_into().unwrap_or(u64::MAX), count)),
        }?;
        Ok(Query {
            interval: Interval::parse(by, args[0], args[1], reverse)?,
            window,
            reverse,
            with_scores,
        })
    }

    fn ranks(&self, set: &SortedSet<'_>) -> Result<Range<u64>, Failure> {
        Ok(self.window.of(self.interval.ranks(set)?, self.reverse))
    }
}

fn range(
    call: &Call<'_>,
    view: &View<'_>,
    reply: &mut RangeReply<'_>,
    form: Form,
) -> Result<(), Failure> {
    let query = Query::parse(&call.args[2..], form)?;
    let set = SortedSet::open(view, call.args[1])?;
    let ranks = query.ranks(&set)?;
    output::begin(reply, ranks.end - ranks.start, query.with_scores)?;
    set.for_each(ranks, query.reverse, |member, score| {
        output::write(reply, member, score, query.with_scores)
    })
}

fn zrangestore(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let query = Query::parse(&call.args[3..], Form::Store)?;
    let view = txn.view();
    let set = SortedSet::open(&view, call.args[2])?;
    let ranks = query.ranks(&set)?;
    ResultSize::new(ranks.end - ranks.start, 0)?;
    NewSet::build(&view, set.range(ranks, false))?.store(txn, call.args[1], "zrangestore")
}

fn count(call: &Call<'_>, view: &View<'_>, by: By) -> Answer {
    let interval = Interval::parse(by, call.args[2], call.args[3], false)?;
    let ranks = interval.ranks(&SortedSet::open(view, call.args[1])?)?;
    Ok(Reply::Int((ranks.end - ranks.start) as i64))
}
