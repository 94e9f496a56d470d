//! CPU steal time: the time for which a virtual machine's host ran something else.

use anyhow::{Context as _, Result};

/// CPU time since boot, in ticks.
#[derive(Clone, Copy)]
pub(crate) struct CpuTimes {
    all: u64,
    stolen: u64,
}

impl CpuTimes {
    pub(crate) fn now() -> Result<Self> {
        let text = std::fs::read_to_string("/proc/stat").context("/proc/stat")?;
        Self::parse(&text).context("/proc/stat has an unexpected format")
    }

    fn parse(stat: &str) -> Option<Self> {
        // User, nice, system, idle, iowait, irq, softirq, steal. These include the later fields.
        let ticks: Vec<u64> = crate::usage::field(stat, "cpu ")?
            .split_ascii_whitespace()
            .take(8)
            .map_while(|ticks| ticks.parse().ok())
            .collect();
        Some(CpuTimes {
            all: ticks.iter().sum(),
            stolen: *ticks.get(7)?,
        })
    }

    pub(crate) fn percent_stolen_since(self, before: CpuTimes) -> u64 {
        100 * self.stolen.saturating_sub(before.stolen) / self.all.saturating_sub(before.all).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steal_time_is_read_from_proc() {
        let before = CpuTimes::parse("cpu  10 1 5 60 4 0 0 20 7 0\ncpu0 1 1\n").unwrap();
        let after = CpuTimes::parse("cpu  40 1 5 60 4 0 0 30 9 0\n").unwrap();
        assert_eq!(after.percent_stolen_since(before), 25);
        assert!(CpuTimes::parse("cpu  10 1 5\n").is_none());
        CpuTimes::now().unwrap();
    }
}
