//! Random members of a set: SPOP and SRANDMEMBER.

use bytes::Bytes;

use super::{Answer, members, ordered, write_members};
use crate::command::args::{count, optional};
use crate::command::data::random::{Random, Sample};
use crate::command::reply::bounded_array::BoundedArray;
use crate::command::reply::range_reply::{RangeReply, Written, streamed_read};
use crate::command::table::columns::Family;
use crate::command::table::flag_sets::{COSTLY, FAST};
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Call, Failure, Spec};
use crate::keyspace::collection::{Collection, Tree};
use crate::keyspace::{Kind, Txn, View};
use crate::resp::Reply;
use crate::result_limit::{ResultSize, limits_removal};

pub(crate) const ROWS: &[Spec] = &Family::Set.rows([
    Spec::write("spop", -2, spop)
        .access(KeyFlags::POP)
        .keys(1, 1, 1)
        .flags(FAST)
        .check(|args| optional(args, count).map(drop))
        .about("1.0.0", "key [count]", "Pops random members from a set")
        .complexity("O(log N) per member"),
    streamed_read!("srandmember", -2, srandmember)
        .keys(1, 1, 1)
        .flags(COSTLY)
        .about(
            "1.0.0",
            "key [count]",
            "Picks random members of a set, with repeats if the count is negative",
        )
        .complexity("O(log N) per member"),
]);

/// A pop that leaves at most one member in this many copies them instead of removing the rest.
const REBUILD_RATIO: u64 = 8;

fn spop(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (key, count) = (call.args[1], optional(call.args, count)?);
    let mut set = txn.view().collection(key, Kind::Set)?;
    let len = set.len(Tree::MAIN);
    let count = count.map(|count| count.min(len));
    let limited = count.filter(|count| *count < len && limits_removal(txn, *count));
    let size = limited.map(|count| rewritten(&set, count)).transpose()?;
    let reply = match count {
        None if len == 0 => Reply::Null,
        None => pop_one(&mut set, &mut Random::new(call.seed))?.into(),
        Some(0) => Reply::Set(Vec::new()),
        Some(count) if leaves_few(len, count) => pop_most(call, &mut set, count)?,
        Some(count) => pop_each(call, &mut set, count)?,
    };
    let edit = set.finish();
    size.map_or(Ok(()), |size| size.charge(txn))?;
    txn.save(key, edit, &["spop"])?;
    Ok(reply)
}

fn leaves_few(len: u64, count: u64) -> bool {
    len - count <= len / REBUILD_RATIO
}

/// Estimates the pages that popping `count` members writes.
fn rewritten(set: &Collection<'_>, count: u64) -> Result<ResultSize, Reply> {
    let (len, bytes) = (set.len(Tree::MAIN), set.page_bytes());
    match leaves_few(len, count) {
        true => ResultSize::new(len - count, bytes / len * (len - count)),
        false => ResultSize::scattered(count, bytes),
    }
}

fn pop_one(set: &mut Collection<'_>, random: &mut Random) -> Result<Bytes, Failure> {
    let rank = random.below(set.len(Tree::MAIN));
    let member = set.member_at(rank)?;
    set.remove_range(Tree::MAIN, rank..rank + 1)?;
    Ok(member)
}

fn pop_each(call: &Call<'_>, set: &mut Collection<'_>, count: u64) -> Answer {
    ResultSize::new(count, 0)?;
    let (mut popped, mut random) = (BoundedArray::new(call), Random::new(call.seed));
    for _ in 0..count {
        popped.add(pop_one(set, &mut random)?)?;
    }
    Ok(Reply::Set(popped.into_parts()))
}

/// Replaces the set with its survivors, which one pass chooses by selection sampling.
fn pop_most(call: &Call<'_>, set: &mut Collection<'_>, count: u64) -> Answer {
    let mut popped = BoundedArray::expecting(call, count)?;
    let (mut survivors, mut random) = (set.replacement(), Random::new(call.seed));
    let len = set.len(Tree::MAIN);
    for (member, unseen) in members(set).zip((1..=len).rev()) {
        let missing = len - count - survivors.len(Tree::MAIN);
        if random.below(unseen) < missing {
            survivors.put_member(&member?, b"")?;
        } else {
            popped.add(member?)?;
        }
    }
    *set = survivors;
    Ok(Reply::Set(ordered(popped.into_parts())))
}

fn srandmember(call: &Call<'_>, view: &View<'_>, reply: &mut RangeReply<'_>) -> Written {
    let sample = optional(call.args, Sample::parse)?;
    let set = view.collection(call.args[1], Kind::Set)?;
    let (len, mut random) = (set.len(Tree::MAIN), Random::new(call.seed));
    match sample {
        None if len == 0 => reply.element(Reply::Null),
        None => reply.element(set.member_at(random.below(len))?.into()),
        Some(sample) if sample.is_all(len) => {
            reply.array(len)?;
            write_members(&set, reply)
        }
        Some(sample) => {
            let ranks = sample.ranks(random, len)?;
            reply.array(ranks.len() as u64)?;
            let write = |rank| reply.element(set.member_at(rank)?.into());
            ranks.into_iter().try_for_each(write)
        }
    }
}
