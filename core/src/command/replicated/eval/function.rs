//! The subcommands of FUNCTION.

use super::{
    Catalog, FunctionInfo, Request, ScriptOperation, kill, libraries, library_code, on_any_node,
    on_leader, parse_name,
};
use crate::command::args::{error, is_flush_mode, is_word, printable, wrong_subcommand};
use crate::command::table::columns::Family;
use crate::command::table::container::help;
use crate::command::table::flag_sets::{COSTLY, GROWS, NOSCRIPT};
use crate::command::{Action, Answer, Call, Flags, Spec};
use crate::keyspace::libraries::library_codes;
use crate::keyspace::{Txn, View};
use crate::rdb::libraries::encode_libraries;
use crate::resp::{Reply, glob, refusal};

const BY_FUNCTIONS: &str = "O(N) with N functions";
const BY_CODE: &str = "O(N) with N bytes of code";

pub(super) const ROWS: &[Spec] = &Family::Scripting.rows([
    Spec::write("function|delete", 3, delete)
        .flags(NOSCRIPT)
        .complexity(BY_FUNCTIONS)
        .about(
            "7.0.0",
            "library-name",
            "Deletes a library with its functions",
        ),
    Spec::read("function|dump", 2, dump)
        .unclassified()
        .flags(NOSCRIPT.with(COSTLY))
        .complexity(BY_CODE)
        .about(
            "7.0.0",
            "",
            "Serializes all libraries for FUNCTION RESTORE in kvd or Redis",
        ),
    Spec::write("function|flush", -2, flush)
        .flags(NOSCRIPT)
        .complexity(BY_FUNCTIONS)
        .about("7.0.0", "[ASYNC | SYNC]", "Deletes all libraries"),
    kill("function|kill", |_| {
        Some(Ok(Action::KillScript { function: true }))
    })
    .flags(Flags::ENDS_BATCH)
    .about(
        "7.0.0",
        "",
        "Aborts a running function and discards its writes",
    ),
    Spec::read("function|list", -2, list)
        .unclassified()
        .flags(NOSCRIPT.with(COSTLY))
        .complexity(BY_FUNCTIONS)
        .about(
            "7.0.0",
            "[LIBRARYNAME pattern] [WITHCODE]",
            "Lists libraries and their functions",
        ),
    on_leader("function|load", -3)
        .script(ScriptOperation::LoadLibrary)
        .flags(GROWS)
        .complexity(BY_CODE)
        .about("7.0.0", "[REPLACE] code", "Adds a library on all members"),
    on_leader("function|restore", -3)
        .script(ScriptOperation::Restore)
        .flags(GROWS)
        .complexity(BY_CODE)
        .about(
            "7.0.0",
            "serialized-value [FLUSH | APPEND | REPLACE]",
            "Adds the libraries of a FUNCTION DUMP",
        ),
    on_any_node("function|stats", 2)
        .script(ScriptOperation::Stats)
        .unclassified()
        .flags(Flags::ALLOW_BUSY)
        .complexity(BY_FUNCTIONS)
        .about(
            "7.0.0",
            "",
            "Counts libraries and shows the function that this node is running",
        ),
    help("function|help", "7.0.0"),
]);

/// What FUNCTION RESTORE does with the existing libraries.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum RestorePolicy {
    Append,
    Replace,
    Flush,
}

pub(super) fn parse_load<'a>(args: &[&'a [u8]]) -> Result<Request<'a>, Reply> {
    let (options, code) = (&args[2..args.len() - 1], args[args.len() - 1]);
    match options.iter().find(|option| !is_word(option, "REPLACE")) {
        Some(option) => error(format!("ERR Unknown option given: {}", printable(option))),
        None => Ok(Request::LoadLibrary {
            code,
            replace: !options.is_empty(),
        }),
    }
}

pub(super) fn parse_restore<'a>(args: &[&'a [u8]]) -> Result<Request<'a>, Reply> {
    let policy = match args[3..] {
        [] => RestorePolicy::Append,
        [policy] if is_word(policy, "APPEND") => RestorePolicy::Append,
        [policy] if is_word(policy, "REPLACE") => RestorePolicy::Replace,
        [policy] if is_word(policy, "FLUSH") => RestorePolicy::Flush,
        [_] => {
            return error(
                "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
            );
        }
        _ => return Err(wrong_subcommand("FUNCTION", args[1])),
    };
    Ok(Request::Restore {
        payload: args[2],
        policy,
    })
}

fn delete(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    match parse_name(call.args[2]) {
        Ok(name) if Catalog::new(txn, &mut |_, _| {}).remove_library(name)? => Ok(Reply::Ok),
        _ => refusal("ERR Library not found"),
    }
}

fn flush(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    if call.args.len() > 3 {
        return Err(wrong_subcommand("FUNCTION", call.args[1]).into());
    }
    if !is_flush_mode(&call.args[2..]) {
        return refusal("ERR FUNCTION FLUSH only supports SYNC|ASYNC option");
    }
    Catalog::new(txn, &mut |_, _| {}).remove_libraries()?;
    Ok(Reply::Ok)
}

fn dump(_: &Call<'_>, view: &View<'_>) -> Answer {
    Ok(Reply::bulk(encode_libraries(&library_codes(view)?)))
}

fn list(call: &Call<'_>, view: &View<'_>) -> Answer {
    let (mut pattern, mut with_code, mut options) = (None, false, call.args[2..].iter());
    while let Some(option) = options.next() {
        if !with_code && is_word(option, "WITHCODE") {
            with_code = true;
        } else if pattern.is_none() && is_word(option, "LIBRARYNAME") {
            pattern = Some(
                options
                    .next()
                    .ok_or(Reply::error("ERR library name argument was not given"))?,
            );
        } else {
            return refusal(format!("ERR Unknown argument {}", printable(option)));
        }
    }
    let mut listed = Vec::new();
    for library in libraries(view)? {
        if pattern.is_some_and(|pattern| !glob::matches(pattern, library.name.as_bytes(), true)) {
            continue;
        }
        let functions = library.functions.into_iter().map(describe).collect();
        let mut fields = vec![
            ("library_name", Reply::bulk_from(&library.name)),
            ("engine", Reply::bulk("LUA")),
            ("functions", Reply::Array(functions)),
        ];
        if with_code {
            fields.push(("library_code", library_code(view, &library.name)?.into()));
        }
        listed.push(Reply::fields(fields));
    }
    Ok(Reply::Array(listed))
}

fn describe(function: FunctionInfo) -> Reply {
    let flags = function.flags.names().map(Reply::simple);
    Reply::fields([
        ("name", Reply::bulk(function.name)),
        ("description", function.description.into()),
        ("flags", Reply::Set(flags.collect())),
    ])
}
