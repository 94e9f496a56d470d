//! Estimates how long committed entries will take to apply. A follower can fall behind, and must
//! catch up after a restart or an election.

use std::time::Duration;

use tokio::time::Instant;

/// The mean is over about this many entries, so one long command does not decide it.
const WINDOW: usize = 256;

/// The time of recent entries, with their waits for reads and checkpoints.
#[derive(Default)]
pub(super) struct ApplyTime {
    per_entry: Duration,
    /// The start of the batch that is being applied.
    pub(super) running_since: Option<Instant>,
}

impl ApplyTime {
    pub(super) fn record(&mut self, entries: usize, time: Duration) {
        self.running_since = None;
        let kept = self.per_entry * WINDOW.saturating_sub(entries) as u32;
        self.per_entry = (kept + time) / WINDOW.max(entries) as u32;
    }

    pub(super) fn time_of(&self, entries: u64) -> Duration {
        self.per_entry
            .saturating_mul(entries.try_into().unwrap_or(u32::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_follows_batches_of_any_size_but_not_one_long_command() {
        for batch in [1, 20, 1024] {
            let mut time = ApplyTime::default();
            for _ in 0..2048 / batch {
                time.record(batch, Duration::from_millis(3) * batch as u32);
            }
            assert_eq!(time.time_of(4100).as_secs(), 12);
            time.record(1, Duration::from_secs(10));
            assert_eq!(time.time_of(10).as_secs(), 0);
        }
    }
}
