//! The sections of INFO. docs/reference/status.md lists the fields whose meaning differs from
//! Redis's.

mod keyspace;
mod memory_stats;
mod usage;

use std::fmt::{Display, Write as _};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use kvd_core::command::replicated::eval::cached_scripts;
use kvd_core::command::session::effect::ClientKind;
use kvd_core::lock::Locked as _;
use kvd_core::pubsub::Family;

pub(super) use self::keyspace::TtlSamples;
use self::memory_stats::clients_bytes;
pub(super) use self::memory_stats::memory_stats;
pub(super) use self::usage::resident_bytes;
use self::usage::{Usage, human};
use super::clients::ClientEntry;
use super::cluster;
use super::host::InfoSection;
use super::reads::local::{count_keys, read_locally};
use super::shared::Shared;
use crate::config::NO_EVICTION;
use crate::env::next_poll;
use crate::metrics::LOG_LINES_DROPPED;
use crate::metrics::status::EvictionStatus;
use crate::metrics::status::Gauges;
use crate::node::{Role, Status};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Room for the default sections.
const USUAL_BYTES: usize = 8 << 10;

/// The text of one INFO reply, while it is built. It reports on every part.
pub(super) struct Info<'a> {
    shared: &'a Shared,
    status: Status,
    port: i64,
    mode: &'static str,
    usage: LazyLock<Usage>,
    /// `None` while the data cannot be read.
    cached_scripts: Option<u64>,
    out: String,
}

impl<'a> Info<'a> {
    /// `status` and `port` are as the asking client is to see them.
    pub(super) fn new(shared: &'a Shared, status: Status, port: i64) -> Self {
        Info {
            shared,
            status,
            port,
            mode: shared.settings.get().mode(),
            usage: LazyLock::new(Usage::now),
            cached_scripts: None,
            out: String::with_capacity(USUAL_BYTES),
        }
    }

    /// Renders the sections whose lower-case names are `wanted`.
    pub(super) async fn render(mut self, wanted: impl Fn(&str) -> bool) -> String {
        let (host, env) = (&*self.shared.host, &self.shared.env);
        if wanted("memory") {
            self.cached_scripts = read_locally(host, env, |view| cached_scripts(view).ok()).await;
        }
        let sections: &[(&str, fn(&mut Self))] = &[
            ("Server", Self::server),
            ("Clients", Self::clients),
            ("Memory", Self::memory),
            ("Persistence", Self::persistence),
            ("Stats", Self::stats),
            ("Replication", Self::replication),
            ("CPU", Self::cpu),
            ("Modules", |info| {
                let lines = kvd_core::command::module_lines(info.shared.host.feature_level());
                info.fields(lines.map(|line| ("module", line)))
            }),
            ("Commandstats", |info| {
                info.shared.stats.metrics.command_lines(&mut info.out)
            }),
            ("Latencystats", |info| {
                info.shared.stats.metrics.latency_lines(&mut info.out)
            }),
            ("Errorstats", |info| {
                info.shared.stats.metrics.error_lines(&mut info.out)
            }),
            ("Cluster", Self::cluster),
            ("Raft", |info| info.node_fields(InfoSection::Raft)),
            ("Backend", |info| info.node_fields(InfoSection::Backend)),
        ];
        self.sections(sections, &wanted);
        if wanted("shards") {
            self.shards();
        }
        if wanted("keyspace") {
            self.heading("Keyspace");
            let samples = self.shared.operations.ttl_samples.clone();
            let databases =
                read_locally(host, env, move |view| samples.keyspace_fields(view).ok()).await;
            self.fields(databases.unwrap_or_default());
        }
        self.out
    }

    /// The same for the Sentinel port, which says nothing about the data.
    pub(super) fn render_sentinel(
        mut self,
        wanted: impl Fn(&str) -> bool,
        fields: Vec<(&str, String)>,
    ) -> String {
        self.mode = "sentinel";
        self.sections(&[("Server", Self::server), ("CPU", Self::cpu)], &wanted);
        if wanted("sentinel") {
            self.heading("Sentinel");
            self.fields(fields);
        }
        self.out
    }

    fn sections(&mut self, sections: &[(&str, fn(&mut Self))], wanted: impl Fn(&str) -> bool) {
        for (title, section) in sections {
            if wanted(&title.to_ascii_lowercase()) {
                self.heading(title);
                section(self);
            }
        }
    }

    fn heading(&mut self, title: &str) {
        let gap = if self.out.is_empty() { "" } else { "\r\n" };
        self.out.extend([gap, "# ", title, "\r\n"]);
    }

    fn field(&mut self, name: &str, value: impl Display) {
        self.out.extend([name, ":"]);
        write!(self.out, "{value}").expect("writing to a string succeeds");
        self.out.push_str("\r\n");
    }

    fn fields(&mut self, fields: impl IntoIterator<Item = (impl AsRef<str>, impl Display)>) {
        for (name, value) in fields {
            self.field(name.as_ref(), value);
        }
    }

    fn node_fields(&mut self, section: InfoSection) {
        self.fields(self.shared.host.info(section));
    }

    fn server(&mut self) {
        let shared = self.shared;
        let redis = shared.host.reported_redis(&shared.settings);
        self.field("redis_version", redis.version());
        self.field("kvd_version", env!("CARGO_PKG_VERSION"));
        self.field("redis_mode", self.mode);
        self.field("os", std::env::consts::OS);
        self.field("arch_bits", usize::BITS);
        self.field("process_id", std::process::id());
        self.field("run_id", &shared.operations.run_id);
        self.field("tcp_port", self.port);
        self.field("server_time_usec", shared.env.clock.wall_us());
        let uptime = shared.stats.metrics.started.elapsed().as_secs();
        self.field("uptime_in_seconds", uptime);
        self.field("uptime_in_days", uptime / 86_400);
        if let Some(tls) = shared.operations.config.tls.get() {
            self.field("tls_cert_not_after", tls.expiry_time());
        }
    }

    fn clients(&mut self) {
        let shared = self.shared;
        let clients = shared.clients.all();
        let count =
            |is: fn(&ClientEntry) -> bool| clients.values().filter(|entry| is(entry)).count();
        let (connected, blocked) = (clients.len(), count(ClientEntry::is_blocked));
        let subscribed = count(|entry| entry.kind() == ClientKind::PubSub);
        let watching = count(|entry| entry.info().watched > 0);
        let buffers = clients.values().map(|entry| &entry.buffers);
        let input = buffers
            .clone()
            .map(|buffers| buffers.query.load(Relaxed))
            .max();
        let output = buffers.map(|buffers| buffers.output.load(Relaxed)).max();
        drop(clients);
        let tracking = shared.host.audience().tracking.noted();
        self.field("connected_clients", connected);
        self.field("maxclients", shared.settings.get().maxclients);
        self.field("client_recent_max_input_buffer", input.unwrap_or(0));
        self.field("client_recent_max_output_buffer", output.unwrap_or(0));
        self.field("blocked_clients", blocked);
        self.field("tracking_clients", tracking.clients);
        self.field("pubsub_clients", subscribed);
        self.field("watching_clients", watching);
    }

    fn memory(&mut self) {
        let replies = self.shared.reader.replies();
        let admission = &self.shared.admission;
        let budget = admission.budget_bytes() as u64;
        let reports_budget = self.shared.settings.get().report_maxmemory;
        let eviction = self.shared.host.eviction_status();
        let in_force = eviction.as_ref().filter(|status| status.is_in_force());
        // Monitors take this for the size at which keys are evicted or writes refused.
        let maxmemory = match in_force {
            Some(status) => status.limit_bytes,
            None if reports_budget => budget,
            None => 0,
        };
        for (name, bytes) in [
            ("used_memory", self.usage.resident_bytes),
            ("used_memory_rss", self.usage.resident_bytes),
            ("used_memory_peak", self.usage.resident_peak_bytes),
            ("total_system_memory", self.usage.machine_bytes),
            ("maxmemory", maxmemory),
            ("memory_budget", budget),
        ] {
            self.field(name, bytes);
            self.field(&format!("{name}_human"), human(bytes));
        }
        let peak_percent = format!("{:.2}%", self.usage.percent_of_peak());
        self.field("used_memory_peak_perc", peak_percent);
        self.field("mem_clients_normal", clients_bytes(self.shared));
        let command_limit = admission
            .command_limit()
            .at_level(self.shared.host.feature_level());
        self.field("max_command_bytes", command_limit.bytes());
        self.field("used_memory_lua", self.shared.scripts.heap_bytes());
        if let Some(count) = self.cached_scripts {
            self.field("number_of_cached_scripts", count);
        }
        self.field("request_memory_bytes", admission.request_bytes());
        self.field("reply_memory_bytes", admission.replies.used());
        self.field("reply_spool_bytes", replies.spooled_bytes());
        self.field("read_memory_bytes", admission.reads.used_bytes());
        self.field("oversized_reads", admission.reads.overdrafts());
        self.field("read_memory_waits", self.shared.reader.memory_waits());
        let pushes = &self.shared.host.audience().topics.backlog;
        self.field("push_memory_bytes", pushes.bytes());
        let policy = in_force.map_or(NO_EVICTION, |status| &status.policy);
        self.field("maxmemory_policy", policy);
        self.eviction(eviction.as_ref());
        // `used_memory` is the resident size, so the ratio is 1 by definition.
        self.field("mem_fragmentation_ratio", "1.00");
        self.field("active_defrag_running", 0);
    }

    fn eviction(&mut self, status: Option<&EvictionStatus>) {
        let Some(status) = status else {
            self.field("eviction_state", "off");
            // CONFIG GET does not show a policy that lacks a limit.
            if let Some(reason) = self.shared.settings.get().eviction_warning() {
                self.field("eviction_reason", reason);
            }
            return;
        };
        self.field("eviction_state", status.state.name());
        // Clients split a value at its commas.
        let reason = status.reason.as_deref().unwrap_or_default();
        self.field("eviction_reason", reason.replace(',', " "));
        self.field("eviction_limit_bytes", status.limit_bytes);
        if let Some(bytes) = status.used_bytes {
            self.field("used_memory_dataset", bytes);
        }
        let seconds = status.throttled_ms as f64 / 1e3;
        self.field("eviction_throttled_seconds", format_args!("{seconds:.3}"));
    }

    fn persistence(&mut self) {
        self.field("loading", u8::from(self.status.loading));
        self.fields(self.shared.operations.backups.info(self.status.applied));
        self.node_fields(InfoSection::Persistence);
        self.field("aof_enabled", 1);
        // The log is never rewritten, and no write is acknowledged before its sync.
        self.field("aof_rewrite_in_progress", 0);
        self.field("aof_rewrite_scheduled", 0);
        self.field("aof_pending_rewrite", 0);
        self.field("aof_last_rewrite_time_sec", -1);
        self.field("aof_current_rewrite_time_sec", -1);
        self.field("aof_delayed_fsync", 0);
        self.field("aof_last_bgrewrite_status", "ok");
        let writes = if self.status.disk_full { "err" } else { "ok" };
        self.field("aof_last_write_status", writes);
    }

    fn stats(&mut self) {
        let (metrics, audience) = (&self.shared.stats.metrics, self.shared.host.audience());
        let [commands, input, output] = metrics.rates();
        let kbps = |bytes: f64| format!("{:.2}", bytes / 1024.0);
        self.field(
            "total_connections_received",
            metrics.connections.load(Relaxed),
        );
        self.field("total_commands_processed", metrics.commands.load(Relaxed));
        self.field("instantaneous_ops_per_sec", commands as u64);
        self.field("total_net_input_bytes", metrics.input_bytes.load(Relaxed));
        self.field("total_net_output_bytes", metrics.output_bytes.load(Relaxed));
        self.field("instantaneous_input_kbps", kbps(input));
        self.field("instantaneous_output_kbps", kbps(output));
        self.field("rejected_connections", metrics.rejected.load(Relaxed));
        // SYNC sends a whole file, and PSYNC is always refused.
        let (files_sent, _) = metrics.outcomes("sync");
        let (accepted, refused) = metrics.outcomes("psync");
        self.field("sync_full", files_sent);
        self.field("sync_partial_ok", accepted);
        self.field("sync_partial_err", refused);
        self.field("expired_keys", metrics.expired(self.status.expired));
        self.field("evicted_keys", metrics.evicted.load(Relaxed));
        self.field("evicted_clients", 0);
        self.field("keyspace_hits", metrics.hits.load(Relaxed));
        self.field("keyspace_misses", metrics.misses.load(Relaxed));
        self.field("pubsub_channels", audience.topics.count(Family::Channel));
        self.field("pubsub_patterns", audience.topics.count(Family::Pattern));
        self.field("pubsubshard_channels", audience.topics.count(Family::Shard));
        // kvd never forks, and refuses MIGRATE.
        self.field("latest_fork_usec", 0);
        self.field("migrate_cached_sockets", 0);
        let tracking = audience.tracking.noted();
        self.field("tracking_total_keys", tracking.keys);
        self.field("tracking_total_items", tracking.items);
        self.field("tracking_total_prefixes", tracking.prefixes);
        self.field("total_error_replies", metrics.error_total());
        for (field, reason) in [
            ("auth", "auth"),
            ("cmd", "command"),
            ("key", "key"),
            ("channel", "channel"),
        ] {
            let denied = self.shared.logins.access.log.total(reason);
            self.field(&format!("acl_access_denied_{field}"), denied);
        }
        self.field("log_lines_dropped", LOG_LINES_DROPPED.load(Relaxed));
        for (name, queue) in self.shared.admission.queues() {
            let items = format!(
                "waiting={},delay_seconds={:.3},refused={}",
                queue.waiting,
                queue.delay_ms as f64 / 1000.0,
                queue.refused
            );
            self.field(&format!("queuestat_{name}"), items);
        }
    }

    /// The backlog is the Raft log, and its offsets are indexes.
    fn replication(&mut self) {
        let settings = self.shared.settings.get();
        self.fields(cluster::replication(&self.status));
        if self.status.role != Role::Leader {
            self.field("slave_repl_offset", self.status.applied);
        }
        let purged = self.status.purged;
        self.field("repl_backlog_active", 1);
        self.field("repl_backlog_size", settings.max_log_bytes);
        self.field("repl_backlog_first_byte_offset", purged + 1);
        self.field(
            "repl_backlog_histlen",
            self.status.committed.saturating_sub(purged),
        );
    }

    fn cpu(&mut self) {
        for (name, seconds) in [
            ("used_cpu_sys", self.usage.system_seconds),
            ("used_cpu_user", self.usage.user_seconds),
            ("used_cpu_sys_children", self.usage.children_system_seconds),
            ("used_cpu_user_children", self.usage.children_user_seconds),
        ] {
            self.field(name, format_args!("{seconds:.6}"));
        }
    }

    fn cluster(&mut self) {
        let enabled = self.shared.settings.get().cluster_enabled;
        self.field("cluster_enabled", u8::from(enabled));
    }

    /// A cluster without shards has no such section.
    fn shards(&mut self) {
        let fields = self.shared.host.info(InfoSection::Shards);
        if !fields.is_empty() {
            self.heading("Shards");
            self.fields(fields);
        }
    }
}

/// Keeps the figures current that the cluster's status shows of this node. The Raft thread
/// answers for it, and must not read the engine.
pub(super) async fn sample_gauges(shared: Arc<Shared>) {
    let (mut counted_at, mut keys) = (None, None);
    loop {
        let applied = shared.host.status().applied;
        if counted_at.replace(applied) != Some(applied) || keys.is_none() {
            keys = count_keys(&*shared.host, &shared.env).await;
        }
        let gauges = Gauges {
            keys,
            memory_bytes: Some(Usage::now().resident_bytes),
            last_backup_ms: shared.operations.backups.last_time_ms(),
        };
        *shared.stats.metrics.gauges.locked() = gauges;
        next_poll(SAMPLE_INTERVAL).await;
    }
}
