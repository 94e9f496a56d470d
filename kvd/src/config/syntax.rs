//! The value types of settings: how each is parsed, range-checked and printed.

use std::ffi::OsString;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use super::units;

/// Converts between a setting's text and its value.
pub(super) trait Syntax<T> {
    fn form(&self) -> Form;

    fn parse(&self, text: &str) -> Result<T, Invalid>;

    /// The value as CONFIG GET reports it.
    fn show(&self, value: &T) -> String;

    /// Parses all items that one source gave. Except in lists, the last one counts.
    fn parse_items(&self, items: &[OsString]) -> Result<T, Invalid> {
        self.parse(items.last().map_or(Ok(""), utf8)?)
    }
}

/// The shape of a value, for flags, help and error messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Form {
    Bool,
    Integer,
    Size,
    /// The unit of a bare number, in microseconds.
    Time(i128),
    Choice(Vec<&'static str>),
    /// This and the following hold the placeholder that `--help` shows.
    Text(&'static str),
    Path(&'static str),
    List(&'static str),
}

/// The reason a value was rejected.
#[derive(Debug)]
pub(super) enum Invalid {
    /// It does not have the setting's [`Form`].
    Form,
    /// The bounds are in the unit of a bare number.
    Range {
        min: i128,
        max: i128,
        above: bool,
    },
    Other(String),
}

pub(super) fn utf8(item: &OsString) -> Result<&str, Invalid> {
    item.to_str()
        .ok_or_else(|| Invalid::Other("not valid UTF-8".to_owned()))
}

fn bounded<T: TryFrom<i128>>(
    value: Option<i128>,
    range: &RangeInclusive<i128>,
    unit: i128,
) -> Result<T, Invalid> {
    let (value, min, max) = (value.ok_or(Invalid::Form)?, *range.start(), *range.end());
    let above = value > max * unit;
    if above || value < min * unit {
        return Err(Invalid::Range { min, max, above });
    }
    T::try_from(value).map_err(|_| Invalid::Form)
}

pub(super) struct Bool;

impl Syntax<bool> for Bool {
    fn form(&self) -> Form {
        Form::Bool
    }

    fn parse(&self, text: &str) -> Result<bool, Invalid> {
        units::parse_bool(text).ok_or(Invalid::Form)
    }

    fn show(&self, value: &bool) -> String {
        if *value { "yes" } else { "no" }.to_owned()
    }
}

pub(super) struct Integer(pub RangeInclusive<i128>);

impl<T: TryFrom<i128> + Display> Syntax<T> for Integer {
    fn form(&self) -> Form {
        Form::Integer
    }

    fn parse(&self, text: &str) -> Result<T, Invalid> {
        bounded(text.trim().parse::<i64>().ok().map(i128::from), &self.0, 1)
    }

    fn show(&self, value: &T) -> String {
        value.to_string()
    }
}

/// A number of bytes.
pub(super) struct Size(pub RangeInclusive<i128>);

impl<T: TryFrom<i128> + Display> Syntax<T> for Size {
    fn form(&self) -> Form {
        Form::Size
    }

    fn parse(&self, text: &str) -> Result<T, Invalid> {
        bounded(units::parse_size(text), &self.0, 1)
    }

    fn show(&self, value: &T) -> String {
        value.to_string()
    }
}

/// A duration: the unit of a bare number, and the range in that unit.
pub(super) struct Time(pub i128, pub RangeInclusive<i128>);

impl Syntax<Duration> for Time {
    fn form(&self) -> Form {
        Form::Time(self.0)
    }

    fn parse(&self, text: &str) -> Result<Duration, Invalid> {
        let us: u128 = bounded(units::parse_duration(text, self.0), &self.1, self.0)?;
        Ok(Duration::from_nanos_u128(us * 1000))
    }

    /// Clients expect an integer. Rounding up keeps a short duration from reading as "off".
    fn show(&self, value: &Duration) -> String {
        value.as_micros().div_ceil(self.0 as u128).to_string()
    }
}

/// One of several values, each with its canonical name first and then its synonyms.
pub(super) struct Choice<T: 'static>(pub &'static [(T, &'static [&'static str])]);

impl<T: Copy + PartialEq> Syntax<T> for Choice<T> {
    fn form(&self) -> Form {
        Form::Choice(self.0.iter().map(|(_, names)| names[0]).collect())
    }

    fn parse(&self, text: &str) -> Result<T, Invalid> {
        let word = match units::parse_bool(text) {
            Some(value) => Bool.show(&value),
            None => text.trim().to_ascii_lowercase(),
        };
        let found = self.0.iter().find(|(_, names)| names.contains(&&*word));
        found.map(|(value, _)| *value).ok_or(Invalid::Form)
    }

    fn show(&self, value: &T) -> String {
        let found = self.0.iter().find(|(known, _)| known == value);
        found.expect("every variant is listed").1[0].to_owned()
    }
}

/// Text with a placeholder for `--help` and a parser of its own.
pub(super) struct Text<T>(pub &'static str, pub fn(&str) -> Result<T, Invalid>);

impl<T: Display> Syntax<T> for Text<T> {
    fn form(&self) -> Form {
        Form::Text(self.0)
    }

    fn parse(&self, text: &str) -> Result<T, Invalid> {
        self.1(text)
    }

    fn show(&self, value: &T) -> String {
        value.to_string()
    }
}

/// A non-empty path, which need not be UTF-8.
pub(super) struct Path(pub &'static str);

impl Syntax<PathBuf> for Path {
    fn form(&self) -> Form {
        Form::Path(self.0)
    }

    fn parse(&self, text: &str) -> Result<PathBuf, Invalid> {
        self.parse_items(&[text.into()])
    }

    fn show(&self, value: &PathBuf) -> String {
        value.display().to_string()
    }

    fn parse_items(&self, items: &[OsString]) -> Result<PathBuf, Invalid> {
        let path = items.last().filter(|path| !path.is_empty());
        path.map(PathBuf::from).ok_or(Invalid::Form)
    }
}

/// A path that the empty text turns off.
pub(super) struct OptionalPath(pub &'static str);

impl Syntax<Option<PathBuf>> for OptionalPath {
    fn form(&self) -> Form {
        Form::Path(self.0)
    }

    fn parse(&self, text: &str) -> Result<Option<PathBuf>, Invalid> {
        self.parse_items(&[text.into()])
    }

    fn show(&self, value: &Option<PathBuf>) -> String {
        Optional(Path(self.0)).show(value)
    }

    fn parse_items(&self, items: &[OsString]) -> Result<Option<PathBuf>, Invalid> {
        Ok(Path(self.0).parse_items(items).ok())
    }
}

/// The placeholder of [`Permissions`].
pub(super) const OCTAL: &str = "OCTAL";

/// A file's permission bits.
pub(super) struct Permissions;

impl Syntax<u32> for Permissions {
    fn form(&self) -> Form {
        Form::Text(OCTAL)
    }

    fn parse(&self, text: &str) -> Result<u32, Invalid> {
        let bits = u32::from_str_radix(text.trim(), 8).ok();
        bits.filter(|bits| *bits <= 0o777)
            .ok_or_else(|| Invalid::Other("must be an octal number from 0 to 777".to_owned()))
    }

    fn show(&self, value: &u32) -> String {
        format!("{value:o}")
    }
}

/// A list of [`Text`] items. Empty items, as after a trailing comma, are skipped.
pub(super) struct List(pub &'static str, pub fn(&str) -> Result<String, Invalid>);

impl Syntax<Vec<String>> for List {
    fn form(&self) -> Form {
        Form::List(self.0)
    }

    fn parse(&self, text: &str) -> Result<Vec<String>, Invalid> {
        self.parse_items(&text.split(',').map(OsString::from).collect::<Vec<_>>())
    }

    fn show(&self, value: &Vec<String>) -> String {
        value.join(",")
    }

    fn parse_items(&self, items: &[OsString]) -> Result<Vec<String>, Invalid> {
        let mut list = Vec::new();
        for item in items {
            match utf8(item)?.trim() {
                "" => {}
                item => list.push(self.1(item)?),
            }
        }
        // `--join "$UNSET"` must not bootstrap a cluster of its own.
        if list.is_empty() && !items.is_empty() {
            return Err(Invalid::Form);
        }
        Ok(list)
    }
}

/// A value that is `None` until it is given.
pub(super) struct Optional<S>(pub S);

impl<T, S: Syntax<T>> Syntax<Option<T>> for Optional<S> {
    fn form(&self) -> Form {
        self.0.form()
    }

    fn parse(&self, text: &str) -> Result<Option<T>, Invalid> {
        self.0.parse(text).map(Some)
    }

    fn show(&self, value: &Option<T>) -> String {
        value
            .as_ref()
            .map_or_else(String::new, |value| self.0.show(value))
    }

    fn parse_items(&self, items: &[OsString]) -> Result<Option<T>, Invalid> {
        self.0.parse_items(items).map(Some)
    }
}

/// A value that is `None` when it equals a sentinel, such as `0` or `-1`.
pub(super) struct OffAt<S>(pub &'static str, pub S);

impl<T, S: Syntax<T>> Syntax<Option<T>> for OffAt<S> {
    fn form(&self) -> Form {
        self.1.form()
    }

    fn parse(&self, text: &str) -> Result<Option<T>, Invalid> {
        if text == self.0 {
            return Ok(None);
        }
        let value = self.1.parse(text)?;
        Ok((self.1.show(&value) != self.0).then_some(value))
    }

    fn show(&self, value: &Option<T>) -> String {
        value
            .as_ref()
            .map_or_else(|| self.0.to_owned(), |value| self.1.show(value))
    }
}

/// Splits the `KEY=VALUE` of `--backend-opt`.
///
/// # Errors
///
/// There is no `=`.
pub fn engine_option(option: &str) -> Result<(String, String), String> {
    match option.split_once('=') {
        Some((key, value)) => Ok((key.trim().to_owned(), value.trim().to_owned())),
        None => Err(format!("backend-opt '{option}' is not KEY=VALUE")),
    }
}
