//! Builds a node's command-line flags from the settings table, and reads them back.

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;

use clap::builder::{PossibleValue, TypedValueParser};
use clap::{Arg, ArgAction, ArgMatches, ValueHint};

use super::setting::Attribute;
use super::syntax::Form;
use super::{ConfigError, Setting, Sources};

/// One argument per setting, and `--config`. [`Sources::read_flags`] reads their matches.
pub fn node_flags() -> Vec<Arg> {
    let config = Arg::new("config")
        .long("config")
        .value_name("FILE")
        .value_parser(clap::value_parser!(PathBuf))
        .help("TOML file or redis.conf with settings; the flag may be left out");
    Setting::all().iter().map(flag).chain([config]).collect()
}

/// A longer list of values would leave no room for the column of descriptions.
const VALUE_NAME_CHARS_MAX: usize = 60;

fn flag(setting: &'static Setting) -> Arg {
    let mut help = setting.help.to_owned();
    let mut value_name = setting.form.placeholder();
    if value_name.len() > VALUE_NAME_CHARS_MAX {
        help += &format!(" [values: {}]", value_name.replace('|', ", "));
        value_name = "NAME".to_owned();
    }
    let default = setting.default_text();
    if !default.is_empty() {
        help += &format!(" [default: {default}]");
    }
    let arg = Arg::new(&setting.name)
        .help(help)
        .value_name(value_name)
        .value_parser(Unparsed(&setting.form))
        .hide_possible_values(true)
        .value_hint(match setting.form {
            Form::Path(_) => ValueHint::AnyPath,
            _ => ValueHint::Unknown,
        });
    if setting.is(&Attribute::Positional) {
        return arg;
    }
    let arg = arg
        .long(&setting.name)
        .short((setting.name == "port").then_some('p'))
        .help_heading(setting.section)
        .action(ArgAction::Append);
    match setting.is(&Attribute::Switch) {
        // Without `require_equals` a switch would consume the data directory.
        true => arg
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("yes"),
        false => arg.allow_negative_numbers(true),
    }
}

/// Leaves parsing to the table, but lists the values for shell completion.
#[derive(Clone)]
struct Unparsed(&'static Form);

impl TypedValueParser for Unparsed {
    type Value = OsString;

    fn parse_ref(
        &self,
        _: &clap::Command,
        _: Option<&Arg>,
        value: &OsStr,
    ) -> Result<OsString, clap::Error> {
        Ok(value.to_owned())
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        let names: &[&'static str] = match self.0 {
            Form::Bool => &["yes", "no"],
            Form::Choice(names) => names,
            _ => return None,
        };
        Some(Box::new(names.iter().map(PossibleValue::new)))
    }
}

impl Sources {
    /// Takes the flags from the matches of a command that has [`node_flags`].
    ///
    /// # Errors
    ///
    /// The command defines one of these arguments differently.
    pub fn read_flags(&mut self, matches: &ArgMatches) -> Result<(), ConfigError> {
        let failed = |error: clap::parser::MatchesError| ConfigError(error.to_string());
        for setting in Setting::all() {
            let values = matches.try_get_raw(&setting.name).map_err(failed)?;
            for value in values.into_iter().flatten() {
                self.set_items(&setting.name, setting.items_of(value.to_owned()))?;
            }
        }
        if let Some(path) = matches.try_get_one::<PathBuf>("config").map_err(failed)? {
            self.set_file(path);
        }
        Ok(())
    }
}

/// Normalizes long flags: `-raft-addr`, `--raft_addr` and `--RAFT-ADDR` become `--raft-addr`.
pub fn rewrite_arguments(args: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut only_values = false;
    args.into_iter()
        .map(|arg| {
            only_values |= arg == "--";
            let flag = arg.to_str().filter(|_| !only_values).and_then(long_flag);
            flag.map_or(arg, OsString::from)
        })
        .collect()
}

fn long_flag(arg: &str) -> Option<String> {
    let flag = arg.strip_prefix("--").or_else(|| arg.strip_prefix('-'))?;
    let (name, value) = flag.split_at(flag.find('=').unwrap_or(flag.len()));
    let mut letters = name.chars();
    if !letters.next()?.is_alphabetic() || letters.next()?.is_numeric() {
        return None;
    }
    let name = match Setting::find(name) {
        Some(setting) if setting.is(&Attribute::Positional) => "dir".to_owned(),
        Some(setting) => setting.name.clone(),
        None => name.to_ascii_lowercase().replace('_', "-"),
    };
    Some(format!("--{name}{value}"))
}
