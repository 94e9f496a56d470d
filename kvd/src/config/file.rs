//! The configuration file: TOML, in which simple values such as `64mb` or `yes` may be unquoted.

use std::ffi::OsString;
use std::ops::Range;
use std::path::Path;

use toml::de::{DeTable, DeValue};

use super::setting::Attribute;
use super::sources::Assignment;
use super::syntax::Form;
use super::{ConfigError, Setting, TextFile};

/// Common redis.conf directives that kvd has no setting for.
const REDIS_ONLY: &[&str] = &[
    "appendfilename",
    "appendfsync",
    "appendonly",
    "cluster-config-file",
    "cluster-node-timeout",
    "daemonize",
    "databases",
    "dbfilename",
    "include",
    "logfile",
    "masterauth",
    "maxmemory-policy",
    "pidfile",
    "replicaof",
    "save",
    "slaveof",
    "supervised",
    "unixsocket",
];

pub(super) fn read(path: &Path) -> Result<Vec<Assignment>, ConfigError> {
    let failed = |reason: String| ConfigError(format!("config {}: {reason}", path.display()));
    let file = TextFile::read(path).map_err(|error| failed(error.to_string()))?;
    // Another encoding is harmless as long as it only affects comments.
    let (mut text, is_lossy) = (file.text_lossy(), file.text().is_none());
    if text.contains('\0') {
        return Err(failed("not a text file; save it as UTF-8".to_owned()));
    }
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
    let mut words = line.split_whitespace();
    let (first, second) = (words.next().unwrap_or_default(), words.next());
    let format = if is_key(first) && second.is_some_and(|word| !word.starts_with('=')) {
        "a redis.conf directive"
    } else if first.ends_with(':') || first.starts_with('{') || first == "---" {
        "YAML or JSON"
    } else if line.contains(['“', '”', '‘', '’']) {
        return "typographic quotes are not valid TOML; use \"".to_owned();
    } else if let Some(blank) = line.chars().find(|c| c.is_whitespace() && !c.is_ascii()) {
        return format!(
            "U+{:04X} is not valid TOML; use a plain space",
            u32::from(blank)
        );
    } else {
        return parser_message.to_owned();
    };
    format!(
        "this looks like {format}, but kvd reads TOML: write `name = \"value\"`, with the names \
         that `kvd --help` lists"
    )
}

fn unknown(key: &str, value: &DeValue<'_>) -> String {
    let hint = if value.is_table() {
        "settings go at the top level, without a section header".to_owned()
    } else if REDIS_ONLY.contains(&key.to_ascii_lowercase().as_str()) {
        "this redis.conf directive does not apply to kvd, so remove it".to_owned()
    } else if let Some(similar) = Setting::similar(key) {
        format!("did you mean `{}`?", similar.name)
    } else {
        "`kvd --help` lists the settings".to_owned()
    };
    format!("unknown field `{}`; {hint}", key.escape_debug())
}
