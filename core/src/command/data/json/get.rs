//! JSON.GET and JSON.MGET, which reply with JSON text.

use std::collections::BTreeSet;

use super::document::PathArg;
use super::excerpt::{Cutting, Reach};
use super::row;
use crate::command::args::{is_word, take};
use crate::command::reply::range_reply::{RangeReply, Written, range_read, streamed_read};
use crate::command::table::columns::Family;
use crate::command::table::flag_sets::COSTLY;
use crate::command::{Call, Failure, INLINE_RANGE_BYTES_MAX, Spec, too_long};
use crate::json::{Evaluator, Format, TooLong, Value, Writer};
use crate::keyspace::{self, View};
use crate::resp::{Reply, refusal};

pub(crate) const ROWS: &[Spec] = &Family::Json.rows([
    row(
        range_read!("json.get", -2, get),
        "key [INDENT indent] [NEWLINE newline] [SPACE space] [NOESCAPE] [path [path ...]]",
        "Returns the values at paths of a document, as JSON",
    ),
    row(
        streamed_read!("json.mget", -3, mget),
        "key [key ...] path",
        "Returns the values at a path of several documents, as JSON",
    )
    .keys(1, -2, 1)
    .flags(COSTLY),
]);

/// The most paths of one JSON.GET. A parsed path is many times larger than its text.
const PATHS_MAX: usize = 1 << 16;

/// The most bytes of all those paths, for the same reason.
const PATHS_BYTES_MAX: usize = 1 << 20;

/// What to return of a document.
struct Query<'a> {
    format: Format<'a>,
    /// At least one.
    paths: Vec<PathArg<'a>>,
}

/// Why a key has no text for a query.
enum Absence<'q> {
    Key,
    WrongType,
    /// This legacy path matches nothing.
    Match(&'q PathArg<'q>),
}

impl<'a> Query<'a> {
    fn parse(mut args: &[&'a [u8]]) -> Result<Self, Failure> {
        if args.len() > PATHS_MAX {
            return refusal(format!("ERR more than {PATHS_MAX} paths"));
        }
        let (mut format, mut paths, mut bytes) = (Format::default(), Vec::new(), 0);
        while let Some(&arg) = args.split_off_first() {
            if is_word(arg, "INDENT") {
                [format.indent] = take(&mut args)?;
            } else if is_word(arg, "NEWLINE") {
                [format.newline] = take(&mut args)?;
            } else if is_word(arg, "SPACE") {
                [format.space] = take(&mut args)?;
            } else if is_word(arg, "FORMAT") && !args.is_empty() {
                return refusal("ERR FORMAT is not supported");
            } else if !is_word(arg, "NOESCAPE") {
                paths.push(PathArg::parse(arg)?);
                bytes += arg.len();
            }
            if bytes > PATHS_BYTES_MAX {
                let text = format!("ERR the paths are longer than {PATHS_BYTES_MAX} bytes");
                return refusal(text);
            }
        }
        if paths.is_empty() {
            paths.push(PathArg::last(&[])?);
        }
        Ok(Query { format, paths })
    }

    /// Writes the text for `key` to `reply`, or says why there is none.
    fn write(
        &self,
        key: &[u8],
        (call, view): (&Call<'_>, &View<'_>),
        evaluator: &mut Evaluator,
        reply: &mut RangeReply<'_>,
    ) -> Result<Option<Absence<'_>>, Failure> {
        let is_legacy = self.paths.iter().all(|at| at.path.is_legacy());
        let is_whole = matches!(&self.paths[..], [at] if at.path.is_root())
            && self.format == Format::default();
        let first = &self.paths[0].path;
        let reach = if self.paths.len() == 1 {
            Reach::Matches
        } else {
            Reach::Root
        };
        let found = view.document(key, |stored| match (is_whole, is_legacy) {
            // With little room this runs on an I/O thread, which must not parse a large document.
            _ if stored.len() > call.room => Err(too_long().into()),
            (true, true) => reply.bulk(stored).map(|()| None),
            (true, false) => reply.bulk(&[b"[", stored, b"]"].concat()).map(|()| None),
            (false, _) => Ok(Some(Cutting::new(stored, first, reach, view.level()))),
        });
        let stored = match found {
            Ok(Some(stored)) => stored?,
            Ok(None) => return Ok(Some(Absence::Key)),
            Err(keyspace::Failure::WrongType) => return Ok(Some(Absence::WrongType)),
            Err(failure) => return Err(failure.into()),
        };
        let Some(stored) = stored else {
            return Ok(None);
        };
        let excerpt = stored.parse(first, evaluator)?;
        let (mut selections, mut seen) = (Vec::new(), BTreeSet::new());
        for at in self.paths.iter().filter(|at| seen.insert(at.text)) {
            let path = if reach == Reach::Root {
                &at.path
            } else {
                &excerpt.path
            };
            let matches = path.select_with(&excerpt.value, evaluator)?;
            if is_legacy && matches.is_empty() {
                return Ok(Some(Absence::Match(at)));
            }
            selections.push((str::from_utf8(at.text).unwrap_or_default(), matches));
        }
        let write = |writer: &mut Writer<'_>, matches: &[&Value]| {
            if is_legacy {
                writer.value(matches[0])
            } else {
                writer.array(matches.iter().copied())
            }
        };
        let text = |mut writer: Writer<'_>| {
            let members = selections.iter().map(|(name, all)| (*name, &all[..]));
            let written = match self.paths.len() {
                1 => write(&mut writer, &selections[0].1),
                _ => writer.object(members, write),
            };
            written
                .map(|()| writer.finish())
                .map_err(|TooLong| too_long())
        };
        if self.format != Format::default() {
            text(Writer::measuring(self.format, call.room))?;
        }
        reply
            .bulk(&text(Writer::new(self.format, call.room))?)
            .map(|()| None)
    }
}

fn get(call: &Call<'_>, view: &View<'_>, reply: &mut RangeReply<'_>) -> Written {
    let query = Query::parse(&call.args[2..])?;
    // Other paths may take long even in a small document, so they start again on a worker.
    if call.room <= INLINE_RANGE_BYTES_MAX && !query.paths.iter().all(|at| at.path.is_direct()) {
        return Err(too_long().into());
    }
    match query.write(
        call.args[1],
        (call, view),
        &mut Evaluator::at_level(view.level()),
        reply,
    )? {
        None => Ok(()),
        Some(Absence::Key) => reply.element(Reply::Null),
        Some(Absence::WrongType) => Err(keyspace::Failure::WrongType.into()),
        Some(Absence::Match(at)) => Err(at.missing("")),
    }
}

fn mget(call: &Call<'_>, view: &View<'_>, reply: &mut RangeReply<'_>) -> Written {
    let (keys, path) = call.args[1..].split_at(call.args.len() - 2);
    let query = Query {
        format: Format::default(),
        paths: vec![PathArg::last(path)?],
    };
    let mut evaluator = Evaluator::at_level(view.level());
    reply.array(keys.len() as u64)?;
    for key in keys {
        if query
            .write(key, (call, view), &mut evaluator, reply)?
            .is_some()
        {
            reply.element(Reply::Null)?;
        }
    }
    Ok(())
}
