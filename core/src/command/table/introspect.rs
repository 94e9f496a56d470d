//! COMMAND and its subcommands, answered from the table.

use crate::command::args::{error, is_word, syntax_error};
use crate::command::replicated::acl::Categories;
use crate::command::session::Answer;
use crate::command::session::effect::ok;
use crate::command::session::module::is_of_module;
use crate::command::table::columns::MovableKeys;
use crate::command::table::flag_sets::ALWAYS;
use crate::command::table::{TABLE, all, container, find_subcommand, syntax};
use crate::command::{Flags, Group, Keys, Renames, Role, Spec};
use crate::resp::{Reply, glob, refusal};

pub(crate) const ROWS: &[Spec] =
    &[
        Spec::session("command", -1, |args| command(args, &Renames::default()))
            .role(Role::Describe)
            .flags(Flags::SENTINEL)
            .flags(ALWAYS)
            .complexity("O(N) with N commands")
            .docs(Group::Connection, "2.8.13", "", "Describes all commands")
            .subcommands(COMMAND),
    ];

const COMMAND: &[Spec] = &Group::Connection.rows([
    Spec::session("command|count", 2, |args| count(args, &Renames::default()))
        .flags(ALWAYS)
        .about("2.8.13", "", "Returns the number of commands"),
    Spec::session("command|info", -2, |args| info(args, &Renames::default()))
        .role(Role::Describe)
        .flags(ALWAYS)
        .complexity("O(N) with N commands")
        .about(
            "2.8.13",
            "[command-name [command-name ...]]",
            "Returns arity, flags and keys of commands",
        ),
    Spec::session("command|docs", -2, |args| docs(args, &Renames::default()))
        .role(Role::Describe)
        .flags(ALWAYS)
        .complexity("O(N) with N commands")
        .about(
            "7.0.0",
            "[command-name [command-name ...]]",
            "Returns the documentation of commands",
        ),
    Spec::session("command|list", -2, |args| list(args, &Renames::default()))
        .role(Role::Describe)
        .flags(ALWAYS)
        .complexity("O(N) with N commands")
        .about(
            "7.0.0",
            "[FILTERBY MODULE module | ACLCAT category | PATTERN pattern]",
            "Returns the names of commands",
        ),
    Spec::session("command|getkeys", -3, |args| {
        getkeys(args, &Renames::default())
    })
    .flags(ALWAYS)
    .complexity("O(N) with N arguments")
    .about(
        "2.8.13",
        "command [arg ...]",
        "Returns the keys of a request",
    ),
    Spec::session("command|getkeysandflags", -3, |args| {
        getkeysandflags(args, &Renames::default())
    })
    .flags(ALWAYS)
    .complexity("O(N) with N arguments")
    .about(
        "7.0.0",
        "command [arg ...]",
        "Returns the keys of a request with their access flags",
    ),
    container::help("command|help", "5.0.0"),
]);

impl Spec {
    /// Whether a request of `words` words gets the same long reply for as long as a node runs.
    #[doc(hidden)]
    pub fn has_constant_reply(&self, words: usize) -> bool {
        self.is(Role::Describe) && words == self.arity.unsigned_abs() as usize
    }
}

/// The answer of one of these rows on a node with other names. As in Redis, a renamed command is found
/// by its new name and shown under its own, so that no reply reveals the new one.
pub(super) fn answer(spec: &Spec, args: &[&[u8]], names: &Renames) -> Option<Answer> {
    Some(match spec.name {
        "command" => command(args, names),
        "command|count" => count(args, names),
        "command|info" => info(args, names),
        "command|docs" => docs(args, names),
        "command|list" => list(args, names),
        "command|getkeys" => getkeys(args, names),
        "command|getkeysandflags" => getkeysandflags(args, names),
        _ => return None,
    })
}

fn offered(names: &Renames) -> impl Iterator<Item = &'static Spec> {
    TABLE.iter().filter(|spec| names.offers(spec.name))
}

fn bulk(text: &str) -> Reply {
    Reply::bulk_from(text)
}

fn command(_: &[&[u8]], names: &Renames) -> Answer {
    ok(Reply::Array(offered(names).map(info_of).collect()))
}

fn count(_: &[&[u8]], names: &Renames) -> Answer {
    ok(Reply::Int(offered(names).count() as i64))
}

/// The most names in one COMMAND INFO or DOCS request, since each adds kilobytes to the reply.
const NAMES_MAX: usize = 1024;

/// The row for `get` or `config|get`.
fn by_full_name(name: &[u8], names: &Renames) -> Option<&'static Spec> {
    match memchr::memchr(b'|', name) {
        None => names.find(name),
        Some(at) => find_subcommand(names.find(&name[..at])?, &name[at + 1..]),
    }
}

fn info(args: &[&[u8]], names: &Renames) -> Answer {
    if args.len() == 2 {
        return command(args, names);
    }
    if args.len() > 2 + NAMES_MAX {
        return refusal(format!("ERR more than {NAMES_MAX} commands"));
    }
    ok(Reply::Array(
        args[2..]
            .iter()
            .map(|name| by_full_name(name, names).map_or(Reply::Null, info_of))
            .collect(),
    ))
}

fn info_of(spec: &Spec) -> Reply {
    let flags = Flags::SHOWN
        .iter()
        .filter(|(flag, _)| spec.has(*flag))
        .map(|(_, name)| Reply::simple(*name));
    let (first, last, step) = match spec.keys {
        Keys::None => (0, 0, 0),
        Keys::Routed(index) => (index as i64, index as i64, 1),
        Keys::Range { first, last, step } => (first as i64, i64::from(last), step as i64),
    };
    Reply::Array(vec![
        bulk(spec.name),
        Reply::Int(i64::from(spec.arity)),
        Reply::Set(flags.collect()),
        Reply::Int(first),
        Reply::Int(last),
        Reply::Int(step),
        Reply::Set(
            Categories::of(spec)
                .names()
                .map(|name| Reply::simple(format!("@{name}")))
                .collect(),
        ),
        Reply::Set(Vec::new()),
        key_specs(spec),
        if spec.subcommands.is_empty() {
            Reply::Set(Vec::new())
        } else {
            Reply::Array(spec.subcommands.iter().map(info_of).collect())
        },
    ])
}

fn key_specs(spec: &Spec) -> Reply {
    let flags = spec.key_flags();
    let mut searches = Vec::new();
    match spec.keys {
        Keys::None => {}
        Keys::Routed(index) => searches.push((at_index(index as i64), range(0, 1, 0))),
        Keys::Range { first, last, step } => {
            let (mut first, last) = (first as i64, i64::from(last));
            if flags[0] != flags[1] && first != last {
                searches.push((at_index(first), range(0, 1, 0)));
                first += 1;
            }
            // The last key is relative to the first here, unless it counts from the end.
            let last = if last < 0 { last } else { last - first };
            searches.push((at_index(first), range(last, step as i64, 0)));
        }
    }
    searches.extend(movable_key_searches(spec));
    let described = searches
        .into_iter()
        .enumerate()
        .map(|(nth, (begin, find))| {
            Reply::fields([
                ("flags", flags[nth.min(1)].reply()),
                ("begin_search", begin),
                ("find_keys", find),
            ])
        });
    Reply::Set(described.collect())
}

/// For each group of movable keys, where its search begins and how it finds them.
fn movable_key_searches(spec: &Spec) -> Vec<(Reply, Reply)> {
    let counted = |step| {
        search(
            "keynum",
            [
                ("keynumidx", Reply::Int(0)),
                ("firstkey", Reply::Int(1)),
                ("keystep", Reply::Int(step)),
            ],
        )
    };
    let keyword = |word, from: u8| {
        search(
            "keyword",
            [
                ("keyword", bulk(word)),
                ("startfrom", Reply::Int(from.into())),
            ],
        )
    };
    match spec.flags.traits.movable_keys {
        None => Vec::new(),
        Some(MovableKeys::Counted(at)) => vec![(at_index(at.into()), counted(1))],
        Some(MovableKeys::CountedPairs) => vec![(at_index(1), counted(2))],
        Some(MovableKeys::Streams) => {
            // The shortest request ends with STREAMS, a key and an id.
            let from = spec.arity.unsigned_abs() as u8 - 3;
            vec![(keyword("STREAMS", from), range(-1, 1, 2))]
        }
        Some(MovableKeys::Store(from)) => ["STORE", "STOREDIST"]
            .into_iter()
            .filter(|word| spec.syntax.contains(word))
            .map(|word| (keyword(word, from), range(0, 1, 0)))
            .collect(),
    }
}

fn at_index(index: i64) -> Reply {
    search("index", [("index", Reply::Int(index))])
}

fn range(last: i64, step: i64, limit: i64) -> Reply {
    search(
        "range",
        [
            ("lastkey", Reply::Int(last)),
            ("keystep", Reply::Int(step)),
            ("limit", Reply::Int(limit)),
        ],
    )
}

fn search<const N: usize>(kind: &str, spec: [(&'static str, Reply); N]) -> Reply {
    Reply::fields([("type", bulk(kind)), ("spec", Reply::fields(spec))])
}

fn docs(args: &[&[u8]], names: &Renames) -> Answer {
    if args.len() > 2 + NAMES_MAX {
        return refusal(format!("ERR more than {NAMES_MAX} commands"));
    }
    let specs: Vec<&Spec> = if args.len() == 2 {
        offered(names).collect()
    } else {
        args[2..]
            .iter()
            .filter_map(|name| by_full_name(name, names))
            .collect()
    };
    ok(Reply::Map(specs.into_iter().map(docs_of).collect()))
}

fn docs_of(spec: &Spec) -> (Reply, Reply) {
    let mut fields = vec![
        (bulk("summary"), bulk(spec.summary)),
        (bulk("since"), bulk(spec.since)),
        (bulk("group"), bulk(spec.family().name())),
        (bulk("complexity"), bulk(spec.complexity)),
    ];
    let arguments = syntax::parse(spec.syntax);
    if !arguments.is_empty() {
        fields.push((bulk("arguments"), syntax::reply(&arguments)));
    }
    if !spec.subcommands.is_empty() {
        let subcommands = spec.subcommands.iter().map(docs_of).collect();
        fields.push((bulk("subcommands"), Reply::Map(subcommands)));
    }
    (bulk(spec.name), Reply::Map(fields))
}

fn list(args: &[&[u8]], names: &Renames) -> Answer {
    let listed = |keep: &dyn Fn(&Spec) -> bool| {
        let rows = all().filter(|spec| names.offers(spec.top_name()) && keep(spec));
        ok(Reply::Array(rows.map(|spec| bulk(spec.name)).collect()))
    };
    match &args[2..] {
        [] => listed(&|_| true),
        [filter, by, what] if is_word(filter, "FILTERBY") => {
            if is_word(by, "PATTERN") {
                listed(&|spec| glob::matches(what, spec.name.as_bytes(), true))
            } else if is_word(by, "ACLCAT") {
                let wanted = Categories::find(what);
                listed(&|spec| wanted.is_some_and(|wanted| Categories::of(spec).has(wanted)))
            } else if is_word(by, "MODULE") {
                listed(&|spec| is_of_module(spec, what))
            } else {
                Err(syntax_error())
            }
        }
        _ => Err(syntax_error()),
    }
}

fn getkeys(args: &[&[u8]], names: &Renames) -> Answer {
    let request = restored(&args[2..], names)?;
    let (_, keys) = keys_of(&request)?;
    ok(Reply::Array(
        keys.into_iter().map(Reply::bulk_from).collect(),
    ))
}

fn getkeysandflags(args: &[&[u8]], names: &Renames) -> Answer {
    let request = &restored(&args[2..], names)?[..];
    let (spec, _) = keys_of(request)?;
    let keys = spec
        .keys_with_flags(request)
        .map(|(at, flags)| Reply::Array(vec![Reply::bulk_from(request[at]), flags.reply()]));
    ok(Reply::Array(keys.collect()))
}

fn restored<'a>(request: &[&'a [u8]], names: &Renames) -> Result<Vec<&'a [u8]>, Reply> {
    match names.restore(request) {
        Ok(restored) => Ok(restored.unwrap_or_else(|| request.to_vec())),
        Err(_) => error("ERR Invalid command specified"),
    }
}

/// The row of a request, and its keys.
fn keys_of<'a>(request: &'a [&'a [u8]]) -> Result<(&'static Spec, Vec<&'a [u8]>), Reply> {
    let Ok(spec) = crate::command::lookup(request) else {
        return error("ERR Invalid command specified");
    };
    if !matches!(spec.keys, Keys::Range { .. }) && spec.flags.traits.movable_keys.is_none() {
        return error("ERR The command has no key arguments");
    }
    if !spec.accepts(request.len()) {
        return error("ERR Invalid number of arguments specified for command");
    }
    let keys: Vec<_> = spec.keys_of(request).collect();
    if keys.is_empty() && !spec.has(Flags::NO_MANDATORY_KEYS) {
        return error("ERR Invalid arguments specified for command");
    }
    Ok((spec, keys))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Effect;

    /// Not a script, which every new command would have to update.
    #[test]
    fn command_count_is_the_length_of_the_command_reply() {
        let Ok(Effect::Reply(Reply::Array(rows))) = command(&[], &Renames::default()) else {
            panic!("COMMAND returns an array");
        };
        assert_eq!(
            count(&[], &Renames::default()),
            ok(Reply::Int(rows.len() as i64))
        );
    }
}
