//! Latency histograms for the phases of a write on this node.
//!
//! | phase | from | to |
//! | --- | --- | --- |
//! | queue | a client's batch waits, or comes from another node | it is part of an entry |
//! | append | the entry is given to Raft | it is given to the log |
//! | fsync | a flush of the log begins | it has ended |
//! | quorum | an entry is given to the log | it is known to be committed, and on this node's disk |
//! | apply | it is given to the apply worker | it was applied, and can be read |
//! | engine | an engine write begins | it has ended |
//!
//! No client waits for the last phase.
//!
//! A follower has no queue and append of its own; its quorum also waits for the commit index.

use std::collections::VecDeque;
use std::sync::Mutex;

use kvd_core::lock::Locked as _;
use tokio::time::Instant;

use crate::metrics::timing::{Timing, percentile};

/// This many batches are remembered while they wait for a quorum; of more the oldest go unmeasured.
const WAITING_MAX: usize = 4096;

/// The times of each phase.
#[derive(Debug, Default)]
pub struct Phases {
    /// One for each entry: its oldest batch.
    pub queue: Timing,
    /// One for each batch of entries that were appended together.
    pub append: Timing,
    /// One for each flush.
    pub fsync: Timing,
    /// One for each batch of entries that came into the log together.
    pub quorum: Timing,
    /// One for each batch that was applied together.
    pub apply: Timing,
    /// One for each batch that was flushed to the engine.
    pub engine: Timing,
    /// The last index and the time of each append.
    waiting: Mutex<VecDeque<(u64, Instant)>>,
}

impl Phases {
    /// Records that entries up to `last` were appended.
    pub fn appended(&self, last: u64) {
        let mut waiting = self.waiting.locked();
        // Truncated entries are never committed.
        while waiting.back().is_some_and(|(index, _)| *index >= last) {
            waiting.pop_back();
        }
        if waiting.len() == WAITING_MAX {
            waiting.pop_front();
        }
        waiting.push_back((last, Instant::now()));
    }

    /// Entries up to `last` are committed, and on this node's disk.
    pub fn committed(&self, last: u64) {
        let now = Instant::now();
        let mut waiting = self.waiting.locked();
        while let Some((index, since)) = waiting.front().copied()
            && index <= last
        {
            waiting.pop_front();
            self.quorum.note(now.saturating_duration_since(since));
        }
    }

    /// The lines of INFO.
    pub fn lines(&self) -> Vec<(String, String)> {
        [
            ("queue", &self.queue),
            ("append", &self.append),
            ("fsync", &self.fsync),
            ("quorum", &self.quorum),
            ("apply", &self.apply),
            ("engine", &self.engine),
        ]
        .map(|(name, timing)| {
            let (count, bounds) = (timing.count(), timing.bounds());
            let average = timing.us() as f64 / count.max(1) as f64;
            let text = format!(
                "count={count},avg_us={average:.1},p50_us={},p99_us={},max_us={}",
                percentile(&bounds, 0.5),
                percentile(&bounds, 0.99),
                timing.us_max()
            );
            (format!("raft_phase_{name}"), text)
        })
        .into()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_quorum_phase_spans_append_to_commit() {
        let phases = Phases::default();
        phases.appended(3);
        tokio::time::advance(Duration::from_millis(2)).await;
        phases.appended(5);
        // Another leader overwrites entries 4 and 5.
        phases.appended(4);
        phases.committed(2);
        assert_eq!(phases.quorum.count(), 0);
        tokio::time::advance(Duration::from_millis(1)).await;
        phases.committed(4);
        assert_eq!(phases.quorum.count(), 2);
        assert_eq!(phases.quorum.us(), 4000);
        assert_eq!(phases.quorum.us_max(), 3000);
    }
}
