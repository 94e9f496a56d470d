//! The part of the expiry index whose rows may be earlier than their records' deadlines.
//!
//! Extending a TTL leaves the key's row where it is, and the record stores the row's time. Apply
//! visits the rows shortly before they come due, and moves such *early* rows to their deadlines.
//! A due row is therefore exact: removing and counting expired keys never waits for the moves.
//!
//! The position and these constants decide what an entry stores, so they belong to the feature level.

use super::Databases;
use super::encoding::Place;

/// The lookahead leads by enough time to move all rows. The first ones move in memory, and further
/// ones only as fast as a busy engine takes writes.
const FAST_ROWS: u64 = 100_000;
const FAST_ROWS_PER_MS: u64 = 100;
const SLOW_ROWS_PER_MS: u64 = 25;
const LEAD_MS_MAX: u64 = 600_000;

/// Both ends move in steps, so that most entries leave them unchanged.
const STEP_MS: u64 = 64;
const END_STEP_MS: u64 = 1024;

/// A row's place in the order of the index, in any database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RowPosition {
    pub(super) at_ms: u64,
    pub(super) place: Place,
}

impl RowPosition {
    pub(super) fn first_at(at_ms: u64) -> Self {
        RowPosition {
            at_ms,
            place: Place::first_of(0),
        }
    }
}

/// The range that holds all early rows. Part of the replicated state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Lookahead {
    /// The first row that has not been visited.
    pub(super) next: RowPosition,
    /// No early row is at or after this time.
    pub(super) end_ms: u64,
}

impl Lookahead {
    /// Whether the row at `position` may be early.
    pub(super) fn contains(&self, position: RowPosition) -> bool {
        self.next <= position && position.at_ms < self.end_ms
    }

    /// Rewinds to `horizon_ms` if the lookahead is so far ahead that replicated time was reset.
    pub(super) fn rewind(&mut self, horizon_ms: u64) {
        if self.next.at_ms > horizon_ms.saturating_add(LEAD_MS_MAX) {
            self.next = RowPosition::first_at(horizon_ms);
        }
    }

    pub(super) fn encode(&self) -> [u64; 3] {
        [self.next.at_ms, self.next.place.0, self.end_ms]
    }

    pub(super) fn decode([at_ms, place, end_ms]: [u64; 3]) -> Option<Self> {
        let place = Place(place);
        (0 < at_ms && at_ms < end_ms).then_some(Lookahead {
            next: RowPosition { at_ms, place },
            end_ms,
        })
    }
}

impl Databases {
    /// How long before its time a row is visited.
    pub(super) fn lead_ms(&self) -> u64 {
        let rows: u64 = self.in_use().map(|db| self[db].state.expiring).sum();
        let fast = rows.min(FAST_ROWS);
        (fast / FAST_ROWS_PER_MS + (rows - fast) / SLOW_ROWS_PER_MS).min(LEAD_MS_MAX)
    }

    /// The rows before this time should have been visited at `now_ms`.
    pub(super) fn horizon_ms(&self, now_ms: u64) -> u64 {
        step_after(now_ms.saturating_add(self.lead_ms()), STEP_MS)
    }

    /// Lets the row at `position` be early, unless the lookahead has passed it.
    pub(super) fn admit_early_row(&mut self, position: RowPosition, now_ms: u64) -> bool {
        let next = match self.lookahead {
            Some(lookahead) => lookahead.next,
            None => RowPosition::first_at(self.horizon_ms(now_ms)),
        };
        let end_ms = self.lookahead.map_or(0, |lookahead| lookahead.end_ms);
        let grown = Lookahead {
            next,
            end_ms: end_ms.max(step_after(position.at_ms, END_STEP_MS)),
        };
        let admitted = position.at_ms > now_ms && grown.contains(position);
        if admitted {
            self.lookahead = Some(grown);
        }
        admitted
    }
}

/// The next multiple of `step`, a power of two.
fn step_after(ms: u64, step: u64) -> u64 {
    (ms | (step - 1)).saturating_add(1)
}
