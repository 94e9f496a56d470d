//! SCRIPT KILL and FUNCTION KILL, on whichever member runs the script.

use futures_util::future::join_all;
use kvd_core::resp::Reply;
use tokio::time::Instant;

use super::core::{AskError, Core, Leadership};
use super::messages::{Request, Response};
use crate::outcome;
use crate::raft::{Member, NodeId};
use crate::scripting::{Scripts, not_busy};

/// Aborts a slow script: on the leader, where it blocks all writes, or else a read-only one here,
/// or else on the other members.
pub(super) async fn kill_script(core: Option<&Core>, scripts: &Scripts, function: bool) -> Reply {
    let here = || scripts.running.kill(function);
    let Some(core) = core else {
        return here().unwrap_or_else(not_busy);
    };
    let mut others = core.members();
    others.retain(|(id, _)| *id != core.id);
    let mut refusal = None;
    if let Leadership::Other { id, member, .. } = core.leadership() {
        others.retain(|(other, _)| *other != id);
        match kill_script_on(core, id, &member, function).await {
            Ok(Some(reply)) if !reply.is_error() => return reply,
            Ok(reply) => refusal = reply,
            Err(_) => refusal = Some(outcome::answer_lost()),
        }
    }
    let mut replies = Vec::from_iter(here());
    if replies.iter().all(Reply::is_error) {
        let asked = others
            .iter()
            .map(|(id, member)| kill_script_on(core, *id, member, function));
        replies.extend(join_all(asked).await.into_iter().flatten().flatten());
    }
    let best = replies.into_iter().min_by_key(Reply::is_error);
    best.or(refusal).unwrap_or_else(not_busy)
}

/// `None` if the member runs no slow script.
async fn kill_script_on(
    core: &Core,
    id: NodeId,
    member: &Member,
    function: bool,
) -> Result<Option<Reply>, AskError> {
    let (request, deadline) = (
        Request::KillScript { function },
        Instant::now() + core.peer_timeout(),
    );
    Ok(match core.ask(id, member, &request, deadline).await? {
        Response::Reply(reply) => Some(reply),
        _ => None,
    })
}
