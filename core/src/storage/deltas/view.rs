//! Reads of the deltas and the engine's own keys as one state.

use std::cmp::Ordering;
use std::sync::Arc;

use super::delta::{Cut, Delta, DeltaRows};
use super::format::{self, ChunkInfo, KeyChange, PREFIX};
use super::{DeltaCounts, filter};
use crate::storage::{EngineView, Flow, Mark, Range, Read, Result};

/// An engine view with the deltas that it holds.
pub(super) struct DeltaView {
    pub(super) engine: Box<dyn EngineView>,
    /// Oldest first.
    pub(super) deltas: Vec<Arc<Delta>>,
}

impl DeltaView {
    pub(super) fn counts(&self) -> DeltaCounts {
        let mut sum = DeltaCounts::default();
        for delta in &self.deltas {
            let counts = &delta.counts;
            sum.largest_flush = sum.largest_flush.max(delta.original_changes());
            sum.deltas += counts.deltas;
            sum.changes += counts.changes;
            sum.deletions += counts.deletions;
            sum.bytes += counts.bytes;
            sum.memory += counts.memory;
        }
        sum
    }

    /// The chunks that may have the key.
    pub(super) fn chunks_for(&self, key: &[u8]) -> impl Iterator<Item = &ChunkInfo> {
        let hash = filter::hash(key);
        let deltas = self.deltas.iter();
        deltas.filter_map(move |delta| delta.chunk_for(hash, key))
    }

    /// `false` means that no delta has the key.
    pub(super) fn may_hold(&self, key: &[u8]) -> bool {
        self.chunks_for(key).next().is_some()
    }

    /// The deltas without the keys of `cut`. Adds the writes that make them so to `rows`.
    pub(super) fn deltas_without(
        &self,
        cut: &Cut,
        rows: &mut DeltaRows,
    ) -> Result<Vec<Arc<Delta>>> {
        let mut deltas = Vec::new();
        for delta in &self.deltas {
            deltas.extend(delta.without(&*self.engine, cut, rows)?);
        }
        Ok(deltas)
    }

    /// Visits the newest change of each key in `from..to`, in slices that are never empty. `out` may
    /// read the engine.
    pub(super) fn for_each_slice(
        &self,
        (from, to): (&[u8], &[u8]),
        reverse: bool,
        mut out: impl FnMut(&[KeyChange<'_>]) -> Result<Flow>,
    ) -> Result<Flow> {
        let newest_first = self.deltas.iter().rev();
        let cursors = newest_first.map(|delta| Cursor {
            delta,
            chunks: delta.chunks_to_scan(from, to),
            bytes: Vec::new(),
            offsets: Vec::new(),
        });
        let mut cursors: Vec<_> = cursors.collect();
        let mut edge = Vec::new();
        loop {
            for cursor in &mut cursors {
                cursor.fill(&*self.engine, (from, to), reverse)?;
            }
            cursors.retain(|cursor| !cursor.offsets.is_empty());
            // Up to the end of the chunk that ends first, every delta's changes are loaded.
            let ends = cursors.iter().map(|one| at(&one.bytes, one.offsets[0]).key);
            let Some(end) = ends.min_by(|a, b| order(a, b, reverse)) else {
                return Ok(Flow::Continue);
            };
            end.clone_into(&mut edge);
            let mut slice = Vec::new();
            for Cursor { bytes, offsets, .. } in &mut cursors {
                let is_due = |next: &mut u32| order(at(bytes, *next).key, &edge, reverse).is_le();
                while let Some(next) = offsets.pop_if(is_due) {
                    slice.push(at(bytes, next));
                }
            }
            // The sort is stable, so the newest change of a key stays first.
            slice.sort_by(|a, b| order(a.key, b.key, reverse));
            slice.dedup_by_key(|change| change.key);
            if out(&slice)? == Flow::Stop {
                return Ok(Flow::Stop);
            }
        }
    }

    /// Scans the engine's keys in `range`, with `changes` laid over them.
    fn scan_under(
        &self,
        range: Range<'_>,
        changes: &[KeyChange<'_>],
        out: &mut dyn FnMut(&[u8], &[u8]) -> Flow,
    ) -> Result<Flow> {
        let mut changes = changes.iter().peekable();
        let mut emit = |change: &KeyChange<'_>| match change.value {
            Some(value) => out(change.key, value),
            None => Flow::Continue,
        };
        let mut flow = Flow::Continue;
        self.engine.scan(range, &mut |key, value| {
            while let Some(change) =
                changes.next_if(|change| order(change.key, key, range.reverse).is_le())
            {
                flow = emit(change);
                if flow == Flow::Stop || change.key == key {
                    return flow;
                }
            }
            let value = Some(value);
            flow = emit(&KeyChange { key, value });
            flow
        })?;
        while flow == Flow::Continue
            && let Some(change) = changes.next()
        {
            flow = emit(change);
        }
        Ok(flow)
    }
}

impl Read for Arc<DeltaView> {
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        let hash = filter::hash(key);
        for delta in self.deltas.iter().rev() {
            let Some(chunk) = delta.chunk_for(hash, key) else {
                continue;
            };
            let found = delta.read(&*self.engine, chunk, |bytes| {
                for change in format::changes(bytes) {
                    let change = change?;
                    match change.key.cmp(key) {
                        Ordering::Less => {}
                        Ordering::Equal => return Ok(Some(change.value.map(&mut *out).is_some())),
                        Ordering::Greater => break,
                    }
                }
                Ok(None)
            })?;
            if let Some(exists) = found {
                return Ok(exists);
            }
        }
        self.engine.get(key, out)
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        let (from, to) = (range.from, range.to.map_or(PREFIX, |to| to.min(PREFIX)));
        if from >= to {
            return Ok(());
        }
        let reverse = range.reverse;
        // The border between the keys that have been visited and the rest.
        let mut border = if reverse { to } else { from }.to_vec();
        let flow = self.for_each_slice((from, to), reverse, |slice| {
            let mut next = slice[slice.len() - 1].key.to_vec();
            if !reverse {
                next.push(0);
            }
            let flow = self.scan_under(directed(&border, &next, reverse), slice, out);
            border = next;
            flow
        })?;
        let end = if reverse { from } else { to };
        if flow == Flow::Continue && border != end {
            self.scan_under(directed(&border, end, reverse), &[], out)?;
        }
        Ok(())
    }
}

impl EngineView for Arc<DeltaView> {
    fn mark(&self) -> &Mark {
        self.engine.mark()
    }
}

/// A position in one delta.
struct Cursor<'a> {
    delta: &'a Delta,
    /// The chunks that are still to be loaded.
    chunks: &'a [Arc<ChunkInfo>],
    /// A copy of the current chunk, since an engine's callback may not call the engine.
    bytes: Vec<u8>,
    /// Where its remaining changes begin. The last is next.
    offsets: Vec<u32>,
}

impl Cursor<'_> {
    /// Loads chunks until it has a change in `from..to`, or none is left.
    fn fill(&mut self, engine: &dyn Read, (from, to): (&[u8], &[u8]), reverse: bool) -> Result<()> {
        while self.offsets.is_empty() {
            let next = if reverse {
                self.chunks.split_off_last()
            } else {
                self.chunks.split_off_first()
            };
            let Some(chunk) = next else { break };
            self.delta.read(engine, chunk, |bytes| {
                bytes.clone_into(&mut self.bytes);
                Ok(())
            })?;
            let is_inside = from <= chunk.first() && chunk.last() < to;
            let mut offset = 0;
            let mut last_before = None;
            for change in format::changes(&self.bytes) {
                let change = change?;
                if is_inside || (from..to).contains(&change.key) {
                    self.offsets.push(offset);
                } else if change.key < from {
                    last_before = Some(change.key);
                } else {
                    if let Some(lower) = last_before.filter(|_| self.offsets.is_empty()) {
                        self.delta.note_gap(lower, change.key);
                    }
                    break;
                }
                offset += change.bytes() as u32;
            }
            if !reverse {
                self.offsets.reverse();
            }
        }
        Ok(())
    }
}

fn at(chunk: &[u8], offset: u32) -> KeyChange<'_> {
    KeyChange::decode(&chunk[offset as usize..]).expect("it was decoded before")
}

/// Compares two keys in the direction of a scan.
fn order(a: &[u8], b: &[u8], reverse: bool) -> Ordering {
    if reverse { b.cmp(a) } else { a.cmp(b) }
}

/// The keys that a scan passes between two borders.
fn directed<'k>(start: &'k [u8], end: &'k [u8], reverse: bool) -> Range<'k> {
    let (from, to) = if reverse { (end, start) } else { (start, end) };
    Range {
        from,
        to: Some(to),
        reverse,
    }
}
