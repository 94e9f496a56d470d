//! The commands on a document's arrays.

use super::document::{Change, Copies, Inspection, PathArg, length};
use super::excerpt::StoredArray;
use super::row;
use crate::command::args::{integer, rank_range, syntax_error};
use crate::command::table::columns::Family;
use crate::command::table::flag_sets::{COSTLY, GROWS};
use crate::command::{Answer, Call, Failure, Spec};
use crate::json::{self, Excess, VALUES_MAX, Value};
use crate::keyspace::{Txn, View};
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] = &Family::Json.rows([
    row(
        Spec::write("json.arrappend", -4, append),
        "key path value [value ...]",
        "Appends values to the arrays at a path",
    )
    .flags(GROWS),
    row(
        Spec::write("json.arrinsert", -5, insert),
        "key path index value [value ...]",
        "Inserts values before an index of the arrays at a path",
    )
    .flags(GROWS),
    row(
        Spec::write("json.arrpop", -2, pop),
        "key [path [index]]",
        "Removes and returns an element of the arrays at a path, by default the last",
    ),
    row(
        Spec::write("json.arrtrim", 5, trim),
        "key path start stop",
        "Keeps only an inclusive range of the arrays at a path",
    ),
    row(
        Spec::read("json.arrlen", -2, array_length),
        "key [path]",
        "Returns the lengths of the arrays at a path",
    )
    .flags(COSTLY),
    row(
        Spec::read("json.arrindex", -4, find),
        "key path value [start [stop]]",
        "Returns the first index of a value in the arrays at a path",
    )
    .flags(COSTLY),
]);

/// Changes each array at the path, which is the optional second argument.
fn change_arrays(
    call: &Call<'_>,
    txn: &mut Txn<'_>,
    event: &'static str,
    mut change: impl FnMut(&mut Vec<Value>) -> Answer,
) -> Answer {
    let arrays = Change {
        key: call.args[1],
        at: PathArg::last(call.args.get(2..3).unwrap_or_default())?,
        event,
        mismatch: " or not an array",
    };
    arrays.apply(txn, |value| match value {
        Value::Array(elements) => change(elements).map(Some),
        _ => Ok(None),
    })
}

fn parse_all(texts: &[&[u8]]) -> Result<Vec<Value>, Failure> {
    let (mut values, mut count) = (Vec::new(), 0);
    for text in texts {
        let value = json::parse(text)?;
        count += value.count();
        if count > VALUES_MAX {
            return Err(Excess::Values.into());
        }
        values.push(value);
    }
    Ok(values)
}

/// An index that counts from the start. It may be out of range on either side.
fn from_start(index: i64, len: usize) -> i64 {
    if index < 0 { index + len as i64 } else { index }
}

/// As [`from_start`], rounded to the range from 0 to `max`.
fn clipped(index: i64, len: usize, max: usize) -> usize {
    from_start(index, len).clamp(0, max as i64) as usize
}

fn append(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    const EVENT: &str = "json.arrappend";
    let values = parse_all(&call.args[3..])?;
    let (key, at) = (call.args[1], PathArg::parse(call.args[2])?);
    if let Some(array) = StoredArray::find(&txn.view(), key, &at.path)? {
        let len = array.append(txn, key, values)?;
        txn.tell(EVENT, key);
        return Ok(at.only(length(len)));
    }
    let mut copies = Copies::of(&values);
    change_arrays(call, txn, EVENT, |elements| {
        copies.add_one()?;
        elements.extend_from_slice(&values);
        Ok(length(elements.len()))
    })
}

fn insert(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (index, values) = (integer(call.args[3])?, parse_all(&call.args[4..])?);
    let mut copies = Copies::of(&values);
    change_arrays(call, txn, "json.arrinsert", |elements| {
        let at = usize::try_from(from_start(index, elements.len()))
            .ok()
            .filter(|at| *at <= elements.len())
            .ok_or(Reply::error("ERR index out of bounds"))?;
        copies.add_one()?;
        elements.splice(at..at, values.iter().cloned());
        Ok(length(elements.len()))
    })
}

fn pop(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let index = match call.args.get(3..).unwrap_or_default() {
        [] => -1,
        [index] => integer(index)?,
        _ => return Err(syntax_error().into()),
    };
    change_arrays(call, txn, "json.arrpop", |elements| {
        let Some(last) = elements.len().checked_sub(1) else {
            return Ok(Reply::Null);
        };
        let popped = elements.remove(clipped(index, elements.len(), last));
        Ok(Reply::bulk(popped.to_text()))
    })
}

fn trim(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (start, stop) = (integer(call.args[3])?, integer(call.args[4])?);
    change_arrays(call, txn, "json.arrtrim", |elements| {
        let kept = rank_range(start, stop, elements.len() as u64);
        elements.truncate(kept.end as usize);
        elements.drain(..elements.len().min(kept.start as usize));
        Ok(length(elements.len()))
    })
}

fn array_length(call: &Call<'_>, view: &View<'_>) -> Answer {
    let arrays = Inspection::new(&call.args[1..], "array")?;
    let lookups = view.lookups();
    if let Some(array) = StoredArray::find(view, arrays.key, &arrays.at.path)? {
        return Ok(arrays.at.only(length(array.len)));
    }
    // The key must count as one hit or miss.
    view.restore_lookups(lookups);
    arrays.run(call, view, |value, _| match value {
        Value::Array(elements) => Ok(Some(length(elements.len()))),
        _ => Ok(None),
    })
}

fn find(call: &Call<'_>, view: &View<'_>) -> Answer {
    let arrays = Inspection {
        without_key: None,
        ..Inspection::new(&call.args[1..3], "array")?
    };
    let wanted = json::parse(call.args[3])?;
    let (start, stop) = match &call.args[4..] {
        [] => (0, 0),
        [start] => (integer(start)?, 0),
        [start, stop] => (integer(start)?, integer(stop)?),
        _ => return Err(syntax_error().into()),
    };
    arrays.run(call, view, |value, evaluator| {
        let Value::Array(elements) = value else {
            return Ok(None);
        };
        let len = elements.len();
        let end = if stop == 0 {
            len
        } else {
            clipped(stop, len, len)
        };
        for (at, element) in elements[..end]
            .iter()
            .enumerate()
            .skip(clipped(start, len, len))
        {
            if evaluator.identical(element, &wanted)? {
                return Ok(Some(length(at)));
            }
        }
        Ok(Some(Reply::Int(-1)))
    })
}
