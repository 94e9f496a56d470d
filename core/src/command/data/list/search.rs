//! List commands that search for an element. They hold one page at a time.

use std::ops::Range;

use super::{Answer, End, length};
use crate::command::args::{at_least, error, integer, is_word, keyword, syntax_error};
use crate::command::reply::range_reply::{Heading, RangeReply, Written, streamed_read};
use crate::command::table::columns::Family;
use crate::command::table::flag_sets::{COSTLY, GROWS};
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Call, Failure, Spec};
use crate::keyspace::collection::{Collection, PAGE_BYTES, Tree};
use crate::keyspace::{Kind, Txn, View};
use crate::level::Redis;
use crate::resp::Reply;
use crate::result_limit::ResultSize;

pub(crate) const ROWS: &[Spec] = &Family::List.rows([
    Spec::write("linsert", 5, linsert)
        .access(KeyFlags::ADD)
        .keys(1, 1, 1)
        .flags(GROWS)
        .check(|args| pivot_offset(args[2]).map(drop))
        .about(
            "2.2.0",
            "key (BEFORE | AFTER) pivot element",
            "Inserts an element next to the first occurrence of another",
        )
        .complexity("O(N)"),
    Spec::write("lrem", 4, lrem)
        .access(KeyFlags::TRIM)
        .keys(1, 1, 1)
        .check(|args| integer(args[2]).map(drop))
        .about(
            "1.0.0",
            "key count element",
            "Removes occurrences of an element",
        )
        .complexity("O(N + M log N) for M removed elements"),
    streamed_read!("lpos", -3, lpos)
        .keys(1, 1, 1)
        .flags(COSTLY)
        .about(
            "6.0.6",
            "key element [RANK rank] [COUNT count] [MAXLEN len]",
            "Finds the indexes at which an element occurs",
        )
        .complexity("O(N)"),
]);

/// The number of matches that LREM finds before it removes them and resumes its search.
const REMOVAL_BATCH: u64 = 1024;

/// LREM may change as many pages as a write of one element. Further ones count as a stored result.
const UNCHARGED_PAGES: u64 = 16;

/// The distances from one end at which `element` occurs, among `distances`, nearest first.
fn occurrences(
    list: &Collection<'_>,
    element: &[u8],
    from: End,
    distances: Range<u64>,
) -> impl Iterator<Item = Result<u64, Failure>> {
    let ranks = from.ranks(list, distances.clone());
    let mut rows = list.entries(Tree::MAIN, ranks, from == End::Right);
    let mut searched = distances.start;
    let mut find = move || {
        while let Some(row) = rows.next_row()? {
            searched += 1;
            if row.value_equals(element)? {
                return Ok(Some(searched - 1));
            }
        }
        Ok(None)
    };
    std::iter::from_fn(move || find().transpose())
}

/// Splits a signed number of matches into the end where the search starts and its magnitude.
fn directed(matches: i64) -> (End, u64) {
    let from = if matches < 0 { End::Right } else { End::Left };
    (from, matches.unsigned_abs())
}

fn unlimited_if_zero(limit: u64) -> u64 {
    if limit == 0 { u64::MAX } else { limit }
}

fn pivot_offset(arg: &[u8]) -> Result<u64, Reply> {
    keyword(arg, &[("BEFORE", 0), ("AFTER", 1)]).ok_or_else(syntax_error)
}

fn linsert(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (key, offset) = (call.args[1], pivot_offset(call.args[2])?);
    let mut list = txn.view().collection(key, Kind::List)?;
    let Some(pivot) = occurrences(&list, call.args[3], End::Left, 0..u64::MAX).next() else {
        return Ok(Reply::Int(if list.exists() { -1 } else { 0 }));
    };
    list.insert(Tree::MAIN, pivot? + offset, b"", call.args[4])?;
    let reply = length(&list);
    txn.save(key, list.finish(), &["linsert"])?;
    Ok(reply)
}

fn lrem(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (key, element) = (call.args[1], call.args[3]);
    let (from, limit) = directed(check_negatable(integer(call.args[2])?, &txn.view())?);
    let mut list = txn.view().collection(key, Kind::List)?;
    let (mut removed, mut searched) = (0, 0);
    let rewritten = loop {
        let wanted = REMOVAL_BATCH.min(unlimited_if_zero(limit) - removed);
        let found: Vec<u64> = occurrences(&list, element, from, searched..u64::MAX)
            .take(wanted as usize)
            .collect::<Result<_, _>>()?;
        // Removing the farthest run first keeps the other distances valid.
        for run in found.chunk_by(|a, b| a + 1 == *b).rev() {
            let ranks = from.ranks(&list, run[0]..run[0] + run.len() as u64);
            list.remove_range(Tree::MAIN, ranks)?;
        }
        removed += found.len() as u64;
        let pages = list.changed_pages().saturating_sub(UNCHARGED_PAGES);
        let rewritten = ResultSize::new(0, pages * PAGE_BYTES as u64)?;
        match found.get(REMOVAL_BATCH as usize - 1) {
            Some(last) => searched = last + 1 - REMOVAL_BATCH,
            None => break rewritten,
        }
    };
    let edit = list.finish();
    rewritten.charge(txn)?;
    txn.save(key, edit, &["lrem"])?;
    Ok(Reply::Int(removed as i64))
}

/// The options of LPOS. A count or length of 0 is unlimited.
struct PositionOptions {
    rank: i64,
    count: Option<u64>,
    max_len: u64,
}

impl PositionOptions {
    fn parse(args: &[&[u8]]) -> Result<Self, Reply> {
        let (mut rank, mut count, mut max_len) = (1, None, 0);
        for option in args.chunks(2) {
            match option {
                [name, value] if is_word(name, "RANK") => rank = match_rank(value)?,
                [name, value] if is_word(name, "COUNT") => {
                    count = Some(at_least(0, value, "ERR COUNT can't be negative")?);
                }
                [name, value] if is_word(name, "MAXLEN") => {
                    max_len = at_least(0, value, "ERR MAXLEN can't be negative")?;
                }
                _ => return Err(syntax_error()),
            }
        }
        Ok(PositionOptions {
            rank,
            count,
            max_len,
        })
    }
}

fn match_rank(arg: &[u8]) -> Result<i64, Reply> {
    match integer(arg)? {
        0 => error(
            "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... \
             or use negative to start from the end of the list",
        ),
        rank => Ok(rank),
    }
}

/// Redis 7.4 refuses the one count whose direction it cannot reverse.
fn check_negatable(count: i64, view: &View<'_>) -> Result<i64, Reply> {
    if count == i64::MIN && view.redis() >= Redis::V7_4 {
        return error(format!(
            "ERR value is out of range, value must between -{0} and {0}",
            i64::MAX
        ));
    }
    Ok(count)
}

fn lpos(call: &Call<'_>, view: &View<'_>, reply: &mut RangeReply<'_>) -> Written {
    let options = PositionOptions::parse(&call.args[3..])?;
    check_negatable(options.rank, view)?;
    let list = view.collection(call.args[1], Kind::List)?;
    let (from, first) = directed(options.rank);
    let searched = 0..unlimited_if_zero(options.max_len);
    let mut found = occurrences(&list, call.args[2], from, searched);
    // `skip` would hide an engine's failure.
    for skipped in found.by_ref().take(first as usize - 1) {
        skipped?;
    }
    let index = |at: u64| Reply::Int(from.ranks(&list, at..at + 1).start as i64);
    let Some(count) = options.count else {
        return reply.element(found.next().transpose()?.map_or(Reply::Null, index));
    };
    reply.listing(|indexes| {
        for distance in found.take(unlimited_if_zero(count) as usize) {
            if !indexes.element(index(distance?)) {
                break;
            }
        }
        Ok(Heading::Array)
    })
}
