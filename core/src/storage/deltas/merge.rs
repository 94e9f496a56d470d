//! Merges: a step moves one key range of all deltas into the engine's own keys. It leaves the state
//! and the mark as they are.
//!
//! The steps go round and round the key space, so each range has collected the changes of a whole round.

use super::DeltaEngine;
use super::delta::{Cut, DeltaRows};
use super::format::{self, KeyChange, PREFIX};
use crate::lock::Locked as _;
use crate::storage::{Flow, Result};

impl DeltaEngine {
    /// Runs a step, and returns whether it did. It does not without a delta, or on a disk without room.
    pub(in crate::storage) fn merge(&self) -> Result<bool> {
        let runs =
            self.delta_view()?.is_some() && self.limits_in_force()?.can_merge(&self.counts());
        if runs {
            self.merge_step()?;
        }
        Ok(runs)
    }

    /// Merges until another delta may be added.
    pub(super) fn make_room(&self) -> Result<()> {
        while self.limits_in_force()?.is_exceeded(&self.counts()) {
            self.merge_step()?;
        }
        Ok(())
    }

    /// Also syncs the engine, so that it can reuse the freed pages.
    pub(super) fn merge_step(&self) -> Result<()> {
        let Some(view) = self.delta_view()? else {
            return Ok(());
        };
        let mut hand = self.hand.locked();
        let changes_min = self.changes_min.unwrap_or(usize::MAX);
        let limits = self.limits_in_force()?;
        let mut room = limits.step(changes_min);
        let (mut taken, mut next) = (Vec::new(), None);
        view.for_each_slice((&hand, PREFIX), false, |slice| {
            for change in slice {
                if room == 0 || taken.len() >= limits.step_bytes() {
                    next = Some(change.key.to_vec());
                    return Ok(Flow::Stop);
                }
                change.append_to(&mut taken);
                room -= 1;
            }
            Ok(Flow::Continue)
        })?;
        let end = next.clone().unwrap_or_else(|| PREFIX.to_vec());
        let start = std::mem::replace(&mut *hand, next.unwrap_or_default());
        let mut rows = DeltaRows::default();
        let deltas = view.deltas_without(&Cut::new(std::iter::once(start..end)), &mut rows)?;
        let mark = view.engine.mark().clone();
        drop(view);
        let ops = format::changes(&taken).map(|change| change.map(KeyChange::op));
        let batch = ops.collect::<Result<Vec<_>>>()?;
        crash_point!("merge_before");
        self.commit(batch, rows, deltas, &mark)?;
        crash_point!("merge_after");
        self.engine.sync().map(drop)
    }
}
