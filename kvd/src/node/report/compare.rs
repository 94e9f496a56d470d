//! RAFT.COMPARE: compares the contents of all members while they serve.
//!
//! A dedicated log entry fixes the point of comparison. Each member takes a view when it applies
//! that entry, and computes the digest in the background.

use std::sync::Arc;
use std::time::Duration;

use kvd_core::resp::Reply;
use tokio::time::{Instant, sleep, timeout};

use crate::node::core::Core;
use crate::node::messages::{Request, Response};
use crate::node::write::Proposer;
use crate::raft::apply::entries::executor::META_DIGEST;
use crate::raft::entry::GroupBuilder;
use crate::raft::{Member, NodeId};

/// How long to wait for a member that is down or lagging.
const PATIENCE: Duration = Duration::from_secs(60);

/// The length of one poll of a member.
const POLL_TIME: Duration = Duration::from_secs(2);

const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Compares all members' contents at one entry. The reply has the index, the verdict, and each
/// member's name with its digest or an error.
pub(in crate::node) async fn compare(core: &Arc<Core>, proposer: &Arc<Proposer>) -> Reply {
    let mut group = GroupBuilder::internal();
    group.command(&[META_DIGEST]);
    let index = match proposer.propose(group.finish()).await {
        Ok(written) => written.index,
        Err(reply) => return reply,
    };
    let deadline = Instant::now() + PATIENCE;
    let asked: Vec<_> =
        core.members()
            .into_iter()
            .map(|(id, member)| {
                let (core, name) = (core.clone(), member.name.clone());
                let answer = crate::env::spawn(async move {
                    digest_of(&core, id, &member, index, deadline).await
                });
                (name, answer)
            })
            .collect();
    let mut found = Vec::with_capacity(asked.len());
    for (name, answer) in asked {
        let digest = answer.await.unwrap_or_else(|error| Err(error.to_string()));
        found.push((name, digest));
    }
    let digests = found.iter().filter_map(|(_, digest)| digest.as_ref().ok());
    let distinct: std::collections::BTreeSet<&String> = digests.collect();
    let verdict = match distinct.len() {
        _ if found.iter().any(|(_, digest)| digest.is_err()) && distinct.len() <= 1 => "incomplete",
        1 => "equal",
        _ => {
            tracing::error!(index, ?found, "the members' contents differ");
            "different"
        }
    };
    let members = found.into_iter().map(|(name, digest)| {
        let digest = match digest {
            Ok(digest) => Reply::bulk(digest),
            Err(reason) => Reply::error(format!("ERR {reason}")),
        };
        Reply::Array(vec![Reply::bulk(name), digest])
    });
    Reply::Array(vec![
        Reply::Int(index as i64),
        Reply::bulk(verdict),
        Reply::Array(members.collect()),
    ])
}

async fn digest_of(
    core: &Core,
    id: NodeId,
    member: &Member,
    index: u64,
    deadline: Instant,
) -> Result<String, String> {
    loop {
        let answer = if id == core.id {
            digest_here(core, index).await
        } else {
            let poll_end = (Instant::now() + 2 * POLL_TIME).min(deadline);
            let request = Request::Digest { index };
            core.ask(id, member, &request, poll_end)
                .await
                .unwrap_or(Response::Refused)
        };
        match answer {
            Response::Reply(Reply::Bulk(digest)) => {
                return Ok(String::from_utf8_lossy(&digest).into_owned());
            }
            Response::Reply(Reply::Error(reason)) => return Err(reason.into_owned()),
            _ if Instant::now() >= deadline => {
                return Err("no answer in time: the member is down or lagging".to_owned());
            }
            _ => sleep(RETRY_AFTER).await,
        }
    }
}

/// This member's digest; refused until it has been computed.
pub(in crate::node) async fn digest_here(core: &Core, index: u64) -> Response {
    match timeout(POLL_TIME, core.machine.digest_at(index)).await {
        Err(_) => Response::Refused,
        Ok(None) => Response::Reply(Reply::error(
            "no digest: a snapshot skipped this entry, the node has restarted, or too many digests are pending",
        )),
        Ok(Some(Ok(digest))) => Response::Reply(Reply::bulk(digest)),
        Ok(Some(Err(reason))) => Response::Reply(Reply::error(reason)),
    }
}
