//! Pops of the lowest or highest members. A blocking command's function is one attempt.

use super::output;
use super::remove::Removal;
use crate::command::args::multi_pop::{MultiPop, last_timeout};
use crate::command::args::window::Window;
use crate::command::args::{count, keyword, optional, syntax_error};
use crate::command::data::blocking::Form;
use crate::command::table::columns::{Family, MovableKeys, Shape};
use crate::command::table::flag_sets::{FAST, NOSCRIPT_IN_7_0};
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Answer, Call, Failure, Spec};
use crate::keyspace::types::sorted_set::SortedSet;
use crate::keyspace::{Kind, Txn};
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] = &Family::SortedSet.rows([
    Spec::write("zpopmin", -2, |call, txn| zpop(call, txn, End::Min))
        .access(KeyFlags::POP)
        .keys(1, 1, 1)
        .shape(Shape::FlatPairs)
        .check(|args| optional(args, count).map(drop))
        .flags(FAST)
        .complexity("O(log N) for each member popped")
        .about(
            "5.0.0",
            "key [count]",
            "Removes and returns the members with the lowest scores",
        ),
    Spec::write("zpopmax", -2, |call, txn| zpop(call, txn, End::Max))
        .access(KeyFlags::POP)
        .keys(1, 1, 1)
        .shape(Shape::FlatPairs)
        .check(|args| optional(args, count).map(drop))
        .flags(FAST)
        .complexity("O(log N) for each member popped")
        .about(
            "5.0.0",
            "key [count]",
            "Removes and returns the members with the highest scores",
        ),
    Spec::write("bzpopmin", -3, |call, txn| bzpop(call, txn, End::Min))
        .blocks(Form::Pop(Kind::SortedSet))
        .access(KeyFlags::POP)
        .keys(1, -2, 1)
        .check(last_timeout)
        .flags(FAST.with(NOSCRIPT_IN_7_0))
        .complexity("O(log N)")
        .about(
            "5.0.0",
            "key [key ...] timeout",
            "Pops the lowest member of the first sorted set that exists, or waits for one",
        ),
    Spec::write("bzpopmax", -3, |call, txn| bzpop(call, txn, End::Max))
        .blocks(Form::Pop(Kind::SortedSet))
        .access(KeyFlags::POP)
        .keys(1, -2, 1)
        .check(last_timeout)
        .flags(FAST.with(NOSCRIPT_IN_7_0))
        .complexity("O(log N)")
        .about(
            "5.0.0",
            "key [key ...] timeout",
            "Pops the highest member of the first sorted set that exists, or waits for one",
        ),
    Spec::write("zmpop", -4, zmpop)
        .access(KeyFlags::POP)
        .movable_keys(MovableKeys::Counted(1))
        .check(|args| MultiPop::parse(args, End::parse).map(drop))
        .complexity("O(log N) for each member popped")
        .about(
            "7.0.0",
            "numkeys key [key ...] (MIN | MAX) [COUNT count]",
            "Pops members from the first sorted set that exists",
        ),
    Spec::write("bzmpop", -5, bzmpop)
        .blocks(Form::MultiPop(Kind::SortedSet))
        .access(KeyFlags::POP)
        .movable_keys(MovableKeys::Counted(2))
        .check(|args| MultiPop::parse_blocking(args, End::parse).map(drop))
        .complexity("O(log N) for each member popped")
        .about(
            "7.0.0",
            "timeout numkeys key [key ...] (MIN | MAX) [COUNT count]",
            "Pops members from the first sorted set that exists, or waits for one",
        ),
]);

#[derive(Clone, Copy)]
enum End {
    Min,
    Max,
}

impl End {
    fn parse(arg: &[u8]) -> Result<End, Reply> {
        keyword(arg, &[("MIN", End::Min), ("MAX", End::Max)]).ok_or_else(syntax_error)
    }
}

fn zpop(call: &Call<'_>, txn: &mut Txn<'_>, end: End) -> Answer {
    let popped = pop(call, txn, call.args[1], end, optional(call.args, count)?)?;
    Ok(popped.unwrap_or(Reply::Array(Vec::new())))
}

fn bzpop(call: &Call<'_>, txn: &mut Txn<'_>, end: End) -> Answer {
    last_timeout(call.args)?;
    let (keys, count) = (&call.args[1..call.args.len() - 1], None);
    pop_first(call, txn, MultiPop { keys, end, count })
}

fn zmpop(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    pop_first(call, txn, MultiPop::parse(call.args, End::parse)?)
}

fn bzmpop(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    pop_first(call, txn, MultiPop::parse_blocking(call.args, End::parse)?)
}

fn pop_first(call: &Call<'_>, txn: &mut Txn<'_>, request: MultiPop<'_, End>) -> Answer {
    for key in request.keys {
        let mut parts = match pop(call, txn, key, request.end, request.count)? {
            None => continue,
            Some(Reply::Array(pair)) if request.count.is_none() => pair,
            Some(pairs) => vec![pairs],
        };
        parts.insert(0, Reply::bulk_from(key));
        return Ok(Reply::Array(parts));
    }
    Ok(Reply::NullArray)
}

/// Pops one pair of member and score, or an array of up to `count`. `None` if the key is absent.
fn pop(
    call: &Call<'_>,
    txn: &mut Txn<'_>,
    key: &[u8],
    end: End,
    count: Option<u64>,
) -> Result<Option<Reply>, Failure> {
    let set = SortedSet::open(&txn.view(), key)?;
    if set.len() == 0 {
        return Ok(None);
    }
    let (reverse, event) = match end {
        End::Min => (false, "zpopmin"),
        End::Max => (true, "zpopmax"),
    };
    let window = Window {
        offset: 0,
        count: count.unwrap_or(1).min(set.len()),
    };
    let ranks = window.of(0..set.len(), reverse);
    let popped = match count {
        Some(_) => output::array(call, window.count, set.range(ranks.clone(), reverse), true)?,
        None => output::element(set.at(ranks.start)?, true),
    };
    Removal::new(set, ranks, txn.level())?.save(txn, key, event)?;
    Ok(Some(popped))
}
