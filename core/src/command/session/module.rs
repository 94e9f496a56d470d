//! MODULE. kvd loads no modules, but names those whose commands it has: clients list them to detect
//! features.

use crate::command::args::{error, is_word};
use crate::command::session::effect::{Effect, ok};
use crate::command::table::columns::Family;
use crate::command::table::container;
use crate::command::table::flag_sets::NOSCRIPT;
use crate::command::{Action, Flags, Group, Spec};
use crate::level::DOCUMENTS_LEVEL;
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] =
    &[container::row("module", MODULE).docs(Group::Server, "4.0.0", "", "Commands about modules")];

const MODULE: &[Spec] = &Group::Server.rows([
    Spec::session("module|list", 2, |_| ok(Reply::Array(Vec::new())))
        .action(|_| Some(Ok(Action::Modules)))
        .flags(Flags::ADMIN.with(NOSCRIPT).with(Flags::NODE_LOCAL))
        .about(
            "4.0.0",
            "",
            "Names the modules of Redis whose commands are built in",
        ),
    refused("module|load", -3, "4.0.0", "path [arg [arg ...]]"),
    refused("module|loadex", -3, "7.0.0", "path [arg [arg ...]]"),
    refused("module|unload", 3, "4.0.0", "name"),
    container::help("module|help", "5.0.0"),
]);

/// The name and version that clients see of a module, and the family of its commands.
const BUILT_IN: [(&str, i64, Family); 2] = [
    ("ReJSON", 20803, Family::Json),
    ("search", 21005, Family::Search),
];

fn offered(level: u16) -> impl Iterator<Item = (&'static str, i64, Family)> {
    BUILT_IN
        .into_iter()
        .filter(move |_| level >= DOCUMENTS_LEVEL)
}

/// The reply of MODULE LIST at a feature level.
pub fn module_list(level: u16) -> Reply {
    let describe = |(name, version, _): (&'static str, _, _)| {
        Reply::fields([
            ("name", Reply::bulk(name)),
            ("ver", Reply::Int(version)),
            ("path", Reply::bulk("")),
            ("args", Reply::Array(Vec::new())),
        ])
    };
    Reply::Array(offered(level).map(describe).collect())
}

/// The values of INFO's `module` fields at a feature level.
pub fn module_lines(level: u16) -> impl Iterator<Item = String> {
    offered(level).map(|(name, version, _)| {
        format!("name={name},ver={version},api=1,filters=0,usedby=[],using=[],options=[]")
    })
}

/// Whether the row is a command of the module with this name.
pub(crate) fn is_of_module(spec: &Spec, module: &[u8]) -> bool {
    (BUILT_IN.iter()).any(|(name, _, family)| is_word(module, name) && spec.family() == *family)
}

const fn refused(
    name: &'static str,
    arity: i32,
    since: &'static str,
    syntax: &'static str,
) -> Spec {
    Spec::session(name, arity, refuse)
        .flags(Flags::ADMIN.with(NOSCRIPT).with(Flags::NO_ASYNC_LOADING))
        .docs(
            Group::Server,
            since,
            syntax,
            "Refused: kvd loads no modules",
        )
}

fn refuse(_: &[&[u8]]) -> Result<Effect, Reply> {
    error("ERR modules are not supported: kvd's plugins are storage engines")
}
