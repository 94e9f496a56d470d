//! What kvd cannot store, and the keys that an import has left out for that reason.

mod filter;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use kvd_core::keyspace::{DATABASES, Db, Limits};
use kvd_core::rdb::file::Key;
use kvd_core::rdb::quoted;

use super::{Failed, Import, Result};

/// A key, library or command that does not fit.
#[derive(Clone)]
pub(super) struct Misfit {
    /// The file or server, perhaps with an offset.
    pub(super) place: String,
    /// The database and the name, if it is a key.
    pub(super) key: Option<(u64, Vec<u8>)>,
    /// Names the subject, unless that is a key.
    pub(super) reason: String,
}

impl Misfit {
    pub(super) fn of_key(source: impl fmt::Display, key: &Key, reason: String) -> Self {
        Misfit {
            place: match key.offset {
                Some(offset) => format!("{source}: offset {offset}"),
                None => source.to_string(),
            },
            key: Some((key.db, key.name.clone())),
            reason,
        }
    }

    pub(super) fn of_library(place: String, code: &[u8], reason: &str) -> Self {
        Misfit {
            place,
            key: None,
            reason: format!("{}: {reason}", library_named(code)),
        }
    }
}

impl fmt::Display for Misfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = self.key.as_ref();
        let key = key.map_or(String::new(), |(db, name)| {
            format!(", {}", named(*db, name))
        });
        let text = format!("{}{key}: {}", self.place, self.reason);
        f.write_str(&text.replace(char::is_control, " "))
    }
}

impl Import {
    /// Lists what is left out, or refuses to go on without it.
    pub(super) fn skip(&self, misfit: &Misfit) -> Result<()> {
        if !self.skip_incompatible {
            return Err(Failed::refused(misfit).hint(
                "--dry-run lists everything that does not fit, and --skip-incompatible imports the rest",
            ));
        }
        (self.say)(&format!("skipped: {misfit}"));
        Ok(())
    }
}

/// The keys that the source has and kvd lacks. Later commands must not bring back a part of one.
#[derive(Default)]
pub(super) struct Skipped {
    /// The reason for each, by database and name.
    keys: BTreeMap<u64, BTreeMap<Vec<u8>, String>>,
    /// Whether there ever was such a key.
    pub(super) is_used: bool,
    /// The names of the unsupported commands that have been found.
    commands: BTreeSet<Vec<u8>>,
    /// What commands have added, for the caller to report.
    found: Vec<(Option<(u64, Vec<u8>)>, String)>,
}

impl Skipped {
    pub(super) fn insert(&mut self, db: u64, name: &[u8], reason: String) {
        self.is_used = true;
        let keys = self.keys.entry(db).or_default();
        keys.insert(name.to_vec(), reason);
    }

    pub(super) fn library(&mut self, code: &[u8], reason: &str) {
        let reason = format!("{}: {reason}", library_named(code));
        self.found.push((None, reason));
    }

    pub(super) fn contains(&self, db: u64, name: &[u8]) -> bool {
        (self.keys.get(&db)).is_some_and(|keys| keys.contains_key(name))
    }

    pub(super) fn len(&self) -> usize {
        self.keys.values().map(BTreeMap::len).sum()
    }

    /// Forgets the keys that the source has removed.
    pub(super) fn forget(&mut self, is_removed: impl Fn(&[u8]) -> bool) {
        for keys in self.keys.values_mut() {
            keys.retain(|name, _| !is_removed(name));
        }
    }

    /// What commands have added since the last call.
    pub(super) fn take_found(&mut self, place: impl Fn() -> String) -> Vec<Misfit> {
        Vec::from_iter(self.found.drain(..).map(|(key, reason)| Misfit {
            place: place(),
            key,
            reason,
        }))
    }

    /// All keys.
    pub(super) fn into_misfits(self, place: &str) -> impl Iterator<Item = Misfit> {
        self.keys.into_iter().flat_map(move |(db, keys)| {
            keys.into_iter().map(move |(name, reason)| Misfit {
                place: place.to_owned(),
                key: Some((db, name)),
                reason,
            })
        })
    }

    fn remove(&mut self, db: u64, name: &[u8]) {
        if let Some(keys) = self.keys.get_mut(&db) {
            keys.remove(name);
        }
    }
}

/// Why kvd cannot store this key, whatever its value.
pub(super) fn key_misfit(db: u64, name: &[u8], limits: Limits) -> Option<String> {
    if Db::new(db).is_none() {
        return Some(format!("kvd has only {DATABASES} databases"));
    }
    let limit = limits.key_bytes_max;
    (name.len() as u64 > limit).then(|| format!("the key is longer than {limit} bytes"))
}

pub(super) fn named(db: u64, name: &[u8]) -> String {
    format!("key {} in database {db}", quoted(name))
}

pub(super) fn library_named(code: &[u8]) -> String {
    format!(
        "library {}",
        quoted(code.split(|byte| *byte == b'\n').next().unwrap_or_default())
    )
}
