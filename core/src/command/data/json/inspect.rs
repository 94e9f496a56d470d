//! The commands that describe a document's values: their types, members and sizes.

use super::document::{Inspection, length, number_reply};
use super::row;
use crate::command::args::owned;
use crate::command::reply::bounded_array::BoundedArray;
use crate::command::table::columns::{Family, Shape};
use crate::command::table::container;
use crate::command::table::flag_sets::COSTLY;
use crate::command::{Answer, Call, Spec};
use crate::json::Value;
use crate::keyspace::View;
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] = &Family::Json.rows([
    row(
        Spec::read("json.type", -2, types),
        "key [path]",
        "Returns the types of the values at a path",
    )
    .shape(Shape::Unwrapped)
    .flags(COSTLY),
    row(
        Spec::read("json.objkeys", -2, names),
        "key [path]",
        "Returns the names of the members of the objects at a path",
    )
    .flags(COSTLY),
    row(
        Spec::read("json.objlen", -2, object_length),
        "key [path]",
        "Returns the numbers of members of the objects at a path",
    )
    .flags(COSTLY),
    row(
        Spec::read("json.resp", -2, resp),
        "key [path]",
        "Returns the values at a path as nested replies",
    )
    .flags(COSTLY),
    container::row("json.debug", DEBUG).about("8.0.0", "", "Commands that inspect documents"),
]);

const DEBUG: &[Spec] = &Family::Json.rows([
    row(
        Spec::read("json.debug|memory", -3, sizes),
        "key [path]",
        "Returns the stored sizes of the values at a path, in bytes",
    )
    .keys(2, 2, 1)
    .flags(COSTLY),
    container::help("json.debug|help", "8.0.0"),
]);

fn types(call: &Call<'_>, view: &View<'_>) -> Answer {
    let values = Inspection {
        without_key: Some(Reply::Null),
        without_match: Some(Reply::Null),
        ..Inspection::new(&call.args[1..], "any type")?
    };
    let reply = values.run(call, view, |value, _| {
        Ok(Some(Reply::bulk(value.type_name())))
    })?;
    Ok(Reply::Array(vec![reply]))
}

fn inspect_objects(
    call: &Call<'_>,
    view: &View<'_>,
    describe: impl Fn(&[(String, Value)]) -> Answer,
) -> Answer {
    let objects = Inspection {
        without_match: Some(Reply::Null),
        ..Inspection::new(&call.args[1..], "object")?
    };
    objects.run(call, view, |value, _| match value {
        Value::Object(members) => describe(members).map(Some),
        _ => Ok(None),
    })
}

fn names(call: &Call<'_>, view: &View<'_>) -> Answer {
    inspect_objects(call, view, |members| {
        BoundedArray::collect(call, members.iter().map(|(name, _)| Ok(text(name))))
    })
}

fn object_length(call: &Call<'_>, view: &View<'_>) -> Answer {
    inspect_objects(call, view, |members| Ok(length(members.len())))
}

fn resp(call: &Call<'_>, view: &View<'_>) -> Answer {
    let values = Inspection {
        without_key: Some(Reply::Null),
        ..Inspection::new(&call.args[1..], "any type")?
    };
    values.run(call, view, |value, _| Ok(Some(nested_reply(value))))
}

/// An array or object starts with its opening bracket. The limits of a document bound the size.
fn nested_reply(value: &Value) -> Reply {
    match value {
        Value::Bool(truth) => Reply::simple(if *truth { "true" } else { "false" }),
        Value::String(string) => text(string),
        Value::Array(elements) => {
            let parts = elements.iter().map(nested_reply);
            Reply::Array([Reply::simple("[")].into_iter().chain(parts).collect())
        }
        Value::Object(members) => {
            let parts =
                (members.iter()).flat_map(|(name, value)| [text(name), nested_reply(value)]);
            Reply::Array([Reply::simple("{")].into_iter().chain(parts).collect())
        }
        _ => number_reply(value).unwrap_or(Reply::Null),
    }
}

fn text(string: &str) -> Reply {
    Reply::Bulk(owned(string.as_bytes()))
}

fn sizes(call: &Call<'_>, view: &View<'_>) -> Answer {
    let mut values = Inspection::new(&call.args[2..], "any type")?;
    values.without_key = Some(if values.at.path.is_legacy() {
        length(0)
    } else {
        Reply::Array(Vec::new())
    });
    values.run(call, view, |value, evaluator| {
        let bytes = value.to_text().len();
        evaluator.spend_on_text(bytes)?;
        Ok(Some(length(bytes)))
    })
}
