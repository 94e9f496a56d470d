//! HyperLogLog commands. A sketch is a string with Redis's bytes, so GET and SET move it between
//! the two.

mod count_cache;
mod estimate;
mod sketch;
mod sparse;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use self::estimate::{REGISTERS, Ranks, cardinality};
use self::sketch::{SKETCH_BYTES_MAX, Sketch};
use crate::command::args::{error, printable};
use crate::command::replicated::acl::Categories;
use crate::command::session::effect::{Effect, ok};
use crate::command::table::columns::Family;
use crate::command::table::flag_sets::{COSTLY, FAST, GROWS};
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Answer, Call, Failure, Flags, Spec};
use crate::keyspace::{Expire, Txn, View};
use crate::resp::Reply;
use crate::result_limit::ResultSize;

pub(crate) const ROWS: &[Spec] = &Family::HyperLogLog.rows([
    Spec::write("pfadd", -2, pfadd)
        .access(KeyFlags::ADD)
        .keys(1, 1, 1)
        .flags(GROWS.with(FAST))
        .complexity("O(N) with N elements")
        .about(
            "2.8.9",
            "key [element [element ...]]",
            "Adds elements to a HyperLogLog and returns whether it changed",
        ),
    Spec::read("pfcount", -2, pfcount)
        .access(KeyFlags::READ_CACHED)
        .keys(1, -1, 1)
        .flags(COSTLY.with(Flags::MAY_REPLICATE))
        .complexity("O(N) with N keys")
        .about(
            "2.8.9",
            "key [key ...]",
            "Estimates the number of distinct elements in the union of HyperLogLogs",
        ),
    Spec::write("pfmerge", -2, pfmerge)
        .access_apart(KeyFlags::MERGE, KeyFlags::READ)
        .keys(1, -1, 1)
        .flags(GROWS)
        .complexity("O(N) with N keys")
        .about(
            "2.8.9",
            "destination [key [key ...]]",
            "Adds the elements of other HyperLogLogs to one",
        ),
    Spec::write("pfdebug", 3, pfdebug)
        .categories(Categories::WRITE, Categories::NONE)
        .access(KeyFlags::READ_CACHED)
        .keys(2, 2, 1)
        .flags(GROWS.with(Flags::ADMIN))
        .about(
            "2.8.9",
            "(ENCODING | DECODE | GETREG | TODENSE) key",
            "Inspects or converts the encoding of a HyperLogLog",
        ),
    Spec::session("pfselftest", 1, pfselftest)
        .flags(Flags::ADMIN)
        .about(
            "2.8.9",
            "",
            "Checks that both encodings agree and estimate a known count",
        ),
]);

fn stored_bytes(view: &View<'_>, key: &[u8]) -> Result<Option<Vec<u8>>, Failure> {
    // One more byte is enough to refuse a longer string.
    Ok(view.substring(key, |_| 0..SKETCH_BYTES_MAX + 1)?)
}

fn load(view: &View<'_>, key: &[u8]) -> Result<Option<Sketch>, Failure> {
    Ok(stored_bytes(view, key)?
        .as_deref()
        .map(Sketch::decode)
        .transpose()?)
}

fn store(txn: &mut Txn<'_>, key: &[u8], sketch: &Sketch) -> Result<(), Failure> {
    Ok(txn.set_string(key, &sketch.encode(), Expire::Keep)?)
}

/// The registers of the union of `keys`, and whether one of them is dense.
fn union(view: &View<'_>, keys: &[&[u8]]) -> Result<(Ranks, bool), Failure> {
    let (mut ranks, mut has_dense, mut seen) = ([0; REGISTERS], false, BTreeSet::new());
    for key in keys.iter().filter(|key| seen.insert(**key)) {
        if let Some(sketch) = load(view, key)? {
            sketch.merge_into(&mut ranks);
            has_dense |= sketch.sparse().is_none();
        }
    }
    Ok((ranks, has_dense))
}

/// The registers in `value`, if it is a sketch.
pub(crate) fn registers(value: &[u8]) -> Option<Vec<u8>> {
    Some(Sketch::decode(value).ok()?.ranks().into())
}

fn pfadd(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let key = call.args[1];
    let (mut bytes, mut is_unchanged) = (Vec::new(), false);
    let len = txn.view().string_pieces(
        key,
        |_| 0..SKETCH_BYTES_MAX + 1,
        |piece| {
            // Only a whole string has so long a piece that is not all zeros.
            if Sketch::is_unchanged_by(piece, &call.args[2..]) {
                is_unchanged = true;
            } else {
                bytes.extend_from_slice(piece);
            }
            ControlFlow::Continue(())
        },
    )?;
    if is_unchanged {
        return Ok(Reply::Int(0));
    }
    let stored = len.map(|_| Sketch::decode(&bytes)).transpose()?;
    let mut changed = stored.is_none();
    let mut sketch = stored.unwrap_or_else(Sketch::empty);
    for element in &call.args[2..] {
        changed |= sketch.add(element);
    }
    if changed {
        store(txn, key, &sketch)?;
        txn.tell("pfadd", key);
    }
    Ok(Reply::Int(changed.into()))
}

fn pfcount(call: &Call<'_>, view: &View<'_>) -> Answer {
    let count = match &call.args[1..] {
        [key] => match stored_bytes(view, key)? {
            Some(bytes) => count_cache::count(key, bytes)?,
            None => 0,
        },
        keys => cardinality(&union(view, keys)?.0),
    };
    Ok(Reply::Int(count))
}

fn pfmerge(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let key = call.args[1];
    let mut sketch = load(&txn.view(), key)?.unwrap_or_else(Sketch::empty);
    let (ranks, has_dense) = union(&txn.view(), &call.args[2..])?;
    if has_dense {
        sketch.make_dense();
    }
    sketch.raise_all(ranks);
    let bytes = sketch.encode();
    ResultSize::new(1, bytes.len() as u64)?.charge(txn)?;
    txn.set_string(key, &bytes, Expire::Keep)?;
    txn.tell("pfadd", key);
    Ok(Reply::Ok)
}

fn pfdebug(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (subcommand, key) = (call.args[1], call.args[2]);
    let mut sketch = load(&txn.view(), key)?
        .ok_or_else(|| Reply::error("ERR The specified key does not exist"))?;
    let mut converted = false;
    let reply = match (&subcommand.to_ascii_uppercase()[..], sketch.sparse()) {
        (b"ENCODING", sparse) => Reply::simple(sparse.map_or("dense", |_| "sparse")),
        (b"DECODE", None) => error("ERR HLL encoding is not sparse")?,
        (b"DECODE", Some(sparse)) => {
            let runs: Vec<_> = sparse.runs().iter().map(ToString::to_string).collect();
            Reply::bulk(runs.join(" "))
        }
        (b"GETREG", _) => {
            converted = sketch.make_dense();
            let ranks = sketch.ranks().into_iter();
            Reply::Array(ranks.map(|rank| Reply::Int(rank.into())).collect())
        }
        (b"TODENSE", _) => {
            converted = sketch.make_dense();
            Reply::Int(converted.into())
        }
        _ => error(format!(
            "ERR Unknown PFDEBUG subcommand '{}'",
            printable(subcommand)
        ))?,
    };
    if converted {
        store(txn, key, &sketch)?;
    }
    Ok(reply)
}

/// Uses few elements, because it runs on an I/O thread.
fn pfselftest(_: &[&[u8]]) -> Result<Effect, Reply> {
    const ELEMENTS: i64 = 1000;
    let (mut sparse, mut dense) = (Sketch::empty(), Sketch::empty());
    dense.make_dense();
    for element in (0..ELEMENTS).map(i64::to_le_bytes) {
        sparse.add(&element);
        dense.add(&element);
    }
    let ranks = Sketch::decode(&sparse.encode())?.ranks();
    if ranks != Sketch::decode(&dense.encode())?.ranks() {
        return error("ERR TESTFAILED the encodings disagree");
    }
    if (cardinality(&ranks) - ELEMENTS).abs() > ELEMENTS / 20 {
        return error("ERR TESTFAILED the estimate is off by more than 5%");
    }
    ok(Reply::Ok)
}
