//! The flush path: divides a batch between a new delta and the engine's own keys.
//!
//! A delta must not hide a newer write. So a key that goes to the engine's own keys is *cut* from the
//! chunks that have it, in the same batch.

use std::sync::Arc;

use super::delta::{Cut, Delta, DeltaBuilder, DeltaRows, KeyRange};
use super::format::{CHUNK_SIZES, ChunkInfo, END, KeyChange, Kind, PREFIX};
use super::policy::is_mostly_deletions;
use super::view::DeltaView;
use super::{Contents, DeltaEngine};
use crate::storage::{Mark, Op, Read as _, Result, between, continue_if};

/// A larger change would have a chunk to itself, so a delta would only copy it twice.
const SMALL_CHANGE_BYTES: usize = CHUNK_SIZES[CHUNK_SIZES.len() - 1] / 2;

/// The chunks of a new delta are written ahead in pieces of this size, which bounds their memory.
const PIECE_BYTES: usize = 2 << 20;

/// Successive deletions are checked in groups of these sizes for whether they empty a key range.
const STREAK_MIN: usize = 32;
const STREAK_MAX: usize = 512;

impl DeltaEngine {
    pub(super) fn write_batch(&self, batch: &[Op<'_>], mark: &Mark) -> Result<()> {
        if self.wants_delta(batch)? {
            self.make_room()?;
            return self.write_delta(batch, mark);
        }
        let Some(view) = self.delta_view()? else {
            return self.engine.write(batch, mark);
        };
        let cut = Cut::new(batch.iter().filter_map(|op| hidden_range(&view, op)));
        let mut rows = DeltaRows::default();
        let deltas = view.deltas_without(&cut, &mut rows)?;
        self.commit(batch.to_vec(), rows, deltas, mark)
    }

    /// A delta is written if it is cheaper than a page for each change, or than the cuts.
    fn wants_delta(&self, batch: &[Op<'_>]) -> Result<bool> {
        let (limits, view) = (self.limits_in_force()?, self.delta_view()?);
        let small = SmallChanges::of(batch);
        let is_allowed = small.bytes + self.counts().bytes / 2 < limits.bytes;
        let pays = self.changes_min.is_some_and(|min| small.changes >= min)
            && !is_mostly_deletions(small.deletions, small.changes);
        let has_many_cuts = |view: Arc<DeltaView>| {
            let cut_bytes_max = limits.cut_bytes_max(&view.counts());
            let mut cut_bytes = 0;
            batch.iter().filter_map(KeyChange::of).any(|change| {
                // A short chunk costs its pages too.
                let rewritten = |chunk: &ChunkInfo| (chunk.bytes as usize).max(CHUNK_SIZES[0]);
                cut_bytes += view.chunks_for(change.key).map(rewritten).sum::<usize>();
                cut_bytes > cut_bytes_max
            })
        };
        Ok((is_allowed && pays || view.is_some_and(has_many_cuts)) && is_ascending(batch))
    }

    fn write_delta(&self, batch: &[Op<'_>], mark: &Mark) -> Result<()> {
        let view = self.pin()?;
        let id = view.deltas.last().map_or(0, |newest| newest.id + 1);
        let write_ahead = |batch: &[Op<'_>]| self.engine.write(batch, view.engine.mark());
        // An interrupted flush may have left chunks.
        write_ahead(&[Op::DeleteRange(&Kind::Chunk.key(id, 0), &Kind::Chunk.end())])?;
        let in_delta = |op| {
            let change = KeyChange::of(op)?;
            (change.bytes() <= SMALL_CHANGE_BYTES || view.may_hold(change.key)).then_some(change)
        };
        let mut builder = DeltaBuilder::new(id, batch.iter().filter_map(in_delta).count());
        let (mut direct, mut cuts) = (Vec::new(), Vec::new());
        let streaks = batch.chunk_by(|a, b| matches!((a, b), (Op::Delete(_), Op::Delete(_))));
        for group in streaks.flat_map(|streak| streak.chunks(STREAK_MAX)) {
            if let [Op::Delete(first), .., Op::Delete(last)] = *group
                && group.len() >= STREAK_MIN
                && empties(&view, group, &through(first, last))?
            {
                // The engine may have more keys there, which deletions in the deltas hide.
                direct.extend([Op::DeleteRange(first, last), Op::Delete(last)]);
                cuts.push(through(first, last));
                continue;
            }
            for op in group {
                if let Some(change) = in_delta(op) {
                    builder.push(change)?;
                } else {
                    direct.push(*op);
                    cuts.extend(hidden_range(&view, op));
                }
            }
            if builder.rows.bytes >= PIECE_BYTES {
                let mut piece = std::mem::take(&mut builder.rows);
                write_ahead(&piece.ops().collect::<Vec<_>>())?;
                crash_point!("delta_piece_after");
            }
        }
        let (delta, mut rows) = builder.finish()?;
        let mut deltas = view.deltas_without(&Cut::new(cuts), &mut rows)?;
        deltas.extend(delta.map(Arc::new));
        drop(view);
        crash_point!("delta_write_before");
        self.commit(direct, rows, deltas, mark)?;
        crash_point!("delta_write_after");
        Ok(())
    }

    /// Writes `batch` and `rows`, after which the engine holds `deltas`. Readers get all at once.
    pub(super) fn commit(
        &self,
        batch: Vec<Op<'_>>,
        mut rows: DeltaRows,
        deltas: Vec<Arc<Delta>>,
        mark: &Mark,
    ) -> Result<()> {
        // The new binding may borrow from `rows`.
        let mut batch: Vec<Op<'_>> = batch;
        if deltas.is_empty() {
            // This includes the chunks of an interrupted flush.
            batch.push(Op::DeleteRange(PREFIX, END));
            self.engine.write(&batch, mark)?;
            self.publish(Contents::Plain);
        } else {
            batch.extend(rows.ops());
            self.engine.write(&batch, mark)?;
            let engine = self.engine.view()?;
            self.publish(Contents::Deltas(Arc::new(DeltaView { engine, deltas })));
        }
        Ok(())
    }

    /// Sends all reads to a view of the current state, so that they see no chunk before its index.
    fn pin(&self) -> Result<Arc<DeltaView>> {
        if let Some(view) = self.delta_view()? {
            return Ok(view);
        }
        let view = Arc::new(DeltaView {
            engine: self.engine.view()?,
            deltas: Vec::new(),
        });
        self.publish(Contents::Deltas(view.clone()));
        Ok(view)
    }
}

/// The keys of `op`, unless no delta has any of them.
fn hidden_range(view: &DeltaView, op: &Op<'_>) -> Option<KeyRange> {
    match *op {
        Op::DeleteRange(from, to) => Some(from.to_vec()..to.min(PREFIX).to_vec()),
        Op::Put(key, _) | Op::Delete(key) => view.may_hold(key).then(|| through(key, key)),
    }
}

fn through(first: &[u8], last: &[u8]) -> KeyRange {
    first.to_vec()..[last, &[0]].concat()
}

/// Whether no key of a range survives a group of deletions.
///
/// Expiry and moves empty whole ranges. Those have few pages, and a delta would leave every scan to
/// skip them.
fn empties(view: &Arc<DeltaView>, group: &[Op<'_>], keys: &KeyRange) -> Result<bool> {
    let range = between(&keys.start, &keys.end);
    let (mut deletions, mut is_emptied) = (group.iter(), true);
    view.scan(range, &mut |key, _| {
        is_emptied = deletions.any(|op| *op == Op::Delete(key));
        continue_if(is_emptied)
    })?;
    Ok(is_emptied)
}

/// The part of a batch that is cheaper to write as a delta.
#[derive(Default)]
struct SmallChanges {
    changes: usize,
    deletions: usize,
    bytes: u64,
}

impl SmallChanges {
    fn of(batch: &[Op<'_>]) -> Self {
        let mut small = SmallChanges::default();
        for change in batch.iter().filter_map(KeyChange::of) {
            if change.bytes() <= SMALL_CHANGE_BYTES {
                small.changes += 1;
                small.deletions += usize::from(change.value.is_none());
                small.bytes += change.bytes() as u64;
            }
        }
        small
    }
}

/// Whether the batch changes single keys, each once and in order, as a flush does.
fn is_ascending(batch: &[Op<'_>]) -> bool {
    let mut last = None;
    batch.iter().all(|op| match *op {
        Op::Put(key, _) | Op::Delete(key) => last.replace(key) < Some(key) && key < PREFIX,
        Op::DeleteRange(..) => false,
    })
}
