//! The write throttle: the one controller that slows writes down.
//!
//! Whatever falls behind the writes reports a [`Debt`]. The largest becomes the *delay*, the least time
//! between two entries. The leader spends it in its queue, and a follower before it applies. So
//! writes slow down evenly, instead of running into a hard stop.

use std::time::Duration;

use tokio::time::Instant;

use super::checkpoints::backlog::BacklogLimit;

/// The work that a member may have left to apply. With this much, entries leave as fast as it applies.
pub(crate) const APPLY_DEBT_TARGET: Duration = Duration::from_secs(1);

/// Writes are delayed once the evictable keys exceed their limit by the first share of it, and most
/// from the second on. That keeps them below 110% of the limit.
const EVICTION_EXCESS_MIN: f64 = 0.02;
const EVICTION_EXCESS_MAX: f64 = 0.07;

/// The longest delay for eviction. Other keys' writes wait too, so they must still get their turns.
const EVICTION_DELAY_MAX: Duration = Duration::from_secs(1);

/// A shorter delay ends, since an entry takes longer anyway.
const DELAY_MIN: Duration = Duration::from_micros(100);

/// Delays are added up to the resolution of a timer. A timer that fires late earns a short credit.
const WAIT_MIN: Duration = Duration::from_millis(1);
const CREDIT_MAX: Duration = Duration::from_millis(5);

/// The delay halves in at most this part of the time that a debt has lasted. A brief debt therefore
/// slows no later write.
const HALF_LIFE_DIVISOR: u32 = 8;

/// The delay rises this many times as fast as it falls.
const RISE_FACTOR: u32 = 4;

/// What has fallen behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DebtSource {
    /// This member's engine.
    Backlog(BacklogLimit),
    /// The leader's own apply.
    Apply,
    /// The apply of the followers that a majority needs. This is called *pacing*.
    Majority,
    /// The leader's eviction.
    Eviction,
}

impl DebtSource {
    /// The backlog has a hard stop, so it needs no long delay.
    fn delay_max(self) -> Duration {
        match self {
            DebtSource::Backlog(_) => Duration::from_millis(100),
            DebtSource::Apply | DebtSource::Majority => 2 * APPLY_DEBT_TARGET,
            DebtSource::Eviction => EVICTION_DELAY_MAX,
        }
    }

    /// The delay must not fall much before the source can report a new debt. That takes a follower
    /// about half a second, in which a quick leader would put it far behind again.
    fn half_life_max(self) -> Duration {
        match self {
            DebtSource::Backlog(_) | DebtSource::Apply => Duration::from_millis(50),
            DebtSource::Majority => Duration::from_millis(800),
            // Its debt is known exactly, at any time.
            DebtSource::Eviction => Duration::ZERO,
        }
    }
}

/// How far a source is behind.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Debt {
    pub(crate) source: DebtSource,
    /// The time that the source needs to catch up.
    pub(crate) time: Duration,
    /// The share that one entry takes of what the source can accept in that time.
    pub(crate) entry_share: f64,
}

impl Debt {
    /// The debt of a member that has `entries` left to apply. Writes keep at least half of its speed.
    pub(crate) fn of_apply(source: DebtSource, entries: u64, entry_time: Duration) -> Self {
        let time = entry_time.saturating_mul(entries.try_into().unwrap_or(u32::MAX));
        Debt {
            source,
            time: time.min(2 * APPLY_DEBT_TARGET),
            entry_share: entry_time.div_duration_f64(APPLY_DEBT_TARGET),
        }
    }

    /// The debt of a cache that is above its limit by `excess`, as a share of that limit. The delay
    /// rises slowly at first, so that writes settle at the rate of eviction.
    pub(crate) fn of_eviction(excess: f64) -> Option<Self> {
        let pressure = (excess - EVICTION_EXCESS_MIN) / (EVICTION_EXCESS_MAX - EVICTION_EXCESS_MIN);
        let pressure = pressure.min(1.0);
        (pressure > 0.0).then(|| Debt {
            source: DebtSource::Eviction,
            time: EVICTION_DELAY_MAX.mul_f64(pressure),
            entry_share: pressure * pressure,
        })
    }

    /// The delay that it asks for: each entry waits for its share of the time.
    pub(crate) fn delay(&self) -> Duration {
        let delay = self.time.mul_f64(self.entry_share.clamp(0.0, 1.0));
        delay.min(self.source.delay_max())
    }

    pub(crate) fn largest(debts: impl IntoIterator<Item = Debt>) -> Option<Debt> {
        debts.into_iter().max_by_key(Debt::delay)
    }
}

/// The least time between two entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WriteDelay {
    pub(crate) source: DebtSource,
    pub(crate) time: Duration,
}

/// Turns debts into a delay, and keeps account of how much of it has been spent.
#[derive(Debug, Default)]
pub(super) struct WriteThrottle(Option<Throttled>);

#[derive(Debug)]
struct Throttled {
    delay: WriteDelay,
    began_at: Instant,
    /// When a debt last asked for a delay.
    owed_at: Instant,
    updated_at: Instant,
    /// The next entry's delay runs from here.
    paid_until: Instant,
}

impl WriteThrottle {
    /// Moves the delay towards what the largest debt asks for.
    pub(super) fn update(&mut self, debt: Option<Debt>, now: Instant) {
        let wanted = debt
            .map(|debt| WriteDelay {
                source: debt.source,
                time: debt.delay(),
            })
            .filter(|wanted| wanted.time >= DELAY_MIN);
        let Some(state) = &mut self.0 else {
            self.0 = wanted.map(|delay| Throttled {
                delay,
                began_at: now,
                owed_at: now,
                updated_at: now,
                paid_until: now,
            });
            return;
        };
        if let Some(wanted) = wanted {
            state.owed_at = now;
            if wanted.time >= state.delay.time / 2 {
                state.delay.source = wanted.source;
            }
        }
        state.approach(wanted.map_or(Duration::ZERO, |wanted| wanted.time), now);
        if state.delay.time < DELAY_MIN {
            self.0 = None;
        }
    }

    pub(super) fn delay(&self) -> Option<WriteDelay> {
        self.0.as_ref().map(|state| state.delay)
    }

    /// When the next entry may go, and why not earlier. `None` if it may go now.
    pub(super) fn wait(&self, now: Instant) -> Option<(Instant, DebtSource)> {
        let state = self.0.as_ref()?;
        let due = state.paid_until + state.delay.time;
        (due >= now + WAIT_MIN).then_some((due, state.delay.source))
    }

    /// Records that so many entries go now.
    pub(super) fn spend(&mut self, entries: usize, now: Instant) {
        let Some(state) = &mut self.0 else { return };
        let entries = entries.try_into().unwrap_or(u32::MAX);
        let cost = state.delay.time.saturating_mul(entries);
        let cost = cost.min(state.delay.source.delay_max());
        let earliest = now.checked_sub(CREDIT_MAX).unwrap_or(now);
        let latest = now + state.delay.source.delay_max();
        state.paid_until = (state.paid_until + cost).clamp(earliest, latest);
    }
}

impl Throttled {
    fn approach(&mut self, wanted: Duration, now: Instant) {
        let elapsed = now.saturating_duration_since(self.updated_at);
        self.updated_at = self.updated_at.max(now);
        let lasted = self.owed_at.saturating_duration_since(self.began_at);
        let mut half_life = (lasted / HALF_LIFE_DIVISOR).min(self.delay.source.half_life_max());
        if wanted > self.delay.time {
            half_life /= RISE_FACTOR;
        }
        let kept = 0.5_f64.powf(elapsed.div_duration_f64(half_life.max(WAIT_MIN)));
        self.delay.time = self.delay.time.mul_f64(kept) + wanted.mul_f64(1.0 - kept);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const MEMORY: DebtSource = DebtSource::Backlog(BacklogLimit::Memory);

    /// A throttle that is updated every 10 ms.
    struct Bench {
        throttle: WriteThrottle,
        now: Instant,
    }

    impl Bench {
        fn new() -> Self {
            Bench {
                throttle: WriteThrottle::default(),
                now: Instant::now(),
            }
        }

        /// The delay in milliseconds, after a source has asked for `wanted_ms` for `time_ms`.
        fn after(&mut self, source: DebtSource, wanted_ms: u32, time_ms: u32) -> u128 {
            let debt = Debt {
                source,
                time: MS * wanted_ms,
                entry_share: 1.0,
            };
            for _ in 0..time_ms / 10 {
                self.now += 10 * MS;
                self.throttle.update(Some(debt), self.now);
            }
            let delay = self.throttle.delay();
            delay.map_or(0, |delay| (delay.time + MS / 2).as_millis())
        }
    }

    #[test]
    fn lasting_pacing_rises_and_ends_gradually() {
        let mut bench = Bench::new();
        assert_eq!(bench.after(DebtSource::Majority, 80, 10_000), 80);
        assert_eq!(bench.after(DebtSource::Majority, 160, 200), 120);
        assert_eq!(bench.after(DebtSource::Majority, 0, 800), 60);
        assert_eq!(bench.after(DebtSource::Majority, 2000, 5000), 2000);
        bench.after(DebtSource::Majority, 0, 12_000);
        assert_eq!(bench.throttle.delay(), None);
    }

    #[test]
    fn a_brief_lag_slows_no_later_write() {
        let mut bench = Bench::new();
        assert_eq!(bench.after(DebtSource::Majority, 150, 300), 150);
        assert_eq!(bench.after(DebtSource::Majority, 0, 400), 0);
    }

    #[test]
    fn the_delay_of_a_bulk_load_ends_soon_after_its_checkpoint() {
        let mut bench = Bench::new();
        assert_eq!(bench.after(MEMORY, 5000, 60_000), 100);
        assert_eq!(bench.after(MEMORY, 0, 500), 0);
    }

    #[test]
    fn delays_below_a_timers_resolution_add_up() {
        let (mut throttle, began) = (WriteThrottle::default(), Instant::now());
        let debt = Debt {
            source: MEMORY,
            time: MS,
            entry_share: 0.25,
        };
        throttle.update(Some(debt), began);
        let mut now = began;
        for _ in 0..4000 {
            if let Some((due, _)) = throttle.wait(now) {
                // Timers fire late.
                now = due + MS;
            }
            throttle.spend(1, now);
        }
        assert!((995..1005).contains(&(now - began).as_millis()));
    }
}
