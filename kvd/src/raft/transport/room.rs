//! The limit on incoming connections, which grows with the cluster.
//!
//! It counts the members that are connected. A joining node could not use the membership, because it
//! needs a free connection to learn it.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, Weak};

use kvd_core::lock::Locked as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::env::DescriptorBudget;
use crate::raft::NodeId;

pub(super) struct ConnectionRoom {
    permits: Arc<Semaphore>,
    budget: DescriptorBudget,
    size_max: usize,
    state: Mutex<RoomState>,
}

struct RoomState {
    size: usize,
    member_connections: Vec<(NodeId, Weak<OwnedSemaphorePermit>)>,
}

impl ConnectionRoom {
    pub(super) fn new(size_max: usize) -> Self {
        let budget = DescriptorBudget::current();
        let size = budget.inbound_peers(0).min(size_max);
        ConnectionRoom {
            permits: Arc::new(Semaphore::new(size)),
            budget,
            size_max,
            state: Mutex::new(RoomState {
                size,
                member_connections: Vec::new(),
            }),
        }
    }

    /// Waits for the room of one more connection.
    pub(super) async fn reserve(&self) -> OwnedSemaphorePermit {
        let permit = self.permits.clone().acquire_owned().await;
        permit.expect("never closed")
    }

    pub(super) fn is_full(&self) -> bool {
        self.permits.available_permits() == 0
    }

    /// Waits until all connections have closed.
    pub(super) async fn emptied(&self) {
        let all = u32::try_from(self.state.locked().size).unwrap_or(u32::MAX);
        drop(self.permits.acquire_many(all).await);
    }

    /// Counts a member that has passed the handshake, for as long as `permit` lives.
    pub(super) fn count_member(&self, id: NodeId, permit: &Arc<OwnedSemaphorePermit>) {
        let mut state = self.state.locked();
        let connections = &mut state.member_connections;
        connections.retain(|(_, permit)| permit.strong_count() > 0);
        connections.push((id, Arc::downgrade(permit)));
        let others: BTreeSet<NodeId> = connections.iter().map(|(id, _)| *id).collect();
        let size = self.budget.inbound_peers(others.len()).min(self.size_max);
        if size <= state.size {
            return;
        }
        self.permits.add_permits(size - state.size);
        state.size = size;
        let shortfall = self.budget.peer_shortfall(others.len());
        if shortfall > 0 {
            tracing::warn!(
                members = others.len() + 1,
                shortfall,
                "the limit on open files may not fit both these members and maxclients; raise it with `ulimit -n`"
            );
        }
    }
}
