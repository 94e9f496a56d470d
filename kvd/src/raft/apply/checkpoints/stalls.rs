//! Accounts for the time that writes wait for the engine, by the limit that caused the wait.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use kvd_core::lock::Locked as _;
use tokio::time::Instant;

use super::backlog::BacklogLimit;
use crate::env::disk_share::EngineStall;

/// The share covers this many whole seconds, and the current one.
const WINDOW_SECONDS: u64 = 60;

/// How much writes have been throttled or stopped.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Stalled {
    /// Since the start.
    pub(crate) total: Duration,
    /// The share of the last minute, or of a shorter uptime, from 0 to 1.
    pub(crate) share: f64,
    /// The limit that caused most of that share; `None` if it is 0.
    pub(crate) limit: Option<BacklogLimit>,
}

/// The waits of the proposer and of apply. Overlapping waits count once.
pub(super) struct Stalls(Mutex<StallState>);

struct StallState {
    started: Instant,
    total: Duration,
    /// The running wait, and the uptime until which it has been counted.
    running: Option<(BacklogLimit, Duration)>,
    waiters: usize,
    /// The waits for each of [`BacklogLimit::ALL`] by second of uptime, oldest first.
    seconds: VecDeque<(u64, [Duration; BacklogLimit::ALL.len()])>,
}

/// A wait, which ends when this is dropped. Meanwhile the engine does not yield the disk to the log.
pub(crate) struct Stall<'a> {
    stalls: &'a Stalls,
    _disk_share: EngineStall,
}

impl Stalls {
    pub(super) fn new() -> Self {
        Stalls(Mutex::new(StallState {
            started: Instant::now(),
            total: Duration::ZERO,
            running: None,
            waiters: 0,
            seconds: VecDeque::new(),
        }))
    }

    /// The state with the running wait counted up to now, and the uptime.
    fn current(&self) -> (MutexGuard<'_, StallState>, Duration) {
        let mut state = self.0.locked();
        let uptime = state.started.elapsed();
        state.advance(uptime);
        (state, uptime)
    }

    pub(super) fn begin(&self, limit: BacklogLimit) -> Stall<'_> {
        let (mut state, uptime) = self.current();
        state.running = Some((limit, uptime));
        state.waiters += 1;
        Stall {
            stalls: self,
            _disk_share: EngineStall::begin(),
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.current().0.running.is_some()
    }

    /// Includes a wait that has not ended.
    pub(super) fn report(&self) -> Stalled {
        let (state, uptime) = self.current();
        let waits = BacklogLimit::ALL.map(|limit| {
            let seconds = state.seconds.iter();
            let waited: Duration = seconds.map(|(_, waits)| waits[limit as usize]).sum();
            (waited, limit)
        });
        let waited: Duration = waits.iter().map(|(waited, _)| *waited).sum();
        let window = (uptime - window_start(uptime)).max(Duration::from_secs(1));
        let longest = waits.into_iter().max_by_key(|(waited, _)| *waited);
        Stalled {
            total: state.total,
            share: waited.div_duration_f64(window),
            limit: longest
                .filter(|_| !waited.is_zero())
                .map(|(_, limit)| limit),
        }
    }
}

impl Drop for Stall<'_> {
    fn drop(&mut self) {
        let (mut state, _) = self.stalls.current();
        state.waiters -= 1;
        if state.waiters == 0 {
            state.running = None;
        }
    }
}

fn window_start(uptime: Duration) -> Duration {
    Duration::from_secs(uptime.as_secs().saturating_sub(WINDOW_SECONDS))
}

impl StallState {
    fn advance(&mut self, uptime: Duration) {
        let start = window_start(uptime);
        self.seconds
            .retain(|(second, _)| *second >= start.as_secs());
        let Some((limit, counted)) = self.running else {
            return;
        };
        self.running = Some((limit, uptime));
        self.total += uptime - counted;
        let mut from = counted.max(start);
        while from < uptime {
            let second = from.as_secs();
            let to = Duration::from_secs(second + 1).min(uptime);
            if self.seconds.back().is_none_or(|(last, _)| *last < second) {
                self.seconds.push_back((second, Default::default()));
            }
            let (_, waits) = self.seconds.back_mut().expect("it has this second");
            waits[limit as usize] += to - from;
            from = to;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::BacklogLimit::*;
    use super::*;

    fn stalled(total_s: u64, share: f64, limit: Option<BacklogLimit>) -> Stalled {
        Stalled {
            total: Duration::from_secs(total_s),
            share,
            limit,
        }
    }

    async fn pass(seconds: u64) {
        advance(Duration::from_secs(seconds)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_running_wait_counts_and_leaves_the_share_after_a_minute() {
        let stalls = Stalls::new();
        assert_eq!(stalls.report(), stalled(0, 0.0, None));
        pass(10).await;
        let stall = stalls.begin(DiskSpace);
        pass(10).await;
        assert_eq!(stalls.report(), stalled(10, 0.5, Some(DiskSpace)));
        pass(1000).await;
        assert_eq!(stalls.report(), stalled(1010, 1.0, Some(DiskSpace)));
        drop(stall);
        pass(45).await;
        assert_eq!(stalls.report(), stalled(1010, 0.25, Some(DiskSpace)));
        pass(15).await;
        assert_eq!(stalls.report(), stalled(1010, 0.0, None));
    }

    #[tokio::test(start_paused = true)]
    async fn the_limit_with_the_longest_recent_waits_is_named() {
        let stalls = Stalls::new();
        for (limit, seconds, named) in [
            (Memory, 40, Memory),
            (RecoveryTarget, 20, Memory),
            (RecoveryTarget, 15, RecoveryTarget),
        ] {
            let _stall = stalls.begin(limit);
            pass(seconds).await;
            assert_eq!(stalls.report().limit, Some(named));
        }
    }
}
