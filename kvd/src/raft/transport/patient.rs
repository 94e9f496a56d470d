//! Keeps a slow disk from looking like a dead peer.
//!
//! openraft's timeouts are fixed at its start, and it answers only after its pending syncs. Disks that
//! are slower than the election timeout would therefore depose every leader and cut short every
//! election. Here the disk's time does not count instead, so quick disks keep the short timeouts.

use std::sync::Arc;
use std::time::Duration;

use openraft::base::BoxStream;
use openraft::raft::{AppendEntriesResponse, VoteRequest, VoteResponse};
use tokio::time::timeout;

use super::message::{Append, Transfer, Transferred};
use super::server::{Handled, PortError, RaftPort, Responses};
use super::transfer::Snapshot;
use crate::raft::{Standing, TypeConfig, Vote};

/// A node's Raft, as its peers reach it.
pub(crate) struct PatientPort {
    pub(crate) raft: Arc<dyn RaftPort>,
    pub(crate) standing: Arc<Standing>,
    /// How long a heartbeat waits for Raft's own answer.
    pub(crate) heartbeat_patience: Duration,
}

impl RaftPort for PatientPort {
    fn stream_append(&self, requests: BoxStream<'static, Append>) -> Responses {
        self.raft.stream_append(requests)
    }

    /// The answer to a heartbeat renews the leader's lease. It acknowledges no entry, and no read
    /// relies on it, so it need not wait for the disk.
    fn append(&self, request: Append) -> Handled<AppendEntriesResponse<TypeConfig>> {
        let (term, is_empty) = (request.vote.leader_id.term, request.entries.is_empty());
        let (standing, patience) = (self.standing.clone(), self.heartbeat_patience);
        let mut answer = self.raft.append(request);
        Box::pin(async move {
            match timeout(patience, &mut answer).await {
                Ok(answer) => answer,
                Err(_) if is_empty && standing.term() <= term => Ok(AppendEntriesResponse::Success),
                Err(_) => answer.await,
            }
        })
    }

    fn vote(&self, request: VoteRequest<TypeConfig>) -> Handled<VoteResponse<TypeConfig>> {
        self.raft.vote(request)
    }

    fn pre_vote(&self, request: VoteRequest<TypeConfig>) -> Handled<VoteResponse<TypeConfig>> {
        if self.standing.is_held_by_disk() {
            return Box::pin(async { Err(PortError("it waits for its disk".to_owned())) });
        }
        self.raft.pre_vote(request)
    }

    fn transfer_leader(&self, request: Transfer) -> Handled<Transferred> {
        self.raft.transfer_leader(request)
    }

    fn install(&self, vote: Vote, snapshot: Snapshot) -> Handled<Vote> {
        self.raft.install(vote, snapshot)
    }
}
