//! Measures how long this member's work waits, by sampling the age of the oldest at each stage.
//!
//! A sample meets a wait halfway on average, so twice the age estimates its length.

use std::time::Duration;

use tokio::time::Instant;

use super::window::DelayWindow;
use crate::env::disk_share;
use crate::node::core::{Core, Leadership};
use crate::node::judge::report::{Delay, Delays, Upkeep};
use crate::raft::large::extra_commit_time;

/// A checkpoint of more bytes may slow the log's syncs on any member.
const LARGE_CHECKPOINT_BYTES: usize = 8 << 20;

/// A large file explains slow syncs for this long after its last piece. They stay in the median so long.
const LARGE_FILE_MEMORY: Duration = Duration::from_secs(2);

/// Uncommitted entries get the time that they take at this rate.
const COMMIT_BYTES_PER_MS: usize = 4 << 10;

/// Their bytes beyond the usual size of an entry get much longer, since a trial could lose them.
const USUAL_BYTES_MAX: usize = 1 << 20;
const LARGE_BYTES_PER_MS: usize = 256;

#[derive(Default)]
pub(super) struct ProgressMeter {
    pause: DelayWindow,
    sync: DelayWindow,
    commit: DelayWindow,
    apply: DelayWindow,
    /// The term that this node leads, and since when it has had a quorum.
    leading: Option<(u64, Instant)>,
    leaderless: Duration,
    is_in_large_checkpoint: bool,
}

impl ProgressMeter {
    /// Takes a sample that was planned `interval` after the last, and came after `elapsed`.
    pub(super) fn sample(&mut self, core: &Core, interval: Duration, elapsed: Duration) {
        let length = |since: Option<Instant>| since.map_or(Duration::ZERO, |at| 2 * at.elapsed());
        let log = core.log.activity();
        // An idle log is rarely met during a sync.
        let sync = length(log.flushing_since)
            .saturating_sub(extra_commit_time(log.flushing.unwrap_or(0) as usize))
            .max(log.usual_flush_time());
        // A leader reads for an entry before it appends it.
        let read = Duration::from_millis(core.vitals.waits().engine_read_ms);
        let applying_since = core
            .machine
            .applying_since()
            .filter(|_| !core.machine.awaits_large_checkpoint());
        let apply = length(applying_since).max(read);
        self.leaderless = if core.has_leader() {
            Duration::ZERO
        } else {
            self.leaderless + interval
        };
        let uncommitted = self.uncommitted(core);
        let commit = self.commit.record(2 * uncommitted, elapsed);
        let delays = Delays {
            pause: self
                .pause
                .record(2 * elapsed.saturating_sub(interval), elapsed),
            sync: self.sync.record(sync, elapsed),
            commit: self.leading.map_or(Delay::default(), |_| commit),
            apply: self.apply.record(apply, elapsed),
        };
        let upkeep = self.running_upkeep(core);
        core.board.update(|progress| {
            progress.delays = delays;
            progress.uncommitted_ms = uncommitted.as_millis() as u64;
            progress.leaderless_ms = self.leaderless.as_millis() as u64;
            progress.upkeep = upkeep;
        });
    }

    /// How long a commit is overdue. A loss of the quorum restarts the time, unless it is brief.
    fn uncommitted(&mut self, core: &Core) -> Duration {
        let earlier = self.leading.take();
        let term = match core.leadership() {
            Leadership::Mine { term } if self.leaderless < core.leader_lease() => term,
            _ => return Duration::ZERO,
        };
        let since = earlier
            .filter(|(led, _)| *led == term)
            .map_or_else(Instant::now, |(_, since)| since);
        self.leading = Some((term, since));
        if core.log.standing().committed_in(term).is_none() {
            return since.elapsed();
        }
        let (age, bytes) = core.board.uncommitted().unwrap_or_default();
        let allowed_ms = bytes / COMMIT_BYTES_PER_MS
            + bytes.saturating_sub(USUAL_BYTES_MAX) / LARGE_BYTES_PER_MS;
        age.min(since.elapsed())
            .saturating_sub(Duration::from_millis(allowed_ms as u64))
    }

    fn running_upkeep(&mut self, core: &Core) -> Option<Upkeep> {
        if core.is_rewriting() {
            return Some(Upkeep::Rewrite);
        }
        self.is_in_large_checkpoint = core.machine.flusher().is_checkpointing()
            && (self.is_in_large_checkpoint
                || core.machine.store().waiting().bytes > LARGE_CHECKPOINT_BYTES);
        let has_large_file = disk_share::had_bulk_piece_within(LARGE_FILE_MEMORY);
        (self.is_in_large_checkpoint || has_large_file).then_some(Upkeep::BulkWrite)
    }
}
