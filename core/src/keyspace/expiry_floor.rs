//! Where the search for expired keys resumes.
//!
//! Removed rows of the expiry index stay as tombstones for a while. Each entry removes only a few
//! hundred keys, so starting again before those tombstones would make a wave of expiries quadratic.

use smallvec::SmallVec;

use super::lookahead::RowPosition;

/// A lower bound on the rows that may be removed. Every such bound gives the same removals, so members
/// need not agree on it. The default always holds.
#[derive(Debug, Clone, Default)]
pub struct ExpiryFloor {
    /// The bound for all spaces.
    pub(super) at_ms: u64,
    /// Closer bounds, by the id of the space.
    positions: SmallVec<(u32, RowPosition), 2>,
}

impl ExpiryFloor {
    pub(super) fn at(at_ms: u64) -> Self {
        ExpiryFloor {
            at_ms,
            positions: SmallVec::new(),
        }
    }

    pub(super) fn of_space(&self, space: u32) -> RowPosition {
        let own = self.positions.iter().find(|(id, _)| *id == space);
        own.map_or(RowPosition::first_at(self.at_ms), |(_, position)| *position)
    }

    /// Adds the bound of a space that has none yet.
    pub(super) fn add_space(&mut self, space: u32, position: RowPosition) {
        self.at_ms = self.at_ms.min(position.at_ms);
        self.positions.push((space, position));
    }

    /// Lowers the bound to a new row.
    pub(super) fn include(&mut self, space: u32, row: RowPosition) {
        self.at_ms = self.at_ms.min(row.at_ms);
        if let Some((_, position)) = self.positions.iter_mut().find(|(id, _)| *id == space) {
            *position = row.min(*position);
        }
    }
}
