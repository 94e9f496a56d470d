//! Lists: pushes and access by index.
//!
//! A list is the unsorted main tree of a collection, with empty keys and the elements as values.

pub(crate) mod pop;
pub(crate) mod search;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::ops::Range;

use crate::command::args::{error, integer, keyword, rank_range, syntax_error};
use crate::command::reply::range_reply::{RangeReply, range_read};
use crate::command::table::columns::Family;
use crate::command::table::flag_sets::{FAST, GROWS, ONE_EDIT};
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Answer, Call, Failure, Spec};
use crate::keyspace::collection::{Collection, Tree};
use crate::keyspace::{Kind, Txn, View};
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] = &Family::List.rows([
    Spec::write("lpush", -3, |call, txn| push(call, txn, End::Left))
        .access(KeyFlags::ADD)
        .keys(1, 1, 1)
        .flags(GROWS.with(FAST).with(ONE_EDIT))
        .about(
            "1.0.0",
            "key element [element ...]",
            "Adds elements at the head of a list",
        )
        .complexity("O(log N) per element"),
    Spec::write("rpush", -3, |call, txn| push(call, txn, End::Right))
        .access(KeyFlags::ADD)
        .keys(1, 1, 1)
        .flags(GROWS.with(FAST).with(ONE_EDIT))
        .about(
            "1.0.0",
            "key element [element ...]",
            "Adds elements at the tail of a list",
        )
        .complexity("O(log N) per element"),
    Spec::write("lpushx", -3, |call, txn| pushx(call, txn, End::Left))
        .access(KeyFlags::ADD)
        .keys(1, 1, 1)
        .flags(GROWS.with(FAST))
        .about(
            "2.2.0",
            "key element [element ...]",
            "Adds elements at the head of an existing list",
        )
        .complexity("O(log N) per element"),
    Spec::write("rpushx", -3, |call, txn| pushx(call, txn, End::Right))
        .access(KeyFlags::ADD)
        .keys(1, 1, 1)
        .flags(GROWS.with(FAST))
        .about(
            "2.2.0",
            "key element [element ...]",
            "Adds elements at the tail of an existing list",
        )
        .complexity("O(log N) per element"),
    Spec::read("llen", 2, llen)
        .access(KeyFlags::INSPECT)
        .keys(1, 1, 1)
        .flags(FAST)
        .about("1.0.0", "key", "Counts the elements of a list"),
    Spec::read("lindex", 3, lindex)
        .keys(1, 1, 1)
        .about("1.0.0", "key index", "Returns the element at an index")
        .complexity("O(log N)"),
    Spec::write("lset", 4, lset)
        .access(KeyFlags::UPDATE)
        .keys(1, 1, 1)
        .flags(GROWS)
        .about(
            "1.0.0",
            "key index element",
            "Replaces the element at an index",
        )
        .complexity("O(log N)"),
    range_read!("lrange", 4, lrange)
        .keys(1, 1, 1)
        .about(
            "1.0.0",
            "key start stop",
            "Returns the elements between two indexes",
        )
        .complexity("O(log N + M) for M returned elements"),
    Spec::write("ltrim", 4, ltrim)
        .access(KeyFlags::TRIM)
        .keys(1, 1, 1)
        .check(|args| indexes(args).map(drop))
        .about(
            "1.0.0",
            "key start stop",
            "Keeps only the elements between two indexes",
        )
        .complexity("O(M log N) for M removed elements"),
]);

/// A trim that keeps at most one element in this many copies them instead of removing the rest.
const REBUILD_RATIO: u64 = 64;

/// The most bytes of elements that such a trim copies.
const REBUILD_BYTES_MAX: usize = 16 << 20;

/// The head or the tail of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Left,
    Right,
}

impl End {
    fn parse(arg: &[u8]) -> Result<End, Reply> {
        keyword(arg, &[("LEFT", End::Left), ("RIGHT", End::Right)]).ok_or_else(syntax_error)
    }

    /// The ranks of the elements at these distances from this end, as far as they exist.
    fn ranks(self, list: &Collection<'_>, distances: Range<u64>) -> Range<u64> {
        let len = list.len(Tree::MAIN);
        let (near, far) = (distances.start.min(len), distances.end.min(len));
        match self {
            End::Left => near..far,
            End::Right => len - far..len - near,
        }
    }

    fn push(self, list: &mut Collection<'_>, element: &[u8]) -> Result<(), Failure> {
        let rank = self.ranks(list, 0..0).start;
        Ok(list.insert(Tree::MAIN, rank, b"", element)?)
    }

    fn push_event(self) -> &'static str {
        match self {
            End::Left => "lpush",
            End::Right => "rpush",
        }
    }

    fn pop_event(self) -> &'static str {
        match self {
            End::Left => "lpop",
            End::Right => "rpop",
        }
    }
}

fn push(call: &Call<'_>, txn: &mut Txn<'_>, end: End) -> Answer {
    let key = call.args[1];
    let mut list = txn.view().collection(key, Kind::List)?;
    for element in &call.args[2..] {
        end.push(&mut list, element)?;
    }
    let reply = length(&list);
    txn.save(key, list.finish(), &[end.push_event()])?;
    Ok(reply)
}

fn pushx(call: &Call<'_>, txn: &mut Txn<'_>, end: End) -> Answer {
    if !txn.view().exists(call.args[1])? {
        return Ok(Reply::Int(0));
    }
    push(call, txn, end)
}

fn llen(call: &Call<'_>, view: &View<'_>) -> Answer {
    Ok(length(&view.collection(call.args[1], Kind::List)?))
}

fn length(list: &Collection<'_>) -> Reply {
    Reply::Int(list.len(Tree::MAIN) as i64)
}

/// The rank that an index argument names, if the list has it.
fn rank_of(list: &Collection<'_>, arg: &[u8]) -> Result<Option<u64>, Reply> {
    let index = integer(arg)?;
    Ok(rank_range(index, index, list.len(Tree::MAIN)).next())
}

fn lindex(call: &Call<'_>, view: &View<'_>) -> Answer {
    let list = view.collection(call.args[1], Kind::List)?;
    if list.exists()
        && let Some(rank) = rank_of(&list, call.args[2])?
    {
        return Ok(list.entry(Tree::MAIN, rank)?.value.into());
    }
    Ok(Reply::Null)
}

fn lset(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let key = call.args[1];
    let mut list = txn.view().collection(key, Kind::List)?;
    if !list.exists() {
        return Ok(error("ERR no such key")?);
    }
    let Some(rank) = rank_of(&list, call.args[2])? else {
        return Ok(error("ERR index out of range")?);
    };
    list.replace(Tree::MAIN, rank, call.args[3])?;
    list.touch();
    txn.save(key, list.finish(), &["lset"])?;
    Ok(Reply::Ok)
}

fn indexes(args: &[&[u8]]) -> Result<(i64, i64), Reply> {
    Ok((integer(args[2])?, integer(args[3])?))
}

fn lrange(call: &Call<'_>, view: &View<'_>, reply: &mut RangeReply<'_>) -> Result<(), Failure> {
    let (start, stop) = indexes(call.args)?;
    let list = view.collection(call.args[1], Kind::List)?;
    let ranks = rank_range(start, stop, list.len(Tree::MAIN));
    elements(&list, ranks, End::Left, reply)
}

/// Writes the array of the elements with these ranks, in their order as seen from one end.
fn elements(
    list: &Collection<'_>,
    ranks: Range<u64>,
    from: End,
    reply: &mut RangeReply<'_>,
) -> Result<(), Failure> {
    reply.array(ranks.end - ranks.start)?;
    let mut rows = list.entries(Tree::MAIN, ranks, from == End::Right);
    while let Some(row) = rows.next_row()? {
        match row.value()? {
            Cow::Borrowed(element) => reply.bulk(element)?,
            Cow::Owned(element) => reply.element(Reply::bulk(element.into_boxed_slice()))?,
        }
    }
    Ok(())
}

fn ltrim(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (key, (start, stop)) = (call.args[1], indexes(call.args)?);
    let mut list = txn.view().collection(key, Kind::List)?;
    if !list.exists() {
        return Ok(Reply::Ok);
    }
    let kept = rank_range(start, stop, list.len(Tree::MAIN));
    if let Some(copy) = copy_if_cheaper(&list, kept.clone())? {
        list = copy;
    } else {
        list.remove_range(Tree::MAIN, kept.end..u64::MAX)?;
        list.remove_range(Tree::MAIN, 0..kept.start)?;
        list.touch();
    }
    txn.save(key, list.finish(), &["ltrim"])?;
    Ok(Reply::Ok)
}

/// A replacement that holds only the `kept` ranks, unless removing the others costs less.
fn copy_if_cheaper<'a>(
    list: &Collection<'a>,
    kept: Range<u64>,
) -> Result<Option<Collection<'a>>, Failure> {
    if kept.end - kept.start > list.len(Tree::MAIN) / REBUILD_RATIO {
        return Ok(None);
    }
    let (mut copy, mut bytes) = (list.replacement(), 0);
    for entry in list.entries(Tree::MAIN, kept, false) {
        let element = entry?.value;
        bytes += element.len();
        if bytes > REBUILD_BYTES_MAX {
            return Ok(None);
        }
        End::Right.push(&mut copy, &element)?;
    }
    Ok(Some(copy))
}
