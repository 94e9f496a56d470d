//! Executes a command that the source has replicated.
//!
//! The importer rewrites what it can into kvd's commands. The forms here remain because their effect
//! depends on stored data. Clients cannot send them, so they have no replies.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Answer, Args, changes_data, refusal, replica_streams as streams};
use crate::command;
use crate::command::args::{count, double, is_word};
use crate::command::{Call, Failure};
use crate::keyspace::types::sorted_set::SortedSet;
use crate::keyspace::{Expire, Kind, Txn};
use crate::resp::Reply;
use crate::result_limit::ResultSize;

pub(super) fn execute(args: Args<'_>, txn: &mut Txn<'_>) -> Result<(), Failure> {
    match (&*args[0].to_ascii_uppercase(), &args[1..]) {
        (b"PFCOUNT", [key]) => cache_cardinality(key, txn),
        (b"BITOP", [operator, destination, first, others @ ..]) => match newer_operator(operator) {
            Some(combine) => bitop(combine, destination, first, others, txn),
            None => run(args, txn).map(drop),
        },
        (name @ (b"ZUNIONSTORE" | b"ZINTERSTORE"), [destination, rest @ ..]) => {
            match counted_inputs(rest) {
                Some(inputs) => store_counts(destination, &inputs, name == b"ZINTERSTORE", txn),
                None => run(args, txn).map(drop),
            }
        }
        (b"XCLAIM", [key, group, .., b"LASTID", id]) => {
            streams::advance_group(key, group, id, txn)?;
            run(args, txn).map(drop)
        }
        (b"XDELEX", [key, rest @ ..]) => streams::delete(key, None, rest, txn),
        (b"XACKDEL", [key, group, rest @ ..]) => streams::delete(key, Some(group), rest, txn),
        (b"XNACK", [key, group, mode, rest @ ..]) => streams::release(key, group, mode, rest, txn),
        (b"XTRIM", [key, strategy, b"=", threshold, policy]) => {
            streams::trim(key, [strategy, threshold], policy, txn)
        }
        _ => run(args, txn).map(drop),
    }
}

/// Runs one of kvd's own commands. The source has replaced all that need a seed.
fn run(args: Args<'_>, txn: &mut Txn<'_>) -> Answer {
    let is_known = |spec: &&'static command::Spec| {
        (changes_data(spec)
            || spec.has(command::Flags::MAY_REPLICATE) && spec.logged_row().is_some())
            && command::required_level(spec, args) <= txn.level()
    };
    let Some(spec) = command::lookup(args).ok().filter(is_known) else {
        return refusal("kvd does not support this command");
    };
    command::validate_queued(spec, args, txn.limits())?;
    match command::run_write(spec, &Call::new(args, 0), txn).map_err(Failure::Engine)? {
        error @ Reply::Error(_) => Err(error.into()),
        reply => Ok(reply),
    }
}

/// Redis's PFCOUNT stores its result in the value's header.
fn cache_cardinality(key: &[u8], txn: &mut Txn<'_>) -> Result<(), Failure> {
    if let Reply::Int(cardinality) = run(&[b"PFCOUNT", key], txn)?
        && let Some(sketch) = txn.view().get_string(key)?
    {
        let cached = [&sketch[..8], &cardinality.to_le_bytes(), &sketch[16..]].concat();
        txn.set_string(key, &cached, Expire::Keep)?;
    }
    Ok(())
}

/// Combines the bits of the first source with those set in any, and in several, of the others.
type Operator = fn(u8, u8, u8) -> u8;

/// The operators of Redis 8.2.
fn newer_operator(name: &[u8]) -> Option<Operator> {
    Some(match &*name.to_ascii_uppercase() {
        b"DIFF" => |first, any, _| first & !any,
        b"DIFF1" => |first, any, _| !first & any,
        b"ANDOR" => |first, any, _| first & any,
        b"ONE" => |first, any, several| (first ^ any) & !several,
        _ => return None,
    })
}

fn bitop(
    combine: Operator,
    destination: &[u8],
    first: &[u8],
    others: Args<'_>,
    txn: &mut Txn<'_>,
) -> Result<(), Failure> {
    let mut result = Vec::from(txn.view().get_string(first)?.unwrap_or_default());
    let mut seen = vec![(0, 0); result.len()];
    for key in others {
        let source = txn.view().get_string(key)?.unwrap_or_default();
        seen.resize(seen.len().max(source.len()), (0, 0));
        for ((any, several), byte) in seen.iter_mut().zip(source) {
            (*any, *several) = (*any | byte, *several | (*any & byte));
        }
    }
    result.resize(seen.len(), 0);
    for (byte, (any, several)) in result.iter_mut().zip(seen) {
        *byte = combine(*byte, any, several);
    }
    ResultSize::new(1, result.len() as u64)?.charge(txn)?;
    match result.is_empty() {
        true => run(&[b"DEL", destination], txn).map(drop),
        false => run(&[b"SET", destination, &result], txn).map(drop),
    }
}

/// The keys and weights of a union or intersection, if it has Redis 8.8's AGGREGATE COUNT.
fn counted_inputs(args: Args<'_>) -> Option<Vec<(&[u8], &[u8])>> {
    let (number, rest) = args.split_first()?;
    let (keys, options) = rest.split_at_checked(count(number).ok()? as usize)?;
    let after = |word| Some(&options[options.iter().rposition(|arg| is_word(arg, word))? + 1..]);
    after("AGGREGATE")?
        .first()
        .filter(|name| is_word(name, "COUNT"))?;
    let weights = after("WEIGHTS").unwrap_or_default().iter().copied();
    Some(
        keys.iter()
            .copied()
            .zip(weights.chain(std::iter::repeat(&b"1"[..])))
            .collect(),
    )
}

/// Scores each member with the weights of the inputs that have it.
fn store_counts(
    destination: &[u8],
    inputs: &[(&[u8], &[u8])],
    intersects: bool,
    txn: &mut Txn<'_>,
) -> Result<(), Failure> {
    let (mut members, mut size) = (
        BTreeMap::<Bytes, (usize, f64)>::new(),
        ResultSize::default(),
    );
    for (key, weight) in inputs {
        let weight = double(weight)?;
        for entry in txn
            .view()
            .collection_of(key, &[Kind::SortedSet, Kind::Set])?
            .members(0..u64::MAX)
        {
            let member = entry?.key;
            size.add(member.len())?;
            let (found, score) = members.entry(member).or_default();
            let sum = *score + weight;
            (*found, *score) = (*found + 1, if sum.is_nan() { 0.0 } else { sum });
        }
    }
    size.charge(txn)?;
    let mut result = SortedSet::new(txn.view().new_collection(Kind::SortedSet));
    for (member, (found, score)) in members {
        if !intersects || found == inputs.len() {
            result.set(&member, score)?;
        }
    }
    let event = if intersects {
        "zinterstore"
    } else {
        "zunionstore"
    };
    Ok(txn.save(destination, result.finish(), &[event])?)
}
