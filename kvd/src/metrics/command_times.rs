//! The execution time of each command of a batch, for SLOWLOG and commandstats.
//!
//! Reading the clock costs a few percent of a pipelined GET. So consecutive calls of one command share
//! a *lap*, which has one reading, until they have done some work. The sum for each command stays
//! exact, and a call that does much work gets its own time.
//!
//! Times are no replicated behaviour: they enter neither an entry nor a reply.

use std::ops::Range;
use std::time::Duration;

use smallvec::SmallVec;
use tokio::time::Instant;

/// The work after which a lap ends, in the units of `kvd_core::work`: some tens of microseconds.
const LAP_WORK: u64 = 32 << 10;

/// A lap's calls also share a delay that no work explains, such as a preemption.
const LAP_CALLS_MAX: usize = 32;

/// The times of consecutive commands, in nanoseconds. It is empty if they were not measured.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CommandTimes(SmallVec<u64, 2>);

impl CommandTimes {
    pub(crate) fn as_nanos(&self) -> &[u64] {
        &self.0
    }

    /// `None` if the commands were not measured.
    pub(crate) fn total(&self) -> Option<Duration> {
        (!self.0.is_empty()).then(|| sum_of(&self.0))
    }

    /// The times of the commands at these positions.
    pub(crate) fn slice(&self, positions: Range<usize>) -> Self {
        CommandTimes(self.0.get(positions).unwrap_or_default().into())
    }

    /// Drops the times at the positions for which `is_removed` holds.
    pub(crate) fn remove(&mut self, is_removed: impl Fn(usize) -> bool) {
        let mut positions = 0..;
        self.0
            .retain(|_| !positions.next().is_some_and(&is_removed));
    }

    /// Keeps the times of `count` commands. Those that were not measured get `estimate`.
    pub(crate) fn complete(&mut self, count: usize, estimate: Duration) {
        self.0.resize(count, nanos(estimate));
    }
}

impl From<Vec<u64>> for CommandTimes {
    fn from(nanos: Vec<u64>) -> Self {
        CommandTimes(nanos.into())
    }
}

#[inline]
pub(crate) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

pub(crate) fn sum_of(nanos: &[u64]) -> Duration {
    Duration::from_nanos(nanos.iter().copied().fold(0, u64::saturating_add))
}

/// Times the commands that one thread executes in a row. `Name` tells commands apart.
///
/// A command's time lasts until the next begins.
pub(crate) struct CommandTimer<Name> {
    /// Those of the laps that have ended.
    times: CommandTimes,
    calls_max: usize,
    lap_began: Instant,
    lap_name: Option<Name>,
    lap_calls: usize,
    lap_work: u64,
    last_work: u64,
}

impl<Name: PartialEq> CommandTimer<Name> {
    /// Starts the clock for about `commands` commands.
    pub(crate) fn start(commands: usize) -> Self {
        CommandTimer {
            times: CommandTimes(SmallVec::with_capacity(commands)),
            calls_max: LAP_CALLS_MAX,
            lap_began: Instant::now(),
            lap_name: None,
            lap_calls: 0,
            lap_work: 0,
            last_work: 0,
        }
    }

    /// Gives each call a lap of its own, for commands whose work does not show their time.
    pub(crate) fn time_each(&mut self) {
        self.calls_max = 1;
    }

    /// Reports that the next command begins.
    #[inline]
    pub(crate) fn begin(&mut self, name: Name) {
        let name = Some(name);
        if self.lap_calls >= self.calls_max || self.lap_work >= LAP_WORK || name != self.lap_name {
            self.end_lap();
            self.lap_name = name;
        }
        self.lap_calls += 1;
        // If it is given up before its charge, the earlier calls must not get its time.
        self.last_work = LAP_WORK;
    }

    /// Reports the work of the command that has begun last. `None` if it is not known.
    #[inline]
    pub(crate) fn charge(&mut self, work: Option<u64>) {
        self.last_work = work.map_or(LAP_WORK, |work| work.min(LAP_WORK));
        self.lap_work += self.last_work;
    }

    /// Forgets all commands but the first `count`, because the others were undone.
    pub(crate) fn truncate(&mut self, count: usize) {
        self.end_lap();
        self.times.0.truncate(count);
    }

    /// Returns the times of the first `count` commands, and when the last command ended.
    pub(crate) fn finish(mut self, count: usize) -> (CommandTimes, Instant) {
        self.truncate(count);
        (self.times, self.lap_began)
    }

    fn end_lap(&mut self) {
        let calls = std::mem::take(&mut self.lap_calls);
        if calls == 0 {
            return;
        }
        let now = Instant::now();
        let lap = nanos(now - self.lap_began);
        // The calls before a costly one have done less work together than it alone.
        let share = if self.last_work >= LAP_WORK {
            0
        } else {
            lap / calls as u64
        };
        let times = &mut self.times.0;
        times.extend(std::iter::repeat_n(share, calls - 1));
        times.push(lap - share * (calls as u64 - 1));
        self.lap_began = now;
        self.lap_work = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The times in milliseconds of calls that each have a name, a time and some work.
    async fn timed(calls: &[(&'static str, u64, Option<u64>)]) -> Vec<u64> {
        let mut timer = CommandTimer::start(calls.len());
        for &(name, ms, work) in calls {
            timer.begin(name);
            tokio::time::advance(Duration::from_millis(ms)).await;
            timer.charge(work);
        }
        let (times, _) = timer.finish(calls.len());
        times.0.iter().map(|nanos| nanos / 1_000_000).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn only_cheap_calls_of_one_command_share_their_time() {
        let cheap = |name, ms| (name, ms, Some(1));
        let calls = [cheap("get", 1), cheap("get", 3), cheap("ttl", 7)];
        assert_eq!(timed(&calls).await, [2, 2, 7]);
        for work in [Some(LAP_WORK), None] {
            let calls = [cheap("get", 0), ("get", 90, work), cheap("get", 1)];
            assert_eq!(timed(&calls).await, [0, 90, 1]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_lap_has_limits_on_its_calls_and_their_work() {
        let mut calls = vec![("set", 1, Some(0)); LAP_CALLS_MAX];
        calls.push(("set", 50, Some(0)));
        assert_eq!(timed(&calls).await[LAP_CALLS_MAX - 1..], [1, 50]);
        let calls = [1, 3, 9].map(|ms| ("set", ms, Some(LAP_WORK / 2)));
        assert_eq!(timed(&calls).await, [2, 2, 9]);
    }

    #[test]
    fn times_follow_their_commands() {
        let mut times = CommandTimes::from(vec![1, 2, 3, 4]);
        assert_eq!(times.slice(1..3).as_nanos(), [2, 3]);
        assert_eq!(times.slice(3..5).total(), None);
        times.remove(|position| position % 2 == 0);
        times.complete(3, Duration::from_nanos(9));
        assert_eq!(times.as_nanos(), [2, 4, 9]);
    }
}
