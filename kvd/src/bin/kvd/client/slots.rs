//! Sets of slots, as users write and read them.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use kvd_core::keyspace::encoding::SLOTS;
use kvd_core::keyspace::{SlotRange, slot};
use kvd_core::resp::number;
use kvd_core::shards::parse_ranges;

/// A longer list is cut short in tables.
const RANGES_SHOWN_MAX: usize = 6;

/// Displays as `0-99,500`, which it also parses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SlotSet(pub(crate) BTreeSet<u16>);

impl SlotSet {
    /// From the pairs of first and last slot in a status.
    pub(crate) fn of(pairs: &[[u16; 2]]) -> Self {
        let ranges = pairs.iter().filter_map(|it| SlotRange::new(it[0], it[1]));
        ranges.flat_map(SlotRange::slots).collect()
    }

    pub(crate) fn all() -> Self {
        SlotRange::ALL.slots().collect()
    }

    /// The slots that a Redis command empties, if it is one of those that follow an atomic migration.
    pub(crate) fn cleared_by(args: &[&[u8]]) -> Option<Self> {
        let ranges = match (&*args[0].to_ascii_uppercase(), &args[1..]) {
            (b"TRIMSLOTS", [_, _, ranges @ ..]) | (b"SFLUSH", ranges) => ranges,
            (b"CLUSTER", [verb, slot, ..]) if verb.eq_ignore_ascii_case(b"FLUSHSLOT") => {
                &[*slot, *slot]
            }
            _ => return None,
        };
        let mut slots = SlotSet::default();
        for &[first, last] in ranges.as_chunks::<2>().0 {
            slots.add(first, last)?;
        }
        Some(slots)
    }

    /// Adds a range with both of its ends; `None` if they are not slots.
    pub(crate) fn add(&mut self, first: &[u8], last: &[u8]) -> Option<()> {
        let range = SlotRange::new(number::parse_int(first)?, number::parse_int(last)?)?;
        self.0.extend(range.slots());
        Some(())
    }

    pub(crate) fn has_key(&self, name: &[u8]) -> bool {
        self.len() == usize::from(SLOTS) || self.contains(slot(name))
    }

    /// One bit for each slot, the lowest bit of a byte first. An import's position has its hash.
    pub(crate) fn bitmap(&self) -> Vec<u8> {
        let mut bitmap = vec![0; usize::from(SLOTS) / 8];
        for slot in self.iter() {
            bitmap[usize::from(slot / 8)] |= 1 << (slot % 8);
        }
        bitmap
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = u16> {
        self.0.iter().copied()
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, slot: u16) -> bool {
        self.0.contains(&slot)
    }

    /// As few as possible, in order.
    pub(crate) fn ranges(&self) -> Vec<SlotRange> {
        let mut ranges: Vec<SlotRange> = Vec::new();
        for slot in self.iter() {
            match ranges.last_mut() {
                Some(range) if range.last + 1 == slot => range.last = slot,
                _ => ranges.extend(SlotRange::new(slot, slot)),
            }
        }
        ranges
    }

    /// The first ranges, and the number of the others.
    pub(crate) fn brief(&self) -> String {
        let ranges = self.ranges();
        match ranges.split_at_checked(RANGES_SHOWN_MAX) {
            Some((shown, rest @ [_, ..])) => format!("{} and {} more", join(shown), rest.len()),
            _ if ranges.is_empty() => "-".to_owned(),
            _ => join(&ranges),
        }
    }

    /// For a sentence: `slot 7`, or `101 slots (0-99,500)`.
    pub(crate) fn phrase(&self) -> String {
        match self.len() {
            0 => "no slots".to_owned(),
            1 => format!("slot {self}"),
            count => format!("{count} slots ({})", self.brief()),
        }
    }
}

fn join(ranges: &[SlotRange]) -> String {
    Vec::from_iter(ranges.iter().map(SlotRange::to_string)).join(",")
}

impl fmt::Display for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&join(&self.ranges()))
    }
}

impl FromIterator<u16> for SlotSet {
    fn from_iter<I: IntoIterator<Item = u16>>(slots: I) -> Self {
        SlotSet(slots.into_iter().collect())
    }
}

impl FromStr for SlotSet {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match parse_ranges(text).filter(|ranges| !ranges.is_empty()) {
            Some(ranges) => Ok(ranges.into_iter().flat_map(SlotRange::slots).collect()),
            None => Err("expected slots from 0 to 16383 and ascending ranges, such as 0-99,500"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_may_overlap_and_come_in_any_order() {
        for text in ["0-99,500", " 500, 50-99\r\n0-60,", "[0-99],[500]"] {
            assert_eq!(text.parse::<SlotSet>().unwrap().to_string(), "0-99,500");
        }
        for text in [
            "", ",", "16384", "9-5", "-1", "1-", "1-2-3", "a", "99999999",
        ] {
            assert!(text.parse::<SlotSet>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_long_list_is_cut_short() {
        let odd = SlotSet::from_iter((1..20).step_by(2));
        assert_eq!(odd.phrase(), "10 slots (1,3,5,7,9,11 and 4 more)");
    }
}
