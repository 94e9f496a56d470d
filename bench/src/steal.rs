//! CPU steal time on a virtual machine. A measurement with much of it is repeated.

use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};

use crate::outcome::Outcome;

/// The share of all processor time that may be missing.
const MISSING_MAX: f64 = 0.1;

/// Between two tries: what else the host has to do may be over.
const PAUSE: Duration = Duration::from_secs(15);

/// Processor time since the machine's start, in ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Times {
    all: u64,
    missing: u64,
}

impl Times {
    fn now() -> Result<Self> {
        let text = std::fs::read_to_string("/proc/stat").context("/proc/stat")?;
        Self::parse(&text).context("/proc/stat has an unexpected format")
    }

    /// Of Linux's `/proc/stat`; see proc(5).
    fn parse(stat: &str) -> Option<Self> {
        // User, nice, system, idle, iowait, irq, softirq, steal; what follows is in these already.
        let ticks: Vec<u64> = crate::usage::field(stat, "cpu ")?
            .split_ascii_whitespace()
            .take(8)
            .map_while(|ticks| ticks.parse().ok())
            .collect();
        Some(Times {
            all: ticks.iter().sum(),
            missing: *ticks.get(7)?,
        })
    }

    /// The share that was missing from `before` until now.
    fn missing_since(self, before: Times) -> f64 {
        let all = self.all.saturating_sub(before.all).max(1);
        self.missing.saturating_sub(before.missing) as f64 / all as f64
    }
}

/// The host, and how often it disturbed the measurements of a row.
pub(crate) struct Host {
    /// How often something is measured at most.
    tries: u32,
    pause: Duration,
    /// Measured again.
    repeated: u32,
    /// Disturbed, and counted.
    accepted: u32,
}

impl Host {
    /// Something is measured once at least.
    pub(crate) fn new(tries: u32) -> Self {
        Host {
            tries,
            pause: PAUSE,
            repeated: 0,
            accepted: 0,
        }
    }

    /// Measures, and again where the host kept much back meanwhile; the last try counts as it is.
    ///
    /// # Errors
    ///
    /// Those of `measure`, or the machine does not tell its processor time.
    pub(crate) fn undisturbed<T>(&mut self, measure: impl FnMut() -> Result<T>) -> Result<T> {
        self.repeat(measure, Times::now)
    }

    fn repeat<T>(
        &mut self,
        mut measure: impl FnMut() -> Result<T>,
        mut times: impl FnMut() -> Result<Times>,
    ) -> Result<T> {
        let mut left = self.tries;
        loop {
            let before = times()?;
            let found = measure()?;
            let missing = times()?.missing_since(before);
            if missing <= MISSING_MAX {
                return Ok(found);
            }
            let share = missing * 100.0;
            left = left.saturating_sub(1);
            if left == 0 {
                self.accepted += 1;
                eprintln!("  {share:.0} % CPU steal time; keeping the measurement");
                return Ok(found);
            }
            self.repeated += 1;
            eprintln!("  {share:.0} % CPU steal time; repeating the measurement");
            thread::sleep(self.pause);
        }
    }

    /// Says in `outcome` what was disturbed, if anything was.
    #[must_use]
    pub(crate) fn noted(&self, outcome: Outcome) -> Outcome {
        let (repeated, accepted) = (self.repeated, self.accepted);
        if (repeated, accepted) == (0, 0) {
            return outcome;
        }
        outcome.with_note(format!(
            "CPU steal time above 10 %: {repeated} measurements repeated, {accepted} kept"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_time_is_read_from_proc() {
        let stat = "cpu  10 1 5 60 4 0 0 20 7 0\ncpu0 1 1 1 1 1 1 1 1 0 0\n";
        let times = Times::parse(stat).unwrap();
        assert_eq!((times.all, times.missing), (100, 20));
        assert_eq!(Times::parse("cpu  10 1 5\n"), None);
        Times::now().unwrap();
    }

    /// What is counted while so much is missing each time, in percent: all measurements, those that
    /// were made again, and those that count though they were disturbed.
    fn counts(missing: &[u64]) -> (u32, u32, u32) {
        let (mut count, mut all, mut gone) = (0, 0, 0);
        let mut looks = 0;
        let times = || {
            // The second look of each try.
            if looks % 2 == 1 {
                all += 100;
                gone += missing[looks / 2];
            }
            looks += 1;
            Ok(Times { all, missing: gone })
        };
        let measure = || {
            count += 1;
            Ok(count)
        };
        let mut host = Host {
            pause: Duration::ZERO,
            ..Host::new(4)
        };
        let found = host.repeat(measure, times).unwrap();
        assert_eq!(found, count, "the last one counts");
        (count, host.repeated, host.accepted)
    }

    #[test]
    fn what_the_host_disturbed_is_measured_again_but_not_for_ever() {
        assert_eq!(counts(&[0]), (1, 0, 0));
        assert_eq!(counts(&[10]), (1, 0, 0));
        assert_eq!(counts(&[60, 30, 2]), (3, 2, 0));
        assert_eq!(counts(&[60; 9]), (4, 3, 1));
    }
}
