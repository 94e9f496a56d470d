//! A copy-on-write ordered map in memory, for engines to build on.
//!
//! ```text
//! fences:  first 16 bytes of a block's first key, and the block; ascending
//! block:   places | keys and values, one entry after the other; ascending
//! ```
//!
//! A block is copied when a clone shares it or when the size or number of its entries changes, so a
//! write costs the blocks it touches; overwriting with values of the same length is cheapest. A
//! lookup causes fewer cache misses than in a tree of single entries.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::{fmt, ops};

use crate::{Feed, Flow, Mark, Op, Range, Result, View};

/// A larger block is split, unless it holds a single entry.
const BLOCK_BYTES_MAX: usize = 4 << 10;

/// Ordered entries and their mark, in memory.
///
/// A volatile engine can wrap this in a lock and use it as its view: a clone shares the entries,
/// and a write to either copies only the data near the changed keys.
#[derive(Clone, Default)]
pub struct Contents {
    fences: Arc<Vec<Fence>>,
    mark: Mark,
}

/// A block and its search key.
#[derive(Clone)]
struct Fence {
    prefix: u128,
    block: Arc<Block>,
}

/// One or more entries in ascending order.
struct Block {
    places: Vec<Place>,
    bytes: Vec<u8>,
}

/// Where an entry's key and value begin; the value ends where the next key begins.
struct Place {
    key: usize,
    value: usize,
}

impl Contents {
    /// Builds contents from `feed` and `mark`, for [`Backend::replace`](crate::Backend::replace).
    ///
    /// # Errors
    ///
    /// The feed fails.
    pub fn from_feed(feed: &mut dyn Feed, mark: &Mark) -> Result<Self> {
        let mut builder = Builder::new(BLOCK_BYTES_MAX);
        while feed.next(&mut |key, value| builder.put(key, value))? {}
        Ok(Contents {
            fences: Arc::new(builder.finish()),
            mark: mark.clone(),
        })
    }

    /// Applies a batch and sets the mark, as [`Backend::write`](crate::Backend::write) does.
    pub fn write(&mut self, batch: &[Op<'_>], mark: &Mark) {
        let fences = Arc::make_mut(&mut self.fences);
        let mut rest = batch;
        while let Some(op) = rest.first() {
            if let Op::DeleteRange(from, to) = *op {
                remove(fences, from, to);
                rest = &rest[1..];
                continue;
            }
            let points = rest.iter().take_while(|op| key_of(op).is_some()).count();
            let (points, later) = rest.split_at(points);
            if points.is_sorted_by(|a, b| key_of(a) < key_of(b)) {
                merge(fences, points);
            } else {
                // The last change to a key wins.
                let sorted: BTreeMap<_, _> = points.iter().map(|op| (key_of(op), *op)).collect();
                merge(fences, &sorted.into_values().collect::<Vec<_>>());
            }
            rest = later;
        }
        self.mark = mark.clone();
    }
}

impl fmt::Debug for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entries = self.fences.iter().map(|fence| fence.block.places.len());
        f.debug_struct("Contents")
            .field("entries", &entries.sum::<usize>())
            .field("mark", &self.mark)
            .finish()
    }
}

/// The key of a point change; `None` for a range delete.
fn key_of<'a>(op: &Op<'a>) -> Option<&'a [u8]> {
    match *op {
        Op::Put(key, _) | Op::Delete(key) => Some(key),
        Op::DeleteRange(..) => None,
    }
}

/// The index of the only block that could hold `key`.
fn block_of(fences: &[Fence], key: &[u8]) -> usize {
    let prefix = prefix_of(key);
    let begin = fences.partition_point(|fence| fence.cmp(prefix, key) != Ordering::Greater);
    begin.saturating_sub(1)
}

/// The first 16 bytes, zero-padded. Unequal prefixes order as their keys do.
fn prefix_of(key: &[u8]) -> u128 {
    if let Some(prefix) = key.first_chunk() {
        return u128::from_be_bytes(*prefix);
    }
    let mut prefix = [0; 16];
    let known = key.len().min(prefix.len());
    prefix[..known].copy_from_slice(&key[..known]);
    u128::from_be_bytes(prefix)
}

/// Applies point changes, one per key, in ascending key order.
fn merge(fences: &mut Vec<Fence>, mut run: &[Op<'_>]) {
    let mut resized = Vec::new();
    while let Some(first) = run.first().and_then(key_of) {
        let at = block_of(fences, first);
        let here = match fences.get(at + 1) {
            Some(next) => {
                let before = |key: &&[u8]| next.cmp(prefix_of(key), key) == Ordering::Greater;
                run.iter().filter_map(key_of).take_while(before).count()
            }
            None => run.len(),
        };
        let (here, later) = run.split_at(here);
        run = later;
        let alone = fences
            .get_mut(at)
            .and_then(|fence| Arc::get_mut(&mut fence.block));
        if alone.is_some_and(|block| block.overwrite(here)) {
            continue;
        }
        let mut merged = merged(fences.get(at).map(|fence| &*fence.block), here);
        match (fences.get_mut(at), merged.len()) {
            (Some(fence), 1) => *fence = merged.remove(0),
            _ => resized.push((at, merged)),
        }
    }
    if resized.len() <= 1 {
        for (at, merged) in resized {
            let end = fences.len().min(at + 1);
            drop(fences.splice(at..end, merged));
        }
        return;
    }
    let mut old = std::mem::take(fences).into_iter().enumerate();
    for (at, merged) in resized {
        fences.extend(
            old.by_ref()
                .take_while(|(n, _)| *n < at)
                .map(|(_, fence)| fence),
        );
        fences.extend(merged);
    }
    fences.extend(old.map(|(_, fence)| fence));
}

/// The result of applying these changes to a block.
fn merged(old: Option<&Block>, ops: &[Op<'_>]) -> Vec<Fence> {
    let mut whole = Block::new();
    if let Some(old) = old {
        let mut copied = 0;
        whole.bytes.reserve(old.bytes.len());
        whole.places.reserve(old.places.len() + 1);
        for (key, op) in ops.iter().filter_map(|op| Some((key_of(op)?, op))) {
            let at = old.below(key);
            whole.put_all(old, copied, at);
            copied = at + usize::from(at < old.places.len() && old.key(at) == key);
            whole.apply(op);
        }
        whole.put_all(old, copied, old.places.len());
    } else {
        ops.iter().for_each(|op| whole.apply(op));
    }
    let (bytes, entries) = (whole.bytes.len(), whole.places.len());
    let parts = bytes.div_ceil(BLOCK_BYTES_MAX);
    if parts <= 1 || entries == 1 {
        return whole.end().into_iter().collect();
    }
    let mut builder = Builder::new(bytes / parts);
    whole
        .entries()
        .for_each(|(key, value)| builder.put(key, value));
    builder.finish()
}

/// Removes the keys `>= from` and `< to`.
fn remove(fences: &mut Vec<Fence>, from: &[u8], to: &[u8]) {
    if from >= to || fences.is_empty() {
        return;
    }
    let (first, last) = (block_of(fences, from), block_of(fences, to));
    let mut left = Builder::new(BLOCK_BYTES_MAX);
    // The blocks between these two lie entirely inside the range.
    let edges = [Some(first), (last > first).then_some(last)];
    for at in edges.into_iter().flatten() {
        let entries = fences[at].block.entries();
        for (key, value) in entries.filter(|(key, _)| *key < from || *key >= to) {
            left.put(key, value);
        }
    }
    drop(fences.splice(first..=last, left.finish()));
}

impl Fence {
    /// Compares the block's first key with `key`, whose prefix is `prefix`.
    fn cmp(&self, prefix: u128, key: &[u8]) -> Ordering {
        let by_prefix = self.prefix.cmp(&prefix);
        by_prefix.then_with(|| self.block.key(0).cmp(key))
    }
}

impl Block {
    fn new() -> Self {
        Block {
            places: Vec::new(),
            bytes: Vec::new(),
        }
    }

    /// Overwrites values of the same length in place; returns `false` at the first change that
    /// needs more than that. Earlier changes then stay applied, which is harmless.
    fn overwrite(&mut self, ops: &[Op<'_>]) -> bool {
        let mut from = 0;
        ops.iter().all(|op| {
            let Op::Put(key, value) = op else {
                return false;
            };
            from = self.below_from(from, key);
            if from == self.places.len() || self.key(from) != *key {
                return false;
            }
            let old = self.value_at(from);
            if old.len() != value.len() {
                return false;
            }
            self.bytes[old].copy_from_slice(value);
            true
        })
    }

    fn apply(&mut self, op: &Op<'_>) {
        if let Op::Put(key, value) = op {
            self.put(key, value);
        }
    }

    /// Appends an entry.
    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.places.push(Place {
            key: self.bytes.len(),
            value: self.bytes.len() + key.len(),
        });
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
    }

    /// Appends the entries `from..to` of another block.
    fn put_all(&mut self, other: &Block, from: usize, to: usize) {
        let Some(first) = other.places[from..to].first() else {
            return;
        };
        let end = other
            .places
            .get(to)
            .map_or(other.bytes.len(), |next| next.key);
        let (before, now) = (first.key, self.bytes.len());
        self.bytes.extend_from_slice(&other.bytes[before..end]);
        let moved = |place: &Place| Place {
            key: place.key - before + now,
            value: place.value - before + now,
        };
        self.places.extend(other.places[from..to].iter().map(moved));
    }

    /// Finishes the block; `None` if it is empty.
    fn end(mut self) -> Option<Fence> {
        self.places.shrink_to_fit();
        self.bytes.shrink_to_fit();
        let prefix = prefix_of(self.places.first().map(|_| self.key(0))?);
        Some(Fence {
            prefix,
            block: Arc::new(self),
        })
    }

    fn key(&self, n: usize) -> &[u8] {
        let place = &self.places[n];
        &self.bytes[place.key..place.value]
    }

    fn value_at(&self, n: usize) -> ops::Range<usize> {
        let next = self.places.get(n + 1);
        self.places[n].value..next.map_or(self.bytes.len(), |next| next.key)
    }

    fn value(&self, n: usize) -> &[u8] {
        &self.bytes[self.value_at(n)]
    }

    fn entries(&self) -> impl DoubleEndedIterator<Item = (&[u8], &[u8])> {
        self.entries_between(0, self.places.len())
    }

    fn entries_between(
        &self,
        from: usize,
        to: usize,
    ) -> impl DoubleEndedIterator<Item = (&[u8], &[u8])> {
        (from..to).map(|n| (self.key(n), self.value(n)))
    }

    /// How many keys are below `key`.
    fn below(&self, key: &[u8]) -> usize {
        self.below_from(0, key)
    }

    /// The same, given that the first `from` keys are below `key`.
    fn below_from(&self, mut from: usize, key: &[u8]) -> usize {
        let prefix = prefix_of(key);
        let mut to = self.places.len();
        while from < to {
            let middle = from.midpoint(to);
            let here = self.key(middle);
            let by_prefix = prefix_of(here).cmp(&prefix);
            match by_prefix.then_with(|| here.cmp(key)) {
                Ordering::Less => from = middle + 1,
                _ => to = middle,
            }
        }
        from
    }
}

/// Builds blocks from entries in ascending order.
struct Builder {
    fences: Vec<Fence>,
    block: Block,
    /// The target block size. A block ends earlier if the next entry would exceed the maximum.
    enough: usize,
}

impl Builder {
    fn new(enough: usize) -> Self {
        Builder {
            fences: Vec::new(),
            block: Block::new(),
            enough,
        }
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        let bytes = self.block.bytes.len();
        if bytes >= self.enough || bytes + key.len() + value.len() > BLOCK_BYTES_MAX {
            self.end_block();
        }
        self.block.put(key, value);
    }

    fn end_block(&mut self) {
        let block = std::mem::replace(&mut self.block, Block::new());
        self.fences.extend(block.end());
    }

    fn finish(mut self) -> Vec<Fence> {
        self.end_block();
        self.fences
    }
}

impl View for Contents {
    fn mark(&self) -> &Mark {
        &self.mark
    }

    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        let Some(fence) = self.fences.get(block_of(&self.fences, key)) else {
            return Ok(false);
        };
        let at = fence.block.below(key);
        let found = at < fence.block.places.len() && fence.block.key(at) == key;
        if found {
            out(fence.block.value(at));
        }
        Ok(found)
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        if range.to.is_some_and(|to| to <= range.from) || self.fences.is_empty() {
            return Ok(());
        }
        let first = block_of(&self.fences, range.from);
        let last = match range.to {
            Some(to) => block_of(&self.fences, to),
            None => self.fences.len() - 1,
        };
        let blocks = self.fences[first..=last].iter().map(|fence| &*fence.block);
        let mut entries = blocks.flat_map(|block| {
            let end = range.to.map_or(block.places.len(), |to| block.below(to));
            block.entries_between(block.below(range.from), end)
        });
        loop {
            let next = if range.reverse {
                entries.next_back()
            } else {
                entries.next()
            };
            match next {
                Some((key, value)) if out(key, value) == Flow::Continue => {}
                _ => return Ok(()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    type Model = BTreeMap<Vec<u8>, Vec<u8>>;

    fn entries_of(contents: &Contents, range: Range<'_>) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut entries = Vec::new();
        let mut out = |key: &[u8], value: &[u8]| {
            entries.push((key.to_vec(), value.to_vec()));
            Flow::Continue
        };
        contents.scan(range, &mut out).unwrap();
        entries
    }

    fn assert_same(contents: &Contents, model: &Model) {
        let all = Range {
            from: &[],
            to: None,
            reverse: false,
        };
        let mut entries: Vec<_> = model.clone().into_iter().collect();
        assert_eq!(entries_of(contents, all), entries);
        entries.reverse();
        let reverse = Range {
            reverse: true,
            ..all
        };
        assert_eq!(entries_of(contents, reverse), entries);
        let blocks = contents.fences.iter().map(|fence| &fence.block);
        assert!(blocks.clone().all(|block| !block.places.is_empty()));
        let long = blocks.filter(|block| block.bytes.len() > BLOCK_BYTES_MAX);
        assert!(long.into_iter().all(|block| block.places.len() == 1));
    }

    /// Half of the keys share a prefix longer than a fence's 16 bytes.
    fn key(random: u64) -> Vec<u8> {
        let number = random / 2 % 3000;
        match random % 2 {
            0 => format!("a long common beginning {number}").into_bytes(),
            _ => number.to_be_bytes()[6..].to_vec(),
        }
    }

    #[test]
    fn random_batches_match_a_model_and_leave_clones_unchanged() {
        let mut seed = 1_u64;
        let mut random = || {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            seed >> 33
        };
        let (mut contents, mut model) = (Contents::default(), Model::new());
        let mut most = 0;
        for round in 0..400 {
            // Unshared data is changed in place.
            let before = (round % 2 == 0).then(|| (contents.clone(), model.clone()));
            let mut changes: Vec<_> = (0..random() % 300)
                .map(|_| (key(random()), key(random()), random()))
                .collect();
            if round % 3 > 0 {
                changes.sort();
            }
            let batch: Vec<Op<'_>> = changes
                .iter()
                .map(|(key, other, chance)| match chance % 100 {
                    0 if round % 9 == 0 => Op::DeleteRange(key.min(other), key.max(other)),
                    1..30 => Op::Delete(key),
                    30 => Op::Put(key, &[7; BLOCK_BYTES_MAX + 1]),
                    _ => Op::Put(key, other),
                })
                .collect();
            for op in &batch {
                match *op {
                    Op::Put(key, value) => drop(model.insert(key.to_vec(), value.to_vec())),
                    Op::Delete(key) => drop(model.remove(key)),
                    Op::DeleteRange(from, to) => {
                        model.retain(|key, _| &key[..] < from || &key[..] >= to);
                    }
                }
            }
            contents.write(&batch, &Mark::default());
            assert_same(&contents, &model);
            if let Some((before, modelled_before)) = &before {
                assert_same(before, modelled_before);
            }
            most = most.max(model.len());
            for _ in 0..20 {
                let (from, to) = (key(random()), key(random()));
                let mut value = None;
                let found = contents.get(&from, &mut |bytes| value = Some(bytes.to_vec()));
                assert_eq!(
                    (found.unwrap(), value.as_ref()),
                    (model.contains_key(&from), model.get(&from))
                );
                let range = Range {
                    from: &from,
                    to: Some(&to),
                    reverse: false,
                };
                let within = model.iter().filter(|(key, _)| **key >= from && **key < to);
                let within: Vec<_> = within.map(|(k, v)| (k.clone(), v.clone())).collect();
                assert_eq!(entries_of(&contents, range), within);
            }
        }
        assert!(most > 1000);
    }
}
