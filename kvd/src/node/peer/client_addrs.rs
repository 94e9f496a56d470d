//! The members' client addresses, for plain, TLS and Sentinel connections.
//!
//! The membership has one client address per member: the plain one, or the TLS one if there is no
//! other. Members tell each other their TLS and Sentinel addresses in the peer handshake, which
//! needs no feature level. A follower has always shaken hands with its leader.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use futures_util::future::join_all;
use tokio::time::timeout;

use crate::config::reachable;
use crate::node::core::Core;
use crate::node::{Node, Status};
use crate::raft::{Member, NodeId};

/// The address of one optional port, if any, that each peer gave in its latest handshake.
#[derive(Default)]
pub(in crate::node) struct PeerAddrs(Mutex<BTreeMap<NodeId, Option<String>>>);

impl PeerAddrs {
    pub(in crate::node) fn record(&self, peer: NodeId, addr: Option<String>) {
        self.lock().insert(peer, addr);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Option<String>>> {
        self.0.lock().expect("no panic while held")
    }
}

impl Node {
    /// Where a member serves TLS clients, or else plain ones; `None` if it has no such port.
    pub(crate) fn client_addr(&self, id: NodeId, member: &Member, tls: bool) -> Option<String> {
        let shared = &self.shared;
        let own = shared.tuning.announce_tls_addr.as_ref();
        let tls_addr = self.optional_addr(id, member, own, &shared.tls_addrs);
        match tls {
            true => tls_addr,
            false => {
                (tls_addr.as_ref() != Some(&member.client_addr)).then(|| member.client_addr.clone())
            }
        }
    }

    /// The same for the leader, when that is known to be another node.
    pub(crate) fn redirect_addr(&self, tls: bool) -> Option<String> {
        let (id, member) = self.other_leader()?;
        self.client_addr(id, &member, tls)
    }

    /// Where a member serves as a Sentinel; `None` if it has no such port.
    pub(crate) fn sentinel_addr(&self, id: NodeId, member: &Member) -> Option<String> {
        let own = self.shared.tuning.announce_sentinel_addr.as_ref();
        self.optional_addr(id, member, own, &self.shared.sentinel_addrs)
    }

    fn optional_addr(
        &self,
        id: NodeId,
        member: &Member,
        own: Option<&String>,
        peers: &PeerAddrs,
    ) -> Option<String> {
        let addr = match self.shared.core().is_none_or(|core| core.id == id) {
            true => own.cloned(),
            false => peers.lock().get(&id).cloned().flatten(),
        };
        addr.map(|addr| reachable(&addr, &member.raft_addr))
    }

    /// Shakes hands with the live members that this node has not met yet, such as a new one.
    pub(in crate::node) async fn learn_addrs(&self, core: &Core, status: &Status) {
        let shared = &self.shared;
        let tuning = &shared.tuning;
        if tuning.announce_tls_addr.is_none() && tuning.announce_sentinel_addr.is_none() {
            return;
        }
        let unmet = status.members.iter().filter(|peer| {
            peer.id != core.id && !peer.is_down && !shared.tls_addrs.lock().contains_key(&peer.id)
        });
        let meetings =
            join_all(unmet.map(|peer| core.peers.identify(peer.id, &peer.member.raft_addr)));
        // A member that does not answer is shown without an address.
        let _ = timeout(core.peer_timeout(), meetings).await;
    }
}
