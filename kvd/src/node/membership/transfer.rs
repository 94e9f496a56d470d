//! A client's request to transfer leadership.

use kvd_core::resp::Reply;
use tokio::time::{Instant, timeout};

use super::Membership;
use crate::node::messages::Request;
use crate::raft::NodeId;

impl Membership {
    /// Transfers leadership to `to`, or to the most suitable member. Works on any node.
    pub(in crate::node) async fn transfer(&self, to: Option<NodeId>) -> Reply {
        let request = Request::Transfer {
            to: to.unwrap_or(0),
        };
        let deadline = Instant::now() + self.core.settings.hold;
        match self.at_leader(&request, deadline).await {
            Some(reply) => reply,
            None => self.transfer_here(to).await,
        }
    }

    pub(in crate::node) async fn transfer_here(&self, to: Option<NodeId>) -> Reply {
        if let Some(to) = to {
            if to == self.core.id {
                return Reply::Ok;
            }
            if !self.core.is_voter(to) {
                return Reply::error("ERR invalid target node id");
            }
        }
        match self.core.hand_over(to).await {
            Ok(()) => {
                // The successor sends its first entries before its own status shows that it leads.
                drop(timeout(self.core.peer_timeout(), self.barrier.round()).await);
                Reply::Ok
            }
            Err(reason) => Reply::error(format!("ERR {reason}")),
        }
    }
}
