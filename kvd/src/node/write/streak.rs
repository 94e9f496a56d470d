//! Tells a log that is busy with real writes, whose entries are not worth a rehearsal.
//!
//! A rehearsal delays the append by two wake-ups, about 4% of a local commit. It pays only for an entry
//! that changes nothing. Such an entry is logged if it comes during a streak, and ends the streak.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// After this many entries, their rehearsals have cost more than one needless commit would.
const BUSY_ENTRIES: u32 = 64;

/// A log that has waited this long for its next entry is idle.
const IDLE_AFTER: Duration = Duration::from_millis(10);

/// Counts the latest entries that have changed something, and that came without a pause.
#[derive(Default)]
pub(super) struct ChangeStreak {
    entries: AtomicU32,
}

/// What has come before an entry.
#[derive(Clone, Copy)]
pub(super) struct PreviousEntry {
    pub(super) has_changed_nothing: bool,
    /// The time since it was answered.
    pub(super) pause: Duration,
}

impl ChangeStreak {
    /// Counts the entry before the next one, and returns whether the log is busy.
    pub(super) fn add(&self, previous: PreviousEntry) -> bool {
        let mut entries = 0;
        if !previous.has_changed_nothing && previous.pause < IDLE_AFTER {
            entries = self.entries.load(Ordering::Relaxed).saturating_add(1);
        }
        self.entries.store(entries, Ordering::Relaxed);
        entries >= BUSY_ENTRIES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHANGE: PreviousEntry = PreviousEntry {
        has_changed_nothing: false,
        pause: Duration::from_millis(1),
    };

    #[test]
    fn a_pause_or_an_unchanged_entry_ends_a_streak() {
        let unchanged = PreviousEntry {
            has_changed_nothing: true,
            ..CHANGE
        };
        let paused = PreviousEntry {
            pause: IDLE_AFTER,
            ..CHANGE
        };
        let streak = ChangeStreak::default();
        for end in [unchanged, paused] {
            assert!((1..BUSY_ENTRIES).all(|_| !streak.add(CHANGE)));
            assert!((0..1000).all(|_| streak.add(CHANGE)));
            assert!(!streak.add(end));
        }
    }
}
