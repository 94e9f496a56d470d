//! A memtable: an ordered set of puts, tombstones and range tombstones.

use std::collections::{BTreeMap, btree_map};
use std::ops::Bound;

use bytes::Bytes;

use super::memtable_key::{Key, MemtableKey, SearchKey};
use super::{Engine, KeyCount, Mark, Op, Range, Read, Result, Stack};

/// An ordered set of puts, tombstones and range tombstones.
///
/// A later change wins over an earlier one, as in a batch.
#[derive(Debug, Clone, Default)]
pub struct Memtable {
    /// The new value of each key; `None` is a deletion.
    points: Points,
    /// Range tombstones, half-open, disjoint and not adjacent. A point entry within one is newer
    /// than it.
    ranges: BTreeMap<MemtableKey, MemtableKey>,
    /// The size of the keys and values in `points`.
    bytes: usize,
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
                self.set(key.into(), Some(Bytes::copy_from_slice(value)));
            }
            Op::Delete(key) => {
                self.set(key.into(), None);
            }
            Op::DeleteRange(from, to) => self.delete_range(from, to),
        }
    }

    /// Sets a value or tombstone and returns the previous point entry.
    pub(crate) fn set(&mut self, key: MemtableKey, value: Option<Bytes>) -> Option<Option<Bytes>> {
        let key_bytes = key.len();
        self.bytes += key_bytes + value.as_ref().map_or(0, Bytes::len);
        let old = self.points.insert(key, value);
        if let Some(old) = &old {
            self.bytes -= key_bytes + old.as_ref().map_or(0, Bytes::len);
        }
        old
    }

    /// Undoes a [`Self::set`], given its return value.
    pub(crate) fn restore(&mut self, key: MemtableKey, old: Option<Option<Bytes>>) {
        match old {
            Some(old) => {
                self.set(key, old);
            }
            None => {
                if let Some(value) = self.points.remove(&key) {
                    self.bytes -= key.len() + value.map_or(0, |value| value.len());
                }
            }
        }
    }

    /// Removes and returns the puts and tombstones in `from..to`.
    pub(crate) fn take_points(
        &mut self,
        from: &[u8],
        to: &[u8],
    ) -> Vec<(MemtableKey, Option<Bytes>)> {
        let points = between(&self.points, from, Some(to));
        let taken: Vec<_> = points
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect();
        for (key, _) in &taken {
            self.restore(key.clone(), None);
        }
        taken
    }

    fn delete_range(&mut self, from: &[u8], to: &[u8]) {
        if from >= to {
            return;
        }
        self.take_points(from, to);
        let mut from: MemtableKey = from.into();
        let mut to: MemtableKey = to.into();
        // Merge with an earlier range that reaches this one, then with those that start in it.
        if let Some((start, end)) = self.ranges.range(..=from.clone()).next_back()
            && **end >= *from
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
    pub fn absorb(&mut self, mut later: Memtable) {
        for (from, to) in &later.ranges {
            self.delete_range(from, to);
        }
        if !later.counts.is_empty() {
            self.counts = later.counts;
        }
        // Insert a few keys individually; merge trees of similar size in one pass.
        if later.points.len() < self.points.len() / 16 {
            for (key, value) in later.points {
                self.set(key, value);
            }
            return;
        }
        self.points.append(&mut later.points);
        self.bytes = bytes_of(&self.points);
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
        let points = between(&self.points, &tally.prefix, None);
        for (key, value) in points.take_while(|(key, _)| key.starts_with(&tally.prefix)) {
            let was_there = before.get(key, &mut |_| {})?;
            added += i64::from(value.is_some()) - i64::from(was_there);
        }
        Ok(added)
    }

    /// The entry for `key`: none, a tombstone or a value.
    pub fn get(&self, key: &[u8]) -> Option<Option<&Bytes>> {
        match self.points.get::<dyn Key>(&SearchKey::new(key)) {
            Some(value) => Some(value.as_ref()),
            None => self.covering(key).map(|_| None),
        }
    }

    /// The range tombstone that covers `key`.
    pub(super) fn covering(&self, key: &[u8]) -> Option<(&[u8], &[u8])> {
        if self.ranges.is_empty() {
            return None;
        }
        let up_to: (Bound<&dyn Key>, Bound<&dyn Key>) =
            (Bound::Unbounded, Bound::Included(&SearchKey::new(key)));
        let (from, to) = self.ranges.range::<dyn Key, _>(up_to).next_back()?;
        (key < &**to).then_some((&**from, &**to))
    }

    /// The point entries in ascending key order, with `None` for a tombstone.
    pub fn points(&self) -> impl DoubleEndedIterator<Item = (&[u8], Option<&Bytes>)> {
        self.points
            .iter()
            .map(|(key, value)| (&**key, value.as_ref()))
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
        self.points.is_empty() && self.ranges.is_empty()
    }

    /// The number of point entries and range tombstones.
    pub fn len(&self) -> usize {
        self.points.len() + self.ranges.len()
    }

    /// The size of the point entries' keys and values, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn in_range(
        &self,
        range: Range<'_>,
    ) -> btree_map::Range<'_, MemtableKey, Option<Bytes>> {
        between(&self.points, range.from, range.to)
    }
}

fn bytes_of(points: &Points) -> usize {
    let bytes = |(key, value): (&MemtableKey, &Option<Bytes>)| {
        key.len() + value.as_ref().map_or(0, Bytes::len)
    };
    points.iter().map(bytes).sum()
}

type Points = BTreeMap<MemtableKey, Option<Bytes>>;

fn between<'p>(
    points: &'p Points,
    from: &[u8],
    to: Option<&[u8]>,
) -> btree_map::Range<'p, MemtableKey, Option<Bytes>> {
    let (from, to) = (SearchKey::new(from), to.map(SearchKey::new));
    let end = match &to {
        Some(to) => Bound::Excluded(to as &dyn Key),
        None => Bound::Unbounded,
    };
    points.range::<dyn Key, _>((Bound::Included(&from as &dyn Key), end))
}
