//! The delays of the last few seconds, each weighted by the time for which it held.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::time::Duration;

use crate::node::judge::report::Delay;

const LENGTH: Duration = Duration::from_secs(4);

/// One sample, such as the first after a long pause, cannot decide the median.
const WEIGHT_MAX: Duration = Duration::from_millis(1500);

/// Delays and their weights, the newest first. Time without samples counts as no delay.
#[derive(Default)]
pub(super) struct DelayWindow(VecDeque<(Duration, Duration)>);

impl DelayWindow {
    /// Adds a sample, and returns the quantiles.
    pub(super) fn record(&mut self, delay: Duration, weight: Duration) -> Delay {
        self.0.push_front((delay, weight.min(WEIGHT_MAX)));
        let mut newer = Duration::ZERO;
        self.0.retain(|(_, weight)| {
            let is_inside = newer < LENGTH;
            newer += *weight;
            is_inside
        });
        let mut sorted: Vec<_> = self.0.iter().copied().collect();
        sorted.sort_unstable_by_key(|(delay, _)| Reverse(*delay));
        let exceeded_for = |time: Duration| {
            let mut covered = Duration::ZERO;
            let found = sorted.iter().find(|(_, weight)| {
                covered += *weight;
                covered >= time
            });
            found.map_or(0, |(delay, _)| delay.as_millis() as u64)
        };
        Delay {
            usual_ms: exceeded_for(LENGTH / 2),
            high_ms: exceeded_for(LENGTH / 4),
        }
    }
}
