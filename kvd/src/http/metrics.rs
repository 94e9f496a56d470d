//! The metrics of `/metrics`. They are read at each scrape from the counters that INFO keeps, so
//! they add no work to a command and the two always agree.

use std::collections::BTreeMap;

use super::exposition::Exposition;
use crate::node::{Node, Status};
use crate::server::RespServer;

/// Metric, INFO field and help.
type Table = &'static [(&'static str, &'static str, &'static str)];

/// The metric has no series while the field is absent.
#[rustfmt::skip]
const FIELDS: Table = &[
    ("kvd_uptime_seconds", "uptime_in_seconds", "Time since the node started"),
    ("kvd_connections", "connected_clients", "Open client connections"),
    ("kvd_connections_max", "maxclients", "Limit on client connections"),
    ("kvd_connections_blocked", "blocked_clients", "Clients that are blocked or paused"),
    ("kvd_connections_accepted_total", "total_connections_received", "Clients accepted"),
    ("kvd_connections_rejected_total", "rejected_connections", "Client connections rejected"),
    ("kvd_net_input_bytes_total", "total_net_input_bytes", "Bytes read from clients"),
    ("kvd_net_output_bytes_total", "total_net_output_bytes", "Bytes written to clients"),
    ("kvd_reply_memory_bytes", "reply_memory_bytes", "Memory of large replies that are not sent yet"),
    ("kvd_reply_spool_bytes", "reply_spool_bytes", "Disk space of large replies that are not sent yet"),
    ("kvd_read_memory_bytes", "read_memory_bytes", "Memory that running reads have reserved from their pool"),
    ("kvd_read_memory_waits_total", "read_memory_waits", "Waits of reads for memory"),
    ("kvd_push_memory_bytes", "push_memory_bytes", "Memory of the messages that subscribers have not received yet"),
    ("kvd_error_replies_total", "total_error_replies", "Error replies"),
    ("kvd_keyspace_hits_total", "keyspace_hits", "Reads that found their key"),
    ("kvd_keyspace_misses_total", "keyspace_misses", "Reads that did not find their key"),
    ("kvd_expired_keys_total", "expired_keys", "Keys removed by expiry"),
    ("kvd_evicted_keys_total", "evicted_keys", "Keys removed by eviction"),
    ("kvd_cache_limit_bytes", "eviction_limit_bytes", "Size above which keys are evicted"),
    ("kvd_cache_used_bytes", "used_memory_dataset", "Size of the keys that may be evicted"),
    ("kvd_eviction_throttled_seconds_total", "eviction_throttled_seconds", "Time that writes waited for eviction"),
    ("kvd_pubsub_channels", "pubsub_channels", "Channels with a subscriber on this node"),
    ("kvd_raft_term", "raft_term", "Current term"),
    ("kvd_raft_leader_changes_total", "raft_leader_changes", "New leaders seen by this node"),
    ("kvd_raft_members", "raft_members", "Voters and learners"),
    ("kvd_raft_voters", "raft_num_voting_nodes", "Voters"),
    ("kvd_raft_last_log_index", "raft_last_log_index", "Last entry in the log"),
    ("kvd_raft_commit_index", "raft_commit_index", "Last entry known to be committed"),
    ("kvd_raft_applied_index", "raft_applied_index", "Last entry applied"),
    ("kvd_raft_lag_seconds", "raft_lag_seconds", "Time since another member applied the first entry that this node has not"),
    ("kvd_raft_pacing_seconds", "raft_pacing_seconds", "Least time between entries while writes are paced for lagging followers; otherwise 0"),
    ("kvd_raft_fault", "raft_fault", "Whether this node is hung, cut off, behind or much slower than the others"),
    ("kvd_raft_proposals_total", "raft_proposed_entries", "Entries proposed as the leader"),
    ("kvd_raft_unchanged_entries_total", "raft_unchanged_entries", "Entries answered without logging, because they changed nothing"),
    ("kvd_raft_has_lease", "raft_has_lease", "Whether this node reads under a lease"),
    ("kvd_raft_lease_reads_total", "raft_lease_reads", "Batches of reads that ran under a lease"),
    ("kvd_raft_round_reads_total", "raft_round_reads", "Batches of reads that waited for a round trip to another member"),
    ("kvd_raft_snapshots_installed_total", "raft_snapshots_installed", "Snapshots installed"),
    ("kvd_raft_feature_level", "raft_feature_level", "Feature level of the cluster"),
    ("kvd_log_bytes", "raft_log_bytes", "Size of the Raft log"),
    ("kvd_disk_hang_seconds", "raft_disk_hang_seconds", "Duration of a call to the data disk that hangs; 0 if none does"),
    ("kvd_disk_free_bytes", "raft_disk_free_bytes", "Free space on the data volume"),
    ("kvd_disk_available_bytes", "backend_disk_available_bytes", "Disk space available for the data to grow"),
    ("kvd_engine_disk_bytes", "backend_disk_bytes", "Size of the engine's files"),
    ("kvd_engine_compactions_total", "backend_compactions", "Completed compactions"),
    ("kvd_engine_delta_bytes", "backend_delta_bytes", "Flushed changes not yet merged into their keys"),
    ("kvd_write_throttled_seconds_total", "backend_throttled_seconds", "Time that writes waited for the engine"),
    ("kvd_write_throttled_ratio", "backend_throttled_share", "Share of the last minute that writes waited for the engine"),
    ("kvd_engine_read_wait_seconds_total", "backend_read_wait_seconds", "Time that reads of the engine waited, summed over all threads"),
    ("kvd_memtable_bytes", "backend_waiting_bytes", "Changes not yet flushed to the engine"),
    ("kvd_table_bytes", "backend_table_bytes", "Memory of cached values and unflushed changes"),
    ("kvd_memory_budget_bytes", "backend_memory_budget_bytes", "Memory budget"),
    ("kvd_read_cache_hits_total", "backend_read_cache_hits", "Hits of the read cache"),
    ("kvd_read_cache_misses_total", "backend_read_cache_misses", "Misses of the read cache"),
    ("kvd_backup_bytes", "backup_last_bytes", "Size of the newest backup"),
    ("kvd_backup_interval_seconds", "backup_interval_seconds", "Backup schedule; 0 if none"),
    ("kvd_backup_failures_total", "backup_failures", "Failed backups"),
    ("kvd_archive_index", "archive_index", "Last entry archived"),
    ("kvd_archive_lag_seconds", "archive_lag_seconds", "Age of the oldest entry that is not archived"),
    ("kvd_archive_max_lag_seconds", "archive_max_lag_seconds", "The setting archive-max-lag"),
    ("kvd_archive_gaps", "archive_gaps", "Places in the archived log where entries are missing"),
    ("kvd_archive_failures_total", "archive_failures", "Failed attempts to write the archive"),
    ("kvd_tls_cert_expiry_timestamp_seconds", "tls_cert_not_after", "End of the certificate's validity"),
    ("process_resident_memory_bytes", "used_memory_rss", "Resident memory"),
];

/// The same for the items of each `cmdstat_` field.
#[rustfmt::skip]
const PER_COMMAND: Table = &[
    ("kvd_commands_total", "calls", "Commands executed for this node's clients"),
    ("kvd_commands_failed_total", "failed_calls", "Executed commands that returned an error"),
    ("kvd_commands_rejected_total", "rejected_calls", "Commands refused before execution"),
];

/// Metric, item and help for each `queuestat_` field.
#[rustfmt::skip]
const PER_QUEUE: Table = &[
    ("kvd_queue_waiting", "waiting", "Command batches in each queue of admission control"),
    ("kvd_queue_delay_seconds", "delay_seconds", "Wait of the oldest command batch in a queue"),
    ("kvd_queue_refused_total", "refused", "Command batches that a queue has refused"),
];

/// The same for the items of each `db` field.
const PER_DATABASE: Table = &[
    ("kvd_keys", "keys", "Keys in each database that has any"),
    ("kvd_expiring_keys", "expires", "Keys with an expiry"),
];

/// The same as [`FIELDS`], but 0 without shards, so that one set of alerts fits every cluster.
#[rustfmt::skip]
const SHARD_HEALTH: Table = &[
    ("kvd_shards_down", "shards_down", "Other shards that do not answer or have no leader"),
    ("kvd_shards_lost_slots", "shards_lost_slots", "Slots that no shard serves until they are claimed"),
    ("kvd_shard_fenced", "shard_fenced", "Whether this cluster is fenced as a shard, and so serves no keys"),
    ("kvd_shard_move_id", "shard_move_id", "Number of this shard's running move; 0 if none"),
];

/// Those that exist only with shards.
#[rustfmt::skip]
const SHARD_FIELDS: Table = &[
    ("kvd_shards", "shard_count", "Shards"),
    ("kvd_shard_moves_total", "shard_moves", "Moves that this node has led as the source"),
    ("kvd_shard_moves_aborted_total", "shard_moves_aborted", "Moves that this node has aborted"),
    ("kvd_shard_moved_slots_total", "shard_moved_slots", "Slots that this node has moved to other shards"),
    ("kvd_shard_moved_keys_total", "shard_moved_keys", "Keys that this node has moved to other shards"),
    ("kvd_shard_moved_bytes_total", "shard_moved_bytes", "Bytes that this node has moved to other shards"),
    ("kvd_shard_held_batches_total", "shard_held_batches", "Command batches that have waited for a move"),
];

/// The same for the items of each `shardstat_` field.
#[rustfmt::skip]
const PER_SHARD: Table = &[
    ("kvd_shard_up", "up", "Whether a shard answers and has a leader"),
    ("kvd_shard_slots", "slots", "Slots that a shard serves"),
    ("kvd_shard_lost_slots", "lost_slots", "Slots that a shard has lost in a replacement"),
    ("kvd_shard_moving_slots", "moving_slots", "Slots that are moving to or from a shard"),
    ("kvd_shard_members_down", "members_down", "Unreachable members of a shard"),
    ("kvd_shard_keys", "keys", "Keys of a shard, in all databases"),
];

/// INFO lacks these while eviction is off. Their metrics are then 0.
const EVICTION_FIELDS: [&str; 3] = [
    "eviction_limit_bytes",
    "used_memory_dataset",
    "eviction_throttled_seconds",
];

/// In the order of [`Node::phase_latencies`].
#[rustfmt::skip]
const PHASES: [(&str, &str); 4] = [
    ("kvd_log_fsync_duration_seconds", "Time of one sync of the Raft log"),
    ("kvd_raft_commit_duration_seconds", "Time from appending entries to their commit"),
    ("kvd_raft_apply_duration_seconds", "Time to apply a batch of committed entries"),
    ("kvd_engine_write_duration_seconds", "Time of one background write to the engine"),
];

pub(super) async fn render(node: &Node, server: &RespServer) -> String {
    let (info, ready) = tokio::join!(server.info(), node.check_ready());
    let mut info = Info(
        info.lines()
            .filter_map(|line| line.split_once(':'))
            .collect(),
    );
    if info.text("eviction_state") == "off" {
        info.0.extend(EVICTION_FIELDS.map(|field| (field, "0")));
    }
    let mut out = Exposition::default();
    out.family("kvd_ready", "Whether /readyz succeeds")
        .number(&[], ready.is_ok());
    plain(&mut out, &info, FIELDS);
    process(&mut out, &info);
    backup_age(&mut out, &info);
    throttle(&mut out, &info);
    eviction(&mut out, &info);
    labelled(&mut out, &info, PER_COMMAND, "cmdstat_", "cmd");
    command_seconds(&mut out, &info, server);
    labelled(&mut out, &info, PER_DATABASE, "db", "db");
    labelled(&mut out, &info, PER_QUEUE, "queuestat_", "queue");
    shards(&mut out, &info);
    replication(&mut out, &node.status());
    let family = out.family("kvd_command_duration_seconds", "Time to execute a command");
    for (kind, histogram) in server.metrics().latencies() {
        family.latencies(&[("kind", kind)], histogram);
    }
    for ((name, help), histogram) in PHASES.into_iter().zip(node.phase_latencies()) {
        out.family(name, help).latencies(&[], histogram);
    }
    out.into_text()
}

/// The fields of INFO.
struct Info<'a>(BTreeMap<&'a str, &'a str>);

impl Info<'_> {
    fn text(&self, field: &str) -> &str {
        self.0.get(field).unwrap_or(&"")
    }

    fn number(&self, field: &str) -> Option<f64> {
        self.text(field).parse().ok()
    }

    /// NAME and N of each field of the form `<prefix>NAME:...,<item>=N,...`.
    fn items(&self, prefix: &str, item: &str) -> impl Iterator<Item = (&str, f64)> {
        self.0.iter().filter_map(move |(field, value)| {
            let name = field.strip_prefix(prefix)?;
            let mut items = value.split(',').filter_map(|pair| pair.split_once('='));
            Some((name, items.find(|(key, _)| *key == item)?.1.parse().ok()?))
        })
    }
}

fn eviction(out: &mut Exposition, info: &Info<'_>) {
    let state = info.text("eviction_state");
    let labels = [("policy", info.text("maxmemory_policy")), ("state", state)];
    out.family(
        "kvd_eviction_info",
        "The eviction policy in force, and the state of eviction",
    )
    .number(&labels, true);
    out.family(
        "kvd_eviction_held",
        "Whether eviction is configured, but waits for an operator",
    )
    .number(&[], state == "held");
}

/// Unlike the `usec` of commandstats, this includes the waits.
fn command_seconds(out: &mut Exposition, info: &Info<'_>, server: &RespServer) {
    let family = out.family("kvd_command_seconds_total", "Time spent in commands");
    for (name, _) in info.items("cmdstat_", "calls") {
        let seconds = server.metrics().latency_sum_us(name) as f64 / 1e6;
        family.number(&[("cmd", name)], seconds);
    }
}

fn process(out: &mut Exposition, info: &Info<'_>) {
    let labels = [
        ("version", info.text("kvd_version")),
        ("name", info.text("raft_name")),
        ("engine", info.text("backend_name")),
        ("engine_version", info.text("backend_version")),
    ];
    out.family("kvd_build_info", "The node's name and versions")
        .number(&labels, 1);
    let cpu = ["used_cpu_user", "used_cpu_sys"].map(|field| info.number(field));
    out.family("process_cpu_seconds_total", "User and system CPU time")
        .number(&[], cpu.iter().flatten().sum::<f64>());
}

/// Without a backup the age counts from the start, so that one that never succeeds raises an alert.
fn backup_age(out: &mut Exposition, info: &Info<'_>) {
    let number = |field| info.number(field).unwrap_or_default();
    let age = match number("backup_last_success_time") {
        0.0 => number("uptime_in_seconds"),
        time => (number("server_time_usec") / 1e6 - time).floor().max(0.0),
    };
    let help = "Age of the newest backup, or the uptime if there is none";
    out.family("kvd_backup_age_seconds", help).number(&[], age);
}

fn throttle(out: &mut Exposition, info: &Info<'_>) {
    let labels = [
        ("limit", info.text("backend_throttle_limit")),
        ("remedy", info.text("backend_throttle_remedy")),
    ];
    let help = "The limit that throttled writes in the last minute, if any, and its remedy";
    let family = out.family("kvd_write_throttle_info", help);
    if !labels[0].1.is_empty() {
        family.number(&labels, 1);
    }
}

fn plain(out: &mut Exposition, info: &Info<'_>, metrics: Table) {
    for (name, field, help) in metrics {
        let family = out.family(name, help);
        if let Some(number) = info.number(field) {
            family.number(&[], number);
        }
    }
}

fn labelled(
    out: &mut Exposition,
    info: &Info<'_>,
    metrics: Table,
    prefix: &str,
    label: &'static str,
) {
    for (name, item, help) in metrics {
        let family = out.family(name, help);
        for (value, number) in info.items(prefix, item) {
            family.number(&[(label, value)], number);
        }
    }
}

fn shards(out: &mut Exposition, info: &Info<'_>) {
    for (name, field, help) in SHARD_HEALTH {
        let number = info.number(field).unwrap_or_default();
        out.family(name, help).number(&[], number);
    }
    if info.number("shard_count").is_some() {
        plain(out, info, SHARD_FIELDS);
        labelled(out, info, PER_SHARD, "shardstat_", "shard");
    }
}

fn replication(out: &mut Exposition, status: &Status) {
    let leads = status.leader == Some(status.id);
    out.family("kvd_raft_is_leader", "Whether this node leads a quorum")
        .number(&[], leads);
    out.family(
        "kvd_raft_has_leader",
        "Whether this node is in contact with a leader",
    )
    .number(&[], status.leader.is_some());
    out.family(
        "kvd_disk_full",
        "Whether disk space is too low for the data to grow",
    )
    .number(&[], status.disk_full);
    let peers = status
        .members
        .iter()
        .filter(|peer| leads && peer.id != status.id);
    let family = out.family("kvd_raft_peer_up", "On the leader: whether a peer answers");
    for peer in peers.clone() {
        family.number(&[("peer", &peer.member.name)], !peer.is_down);
    }
    let family = out.family(
        "kvd_raft_peer_lag_entries",
        "On the leader: entries that a peer lacks",
    );
    for (peer, matched) in peers.filter_map(|peer| Some((peer, peer.matched?))) {
        let lag = status.last_log.saturating_sub(matched);
        family.number(&[("peer", &peer.member.name)], lag as f64);
    }
}
