//! Pops and moves at the ends of lists, with the attempts of their blocking forms.

use bytes::Bytes;

use super::{Answer, End, elements};
use crate::command::args::multi_pop::{MultiPop, last_timeout};
use crate::command::args::{count, optional, timeout_seconds, wrong_arity_of};
use crate::command::data::blocking::Form;
use crate::command::reply::range_reply::RangeReply;
use crate::command::table::columns::{Family, MovableKeys};
use crate::command::table::flag_sets::{FAST, GROWS, NOSCRIPT_IN_7_0, ONE_EDIT};
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Call, Failure, Spec};
use crate::keyspace::collection::{Collection, Tree};
use crate::keyspace::{Kind, Txn};
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] = &Family::List.rows([
    Spec::write("lpop", -2, |call, txn| lpop(call, txn, End::Left))
        .access(KeyFlags::POP)
        .keys(1, 1, 1)
        .flags(FAST.with(ONE_EDIT))
        .check(|args| pop_count(args).map(drop))
        .about(
            "1.0.0",
            "key [count]",
            "Pops elements from the head of a list",
        )
        .complexity("O(log N) per element"),
    Spec::write("rpop", -2, |call, txn| lpop(call, txn, End::Right))
        .access(KeyFlags::POP)
        .keys(1, 1, 1)
        .flags(FAST.with(ONE_EDIT))
        .check(|args| pop_count(args).map(drop))
        .about(
            "1.0.0",
            "key [count]",
            "Pops elements from the tail of a list",
        )
        .complexity("O(log N) per element"),
    Spec::write("blpop", -3, |call, txn| blpop(call, txn, End::Left))
        .blocks(Form::Pop(Kind::List))
        .access(KeyFlags::POP)
        .keys(1, -2, 1)
        .flags(NOSCRIPT_IN_7_0)
        .check(last_timeout)
        .about(
            "2.0.0",
            "key [key ...] timeout",
            "Pops the head of the first non-empty list, or waits for one",
        )
        .complexity("O(K + log N) for K keys"),
    Spec::write("brpop", -3, |call, txn| blpop(call, txn, End::Right))
        .blocks(Form::Pop(Kind::List))
        .access(KeyFlags::POP)
        .keys(1, -2, 1)
        .flags(NOSCRIPT_IN_7_0)
        .check(last_timeout)
        .about(
            "2.0.0",
            "key [key ...] timeout",
            "Pops the tail of the first non-empty list, or waits for one",
        )
        .complexity("O(K + log N) for K keys"),
    Spec::write("lmpop", -4, lmpop)
        .access(KeyFlags::POP)
        .movable_keys(MovableKeys::Counted(1))
        .check(|args| MultiPop::parse(args, End::parse).map(drop))
        .about(
            "7.0.0",
            "numkeys key [key ...] (LEFT | RIGHT) [COUNT count]",
            "Pops elements from the first non-empty list",
        )
        .complexity("O(K + M log N) for K keys and M popped elements"),
    Spec::write("blmpop", -5, blmpop)
        .blocks(Form::MultiPop(Kind::List))
        .access(KeyFlags::POP)
        .movable_keys(MovableKeys::Counted(2))
        .check(|args| MultiPop::parse_blocking(args, End::parse).map(drop))
        .about(
            "7.0.0",
            "timeout numkeys key [key ...] (LEFT | RIGHT) [COUNT count]",
            "Pops elements from the first non-empty list, or waits for one",
        )
        .complexity("O(K + M log N) for K keys and M popped elements"),
    Spec::write("lmove", 5, lmove)
        .access_apart(KeyFlags::POP, KeyFlags::ADD)
        .keys(1, 2, 1)
        .flags(GROWS)
        .check(|args| ends(args).map(drop))
        .about(
            "6.2.0",
            "source destination (LEFT | RIGHT) (LEFT | RIGHT)",
            "Moves an element from an end of one list to an end of another",
        )
        .complexity("O(log N)"),
    Spec::write("blmove", 6, lmove)
        .blocks(Form::Move)
        .access_apart(KeyFlags::POP, KeyFlags::ADD)
        .keys(1, 2, 1)
        .flags(GROWS.with(NOSCRIPT_IN_7_0))
        .check(|args| ends(args).map(drop))
        .about(
            "6.2.0",
            "source destination (LEFT | RIGHT) (LEFT | RIGHT) timeout",
            "Moves an element between lists, or waits for one",
        )
        .complexity("O(log N)"),
    Spec::write("rpoplpush", 3, rpoplpush)
        .access_apart(KeyFlags::POP, KeyFlags::ADD)
        .keys(1, 2, 1)
        .flags(GROWS)
        .about(
            "1.2.0",
            "source destination",
            "Moves the tail of one list to the head of another",
        )
        .complexity("O(log N)"),
    Spec::write("brpoplpush", 4, brpoplpush)
        .blocks(Form::Move)
        .access_apart(KeyFlags::POP, KeyFlags::ADD)
        .keys(1, 2, 1)
        .flags(GROWS.with(NOSCRIPT_IN_7_0))
        .check(last_timeout)
        .about(
            "2.2.0",
            "source destination timeout",
            "Moves the tail of one list to the head of another, or waits for one",
        )
        .complexity("O(log N)"),
]);

/// Unlike for the other types, a surplus argument is an arity error.
fn pop_count(args: &[&[u8]]) -> Result<Option<u64>, Reply> {
    if args.len() > 3 {
        return Err(wrong_arity_of(args));
    }
    optional(args, count)
}

fn lpop(call: &Call<'_>, txn: &mut Txn<'_>, end: End) -> Answer {
    let count = pop_count(call.args)?;
    let absent = count.map_or(Reply::Null, |_| Reply::NullArray);
    Ok(pop(call, txn, call.args[1], end, count)?.unwrap_or(absent))
}

/// Pops one element, or an array of up to `count`. `None` if the key is absent.
fn pop(
    call: &Call<'_>,
    txn: &mut Txn<'_>,
    key: &[u8],
    end: End,
    count: Option<u64>,
) -> Result<Option<Reply>, Failure> {
    let mut list = txn.view().collection(key, Kind::List)?;
    if !list.exists() {
        return Ok(None);
    }
    let popped = match count {
        Some(count) => {
            let ranks = end.ranks(&list, 0..count);
            let popped =
                RangeReply::build(call, |reply| elements(&list, ranks.clone(), end, reply))?;
            list.remove_range(Tree::MAIN, ranks)?;
            popped
        }
        None => take(&mut list, end)?.into(),
    };
    txn.save(key, list.finish(), &[end.pop_event()])?;
    Ok(Some(popped))
}

fn take(list: &mut Collection<'_>, end: End) -> Result<Option<Bytes>, Failure> {
    let rank = end.ranks(list, 0..1).next();
    rank.map(|rank| Ok(list.take(Tree::MAIN, rank)?))
        .transpose()
}

fn pop_first(call: &Call<'_>, txn: &mut Txn<'_>, request: MultiPop<'_, End>) -> Answer {
    for key in request.keys {
        if let Some(popped) = pop(call, txn, key, request.end, request.count)? {
            return Ok(Reply::Array(vec![Reply::bulk_from(key), popped]));
        }
    }
    Ok(Reply::NullArray)
}

fn blpop(call: &Call<'_>, txn: &mut Txn<'_>, end: End) -> Answer {
    last_timeout(call.args)?;
    let (keys, count) = (&call.args[1..call.args.len() - 1], None);
    pop_first(call, txn, MultiPop { keys, end, count })
}

fn lmpop(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    pop_first(call, txn, MultiPop::parse(call.args, End::parse)?)
}

fn blmpop(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    pop_first(call, txn, MultiPop::parse_blocking(call.args, End::parse)?)
}

/// Parses the two ends of LMOVE, and checks the timeout that BLMOVE adds.
fn ends(args: &[&[u8]]) -> Result<(End, End), Reply> {
    let ends = (End::parse(args[3])?, End::parse(args[4])?);
    if let Some(timeout) = args.get(5) {
        timeout_seconds(timeout)?;
    }
    Ok(ends)
}

fn lmove(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (from, to) = ends(call.args)?;
    move_element(call, txn, from, to)
}

fn rpoplpush(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    move_element(call, txn, End::Right, End::Left)
}

fn brpoplpush(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    last_timeout(call.args)?;
    rpoplpush(call, txn)
}

fn move_element(call: &Call<'_>, txn: &mut Txn<'_>, from: End, to: End) -> Answer {
    let (source, destination) = (call.args[1], call.args[2]);
    let mut list = txn.view().collection(source, Kind::List)?;
    let Some(element) = take(&mut list, from)? else {
        return Ok(Reply::Null);
    };
    if source == destination {
        to.push(&mut list, &element)?;
        txn.save(source, list.finish(), &[to.push_event(), from.pop_event()])?;
    } else {
        let shortened = list.finish();
        let mut target = txn.view().collection(destination, Kind::List)?;
        to.push(&mut target, &element)?;
        txn.save(destination, target.finish(), &[to.push_event()])?;
        txn.save(source, shortened, &[from.pop_event()])?;
    }
    Ok(element.into())
}
