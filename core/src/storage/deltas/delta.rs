//! One delta: its index and filter in memory, and the engine writes that create and shorten it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use super::DeltaCounts;
use super::filter::{self, DeltaFilter};
use super::format::{
    self, CHUNK_CHANGES, CHUNK_SIZES, ChunkInfo, EngineKey, FILTER_PIECE_BYTES, KeyChange, Kind,
    damaged,
};
use crate::lock::Locked as _;
use crate::storage::{Op, Read, Result, between, continue_if};

/// The sorted changes of one flush, less those that have been merged or cut.
pub(super) struct Delta {
    /// A higher id is newer.
    pub(super) id: u64,
    /// In ascending key order.
    pub(super) chunks: Vec<Arc<ChunkInfo>>,
    pub(super) counts: DeltaCounts,
    /// Also holds the keys that have been merged.
    filter: Arc<DeltaFilter>,
    /// The last gap in which a scan has found nothing.
    gap: Mutex<Option<Gap>>,
}

/// Two neighbouring keys of a delta.
///
/// Some scans repeat in nearly the same place, such as that of each entry for expired keys. Without
/// the gap, each of them would load a chunk of every delta.
struct Gap {
    lower: Vec<u8>,
    upper: Vec<u8>,
}

/// Puts and deletions of the deltas' own engine keys.
#[derive(Default)]
pub(super) struct DeltaRows {
    rows: Vec<(EngineKey, Option<Vec<u8>>)>,
    /// The size of the values.
    pub(super) bytes: usize,
}

impl DeltaRows {
    fn put(&mut self, key: EngineKey, value: Vec<u8>) {
        self.bytes += value.len();
        self.rows.push((key, Some(value)));
    }

    fn delete(&mut self, key: EngineKey) {
        self.rows.push((key, None));
    }

    /// In ascending key order.
    pub(super) fn ops(&mut self) -> impl Iterator<Item = Op<'_>> {
        self.rows.sort_unstable_by_key(|(key, _)| *key);
        self.rows.iter().map(|(key, value)| match value {
            Some(value) => Op::Put(key, value),
            None => Op::Delete(key),
        })
    }
}

impl Delta {
    fn new(id: u64, chunks: Vec<Arc<ChunkInfo>>, filter: Arc<DeltaFilter>) -> Self {
        let mut counts = DeltaCounts {
            deltas: 1,
            memory: filter.memory(),
            ..DeltaCounts::default()
        };
        for chunk in &chunks {
            counts.changes += chunk.changes as usize;
            counts.deletions += chunk.deletions as usize;
            counts.bytes += u64::from(chunk.bytes);
            counts.memory += chunk.memory();
        }
        Delta {
            id,
            chunks,
            counts,
            filter,
            gap: Mutex::new(None),
        }
    }

    /// Reads the index and the filter of every delta, oldest first. It reads no chunk.
    pub(super) fn load_all(engine: &dyn Read) -> Result<Vec<Arc<Delta>>> {
        let mut found = BTreeMap::<u64, Vec<Arc<ChunkInfo>>>::new();
        let (from, to) = (Kind::Index.key(0, 0), Kind::Index.end());
        scan_rows(engine, &from, &to, |id, number, row| {
            let chunk = ChunkInfo::decode(number, row).ok_or_else(damaged)?;
            found.entry(id).or_default().push(Arc::new(chunk));
            Ok(())
        })?;
        let load = |(id, chunks)| {
            let (from, to) = (Kind::Filter.key(id, 0), Kind::Filter.key(id, u32::MAX));
            let mut bytes = Vec::new();
            scan_rows(engine, &from, &to, |_, number, piece| {
                if number as usize * FILTER_PIECE_BYTES != bytes.len() {
                    return Err(damaged());
                }
                bytes.extend_from_slice(piece);
                Ok(())
            })?;
            let filter = DeltaFilter::decode(&bytes).ok_or_else(damaged)?;
            Ok(Arc::new(Delta::new(id, chunks, Arc::new(filter))))
        };
        found.into_iter().map(load).collect()
    }

    /// About the number of changes that it had when it was written.
    pub(super) fn original_changes(&self) -> usize {
        self.filter.room()
    }

    /// The chunk that may hold a key with this [`filter::hash`].
    pub(super) fn chunk_for(&self, hash: u64, key: &[u8]) -> Option<&ChunkInfo> {
        if !self.filter.may_hold(hash) {
            return None;
        }
        let at = self.chunks.partition_point(|chunk| chunk.last() < key);
        let chunk = self.chunks.get(at)?;
        (chunk.first() <= key).then_some(chunk)
    }

    /// The positions of the chunks that may hold keys in `from..to`.
    pub(super) fn overlapping(&self, from: &[u8], to: &[u8]) -> std::ops::Range<usize> {
        let start = self.chunks.partition_point(|chunk| chunk.last() < from);
        let count = self.chunks[start..].partition_point(|chunk| chunk.first() < to);
        start..start + count
    }

    /// The chunks that a scan of `from..to` must load.
    pub(super) fn chunks_to_scan(&self, from: &[u8], to: &[u8]) -> &[Arc<ChunkInfo>] {
        if let Some(gap) = &*self.gap.locked()
            && gap.lower.as_slice() < from
            && to <= gap.upper.as_slice()
        {
            return &[];
        }
        &self.chunks[self.overlapping(from, to)]
    }

    /// Remembers two neighbouring keys between which a scan has found nothing.
    pub(super) fn note_gap(&self, lower: &[u8], upper: &[u8]) {
        let gap = Gap {
            lower: lower.to_vec(),
            upper: upper.to_vec(),
        };
        *self.gap.locked() = Some(gap);
    }

    /// Maps the bytes of one of its chunks through `f`.
    pub(super) fn read<T>(
        &self,
        engine: &dyn Read,
        chunk: &ChunkInfo,
        mut f: impl FnMut(&[u8]) -> Result<T>,
    ) -> Result<T> {
        let mut result = None;
        engine.get(&Kind::Chunk.key(self.id, chunk.number), &mut |bytes| {
            if bytes.len() == chunk.bytes as usize {
                result = Some(f(bytes));
            }
        })?;
        result.ok_or_else(damaged)?
    }

    /// This delta without the keys of `cut`, or `None` if nothing is left. Adds the writes that make
    /// it so to `rows`.
    pub(super) fn without(
        self: &Arc<Self>,
        engine: &dyn Read,
        cut: &Cut,
        rows: &mut DeltaRows,
    ) -> Result<Option<Arc<Delta>>> {
        let may_hold = |range: &&KeyRange| {
            let is_one_key = range.end.strip_prefix(&range.start[..]) == Some(&[0]);
            !is_one_key || self.filter.may_hold(filter::hash(&range.start))
        };
        let ranges = cut.0.iter().filter(may_hold);
        let touched = ranges.flat_map(|range| self.overlapping(&range.start, &range.end));
        let mut touched: Vec<usize> = touched.collect();
        touched.dedup();
        if touched.is_empty() {
            return Ok(Some(self.clone()));
        }
        let (mut chunks, mut copied) = (Vec::with_capacity(self.chunks.len()), 0);
        for at in touched {
            chunks.extend_from_slice(&self.chunks[copied..at]);
            copied = at + 1;
            let chunk = &self.chunks[at];
            let rest = self.rest_of(engine, chunk, cut)?;
            let key = |kind: Kind| kind.key(self.id, chunk.number);
            if rest.is_empty() {
                rows.delete(key(Kind::Chunk));
                rows.delete(key(Kind::Index));
            } else if rest.len() == chunk.bytes as usize {
                chunks.push(chunk.clone());
            } else {
                let shorter = ChunkInfo::of(chunk.number, &rest)?;
                rows.put(key(Kind::Index), shorter.encode());
                rows.put(key(Kind::Chunk), rest);
                chunks.push(Arc::new(shorter));
            }
        }
        chunks.extend_from_slice(&self.chunks[copied..]);
        if chunks.is_empty() {
            for number in 0..self.filter.memory().div_ceil(FILTER_PIECE_BYTES) {
                rows.delete(Kind::Filter.key(self.id, number as u32));
            }
            return Ok(None);
        }
        let shorter = Delta::new(self.id, chunks, self.filter.clone());
        Ok(Some(Arc::new(shorter)))
    }

    /// The bytes of a chunk without the keys of `cut`.
    fn rest_of(&self, engine: &dyn Read, chunk: &ChunkInfo, cut: &Cut) -> Result<Vec<u8>> {
        let mut rest = Vec::new();
        let first_range = cut.range_of(chunk.first());
        if first_range.is_none_or(|range| chunk.last() >= &range.end[..]) {
            self.read(engine, chunk, |bytes| {
                for change in format::changes(bytes) {
                    let change = change?;
                    if cut.range_of(change.key).is_none() {
                        change.append_to(&mut rest);
                    }
                }
                Ok(())
            })?;
        }
        Ok(rest)
    }
}

pub(super) type KeyRange = std::ops::Range<Vec<u8>>;

/// The keys to remove from deltas, as ascending and disjoint ranges.
pub(super) struct Cut(Vec<KeyRange>);

impl Cut {
    pub(super) fn new(ranges: impl IntoIterator<Item = KeyRange>) -> Self {
        let ranges = ranges.into_iter().filter(|range| !range.is_empty());
        let mut ranges: Vec<_> = ranges.collect();
        ranges.sort_by(|a, b| a.start.cmp(&b.start));
        ranges.dedup_by(|next, earlier| {
            let joins = next.start <= earlier.end;
            if joins && next.end > earlier.end {
                earlier.end.clone_from(&next.end);
            }
            joins
        });
        Cut(ranges)
    }

    fn range_of(&self, key: &[u8]) -> Option<&KeyRange> {
        let at = self.0.partition_point(|range| &range.end[..] <= key);
        self.0.get(at).filter(|range| &range.start[..] <= key)
    }
}

fn scan_rows(
    engine: &dyn Read,
    from: &[u8],
    to: &[u8],
    mut out: impl FnMut(u64, u32, &[u8]) -> Result<()>,
) -> Result<()> {
    let range = between(from, to);
    let mut result = Ok(());
    engine.scan(range, &mut |key, value| {
        result = format::split_key(key).and_then(|(id, number)| out(id, number, value));
        continue_if(result.is_ok())
    })?;
    result
}

/// Builds a delta from changes in ascending key order.
pub(super) struct DeltaBuilder {
    id: u64,
    chunks: Vec<Arc<ChunkInfo>>,
    filter: DeltaFilter,
    /// The chunk that is being filled, and the number of its changes.
    open: Vec<u8>,
    open_changes: usize,
    /// Finished chunks. The caller may write them ahead: they mean nothing without the index.
    pub(super) rows: DeltaRows,
}

impl DeltaBuilder {
    pub(super) fn new(id: u64, changes: usize) -> Self {
        DeltaBuilder {
            id,
            chunks: Vec::new(),
            filter: DeltaFilter::with_room_for(changes),
            open: Vec::new(),
            open_changes: 0,
            rows: DeltaRows::default(),
        }
    }

    pub(super) fn push(&mut self, change: KeyChange<'_>) -> Result<()> {
        if self.open.len() + change.bytes() > self.open_bytes_max() {
            self.end_chunk()?;
        }
        self.filter.insert(filter::hash(change.key));
        change.append_to(&mut self.open);
        self.open_changes += 1;
        Ok(())
    }

    /// A chunk that has enough changes only fills the size that it has reached.
    fn open_bytes_max(&self) -> usize {
        let [.., largest] = CHUNK_SIZES;
        if self.open_changes < CHUNK_CHANGES {
            return largest;
        }
        let reached = CHUNK_SIZES
            .into_iter()
            .find(|size| *size >= self.open.len());
        reached.unwrap_or(largest)
    }

    fn end_chunk(&mut self) -> Result<()> {
        if !self.open.is_empty() {
            let bytes = self.open.clone();
            self.open.clear();
            self.open_changes = 0;
            let number = self.chunks.len() as u32;
            self.chunks.push(Arc::new(ChunkInfo::of(number, &bytes)?));
            self.rows.put(Kind::Chunk.key(self.id, number), bytes);
        }
        Ok(())
    }

    /// The delta unless it is empty, and the remaining writes, which make it part of the state.
    pub(super) fn finish(mut self) -> Result<(Option<Delta>, DeltaRows)> {
        self.end_chunk()?;
        if self.chunks.is_empty() {
            return Ok((None, self.rows));
        }
        for (number, piece) in (0..).zip(self.filter.encode().chunks(FILTER_PIECE_BYTES)) {
            let key = Kind::Filter.key(self.id, number);
            self.rows.put(key, piece.to_vec());
        }
        for chunk in &self.chunks {
            let key = Kind::Index.key(self.id, chunk.number);
            self.rows.put(key, chunk.encode());
        }
        let delta = Delta::new(self.id, self.chunks, Arc::new(self.filter));
        Ok((Some(delta), self.rows))
    }
}
