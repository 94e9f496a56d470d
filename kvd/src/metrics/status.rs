//! The state of a cluster as one node sees it: the JSON of `/v1/status` and `RAFT.STATUS`, which
//! the status page and `kvd status` display.
//!
//! Fields may be added but never removed, and new ones must be optional: members and subcommands
//! of different versions read each other's JSON.

use serde::{Deserialize, Serialize};

use super::shards::ShardsStatus;

/// A member that is more entries behind than this makes the cluster degraded.
const HEALTHY_LAG_MAX: u64 = 5000;

/// The whole cluster.
#[derive(Debug, Serialize, Deserialize)]
pub struct ClusterStatus {
    pub cluster_id: String,
    /// The name of the node that answered.
    pub node: String,
    pub health: Health,
    /// The health and its causes, for display.
    pub summary: String,
    /// Whether a majority has just confirmed a leader to this node.
    pub quorum: bool,
    /// There is no quorum, but a majority of the voters is reachable and can elect a leader.
    #[serde(default)]
    pub electing: bool,
    pub leader: Option<String>,
    pub term: u64,
    pub commit_index: u64,
    /// Sorted by name.
    pub members: Vec<Member>,
    /// Newest first.
    pub elections: Vec<Election>,
    /// `None` in a cluster without shards. The other fields describe this node's own shard.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shards: Option<ShardsStatus>,
}

/// The overall verdict.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    Healthy,
    /// There is a quorum, but a member is unreachable, far behind or short of disk space, or a shard
    /// has a problem.
    Degraded,
    NoQuorum,
    /// The node has not joined a cluster, or was removed from it.
    NoCluster,
}

/// One member.
#[derive(Debug, Serialize, Deserialize)]
pub struct Member {
    pub name: String,
    pub id: String,
    pub role: Role,
    /// Whether it answered this node.
    pub reachable: bool,
    pub client_addr: String,
    pub raft_addr: String,
    /// Committed entries that it has not applied or, if it does not say, not received.
    pub lag: Option<u64>,
    #[serde(flatten)]
    pub details: Details,
}

/// A member's part in the cluster. Without a quorum there is no leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    Leader,
    Follower,
    Learner,
}

/// What a member says about itself; nothing if it is unreachable or runs release 0.1.0.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Details {
    pub version: Option<String>,
    pub engine: Option<String>,
    pub engine_version: Option<String>,
    pub uptime_ms: Option<u64>,
    pub applied_index: Option<u64>,
    pub disk: Option<Disk>,
    pub commands: Option<Commands>,
    /// `None` without `--archive`.
    pub archive: Option<ArchiveStatus>,
    #[serde(flatten)]
    pub gauges: Gauges,
}

/// The continuous archive. A follower repeats what the leader last told it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ArchiveStatus {
    /// The last archived entry.
    pub index: u64,
    /// How long the oldest entry that is not archived has been waiting.
    pub lag_ms: u64,
    /// The places in the kept log where entries are missing.
    pub gaps: u64,
    /// The time of the newest base snapshot, since the Unix epoch.
    pub last_base_ms: Option<u64>,
    /// This member's failed attempts.
    pub failures: u64,
    /// Why the last attempt failed, if it did.
    pub error: Option<String>,
}

/// Figures that are up to a second old.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Gauges {
    /// In all databases.
    pub keys: Option<u64>,
    /// The resident size of the process.
    pub memory_bytes: Option<u64>,
    /// When it last wrote a backup, since the Unix epoch.
    pub last_backup_ms: Option<u64>,
}

/// A member's disk space.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Disk {
    /// The engine's files and the log.
    pub used_bytes: u64,
    pub free_bytes: u64,
    /// Whether it is too low for the data to grow.
    pub low: bool,
}

/// The commands that a member's clients ran. Element `n` counts those that took up to 2^n
/// microseconds, and more than half of that.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Commands {
    pub read: Vec<u64>,
    pub write: Vec<u64>,
    pub other: Vec<u64>,
}

/// The start of a leader's term.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Election {
    pub term: u64,
    pub leader: String,
    /// When the first of the reachable members learned of it, since the Unix epoch.
    pub time_ms: u64,
}

impl ClusterStatus {
    /// One line of JSON.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("plain data serializes")
    }
}

impl Health {
    /// The verdict on a cluster, and its summary.
    pub(crate) fn assess(
        quorum: bool,
        members: &[Member],
        shards: Option<&ShardsStatus>,
    ) -> (Health, String) {
        if !quorum {
            let (reached, all, needed) = count_voters(members);
            let summary = match reached < needed {
                true => format!(
                    "No quorum: this node reaches {reached} of {all} voters and needs {needed}. \
                     Writes and linearizable reads fail."
                ),
                false => format!(
                    "Election: {reached} of {all} voters are choosing a leader. Writes and \
                     linearizable reads wait."
                ),
            };
            return (Health::NoQuorum, summary);
        }
        let mut problems = shards.map_or(Vec::new(), ShardsStatus::problems);
        problems.extend(members.iter().filter_map(Member::problem));
        match problems.is_empty() {
            true if let Some(count) = shards.map(|it| it.shards.len()) => (
                Health::Healthy,
                format!("Healthy: all members of {count} shards are up."),
            ),
            true => (Health::Healthy, "Healthy: all members are up.".to_owned()),
            false => (
                Health::Degraded,
                format!("Degraded: {}.", problems.join("; ")),
            ),
        }
    }
}

/// Whether the reachable voters are enough to elect a leader.
pub(crate) fn reaches_majority(members: &[Member]) -> bool {
    let (reached, _, needed) = count_voters(members);
    reached >= needed
}

/// The reachable voters, all voters, and a majority.
fn count_voters(members: &[Member]) -> (usize, usize, usize) {
    let voters = members.iter().filter(|member| member.role != Role::Learner);
    let all = voters.clone().count();
    (
        voters.filter(|voter| voter.reachable).count(),
        all,
        all / 2 + 1,
    )
}

impl Member {
    fn problem(&self) -> Option<String> {
        let name = &self.name;
        if !self.reachable {
            Some(format!("{name} is unreachable"))
        } else if self.details.disk.is_some_and(|disk| disk.low) {
            Some(format!("{name} is short of disk space"))
        } else {
            let lag = self.lag.filter(|lag| *lag > HEALTHY_LAG_MAX)?;
            Some(format!("{name} is {lag} entries behind"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reachable_majority_without_a_leader_is_an_election() {
        let summary = |reachable: [bool; 3]| {
            let members = reachable.map(|reachable| Member {
                name: String::new(),
                id: String::new(),
                role: Role::Follower,
                reachable,
                client_addr: String::new(),
                raft_addr: String::new(),
                lag: None,
                details: Details::default(),
            });
            Health::assess(false, &members, None).1
        };
        assert!(summary([true, true, false]).starts_with("Election: 2 of 3"));
        assert!(summary([true, false, false]).starts_with("No quorum"));
    }
}
