//! A memtable: an ordered set of puts, tombstones and range tombstones.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use bytes::Bytes;

use super::memtable_points::{Points, Undo};
use super::runs::{Keys, Run, head_of};
use super::{Engine, KeyCount, Mark, Op, Range, Read, Result, Stack, between};

/// An ordered set of puts, tombstones and range tombstones.
///
/// A later change wins over an earlier one, as in a batch.
#[derive(Debug, Clone, Default)]
pub struct Memtable {
    /// The new value of each key; `None` is a deletion.
    points: Points,
    /// Range tombstones, half-open, disjoint and not adjacent. A point entry within one is newer
    /// than it.
    ranges: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The key ranges that are counted, in ascending order.
    counts: Vec<KeyCount>,
}

impl AsRef<Memtable> for Memtable {
    fn as_ref(&self) -> &Memtable {
        self
    }
}

impl Memtable {
    /// An empty memtable.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds one change after all earlier ones.
    pub fn apply(&mut self, op: Op<'_>) {
        match op {
            Op::Put(key, value) => {
                self.set(key, Some(Bytes::copy_from_slice(value)));
            }
            Op::Delete(key) => {
                self.set(key, None);
            }
            Op::DeleteRange(from, to) => self.delete_range(from, to),
        }
    }

    /// Sets a value or tombstone.
    pub(crate) fn set(&mut self, key: &[u8], value: Option<Bytes>) -> Undo {
        self.points.set(key, value)
    }

    pub(crate) fn undo(&mut self, undo: Undo) {
        self.points.undo(undo);
    }

    /// The [number](Undo::key_number) that the next new key gets.
    pub(crate) fn next_key_number(&self) -> usize {
        self.points.next_number()
    }

    /// Removes the puts and tombstones in `from..to`.
    pub(crate) fn take_points(&mut self, from: &[u8], to: &[u8]) -> Vec<Undo> {
        let range = between(from, to);
        let mut runs = Vec::new();
        self.add_runs(range, &mut runs);
        let keys = Keys::new(&runs, range);
        keys.filter_map(|key| self.points.take(key)).collect()
    }

    fn delete_range(&mut self, from: &[u8], to: &[u8]) {
        if from >= to {
            return;
        }
        self.take_points(from, to);
        let (mut from, mut to) = (from.to_vec(), to.to_vec());
        // Merge with an earlier range that reaches this one, then with those that start in it.
        if let Some((start, end)) = self.ranges.range(..=from.clone()).next_back()
            && *end >= from
        {
            let start = start.clone();
            to = to.max(end.clone());
            self.ranges.remove(&start);
            from = start;
        }
        while let Some((start, end)) = self.ranges.range(from.clone()..=to.clone()).next() {
            let start = start.clone();
            to = to.max(end.clone());
            self.ranges.remove(&start);
        }
        self.ranges.insert(from, to);
    }

    /// Adds all changes of a later memtable.
    pub fn absorb(&mut self, later: Memtable) {
        for (from, to) in &later.ranges {
            self.delete_range(from, to);
        }
        for (key, value) in later.unsorted_points() {
            self.set(key, value.cloned());
        }
        if !later.counts.is_empty() {
            self.counts = later.counts;
        }
    }

    /// Counts the keys that `tally` selects, replacing the previous selection.
    pub fn count(&mut self, tally: KeyCount) {
        self.count_all(vec![tally]);
    }

    /// The same for several ranges, in ascending order. An earlier memtable's ranges that are missing
    /// here are no longer counted.
    pub(crate) fn count_all(&mut self, counts: Vec<KeyCount>) {
        self.counts = counts;
    }

    pub(super) fn counts(&self) -> &[KeyCount] {
        &self.counts
    }

    /// The net change of the count `tally` relative to `before`, the state below this memtable.
    pub(super) fn added(&self, tally: &KeyCount, before: &dyn Read) -> Result<i64> {
        let mut added = 0;
        let points = self.unsorted_points();
        for (key, value) in points.filter(|(key, _)| key.starts_with(&tally.prefix)) {
            let was_there = before.get(key, &mut |_| {})?;
            added += i64::from(value.is_some()) - i64::from(was_there);
        }
        Ok(added)
    }

    /// The entry for `key`: none, a tombstone or a value.
    pub fn get(&self, key: &[u8]) -> Option<Option<&Bytes>> {
        self.point(key).or_else(|| self.covering(key).map(|_| None))
    }

    /// The same without the range tombstones.
    pub(super) fn point(&self, key: &[u8]) -> Option<Option<&Bytes>> {
        self.points.get(key)
    }

    /// The range tombstone that covers `key`.
    pub(super) fn covering(&self, key: &[u8]) -> Option<(&[u8], &[u8])> {
        if self.ranges.is_empty() {
            return None;
        }
        let up_to = (Unbounded, Included(key));
        let (from, to) = self.ranges.range::<[u8], _>(up_to).next_back()?;
        (key < &**to).then_some((&**from, &**to))
    }

    /// The point entries in ascending key order, with `None` for a tombstone.
    pub fn points(&self) -> impl DoubleEndedIterator<Item = (&[u8], Option<&Bytes>)> {
        let points = self.unsorted_points();
        let mut points: Vec<_> = points.map(|point| (head_of(point.0), point)).collect();
        points.sort_unstable_by_key(|(head, (key, _))| (*head, *key));
        points.into_iter().map(|(_, point)| point)
    }

    /// The point entries in the order of their first writes, which costs no sorting.
    pub(crate) fn unsorted_points(&self) -> impl Iterator<Item = (&[u8], Option<&Bytes>)> {
        self.points.iter()
    }

    /// The point entries and the counted ranges, for a caller that consumes the memtable.
    pub(super) fn into_parts(self) -> (Points, Vec<KeyCount>) {
        assert!(self.ranges.is_empty(), "range tombstones would be lost");
        (self.points, self.counts)
    }

    /// The half-open range tombstones in ascending order.
    pub fn ranges(&self) -> impl DoubleEndedIterator<Item = (&[u8], &[u8])> {
        self.ranges.iter().map(|(from, to)| (&**from, &**to))
    }

    /// The same changes as one batch.
    pub fn ops(&self) -> Vec<Op<'_>> {
        let mut ops = Vec::with_capacity(self.ranges.len() + self.points.len());
        ops.extend(self.ranges().map(|(from, to)| Op::DeleteRange(from, to)));
        ops.extend(self.points().map(|(key, value)| match value {
            Some(value) => Op::Put(key, value),
            None => Op::Delete(key),
        }));
        ops
    }

    /// Writes all changes to `engine` as one batch, with `mark`.
    ///
    /// # Errors
    ///
    /// The engine's own failure.
    pub fn write_to(&self, engine: &dyn Engine, mark: &Mark) -> Result<()> {
        let layers = [self];
        let after = Stack::new(engine, &layers);
        let numbers = self.counts.iter().map(|count| after.count(count));
        let numbers = numbers.map(|number| number.map(i64::to_le_bytes));
        let numbers = numbers.collect::<Result<Vec<_>>>()?;
        let mut batch = self.ops();
        let counts = self.counts.iter().zip(&numbers);
        batch.extend(counts.map(|(count, number)| Op::Put(&count.number, number)));
        engine.write(&batch, mark)
    }

    /// Whether it has range tombstones.
    pub(super) fn removes_ranges(&self) -> bool {
        !self.ranges.is_empty()
    }

    /// Whether there is no change.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number of point entries and range tombstones.
    pub fn len(&self) -> usize {
        self.points.len() + self.ranges.len()
    }

    /// The size of the point entries' keys and values, in bytes.
    pub fn bytes(&self) -> usize {
        self.points.bytes()
    }

    /// Adds sorted runs to `out` that hold at least the keys of the point entries in `range`.
    pub(super) fn add_runs(&self, range: Range<'_>, out: &mut Vec<Arc<Run>>) {
        self.points.add_runs(range, out);
    }
}
