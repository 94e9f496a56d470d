//! The parts shared by container commands, such as CLIENT, which group subcommands.

use crate::command::args::{syntax_error, wrong_arity_of};
use crate::command::session::effect::{Effect, ok};
use crate::command::table::flag_sets::ALWAYS;
use crate::command::{Spec, table};
use crate::resp::Reply;

/// The row of a container that does nothing without a subcommand.
pub(crate) const fn row(name: &'static str, subcommands: &'static [Spec]) -> Spec {
    Spec::session(name, -2, missing_subcommand)
        .complexity("Depends on the subcommand")
        .subcommands(subcommands)
}

/// The row of a container's HELP subcommand.
pub(crate) const fn help(name: &'static str, since: &'static str) -> Spec {
    Spec::session(name, 2, help_text)
        .flags(ALWAYS)
        .about(since, "", "Lists the subcommands")
}

/// The function of a container that needs a subcommand. The arity check normally fails first.
pub(crate) fn missing_subcommand(args: &[&[u8]]) -> Result<Effect, Reply> {
    Err(wrong_arity_of(args))
}

/// Builds a container command's HELP text from its rows.
fn help_text(args: &[&[u8]]) -> Result<Effect, Reply> {
    let Some(spec) = table::find(args[0]) else {
        return Err(syntax_error());
    };
    let mut lines = vec![format!(
        "{} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        spec.name.to_ascii_uppercase()
    )];
    for row in spec.subcommands {
        let name = row.short_name().to_ascii_uppercase();
        lines.push(format!("{name} {}", row.syntax).trim_end().to_owned());
        lines.push(format!("    {}.", row.summary));
    }
    ok(Reply::Array(lines.into_iter().map(Reply::simple).collect()))
}
