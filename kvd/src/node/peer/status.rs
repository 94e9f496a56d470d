//! Asks a member for its status, which travels as JSON so that any version can add to it.

use std::time::Duration;

use kvd_core::resp::Reply;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::node::core::Core;
use crate::node::messages::{Request, Response};
use crate::raft::{Member, NodeId};

/// The bounds of a check's timeout, which is three election timeouts. By default it fits into the
/// one second of a Kubernetes probe.
const TIMEOUT_MIN: Duration = Duration::from_millis(750);
const TIMEOUT_MAX: Duration = Duration::from_secs(3);

/// The end of a check that begins now.
pub(in crate::node) fn deadline(core: &Core) -> Instant {
    Instant::now() + (3 * core.settings.election_timeout).clamp(TIMEOUT_MIN, TIMEOUT_MAX)
}

/// The fields of the status that `T` has; `None` if the member is unreachable or out of service.
pub(in crate::node) async fn ask_status<T: DeserializeOwned + Default>(
    core: &Core,
    id: NodeId,
    member: &Member,
    deadline: Instant,
) -> Option<T> {
    match core
        .ask(id, member, &Request::Status, deadline)
        .await
        .ok()?
    {
        Response::Reply(Reply::Bulk(json)) => {
            Some(serde_json::from_slice(&json).unwrap_or_default())
        }
        // The answer of release 0.1.0.
        Response::Stands => Some(T::default()),
        _ => None,
    }
}
