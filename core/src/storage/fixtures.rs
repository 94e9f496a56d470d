//! What the tests of storage, and of the layers above it, have in common.

use std::cell::Cell;

use super::{Flow, KeyCount, Mark, Range, Read, Result, continue_if, starting_at};

pub(crate) const ALL: Range<'_> = starting_at(b"");

pub(crate) fn mark(index: u64) -> Mark {
    let data = vec![index as u8];
    Mark { index, data }
}

/// The first `max` entries of a range.
pub(crate) fn collect(read: &dyn Read, range: Range<'_>, max: usize) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut found = Vec::new();
    let mut add = |key: &[u8], value: &[u8]| {
        assert!(found.len() < max, "the scan went on after Stop");
        found.push((key.to_vec(), value.to_vec()));
        continue_if(found.len() < max)
    };
    read.scan(range, &mut add).unwrap();
    found
}

pub(crate) fn entries(read: &dyn Read) -> Vec<(Vec<u8>, Vec<u8>)> {
    collect(read, ALL, usize::MAX)
}

/// What has been read through a [`Metered`].
#[derive(Default)]
pub(crate) struct Meter {
    /// Point reads and scans.
    pub(crate) calls: Cell<usize>,
    pub(crate) scans: Cell<usize>,
    /// The size of the values that point reads returned.
    pub(crate) value_bytes: Cell<usize>,
    pub(crate) scanned_entries: Cell<usize>,
}

pub(crate) struct Metered<'a>(pub(crate) &'a dyn Read, pub(crate) &'a Meter);

impl Read for Metered<'_> {
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        self.1.calls.update(|calls| calls + 1);
        self.0.get(key, &mut |value| {
            self.1.value_bytes.update(|bytes| bytes + value.len());
            out(value);
        })
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        self.1.calls.update(|calls| calls + 1);
        self.1.scans.update(|scans| scans + 1);
        self.0.scan(range, &mut |key, value| {
            self.1.scanned_entries.update(|entries| entries + 1);
            out(key, value)
        })
    }

    fn count_while(&self, count: &KeyCount, goes_on: &mut dyn FnMut() -> bool) -> Result<i64> {
        self.0.count_while(count, goes_on)
    }
}
