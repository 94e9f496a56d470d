//! The configuration file: TOML, in which simple values such as `64mb` or `yes` may be unquoted.

use std::ffi::OsString;
use std::ops::Range;
use std::path::Path;

use toml::de::{DeTable, DeValue};

use super::setting::Attribute;
use super::sources::Assignment;
use super::syntax::{Form, OCTAL};
use super::text_file::is_unusual_blank;
use super::{ConfigError, Setting, redis};

/// Whether the first line with content has the form `name value`. A `.toml` file never counts.
pub(super) fn is_redis_conf(path: &Path, text: &str) -> bool {
    let mut lines = text.lines().map(str::trim);
    let first = lines.find(|line| !line.is_empty() && !line.starts_with('#'));
    first.is_some_and(is_directive) && path.extension().is_none_or(|end| end != "toml")
}

fn is_directive(line: &str) -> bool {
    let mut words = line.split_whitespace();
    let is_name = |word: &str| is_key(word) && !word.starts_with('-');
    words.next().is_some_and(is_name) && words.next().is_none_or(|word| !word.starts_with('='))
}

/// Parses the TOML file at `path`, whose contents are `text`.
pub(super) fn parse(path: &Path, text: &str) -> Result<Vec<Assignment>, ConfigError> {
    let (mut text, is_lossy) = (text.to_owned(), text.contains(char::REPLACEMENT_CHARACTER));
    if DeTable::parse(&text).is_err() {
        let quoted = |line: &str| quote_bare_value(line).unwrap_or_else(|| line.to_owned()) + "\n";
        text = text.lines().map(quoted).collect();
    }
    let line_of = |span: Range<usize>| {
        text.bytes()
            .take(span.start)
            .filter(|b| *b == b'\n')
            .count()
    };
    let origin_of = |line: usize| format!("config {} line {}: ", path.display(), line + 1);
    let table = DeTable::parse(&text).map_err(|error| {
        let line = error.span().map_or(0, line_of);
        let reason = explain(text.lines().nth(line).unwrap_or_default(), error.message());
        ConfigError(origin_of(line) + &reason)
    })?;
    let mut entries: Vec<_> = table.get_ref().iter().collect();
    entries.sort_by_key(|(key, _)| key.span().start);
    let mut assignments: Vec<Assignment> = Vec::new();
    for (key, value) in entries {
        let origin = origin_of(line_of(key.span()));
        let (key, value) = (key.get_ref(), value.get_ref());
        let failed = |reason: String| ConfigError(format!("{origin}{reason}"));
        let setting = Setting::find(key).ok_or_else(|| failed(unknown(key, value)))?;
        if assignments
            .iter()
            .any(|other| other.setting.name == setting.name)
        {
            return Err(failed(format!("{} is set twice", setting.name)));
        }
        let items = items(setting, value).ok_or_else(|| {
            failed(format!(
                "{key} must be {}, in quotes",
                setting.form.expected()
            ))
        })?;
        if is_lossy && items.iter().any(|item| !item.is_ascii()) {
            return Err(failed(format!(
                "{key} is not valid UTF-8; save the file as UTF-8"
            )));
        }
        assignments.push(Assignment {
            setting,
            items,
            origin,
        });
    }
    Ok(assignments)
}

/// Converts a TOML value to the text that a flag would carry, if its type suits the setting.
fn items(setting: &Setting, value: &DeValue<'_>) -> Option<Vec<OsString>> {
    match (&setting.form, value) {
        (_, DeValue::String(text)) => Some(setting.items_of(text.to_string().into())),
        (Form::List(_), DeValue::Array(array)) => array
            .iter()
            .map(|item| Some(scalar(item.get_ref())?.into()))
            .collect(),
        (Form::List(_), DeValue::Table(table)) => table
            .iter()
            .map(|(key, item)| {
                Some(format!("{}={}", key.get_ref(), scalar(item.get_ref())?).into())
            })
            .collect(),
        (Form::Text(OCTAL), DeValue::Integer(n)) if matches!(n.radix(), 8 | 10) => {
            Some(vec![n.as_str().into()])
        }
        (Form::Text(_) | Form::Path(_) | Form::List(_), _) => None,
        _ => Some(vec![scalar(value)?.into()]),
    }
}

fn scalar(value: &DeValue<'_>) -> Option<String> {
    Some(match value {
        DeValue::String(text) => text.to_string(),
        DeValue::Integer(n) => i128::from_str_radix(n.as_str(), n.radix())
            .ok()?
            .to_string(),
        DeValue::Float(number) => number.as_str().to_owned(),
        DeValue::Boolean(value) => value.to_string(),
        _ => return None,
    })
}

/// Rewrites `key = 64mb` as `key = "64mb"`, if the line is not valid TOML and has only one reading.
fn quote_bare_value(line: &str) -> Option<String> {
    let (key, value) = line.split_once('=')?;
    let (key, value) = (key.trim(), value.split(" #").next()?.trim());
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.:/,=* ".contains(c);
    let is_bare = is_key(key) && !value.is_empty() && value.chars().all(is_plain);
    let is_secret = || Setting::find(key).is_some_and(|row| row.is(&Attribute::Secret));
    (is_bare && DeTable::parse(line).is_err() && !is_secret())
        .then(|| format!("{key} = \"{value}\""))
}

fn is_key(word: &str) -> bool {
    !word.is_empty()
        && word
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
}

/// Names the likely cause of a syntax error. The line's value may be a password, so it is not shown.
fn explain(line: &str, parser_message: &str) -> String {
    let first = line.split_whitespace().next().unwrap_or_default();
    let format = if is_directive(line) {
        "a redis.conf directive"
    } else if first.ends_with(':') || first.starts_with('{') || first == "---" {
        "YAML or JSON"
    } else if line.contains(['“', '”', '‘', '’']) {
        return "typographic quotes are not valid TOML; use \"".to_owned();
    } else if let Some(blank) = line.chars().find(|c| is_unusual_blank(*c)) {
        return format!(
            "U+{:04X} is not valid TOML; use a plain space",
            u32::from(blank)
        );
    } else {
        return parser_message.to_owned();
    };
    format!(
        "this looks like {format}, but the file is read as TOML: write `name = \"value\"`, with the names \
         that `kvd --help` lists"
    )
}

fn unknown(key: &str, value: &DeValue<'_>) -> String {
    let hint = if value.is_table() {
        "settings go at the top level, without a section header".to_owned()
    } else if redis::is_directive(key) {
        "only a redis.conf may have this directive, so remove it".to_owned()
    } else if let Some(similar) = Setting::similar(key) {
        format!("did you mean `{}`?", similar.name)
    } else {
        "`kvd --help` lists the settings".to_owned()
    };
    format!("unknown field `{}`; {hint}", key.escape_debug())
}
