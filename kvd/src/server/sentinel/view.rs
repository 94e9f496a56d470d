//! The cluster in Sentinel's terms: a master, its replicas and the other Sentinels.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::config::Values;
use crate::node::{MemberStatus, Status};
use crate::raft::NodeId;
use crate::server::cluster::{host_port, node_name};

/// What a status lacks: the last leader, and since when members are down.
#[derive(Debug, Clone, Default)]
pub(super) struct Health {
    last_leader: Option<NodeId>,
    leaderless_since: Option<Instant>,
    down_since: BTreeMap<NodeId, Instant>,
}

impl Health {
    /// Takes in the node's status and, if there is a new one, the leader's list of absent members.
    /// Returns for how long there has been no leader.
    pub(super) fn update(
        &mut self,
        status: &Status,
        absent: Option<Vec<NodeId>>,
        is_cut_off: bool,
        now: Instant,
    ) -> Option<Duration> {
        // Without a leader, the node has only its own connections to judge by.
        let absent = absent.or_else(|| {
            let is_silent = |peer: &&MemberStatus| {
                peer.id != status.id && (peer.is_down || peer.connected_ms.is_none())
            };
            let silent = status.members.iter().filter(is_silent).map(|peer| peer.id);
            (is_cut_off && status.leader.is_none()).then(|| silent.collect())
        });
        if let Some(absent) = absent {
            self.down_since.retain(|id, _| absent.contains(id));
            for id in absent {
                self.down_since.entry(id).or_insert(now);
            }
        }
        let Some(leader) = status.leader else {
            return Some(now - *self.leaderless_since.get_or_insert(now));
        };
        self.down_since.remove(&leader);
        (self.last_leader, self.leaderless_since) = (Some(leader), None);
        None
    }

    /// A status has a silent leader as down only until the election begins. This keeps it down until
    /// the next report.
    pub(super) fn keep_down(&mut self, status: &Status, now: Instant) {
        for member in status.members.iter().filter(|member| member.is_down) {
            self.down_since.entry(member.id).or_insert(now);
        }
    }
}

/// The cluster as one audience sees it.
#[derive(Debug, Clone)]
pub(in crate::server) struct View {
    pub(super) name: String,
    /// The leader. Without one it is the last leader or else this node, and is down.
    pub(super) master: Instance,
    pub(super) replicas: Vec<Instance>,
    /// The members other than this node.
    pub(super) sentinels: Vec<Instance>,
    pub(super) epoch: u64,
    pub(super) quorum: usize,
    pub(super) voters_up: usize,
    /// The silence after which a member counts as down.
    pub(super) down_after: Duration,
}

/// A member in one of its roles.
#[derive(Debug, Clone)]
pub(super) struct Instance {
    pub(super) run_id: String,
    pub(super) host: String,
    /// 0 if the member has no port for this audience.
    pub(super) port: i64,
    pub(super) down_since: Option<Instant>,
    pub(super) is_voter: bool,
    pub(super) offset: u64,
}

impl View {
    /// `status` has the audience's client addresses, and `sentinel_addr` gives its Sentinel addresses.
    pub(super) fn new(
        status: &Status,
        health: &Health,
        values: &Values,
        sentinel_addr: impl Fn(&MemberStatus) -> Option<String>,
    ) -> Self {
        let now = Instant::now();
        let down_since = |member: &MemberStatus| {
            let known = health.down_since.get(&member.id).copied();
            known
                .or(member.is_down.then_some(now))
                .filter(|_| Some(member.id) != status.leader)
        };
        let instance = |id: NodeId, addr: &str| {
            let (host, port) = host_port(addr);
            let member = status.members.iter().find(|member| member.id == id);
            Instance {
                run_id: node_name(status.cluster, id),
                host,
                port,
                down_since: member.and_then(down_since),
                is_voter: member.is_some_and(|member| member.voter),
                offset: member
                    .and_then(|member| member.matched)
                    .unwrap_or(status.committed),
            }
        };
        let master_id = status.leader.or(health.last_leader);
        let master = status
            .members
            .iter()
            .find(|member| Some(member.id) == master_id);
        let has_leader = master.is_some() && status.leader.is_some();
        let (master_id, member) = master.map_or((status.id, &status.member), |master| {
            (master.id, &master.member)
        });
        let others = |id: NodeId| status.members.iter().filter(move |member| member.id != id);
        let voters = || status.members.iter().filter(|member| member.voter);
        View {
            name: values.sentinel_name.clone(),
            master: Instance {
                down_since: (!has_leader).then(|| health.leaderless_since.unwrap_or(now)),
                ..instance(master_id, &member.client_addr)
            },
            replicas: others(master_id)
                .map(|replica| instance(replica.id, &replica.member.client_addr))
                .collect(),
            sentinels: others(status.id)
                .filter_map(|peer| Some(instance(peer.id, &sentinel_addr(peer)?)))
                .collect(),
            epoch: status.term,
            quorum: voters().count() / 2 + 1,
            voters_up: voters().filter(|voter| down_since(voter).is_none()).count(),
            down_after: (8 * values.election_timeout).max(Duration::from_secs(2)),
        }
    }
}

impl Instance {
    pub(super) fn is_down(&self) -> bool {
        self.down_since.is_some()
    }

    pub(super) fn addr(&self) -> String {
        crate::config::address::join(&self.host, self.port)
    }

    /// The address as events have it.
    pub(super) fn host_and_port(&self) -> String {
        format!("{} {}", self.host, self.port)
    }
}
