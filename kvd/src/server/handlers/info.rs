//! INFO and its sections.

use std::cell::LazyCell;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::Instant;

use crate::command::REDIS_VERSION;
use crate::command::scripting::cached_scripts;
use crate::env;
use crate::keyspace;
use crate::metrics::line;
use crate::node::{ReadLevel, Reading};
use crate::push::Family;
use crate::resp::Reply;
use crate::server::connection::Connection;
use crate::server::{Service, cluster};

const DEFAULT: &[&str] = &[
    "server",
    "clients",
    "memory",
    "persistence",
    "stats",
    "replication",
    "cpu",
    "cluster",
    "keyspace",
    "raft",
    "backend",
    "errorstats",
];

/// The time that INFO spends counting unflushed keys before it falls back to a recent count. DBSIZE
/// is always exact.
const COUNTED_FOR: Duration = Duration::from_millis(500);

/// Memory and CPU use; zero where the operating system does not report it.
#[derive(Default)]
struct Usage {
    resident_bytes: u64,
    resident_peak_bytes: u64,
    machine_bytes: u64,
    user_seconds: f64,
    system_seconds: f64,
}

/// Units of `/proc/self/stat` in a second, on every Linux.
const TICKS_PER_SECOND: f64 = 100.0;

impl Usage {
    /// From Linux's `/proc`; see proc(5).
    fn now() -> Self {
        let read = |file: &str| std::fs::read_to_string(file).unwrap_or_default();
        Self::parse(
            &read("/proc/self/status"),
            &read("/proc/self/stat"),
            &read("/proc/meminfo"),
        )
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
        }
    }
}

/// A size as Redis shows it to people: `1.50M`.
fn human(bytes: u64) -> String {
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

impl<S: Service> Connection<S> {
    async fn cached_scripts(&self) -> Option<u64> {
        let reading = self.shared.service.read(ReadLevel::Local, 0).await.ok()?;
        let count = move || cached_scripts(&reading.view().ok()?).ok();
        crate::env::blocking(&*self.shared.env.workers, count).await?
    }

    /// The text of INFO.
    pub(super) async fn info(&mut self, sections: &[String]) -> Reply {
        let whole = sections
            .iter()
            .any(|name| name == "all" || name == "everything");
        let plain = sections.is_empty() || sections.iter().any(|name| name == "default");
        let wanted = |name: &str| {
            whole
                || (plain && DEFAULT.contains(&name))
                || sections.iter().any(|section| section == name)
        };
        let service = &self.shared.service;
        let (status, metrics) = (service.status(), &self.shared.metrics);
        let settings = self.shared.settings();
        let usage = LazyCell::new(Usage::now);
        let mut out = String::new();
        let begin = |out: &mut String, title: &str| {
            if !out.is_empty() {
                out.push_str("\r\n");
            }
            out.push_str("# ");
            out.push_str(title);
            out.push_str("\r\n");
        };
        let put = |out: &mut String, name: &str, value: u64| line(out, name, &value.to_string());
        if wanted("server") {
            begin(&mut out, "Server");
            line(&mut out, "redis_version", REDIS_VERSION);
            line(&mut out, "kvd_version", env!("CARGO_PKG_VERSION"));
            line(&mut out, "redis_mode", self.settings.mode());
            line(&mut out, "os", std::env::consts::OS);
            line(&mut out, "arch_bits", &usize::BITS.to_string());
            put(&mut out, "process_id", u64::from(std::process::id()));
            line(&mut out, "run_id", &self.shared.run_id);
            let port = self
                .entry
                .local_addr
                .rsplit_once(':')
                .map_or("0", |(_, port)| port);
            line(&mut out, "tcp_port", port);
            let up = metrics.started.elapsed().as_secs();
            put(&mut out, "uptime_in_seconds", up);
            put(&mut out, "uptime_in_days", up / 86_400);
        }
        if wanted("clients") {
            begin(&mut out, "Clients");
            let (connected, blocked) = {
                let clients = self.shared.clients();
                let blocked = clients.values().filter(|entry| entry.is_blocked());
                (clients.len(), blocked.count())
            };
            put(&mut out, "connected_clients", connected as u64);
            put(&mut out, "maxclients", settings.clients_max as u64);
            put(&mut out, "blocked_clients", blocked as u64);
            let noted = self.shared.service.audience().tracking.noted();
            put(&mut out, "tracking_clients", noted.clients as u64);
        }
        if wanted("memory") {
            begin(&mut out, "Memory");
            for (name, bytes) in [
                ("used_memory", usage.resident_bytes),
                ("used_memory_rss", usage.resident_bytes),
                ("used_memory_peak", usage.resident_peak_bytes),
                ("total_system_memory", usage.machine_bytes),
                ("maxmemory", 0),
            ] {
                put(&mut out, name, bytes);
                line(&mut out, &format!("{name}_human"), &human(bytes));
            }
            put(
                &mut out,
                "used_memory_lua",
                self.shared.scripts.heap_bytes() as u64,
            );
            if let Some(count) = self.cached_scripts().await {
                put(&mut out, "number_of_cached_scripts", count);
            }
            line(&mut out, "maxmemory_policy", "noeviction");
            // `used_memory` is the resident size, so the ratio is 1 by definition.
            line(&mut out, "mem_fragmentation_ratio", "1.00");
        }
        if wanted("persistence") {
            begin(&mut out, "Persistence");
            put(&mut out, "loading", u64::from(status.loading));
            // As LASTSAVE says, all that was acknowledged is on disk now.
            let now_s = self.shared.env.clock.wall_ms() / 1000;
            put(&mut out, "rdb_changes_since_last_save", 0);
            put(&mut out, "rdb_bgsave_in_progress", 0);
            put(&mut out, "rdb_last_save_time", now_s);
            line(&mut out, "rdb_last_bgsave_status", "ok");
            put(&mut out, "aof_enabled", 1);
            put(&mut out, "aof_rewrite_in_progress", 0);
            line(&mut out, "aof_last_bgrewrite_status", "ok");
            let writes = if status.disk_full { "err" } else { "ok" };
            line(&mut out, "aof_last_write_status", writes);
        }
        if wanted("stats") {
            begin(&mut out, "Stats");
            let [commands, input, output] = metrics.rates();
            put(
                &mut out,
                "total_connections_received",
                metrics.connections.load(Relaxed),
            );
            put(
                &mut out,
                "total_commands_processed",
                metrics.commands.load(Relaxed),
            );
            put(&mut out, "instantaneous_ops_per_sec", commands as u64);
            put(
                &mut out,
                "total_net_input_bytes",
                metrics.input_bytes.load(Relaxed),
            );
            put(
                &mut out,
                "total_net_output_bytes",
                metrics.output_bytes.load(Relaxed),
            );
            for (name, bytes) in [
                ("instantaneous_input_kbps", input),
                ("instantaneous_output_kbps", output),
            ] {
                line(&mut out, name, &format!("{:.2}", bytes / 1024.0));
            }
            put(
                &mut out,
                "rejected_connections",
                metrics.rejected.load(Relaxed),
            );
            put(&mut out, "expired_keys", metrics.expired(status.expired));
            put(&mut out, "evicted_keys", 0);
            put(&mut out, "keyspace_hits", metrics.hits.load(Relaxed));
            put(&mut out, "keyspace_misses", metrics.misses.load(Relaxed));
            let topics = &self.shared.service.audience().topics;
            for (name, family) in [
                ("pubsub_channels", Family::Channel),
                ("pubsub_patterns", Family::Pattern),
                ("pubsubshard_channels", Family::Shard),
            ] {
                put(&mut out, name, topics.count(family) as u64);
            }
            let noted = self.shared.service.audience().tracking.noted();
            put(&mut out, "tracking_total_keys", noted.keys as u64);
            put(&mut out, "tracking_total_items", noted.items as u64);
            put(&mut out, "tracking_total_prefixes", noted.prefixes as u64);
            put(&mut out, "total_error_replies", metrics.error_total());
            let dropped = crate::metrics::LOG_LINES_DROPPED.load(Relaxed);
            put(&mut out, "log_lines_dropped", dropped);
        }
        if wanted("replication") {
            begin(&mut out, "Replication");
            for (name, value) in cluster::replication(&self.shown_status()) {
                line(&mut out, &name, &value);
            }
        }
        if wanted("cpu") {
            begin(&mut out, "CPU");
            for (name, seconds) in [
                ("used_cpu_sys", usage.system_seconds),
                ("used_cpu_user", usage.user_seconds),
            ] {
                line(&mut out, name, &format!("{seconds:.6}"));
            }
        }
        if wanted("commandstats") {
            begin(&mut out, "Commandstats");
            metrics.command_lines(&mut out);
        }
        if wanted("latencystats") {
            begin(&mut out, "Latencystats");
            metrics.latency_lines(&mut out);
        }
        if wanted("errorstats") {
            begin(&mut out, "Errorstats");
            metrics.error_lines(&mut out);
        }
        if wanted("cluster") {
            begin(&mut out, "Cluster");
            let enabled = u64::from(self.settings.cluster_enabled);
            put(&mut out, "cluster_enabled", enabled);
        }
        if wanted("raft") {
            begin(&mut out, "Raft");
            for (name, value) in service.raft_info() {
                line(&mut out, &name, &value);
            }
        }
        if wanted("backend") {
            begin(&mut out, "Backend");
            for (name, value) in service.backend_info() {
                line(&mut out, &name, &value);
            }
        }
        if wanted("keyspace") {
            begin(&mut out, "Keyspace");
            // A local read, so that INFO works without a leader.
            if let Ok(reading) = service.read(ReadLevel::Local, 0).await {
                let lines = env::blocking(&*self.shared.env.workers, move || {
                    keyspace_lines(&reading).ok()
                });
                out.extend(lines.await.flatten());
            }
        }
        Reply::text(out)
    }
}

/// A line for each database that holds keys.
fn keyspace_lines(reading: &Reading) -> Result<String, keyspace::Failure> {
    let (mut out, began) = (String::new(), Instant::now());
    for view in reading.view()?.databases_in_use()? {
        let keys = view.records_len_while(&mut || began.elapsed() < COUNTED_FOR)?;
        if keys > 0 {
            let text = format!("keys={keys},expires={},avg_ttl=0", view.state().expiring);
            line(&mut out, &format!("db{}", view.db()), &text);
        }
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usage_is_read_from_proc() {
        let status = "Name:\tkvd\nVmHWM:\t    2048 kB\nVmRSS:\t    1024 kB\n";
        let stat = "7 (a ) b) S 1 7 7 0 -1 4194560 100 0 0 0 250 75 0 0 20 0 8 0 100 1 1";
        let machine = "MemTotal:       8388608 kB\nMemFree:         1048576 kB\n";
        let usage = Usage::parse(status, stat, machine);
        assert_eq!(usage.resident_bytes, 1 << 20);
        assert_eq!(usage.resident_peak_bytes, 2 << 20);
        assert_eq!(usage.machine_bytes, 8 << 30);
        assert_eq!((usage.user_seconds, usage.system_seconds), (2.5, 0.75));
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
