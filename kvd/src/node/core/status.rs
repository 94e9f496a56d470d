//! A node's status for INFO, ROLE and CLUSTER: the leader, and the unreachable members.
//!
//! Raft reports a dead leader until another is elected, which never happens without a majority.
//! Clients therefore see a leader only while it is in contact. Only the leader knows, from
//! heartbeats, which members are unreachable, so other nodes ask it.

use std::time::Duration;

use openraft::type_config::async_runtime::watch::WatchReceiver as _;
use openraft::{Instant as _, RaftMetrics, ServerState};
use tokio::time::{Instant, sleep};

use crate::env::Watched as _;
use crate::node::core::{Core, Leadership};
use crate::node::messages::{Request, Response};
use crate::node::types::{MemberStatus, Role, Status};
use crate::raft::{Member, NodeId, TypeConfig};

/// The polling interval while waiting for a leader.
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(20);

impl Core {
    /// Whether the leader of `term`, another node, has been heard recently. A sidelined member names
    /// only a leader that answers its watchdog.
    fn hears_leader(&self, term: u64) -> bool {
        let heard = self.slot.heard(term);
        heard.is_some_and(|at| at.elapsed() <= self.leader_lease())
            || self.vitals.sidelined().is_some()
    }

    /// The leader, if that is another node and was heard recently.
    pub(in crate::node) fn other_leader(&self) -> Option<(NodeId, Member)> {
        match self.leadership() {
            Leadership::Other { term, id, member } if self.hears_leader(term) => Some((id, member)),
            _ => None,
        }
    }

    pub(in crate::node) fn has_leader(&self) -> bool {
        self.leader(&self.raft.metrics().borrow_watched()).is_some()
    }

    /// The leader according to Raft, if it was heard recently. If it is this node, a quorum must
    /// have responded recently.
    fn leader(&self, metrics: &RaftMetrics<TypeConfig>) -> Option<NodeId> {
        if let Some(sidelined) = self.vitals.sidelined() {
            return sidelined.leader.map(|(_, id)| id);
        }
        let leader = metrics.current_leader?;
        let leads = if leader == self.id {
            let acked = metrics.last_quorum_acked.as_ref();
            self.alone().is_some() || acked.is_some_and(|at| at.elapsed() <= self.leader_lease())
        } else {
            self.hears_leader(metrics.vote.leader_id.term)
        };
        leads.then_some(leader)
    }

    pub(in crate::node) fn status(&self) -> Status {
        // A copy, so that Raft's lock is not held while others are taken.
        let metrics = self.raft.metrics().borrow_watched().clone();
        let membership = metrics.membership_config.membership();
        let voters: Vec<NodeId> = membership.voter_ids().collect();
        let leader = self.leader(&metrics);
        let sidelined = self.vitals.sidelined();
        let leads = metrics.state == ServerState::Leader && sidelined.is_none();
        let members: Vec<MemberStatus> = membership
            .nodes()
            .map(|(id, member)| {
                let heard = metrics
                    .heartbeat
                    .as_ref()
                    .and_then(|heartbeat| heartbeat.get(id))
                    .and_then(|heard| heard.as_ref())
                    .map(|heard| heard.elapsed());
                let connected = self.peers.connected_for(*id, &member.raft_addr);
                let is_down = match (*id == self.id, leads) {
                    (true, _) => sidelined.is_some(),
                    _ if self.vitals.hang_of(*id).is_some_and(|hang| hang.sidelined) => true,
                    // A new leader has no acknowledgements yet.
                    (false, true) => {
                        heard.map_or(connected.is_none(), |heard| heard > 2 * self.peer_timeout())
                    }
                    (false, false) => metrics.current_leader == Some(*id) && leader.is_none(),
                };
                MemberStatus {
                    id: *id,
                    member: member.clone(),
                    voter: voters.contains(id),
                    leader: leader == Some(*id),
                    matched: metrics
                        .replication
                        .as_ref()
                        .and_then(|replication| replication.get(id))
                        .and_then(|matched| matched.as_ref().map(|id| id.index)),
                    heard_ms: heard.map(|heard| heard.as_millis() as u64),
                    connected_ms: connected.map(|time| time.as_millis() as u64),
                    is_down,
                }
            })
            .collect();
        let role = match metrics.state {
            // Raft lets a leader without a majority keep its state until it hears of a successor.
            ServerState::Leader if leader == Some(self.id) => Role::Leader,
            _ if !members.iter().any(|member| member.id == self.id) => Role::Outside,
            _ if voters.contains(&self.id) => Role::Follower,
            _ => Role::Learner,
        };
        let member = members
            .iter()
            .find(|member| member.id == self.id)
            .map_or_else(|| self.settings.member(), |member| member.member.clone());
        Status {
            id: self.id,
            cluster: self.cluster,
            member,
            role,
            leader,
            term: sidelined
                .and_then(|it| it.leader)
                .map_or(metrics.current_term, |(term, _)| term),
            members,
            last_log: metrics.last_log_index.unwrap_or(0),
            committed: metrics.cluster_committed.as_ref().map_or(0, |id| id.index),
            applied: self.machine.progress().current().index,
            snapshot: self
                .machine
                .durable()
                .map_or(0, |position| position.index()),
            purged: metrics.purged.as_ref().map_or(0, |id| id.index),
            loading: self.is_loading(),
            disk_full: self.disk.is_below(),
            expired: self.machine.expired(),
        }
    }

    /// The status with the leader's view of the members; `None` if there is no leader within
    /// `hold`.
    pub(in crate::node) async fn topology(&self, hold: Duration) -> Option<Status> {
        let deadline = Instant::now() + hold;
        loop {
            let mut status = self.status();
            if let Some(absent) = self.leaders_absent(&status).await {
                for member in &mut status.members {
                    member.is_down = absent.contains(&member.id);
                }
            }
            // A leader without a quorum may still be heard occasionally.
            let voters = status.members.iter().filter(|member| member.voter);
            let there = voters.clone().filter(|member| !member.is_down).count();
            if status.leader.is_some() && there > voters.count() / 2 {
                return Some(status);
            }
            if Instant::now() >= deadline {
                return None;
            }
            sleep(LOOK_AGAIN_AFTER).await;
        }
    }

    /// The members that the leader cannot reach; `None` if there is no leader or it does not answer.
    pub(in crate::node) async fn leaders_absent(&self, status: &Status) -> Option<Vec<NodeId>> {
        let leader = status.members.iter().find(|member| member.leader)?;
        if leader.id == self.id {
            return Some(self.absent());
        }
        let patience = Instant::now() + self.settings.election_timeout;
        let asked = self.ask(leader.id, &leader.member, &Request::Absent, patience);
        match asked.await {
            Ok(Response::Absent(absent)) => Some(absent),
            _ => None,
        }
    }

    /// The members that this node cannot reach as the leader, and those that clients should avoid.
    pub(in crate::node) fn absent(&self) -> Vec<NodeId> {
        let members = self.status().members.into_iter();
        let down: Vec<_> = members
            .filter(|member| member.is_down)
            .map(|member| member.id)
            .collect();
        let mut absent = self.board.verdict().avoided.clone();
        absent.extend(&down);
        // The verdict may not know yet that a member is down.
        if self.is_majority(|id| !absent.contains(&id)) {
            absent.into_iter().collect()
        } else {
            down
        }
    }
}
