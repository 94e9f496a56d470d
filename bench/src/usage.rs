//! CPU, memory and disk use of processes, from Linux's `/proc`; see proc(5).

use std::ops::{Add, Sub};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};

/// The cumulative resource use of processes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    /// User and system CPU time, including that of exited children such as an AOF rewrite.
    pub cpu: Duration,
    /// Bytes written to disk.
    pub written_bytes: u64,
}

impl Usage {
    /// The usage of one process.
    pub(crate) fn of(process: u32) -> Result<Self> {
        Self::parse(&read(process, "stat")?, &read(process, "io")?)
            .with_context(|| format!("/proc/{process} has an unexpected format"))
    }

    fn parse(stat: &str, io: &str) -> Option<Self> {
        // The process name, in parentheses, may contain spaces.
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_ascii_whitespace().collect();
        let ticks = |nth: usize| fields.get(nth)?.parse::<u64>().ok();
        let ticks = (11..=14).map(ticks).sum::<Option<u64>>()?;
        Some(Usage {
            cpu: Duration::from_secs_f64(
                ticks as f64 / rustix::param::clock_ticks_per_second() as f64,
            ),
            written_bytes: field(io, "write_bytes:")?.parse().ok()?,
        })
    }

    /// The sum over several processes.
    pub(crate) fn of_all(processes: &[u32]) -> Result<Self> {
        processes.iter().try_fold(Usage::default(), |sum, process| {
            Ok(sum + Usage::of(*process)?)
        })
    }
}

impl Add for Usage {
    type Output = Usage;

    fn add(self, other: Usage) -> Usage {
        Usage {
            cpu: self.cpu + other.cpu,
            written_bytes: self.written_bytes + other.written_bytes,
        }
    }
}

impl Sub for Usage {
    type Output = Usage;

    fn sub(self, before: Usage) -> Usage {
        Usage {
            cpu: self.cpu.saturating_sub(before.cpu),
            written_bytes: self.written_bytes.saturating_sub(before.written_bytes),
        }
    }
}

/// Waits until the processes use at most a tenth of a core, but no longer than ten seconds.
pub(crate) fn wait_until_idle(processes: &[u32]) -> Result<()> {
    const WINDOW: Duration = Duration::from_millis(100);
    for _ in 0..100 {
        let before = Usage::of_all(processes)?;
        thread::sleep(WINDOW);
        if (Usage::of_all(processes)? - before).cpu <= WINDOW / 10 {
            return Ok(());
        }
    }
    eprintln!("  a server is still busy, and may disturb the next measurement");
    Ok(())
}

/// The processes' total resident memory.
pub(crate) fn resident_bytes(processes: &[u32]) -> Result<u64> {
    memory_bytes(processes, "VmRSS:")
}

/// The sum of the processes' peak resident memory.
pub(crate) fn peak_resident_bytes(processes: &[u32]) -> Result<u64> {
    memory_bytes(processes, "VmHWM:")
}

/// Lowers each process's peak to its present resident memory.
pub(crate) fn reset_peak(processes: &[u32]) -> Result<()> {
    processes.iter().try_for_each(|process| {
        let path = format!("/proc/{process}/clear_refs");
        std::fs::write(&path, "5").with_context(|| path)
    })
}

fn memory_bytes(processes: &[u32], name: &str) -> Result<u64> {
    processes.iter().try_fold(0, |sum, process| {
        let kib: u64 = field(&read(*process, "status")?, name)
            .and_then(|text| text.strip_suffix("kB")?.trim().parse().ok())
            .with_context(|| format!("process {process} has no resident memory"))?;
        Ok(sum + kib * 1024)
    })
}

fn read(process: u32, file: &str) -> Result<String> {
    let path = format!("/proc/{process}/{file}");
    std::fs::read_to_string(&path).with_context(|| path)
}

/// The rest of the line after `name`.
pub(crate) fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    Some(line.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_read_from_proc() {
        let stat = "7 (a ) b) S 1 7 7 0 -1 4194560 100 0 0 0 250 50 20 5 20 0 8 0 100 1 1";
        let io = "rchar: 1\nwchar: 2\nread_bytes: 3\nwrite_bytes: 4096\n";
        let usage = Usage::parse(stat, io).unwrap();
        let ticks = rustix::param::clock_ticks_per_second() as f64;
        assert_eq!(usage.cpu, Duration::from_secs_f64(325.0 / ticks));
        assert_eq!(usage.written_bytes, 4096);
        assert_eq!(Usage::parse("7 (a) S", io), None);
    }

    #[test]
    fn own_usage_is_nonzero() {
        let own = std::process::id();
        assert!(resident_bytes(&[own]).unwrap() > 100_000);
        assert!(resident_bytes(&[own, own]).unwrap() > resident_bytes(&[own]).unwrap());
        Usage::of_all(&[own]).unwrap();
        assert!(Usage::of(u32::MAX).is_err());
    }
}
