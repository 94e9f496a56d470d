//! Redis parameters without effect, such as those that tune its memory layout. Set-up scripts send
//! them, so CONFIG accepts and reports them.

use std::collections::BTreeMap;

use super::units::{parse_bool, parse_size};

/// Names and Redis's defaults.
const PARAMETERS: &[(&str, &str)] = &[
    ("hash-max-listpack-entries", "512"),
    ("hash-max-listpack-value", "64"),
    ("hll-sparse-max-bytes", "3000"),
    ("hz", "10"),
    ("lazyfree-lazy-eviction", "no"),
    ("lazyfree-lazy-expire", "no"),
    ("lazyfree-lazy-server-del", "no"),
    ("lazyfree-lazy-user-del", "no"),
    ("lazyfree-lazy-user-flush", "no"),
    ("list-compress-depth", "0"),
    ("list-max-listpack-size", "-2"),
    ("set-max-intset-entries", "512"),
    ("set-max-listpack-entries", "128"),
    ("set-max-listpack-value", "64"),
    ("stream-node-max-bytes", "4096"),
    ("stream-node-max-entries", "100"),
    ("zset-max-listpack-entries", "128"),
    ("zset-max-listpack-value", "64"),
];

/// Older names of the parameters.
const ALIASES: &[&str] = &[
    "hash-max-ziplist-entries",
    "hash-max-ziplist-value",
    "list-max-ziplist-size",
    "zset-max-ziplist-entries",
    "zset-max-ziplist-value",
];

/// The current values.
#[derive(Debug, Clone)]
pub struct InertParameters {
    /// In the order of [`PARAMETERS`].
    values: Vec<String>,
    /// The other directives that were given, by name.
    others: BTreeMap<&'static str, String>,
}

impl Default for InertParameters {
    fn default() -> Self {
        let defaults = PARAMETERS.iter().map(|(_, default)| (*default).to_owned());
        InertParameters {
            values: defaults.collect(),
            others: BTreeMap::new(),
        }
    }
}

impl InertParameters {
    /// Every name and alias.
    pub(super) fn names() -> impl Iterator<Item = &'static str> {
        let names = PARAMETERS.iter().map(|(name, _)| name);
        names.chain(ALIASES).copied()
    }

    /// Every name and alias with its value, and the other directives that were given.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&'static str, String)> {
        let others = self
            .others
            .iter()
            .map(|(name, value)| (*name, value.clone()));
        Self::names()
            .filter_map(|name| Some((name, self.values[position(name)?].clone())))
            .chain(others)
    }

    /// Keeps the value of a directive that has no default here.
    pub(super) fn keep(&mut self, name: &'static str, value: &str) {
        self.others.insert(name, value.to_owned());
    }

    /// Returns whether `name` is one of them. The error is the reason in Redis's words.
    pub(super) fn set(&mut self, name: &str, text: &str) -> Result<bool, &'static str> {
        let Some(position) = position(name) else {
            return Ok(false);
        };
        self.values[position] = match PARAMETERS[position].1 {
            "no" => match parse_bool(text).ok_or("argument must be 'yes' or 'no'")? {
                true => "yes".to_owned(),
                false => "no".to_owned(),
            },
            default => match parse_size(text).and_then(|number| i64::try_from(number).ok()) {
                None => return Err("argument couldn't be parsed into an integer"),
                Some(..0) if !default.starts_with('-') => {
                    return Err("argument must be between 0 and 9223372036854775807 inclusive");
                }
                Some(number) => number.to_string(),
            },
        };
        Ok(true)
    }
}

fn position(name: &str) -> Option<usize> {
    let name = name.replace("ziplist", "listpack");
    PARAMETERS.iter().position(|(known, _)| *known == name)
}
