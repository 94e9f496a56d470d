//! Sorted runs of keys, which give scans and flushes the order that hash tables lack.
//!
//! A key enters a run when it first changes in a generation, so overwriting it costs nothing here.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::sync::Arc;

use super::{Range, starting_at};

/// This many runs of similar size are merged.
const FAN_IN: usize = 8;

/// The largest result of a merge, which runs on the apply thread.
const MERGED_KEYS_MAX: usize = 1 << 16;

/// Keys in ascending order.
#[derive(Debug, Default)]
pub(super) struct Run {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Run {
    /// A run of distinct keys that come in any order.
    pub(super) fn sorted<'k>(keys: impl Iterator<Item = &'k [u8]>) -> Self {
        let mut keys: Vec<_> = keys.map(|key| (head_of(key), key)).collect();
        keys.sort_unstable();
        let bytes = keys.iter().map(|(_, key)| key.len()).sum();
        Self::collect(keys.iter().map(|(_, key)| *key), keys.len(), bytes)
    }

    fn collect<'k>(keys: impl Iterator<Item = &'k [u8]>, count: usize, bytes: usize) -> Self {
        let mut run = Run {
            bytes: Vec::with_capacity(bytes),
            ends: Vec::with_capacity(count),
        };
        for key in keys {
            run.bytes.extend_from_slice(key);
            run.ends.push(run.bytes.len());
        }
        run
    }

    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn memory(&self) -> usize {
        self.bytes.len() + self.len() * size_of::<usize>()
    }

    fn key(&self, n: usize) -> &[u8] {
        let start = n.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.bytes[start..self.ends[n]]
    }

    /// The number of keys below `key`.
    fn rank(&self, key: &[u8]) -> usize {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low.midpoint(high);
            match self.key(middle) < key {
                true => low = middle + 1,
                false => high = middle,
            }
        }
        low
    }
}

/// The start of `key` as a number that sorts like it. It decides most comparisons.
pub(super) fn head_of(key: &[u8]) -> u128 {
    u128::from_be_bytes(key.first_chunk().copied().unwrap_or_else(|| {
        let mut padded = [0; 16];
        padded[..key.len()].copy_from_slice(key);
        padded
    }))
}

/// Merges the newest runs while enough are of one size, so that a scan searches few.
pub(super) fn merge_newest(runs: &mut Vec<Arc<Run>>) {
    let class = |run: &Run| run.len().max(1).ilog(FAN_IN);
    while let Some(newest) = runs.last().map(|run| class(run)) {
        let mut keys = 0;
        let similar = runs.iter().rev().take_while(|run| {
            keys += run.len();
            class(run) <= newest && keys <= MERGED_KEYS_MAX
        });
        let count = similar.count();
        if count < FAN_IN {
            return;
        }
        let parts = runs.split_off(runs.len() - count);
        let keys = parts.iter().map(|run| run.len()).sum();
        let bytes = parts.iter().map(|run| run.bytes.len()).sum();
        runs.push(Arc::new(Run::collect(Keys::all(&parts), keys, bytes)));
    }
}

/// The distinct keys of several runs within a range, in its direction.
pub(super) struct Keys<'a>(BinaryHeap<Cursor<'a>>);

/// A position in one run. The greatest cursor has the next key.
struct Cursor<'a> {
    head: u128,
    key: &'a [u8],
    run: &'a Run,
    rest: std::ops::Range<usize>,
    reverse: bool,
}

impl<'a> Keys<'a> {
    pub(super) fn new(runs: &'a [Arc<Run>], range: Range<'_>) -> Self {
        let cursors = runs.iter().filter_map(|run| {
            let first = run.rank(range.from);
            if first == run.len() || range.to.is_some_and(|to| run.key(first) >= to) {
                return None;
            }
            let mut cursor = Cursor {
                head: 0,
                key: &[],
                run,
                rest: first..range.to.map_or(run.len(), |to| run.rank(to)),
                reverse: range.reverse,
            };
            cursor.advance().then_some(cursor)
        });
        Keys(cursors.collect())
    }

    pub(super) fn all(runs: &'a [Arc<Run>]) -> Self {
        let range = starting_at(&[]);
        Self::new(runs, range)
    }

    pub(super) fn peek(&self) -> Option<&'a [u8]> {
        self.0.peek().map(|cursor| cursor.key)
    }
}

impl<'a> Iterator for Keys<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let (head, key) = self.0.peek().map(|cursor| (cursor.head, cursor.key))?;
        while let Some(mut cursor) = self.0.peek_mut()
            && cursor.head == head
            && cursor.key == key
        {
            if !cursor.advance() {
                PeekMut::pop(cursor);
            }
        }
        Some(key)
    }
}

impl Cursor<'_> {
    /// Moves to the next key, and returns whether there is one.
    fn advance(&mut self) -> bool {
        let next = match self.reverse {
            true => self.rest.next_back(),
            false => self.rest.next(),
        };
        let Some(next) = next else { return false };
        self.key = self.run.key(next);
        self.head = head_of(self.key);
        true
    }
}

impl Ord for Cursor<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        let order = (self.head, self.key).cmp(&(other.head, other.key));
        if self.reverse { order } else { order.reverse() }
    }
}

impl PartialOrd for Cursor<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Cursor<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key
    }
}

impl Eq for Cursor<'_> {}
