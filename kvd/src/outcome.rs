//! Cluster errors, and the outcome that each error prefix implies.
//!
//! Clients decide by the prefix whether a retry is safe. A command that has entered the log must
//! therefore never get a prefix that means "not executed", unless apply has refused it for its slot.
//! See `docs/develop/errors.md`.

use kvd_core::resp::Reply;

/// The outcome of a command that returned an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// It did not happen, and will not.
    NotDone,
    /// It was evaluated and changed nothing.
    Refused,
    /// It may have happened, or may still.
    Unknown,
}

/// The error prefixes with their outcomes.
pub const PREFIXES: &[(&str, Fate)] = &[
    ("MOVED", Fate::NotDone),
    ("REDIRECT", Fate::NotDone),
    ("CROSSSLOT", Fate::NotDone),
    ("CLUSTERDOWN", Fate::NotDone),
    ("NOCLUSTER", Fate::NotDone),
    ("LOADING", Fate::NotDone),
    ("MASTERDOWN", Fate::NotDone),
    ("MISCONF", Fate::NotDone),
    ("READONLY", Fate::NotDone),
    ("NOAUTH", Fate::NotDone),
    ("WRONGPASS", Fate::NotDone),
    ("NOPERM", Fate::NotDone),
    ("TRYAGAIN", Fate::NotDone),
    ("NOPROTO", Fate::NotDone),
    ("DENIED", Fate::NotDone),
    ("BUSY", Fate::NotDone),
    ("NOSCRIPT", Fate::NotDone),
    ("NOTBUSY", Fate::NotDone),
    ("NOQUORUM", Fate::NotDone),
    ("NOGOODSLAVE", Fate::NotDone),
    ("EXECABORT", Fate::NotDone),
    ("WRONGTYPE", Fate::Refused),
    ("BUSYKEY", Fate::Refused),
    ("NOGROUP", Fate::Refused),
    ("BUSYGROUP", Fate::Refused),
    ("INVALIDOBJ", Fate::Refused),
    ("UNBLOCKED", Fate::Refused),
    ("ERR", Fate::Refused),
    ("TIMEOUT", Fate::Unknown),
    ("UNKNOWN", Fate::Unknown),
];

/// The outcome that an error implies; `None` for other replies and unknown prefixes.
pub fn fate(reply: &Reply) -> Option<Fate> {
    let prefix = reply.error_prefix()?;
    PREFIXES
        .iter()
        .find_map(|(known, fate)| (*known == prefix).then_some(*fate))
}

/// No leader was found or confirmed within the hold time. Nothing was appended.
pub(crate) fn cluster_down() -> Reply {
    Reply::error("CLUSTERDOWN The cluster is down")
}

/// The node belongs to no cluster, or was taken out of service.
pub(crate) fn no_cluster() -> Reply {
    Reply::error("NOCLUSTER No Raft Cluster")
}

/// The node was removed from its cluster.
pub(crate) fn removed() -> Reply {
    Reply::error("NOCLUSTER No Raft Cluster (this node was removed from its cluster)")
}

/// A local read while committed entries are still being replayed.
pub(crate) fn loading() -> Reply {
    Reply::error("LOADING kvd is replaying committed log entries")
}

/// Redis's files are being imported. Some clients compare the whole text, so it is Redis's.
pub(crate) fn importing() -> Reply {
    Reply::error("LOADING Redis is loading the dataset in memory")
}

/// A local read would exceed the staleness limit. The text is Redis's for a replica without a
/// primary.
pub(crate) fn stale() -> Reply {
    Reply::error(
        "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'. (max-staleness)",
    )
}

/// The leader's disk is nearly full.
pub(crate) fn disk_full() -> Reply {
    Reply::error(
        "MISCONF The leader's disk is nearly full: commands that may grow the data are refused \
         (min-free-bytes)",
    )
}

/// The leader does not have the user that allowed the command. The connection normally checks it again.
pub(crate) fn user_changed() -> Reply {
    Reply::error("TRYAGAIN the user has changed since the command was checked")
}

/// The proposal was dropped or replaced.
pub(crate) fn leadership_changed() -> Reply {
    Reply::error("UNKNOWN the outcome of the command is unknown: leadership changed")
}

/// The proposal is still uncommitted.
pub(crate) fn no_majority() -> Reply {
    Reply::error("TIMEOUT no majority answered in time: the outcome of the command is unknown")
}

/// Apply has been executing one command for the whole wait. Nothing was appended.
pub(crate) fn busy_with(command: &str) -> Reply {
    Reply::error(format!("BUSY a long '{command}' command is being applied"))
}

/// The same for a batch that is in the log.
pub(crate) fn timed_out_behind(command: &str) -> Reply {
    Reply::error(format!(
        "TIMEOUT a long '{command}' command is being applied: the outcome of this command is unknown"
    ))
}

/// A JOIN or LEAVE was forwarded, and no response arrived.
pub(crate) fn answer_lost() -> Reply {
    Reply::error("UNKNOWN the leader's reply was lost; repeat the command")
}

/// A JOIN that is still in progress.
pub(crate) fn join_goes_on() -> Reply {
    Reply::error("TIMEOUT the node is still joining; repeat JOIN to wait for it")
}

/// A LEAVE that is still in progress.
pub(crate) fn leave_goes_on() -> Reply {
    Reply::error("TIMEOUT the membership change is not finished; repeat LEAVE to continue")
}

/// The node is sidelined, so it cannot apply what a linearizable read must see.
pub(crate) fn disk_hangs() -> Reply {
    Reply::error("CLUSTERDOWN The disk of this node hangs: use another member")
}

/// The node has not applied what a read must see, although other members have.
pub(crate) fn behind(seconds: u64) -> Reply {
    Reply::error(format!(
        "CLUSTERDOWN This node is {seconds} s behind: use another member"
    ))
}

/// No majority confirmed a linearizable read within the hold time.
pub(crate) fn no_read_quorum() -> Reply {
    Reply::error(
        "CLUSTERDOWN The cluster is down: no quorum, or this node is catching up; \
         send READONLY to read this node's own, possibly stale, data",
    )
}

/// Other reads have held the pool for the whole wait.
pub(crate) fn no_read_memory() -> Reply {
    Reply::error("TRYAGAIN other reads hold the memory that this one needs (maxmemory)")
}

/// Admission control has refused the command.
pub(crate) fn overloaded() -> Reply {
    Reply::error("TRYAGAIN the server is overloaded: the command was not executed")
}

/// The client has closed its writing side before a blocking command could look at its keys or take from
/// them. A null reply would say that they were empty.
pub(crate) fn withdrawn() -> Reply {
    Reply::error(
        "TRYAGAIN the client has closed its side of the connection: this command and those behind it \
         were not executed",
    )
}

/// The node has stopped, and its process is about to end.
pub(crate) fn stopping() -> Reply {
    Reply::error("CLUSTERDOWN This node is stopping: retry, or use another member")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_has_every_prefix_and_every_text() {
        let page = include_str!("../../docs/develop/errors.md");
        for (prefix, fate) in PREFIXES {
            let row = page
                .lines()
                .find(|line| line.starts_with("| `") && line.contains(&format!("`{prefix}")));
            let row = row.unwrap_or_else(|| panic!("{prefix} is not on the page"));
            let said = match fate {
                Fate::NotDone => ["did not happen", "nothing of the transaction happened"],
                Fate::Refused => ["changed nothing", "did not happen"],
                Fate::Unknown => ["unknown", "unknown"],
            };
            assert!(said.iter().any(|text| row.contains(text)), "{row}");
        }
        let replies = [
            cluster_down(),
            no_read_quorum(),
            disk_hangs(),
            no_cluster(),
            removed(),
            loading(),
            importing(),
            stale(),
            disk_full(),
            user_changed(),
            no_read_memory(),
            overloaded(),
            withdrawn(),
            stopping(),
            behind(16),
            leadership_changed(),
            no_majority(),
            busy_with("unlink"),
            timed_out_behind("unlink"),
            answer_lost(),
            join_goes_on(),
            leave_goes_on(),
        ];
        let (module, _) = include_str!("outcome.rs")
            .split_once("#[cfg(test)]")
            .unwrap();
        let constructors = module.matches("-> Reply {").count();
        assert_eq!(replies.len(), constructors, "an error is not listed");
        for reply in replies
            .into_iter()
            .chain([kvd_core::command::slots::try_again()])
        {
            let Reply::Error(text) = &reply else {
                panic!("{reply:?} is no error");
            };
            assert!(page.contains(&**text), "{text}");
            assert!(fate(&reply).is_some());
        }
        assert_eq!(fate(&Reply::Ok), None);
    }
}
