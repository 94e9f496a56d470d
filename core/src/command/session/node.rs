//! Maintenance commands that the node executes.

use crate::command::table::flag_sets::{ALWAYS, NOSCRIPT};
use crate::command::{Action, Flags, Group, Spec};

const MAINTENANCE: Flags = Flags::ADMIN.with(NOSCRIPT).with(Flags::NO_MULTI);

pub(crate) const ROWS: &[Spec] = &[
    Spec::node("compact", 1, |_| Some(Ok(Action::Compact)))
        .flags(MAINTENANCE.with(Flags::STALE).with(Flags::NODE_LOCAL))
        .complexity("O(N) with N bytes in the store")
        .docs(
            Group::Server,
            "kvd 0.2.0",
            "",
            "Compacts this node's engine to release disk space, and replies when it is done",
        ),
    Spec::node("raft.status", 1, |_| Some(Ok(Action::Status)))
        .flags(ALWAYS.with(NOSCRIPT).with(Flags::DANGEROUS))
        .complexity("O(N) with N members")
        .docs(
            Group::Cluster,
            "kvd 0.2.0",
            "",
            "Returns the health of the cluster and the state of each member, as JSON",
        ),
    Spec::node("raft.resettime", 1, |_| Some(Ok(Action::ResetTime)))
        .flags(MAINTENANCE)
        .docs(
            Group::Cluster,
            "kvd 0.2.0",
            "",
            "Sets replicated time back to the voters' clocks after a wrong forward step",
        ),
];
