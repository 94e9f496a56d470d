//! The members' client addresses, for plain, TLS and Sentinel connections.
//!
//! The membership has one client address per member: the plain one, or the TLS one if there is no
//! other. Members tell each other their TLS and Sentinel addresses in the peer handshake, which
//! needs no feature level. A follower has always shaken hands with its leader.

use std::collections::BTreeMap;
use std::sync::Mutex;

use futures_util::future::join_all;
use kvd_core::lock::Locked as _;
use tokio::time::timeout;

use crate::config::{Values, reachable};
use crate::node::core::Core;
use crate::node::types::Status;
use crate::raft::{Member, NodeId};

/// The addresses of one optional port.
pub(in crate::node) struct PeerAddrs {
    pub(in crate::node) own: Option<String>,
    /// What each peer gave in its latest handshake.
    peers: Mutex<BTreeMap<NodeId, Option<String>>>,
}

impl PeerAddrs {
    pub(in crate::node) fn record(&self, peer: NodeId, addr: Option<String>) {
        self.peers.locked().insert(peer, addr);
    }
}

/// The addresses of the members' optional ports.
pub(in crate::node) struct ClientAddrs {
    own_id: NodeId,
    pub(in crate::node) tls: PeerAddrs,
    pub(in crate::node) sentinel: PeerAddrs,
}

impl ClientAddrs {
    pub(in crate::node) fn new(own_id: NodeId, settings: &Values) -> Self {
        let addrs = |own: &Option<String>| PeerAddrs {
            own: own.clone(),
            peers: Mutex::default(),
        };
        ClientAddrs {
            own_id,
            tls: addrs(&settings.announce_tls_addr),
            sentinel: addrs(&settings.announce_sentinel_addr),
        }
    }

    /// Where a member serves TLS clients, or else plain ones; `None` if it has no such port.
    pub(in crate::node) fn client_addr(
        &self,
        id: NodeId,
        member: &Member,
        tls: bool,
    ) -> Option<String> {
        let tls_addr = self.optional_addr(id, member, &self.tls);
        match tls {
            true => tls_addr,
            false => {
                (tls_addr.as_ref() != Some(&member.client_addr)).then(|| member.client_addr.clone())
            }
        }
    }

    /// Where a member serves as a Sentinel; `None` if it has no such port.
    pub(in crate::node) fn sentinel_addr(&self, id: NodeId, member: &Member) -> Option<String> {
        self.optional_addr(id, member, &self.sentinel)
    }

    fn optional_addr(&self, id: NodeId, member: &Member, addrs: &PeerAddrs) -> Option<String> {
        let addr = if id == self.own_id {
            addrs.own.clone()
        } else {
            addrs.peers.locked().get(&id).cloned().flatten()
        };
        addr.map(|addr| reachable(&addr, &member.raft_addr))
    }

    /// Shakes hands with the live members that this node has not met yet, such as a new one.
    pub(in crate::node) async fn learn_addrs(&self, core: &Core, status: &Status) {
        if self.tls.own.is_none() && self.sentinel.own.is_none() {
            return;
        }
        let unmet = status.members.iter().filter(|peer| {
            peer.id != core.id && !peer.is_down && !self.tls.peers.locked().contains_key(&peer.id)
        });
        let meetings =
            join_all(unmet.map(|peer| core.peers.identify(peer.id, &peer.member.raft_addr)));
        // A member that does not answer is shown without an address.
        let _ = timeout(core.peer_timeout(), meetings).await;
    }
}
