//! Checks that every data command in kvd's table has a form.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};

use super::connection::{Connection, Reply};
use super::forms::FormFile;
use super::{Costs, KVD};
use crate::report::Outcome;
use crate::rows::{self, Method, Row};
use crate::setup::Setup;
use crate::systems::{Spec, System};
use crate::work::Route;

/// A server's commands and subcommands, and whether each is a data command.
pub(super) type CommandTable = BTreeMap<String, bool>;

/// The figure is the number of commands that have a form.
pub(super) fn measure(row: &Row, baseline: Spec, setup: &Setup) -> Result<Outcome> {
    let ours = command_table(&System::start(KVD, setup)?)?;
    let theirs = command_table(&System::start(baseline, setup)?)?;
    let files = form_files()?;
    let mut covered = 0;
    let mut notes = Vec::new();
    let mut unknown_to_peer = Vec::new();
    let mut missing = Vec::new();
    for (name, is_data) in &ours {
        let mut commands = files
            .iter()
            .flat_map(|file| &file.forms)
            .flat_map(|form| &form.commands);
        let mut skips = files.iter().flat_map(|file| &file.skips);
        if !is_data {
            continue;
        } else if !theirs.contains_key(name) {
            unknown_to_peer.push(name.as_str());
        } else if commands.any(|command| command.calls(name)) {
            covered += 1;
        } else if let Some((_, reason)) = skips.find(|(skipped, _)| skipped == name) {
            notes.push(format!("{name} is left out: {reason}"));
        } else {
            missing.push(name.as_str());
        }
    }
    if !missing.is_empty() {
        let message = format!("bench/forms has no form for {}", missing.join(", "));
        // Another kvd also has the commands that no peer has.
        ensure!(baseline.is_baseline_build, message);
        notes.push(message);
    }
    if !unknown_to_peer.is_empty() {
        notes.push(format!("the peer lacks {}", unknown_to_peer.join(", ")));
    }
    Ok(Outcome {
        notes,
        ..Outcome::new(row, vec![f64::from(covered)], Vec::new())
    })
}

fn form_files() -> Result<Vec<FormFile>> {
    let files = rows::COSTS.iter().filter_map(|row| match row.method {
        Method::Costs(Costs::Forms(text, _), _) => Some(FormFile::parse(text)),
        _ => None,
    });
    files.collect()
}

pub(super) fn command_table(system: &System) -> Result<CommandTable> {
    let reply = Connection::open(system.port(Route::Leader)?)?.call("COMMAND")?;
    let mut table = CommandTable::new();
    add_commands(&mut table, &reply)?;
    Ok(table)
}

fn add_commands(table: &mut CommandTable, commands: &Reply) -> Result<()> {
    for command in commands.items() {
        let [
            name,
            _,
            _,
            _,
            _,
            _,
            categories,
            _,
            key_specs,
            subcommands,
            ..,
        ] = command.items()
        else {
            bail!("COMMAND's reply is not that of Redis 7 or newer");
        };
        let name = String::from_utf8_lossy(name.bytes()).to_lowercase();
        let is_in = |wanted: &str| {
            categories
                .items()
                .iter()
                .any(|category| category.bytes() == wanted.as_bytes())
        };
        let touches_data = !key_specs.items().is_empty()
            || ["@read", "@write", "@pubsub", "@transaction"]
                .into_iter()
                .any(is_in);
        let is_data = touches_data && !is_in("@admin") && !name.ends_with("|help");
        table.insert(name, is_data);
        add_commands(table, subcommands)?;
    }
    Ok(())
}
