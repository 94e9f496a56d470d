//! The two ways in which the deltas change: a flush adds one, and a merge moves a key range of all of
//! them into the engine's own keys. A merge leaves the state and the mark as they are.

use std::sync::Arc;

use super::delta::{Delta, DeltaBuilder, DeltaRows};
use super::format::{self, END, KeyChange, Kind, PREFIX};
use super::policy::{DELTAS_MAX, DeltaLimits, is_mostly_deletions};
use super::view::DeltaView;
use super::{Contents, DeltaEngine};
use crate::storage::{Flow, Mark, Op, Result};

/// A larger change fills half a page by itself, so a delta would only copy it twice.
const SMALL_CHANGE_BYTES: usize = 2 << 10;

/// The chunks of a new delta are written ahead in pieces of this size, which bounds their memory.
const PIECE_BYTES: usize = 2 << 20;

/// The most bytes of keys and values in one merge step.
const STEP_BYTES_MAX: usize = 4 << 20;

impl DeltaEngine {
    /// Writes the batch as a delta where that is cheaper, and the rest to the engine's own keys.
    pub(super) fn write_batch(&self, batch: &[Op<'_>], mark: &Mark) -> Result<()> {
        let (limits, small) = (self.limits_in_force()?, small_changes(batch));
        let pays = self.changes_min.is_some_and(|min| small.changes >= min)
            && !is_mostly_deletions(small.deletions, small.changes);
        let counts = self.counts();
        if !limits.can_merge(&counts) {
            // Another program has filled the disk, and a delta takes the least space.
            if pays && counts.deltas < DELTAS_MAX && is_ascending(batch) {
                return self.write_delta(batch, mark);
            }
        } else if limits.bytes == 0 || small.bytes as u64 > limits.bytes {
            self.merge_all()?;
        } else if (pays || self.is_covered(batch)?) && is_ascending(batch) {
            while limits.is_exceeded(&self.counts()) {
                self.merge_step()?;
            }
            return self.write_delta(batch, mark);
        }
        self.uncover(batch)?;
        match self.delta_view()? {
            Some(view) => self.commit(batch, mark, view.deltas.clone()),
            None => self.engine.write(batch, mark),
        }
    }

    /// Whether a delta may have a key that the batch changes.
    fn is_covered(&self, batch: &[Op<'_>]) -> Result<bool> {
        let Some(view) = self.delta_view()? else {
            return Ok(false);
        };
        let mut changes = batch.iter().filter_map(KeyChange::of);
        Ok(changes.any(|change| view.may_hold(change.key)))
    }

    fn write_delta(&self, batch: &[Op<'_>], mark: &Mark) -> Result<()> {
        let before = self.pin()?;
        let in_delta = |op| {
            let change = KeyChange::of(op)?;
            (change.bytes() <= SMALL_CHANGE_BYTES || before.may_hold(change.key)).then_some(change)
        };
        let direct = batch.iter().filter(|op| in_delta(op).is_none());
        let mut direct: Vec<Op<'_>> = direct.copied().collect();
        self.uncover(&direct)?;
        let current = self.pin()?;
        let id = current.deltas.last().map_or(0, |newest| newest.id + 1);
        // An interrupted flush may have left chunks.
        let (leftovers, end) = (Kind::Chunk.key(id, 0), Kind::Chunk.end());
        let old_mark = current.engine.mark();
        self.engine
            .write(&[Op::DeleteRange(&leftovers, &end)], old_mark)?;
        let mut builder = DeltaBuilder::new(id, batch.len() - direct.len());
        for change in batch.iter().filter_map(in_delta) {
            builder.push(change)?;
            if builder.rows.bytes >= PIECE_BYTES {
                let mut piece = std::mem::take(&mut builder.rows);
                self.engine
                    .write(&piece.ops().collect::<Vec<_>>(), old_mark)?;
                crash_point!("delta_piece_after");
            }
        }
        let (delta, mut rows) = builder.finish()?;
        let mut deltas = current.deltas.clone();
        // The merge above may have taken the only keys that asked for a delta.
        if !delta.chunks.is_empty() {
            deltas.push(Arc::new(delta));
            direct.extend(rows.ops());
        }
        drop((before, current));
        crash_point!("delta_write_before");
        self.commit(&direct, mark, deltas)?;
        crash_point!("delta_write_after");
        Ok(())
    }

    /// Merges the keys of `batch`, so that no delta hides what it writes.
    fn uncover(&self, batch: &[Op<'_>]) -> Result<()> {
        let (chunks_max, mut unsynced_chunks) = (self.limits_in_force()?.step_changes, 0);
        for op in batch {
            // Not held across steps, since a view keeps the engine from reusing pages.
            let Some(view) = self.delta_view()? else {
                break;
            };
            let (from, to) = match *op {
                Op::DeleteRange(from, to) => (from.to_vec(), to.to_vec()),
                Op::Put(key, _) | Op::Delete(key) if view.may_hold(key) => {
                    (key.to_vec(), [key, &[0]].concat())
                }
                Op::Put(..) | Op::Delete(_) => continue,
            };
            unsynced_chunks += view.deltas.len();
            drop(view);
            let mut rest = Some(from);
            while let Some(from) = rest.filter(|from| *from < to) {
                rest = self.merge_range(&from, &to)?;
            }
            if 2 * unsynced_chunks >= chunks_max {
                self.engine.sync()?;
                unsynced_chunks = 0;
            }
        }
        Ok(())
    }

    /// Merges the next key range, and syncs the engine so that it can reuse the freed pages.
    ///
    /// The ranges go round and round, so each has collected the changes of a whole round.
    pub(super) fn merge_step(&self) -> Result<()> {
        let mut hand = self.hand.lock().expect("no panic while held");
        *hand = self.merge_range(&hand, PREFIX)?.unwrap_or_default();
        if let Some(view) = self.delta_view()?
            && view.deltas.is_empty()
        {
            self.commit(&[], view.engine.mark(), Vec::new())?;
        }
        self.engine.sync().map(drop)
    }

    pub(super) fn merge_all(&self) -> Result<()> {
        while self.delta_view()?.is_some() {
            self.merge_step()?;
        }
        Ok(())
    }

    /// Merges one step from the front of `from..to`. Returns where the rest begins, if any may be left.
    fn merge_range(&self, from: &[u8], to: &[u8]) -> Result<Option<Vec<u8>>> {
        let Some(view) = self.delta_view()? else {
            return Ok(None);
        };
        let changes_min = self.changes_min.unwrap_or(usize::MAX);
        let mut room = self.limits_in_force()?.step(changes_min);
        let (mut taken, mut rest) = (Vec::new(), None);
        view.for_each_slice((from, to), false, |slice| {
            for change in slice {
                if room == 0 || taken.len() >= STEP_BYTES_MAX {
                    rest = Some(change.key.to_vec());
                    return Ok(Flow::Stop);
                }
                change.append_to(&mut taken);
                room -= 1;
            }
            Ok(Flow::Continue)
        })?;
        if taken.is_empty() {
            return Ok(None);
        }
        let merged = (from, rest.as_deref().unwrap_or(to));
        let (mut deltas, mut rows) = (Vec::new(), DeltaRows::default());
        for delta in &view.deltas {
            deltas.extend(delta.without(&*view.engine, merged, &mut rows)?);
        }
        let mark = view.engine.mark().clone();
        drop(view);
        let ops = format::changes(&taken).map(|change| change.map(KeyChange::op));
        let mut batch = ops.collect::<Result<Vec<_>>>()?;
        batch.extend(rows.ops());
        crash_point!("merge_before");
        self.commit(&batch, &mark, deltas)?;
        crash_point!("merge_after");
        Ok(rest)
    }

    /// Writes a batch after which the engine holds `deltas`, and shows readers both at once.
    fn commit(&self, batch: &[Op<'_>], mark: &Mark, deltas: Vec<Arc<Delta>>) -> Result<()> {
        if deltas.is_empty() {
            // This includes the chunks of an interrupted flush.
            let batch = [batch, &[Op::DeleteRange(PREFIX, END)]].concat();
            self.engine.write(&batch, mark)?;
            self.publish(Contents::Plain);
        } else {
            self.engine.write(batch, mark)?;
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

    pub(super) fn limits_in_force(&self) -> Result<DeltaLimits> {
        let has_deltas = self.delta_view()?.is_some();
        let set = *self.limits.lock().expect("no panic while held");
        let mut limits = set.unwrap_or(DeltaLimits::CONTINUED);
        if self.changes_min.is_none() || set.is_none() && !has_deltas {
            limits.bytes = 0;
        }
        Ok(limits)
    }
}

/// The part of a batch that is cheaper to write as a delta.
#[derive(Default)]
struct SmallChanges {
    changes: usize,
    deletions: usize,
    bytes: usize,
}

fn small_changes(batch: &[Op<'_>]) -> SmallChanges {
    let mut small = SmallChanges::default();
    for change in batch.iter().filter_map(KeyChange::of) {
        if change.bytes() <= SMALL_CHANGE_BYTES {
            small.changes += 1;
            small.deletions += usize::from(change.value.is_none());
            small.bytes += change.bytes();
        }
    }
    small
}

/// Whether the batch changes single keys, each once and in order, as a flush does.
fn is_ascending(batch: &[Op<'_>]) -> bool {
    let mut last = None;
    batch.iter().all(|op| match *op {
        Op::Put(key, _) | Op::Delete(key) => last.replace(key) < Some(key) && key < PREFIX,
        Op::DeleteRange(..) => false,
    })
}
