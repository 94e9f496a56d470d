//! A memtable: an ordered set of puts, tombstones and range tombstones.

use std::collections::{BTreeMap, btree_map};
use std::ops::Bound;
use std::sync::OnceLock;

use bytes::Bytes;

use super::bloom::BloomFilter;
use super::cache::Cache;
use super::memtable_key::{Key, LayerKey, SearchKey};
use super::{Engine, KeyCount, Mark, Op, Range, Read, Result};

/// An ordered set of changes: a value or a removal for single keys, and ranges that are removed.
///
/// A later change wins over an earlier one, as in a batch.
#[derive(Debug, Clone, Default)]
pub struct Memtable {
    /// The new value of each key; `None` is a deletion.
    points: Points,
    /// Removed ranges, from inclusive to exclusive; they neither overlap nor touch. A point within
    /// one is later than it.
    ranges: BTreeMap<LayerKey, LayerKey>,
    /// The keys and values of `points`.
    bytes: usize,
    /// The key ranges that are counted, in ascending order.
    counts: Vec<KeyCount>,
    /// Caches that are valid once it is immutable.
    sealed: Option<Sealed>,
}

#[derive(Debug, Clone, Default)]
struct Sealed {
    /// A filter over `points`, built at the first lookup.
    filter: OnceLock<Option<BloomFilter>>,
    /// Its delta for each key count, computed on first use.
    added: Vec<OnceLock<i64>>,
}

impl AsRef<Memtable> for Memtable {
    fn as_ref(&self) -> &Memtable {
        self
    }
}

impl Memtable {
    /// No changes.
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
    pub(crate) fn set(&mut self, key: LayerKey, value: Option<Bytes>) -> Option<Option<Bytes>> {
        let key_bytes = key.len();
        self.sealed = None;
        self.bytes += key_bytes + value.as_ref().map_or(0, Bytes::len);
        let old = self.points.insert(key, value);
        if let Some(old) = &old {
            self.bytes -= key_bytes + old.as_ref().map_or(0, Bytes::len);
        }
        old
    }

    /// Undoes a [`Self::set`], given its return value.
    pub(crate) fn restore(&mut self, key: LayerKey, old: Option<Option<Bytes>>) {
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
    pub(crate) fn take_points(&mut self, from: &[u8], to: &[u8]) -> Vec<(LayerKey, Option<Bytes>)> {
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
        let mut from: LayerKey = from.into();
        let mut to: LayerKey = to.into();
        // The one range that begins before this one and reaches it, then those that begin in it.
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
        self.sealed = None;
        if !later.counts.is_empty() {
            self.counts = later.counts;
        }
        // A tree is joined with one of its own size in one pass, and takes a few keys one by one.
        if later.points.len() < self.points.len() / 16 {
            for (key, value) in later.points {
                self.set(key, value);
            }
            return;
        }
        self.points.append(&mut later.points);
        self.bytes = bytes_of(&self.points);
    }

    /// The changes of all these memtables, of which the last is the newest.
    pub fn joined<L: AsRef<Memtable>>(layers: &[L]) -> Memtable {
        if layers.iter().any(|layer| layer.as_ref().removes_ranges()) {
            let mut joined = Memtable::new();
            for layer in layers {
                joined.absorb(layer.as_ref().clone());
            }
            return joined;
        }
        let points = layers.iter().flat_map(|layer| &layer.as_ref().points);
        // Of equal keys the last one stays.
        let points: Points = points.map(|(k, v)| (k.clone(), v.clone())).collect();
        let bytes = bytes_of(&points);
        Memtable {
            points,
            bytes,
            counts: counts_of(layers).to_vec(),
            ..Memtable::default()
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
        self.sealed = None;
    }

    pub(super) fn counts(&self) -> &[KeyCount] {
        &self.counts
    }

    /// How many keys of `tally` it adds to those of `before`, which has all that is older.
    pub(super) fn added(&self, tally: &KeyCount, before: &dyn Read) -> Result<i64> {
        let position = self.counts.iter().position(|count| count == tally);
        let known = self
            .sealed
            .as_ref()
            .zip(position)
            .map(|(sealed, at)| &sealed.added[at]);
        if let Some(added) = known.and_then(OnceLock::get) {
            return Ok(*added);
        }
        let mut added = 0;
        let points = between(&self.points, &tally.prefix, None);
        for (key, value) in points.take_while(|(key, _)| key.starts_with(&tally.prefix)) {
            let was_there = before.get(key, &mut |_| {})?;
            added += i64::from(value.is_some()) - i64::from(was_there);
        }
        Ok(known.map_or(added, |known| *known.get_or_init(|| added)))
    }

    /// Marks the memtable as immutable, which enables its Bloom filter.
    pub fn seal(&mut self) {
        self.sealed = Some(Sealed {
            filter: OnceLock::new(),
            added: vec![OnceLock::new(); self.counts.len()],
        });
    }

    /// The entry for `key`: none, a tombstone or a value.
    pub fn get(&self, key: &[u8]) -> Option<Option<&Bytes>> {
        match self.points.get::<dyn Key>(&SearchKey::new(key)) {
            Some(value) => Some(value.as_ref()),
            None => self.covering(key).map(|_| None),
        }
    }

    /// The same, by a key whose hash is known.
    pub(super) fn get_hashed(&self, key: &[u8], hash: u64) -> Option<Option<&Bytes>> {
        match self.filter() {
            Some(filter) if !filter.may_hold(hash) => self.covering(key).map(|_| None),
            _ => self.get(key),
        }
    }

    fn filter(&self) -> Option<&BloomFilter> {
        let filter = &self.sealed.as_ref()?.filter;
        let made = || BloomFilter::new(self.points.keys().map(|key| &**key));
        filter.get_or_init(made).as_ref()
    }

    /// The removed range that holds `key`.
    pub(super) fn covering(&self, key: &[u8]) -> Option<(&[u8], &[u8])> {
        if self.ranges.is_empty() {
            return None;
        }
        let up_to: (Bound<&dyn Key>, Bound<&dyn Key>) =
            (Bound::Unbounded, Bound::Included(&SearchKey::new(key)));
        let (from, to) = self.ranges.range::<dyn Key, _>(up_to).next_back()?;
        (key < &**to).then_some((&**from, &**to))
    }

    /// The single keys of the memtable in ascending order, with `None` for a removal; `rev` gives
    /// them in descending order.
    pub fn points(&self) -> impl DoubleEndedIterator<Item = (&[u8], Option<&Bytes>)> {
        self.points
            .iter()
            .map(|(key, value)| (&**key, value.as_ref()))
    }

    /// The removed ranges in ascending order, from inclusive to exclusive.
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

    /// Gives `engine` all of it as one batch, together with `mark`.
    ///
    /// # Errors
    ///
    /// The engine's own failure.
    pub fn write_to(&self, engine: &dyn Engine, mark: &Mark) -> Result<()> {
        with_batch(engine, None, &[self], |batch| engine.write(batch, mark))
    }

    /// Whether ranges are removed.
    pub(super) fn removes_ranges(&self) -> bool {
        !self.ranges.is_empty()
    }

    /// Whether there is no change.
    pub fn is_empty(&self) -> bool {
        self.points.is_empty() && self.ranges.is_empty()
    }

    /// The number of single keys and ranges.
    pub fn len(&self) -> usize {
        self.points.len() + self.ranges.len()
    }

    /// The keys and values of single keys, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn in_range(
        &self,
        range: Range<'_>,
    ) -> btree_map::Range<'_, LayerKey, Option<Bytes>> {
        between(&self.points, range.from, range.to)
    }
}

/// The key counts of the newest of these memtables that has any.
fn counts_of<L: AsRef<Memtable>>(layers: &[L]) -> &[KeyCount] {
    let mut counts = layers.iter().map(|layer| layer.as_ref().counts());
    counts
        .rfind(|counts| !counts.is_empty())
        .unwrap_or_default()
}

/// Calls `write` with these memtables as one batch, including the updated key count.
pub(super) fn with_batch<L: AsRef<Memtable>, T>(
    engine: &dyn Read,
    cache: Option<&Cache>,
    layers: &[L],
    write: impl FnOnce(&[Op<'_>]) -> Result<T>,
) -> Result<T> {
    let mut keys = Vec::new();
    let mut batch = batch_of(layers, &mut keys);
    let mut numbers = Vec::new();
    for count in counts_of(layers) {
        numbers.push((
            &count.number,
            count.after(engine, cache, layers, &batch)?.to_le_bytes(),
        ));
    }
    batch.extend(numbers.iter().map(|(key, number)| Op::Put(key, number)));
    write(&batch)
}

/// Merges memtables into one batch, deduplicated unless there are range tombstones. Keys are copied
/// into `keys` for cache locality.
pub(super) fn batch_of<'a, L: AsRef<Memtable>>(
    layers: &'a [L],
    keys: &'a mut Vec<u8>,
) -> Vec<Op<'a>> {
    let layers = || layers.iter().map(AsRef::as_ref);
    if layers().any(Memtable::removes_ranges) {
        return layers().flat_map(Memtable::ops).collect();
    }
    let mut points = Vec::with_capacity(layers().map(Memtable::len).sum());
    let of_all = layers().flat_map(|layer| &layer.points);
    // With their beginnings, which order nearly all of them without a look elsewhere.
    points.extend(of_all.map(|(key, value)| (key.head(), &**key, value)));
    // Stable, and quick with what is in order for long stretches.
    points.sort_by(|a, b| a.0.cmp(&b.0).then_with(|| a.1.cmp(b.1)));
    points.dedup_by(|later, earlier| {
        let same = later.0 == earlier.0 && later.1 == earlier.1;
        if same {
            *earlier = *later;
        }
        same
    });
    keys.resize(points.iter().map(|(_, key, _)| key.len()).sum(), 0);
    let mut room = &mut keys[..];
    let ops = points.into_iter().map(|(_, key, value)| {
        let own = room
            .split_off_mut(..key.len())
            .expect("there is room for all");
        own.copy_from_slice(key);
        match value {
            Some(value) => Op::Put(own, value),
            None => Op::Delete(own),
        }
    });
    ops.collect()
}

fn bytes_of(points: &Points) -> usize {
    let bytes = |(key, value): (&LayerKey, &Option<Bytes>)| {
        key.len() + value.as_ref().map_or(0, Bytes::len)
    };
    points.iter().map(bytes).sum()
}

type Points = BTreeMap<LayerKey, Option<Bytes>>;

fn between<'p>(
    points: &'p Points,
    from: &[u8],
    to: Option<&[u8]>,
) -> btree_map::Range<'p, LayerKey, Option<Bytes>> {
    let (from, to) = (SearchKey::new(from), to.map(SearchKey::new));
    let end = match &to {
        Some(to) => Bound::Excluded(to as &dyn Key),
        None => Bound::Unbounded,
    };
    points.range::<dyn Key, _>((Bound::Included(&from as &dyn Key), end))
}
