//! One row of the settings table: its names, its accessors and its error messages.

use std::ffi::OsString;
use std::sync::LazyLock;

use super::archive::without_secrets;
use super::syntax::{Form, Invalid};
use super::table::{self, Values};
use super::units;

/// The description of one setting.
#[derive(Debug)]
pub(crate) struct Setting {
    /// The canonical name, in kebab case.
    pub(crate) name: String,
    pub(super) section: &'static str,
    pub(crate) help: &'static str,
    pub(super) form: Form,
    pub(super) attributes: &'static [Attribute],
    pub(super) get: fn(&Values) -> String,
    pub(super) set: fn(&mut Values, &[OsString]) -> Result<(), Invalid>,
}

/// An optional property of a setting.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Attribute {
    /// CONFIG SET can change it.
    Live,
    /// Its values add up, so no source overrides another as a whole.
    Additive,
    /// The flag alone means `yes`.
    Switch,
    /// It is an argument without a flag.
    Positional,
    /// Its value is never put in a message, and must be quoted in a file.
    Secret,
    /// At startup a value above the range means the maximum.
    Saturating,
    /// At startup an invalid value is skipped with a warning, because an earlier release ignored the
    /// setting and started with any value.
    Lenient,
    /// At startup an invalid value of its variable is skipped with a warning.
    LenientVariable,
    /// It is Redis's name for all or part of the named setting.
    ShorthandFor(&'static str),
    /// The description of a default that depends on other things.
    Defaults(&'static str),
}

impl Setting {
    /// All settings, in the order of `--help`.
    pub(crate) fn all() -> &'static [Setting] {
        static ALL: LazyLock<Vec<Setting>> = LazyLock::new(table::rows);
        &ALL
    }

    /// Looks a name up, ignoring case, `-` and `_`: `loglevel` and `LOG_LEVEL` are `log-level`.
    pub(crate) fn find(name: &str) -> Option<&'static Setting> {
        let name = fold(name);
        Self::all().iter().find(|row| fold(&row.name) == name)
    }

    /// The setting that a misspelt name most likely means.
    pub(super) fn similar(name: &str) -> Option<&'static Setting> {
        let name = fold(name);
        let scored = Self::all()
            .iter()
            .map(|row| (strsim::jaro_winkler(&fold(&row.name), &name), row));
        let (score, best) = scored.max_by(|a, b| a.0.total_cmp(&b.0))?;
        (score > 0.85).then_some(best)
    }

    /// The value as CONFIG GET reports it.
    pub(crate) fn show(&self, values: &Values) -> String {
        (self.get)(values)
    }

    /// Applies CONFIG SET, with Redis's error texts. An immutable setting accepts its current value.
    pub(crate) fn change(&self, values: &mut Values, text: &str) -> Result<(), String> {
        if !self.is(&Attribute::Live) {
            let (current, mut copy) = (self.show(values), values.clone());
            let same = text == current
                || (self.set)(&mut copy, &[text.into()]).is_ok() && self.show(&copy) == current;
            return same
                .then_some(())
                .ok_or_else(|| "can't set immutable config".to_owned());
        }
        // Redis rejects `+5` and `05`.
        let padded = matches!(self.form, Form::Integer | Form::Time(_))
            && text
                .trim()
                .parse::<i64>()
                .is_ok_and(|n| n.to_string() != text);
        let result = match padded {
            true => Err(Invalid::Form),
            false => (self.set)(values, &self.items_of(text.into())),
        };
        result.map_err(|invalid| match (invalid, &self.form) {
            (Invalid::Other(reason), _) => reason,
            (Invalid::Range { min, max, .. }, _) => {
                format!("argument must be between {min} and {max} inclusive")
            }
            (Invalid::Form, Form::Integer | Form::Time(_)) => {
                "argument couldn't be parsed into an integer".to_owned()
            }
            (Invalid::Form, Form::Size) => "argument must be a memory value".to_owned(),
            (Invalid::Form, form) => format!("argument must be {}", form.expected()),
        })
    }

    /// Applies a value given at startup.
    pub(super) fn assign(&self, values: &mut Values, items: &[OsString]) -> Result<(), String> {
        let Err(invalid) = (self.set)(values, items) else {
            return Ok(());
        };
        let text = match self.is(&Attribute::Secret) {
            true => "...".to_owned(),
            false => items
                .join(",".as_ref())
                .to_string_lossy()
                .escape_debug()
                .to_string(),
        };
        let name = &self.name;
        Err(match invalid {
            Invalid::Range {
                max, above: true, ..
            } if self.is(&Attribute::Saturating) => {
                return self.assign(values, &[max.to_string().into()]);
            }
            Invalid::Range {
                max, above: true, ..
            } => {
                format!(
                    "{name} {text} is above the maximum of {}",
                    self.form.format(max)
                )
            }
            Invalid::Range { min, .. } => {
                format!(
                    "{name} {text} is below the minimum of {}",
                    self.form.format(min)
                )
            }
            Invalid::Form => format!("{name} '{text}' is not {}", self.form.expected()),
            Invalid::Other(reason) => format!("{name} '{}': {reason}", without_secrets(&text)),
        })
    }

    /// Splits the text of a flag or variable into items: at commas, if the setting is a list.
    pub(super) fn items_of(&self, text: OsString) -> Vec<OsString> {
        match (&self.form, text.to_str()) {
            (Form::List(_), Some(text)) => text.split(',').map(OsString::from).collect(),
            _ => vec![text],
        }
    }

    pub(super) fn is(&self, attribute: &Attribute) -> bool {
        self.attributes.contains(attribute)
    }

    pub(super) fn shorthand_for(&self) -> Option<&'static str> {
        self.attributes
            .iter()
            .find_map(|attribute| match attribute {
                Attribute::ShorthandFor(name) => Some(*name),
                _ => None,
            })
    }

    pub(crate) fn variable(&self) -> String {
        format!("KVD_{}", self.name.to_ascii_uppercase().replace('-', "_"))
    }

    /// The default as `--help` shows it; empty if there is none.
    pub(super) fn default_text(&self) -> String {
        for attribute in self.attributes {
            if let Attribute::Defaults(text) = attribute {
                return (*text).to_owned();
            }
        }
        let text = self.show(&Values::default());
        text.parse().map_or(text, |number| self.form.format(number))
    }
}

impl Form {
    /// The name of the value in `--help`.
    pub(super) fn placeholder(&self) -> String {
        match self {
            Form::Bool => "yes|no",
            Form::Integer => "N",
            Form::Size => "SIZE",
            Form::Time(units::SECOND) => "SECONDS",
            Form::Time(units::MILLISECOND) => "MS",
            Form::Time(_) => "MICROSECONDS",
            Form::Choice(names) => return names.join("|"),
            Form::Text(name) | Form::Path(name) | Form::List(name) => name,
        }
        .to_owned()
    }

    /// Completes the sentence "the value must be ...".
    pub(super) fn expected(&self) -> String {
        match self {
            Form::Bool => "'yes' or 'no'",
            Form::Integer => "an integer",
            Form::Size => "a size such as 65536, 64mb or 1GiB",
            Form::Time(_) => "a duration such as 250ms, 5s or 1h",
            Form::Choice(names) => {
                let (last, others) = names.split_last().expect("a choice has values");
                return format!("'{}' or '{last}'", others.join("', '"));
            }
            Form::Path(_) => "a path",
            Form::Text(name) | Form::List(name) => name,
        }
        .to_owned()
    }

    /// Formats a bare number with its unit.
    pub(super) fn format(&self, number: i128) -> String {
        match self {
            Form::Size => units::format_size(number),
            Form::Time(unit) => units::format_duration(number * unit),
            _ => number.to_string(),
        }
    }
}

fn fold(name: &str) -> String {
    name.replace(['-', '_'], "").to_ascii_lowercase()
}
