//! Keeps a slow disk from cutting an election short.
//!
//! openraft's election timeout is fixed at its start. While voters sync their votes, another member may
//! time out and ask for pre-votes. A voter refuses them for a while, so that the running election ends.
//!
//! A transfer of leadership must not wait for promises either, so its messages release the node.

use std::future::ready;
use std::sync::Arc;

use futures_util::StreamExt as _;
use openraft::base::BoxStream;
use openraft::raft::{VoteRequest, VoteResponse};

use super::divergence::DivergenceCheck;
use super::message::{Append, Appended, Transfer, Transferred};
use super::server::{Handled, PortError, RaftPort, Responses};
use super::transfer::Snapshot;
use crate::raft::{Standing, TypeConfig, Vote};

/// A node's Raft, as its peers reach it.
pub(crate) struct PatientPort {
    pub(crate) raft: Arc<dyn RaftPort>,
    pub(crate) standing: Arc<Standing>,
    pub(crate) divergence: Arc<DivergenceCheck>,
}

impl RaftPort for PatientPort {
    fn stream_append(&self, requests: BoxStream<'static, Append>) -> Responses {
        let divergence = self.divergence.clone();
        let passed = requests.take_while(move |request| ready(divergence.passes(request)));
        self.raft.stream_append(passed.boxed())
    }

    fn append(&self, request: Append) -> Handled<Appended> {
        if !self.divergence.passes(&request) {
            return Box::pin(async { Err(PortError("its log has diverged".to_owned())) });
        }
        self.raft.append(request)
    }

    fn vote(&self, request: VoteRequest<TypeConfig>) -> Handled<VoteResponse<TypeConfig>> {
        // This request may arrive before the transfer's own message.
        if let Some(leader) = &request.leadership_transfer_from {
            self.standing.promises().end_leases(leader.leader_id.term);
        }
        self.raft.vote(request)
    }

    fn pre_vote(&self, request: VoteRequest<TypeConfig>) -> Handled<VoteResponse<TypeConfig>> {
        if self.standing.is_held_by_disk() {
            return Box::pin(async { Err(PortError("it waits for its disk".to_owned())) });
        }
        self.raft.pre_vote(request)
    }

    fn transfer_leader(&self, request: Transfer) -> Handled<Transferred> {
        let term = request.from_leader().leader_id.term;
        self.standing.promises().end_leases(term);
        self.raft.transfer_leader(request)
    }

    fn install(&self, vote: Vote, snapshot: Snapshot) -> Handled<Vote> {
        self.raft.install(vote, snapshot)
    }
}
