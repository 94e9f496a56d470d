//! Client and command counters for INFO.

pub(crate) mod command_times;
pub(crate) mod health;
#[doc(hidden)]
pub mod shards;
#[doc(hidden)]
pub mod status;
pub(crate) mod timing;

use std::collections::{BTreeMap, HashMap};
use std::fmt::Write as _;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, Weak};

use kvd_core::command::{self, Spec};
use kvd_core::keyspace::Lookups;
use kvd_core::lock::Locked as _;
use tokio::time::{Duration, Instant};

use self::command_times::nanos;
use self::timing::{Histogram, Timing, percentile};

/// Log lines that this process could not write.
pub(crate) static LOG_LINES_DROPPED: AtomicU64 = AtomicU64::new(0);

/// Counts a lost log line, for INFO's `log_lines_dropped`.
pub fn count_dropped_log_line() {
    LOG_LINES_DROPPED.fetch_add(1, Relaxed);
}

/// The statistics of one command.
#[derive(Debug, Default)]
struct CommandStat {
    latencies: Timing,
    execution_ns: AtomicU64,
    rejected: AtomicU64,
    failed: AtomicU64,
}

/// Hashes the names of commands. No client chooses the keys, so the hash needs no secret.
#[derive(Default)]
struct NameHasher(u64);

impl Hasher for NameHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0.rotate_left(5) ^ u64::from(*byte)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        }
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// Counters of one server.
#[derive(Debug)]
pub struct Metrics {
    /// When the server started.
    pub started: Instant,
    /// Connections that were accepted.
    pub connections: AtomicU64,
    /// Connections that were refused because there were too many.
    pub rejected: AtomicU64,
    /// Commands that were answered.
    pub commands: AtomicU64,
    /// Bytes received from clients.
    pub input_bytes: AtomicU64,
    /// Bytes sent to clients.
    pub output_bytes: AtomicU64,
    /// Successful key lookups by the reads of this node's clients.
    pub hits: AtomicU64,
    /// Failed key lookups.
    pub misses: AtomicU64,
    /// Keys that were evicted.
    pub(crate) evicted: AtomicU64,
    /// The count of expired keys at the last reset of the counters.
    expired_before: AtomicU64,
    /// All error replies, including those whose prefix `errors` does not keep.
    error_total: AtomicU64,
    errors: Mutex<BTreeMap<String, u64>>,
    /// One entry per row of the table, so counting needs no lock.
    per_command: HashMap<&'static str, CommandStat, BuildHasherDefault<NameHasher>>,
    window: Mutex<Window>,
    pub(crate) gauges: Mutex<status::Gauges>,
    /// What the status says against this node's backups.
    pub(crate) backup_error: Mutex<Option<String>>,
}

/// The sampling window for the rates of commands, input bytes and output bytes.
#[derive(Debug)]
struct Window {
    /// The time of the last sample.
    since: Instant,
    /// The counters at that time.
    counts: [u64; 3],
    /// The rates per second between the last two samples.
    rates: [f64; 3],
}

impl Window {
    fn new(since: Instant) -> Self {
        Window {
            since,
            counts: [0; 3],
            rates: [0.0; 3],
        }
    }
}

/// The maximum number of tracked error prefixes, so that clients cannot grow the table without
/// bound.
const ERROR_PREFIXES_MAX: usize = 128;

/// The minimum window over which rates are measured.
const RATE_WINDOW: Duration = Duration::from_millis(500);

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// A script chooses its own error prefix, which must not break the lines of INFO.
fn is_field_name(prefix: &str) -> bool {
    prefix.len() <= 32
        && prefix
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

impl Default for Metrics {
    fn default() -> Self {
        let now = Instant::now();
        Metrics {
            started: now,
            connections: AtomicU64::default(),
            rejected: AtomicU64::default(),
            commands: AtomicU64::default(),
            input_bytes: AtomicU64::default(),
            output_bytes: AtomicU64::default(),
            hits: AtomicU64::default(),
            misses: AtomicU64::default(),
            evicted: AtomicU64::default(),
            expired_before: AtomicU64::default(),
            error_total: AtomicU64::default(),
            gauges: Mutex::default(),
            backup_error: Mutex::default(),
            errors: Mutex::default(),
            per_command: command::all()
                .map(|spec| (spec.name, CommandStat::default()))
                .collect(),
            window: Mutex::new(Window::new(now)),
        }
    }
}

impl Metrics {
    /// Records calls of one command, how many of them failed, and how long each took.
    pub fn ran(&self, spec: &Spec, calls: usize, failed: usize, took: Duration) {
        let execution_ns = nanos(took).saturating_mul(calls as u64);
        self.record_calls(spec, calls, failed, took, execution_ns);
    }

    /// Records calls of one command that each had this `latency`, and the sum of their executions.
    pub(crate) fn record_calls(
        &self,
        spec: &Spec,
        calls: usize,
        failed: usize,
        latency: Duration,
        execution_ns: u64,
    ) {
        self.commands.fetch_add(calls as u64, Relaxed);
        if let Some(stat) = self.per_command.get(spec.name) {
            if failed > 0 {
                stat.failed.fetch_add(failed as u64, Relaxed);
            }
            stat.execution_ns.fetch_add(execution_ns, Relaxed);
            stat.latencies.note_all(calls as u64, latency);
        }
    }

    /// Records a command that was rejected before it ran.
    pub fn refused(&self, spec: &Spec) {
        if let Some(stat) = self.per_command.get(spec.name) {
            stat.rejected.fetch_add(1, Relaxed);
        }
    }

    /// Records keyspace hits and misses.
    pub fn looked_up(&self, lookups: Lookups) {
        if lookups.hits > 0 {
            self.hits.fetch_add(lookups.hits, Relaxed);
        }
        if lookups.misses > 0 {
            self.misses.fetch_add(lookups.misses, Relaxed);
        }
    }

    /// Records an error reply by its prefix.
    pub fn error(&self, prefix: &str) {
        self.error_total.fetch_add(1, Relaxed);
        let mut errors = self.errors.locked();
        if let Some(count) = errors.get_mut(prefix) {
            *count += 1;
        } else if errors.len() < ERROR_PREFIXES_MAX && is_field_name(prefix) {
            errors.insert(prefix.to_owned(), 1);
        }
    }

    /// Commands, input bytes and output bytes per second, over at least the last half second.
    pub fn rates(&self) -> [f64; 3] {
        let mut window = self.window.locked();
        let now = Instant::now();
        let passed = now.saturating_duration_since(window.since);
        if passed >= RATE_WINDOW {
            let counts = [&self.commands, &self.input_bytes, &self.output_bytes];
            let counts = counts.map(|count| count.load(Relaxed));
            let before = window.counts;
            let rate = |n: usize| counts[n].saturating_sub(before[n]) as f64 / passed.as_secs_f64();
            *window = Window {
                since: now,
                counts,
                rates: [0, 1, 2].map(rate),
            };
        }
        window.rates
    }

    /// Keeps the rates current. Otherwise they would be averages since the previous INFO.
    pub(crate) async fn sample_rates(metrics: Weak<Self>) {
        while metrics.upgrade().map(|metrics| metrics.rates()).is_some() {
            crate::env::next_poll(SAMPLE_INTERVAL).await;
        }
    }

    /// The keys expired since the last reset, given the node's total.
    pub fn expired(&self, since_start: u64) -> u64 {
        since_start.saturating_sub(self.expired_before.load(Relaxed))
    }

    /// The total number of error replies.
    pub fn error_total(&self) -> u64 {
        self.error_total.load(Relaxed)
    }

    /// The lines of INFO's `# Errorstats`.
    pub fn error_lines(&self, out: &mut String) {
        for (prefix, count) in &*self.errors.locked() {
            line(
                out,
                &format!("errorstat_{prefix}"),
                &format!("count={count}"),
            );
        }
    }

    /// The lines of INFO's `# Commandstats`.
    pub fn command_lines(&self, out: &mut String) {
        for spec in command::all() {
            let stat = &self.per_command[spec.name];
            let [rejected, failed] = [&stat.rejected, &stat.failed].map(|n| n.load(Relaxed));
            let calls = stat.latencies.count();
            let usec = stat.execution_ns.load(Relaxed) / 1000;
            if calls + rejected == 0 {
                continue;
            }
            let each = usec as f64 / calls.max(1) as f64;
            let text = format!(
                "calls={calls},usec={usec},usec_per_call={each:.2},rejected_calls={rejected},\
                 failed_calls={failed}"
            );
            line(out, &format!("cmdstat_{}", spec.name), &text);
        }
    }

    /// The call count and cumulative histogram, in microseconds, of each `wanted` command that ran.
    pub fn histograms(
        &self,
        wanted: impl Fn(&Spec) -> bool,
    ) -> Vec<(&'static str, u64, Vec<(u64, u64)>)> {
        command::all()
            .filter(|spec| wanted(spec))
            .filter_map(|spec| {
                let bounds = self.per_command[spec.name].latencies.bounds();
                let (_, calls) = *bounds.last()?;
                Some((spec.name, calls, bounds))
            })
            .collect()
    }

    /// The calls of a command that have succeeded, and those that have failed.
    pub(crate) fn outcomes(&self, name: &str) -> (u64, u64) {
        let stat = &self.per_command[name];
        let failed = stat.failed.load(Relaxed);
        (stat.latencies.count().saturating_sub(failed), failed)
    }

    /// The sum of a command's latencies, in microseconds.
    pub(crate) fn latency_sum_us(&self, name: &str) -> u64 {
        let stat = self.per_command.get(name);
        stat.map_or(0, |stat| stat.latencies.us())
    }

    /// The latencies of reads, writes and all other commands, with the name of each kind.
    pub(crate) fn latencies(&self) -> [(&'static str, Histogram); 3] {
        let [mut read, mut write, mut other]: [Histogram; 3] = Default::default();
        for spec in command::all() {
            let kind = match (spec.is_write(), spec.is_read()) {
                (true, _) => &mut write,
                (false, true) => &mut read,
                (false, false) => &mut other,
            };
            kind.add(&self.per_command[spec.name].latencies);
        }
        [("read", read), ("write", write), ("other", other)]
    }

    /// The lines of INFO's `# Latencystats`: upper bounds of the percentiles.
    pub fn latency_lines(&self, out: &mut String) {
        for (name, _, bounds) in self.histograms(|_| true) {
            let text = format!(
                "p50={:.3},p99={:.3},p99.9={:.3}",
                percentile(&bounds, 0.5) as f64,
                percentile(&bounds, 0.99) as f64,
                percentile(&bounds, 0.999) as f64
            );
            line(out, &format!("latency_percentiles_usec_{name}"), &text);
        }
    }

    /// CONFIG RESETSTAT. `expired` is the node's current total of expired keys.
    pub fn reset(&self, expired: u64) {
        self.expired_before.store(expired, Relaxed);
        for counter in [
            &self.connections,
            &self.rejected,
            &self.commands,
            &self.input_bytes,
            &self.output_bytes,
            &self.hits,
            &self.misses,
            &self.evicted,
            &self.error_total,
        ] {
            counter.store(0, Relaxed);
        }
        self.errors.locked().clear();
        for stat in self.per_command.values() {
            stat.latencies.reset();
            stat.execution_ns.store(0, Relaxed);
            stat.rejected.store(0, Relaxed);
            stat.failed.store(0, Relaxed);
        }
        *self.window.locked() = Window::new(Instant::now());
    }
}

/// Appends one line of INFO.
pub fn line(out: &mut String, name: &str, value: &str) {
    write!(out, "{name}:{value}\r\n").expect("writing to a string succeeds");
}
