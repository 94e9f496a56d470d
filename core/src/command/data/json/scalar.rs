//! The commands on a document's numbers, booleans and strings.

use super::document::{Change, Copies, Inspection, PathArg, length, number_reply, wrong_type};
use super::row;
use crate::command::table::columns::{Family, Shape};
use crate::command::table::flag_sets::{COSTLY, GROWS};
use crate::command::{Answer, Call, Spec};
use crate::json::{self, Path, Value};
use crate::keyspace::{Txn, View};
use crate::resp::{Reply, refusal};

pub(crate) const ROWS: &[Spec] = &Family::Json.rows([
    row(
        Spec::write("json.numincrby", 4, |call, txn| calculate(call, txn, &ADD)),
        "key path value",
        "Adds to the numbers at a path",
    )
    .shape(Shape::JsonNumbers),
    row(
        Spec::write("json.nummultby", 4, |call, txn| {
            calculate(call, txn, &MULTIPLY)
        }),
        "key path value",
        "Multiplies the numbers at a path",
    )
    .shape(Shape::JsonNumbers),
    row(
        Spec::write("json.numpowby", 4, |call, txn| calculate(call, txn, &RAISE)),
        "key path value",
        "Raises the numbers at a path to a power",
    )
    .shape(Shape::JsonNumbers),
    row(
        Spec::write("json.toggle", -2, toggle),
        "key [path]",
        "Negates the booleans at a path",
    ),
    row(
        Spec::write("json.strappend", -3, append),
        "key [path] value",
        "Appends a JSON string to the strings at a path",
    )
    .flags(GROWS),
    row(
        Spec::read("json.strlen", -2, string_length),
        "key [path]",
        "Returns the lengths of the strings at a path, in bytes",
    )
    .flags(COSTLY),
]);

/// Two integers give an integer if the result is one and fits into 64 bits. All else gives a float.
struct Operation {
    event: &'static str,
    on_integers: fn(i128, i128) -> Option<i128>,
    on_floats: fn(f64, f64) -> f64,
}

const ADD: Operation = Operation {
    event: "json.numincrby",
    on_integers: i128::checked_add,
    on_floats: |left, right| left + right,
};

const MULTIPLY: Operation = Operation {
    event: "json.nummultby",
    on_integers: i128::checked_mul,
    on_floats: |left, right| left * right,
};

const RAISE: Operation = Operation {
    event: "json.numpowby",
    on_integers: |base, exponent| base.checked_pow(exponent.try_into().ok()?),
    // The platform's own function may round differently on another member.
    on_floats: libm::pow,
};

impl Operation {
    /// `None` unless both are numbers. The result may not be finite.
    fn of(&self, left: &Value, right: &Value) -> Option<Value> {
        let exact = || Value::integer((self.on_integers)(left.as_integer()?, right.as_integer()?)?);
        exact().or_else(|| {
            Some(Value::Float((self.on_floats)(
                left.as_f64()?,
                right.as_f64()?,
            )))
        })
    }
}

fn calculate(call: &Call<'_>, txn: &mut Txn<'_>, operation: &Operation) -> Answer {
    let change = Change {
        key: call.args[1],
        at: PathArg::parse(call.args[2])?,
        event: operation.event,
        mismatch: " or does not contains a number",
    };
    let operand = json::parse(call.args[3])?;
    if operand.as_f64().is_none() {
        return refusal("ERR bad input number");
    }
    change.apply_listing(txn, |value| match operation.of(value, &operand) {
        None => Ok(None),
        Some(Value::Float(result)) if !result.is_finite() => refusal("ERR result is not a number"),
        Some(result) => {
            *value = result;
            Ok(number_reply(value))
        }
    })
}

/// The RESP2 reply of a calculation: the results as JSON, or only the last for a legacy path.
pub(crate) fn numbers_as_text(path: &[u8], results: &[Reply]) -> Reply {
    let mut values = results.iter().map(|result| match result {
        Reply::Int(number) => Value::Int(*number),
        Reply::BigNumber(digits) => digits.parse().map_or(Value::Null, Value::UInt),
        Reply::Double(number) => Value::Float(*number),
        _ => Value::Null,
    });
    let value = if Path::is_legacy_text(path) {
        let last = values.rfind(|value| *value != Value::Null);
        last.unwrap_or(Value::Null)
    } else {
        Value::Array(values.collect())
    };
    Reply::bulk(value.to_text())
}

fn toggle(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let change = Change {
        key: call.args[1],
        at: PathArg::last(&call.args[2..])?,
        event: "json.toggle",
        mismatch: " or not a bool",
    };
    let is_legacy = change.at.path.is_legacy();
    change.apply(txn, |value| {
        let Value::Bool(truth) = value else {
            return Ok(None);
        };
        *truth = !*truth;
        Ok(Some(if is_legacy {
            Reply::bulk(truth.to_string())
        } else {
            Reply::Int((*truth).into())
        }))
    })
}

fn append(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let last = call.args.len() - 1;
    let change = Change {
        key: call.args[1],
        at: PathArg::last(&call.args[2..last])?,
        event: "json.strappend",
        mismatch: " or not a string",
    };
    let argument = json::parse(call.args[last])?;
    let Value::String(suffix) = &argument else {
        return Err(wrong_type("string", &argument));
    };
    let mut copies = Copies::of(std::slice::from_ref(&argument));
    change.apply(txn, |value| {
        let Value::String(string) = value else {
            return Ok(None);
        };
        copies.add_one()?;
        string.push_str(suffix);
        Ok(Some(length(string.len())))
    })
}

fn string_length(call: &Call<'_>, view: &View<'_>) -> Answer {
    Inspection::new(&call.args[1..], "string")?.run(call, view, |value, _| match value {
        Value::String(string) => Ok(Some(length(string.len()))),
        _ => Ok(None),
    })
}
