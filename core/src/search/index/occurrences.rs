//! The value of a word's posting. Other postings have an empty one.

use crate::keyspace::collection::{put_varint, varint};
use crate::search::schema::Format;

/// The first format stores the count as a varint, or nothing for 1. The second stores a varint for each
/// position in the field: its distance from the one before, or from 0.
#[derive(Default)]
pub(in crate::search) struct Occurrences {
    pub(in crate::search) count: u64,
    last: u64,
    distances: Vec<u8>,
}

impl Occurrences {
    pub(in crate::search) fn add(&mut self, position: u64) {
        put_varint(&mut self.distances, position - self.last);
        self.last = position;
        self.count += 1;
    }

    pub(in crate::search) fn encode(self, format: Format) -> Vec<u8> {
        let mut bytes = Vec::new();
        match format {
            Format::Second => return self.distances,
            Format::First if self.count == 1 => {}
            Format::First => put_varint(&mut bytes, self.count),
        }
        bytes
    }
}

#[inline]
pub(in crate::search) fn count(value: &[u8], format: Format) -> u64 {
    match format {
        Format::First => varint(value, &mut 0).unwrap_or(1),
        Format::Second if value.len() <= 1 => 1,
        // Only a value with a long distance has fewer varints than bytes.
        Format::Second if value.is_ascii() => value.len() as u64,
        Format::Second => value.iter().filter(|byte| **byte < 0x80).count() as u64,
    }
}

/// For a value of the second format.
pub(in crate::search) fn positions(value: &[u8]) -> impl Iterator<Item = u64> {
    let (mut at, mut position) = (0, 0);
    std::iter::from_fn(move || {
        position += varint(value, &mut at)?;
        Some(position)
    })
}
