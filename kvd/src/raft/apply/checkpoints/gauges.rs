//! How close the backlog is to each of its limits, and the debt that follows from that.

use std::time::Duration;

use tokio::time::Instant;

use super::backlog::BacklogLimit;
use super::engine_speed::EngineSpeed;
use crate::raft::apply::throttle::{Debt, DebtSource};

/// The pressure to aim for at the end of a checkpoint. The rest is headroom for a slow one.
pub(super) const TARGET_PRESSURE: f64 = 0.45;

/// Beyond that, the share of the remaining headroom to use until the checkpoint should end.
const REMAINDER_SHARE: f64 = 0.25;

/// Writes have the engine's rate with this many queued short writes, and their lowest rate with the
/// second number. A checkpoint must write them all while commands wait, so the queue is kept short.
const EVEN_WRITES: f64 = 8.0;
const SLOWEST_WRITES: f64 = 12.0;

/// A quantity that writes raise. Above `due` it causes a debt, and at `max` a hard stop.
#[derive(Debug, Clone, Copy)]
pub(super) struct Gauge {
    pub(super) now: f64,
    pub(super) due: f64,
    pub(super) max: f64,
}

impl Gauge {
    pub(super) const UNUSED: Self = Gauge {
        now: 0.0,
        due: 1.0,
        max: 2.0,
    };

    /// 0 until it is due, and 1 at its limit.
    fn pressure(&self) -> f64 {
        if self.now >= self.max {
            return 1.0;
        }
        ((self.now - self.due) / (self.max - self.due)).max(0.0)
    }
}

/// A number for each of [`BacklogLimit::ALL`].
pub(super) type ByLimit<T> = [T; BacklogLimit::ALL.len()];

/// The backlog at one moment.
#[derive(Debug, Clone, Copy)]
pub(super) struct Gauges {
    pub(super) gauges: ByLimit<Gauge>,
    /// How much an entry raises each gauge.
    pub(super) entry_growth: ByLimit<f64>,
    /// The size of the running write to the engine.
    pub(super) flushing_bytes: usize,
    /// What merges have left to do: the changes of the deltas, and the bytes of the engine's own debt.
    pub(super) delta_changes: usize,
    pub(super) merge_bytes: u64,
}

impl Gauges {
    pub(super) fn of(&self, limit: BacklogLimit) -> Gauge {
        self.gauges[limit as usize]
    }

    /// The limit that stops apply now. A flush enforces that of the merges by itself.
    pub(super) fn reached_limit(&self) -> Option<BacklogLimit> {
        BacklogLimit::ALL
            .into_iter()
            .find(|limit| *limit != BacklogLimit::Merges && self.of(*limit).pressure() >= 1.0)
    }

    /// The highest pressure, from 0 to 1.
    pub(super) fn pressure(&self) -> f64 {
        self.gauges.iter().map(Gauge::pressure).fold(0.0, f64::max)
    }

    pub(super) fn largest_debt(&self, speed: &EngineSpeed, now: Instant) -> Option<Debt> {
        let limits = BacklogLimit::ALL.into_iter();
        Debt::largest(limits.filter_map(|limit| self.debt(limit, speed, now)))
    }

    fn debt(&self, limit: BacklogLimit, speed: &EngineSpeed, now: Instant) -> Option<Debt> {
        let gauge = self.of(limit);
        if gauge.now <= gauge.due {
            return None;
        }
        // The time until the engine has caught up, and how far the gauge may rise meanwhile.
        let (time, room): (Duration, f64) = match limit {
            BacklogLimit::Memory | BacklogLimit::RecoveryTarget | BacklogLimit::DiskSpace => {
                let pressure = gauge.pressure();
                let share = (TARGET_PRESSURE - pressure).max((1.0 - pressure) * REMAINDER_SHARE);
                let time = speed.time_left(self.flushing_bytes, now);
                (time, share * (gauge.max - gauge.due))
            }
            BacklogLimit::ShortWrites => {
                let time = speed.time_of_writes(gauge.now.min(SLOWEST_WRITES));
                (time, EVEN_WRITES)
            }
            BacklogLimit::Merges => {
                let time = speed.time_to_merge(self.delta_changes)
                    + speed.time_to_rewrite(self.merge_bytes);
                (time, (gauge.max - gauge.now).max(1.0))
            }
        };
        let growth = self.entry_growth[limit as usize];
        Some(Debt {
            source: DebtSource::Backlog(limit),
            time,
            entry_share: if room > 0.0 { growth / room } else { 1.0 },
        })
    }
}

#[cfg(test)]
mod tests;
