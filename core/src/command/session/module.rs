//! MODULE. kvd has no modules, and clients list them to detect features.

use crate::command::args::error;
use crate::command::session::effect::{Effect, ok};
use crate::command::table::container;
use crate::command::table::flag_sets::NOSCRIPT;
use crate::command::{Flags, Group, Spec};
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] =
    &[container::row("module", MODULE).docs(Group::Server, "4.0.0", "", "Commands about modules")];

const MODULE: &[Spec] = &[
    Spec::session("module|list", 2, |_| ok(Reply::Array(Vec::new())))
        .flags(Flags::ADMIN.with(NOSCRIPT).with(Flags::NODE_LOCAL))
        .docs(Group::Server, "4.0.0", "", "Returns an empty list"),
    refused("module|load", -3, "4.0.0", "path [arg [arg ...]]"),
    refused("module|loadex", -3, "7.0.0", "path [arg [arg ...]]"),
    refused("module|unload", 3, "4.0.0", "name"),
    container::help("module|help", Group::Server, "5.0.0"),
];

const fn refused(
    name: &'static str,
    arity: i32,
    since: &'static str,
    syntax: &'static str,
) -> Spec {
    Spec::session(name, arity, refuse)
        .flags(Flags::ADMIN.with(NOSCRIPT).with(Flags::NO_ASYNC_LOADING))
        .docs(Group::Server, since, syntax, "Refused: kvd has no modules")
}

fn refuse(_: &[&[u8]]) -> Result<Effect, Reply> {
    error("ERR modules are not supported: kvd's plugins are storage engines")
}
