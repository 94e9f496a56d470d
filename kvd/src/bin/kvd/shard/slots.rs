//! Sets of slots, as users write and read them.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use kvd_core::keyspace::SlotRange;
use kvd_core::shards::parse_ranges;

/// A longer list is cut short in tables.
const RANGES_SHOWN_MAX: usize = 6;

/// Displays as `0-99,500`, which it also parses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Slots(pub(super) BTreeSet<u16>);

impl Slots {
    /// From the pairs of first and last slot in a status.
    pub(super) fn of(pairs: &[[u16; 2]]) -> Self {
        let ranges = pairs.iter().filter_map(|it| SlotRange::new(it[0], it[1]));
        ranges.flat_map(SlotRange::slots).collect()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = u16> {
        self.0.iter().copied()
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, slot: u16) -> bool {
        self.0.contains(&slot)
    }

    /// As few as possible, in order.
    pub(super) fn ranges(&self) -> Vec<SlotRange> {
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
    pub(super) fn brief(&self) -> String {
        let ranges = self.ranges();
        match ranges.split_at_checked(RANGES_SHOWN_MAX) {
            Some((shown, rest @ [_, ..])) => format!("{} and {} more", join(shown), rest.len()),
            _ if ranges.is_empty() => "-".to_owned(),
            _ => join(&ranges),
        }
    }

    /// For a sentence: `slot 7`, or `101 slots (0-99,500)`.
    pub(super) fn phrase(&self) -> String {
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

impl fmt::Display for Slots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&join(&self.ranges()))
    }
}

impl FromIterator<u16> for Slots {
    fn from_iter<I: IntoIterator<Item = u16>>(slots: I) -> Self {
        Slots(slots.into_iter().collect())
    }
}

impl FromStr for Slots {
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
            assert_eq!(text.parse::<Slots>().unwrap().to_string(), "0-99,500");
        }
        for text in [
            "", ",", "16384", "9-5", "-1", "1-", "1-2-3", "a", "99999999",
        ] {
            assert!(text.parse::<Slots>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_long_list_is_cut_short() {
        let odd = Slots::from_iter((1..20).step_by(2));
        assert_eq!(odd.phrase(), "10 slots (1,3,5,7,9,11 and 4 more)");
    }
}
