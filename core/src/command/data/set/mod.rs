//! Sets: commands on the members of one set.
//!
//! A set is the member index of a collection, with empty values.

pub(crate) mod algebra;
pub(crate) mod random;
#[cfg(test)]
mod tests;

use std::ops::Range;

use bytes::Bytes;

use crate::command::args::scan::{self, ScanOptions};
use crate::command::reply::bounded_array::BoundedArray;
use crate::command::reply::range_reply::{
    Heading, Listing, RangeReply, Written, range_read, streamed_read,
};
use crate::command::table::columns::Family;
use crate::command::table::flag_sets::{COSTLY, FAST, GROWS, ONE_EDIT};
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Answer, Call, Failure, Spec};
use crate::keyspace::collection::{Collection, Tree};
use crate::keyspace::{Kind, Txn, View};
use crate::resp::{Reply, number};

pub(crate) const ROWS: &[Spec] = &Family::Set.rows([
    Spec::write("sadd", -3, sadd)
        .access(KeyFlags::ADD)
        .keys(1, 1, 1)
        .flags(GROWS.with(FAST).with(ONE_EDIT))
        .about("1.0.0", "key member [member ...]", "Adds members to a set")
        .complexity("O(log N) per member"),
    Spec::write("srem", -3, srem)
        .access(KeyFlags::TRIM)
        .keys(1, 1, 1)
        .flags(FAST.with(ONE_EDIT))
        .about(
            "1.0.0",
            "key member [member ...]",
            "Removes members from a set",
        )
        .complexity("O(log N) per member"),
    Spec::write("smove", 4, smove)
        .access_apart(KeyFlags::POP, KeyFlags::ADD)
        .keys(1, 2, 1)
        .flags(FAST)
        .about(
            "1.0.0",
            "source destination member",
            "Moves a member to another set",
        )
        .complexity("O(log N)"),
    Spec::read("scard", 2, scard)
        .access(KeyFlags::INSPECT)
        .keys(1, 1, 1)
        .flags(FAST)
        .about("1.0.0", "key", "Counts the members of a set"),
    Spec::read("sismember", 3, sismember)
        .access(KeyFlags::INSPECT)
        .keys(1, 1, 1)
        .flags(FAST)
        .about("1.0.0", "key member", "Tests whether a set has a member")
        .complexity("O(log N)"),
    Spec::read("smismember", -3, smismember)
        .keys(1, 1, 1)
        .flags(FAST)
        .about(
            "6.2.0",
            "key member [member ...]",
            "Tests which of several members a set has",
        )
        .complexity("O(log N) per member"),
    range_read!("smembers", 2, smembers)
        .keys(1, 1, 1)
        .about("1.0.0", "key", "Lists the members of a set")
        .complexity("O(N)"),
    streamed_read!("sscan", -3, sscan)
        .keys(1, 1, 1)
        .flags(COSTLY)
        .about(
            "2.8.0",
            "key cursor [MATCH pattern] [COUNT count]",
            "Lists the members of a set in steps",
        )
        .complexity("O(log N + count) per call"),
]);

/// Redis lists up to this many integers in numeric order, and applications rely on that.
const ORDERED_INTEGERS_MAX: u64 = 512;

fn sadd(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    add(txn, call.args[1], &call.args[2..]).map(Reply::Int)
}

fn add(txn: &mut Txn<'_>, key: &[u8], members: &[&[u8]]) -> Result<i64, Failure> {
    let mut set = txn.view().collection(key, Kind::Set)?;
    let mut added = 0;
    for member in members {
        added += i64::from(set.put_member(member, b"")?.is_none());
    }
    txn.save(key, set.finish(), &["sadd"])?;
    Ok(added)
}

fn srem(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    remove(txn, call.args[1], &call.args[2..]).map(Reply::Int)
}

fn remove(txn: &mut Txn<'_>, key: &[u8], members: &[&[u8]]) -> Result<i64, Failure> {
    let mut set = txn.view().collection(key, Kind::Set)?;
    let mut removed = 0;
    for member in members {
        removed += i64::from(set.remove_member(member)?.is_some());
    }
    txn.save(key, set.finish(), &["srem"])?;
    Ok(removed)
}

fn smove(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (source, destination, member) = (call.args[1], call.args[2], call.args[3]);
    if !txn.view().exists(source)? {
        return Ok(Reply::Int(0));
    }
    // A destination of another type is an error even if there is nothing to move.
    let target = txn.view().collection(destination, Kind::Set)?;
    if source == destination {
        return membership(&target, member);
    }
    let moved = remove(txn, source, &[member])?;
    if moved > 0 {
        add(txn, destination, &[member])?;
    }
    Ok(Reply::Int(moved))
}

fn scard(call: &Call<'_>, view: &View<'_>) -> Answer {
    let set = view.collection(call.args[1], Kind::Set)?;
    Ok(Reply::Int(set.len(Tree::MAIN) as i64))
}

fn membership(set: &Collection<'_>, member: &[u8]) -> Answer {
    Ok(Reply::Int(set.member(member)?.is_some().into()))
}

fn sismember(call: &Call<'_>, view: &View<'_>) -> Answer {
    membership(&view.collection(call.args[1], Kind::Set)?, call.args[2])
}

fn smismember(call: &Call<'_>, view: &View<'_>) -> Answer {
    let set = view.collection(call.args[1], Kind::Set)?;
    BoundedArray::collect(
        call,
        call.args[2..].iter().map(|member| membership(&set, member)),
    )
}

fn smembers(call: &Call<'_>, view: &View<'_>, reply: &mut RangeReply<'_>) -> Result<(), Failure> {
    let set = view.collection(call.args[1], Kind::Set)?;
    reply.set(set.len(Tree::MAIN))?;
    write_members(&set, reply)
}

fn members(set: &Collection<'_>) -> impl Iterator<Item = Result<Bytes, Failure>> {
    set.members(0..u64::MAX).map(|entry| Ok(entry?.key))
}

/// Writes all members, in the order that clients see.
fn write_members(set: &Collection<'_>, reply: &mut RangeReply<'_>) -> Result<(), Failure> {
    if let Some(mut integers) = few_integers(set)? {
        integers.sort_unstable();
        let mut digits = itoa::Buffer::new();
        // An integer has only one spelling.
        let write = |integer| reply.bulk(digits.format(integer).as_bytes());
        return integers.into_iter().try_for_each(write);
    }
    let mut rows = set.entries(Tree::MAIN, 0..u64::MAX, false);
    while let Some(row) = rows.next_row()? {
        reply.bulk(set.member_in(&row.key()?)?)?;
    }
    Ok(())
}

/// Sorts a few integers numerically, and leaves any other members as they are.
fn ordered(mut members: Vec<Reply>) -> Vec<Reply> {
    let integer = |member: &Reply| match member {
        Reply::Bulk(text) => number::parse_int(text),
        _ => None,
    };
    if members.len() as u64 <= ORDERED_INTEGERS_MAX
        && members.iter().all(|member| integer(member).is_some())
    {
        members.sort_by_cached_key(integer);
    }
    members
}

/// Lists members as [`ordered`] does. It holds them back while they are a few integers.
struct OrderedListing<'l, 'r, 'o> {
    listing: &'l mut Listing<'r, 'o>,
    integers: Option<Vec<i64>>,
}

impl<'l, 'r, 'o> OrderedListing<'l, 'r, 'o> {
    fn new(listing: &'l mut Listing<'r, 'o>) -> Self {
        let integers = Some(Vec::new());
        OrderedListing { listing, integers }
    }

    /// Returns false once the reply has failed.
    fn add(&mut self, member: &[u8]) -> bool {
        if let Some(integers) = &mut self.integers
            && (integers.len() as u64) < ORDERED_INTEGERS_MAX
            && let Some(integer) = number::parse_int(member)
        {
            integers.push(integer);
            return true;
        }
        self.release();
        self.listing.bulk(member)
    }

    fn release(&mut self) {
        let mut digits = itoa::Buffer::new();
        for integer in self.integers.take().into_iter().flatten() {
            self.listing.bulk(digits.format(integer).as_bytes());
        }
    }

    fn finish(mut self) {
        if let Some(integers) = &mut self.integers {
            integers.sort_unstable();
        }
        self.release();
    }
}

fn sscan(call: &Call<'_>, view: &View<'_>, reply: &mut RangeReply<'_>) -> Written {
    let cursor = scan::cursor(call.args[2])?;
    let set = view.collection(call.args[1], Kind::Set)?;
    if !set.exists() {
        return reply.element(scan::reply(0, Reply::Array(Vec::new())));
    }
    let options = ScanOptions::parse(&call.args[3..], &[])?;
    let (ranks, next) = scan_step(&set, cursor, options.count)?;
    reply.listing(|listing| {
        let mut found = OrderedListing::new(listing);
        for entry in set.members(ranks) {
            let member = entry?.key;
            if options.matches(&member) && !found.add(&member) {
                break;
            }
        }
        found.finish();
        Ok(Heading::Scan(next))
    })
}

/// As [`Collection::scan_step`], but a set that has a numeric order comes whole.
fn scan_step(set: &Collection<'_>, cursor: u64, count: u64) -> Result<(Range<u64>, u64), Failure> {
    if few_integers(set)?.is_some() {
        return Ok((0..set.len(Tree::MAIN), 0));
    }
    Ok(set.scan_step(cursor, count)?)
}

/// The members of a set that is listed in numeric order.
fn few_integers(set: &Collection<'_>) -> Result<Option<Vec<i64>>, Failure> {
    if set.len(Tree::MAIN) > ORDERED_INTEGERS_MAX {
        return Ok(None);
    }
    let (mut rows, mut integers) = (set.entries(Tree::MAIN, 0..u64::MAX, false), Vec::new());
    while let Some(row) = rows.next_row()? {
        match number::parse_int(set.member_in(&row.key()?)?) {
            Some(integer) => integers.push(integer),
            None => return Ok(None),
        }
    }
    Ok(Some(integers))
}
