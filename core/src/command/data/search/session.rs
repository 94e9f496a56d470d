//! The commands of search that read no data: FT.CURSOR and FT.CONFIG.

use crate::command::args::{is_word, syntax_error};
use crate::command::replicated::acl::{Categories, User};
use crate::command::session::effect::{Effect, ok};
use crate::command::table::columns::Family;
use crate::command::table::container;
use crate::command::table::flag_sets::NOSCRIPT;
use crate::command::{Action, Flags, Spec};
use crate::resp::number::parse_int;
use crate::resp::{Protocol, Reply, glob, refusal};
use crate::search::DEFAULT_TIME;
use crate::search::cursor::{IDLE_MS_MAX, Paging};
use crate::search::request::RESULTS_MAX;

pub(crate) const ROWS: &[Spec] = &Family::Search.rows([
    container::row("ft.cursor", CURSOR)
        .flags(Flags::ENDS_BATCH)
        .about("1.1.0", "", "Commands about the cursors of aggregations"),
    container::row("ft.config", CONFIG).about("1.0.0", "", "Commands about the settings of search"),
]);

const CURSOR: &[Spec] = &Family::Search.rows([
    cursor_row("ft.cursor|read", -4).about(
        "1.1.0",
        "name cursor [COUNT count]",
        "Returns the next rows of a cursor",
    ),
    cursor_row("ft.cursor|del", 4).about("1.1.0", "name cursor", "Closes a cursor"),
    container::help("ft.cursor|help", "1.1.0"),
]);

const CONFIG: &[Spec] = &Family::Search.rows([
    Spec::node("ft.config|get", 3, |args| {
        Some(Ok(Action::SearchSettings(named_settings(args[2]))))
    })
    .about("1.0.0", "pattern", "Returns the fixed settings of search"),
    Spec::session("ft.config|set", 4, set_setting).about(
        "1.0.0",
        "name value",
        "Succeeds if a setting has this value already",
    ),
    container::help("ft.config|help", "1.0.0"),
]);

const fn cursor_row(name: &'static str, arity: i32) -> Spec {
    Spec::node(name, arity, |args| {
        Some(parse_cursor(args).map(Action::Cursor))
    })
    .flags(NOSCRIPT)
    .categories(Categories::READ, Categories::NONE)
}

#[derive(Debug)]
pub enum CursorRequest {
    /// Without a count, a page is as long as the last one.
    Read {
        id: u64,
        count: Option<usize>,
    },
    Delete {
        id: u64,
    },
}

fn parse_cursor(args: &[&[u8]]) -> Result<CursorRequest, Reply> {
    let number = |text| parse_int(text).and_then(|number| u64::try_from(number).ok());
    let id = number(args[3]).ok_or(Reply::error("Bad cursor ID"))?;
    let count = match args[4..] {
        [] if is_word(args[1], "DEL") => return Ok(CursorRequest::Delete { id }),
        [] => 0,
        [option, count] if is_word(option, "COUNT") => {
            number(count).ok_or(Reply::error("Bad value for COUNT"))?
        }
        _ => return Err(syntax_error()),
    };
    Ok(CursorRequest::Read {
        id,
        count: (count > 0).then_some(count as usize),
    })
}

/// Fails if the user has lost its access to the index since it opened the cursor.
pub fn check_cursor_access(user: Option<&User>, paging: &Paging) -> Result<(), Reply> {
    super::query::check_user(user, super::query::CURSOR_READ, &paging.schema)
}

/// Redis's settings, with the values that describe kvd.
fn settings() -> [(&'static str, String); 10] {
    [
        ("CURSOR_MAX_IDLE", IDLE_MS_MAX.to_string()),
        ("DEFAULT_DIALECT", "1".into()),
        ("DEFAULT_SCORER", "BM25STD".into()),
        ("MAXAGGREGATERESULTS", RESULTS_MAX.to_string()),
        ("MAXEXPANSIONS", i32::MAX.to_string()),
        ("MAXPREFIXEXPANSIONS", i32::MAX.to_string()),
        ("MAXSEARCHRESULTS", RESULTS_MAX.to_string()),
        ("MINPREFIX", "1".into()),
        ("ON_TIMEOUT", "fail".into()),
        ("TIMEOUT", DEFAULT_TIME.as_millis().to_string()),
    ]
}

fn named_settings(pattern: &[u8]) -> Vec<(Reply, Reply)> {
    let named = settings()
        .into_iter()
        .filter(|(name, _)| glob::matches(pattern, name.as_bytes(), true));
    named
        .map(|(name, value)| (Reply::bulk(name), Reply::bulk(value)))
        .collect()
}

/// The reply of FT.CONFIG GET. In RESP2 each pair is an array.
pub fn settings_reply(pairs: Vec<(Reply, Reply)>, protocol: Protocol) -> Reply {
    match protocol {
        Protocol::Resp3 => Reply::Map(pairs),
        Protocol::Resp2 => Reply::Array(
            pairs
                .into_iter()
                .map(|(name, value)| Reply::Array(vec![name, value]))
                .collect(),
        ),
    }
}

fn set_setting(args: &[&[u8]]) -> Result<Effect, Reply> {
    if !settings()
        .iter()
        .any(|(name, value)| is_word(args[2], name) && is_word(args[3], value))
    {
        return refusal("ERR the settings of search are fixed; give the option with each query");
    }
    ok(Reply::Ok)
}
