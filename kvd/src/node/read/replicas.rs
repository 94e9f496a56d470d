//! WAIT: counts the other members that hold a connection's writes.
//!
//! Only the leader knows, so other nodes ask it. An acknowledged write is always on a majority;
//! WAIT can wait for more.

use std::time::Duration;

use kvd_core::resp::Reply;
use openraft::type_config::async_runtime::watch::WatchReceiver as _;
use tokio::time::{Instant, sleep, timeout_at};

use crate::node::core::{Core, Leadership};
use crate::node::messages::{Request, Response};

/// The length of one poll of the leader, which bounds the work for a disconnected client.
const POLL_TIME: Duration = Duration::from_secs(1);

const RETRY_AFTER: Duration = Duration::from_millis(50);

/// Waits up to `patience` until `wanted` members besides the leader have the entry at `index`,
/// and returns how many do.
pub(in crate::node) async fn replicas(
    core: &Core,
    index: u64,
    wanted: u64,
    patience: Option<Duration>,
) -> u64 {
    let deadline = patience.map(|patience| Instant::now() + patience);
    loop {
        let now = Instant::now();
        let poll_end = deadline.unwrap_or(now + POLL_TIME).min(now + POLL_TIME);
        let holders = match core.leadership() {
            Leadership::Mine { .. } => replicas_here(core, index, wanted, poll_end).await,
            Leadership::Other { id, member, .. } => {
                let request = Request::Replicas {
                    index,
                    wanted,
                    patience_ms: poll_end.saturating_duration_since(now).as_millis() as u64,
                };
                // Allow extra time for the response to travel back.
                match core.ask(id, &member, &request, poll_end + POLL_TIME).await {
                    Ok(Response::Reply(Reply::Int(holders))) => Some(holders as u64),
                    _ => None,
                }
            }
            Leadership::Nobody => None,
        };
        let late = deadline.is_some_and(|deadline| Instant::now() >= deadline);
        match holders {
            Some(holders) if late || holders >= wanted => return holders,
            // Acknowledged writes are on a majority, whichever node leads.
            None if late => return core.voters().len() as u64 / 2,
            Some(_) => {}
            None => sleep(RETRY_AFTER).await,
        }
    }
}

/// The leader's side of the wait; `None` if this node is no longer the leader.
pub(in crate::node) async fn replicas_here(
    core: &Core,
    index: u64,
    wanted: u64,
    deadline: Instant,
) -> Option<u64> {
    let mut metrics = core.raft.data_metrics();
    loop {
        let holders = {
            let metrics = metrics.borrow_watched();
            let held = metrics.replication.as_ref()?.iter();
            held.filter(|(id, _)| **id != core.id)
                .filter(|(_, held)| held.as_ref().map_or(0, |held| held.index) >= index)
                .count() as u64
        };
        if holders >= wanted {
            return Some(holders);
        }
        match timeout_at(deadline, metrics.changed()).await {
            Ok(Ok(())) => {}
            _ => return Some(holders),
        }
    }
}
