//! Divides the limit on open files between clients and the node's own needs.
//!
//! A log or an engine that cannot open a file stops the node. So every use that outsiders can
//! drive up has a cap, and clients get only the descriptors that remain.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Standard streams, runtimes, listeners, locks, snapshot files and a client being rejected.
const FIXED: usize = 40;

/// The connections that each member keeps to each other one, for its reports and its probes.
const WATCHDOG_CONNECTIONS: usize = 2;

/// The leader's connections to each member: the watchdog's, and those for entries, heartbeats and
/// requests.
const LEADER_CONNECTIONS: usize = WATCHDOG_CONNECTIONS + 3;

const INBOUND_PEERS_MAX: usize = 512;

/// Raises the process's soft limit on open files to its hard limit. Call it before starting a node.
pub fn raise_descriptor_limit() {
    let limit = getrlimit(Resource::Nofile);
    let current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current, ..limit }) {
        tracing::warn!(%error, limit = limit.current, "failed to raise the limit on open files");
    }
}

/// The shares of a limit on open files.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DescriptorBudget {
    limit: usize,
}

impl DescriptorBudget {
    pub(crate) fn current() -> Self {
        let limit = getrlimit(Resource::Nofile).current;
        let limit = limit.and_then(|limit| usize::try_from(limit).ok());
        DescriptorBudget {
            limit: limit.unwrap_or(usize::MAX),
        }
    }

    /// The most connections that the Raft port accepts, given the number of other members. Their
    /// watchdogs come on top, so that they take no room from Raft, requests and other shards.
    pub(crate) fn inbound_peers(self, others: usize) -> usize {
        ((self.limit / 16).max(16) + WATCHDOG_CONNECTIONS * others).min(INBOUND_PEERS_MAX)
    }

    /// The reserve for connections from and to peers.
    fn peers(self) -> usize {
        let inbound = self.inbound_peers(0);
        inbound + inbound.min(128)
    }

    /// How many descriptors a leader of so many other members can need beyond the reserve.
    pub(crate) fn peer_shortfall(self, others: usize) -> usize {
        (self.inbound_peers(others) + LEADER_CONNECTIONS * others).saturating_sub(self.peers())
    }

    /// The most connections on the HTTP port. They come out of the clients' share.
    pub(crate) fn http_connections(self) -> usize {
        (self.limit / 16).clamp(8, 256)
    }

    /// For files that a compaction is writing, purged files that are being deleted, and a log that
    /// waits for a checkpoint.
    pub(crate) fn slack(self) -> usize {
        (self.limit / 32).min(256)
    }

    /// The largest reserve for the log. A purge threshold meant as "never" must not lock clients out.
    pub(crate) fn log_chunks_max(self) -> usize {
        self.limit / 4
    }

    /// The most clients, given the most chunk files that the log keeps open. It is at least
    /// one, so that an operator can connect.
    pub(crate) fn clients(self, log_chunks: usize) -> usize {
        // The fjall plugin sizes its cache of open tables by the same rule.
        let engine = (self.limit / 8).min(512);
        let slack = self.slack();
        let log = log_chunks.min(self.log_chunks_max());
        let reserved = FIXED + self.peers() + engine + slack + log;
        self.limit.saturating_sub(reserved).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_grows_with_the_limit_and_the_log() {
        let clients = |limit, log_chunks| DescriptorBudget { limit }.clients(log_chunks);
        assert_eq!(clients(32, 68), 1);
        assert_eq!(clients(256, 68), 80);
        assert_eq!(clients(1024, 68), 628);
        assert_eq!(clients(1024, usize::MAX), 440);
        assert_eq!(clients(11_516, 68), 10_000);
    }
}
