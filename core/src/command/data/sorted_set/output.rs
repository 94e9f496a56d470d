//! The two destinations of a sequence of members: a reply or a key.

use crate::command::reply::bounded_array::BoundedArray;
use crate::command::reply::range_reply::{RangeReply, Written};
use crate::command::{Answer, Call, Failure};
use crate::keyspace::collection::{Collection, Edit};
use crate::keyspace::types::sorted_set::{Scored, SortedSet};
use crate::keyspace::{self, Kind, Txn, View};
use crate::level::BULK_LEVEL;
use crate::resp::Reply;
use crate::result_limit::ResultSize;

type Member = Result<Scored, keyspace::Failure>;

/// A member, or the pair of it and its score.
pub(super) fn element(Scored { member, score }: Scored, with_score: bool) -> Reply {
    if with_score {
        Reply::Array(vec![member.into(), Reply::Double(score)])
    } else {
        member.into()
    }
}

/// An array of `len` members.
pub(super) fn array(
    call: &Call<'_>,
    len: u64,
    members: impl Iterator<Item = Member>,
    with_scores: bool,
) -> Answer {
    let mut array = BoundedArray::expecting(call, if with_scores { 3 * len } else { len })?;
    for scored in members {
        array.add(element(scored?, with_scores))?;
    }
    Ok(array.finish())
}

/// Begins the same array as [`array()`], for `len` calls of [`write()`].
pub(super) fn begin(reply: &mut RangeReply<'_>, len: u64, with_scores: bool) -> Written {
    if with_scores {
        reply.pair_array(len)
    } else {
        reply.array(len)
    }
}

#[inline]
pub(super) fn write(
    reply: &mut RangeReply<'_>,
    member: &[u8],
    score: f64,
    with_score: bool,
) -> Written {
    if with_score {
        reply.pair(member, Reply::Double(score))
    } else {
        reply.bulk(member)
    }
}

/// Fills an empty collection within the result limit.
pub(super) fn fill(
    empty: Collection<'_>,
    members: impl Iterator<Item = Member>,
    level: u16,
) -> Result<(SortedSet<'_>, ResultSize), Failure> {
    let mut set = SortedSet::new(empty);
    let mut size = ResultSize::default();
    let mut collected = Vec::new();
    for scored in members {
        let scored = scored?;
        size.add(scored.member.len())?;
        if level >= BULK_LEVEL {
            collected.push(scored);
        } else {
            // A result that turns out too large has counted this work.
            set.set(&scored.member, scored.score)?;
        }
    }
    if level >= BULK_LEVEL {
        set.fill(&collected, level)?;
    }
    Ok((set, size))
}

/// The result of a STORE command, which no longer borrows the transaction.
pub(in crate::command) struct NewSet {
    edit: Edit,
    len: u64,
    size: ResultSize,
}

impl NewSet {
    pub(in crate::command) fn build(
        view: &View<'_>,
        members: impl Iterator<Item = Member>,
    ) -> Result<Self, Failure> {
        let (set, size) = fill(view.new_collection(Kind::SortedSet), members, view.level())?;
        Ok(NewSet {
            len: set.len(),
            edit: set.finish(),
            size,
        })
    }

    /// Replaces `key` and replies with the length. An empty set only deletes it, without `event`.
    pub(in crate::command) fn store(
        self,
        txn: &mut Txn<'_>,
        key: &[u8],
        event: &'static str,
    ) -> Answer {
        self.size.charge(txn)?;
        txn.save(key, self.edit, (self.len > 0).then_some(event).as_slice())?;
        Ok(Reply::Int(self.len as i64))
    }
}
