//! The server's access to a node's scripts.

use std::sync::Arc;

use futures_util::future::join_all;
use kvd_core::resp::Reply;
use tokio::time::Instant;

use super::Node;
use super::core::{AskError, Core, Leadership};
use super::peer::{Request, Response};
use crate::outcome;
use crate::raft::{Member, NodeId};
use crate::scripting::{Scripts, not_busy};

impl Node {
    pub(crate) fn scripts(&self) -> Arc<Scripts> {
        self.shared.scripts.clone()
    }

    /// Aborts a slow script: on the leader, where it blocks all writes, or else a read-only one here,
    /// or else on the other members.
    pub(crate) async fn kill_script(&self, function: bool) -> Reply {
        let here = || self.shared.scripts.running.kill(function);
        let Ok(core) = self.core() else {
            return here().unwrap_or_else(not_busy);
        };
        let mut others = core.members();
        others.retain(|(id, _)| *id != core.id);
        let mut refusal = None;
        if let Leadership::Other { id, member, .. } = core.leadership() {
            others.retain(|(other, _)| *other != id);
            match core.kill_script_on(id, &member, function).await {
                Ok(Some(reply)) if !reply.is_error() => return reply,
                Ok(reply) => refusal = reply,
                Err(_) => refusal = Some(outcome::answer_lost()),
            }
        }
        let mut replies = Vec::from_iter(here());
        if replies.iter().all(Reply::is_error) {
            let asked = others
                .iter()
                .map(|(id, member)| core.kill_script_on(*id, member, function));
            replies.extend(join_all(asked).await.into_iter().flatten().flatten());
        }
        let best = replies.into_iter().min_by_key(Reply::is_error);
        best.or(refusal).unwrap_or_else(not_busy)
    }
}

impl Core {
    /// `None` if the member runs no slow script.
    async fn kill_script_on(
        &self,
        id: NodeId,
        member: &Member,
        function: bool,
    ) -> Result<Option<Reply>, AskError> {
        let (request, deadline) = (
            Request::KillScript { function },
            Instant::now() + self.peer_timeout(),
        );
        Ok(match self.ask(id, member, &request, deadline).await? {
            Response::Reply(reply) => Some(reply),
            _ => None,
        })
    }
}
