//! The commands that set, merge and remove values of any type.

use std::convert::Infallible;

use super::document::{Copies, PathArg, length, no_such_key};
use super::excerpt::{Excerpt, Reach};
use super::open::OpenDocuments;
use super::row;
use crate::command::args::{is_word, syntax_error, wrong_arity_of};
use crate::command::table::columns::Family;
use crate::command::table::flag_sets::GROWS;
use crate::command::{Answer, Call, Failure, Spec};
use crate::json::{self, Evaluator, LastStep, Targets, Value};
use crate::keyspace::{self, Expire, Kind, Txn};
use crate::level::WORK_LEVEL;
use crate::resp::{Reply, refusal};

pub(crate) const ROWS: &[Spec] = &Family::Json.rows([
    row(
        Spec::write("json.set", -4, set),
        "key path value [NX | XX]",
        "Sets the values at a path of a document, or adds a member",
    )
    .flags(GROWS),
    row(
        Spec::write("json.mset", -4, mset),
        "key path value [key path value ...]",
        "Sets values in several documents",
    )
    .keys(1, -1, 3)
    .flags(GROWS),
    row(
        Spec::write("json.merge", 4, merge),
        "key path value",
        "Applies a merge patch to the values at a path",
    )
    .flags(GROWS),
    row(
        Spec::write("json.del", -2, delete),
        "key [path]",
        "Removes the values at a path, and the key if nothing is left",
    ),
    row(
        Spec::write("json.forget", -2, delete),
        "key [path]",
        "Equals JSON.DEL",
    ),
    row(
        Spec::write("json.clear", -2, clear),
        "key [path]",
        "Empties the arrays and objects at a path, and sets its numbers to 0",
    ),
]);

/// What a write does, depending on whether its path matches.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Set,
    OnlyCreate,
    OnlyReplace,
    Merge,
}

fn set(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let mut mode = Mode::Set;
    for option in &call.args[4..] {
        mode = match mode {
            Mode::Set if is_word(option, "NX") => Mode::OnlyCreate,
            Mode::Set if is_word(option, "XX") => Mode::OnlyReplace,
            _ if is_word(option, "FPHA") => {
                return refusal("ERR FPHA is not supported");
            }
            _ => return Err(syntax_error().into()),
        };
    }
    put_all(&call.args[1..4], mode, "json.set", txn)
}

fn mset(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    if call.args.len() % 3 != 1 {
        return Err(wrong_arity_of(call.args).into());
    }
    put_all(&call.args[1..], Mode::Set, "json.mset", txn)
}

fn merge(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    put_all(&call.args[1..], Mode::Merge, "json.merge", txn)
}

/// Writes each key, path and value in turn. Replies null if one had no place.
fn put_all(args: &[&[u8]], mode: Mode, event: &'static str, txn: &mut Txn<'_>) -> Answer {
    let (mut evaluator, mut reply) = (Evaluator::at_level(txn.level()), Reply::Ok);
    let mut open = OpenDocuments::default();
    if args.len() > 3 && txn.level() >= WORK_LEVEL {
        args.iter().step_by(3).for_each(|key| open.expect(key));
    }
    for &[key, path, text] in args.as_chunks().0 {
        let put = Put {
            key,
            at: PathArg::parse(path)?,
            text,
            mode,
            event,
        };
        if open.set(txn, key, &put.at.path, text, &mut evaluator)? {
            txn.tell(event, key);
        } else if !put.apply(txn, &mut evaluator)? {
            reply = Reply::Null;
        }
    }
    Ok(reply)
}

struct Put<'a> {
    key: &'a [u8],
    at: PathArg<'a>,
    text: &'a [u8],
    mode: Mode,
    event: &'static str,
}

impl Put<'_> {
    /// Returns whether the value was written.
    fn apply(&self, txn: &mut Txn<'_>, evaluator: &mut Evaluator) -> Result<bool, Failure> {
        let exists = has_document(txn, self.key)?;
        if self.at.path.is_root() && !(exists && self.mode == Mode::Merge) {
            let text = json::compact(self.text)?;
            if self.mode
                == if exists {
                    Mode::OnlyCreate
                } else {
                    Mode::OnlyReplace
                }
            {
                return Ok(false);
            }
            txn.set_document(self.key, &text, Expire::Keep)?;
            txn.tell(self.event, self.key);
            return Ok(true);
        }
        let value = json::parse(self.text)?;
        let Some(mut excerpt) = Excerpt::load(
            &txn.view(),
            self.key,
            &self.at.path,
            Reach::Matches,
            evaluator,
        )?
        else {
            if self.mode == Mode::OnlyReplace {
                return Ok(false);
            }
            return refusal("ERR new objects must be created at the root");
        };
        let targets = excerpt.targets(evaluator)?;
        let is_written = match (targets.len(), self.mode) {
            (0, Mode::OnlyReplace) | (1.., Mode::OnlyCreate) => false,
            (0, _) => self.create(&mut excerpt, &value, evaluator)?,
            _ => {
                self.replace(&mut excerpt.value, &targets, &value, evaluator)?;
                true
            }
        };
        if is_written {
            excerpt.save(txn, self.key, self.event)?;
        }
        Ok(is_written)
    }

    fn replace(
        &self,
        document: &mut Value,
        targets: &Targets,
        value: &Value,
        evaluator: &mut Evaluator,
    ) -> Result<(), Failure> {
        let mut copies = Copies::of(std::slice::from_ref(value));
        targets.change(document, &mut |_, target| {
            copies.add_one()?;
            if self.mode == Mode::Merge {
                evaluator.spend(target.count())?;
                json::merge(target, value);
            } else {
                *target = value.clone();
            }
            Ok(())
        })
    }

    /// Adds the path's last name to the objects before it. Returns whether there were any.
    fn create(
        &self,
        excerpt: &mut Excerpt,
        value: &Value,
        evaluator: &mut Evaluator,
    ) -> Result<bool, Failure> {
        let mut parents = excerpt.path.select_parents(&excerpt.value, evaluator)?;
        let name = match self.at.path.last_step() {
            Some(LastStep::Member(name)) => name,
            Some(LastStep::Element) if parents.iter().any(|it| matches!(it, Value::Array(_))) => {
                return refusal("ERR array index out of range");
            }
            _ => return Ok(false),
        };
        parents.retain(|parent| matches!(parent, Value::Object(_)));
        let targets = Targets::new(&parents);
        let mut copies = Copies::of(std::slice::from_ref(value)).with_name(name);
        targets.change::<Failure>(&mut excerpt.value, &mut |_, parent| {
            copies.add_one()?;
            // A path may select an object twice.
            if let Value::Object(members) = parent
                && members.last().is_none_or(|(last, _)| last != name)
            {
                members.push((name.to_owned(), value.clone()));
            }
            Ok(())
        })?;
        Ok(targets.len() > 0)
    }
}

fn has_document(txn: &Txn<'_>, key: &[u8]) -> Result<bool, keyspace::Failure> {
    match txn.view().peek_kind(key)? {
        None => Ok(false),
        Some(Kind::Json) => Ok(true),
        Some(_) => Err(keyspace::Failure::WrongType),
    }
}

fn delete(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    delete_at(call.args[1], &call.args[2..], false, txn)
}

/// Redis 8 deletes a document that this empties, and earlier versions keep it.
pub(crate) fn delete_at(
    key: &[u8],
    path: &[&[u8]],
    keeps_empty: bool,
    txn: &mut Txn<'_>,
) -> Answer {
    const EVENT: &str = "json.del";
    let at = PathArg::last(path)?;
    if !has_document(txn, key)? {
        return Ok(length(0));
    }
    let mut removed = 1;
    if !at.path.is_root() {
        let evaluator = &mut Evaluator::at_level(txn.level());
        let mut excerpt = Excerpt::load(&txn.view(), key, &at.path, Reach::Parents, evaluator)?
            .ok_or_else(no_such_key)?;
        removed = excerpt.targets(evaluator)?.remove(&mut excerpt.value);
        if removed == 0 {
            return Ok(length(0));
        }
        if keeps_empty || excerpt.location.depth > 0 || excerpt.value.children().next().is_some() {
            excerpt.save(txn, key, EVENT)?;
            return Ok(length(removed));
        }
    }
    txn.delete(key)?;
    txn.tell(EVENT, key);
    Ok(length(removed))
}

fn clear(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (key, at) = (call.args[1], PathArg::last(&call.args[2..])?);
    let evaluator = &mut Evaluator::at_level(txn.level());
    let mut excerpt = Excerpt::load(&txn.view(), key, &at.path, Reach::Matches, evaluator)?
        .ok_or_else(no_such_key)?;
    let targets = excerpt.targets(evaluator)?;
    let mut cleared = 0;
    let Ok(()) = targets.change::<Infallible>(&mut excerpt.value, &mut |_, value| {
        match value {
            Value::Array(elements) if !elements.is_empty() => elements.clear(),
            Value::Object(members) if !members.is_empty() => members.clear(),
            _ if value.as_f64().is_some_and(|number| number != 0.0) => *value = Value::Int(0),
            _ => return Ok(()),
        }
        cleared += 1;
        Ok(())
    });
    if cleared > 0 {
        excerpt.save(txn, key, "json.clear")?;
    }
    Ok(length(cleared))
}
