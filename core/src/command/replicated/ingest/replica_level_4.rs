//! Commands of Redis 8.8 as an import applies them below [`REDIS_8_LEVEL`], where their effect differs
//! from that of kvd's own. Logged steps are replayed, so this must not change.
//!
//! [`REDIS_8_LEVEL`]: crate::level::REDIS_8_LEVEL

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Args;
use crate::command::Failure;
use crate::command::args::{count, double, is_word};
use crate::command::data::stream::release::Release;
use crate::keyspace::types::sorted_set::SortedSet;
use crate::keyspace::types::stream::{Pending, Stream};
use crate::keyspace::{Kind, Txn};
use crate::rdb::RELEASED;
use crate::resp::Reply;
use crate::result_limit::ResultSize;

/// `None` for any other command. `name` is in upper case.
pub(super) fn execute(
    name: &[u8],
    args: Args<'_>,
    txn: &mut Txn<'_>,
) -> Option<Result<(), Failure>> {
    match (name, args) {
        (b"ZUNIONSTORE" | b"ZINTERSTORE", [destination, rest @ ..]) => {
            let inputs = counted_inputs(rest)?;
            Some(store_counts(
                destination,
                &inputs,
                name == b"ZINTERSTORE",
                txn,
            ))
        }
        (b"XNACK", [key, group, mode, rest @ ..]) => Some(release(key, group, mode, rest, txn)),
        _ => None,
    }
}

/// Gives the entries of XNACK to the consumer [`RELEASED`].
fn release(
    key: &[u8],
    group: &[u8],
    mode: &[u8],
    args: Args<'_>,
    txn: &mut Txn<'_>,
) -> Result<(), Failure> {
    let (release, mut stream) = (Release::parse(mode, args)?, Stream::open(&txn.view(), key)?);
    if !stream.exists() {
        return Ok(());
    }
    stream
        .group(group)?
        .ok_or(Reply::error("NOGROUP No such consumer group"))?;
    for &id in &release.ids {
        if let Some(deliveries) = release.deliveries(&stream, group, id)? {
            let pending = Pending {
                id,
                consumer: Bytes::new(),
                delivered_ms: 0,
                deliveries,
                release: None,
            };
            stream.put_consumer(group, b"", RELEASED)?;
            stream.put_pending(group, &pending)?;
        }
    }
    Ok(txn.save(key, stream.finish(), &[])?)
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
