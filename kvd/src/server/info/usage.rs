//! The process's use of memory and CPU.

use std::fs::File;
use std::io::Read as _;
use std::sync::LazyLock;

/// Memory and CPU use; zero where the operating system does not report it.
#[derive(Default)]
pub(super) struct Usage {
    pub(super) resident_bytes: u64,
    pub(super) resident_peak_bytes: u64,
    pub(super) machine_bytes: u64,
    pub(super) user_seconds: f64,
    pub(super) system_seconds: f64,
    /// The CPU time of the child processes that have ended. Only a plugin could start one.
    pub(super) children_user_seconds: f64,
    pub(super) children_system_seconds: f64,
}

/// The unit of CPU times in `/proc/self/stat`, the same on every Linux.
const TICKS_PER_SECOND: f64 = 100.0;

impl Usage {
    /// From Linux's `/proc`; see proc(5).
    pub(super) fn now() -> Self {
        static MACHINE: LazyLock<String> = LazyLock::new(|| read("/proc/meminfo"));
        Self::parse(
            &read("/proc/self/status"),
            &read("/proc/self/stat"),
            &MACHINE,
        )
    }

    /// The resident size as a percentage of its peak.
    pub(super) fn percent_of_peak(&self) -> f64 {
        100.0 * (self.resident_bytes as f64 / self.resident_peak_bytes.max(1) as f64)
    }

    fn parse(status: &str, stat: &str, machine: &str) -> Self {
        let bytes = |text: &str, field: &str| {
            let line = text.lines().find_map(|line| line.strip_prefix(field))?;
            let kib = line
                .trim()
                .strip_suffix(" kB")?
                .trim()
                .parse::<u64>()
                .ok()?;
            Some(kib * 1024)
        };
        // The name, in parentheses, may hold blanks.
        let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields);
        let seconds = |nth| {
            let ticks: f64 = fields.split_ascii_whitespace().nth(nth)?.parse().ok()?;
            Some(ticks / TICKS_PER_SECOND)
        };
        Usage {
            resident_bytes: bytes(status, "VmRSS:").unwrap_or_default(),
            resident_peak_bytes: bytes(status, "VmHWM:").unwrap_or_default(),
            machine_bytes: bytes(machine, "MemTotal:").unwrap_or_default(),
            user_seconds: seconds(11).unwrap_or_default(),
            system_seconds: seconds(12).unwrap_or_default(),
            children_user_seconds: seconds(13).unwrap_or_default(),
            children_system_seconds: seconds(14).unwrap_or_default(),
        }
    }
}

/// The value of `used_memory`.
pub(in crate::server) fn resident_bytes() -> u64 {
    Usage::parse(&read("/proc/self/status"), "", "").resident_bytes
}

/// The start of a file in `/proc`, in one call. Such a file has no size, so `fs::read` needs about ten.
fn read(path: &str) -> String {
    let mut buffer = [0; 8 << 10];
    let len = File::open(path)
        .and_then(|mut file| file.read(&mut buffer))
        .unwrap_or(0);
    String::from_utf8_lossy(&buffer[..len]).into_owned()
}

/// A size in Redis's human-readable format: `1.50M`.
pub(super) fn human(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "K", "M", "G", "T"];
    let (mut value, mut unit) = (bytes as f64, 0);
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        (value, unit) = (value / 1024.0, unit + 1);
    }
    match unit {
        0 => format!("{bytes}B"),
        _ => format!("{value:.2}{}", UNITS[unit]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usage_is_read_from_proc() {
        let status = "Name:\tkvd\nVmHWM:\t    2048 kB\nVmRSS:\t    1024 kB\n";
        let stat = "7 (a ) b) S 1 7 7 0 -1 4194560 100 0 0 0 250 75 50 25 20 0 8 0 100 1 1";
        let machine = "MemTotal:       8388608 kB\nMemFree:         1048576 kB\n";
        let usage = Usage::parse(status, stat, machine);
        assert_eq!(usage.resident_bytes, 1 << 20);
        assert_eq!(usage.resident_peak_bytes, 2 << 20);
        assert_eq!(usage.machine_bytes, 8 << 30);
        assert_eq!((usage.user_seconds, usage.system_seconds), (2.5, 0.75));
        assert_eq!(usage.children_user_seconds, 0.5);
        assert_eq!(usage.children_system_seconds, 0.25);
        assert_eq!(Usage::parse("", "", "").resident_bytes, 0);
        if cfg!(target_os = "linux") {
            assert!(Usage::now().resident_bytes > 0);
        }
    }

    #[test]
    fn sizes_are_shown_as_redis_shows_them() {
        assert_eq!(human(0), "0B");
        assert_eq!(human(1023), "1023B");
        assert_eq!(human(1536), "1.50K");
        assert_eq!(human(3 << 30), "3.00G");
    }
}
