//! HRANDFIELD: a uniform sample of the live fields, which may lie among many expired ones.

use std::collections::BTreeSet;

use crate::command::data::random::{Random, Sample};
use crate::command::reply::range_reply::{RangeReply, Written, streamed_read};
use crate::command::table::columns::{Family, Shape};
use crate::command::table::flag_sets::COSTLY;
use crate::command::{Call, Failure, Spec};
use crate::keyspace::View;
use crate::keyspace::collection::{Tree, damaged};
use crate::keyspace::types::hash::Hash;
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] = &Family::Hash.rows([streamed_read!("hrandfield", -2, hrandfield)
    .keys(1, 1, 1)
    .flags(COSTLY)
    .shape(Shape::FlatPairs)
    .about(
        "6.2.0",
        "key [count [WITHVALUES]]",
        "Picks random fields of a hash, with repeats if the count is negative",
    )
    .complexity("O(log N) per field")]);

/// Reading one random field costs about as much as reading this many in order.
const PROBE_COST: u64 = 8;

fn hrandfield(call: &Call<'_>, view: &View<'_>, reply: &mut RangeReply<'_>) -> Written {
    let (sample, with_values) = Sample::parse_with(&call.args[2..], "WITHVALUES")?;
    let hash = Hash::open(view, call.args[1])?;
    let ranks = draw(&hash, sample.unwrap_or(Sample::ONE), Random::new(call.seed))?;
    match sample {
        None if ranks.is_empty() => return reply.element(Reply::Null),
        None => {}
        Some(_) if with_values => reply.pair_array(ranks.len() as u64)?,
        Some(_) => reply.array(ranks.len() as u64)?,
    }
    for rank in ranks {
        if with_values {
            let (name, field) = hash.field_at(rank)?.ok_or_else(damaged)?;
            reply.pair(&name, field.value.into())?;
        } else {
            reply.element(hash.index().member_at(rank)?.into())?;
        }
    }
    Ok(())
}

/// The index ranks of a sample of the live fields. At worst it costs two passes over the index.
fn draw(hash: &Hash<'_>, sample: Sample, mut random: Random) -> Result<Vec<u64>, Failure> {
    let live = hash.len()?;
    if live == hash.index().len(Tree::MAIN) {
        return Ok(sample.ranks(random, live)?);
    }
    if let Some(ranks) = draw_by_rejection(hash, sample, &mut random)? {
        return Ok(ranks);
    }
    // Rejection gives up when the live fields are few for the sample, so their ranks fit in memory.
    let ranks = hash.live_ranks()?;
    let picks = sample.ranks(random, ranks.len() as u64)?;
    Ok(picks.into_iter().map(|at| ranks[at as usize]).collect())
}

/// Draws stored fields and discards the expired ones. Gives up at the cost of one pass.
fn draw_by_rejection(
    hash: &Hash<'_>,
    sample: Sample,
    random: &mut Random,
) -> Result<Option<Vec<u64>>, Failure> {
    let (stored, size) = (hash.index().len(Tree::MAIN), sample.size(hash.len()?)?);
    let (mut ranks, mut seen) = (Vec::new(), BTreeSet::new());
    for _ in 0..stored / PROBE_COST {
        if ranks.len() == size {
            break;
        }
        let rank = random.below(stored);
        if hash.field_at(rank)?.is_some() && (sample.repeats || seen.insert(rank)) {
            ranks.push(rank);
        }
    }
    Ok((ranks.len() == size).then_some(ranks))
}
