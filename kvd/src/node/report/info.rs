//! The `# Raft` section of INFO, and the archive's fields.

use std::sync::atomic::Ordering;

use kvd_core::level::FEATURE_LEVEL;

use crate::config::ArchiveSettings;
use crate::metrics::status::ArchiveStatus;
use crate::node::core::Core;
use crate::node::disk::DiskGuard;
use crate::node::lease::Lease;
use crate::node::membership::feature_level::Levels;
use crate::node::peer::client_addrs::ClientAddrs;
use crate::node::read::Barrier;
use crate::node::setup::NodeMetrics;
use crate::node::types::{Role, Status};

/// The lines of INFO's `# Raft` that every node has.
pub(in crate::node) fn raft_info(
    status: &Status,
    disk: &DiskGuard,
    addrs: &ClientAddrs,
    metrics: &NodeMetrics,
) -> Vec<(String, String)> {
    let mut lines = Vec::new();
    let mut line = |name: String, value: String| lines.push((name, value));
    line("raft_node_id".to_owned(), format!("{:016x}", status.id));
    line(
        "raft_cluster_id".to_owned(),
        format!("{:032x}", status.cluster),
    );
    line("raft_name".to_owned(), status.member.name.clone());
    let role = match status.role {
        Role::Leader => "leader",
        Role::Follower => "follower",
        Role::Learner => "learner",
        Role::Outside => "outside",
    };
    line("raft_role".to_owned(), role.to_owned());
    line("raft_term".to_owned(), status.term.to_string());
    let leader = status.members.iter().find(|member| member.leader);
    let name = leader.map_or("", |leader| leader.member.name.as_str());
    line("raft_leader".to_owned(), name.to_owned());
    // The same in RedisRaft's words, for tools that know those.
    let state = match (&status.role, status.loading) {
        (Role::Outside, _) => "uninitialized",
        (_, true) => "loading",
        _ => "up",
    };
    line("raft_state".to_owned(), state.to_owned());
    let voters = status.members.iter().filter(|member| member.voter);
    let votes = voters.clone().any(|member| member.id == status.id);
    let yes = if votes { "yes" } else { "no" };
    line("raft_is_voting".to_owned(), yes.to_owned());
    let leader_id = status
        .leader
        .map_or("-1".to_owned(), |id| format!("{id:016x}"));
    line("raft_leader_id".to_owned(), leader_id);
    for (name, value) in [
        ("raft_current_term", status.term),
        ("raft_num_nodes", status.members.len() as u64),
        ("raft_num_voting_nodes", voters.count() as u64),
    ] {
        line(name.to_owned(), value.to_string());
    }
    for (name, value) in [
        ("raft_last_log_index", status.last_log),
        ("raft_commit_index", status.committed),
        ("raft_applied_index", status.applied),
        ("raft_snapshot_index", status.snapshot),
        ("raft_purged_index", status.purged),
        ("raft_members", status.members.len() as u64),
    ] {
        line(name.to_owned(), value.to_string());
    }
    line("raft_disk_free_bytes".to_owned(), disk.free().to_string());
    line("raft_disk_floor_bytes".to_owned(), disk.floor().to_string());
    for (n, member) in status.members.iter().enumerate() {
        let mut text = format!(
            "name={},id={:016x},raft={},client={},voter={}",
            member.member.name,
            member.id,
            member.member.raft_addr,
            member.member.client_addr,
            member.voter
        );
        if let Some(matched) = member.matched {
            text += &format!(",lag={}", status.last_log.saturating_sub(matched));
        }
        if let Some(heard_ms) = member.heard_ms
            && member.id != status.id
        {
            text += &format!(",heard_ms={heard_ms}");
        }
        if let Some(addr) = addrs.client_addr(member.id, &member.member, true) {
            text += &format!(",tls={addr}");
        }
        line(format!("raft_member{n}"), text);
    }
    let changes = metrics.leader_changes.load(Ordering::Relaxed);
    line("raft_leader_changes".to_owned(), changes.to_string());
    let entries = metrics.entries.load(Ordering::Relaxed);
    let commands = metrics.commands.load(Ordering::Relaxed);
    line("raft_proposed_entries".to_owned(), entries.to_string());
    let overlapped = metrics.overlapped_entries.load(Ordering::Relaxed);
    line("raft_entries_overlapped".to_owned(), overlapped.to_string());
    line("raft_proposed_commands".to_owned(), commands.to_string());
    line(
        "raft_commands_per_entry".to_owned(),
        ratio(commands, entries),
    );
    let unchanged = metrics.unchanged_entries.load(Ordering::Relaxed);
    line("raft_unchanged_entries".to_owned(), unchanged.to_string());
    let unchanged = metrics.unchanged_commands.load(Ordering::Relaxed);
    line("raft_unchanged_commands".to_owned(), unchanged.to_string());
    lines
}

/// The lines that a member adds.
pub(in crate::node) fn member_info(core: &Core, levels: &Levels) -> Vec<(String, String)> {
    let hang = core.vitals.hang();
    let hang_ms = hang.as_ref().map_or(0, |hang| hang.ms);
    let own = [
        (
            "raft_disk_hang_seconds",
            format!("{:.1}", hang_ms as f64 / 1e3),
        ),
        (
            "raft_disk_hang_call",
            hang.map(|hang| hang.call).unwrap_or_default(),
        ),
        (
            "raft_sidelined",
            u8::from(core.vitals.sidelined().is_some()).to_string(),
        ),
        (
            "raft_lag_seconds",
            format!("{:.1}", core.lag_ms() as f64 / 1e3),
        ),
        (
            "raft_pacing_seconds",
            format!("{:.3}", core.pacing().as_secs_f64()),
        ),
        (
            "raft_fault",
            u8::from(core.board.verdict().faults.contains_key(&core.id)).to_string(),
        ),
        ("raft_feature_level", core.feature_level().to_string()),
        ("raft_feature_level_supported", FEATURE_LEVEL.to_string()),
        (
            "raft_feature_level_held_by",
            levels.members_below(FEATURE_LEVEL).join(","),
        ),
        (
            "raft_snapshots_installed",
            core.machine.installations().to_string(),
        ),
    ];
    let own = own
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value));
    own.chain(core.log.info()).collect()
}

/// The lines about how clients' linearizable reads were confirmed.
pub(in crate::node) fn read_info(barrier: &Barrier, lease: &Lease) -> Vec<(String, String)> {
    let leased = barrier.lease_reads.load(Ordering::Relaxed);
    let by_round = barrier.round_reads.load(Ordering::Relaxed);
    let lines = [
        ("raft_has_lease", u8::from(lease.is_in_use()).to_string()),
        ("raft_lease_reads", leased.to_string()),
        ("raft_round_reads", by_round.to_string()),
        ("raft_lease_read_ratio", ratio(leased, leased + by_round)),
    ];
    lines.map(|(name, value)| (name.to_owned(), value)).into()
}

/// The archive's fields of INFO's `# Persistence`.
pub(in crate::node) fn archive_info(
    settings: Option<&ArchiveSettings>,
    status: Option<ArchiveStatus>,
) -> Vec<(&'static str, String)> {
    let mut fields = vec![("archive_enabled", u8::from(settings.is_some()).to_string())];
    if let (Some(status), Some(settings)) = (status, settings) {
        let seconds = |ms: u64| format!("{:.3}", ms as f64 / 1e3);
        let base_time = status.last_base_ms.unwrap_or(0) / 1000;
        let health = if status.error.is_some() { "err" } else { "ok" };
        fields.extend([
            ("archive_timeline", status.timeline.unwrap_or_default()),
            ("archive_index", status.index.to_string()),
            ("archive_lag_seconds", seconds(status.lag_ms)),
            (
                "archive_max_lag_seconds",
                seconds(settings.lag_max.as_millis() as u64),
            ),
            ("archive_gaps", status.gaps.to_string()),
            ("archive_last_base_time", base_time.to_string()),
            ("archive_failures", status.failures.to_string()),
            ("archive_last_status", health.to_owned()),
            ("archive_last_error", status.error.unwrap_or_default()),
        ]);
    }
    fields
}

fn ratio(of: u64, to: u64) -> String {
    if to == 0 {
        "0.00".to_owned()
    } else {
        format!("{:.2}", of as f64 / to as f64)
    }
}
