//! Maintenance commands that the node executes.
//!
//! [`Effect`] is public and exhaustive, so it cannot gain variants. A new command about the node
//! gets a row here and a variant of the private [`NodeRequest`] instead.

use crate::command::args::{error, printable};
use crate::command::table::flag_sets::{ALWAYS, NOSCRIPT};
use crate::command::{Effect, Flags, Group, Spec};
use crate::resp::Reply;

const MAINTENANCE: Flags = Flags::ADMIN.with(NOSCRIPT).with(Flags::NO_MULTI);

pub(crate) const ROWS: &[Spec] = &[
    Spec::session("compact", 1, needs_node)
        .flags(MAINTENANCE.with(Flags::STALE))
        .complexity("O(N) with N bytes in the store")
        .docs(
            Group::Server,
            "kvd 0.2.0",
            "",
            "Compacts this node's engine to release disk space, and replies when it is done",
        ),
    Spec::session("raft.status", 1, needs_node)
        .flags(ALWAYS.with(NOSCRIPT).with(Flags::DANGEROUS))
        .complexity("O(N) with N members")
        .docs(
            Group::Cluster,
            "kvd 0.2.0",
            "",
            "Returns the health of the cluster and the state of each member, as JSON",
        ),
    Spec::session("raft.resettime", 1, needs_node)
        .flags(MAINTENANCE)
        .docs(
            Group::Cluster,
            "kvd 0.2.0",
            "",
            "Sets replicated time back to the voters' clocks after a wrong forward step",
        ),
];

/// An operation on the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeRequest {
    MemoryStats,
    ShardId,
    Compact,
    ResetTime,
    Status,
    KillScript { function: bool },
}

/// The operation that a row of this family asks for; `None` for other rows.
pub(crate) fn request(spec: &Spec) -> Option<NodeRequest> {
    match spec.name {
        "cluster|myshardid" => Some(NodeRequest::ShardId),
        "memory|stats" => Some(NodeRequest::MemoryStats),
        "compact" => Some(NodeRequest::Compact),
        "raft.resettime" => Some(NodeRequest::ResetTime),
        "raft.status" => Some(NodeRequest::Status),
        "script|kill" => Some(NodeRequest::KillScript { function: false }),
        "function|kill" => Some(NodeRequest::KillScript { function: true }),
        _ => None,
    }
}

/// The reply for callers of [`session`](super), which can only return an [`Effect`].
pub(crate) fn needs_node(args: &[&[u8]]) -> Result<Effect, Reply> {
    let name = printable(args[0]).to_ascii_uppercase();
    error(format!("ERR {name} needs a running node"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_has_a_request() {
        for spec in ROWS {
            assert!(request(spec).is_some(), "{}", spec.name);
        }
    }
}
