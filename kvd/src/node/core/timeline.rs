//! When a rising log index reached each value.

use std::time::Duration;

use tokio::time::Instant;

/// Beyond this, the older half loses every second point.
const POINTS_MAX: usize = 1024;

/// Indexes and times both rise.
#[derive(Default)]
pub(super) struct Timeline(Vec<(u64, Instant)>);

impl Timeline {
    pub(super) fn record(&mut self, index: u64) {
        if self.0.last().is_some_and(|(last, _)| *last >= index) {
            return;
        }
        if self.0.len() == POINTS_MAX {
            let (older, newer) = self.0.split_at(POINTS_MAX / 2);
            self.0 = older.iter().step_by(2).chain(newer).copied().collect();
        }
        self.0.push((index, Instant::now()));
    }

    /// How long ago the index passed `index`, at least; zero if it has not.
    pub(super) fn time_beyond(&self, index: u64) -> Duration {
        let first = self.0.partition_point(|(reached, _)| *reached <= index);
        self.0
            .get(first)
            .map_or(Duration::ZERO, |(_, at)| at.elapsed())
    }

    /// The newest point that is at least `age` old and below `index`, with its age.
    pub(super) fn point_before(&self, age: Duration, index: u64) -> Option<(u64, Duration)> {
        let now = Instant::now();
        let count = self
            .0
            .partition_point(|(reached, at)| *reached < index && now - *at >= age);
        self.0[..count]
            .last()
            .map(|(reached, at)| (*reached, now - *at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn old_times_are_coarse_but_never_too_long() {
        let mut timeline = Timeline::default();
        for index in 1..=10_000 {
            timeline.record(index);
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert!(timeline.0.len() <= POINTS_MAX);
        assert_eq!(timeline.time_beyond(10_000), Duration::ZERO);
        assert_eq!(timeline.time_beyond(9_984).as_secs(), 16);
        assert!((1000..=5000).contains(&timeline.time_beyond(5000).as_secs()));
    }
}
