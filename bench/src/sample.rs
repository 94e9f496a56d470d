//! One measurement of one system, with the servers' resource use.

use std::fmt;

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use crate::report::table::grouped;
use crate::usage::{self, Usage};

/// One run of a load generator. A latency that it does not report is zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize)]
pub(crate) struct Load {
    /// Completed requests.
    pub count: u64,
    pub seconds: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub p999_ms: f64,
    pub max_ms: f64,
}

impl Load {
    /// The runs that a script has printed, each as a line of JSON.
    pub(crate) fn parse_lines(output: &[u8]) -> Result<Vec<Load>> {
        String::from_utf8_lossy(output)
            .lines()
            .map(|line| serde_json::from_str(line).with_context(|| format!("it printed: {line}")))
            .collect()
    }

    /// Requests per second.
    pub(crate) fn rate(&self) -> f64 {
        self.count as f64 / self.seconds
    }

    /// Adds another run's requests and time.
    pub(crate) fn extend(&mut self, other: &Load) {
        self.count += other.count;
        self.seconds += other.seconds;
    }
}

/// The measurement of loading data.
#[derive(Clone, Debug, Default)]
pub(crate) struct Loading {
    /// The keys or elements that were loaded.
    pub count: u64,
    /// The rate in the slowest second; the mean if the load took less than one.
    pub worst_rate: f64,
    pub sample: Sample,
}

impl fmt::Display for Loading {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}/s, {} in the worst second, {} MiB written, {} MiB resident at the peak",
            grouped(self.sample.rate),
            grouped(self.worst_rate),
            (self.sample.written_bytes * self.count as f64) as u64 >> 20,
            self.sample.peak_resident_bytes >> 20
        )
    }
}

/// The log counters of a kvd leader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogCounters {
    /// The leader's index among the nodes.
    pub leader: usize,
    /// Proposed entries.
    pub entries: u64,
    /// Commands in those entries.
    pub commands: u64,
    /// Entries written to the log.
    pub logged: u64,
    pub syncs: u64,
}

/// Throughput, latency and cost. A figure that was not measured is zero.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Sample {
    /// Requests per second.
    pub rate: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub max_ms: f64,
    /// CPU time of all nodes per request.
    pub cpu_us: f64,
    /// Disk writes of all nodes per request.
    pub written_bytes: f64,
    /// Resident memory of all nodes after the last round.
    pub resident_bytes: u64,
    /// The sum of their peaks since they started.
    pub peak_resident_bytes: u64,
    /// The time from the last reply until the system was idle.
    pub settle_seconds: f64,
    /// The rounds in which a checkpoint completed; kvd's writes only.
    pub checkpoints: Option<u32>,
    /// Commands per log entry; kvd's writes only.
    pub commands_per_entry: Option<f64>,
    /// Entries per log sync; kvd's writes only.
    pub entries_per_sync: Option<f64>,
}

impl Sample {
    pub(crate) fn of_rate(rate: f64) -> Self {
        Sample {
            rate,
            ..Sample::default()
        }
    }

    /// The medians of the rounds' rates and latencies.
    pub(crate) fn median_of(rounds: &[Load]) -> Self {
        let each =
            |figure: fn(&Load) -> f64| median(&rounds.iter().map(figure).collect::<Vec<_>>());
        Sample {
            p50_ms: each(|load| load.p50_ms),
            p99_ms: each(|load| load.p99_ms),
            max_ms: each(|load| load.max_ms),
            ..Sample::of_rate(each(Load::rate))
        }
    }

    /// The same with the rate over all rounds, since the median would drop a round with a checkpoint.
    pub(crate) fn total_of(rounds: &[Load]) -> Self {
        let mut total = Load::default();
        rounds.iter().for_each(|load| total.extend(load));
        Sample {
            rate: total.rate(),
            ..Sample::median_of(rounds)
        }
    }

    pub(crate) fn set_memory(&mut self, processes: &[u32]) -> Result<()> {
        self.resident_bytes = usage::resident_bytes(processes)?;
        self.peak_resident_bytes = usage::peak_resident_bytes(processes)?;
        Ok(())
    }

    pub(crate) fn set_cost(&mut self, used: Usage, requests: u64) {
        self.cpu_us = used.cpu.as_secs_f64() * 1e6 / requests as f64;
        self.written_bytes = used.written_bytes as f64 / requests as f64;
    }

    /// Does nothing if the leader has changed, since each node has its own counters.
    pub(crate) fn set_batching(&mut self, before: LogCounters, after: LogCounters) {
        if before.leader == after.leader {
            let per = |of: u64, to: u64| (to > 0).then(|| of as f64 / to as f64);
            self.commands_per_entry = per(
                after.commands - before.commands,
                after.entries - before.entries,
            );
            self.entries_per_sync = per(after.logged - before.logged, after.syncs - before.syncs);
        }
    }
}

/// The median. Panics if there are no figures.
pub(crate) fn median(figures: &[f64]) -> f64 {
    assert!(!figures.is_empty(), "the median of nothing");
    let mut sorted = figures.to_vec();
    sorted.sort_by(f64::total_cmp);
    let half = sorted.len() / 2;
    match sorted.len() % 2 {
        1 => sorted[half],
        _ => (sorted[half - 1] + sorted[half]) / 2.0,
    }
}

/// The geometric mean of positive figures. Panics if there are none.
pub(crate) fn geometric_mean(figures: impl ExactSizeIterator<Item = f64>) -> f64 {
    let count = figures.len();
    assert!(count > 0, "the mean of nothing");
    (figures.map(f64::ln).sum::<f64>() / count as f64).exp()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_ignores_an_outlier() {
        assert_eq!(median(&[5.0]), 5.0);
        assert_eq!(median(&[9.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(&[4.0, 1.0, 1000.0, 2.0]), 3.0);
    }

    #[test]
    fn each_figure_has_its_own_median() {
        let load = |count, max_ms| Load {
            count,
            seconds: 1.0,
            max_ms,
            ..Load::default()
        };
        let median = Sample::median_of(&[load(1, 20.0), load(2, 30.0), load(3, 10.0)]);
        assert_eq!((median.rate, median.max_ms), (2.0, 20.0));
    }

    #[test]
    fn a_slow_round_counts_in_the_total() {
        let load = |seconds| Load {
            count: 100,
            seconds,
            ..Load::default()
        };
        assert_eq!(Sample::total_of(&[1.0, 4.0, 1.0].map(load)).rate, 50.0);
    }

    #[test]
    fn costs_are_per_request() {
        let (mut sample, cpu) = (Sample::default(), std::time::Duration::from_secs(1));
        sample.set_cost(
            Usage {
                cpu,
                written_bytes: 64_000,
            },
            1000,
        );
        assert_eq!((sample.cpu_us, sample.written_bytes), (1000.0, 64.0));
    }
}
