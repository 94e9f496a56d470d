//! Sorted sets: reads of single members, samples and scans.

pub(crate) mod add;
pub(crate) mod algebra;
mod interval;
pub(crate) mod output;
pub(crate) mod pop;
pub(crate) mod range;
pub(crate) mod remove;
#[cfg(test)]
mod tests;

use crate::command::args::scan::ScanOptions;
use crate::command::args::{is_word, scan, syntax_error, wrong_arity_of};
use crate::command::data::random::{Random, Sample};
use crate::command::reply::bounded_array::BoundedArray;
use crate::command::reply::range_reply::{Heading, RangeReply, Written, streamed_read};
use crate::command::table::columns::{Family, Shape};
use crate::command::table::flag_sets::{COSTLY, FAST};
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Answer, Call, Spec};
use crate::keyspace::View;
use crate::keyspace::types::sorted_set::{Scored, SortedSet, decode_score};
use crate::resp::{Reply, number};

pub(crate) const ROWS: &[Spec] = &Family::SortedSet.rows([
    Spec::read("zcard", 2, zcard)
        .access(KeyFlags::INSPECT)
        .keys(1, 1, 1)
        .flags(FAST)
        .about("1.2.0", "key", "Returns the number of members"),
    Spec::read("zscore", 3, zscore)
        .keys(1, 1, 1)
        .flags(FAST)
        .complexity("O(log N)")
        .about("1.2.0", "key member", "Returns the score of a member"),
    Spec::read("zmscore", -3, zmscore)
        .keys(1, 1, 1)
        .flags(FAST)
        .complexity("O(log N) for each member")
        .about(
            "6.2.0",
            "key member [member ...]",
            "Returns the score of each member",
        ),
    Spec::read("zrank", -3, |call, view| rank(call, view, false))
        .keys(1, 1, 1)
        .flags(FAST)
        .complexity("O(log N)")
        .about(
            "2.0.0",
            "key member [WITHSCORE]",
            "Returns the rank of a member, counted from the lowest score",
        ),
    Spec::read("zrevrank", -3, |call, view| rank(call, view, true))
        .keys(1, 1, 1)
        .flags(FAST)
        .complexity("O(log N)")
        .about(
            "2.0.0",
            "key member [WITHSCORE]",
            "Returns the rank of a member, counted from the highest score",
        ),
    streamed_read!("zrandmember", -2, zrandmember)
        .keys(1, 1, 1)
        .shape(Shape::FlatPairs)
        .flags(COSTLY)
        .complexity("O(log N) for each member returned")
        .about(
            "6.2.0",
            "key [count [WITHSCORES]]",
            "Returns random members, with repetitions if the count is negative",
        ),
    streamed_read!("zscan", -3, zscan)
        .keys(1, 1, 1)
        .flags(COSTLY)
        .complexity("O(log N + count) for each call")
        .about(
            "2.8.0",
            "key cursor [MATCH pattern] [COUNT count] [NOSCORES]",
            "Returns some members with their scores, and a cursor for the rest",
        ),
]);

fn zcard(call: &Call<'_>, view: &View<'_>) -> Answer {
    Ok(Reply::Int(SortedSet::open(view, call.args[1])?.len() as i64))
}

fn score(set: &SortedSet<'_>, member: &[u8]) -> Answer {
    Ok(set.score(member)?.map_or(Reply::Null, Reply::Double))
}

fn zscore(call: &Call<'_>, view: &View<'_>) -> Answer {
    score(&SortedSet::open(view, call.args[1])?, call.args[2])
}

fn zmscore(call: &Call<'_>, view: &View<'_>) -> Answer {
    let set = SortedSet::open(view, call.args[1])?;
    BoundedArray::collect(
        call,
        call.args[2..].iter().map(|member| score(&set, member)),
    )
}

fn rank(call: &Call<'_>, view: &View<'_>, reverse: bool) -> Answer {
    let (with_score, absent) = match call.args[3..] {
        [] => (false, Reply::Null),
        [option] if is_word(option, "WITHSCORE") => (true, Reply::NullArray),
        [_] => return Err(syntax_error().into()),
        _ => return Err(wrong_arity_of(call.args).into()),
    };
    let set = SortedSet::open(view, call.args[1])?;
    let Some(score) = set.score(call.args[2])? else {
        return Ok(absent);
    };
    let below = set.rank(call.args[2], score)? as i64;
    let above = set.len() as i64 - 1 - below;
    let rank = Reply::Int(if reverse { above } else { below });
    Ok(if with_score {
        Reply::Array(vec![rank, Reply::Double(score)])
    } else {
        rank
    })
}

fn zrandmember(call: &Call<'_>, view: &View<'_>, reply: &mut RangeReply<'_>) -> Written {
    let (sample, with_scores) = Sample::parse_with(&call.args[2..], "WITHSCORES")?;
    let set = SortedSet::open(view, call.args[1])?;
    let (len, mut random) = (set.len(), Random::new(call.seed));
    match sample {
        None if len == 0 => reply.element(Reply::Null),
        None => reply.element(set.at(random.below(len))?.member.into()),
        // Redis returns a whole set from its highest score down.
        Some(sample) if sample.is_all(len) => {
            output::begin(reply, len, with_scores)?;
            set.for_each(0..len, true, |member, score| {
                output::write(reply, member, score, with_scores)
            })
        }
        Some(sample) => {
            let ranks = sample.ranks(random, len)?;
            output::begin(reply, ranks.len() as u64, with_scores)?;
            for rank in ranks {
                let Scored { member, score } = set.at(rank)?;
                output::write(reply, &member, score, with_scores)?;
            }
            Ok(())
        }
    }
}

fn zscan(call: &Call<'_>, view: &View<'_>, reply: &mut RangeReply<'_>) -> Written {
    let cursor = scan::cursor(call.args[2])?;
    let set = SortedSet::open(view, call.args[1])?;
    if set.len() == 0 {
        return reply.element(scan::reply(0, Reply::Array(Vec::new())));
    }
    let options = ScanOptions::parse(&call.args[3..], &["NOSCORES"])?;
    let (ranks, next) = set.index().scan_step(cursor, options.count)?;
    reply.listing(|found| {
        // Returns false once the reply has failed. The score is a string in RESP3 too.
        let mut visit = |member: &[u8], score| {
            !options.matches(member)
                || found.bulk(member)
                    && (options.names_only || found.bulk(number::format_double(score).as_bytes()))
        };
        if ranks == (0..set.len()) {
            // A set that comes whole is in the order of its scores, as a small one is in Redis.
            for scored in set.range(ranks, false) {
                let Scored { member, score } = scored?;
                if !visit(&member, score) {
                    break;
                }
            }
        } else {
            for entry in set.index().members(ranks) {
                let entry = entry?;
                if !visit(&entry.key, decode_score(&entry.value)?) {
                    break;
                }
            }
        }
        Ok(Heading::Scan(next))
    })
}
