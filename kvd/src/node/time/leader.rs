//! The time that a leader stamps entries with, as a pure function of the voters' clocks.
//!
//! It runs on the leader's monotonic clock, slews towards the time of a majority of the voters, and
//! steps forward to that time after a gap. A minority of wrong clocks cannot move it.

use std::time::Duration;

use tokio::time::Instant;

/// Slewing changes the rate of time, and so any TTL, by at most one part in this many.
const SLEW_ONE_IN: u64 = 10;

/// Clocks within this many milliseconds count as equal, and a smaller gap is slewed, not stepped.
pub(in crate::node) const TOLERANCE_MS: u64 = 250;

/// The bounds that a majority of the voters' wall clocks put on the time at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::node) struct Majority {
    /// A majority of the clocks show at least this.
    pub(in crate::node) earliest: u64,
    /// A majority show at most this.
    pub(in crate::node) latest: u64,
    /// How far apart the clocks of the closest majority are.
    pub(in crate::node) spread: u64,
}

impl Majority {
    /// `None` unless `clocks` holds the readings of more than half of the `voters`.
    pub(in crate::node) fn of(mut clocks: Vec<u64>, voters: usize) -> Option<Self> {
        let quorum = voters / 2 + 1;
        clocks.sort_unstable();
        let spreads = clocks
            .windows(quorum)
            .map(|some| some[quorum - 1] - some[0]);
        Some(Majority {
            spread: spreads.min()?,
            earliest: clocks[clocks.len() - quorum],
            latest: clocks[quorum - 1],
        })
    }

    /// The bounds that hold in both halves of a joint configuration.
    pub(in crate::node) fn and(self, other: Self) -> Self {
        Majority {
            earliest: self.earliest.min(other.earliest),
            latest: self.latest.max(other.latest),
            spread: self.spread.max(other.spread),
        }
    }

    /// The time within the bounds that is closest to `ms`.
    fn nearest(&self, ms: u64) -> u64 {
        ms.clamp(self.earliest, self.latest)
    }
}

/// The result of comparing the leader's time with the majority's. Gaps are in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::node) enum Correction {
    Stepped(u64),
    /// The leader's time lags by this amount, and slews.
    Behind(u64),
    /// The leader's time is ahead by this amount, and slews.
    Ahead(u64),
}

/// The clock of one leader term.
#[derive(Debug)]
pub(in crate::node) struct LeaderTime {
    /// When it was last corrected.
    at: Instant,
    /// Its reading then.
    ms: u64,
    /// The reading that it should have had then.
    target_ms: u64,
    /// This node's wall clock then.
    wall_ms: u64,
    /// Whether it continues a time that this node saw running. Otherwise the downtime is unknown.
    continuous: bool,
}

impl LeaderTime {
    /// A clock that read `ms` at `at`. It must be corrected before use.
    pub(in crate::node) fn new(ms: u64, at: Instant, continuous: bool) -> Self {
        LeaderTime {
            at,
            ms,
            target_ms: ms,
            wall_ms: ms,
            continuous,
        }
    }

    /// The time at `now`; it never falls.
    pub(in crate::node) fn now(&self, now: Instant) -> u64 {
        let elapsed = self.elapsed_ms(now);
        let slew = elapsed / SLEW_ONE_IN;
        self.target_ms
            .clamp(self.ms.saturating_sub(slew), self.ms + slew)
            + elapsed
    }

    /// Whether this node's wall clock was set, or its machine suspended, since the last correction.
    pub(in crate::node) fn wall_jumped(&self, now: Instant, wall_ms: u64) -> bool {
        wall_ms.abs_diff(self.wall_ms + self.elapsed_ms(now)) > TOLERANCE_MS
    }

    /// Steps or slews towards the majority's time. A gap above `step_max` is not stepped.
    pub(in crate::node) fn correct(
        &mut self,
        now: Instant,
        wall_ms: u64,
        majority: Majority,
        step_max: Option<Duration>,
    ) -> Correction {
        let ms = self.now(now);
        let target_ms = majority.nearest(ms);
        let gap = target_ms.saturating_sub(ms);
        // Against a time that is known to have run, clocks count only if they are closer to each
        // other than to it: two clocks that are wrong in different ways confirm nothing.
        let confirmed = !self.continuous || gap > TOLERANCE_MS.max(majority.spread);
        let steps =
            gap > 0 && confirmed && step_max.is_none_or(|max| Duration::from_millis(gap) <= max);
        *self = LeaderTime {
            at: now,
            ms: if steps { target_ms } else { ms },
            target_ms,
            wall_ms,
            continuous: true,
        };
        match gap {
            0 => Correction::Ahead(ms - target_ms),
            _ if steps => Correction::Stepped(gap),
            _ => Correction::Behind(gap),
        }
    }

    fn elapsed_ms(&self, now: Instant) -> u64 {
        // Rounded, so that corrections do not each lose half a millisecond.
        (now.saturating_duration_since(self.at) + Duration::from_micros(500)).as_millis() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 24 * 3600 * 1000;
    const START: i64 = 20_000 * DAY;

    /// How far the time has moved, ten seconds after it met clocks that are ahead of it by `ahead`.
    fn moved(ahead: &[i64], voters: usize, continuous: bool, cap: Option<Duration>) -> i64 {
        let now = Instant::now();
        let clocks: Vec<u64> = ahead.iter().map(|ms| (START + ms) as u64).collect();
        let mut time = LeaderTime::new(START as u64, now, continuous);
        time.correct(now, clocks[0], Majority::of(clocks, voters).unwrap(), cap);
        time.now(now + Duration::from_secs(10)) as i64 - 10_000 - START
    }

    #[test]
    fn a_minority_of_wrong_clocks_moves_nothing() {
        for (wrong, continuous) in [(DAY, true), (DAY, false), (-DAY, true), (-DAY, false)] {
            assert_eq!(moved(&[wrong, 0, 0], 3, continuous, None), 0);
            assert_eq!(moved(&[wrong, 0], 3, continuous, None), 0);
            assert_eq!(moved(&[wrong, 0], 2, continuous, None), 0);
            assert_eq!(moved(&[wrong, wrong, 0], 5, continuous, None), 0);
        }
        assert_eq!(Majority::of(vec![1, 1], 4), None);
    }

    #[test]
    fn a_gap_of_any_length_is_stepped() {
        for (gap, continuous) in [(1000, true), (900 * DAY, true), (5 * DAY, false)] {
            assert_eq!(moved(&[gap], 1, continuous, None), gap);
            assert_eq!(moved(&[0, gap, gap], 3, continuous, None), gap);
            assert_eq!(moved(&[9 * gap, gap, gap], 3, continuous, None), gap);
        }
    }

    #[test]
    fn clocks_that_disagree_are_stepped_to_after_downtime_only() {
        assert_eq!(moved(&[900 * DAY, DAY], 3, false, None), DAY);
        assert_eq!(moved(&[900 * DAY, DAY], 3, true, None), 1000);
    }

    #[test]
    fn a_clock_that_falls_back_or_exceeds_the_cap_is_followed_by_slewing() {
        let cap = Some(Duration::from_secs(60));
        assert_eq!(moved(&[-DAY], 1, true, None), -1000);
        assert_eq!(moved(&[DAY], 1, false, cap), 1000);
        assert_eq!(moved(&[60_000], 1, false, cap), 60_000);
    }
}
