//! Which shard a copy of data is from: a backup, an export or a stopped node.

use std::collections::BTreeMap;
use std::{fmt, io};

use super::ShardState;
use crate::keyspace::encoding::{DATABASES_KEY, STATE_KEY, SYSTEM_PREFIX};
use crate::keyspace::snapshot::{self, Header, StreamError};
use crate::keyspace::{Failure, SlotRange, View};
use crate::storage::{self, Flow, Range, Read, scan_map};

/// The auxiliary fields of an RDB file that hold a label.
const NAME_FIELD: &str = "kvd-shard";
const SLOTS_FIELD: &str = "kvd-slots";
const LOST_FIELD: &str = "kvd-lost-slots";

/// A message names at most this many ranges.
const RANGES_SHOWN: usize = 8;

/// A shard at the moment of a copy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Label {
    /// Identifies its set of shards. An RDB file does not have it.
    pub set: u128,
    pub name: String,
    /// The slots whose keys the copy shows.
    pub slots: Vec<SlotRange>,
    pub lost: Vec<SlotRange>,
}

impl Label {
    /// `None` unless there are other shards.
    pub fn of(view: &View<'_>) -> Result<Option<Label>, Failure> {
        let is_shard = |state: &ShardState| state.is_shared() && !state.is_stand_in();
        Ok(ShardState::read(view)?.filter(is_shard).map(|state| {
            let own = state.own();
            Label {
                set: state.map.id,
                name: own.name.clone(),
                slots: state.map.ranges_of(own.id, false),
                lost: state.map.ranges_of(own.id, true),
            }
        }))
    }

    /// As [`snapshot::verify`], and returns the label too.
    pub fn verify(input: &mut dyn io::Read) -> Result<(Header, Option<Label>), StreamError> {
        let mut kept = Excerpt::default();
        let header = snapshot::verify_with(input, &mut |key, value| kept.offer(key, value))?;
        let label = View::new(&kept, 0, 0).and_then(|view| Label::of(&view));
        let unreadable = |_| StreamError::Refused {
            offset: header.bytes,
            reason: "the shard's state is not readable",
        };
        let label = label.map_err(unreadable)?;
        Ok((header, label))
    }

    /// As auxiliary fields of an RDB file.
    pub fn fields(&self) -> Vec<(&'static str, String)> {
        vec![
            (NAME_FIELD, self.name.clone()),
            (SLOTS_FIELD, join(&self.slots)),
            (LOST_FIELD, join(&self.lost)),
        ]
    }

    /// Takes one of [`Self::fields`]. Returns whether it is one.
    pub fn read_field(&mut self, name: &[u8], value: &[u8]) -> bool {
        let value = String::from_utf8_lossy(value);
        match str::from_utf8(name) {
            Ok(NAME_FIELD) => self.name = value.into_owned(),
            Ok(SLOTS_FIELD) => self.slots = parse_ranges(&value).unwrap_or_default(),
            Ok(LOST_FIELD) => self.lost = parse_ranges(&value).unwrap_or_default(),
            _ => return false,
        }
        true
    }
}

impl ShardState {
    /// Reads the state from the first blocks of a snapshot.
    #[doc(hidden)]
    pub fn of_snapshot(input: &mut dyn io::Read) -> Result<Option<Self>, StreamError> {
        let mut kept = Excerpt::default();
        snapshot::visit_meta(input, &mut |key, value| kept.offer(key, value))?;
        let state = View::new(&kept, 0, 0).and_then(|view| ShardState::read(&view));
        state.map_err(|_| StreamError::Refused {
            offset: 0,
            reason: "the shard's state is not readable",
        })
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (slots: {})", self.name, show_ranges(&self.slots))
    }
}

fn join(ranges: &[SlotRange]) -> String {
    Vec::from_iter(ranges.iter().map(SlotRange::to_string)).join(",")
}

/// The first few ranges, for a message.
pub fn show_ranges(ranges: &[SlotRange]) -> String {
    match ranges.split_at(ranges.len().min(RANGES_SHOWN)) {
        ([], _) => "none".to_owned(),
        (first, []) => join(first),
        (first, rest) => format!("{} and {} more ranges", join(first), rest.len()),
    }
}

/// Parses slots and ranges, such as `5,8-10`, that commas or spaces separate.
pub fn parse_ranges(text: &str) -> Option<Vec<SlotRange>> {
    let words = text.split(|c: char| c == ',' || c.is_whitespace());
    let range = |word: &str| {
        // `redis-cli --cluster check` prints ranges in brackets.
        let word = word.trim_matches(['[', ']']);
        let (first, last) = word.split_once('-').unwrap_or((word, word));
        SlotRange::new(first.parse::<u16>().ok()?, last.parse::<u16>().ok()?)
    };
    words.filter(|word| !word.is_empty()).map(range).collect()
}

/// The few engine entries that a label is read from.
#[derive(Default, Clone)]
pub(super) struct Excerpt(pub(super) BTreeMap<Vec<u8>, Vec<u8>>);

impl Excerpt {
    fn offer(&mut self, key: &[u8], value: &[u8]) {
        let name = key.strip_prefix(SYSTEM_PREFIX).unwrap_or_default();
        if name.starts_with(b"shards:") || [STATE_KEY, DATABASES_KEY].contains(&key) {
            self.0.insert(key.to_vec(), value.to_vec());
        }
    }
}

impl Read for Excerpt {
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> storage::Result<bool> {
        Ok(self.0.get(key).map(|value| out(value)).is_some())
    }

    fn scan(
        &self,
        range: Range<'_>,
        out: &mut dyn FnMut(&[u8], &[u8]) -> Flow,
    ) -> storage::Result<()> {
        scan_map(&self.0, range, out);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_parsed_as_they_are_shown() {
        let ranges = parse_ranges(" 5, 8-10 16383,").unwrap();
        assert_eq!(show_ranges(&ranges), "5,8-10,16383");
        for text in ["16384", "9-8", "-1", "1-", "a", "1-2-3"] {
            assert_eq!(parse_ranges(text), None, "{text}");
        }
    }
}
