//! The server's access to a node's scripts.

use std::sync::Arc;

use tokio::time::Instant;

use super::Node;
use super::core::Leadership;
use super::peer::{Request, Response};
use crate::resp::Reply;
use crate::scripting::{Scripts, not_busy};

impl Node {
    pub(crate) fn scripts(&self) -> Arc<Scripts> {
        self.shared.scripts.clone()
    }

    /// Aborts a script that runs here, or else on the leader, where this node's writes run.
    pub(crate) async fn kill_script(&self, function: bool) -> Reply {
        if let Some(reply) = self.shared.scripts.running.kill(function) {
            return reply;
        }
        let Ok(core) = self.core() else {
            return not_busy();
        };
        let Leadership::Other { id, member, .. } = core.leadership() else {
            return not_busy();
        };
        let deadline = Instant::now() + core.peer_timeout();
        match core
            .ask(id, &member, &Request::KillScript { function }, deadline)
            .await
        {
            Ok(Response::Reply(reply)) => reply,
            Ok(_) => not_busy(),
            Err(_) => crate::outcome::answer_lost(),
        }
    }
}
