//! The timeouts that follow from the election timeout.

use std::time::Duration;

use openraft::{Config, SnapshotPolicy};

use super::error::StartError;
use crate::config::Values;
use crate::raft::transport;

/// Apply calls that may queue while the state machine is busy: over a minute at full load.
const APPLIES_WAITING_MAX: u64 = 1 << 18;

/// openraft's configuration.
pub(super) fn raft_config(settings: &Values) -> Result<Config, StartError> {
    let election_ms = settings.election_timeout.as_millis() as u64;
    let heartbeat_ms = settings.heartbeat_interval.as_millis() as u64;
    let config = Config {
        cluster_name: "kvd".to_owned(),
        // A program that embeds a node may set any interval.
        heartbeat_interval: heartbeat_ms.min(election_ms.saturating_sub(1)).max(1),
        // A follower first waits for the leader's lease, which is the maximum. An election therefore
        // starts after three to four timeouts.
        election_timeout_min: election_ms,
        election_timeout_max: election_ms.saturating_mul(2),
        enable_pre_vote: Some(true),
        quorum_loss_probe_interval: Some(election_ms.saturating_mul(4)),
        // A restarted leader would campaign without a pre-vote, and could depose its successor.
        enable_leader_restore: Some(false),
        // Damage to a follower's last flush can pass for a torn write. The leader would otherwise go on
        // counting the truncated entries as that follower's, and never send them again.
        allow_log_reversion: Some(true),
        max_payload_entries: 1024,
        purge_batch_size: 1024,
        // Raft acknowledges nothing while this queue is full, so a follower with a slow engine would
        // delay the leader's writes.
        state_machine_channel_size: Some(APPLIES_WAITING_MAX),
        snapshot_policy: SnapshotPolicy::Never,
        // The node decides how far the log is purged, and when a learner has caught up.
        max_in_snapshot_log_to_keep: u64::MAX,
        replication_lag_threshold: u64::MAX,
        ..Config::default()
    };
    config
        .validate()
        .map_err(|error| StartError::Raft(error.to_string()))
}

/// The transport's limits, stretched where a long election timeout indicates slow links.
pub(super) fn transport_limits(settings: &Values) -> transport::Limits {
    let default = transport::Limits::default();
    let patience = peer_timeout(settings);
    transport::Limits {
        connect: default.connect.max(patience),
        handshake: default.handshake.max(patience),
        silence: default.silence.max(patience),
        ..default
    }
}

pub(super) fn peer_timeout(settings: &Values) -> Duration {
    (4 * settings.election_timeout).max(Duration::from_secs(1))
}
