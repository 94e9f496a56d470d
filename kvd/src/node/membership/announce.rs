//! Announces a member's new addresses after a restart.
//!
//! The others cannot reach the member, so it does not know the leader and notifies every member.
//! The handshake proves its identity. Each member dials the new address from then on, so they can
//! elect a leader to update the membership even if a majority has moved.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use derive_new::new;
use kvd_core::crash_point;
use kvd_core::lock::Locked as _;
use openraft::ChangeMembers;
use tokio::time::{Instant, sleep, timeout};

use super::{CHANGE_TIMEOUT, Membership};
use crate::data_dir::Addresses;
use crate::node::core::{Core, Leadership};
use crate::node::messages::{Request, Response};
use crate::node::write::Proposer;
use crate::raft::{Member, NodeId};

/// Announced addresses, each with the membership's address at that time. An override ends when the
/// membership's address changes.
#[derive(Default)]
pub(in crate::node) struct Moved(Mutex<BTreeMap<NodeId, (String, String)>>);

impl Moved {
    /// Overrides the membership's address `known` with `now`.
    pub(in crate::node) fn note(&self, id: NodeId, known: &str, now: &str) {
        let mut moved = self.0.locked();
        moved.insert(id, (known.to_owned(), now.to_owned()));
    }

    /// Drops the override of a restarted member, which announces itself again if needed.
    pub(in crate::node) fn forget(&self, id: NodeId) {
        self.0.locked().remove(&id);
    }

    /// The current address of a member whose address in the membership is `known`.
    pub(in crate::node) fn of(&self, id: NodeId, known: String) -> String {
        match self.0.locked().get(&id) {
            Some((then, now)) if *then == known => now.clone(),
            _ => known,
        }
    }
}

const AGAIN_AFTER: Duration = Duration::from_secs(1);

/// Keeps the members' names and addresses in the membership current.
#[derive(new)]
pub(in crate::node) struct Announcer {
    core: Arc<Core>,
    proposer: Arc<Proposer>,
    membership: Arc<Membership>,
    moved: Arc<Moved>,
}

impl Announcer {
    /// Announces this node's addresses if they differ from those `before`, and returns once the
    /// cluster has recorded them.
    ///
    /// The address given to JOIN may differ from the configured one, so only changed addresses are
    /// sent.
    pub(in crate::node) async fn announce(&self, before: &[Addresses]) {
        let here = self.core.settings.member();
        loop {
            let members = self.core.members();
            if let Some((_, known)) = members.iter().find(|(id, _)| *id == self.core.id) {
                let raft = before.iter().any(|before| before.raft != here.raft_addr);
                let client = before
                    .iter()
                    .any(|before| before.client != here.client_addr);
                let changed = |has: bool, now: &str, known: &str| match has {
                    true => now.to_owned(),
                    false => known.to_owned(),
                };
                let raft_addr = changed(raft, &here.raft_addr, &known.raft_addr);
                let client_addr = changed(client, &here.client_addr, &known.client_addr);
                if (&raft_addr, &client_addr) == (&known.raft_addr, &known.client_addr) {
                    return;
                }
                if matches!(self.core.leadership(), Leadership::Mine { .. }) {
                    self.note_addresses(self.core.id, &raft_addr, &client_addr)
                        .await;
                }
                let request = Request::Announce {
                    raft_addr,
                    client_addr,
                };
                // Only the leader can record the move. Notify every member until it has.
                for (id, member) in members.iter().filter(|(id, _)| *id != self.core.id) {
                    let deadline = Instant::now() + self.core.peer_timeout();
                    let answer = self.core.ask(*id, member, &request, deadline).await;
                    self.learn(answer.ok());
                }
                // If all members have moved, only `--join` has their addresses.
                for addr in &self.core.settings.join_through {
                    let answer =
                        self.core
                            .peers
                            .call(0, addr, request.encode(), self.core.peer_timeout());
                    let answer = self.core.understand(answer.await);
                    self.learn(answer.ok());
                }
            }
            sleep(AGAIN_AFTER).await;
        }
    }

    /// Gives the only member of a cluster the name of its data directory, which a restored one takes
    /// at its first start.
    pub(in crate::node) async fn record_own_name(&self, name: &str) {
        loop {
            let one = self.membership.exclude_changes().await;
            let members = self.core.machine.position().membership;
            let members: Vec<_> = members.nodes().collect();
            let [(id, member)] = members[..] else { return };
            if *id != self.core.id || member.name == name {
                return;
            }
            let renamed = Member {
                name: name.to_owned(),
                ..member.clone()
            };
            let change = ChangeMembers::SetNodes(BTreeMap::from([(self.core.id, renamed)]));
            self.proposer.wait_for_scripts().await;
            if let Ok(Ok(_)) = timeout(
                CHANGE_TIMEOUT,
                self.core.raft.change_membership(change, true),
            )
            .await
            {
                return;
            }
            drop(one);
            sleep(AGAIN_AFTER).await;
        }
    }

    /// Handles a member's announcement.
    pub(in crate::node) async fn answer(
        &self,
        id: NodeId,
        raft_addr: &str,
        client_addr: &str,
    ) -> Response {
        let members = self.core.members();
        let Some((_, member)) = members.iter().find(|(known, _)| *known == id) else {
            return Response::Refused;
        };
        self.moved.note(id, &member.raft_addr, raft_addr);
        if matches!(self.core.leadership(), Leadership::Mine { .. }) {
            return self.note_addresses(id, raft_addr, client_addr).await;
        }
        let found = members
            .into_iter()
            .map(|(id, member)| (id, self.moved.of(id, member.raft_addr)));
        Response::MemberAddrs(found.collect())
    }

    /// Learns other members' addresses from a follower: they may have moved too.
    fn learn(&self, answer: Option<Response>) {
        let Some(Response::MemberAddrs(found)) = answer else {
            return;
        };
        for (id, addr) in found {
            if let Some(member) = self.core.member(id)
                && id != self.core.id
                && member.raft_addr != addr
            {
                self.moved.note(id, &member.raft_addr, &addr);
            }
        }
    }

    /// Updates a member's addresses in the membership, on the leader.
    async fn note_addresses(&self, id: NodeId, raft_addr: &str, client_addr: &str) -> Response {
        let _one = self.membership.exclude_changes().await;
        let Some(member) = self.core.member(id) else {
            return Response::Refused;
        };
        let mut moved = member.clone();
        (moved.raft_addr, moved.client_addr) = (raft_addr.to_owned(), client_addr.to_owned());
        if moved == member {
            return Response::Reply(kvd_core::resp::Reply::Ok);
        }
        self.proposer.wait_for_scripts().await;
        crash_point!("move_before");
        let nodes = BTreeMap::from([(id, moved)]);
        let change = self
            .core
            .raft
            .change_membership(ChangeMembers::SetNodes(nodes), true);
        match timeout(CHANGE_TIMEOUT, change).await {
            Ok(Ok(_)) => {
                crash_point!("move_after");
                tracing::info!(member = %member.name, raft_addr, client_addr, "member moved");
                Response::Reply(kvd_core::resp::Reply::Ok)
            }
            Ok(Err(error)) => {
                tracing::warn!(member = %member.name, %error, "cannot record a member's new address");
                Response::Refused
            }
            // The change may still commit. The member retries until it does.
            Err(_) => Response::Unknown,
        }
    }
}
