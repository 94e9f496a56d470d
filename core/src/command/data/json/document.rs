//! What the JSON commands share: paths as arguments, storing, and replies by match.

use std::fmt::Display;

use super::excerpt::{Excerpt, Reach};
use crate::allowance;
use crate::command::args::{printable, syntax_error};
use crate::command::reply::bounded_array::BoundedArray;
use crate::command::{Answer, Call, Failure};
use crate::json::{
    Evaluator, Excess, Format, ParseError, Path, PathError, TEXT_BYTES_MAX, VALUES_MAX, Value,
    Writer,
};
use crate::keyspace::{Expire, Txn, View};
use crate::resp::Reply;
use crate::result_limit::ResultSize;

/// The most bytes of a path that an error repeats.
const SHOWN_BYTES_MAX: usize = 128;

/// Moving this many elements of an array counts as much as visiting one.
const MOVES_PER_VISIT: usize = 8;

fn refusal(error: impl Display) -> Failure {
    Reply::error(format!("ERR {error}")).into()
}

impl From<PathError> for Failure {
    fn from(error: PathError) -> Self {
        refusal(error)
    }
}

impl From<ParseError> for Failure {
    fn from(error: ParseError) -> Self {
        refusal(error)
    }
}

impl From<Excess> for Failure {
    fn from(error: Excess) -> Self {
        refusal(error)
    }
}

pub(super) fn no_such_key() -> Failure {
    refusal("could not perform this operation on a key that doesn't exist")
}

/// A path as a command was given it.
pub(super) struct PathArg<'a> {
    pub(super) text: &'a [u8],
    pub(super) path: Path,
}

impl<'a> PathArg<'a> {
    pub(super) fn parse(text: &'a [u8]) -> Result<Self, Failure> {
        let path = Path::parse(text)?;
        Ok(PathArg { text, path })
    }

    /// The optional path that ends a command. The default is the legacy root, in RESP3 too.
    pub(super) fn last(rest: &[&'a [u8]]) -> Result<Self, Failure> {
        match rest {
            [] => PathArg::parse(b"."),
            [text] => PathArg::parse(text),
            _ => Err(syntax_error().into()),
        }
    }

    /// The reply for a path that has one match.
    pub(super) fn only(&self, reply: Reply) -> Reply {
        if self.path.is_legacy() {
            reply
        } else {
            Reply::Array(vec![reply])
        }
    }

    /// The error for a path without a match. Redis shows a legacy path in its `$` form.
    pub(super) fn missing(&self, addition: &str) -> Failure {
        let (start, text) = match self.text {
            b"." => ("$", &[][..]),
            text if !self.path.is_legacy() => ("", text),
            text @ [b'.', ..] => ("$", text),
            text => ("$.", text),
        };
        let shown = printable(&text[..text.len().min(SHOWN_BYTES_MAX)]);
        refusal(format!("Path '{start}{shown}' does not exist{addition}"))
    }
}

/// Stores a changed document, which keeps its expiry.
pub(super) fn store(txn: &mut Txn<'_>, key: &[u8], document: &Value) -> Result<(), Failure> {
    document.check_shape()?;
    let mut writer = Writer::new(Format::default(), TEXT_BYTES_MAX);
    writer.value(document).map_err(|_| Excess::Bytes)?;
    store_text(txn, key, &writer.finish())
}

/// The same for text that is within the limits.
pub(super) fn store_text(txn: &mut Txn<'_>, key: &[u8], text: &[u8]) -> Result<(), Failure> {
    // A short command rewrites a whole document, so the entry's own size bounds nothing. An
    // import cannot send fewer commands at a time.
    if !txn.is_replica() {
        ResultSize::new(0, text.len() as u64)?.charge(txn)?;
    }
    Ok(txn.set_document(key, text, Expire::Keep)?)
}

/// Stops a command before its copies of an argument outgrow any document.
pub(super) struct Copies {
    bytes: usize,
    values: usize,
    count: usize,
}

impl Copies {
    pub(super) fn of(values: &[Value]) -> Self {
        Copies {
            bytes: values.iter().map(|value| value.to_text().len()).sum(),
            values: values.iter().map(Value::count).sum(),
            count: 0,
        }
    }

    /// Counts a name that goes with each copy.
    pub(super) fn with_name(mut self, name: &str) -> Self {
        self.bytes += name.len();
        self
    }

    pub(super) fn add_one(&mut self) -> Result<(), Excess> {
        self.count += 1;
        if self.count.saturating_mul(self.bytes) > TEXT_BYTES_MAX || allowance::reserve(0).is_err()
        {
            return Err(Excess::Bytes);
        }
        if self.count.saturating_mul(self.values) > VALUES_MAX {
            return Err(Excess::Values);
        }
        Ok(())
    }
}

/// A write that changes each match of one type.
pub(super) struct Change<'a> {
    pub(super) key: &'a [u8],
    pub(super) at: PathArg<'a>,
    pub(super) event: &'static str,
    /// Ends the error for a legacy path that matches nothing of the type.
    pub(super) mismatch: &'static str,
}

/// The reply for one match, or `None` if it has another type.
pub(super) type Outcome = Result<Option<Reply>, Failure>;

impl Change<'_> {
    /// Replies as the kind of path requires. `change` replies null if it leaves a value as it is.
    pub(super) fn apply(
        self,
        txn: &mut Txn<'_>,
        change: impl FnMut(&mut Value) -> Outcome,
    ) -> Answer {
        let outcomes = self.outcomes(txn, change)?;
        if self.at.path.is_legacy() {
            return Ok(outcomes.into_iter().flatten().last().unwrap_or(Reply::Null));
        }
        Ok(listed(outcomes))
    }

    /// As [`Self::apply`], with all replies for either kind of path.
    pub(super) fn apply_listing(
        self,
        txn: &mut Txn<'_>,
        change: impl FnMut(&mut Value) -> Outcome,
    ) -> Answer {
        self.outcomes(txn, change).map(listed)
    }

    fn outcomes(
        &self,
        txn: &mut Txn<'_>,
        mut change: impl FnMut(&mut Value) -> Outcome,
    ) -> Result<Vec<Option<Reply>>, Failure> {
        let evaluator = &mut Evaluator::at_level(txn.level());
        let mut excerpt = Excerpt::load(
            &txn.view(),
            self.key,
            &self.at.path,
            Reach::Matches,
            evaluator,
        )?
        .ok_or_else(no_such_key)?;
        let targets = excerpt.targets(evaluator)?;
        let mut outcomes = vec![None; targets.len()];
        targets.change::<Failure>(&mut excerpt.value, &mut |position, value| {
            if let Value::Array(elements) = value {
                evaluator.spend(elements.len() / MOVES_PER_VISIT)?;
            }
            outcomes[position] = change(value)?;
            Ok(())
        })?;
        if self.at.path.is_legacy() && outcomes.iter().all(Option::is_none) {
            return Err(self.at.missing(self.mismatch));
        }
        if outcomes.iter().flatten().any(|reply| *reply != Reply::Null) {
            excerpt.save(txn, self.key, self.event)?;
        }
        Ok(outcomes)
    }
}

fn listed(outcomes: Vec<Option<Reply>>) -> Reply {
    let or_null = |outcome: Option<Reply>| outcome.unwrap_or(Reply::Null);
    Reply::Array(outcomes.into_iter().map(or_null).collect())
}

/// A read that describes each match of one type. The commands differ in what absence means.
pub(super) struct Inspection<'a> {
    pub(super) key: &'a [u8],
    pub(super) at: PathArg<'a>,
    /// The type, for the error of a legacy path.
    pub(super) expected: &'static str,
    /// The reply if the key is absent; `None` is an error.
    pub(super) without_key: Option<Reply>,
    /// The reply if a legacy path has no match; `None` is an error.
    pub(super) without_match: Option<Reply>,
}

impl<'a> Inspection<'a> {
    /// The usual one, for `key [path]`: an absent key is null for a legacy path.
    pub(super) fn new(args: &[&'a [u8]], expected: &'static str) -> Result<Self, Failure> {
        let at = PathArg::last(&args[1..])?;
        Ok(Inspection {
            key: args[0],
            expected,
            without_key: at.path.is_legacy().then_some(Reply::Null),
            without_match: None,
            at,
        })
    }

    pub(super) fn run(
        self,
        call: &Call<'_>,
        view: &View<'_>,
        mut describe: impl FnMut(&Value, &mut Evaluator) -> Outcome,
    ) -> Answer {
        let evaluator = &mut Evaluator::at_level(view.level());
        let Some(excerpt) =
            Excerpt::load(view, self.key, &self.at.path, Reach::Matches, evaluator)?
        else {
            return self.without_key.ok_or_else(no_such_key);
        };
        let matches = excerpt.matches(evaluator)?;
        if !self.at.path.is_legacy() {
            let reply = |value| Ok(describe(value, evaluator)?.unwrap_or(Reply::Null));
            return BoundedArray::collect(call, matches.into_iter().map(reply));
        }
        let Some(first) = matches.first() else {
            return self.without_match.ok_or_else(|| self.at.missing(""));
        };
        describe(first, evaluator)?.ok_or_else(|| wrong_type(self.expected, first))
    }
}

pub(super) fn wrong_type(expected: &str, found: &Value) -> Failure {
    let found = found.type_name();
    Reply::error(format!(
        "WRONGTYPE wrong type of path value - expected {expected} but found {found}"
    ))
    .into()
}

pub(super) fn length(len: usize) -> Reply {
    Reply::Int(len as i64)
}

/// A number as RESP3 has it.
pub(super) fn number_reply(value: &Value) -> Option<Reply> {
    match *value {
        Value::Int(number) => Some(Reply::Int(number)),
        Value::UInt(number) => Some(Reply::BigNumber(number.to_string())),
        Value::Float(number) => Some(Reply::Double(number)),
        _ => None,
    }
}
