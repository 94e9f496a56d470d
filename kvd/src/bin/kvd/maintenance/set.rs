//! A backup set: a directory with one backup of each shard, which together have each slot once.
//!
//! Every backup names its shard and its slots, so a set needs no list of its files.

use std::fs;
use std::path::{Path, PathBuf};

use kvd::raft::snapshot;
use kvd::{date, exit};
use kvd_core::keyspace::SlotRange;
use kvd_core::shards::{Label, show_ranges};

use super::archive::warn;
use crate::client::SlotSet;
use crate::output::{printable, say, table};
use crate::{Failed, Result};

pub(super) const EXTENSION: &str = "snap";

/// The name of a cluster without shards, which it also gets as the first shard.
pub(super) const ONLY_SHARD: &str = "shard0";

/// One verified backup.
pub(super) struct Part {
    pub(super) file: PathBuf,
    pub(super) label: Label,
    index: u64,
    time_ms: u64,
    keys: u64,
}

impl Part {
    pub(super) fn read(file: PathBuf) -> Result<Self> {
        let described = snapshot::describe(&file).map_err(|error| super::failed(error.into()));
        let (mark, time_ms, keys, label) = described?;
        let label = label.unwrap_or_else(|| Label {
            name: ONLY_SHARD.to_owned(),
            slots: vec![SlotRange::ALL],
            ..Label::default()
        });
        Ok(Part {
            file,
            label,
            index: mark.index,
            time_ms,
            keys,
        })
    }
}

pub(super) struct BackupSet {
    /// In the order of their files' names.
    pub(super) parts: Vec<Part>,
}

impl BackupSet {
    /// Verifies every backup in a directory, and that they form a set.
    pub(super) fn read(directory: &Path) -> Result<Self> {
        let entries = fs::read_dir(directory).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        let entries = entries.map_err(|error| Failed::io(directory, &error))?;
        let mut files = Vec::from_iter(entries.iter().map(fs::DirEntry::path));
        // macOS puts a hidden file beside each one that it copies.
        let is_hidden = |name: &std::ffi::OsStr| name.as_encoded_bytes().starts_with(b"._");
        files.retain(|file| {
            file.extension() == Some(EXTENSION.as_ref()) && !file.file_name().is_some_and(is_hidden)
        });
        files.sort();
        let parts = files.into_iter().map(Part::read).collect::<Result<_>>()?;
        Self::of(parts).map_err(|reason| {
            Failed::refused(format!(
                "{} is not a backup set: {reason}",
                directory.display()
            ))
        })
    }

    /// The error says why the backups do not form a set.
    pub(super) fn of(parts: Vec<Part>) -> Result<Self, String> {
        let Some(first) = parts.first() else {
            return Err(format!("it has no .{EXTENSION} file"));
        };
        let (mut covered, mut repeated) = (SlotSet::default(), SlotSet::default());
        for (at, Part { label, .. }) in parts.iter().enumerate() {
            if parts[..at].iter().any(|it| it.label.name == label.name) {
                return Err(format!("it has several backups of {}", label.name));
            }
            if label.set != first.label.set {
                return Err(format!(
                    "{} and {} are shards of different clusters",
                    first.label.name, label.name
                ));
            }
            let slots = label
                .slots
                .iter()
                .chain(&label.lost)
                .flat_map(|it| it.slots());
            repeated
                .0
                .extend(slots.filter(|slot| !covered.0.insert(*slot)));
        }
        let missing = SlotSet(&SlotSet::all().0 - &covered.0);
        match (missing.is_empty(), repeated.is_empty()) {
            (false, _) => Err(format!("no backup has {}", missing.phrase())),
            (_, false) => Err(format!("several backups have {}", repeated.phrase())),
            _ => Ok(BackupSet { parts }),
        }
    }

    /// The backup of one shard. The name may be left out if there is only one.
    pub(super) fn into_file_of(self, shard: Option<&str>) -> Result<PathBuf> {
        let names = Vec::from_iter(self.parts.iter().map(|it| &*it.label.name)).join(", ");
        let wanted = shard
            .map(str::trim)
            .or((self.parts.len() == 1).then_some(&names));
        let found = self
            .parts
            .into_iter()
            .find(|it| Some(&*it.label.name) == wanted);
        found.map(|part| part.file).ok_or_else(|| {
            Failed::line(
                exit::USAGE,
                format!("choose one of the set's shards with --shard: {names}"),
            )
        })
    }

    pub(super) fn print(&self) {
        let rows = self.parts.iter().map(|part| {
            [
                printable(&part.label.name),
                date::iso(part.time_ms),
                part.index.to_string(),
                part.keys.to_string(),
                show_ranges(&part.label.slots),
            ]
        });
        say!(
            "{}",
            table(["SHARD", "LAST WRITE", "ENTRY", "KEYS", "SLOTS"], rows)
        );
        for Part { label, .. } in self.parts.iter().filter(|it| !it.label.lost.is_empty()) {
            let (name, lost) = (printable(&label.name), show_ranges(&label.lost));
            warn(&format!(
                "{name} has lost the slots {lost}, so the set has none of their keys"
            ));
        }
        if self.parts.len() > 1 {
            say!("each shard was read at its own moment; there is no snapshot across shards");
        }
    }
}

#[cfg(test)]
mod tests {
    use kvd_core::shards::parse_ranges;

    use super::*;

    #[test]
    fn a_set_has_every_slot_of_one_cluster_exactly_once() {
        let check = |second: (u128, &str, &str)| {
            let parts = [(1, "a", "0-99"), second].map(|(set, name, slots)| Part {
                file: PathBuf::new(),
                label: Label {
                    set,
                    name: name.to_owned(),
                    slots: parse_ranges(slots).unwrap(),
                    lost: parse_ranges("").unwrap(),
                },
                index: 0,
                time_ms: 0,
                keys: 0,
            });
            BackupSet::of(parts.into()).err().unwrap_or_default()
        };
        assert_eq!(check((1, "b", "100-16383")), "");
        assert_eq!(check((1, "b", "101-16383")), "no backup has slot 100");
        assert_eq!(check((1, "b", "99-16383")), "several backups have slot 99");
        assert_eq!(check((1, "a", "100-16383")), "it has several backups of a");
        assert_eq!(
            check((2, "b", "100-16383")),
            "a and b are shards of different clusters"
        );
    }
}
