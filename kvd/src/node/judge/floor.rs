//! Lets pacing end gradually.
//!
//! The leader learns of a new lag only after about half a second. If it wrote at full speed for that
//! long whenever a slow follower has caught up, the lag would never settle. The spacing therefore has
//! a *floor*, which rises with it and falls gradually.

use std::time::Duration;

use tokio::time::Instant;

use super::Verdict;
use crate::raft::NodeId;

/// Only pacing that has lasted this long starts a floor. A brief lag then slows no later write.
const START_AFTER: Duration = Duration::from_secs(2);

/// The floor rises to this share of the spacing. A larger one would prolong the spacing's brief peaks.
const SHARE: f64 = 0.125;

/// With a shorter one, writes would speed up many times before a new lag is reported.
const HALF_LIFE: Duration = Duration::from_secs(1);

/// A lower floor ends, since an entry takes longer anyway.
const LEVEL_MIN: Duration = Duration::from_micros(100);

#[derive(Default)]
pub(in crate::node) struct SpacingFloor {
    leader: Option<NodeId>,
    /// Since when every verdict has asked for a spacing.
    paced_since: Option<Instant>,
    /// The level, and when it was set.
    level: Option<(Duration, Instant)>,
}

impl SpacingFloor {
    /// Updates the floor with a new verdict, and returns the spacing to use.
    pub(in crate::node) fn spacing_after(&mut self, verdict: &Verdict, now: Instant) -> Duration {
        // A new leader has other followers.
        if self.leader != verdict.leader {
            *self = SpacingFloor {
                leader: verdict.leader,
                ..SpacingFloor::default()
            };
        }
        if verdict.spacing.is_zero() {
            self.paced_since = None;
        } else {
            self.paced_since.get_or_insert(now);
        }
        let has_lasted = self
            .paced_since
            .is_some_and(|since| now - since >= START_AFTER);

        let mut level = self.level.map_or(Duration::ZERO, |(level, set_at)| {
            let halvings = (now - set_at).div_duration_f64(HALF_LIFE);
            level.mul_f64(0.5_f64.powf(halvings))
        });
        if has_lasted || level >= LEVEL_MIN {
            level = level.max(verdict.spacing.mul_f64(SHARE));
        }
        if level < LEVEL_MIN {
            self.level = None;
            return verdict.spacing;
        }
        self.level = Some((level, now));
        verdict.spacing.max(level)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The spacing in microseconds after the last of these verdicts: `(second, leader, spacing_ms)`.
    fn spacing_us(verdicts: &[(u64, NodeId, u64)]) -> u128 {
        let start = Instant::now();
        let mut floor = SpacingFloor::default();
        let mut spacing = Duration::ZERO;
        for (second, leader, spacing_ms) in verdicts {
            let verdict = Verdict {
                leader: Some(*leader),
                spacing: Duration::from_millis(*spacing_ms),
                ..Verdict::default()
            };
            spacing = floor.spacing_after(&verdict, start + Duration::from_secs(*second));
        }
        spacing.as_micros()
    }

    #[test]
    fn lasting_pacing_ends_gradually() {
        assert_eq!(spacing_us(&[(0, 0, 80), (2, 0, 80)]), 80_000);
        assert_eq!(spacing_us(&[(0, 0, 80), (2, 0, 80), (3, 0, 0)]), 5000);
        assert_eq!(spacing_us(&[(0, 0, 80), (2, 0, 80), (4, 0, 0)]), 2500);
        assert_eq!(spacing_us(&[(0, 0, 4), (2, 0, 4), (3, 0, 0)]), 250);
        assert_eq!(spacing_us(&[(0, 0, 2000), (2, 0, 2000), (14, 0, 0)]), 0);
    }

    #[test]
    fn a_brief_lag_renews_a_floor_but_starts_none() {
        let brief_lags = [(0, 0, 80), (1, 0, 80), (2, 0, 0), (3, 0, 80), (4, 0, 0)];
        assert_eq!(spacing_us(&brief_lags), 0);
        let renewed = [(0, 0, 80), (2, 0, 80), (3, 0, 0), (4, 0, 80), (5, 0, 0)];
        assert_eq!(spacing_us(&renewed), 5000);
    }

    #[test]
    fn a_new_leader_starts_without_a_floor() {
        assert_eq!(spacing_us(&[(0, 0, 80), (2, 0, 80), (3, 1, 0)]), 0);
    }
}
