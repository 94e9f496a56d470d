//! The members that a node lists, to which a subcommand can turn when that node fails.

use kvd::exit;
use kvd::metrics::status::ClusterStatus;
use kvd_core::address;
use kvd_core::resp::Reply;

use super::{Cause, Endpoint, REPLY_TIME, accepted, disconnected, integer, items, text};
use crate::{Failed, Result};

#[derive(Default)]
pub(super) struct Roster {
    command: &'static [&'static str],
    /// The id and the client address of each.
    pub(super) members: Vec<(String, String)>,
}

impl Roster {
    pub(super) fn of_all_shards(node: &Endpoint) -> Result<Self> {
        Roster::ask(node, &["CLUSTER", "SLOTS"])
    }

    /// This needs neither cluster mode nor a leader, but has no TLS ports.
    pub(super) fn of_own_shard(node: &Endpoint) -> Result<Self> {
        Roster::ask(node, &["RAFT.STATUS"])
    }

    /// Fails unless `node` lists one of these members too. An announced address may lead to another
    /// server from here, as when the first node was reached through a tunnel.
    ///
    /// `node` gets the login, since the user's cluster has named it. It may not name a further one.
    pub(super) fn confirm(&self, node: &Endpoint) -> Result {
        let theirs = Roster::ask(node, self.command).map_err(|mut failed| {
            if let Cause::Redirected(_) = failed.cause {
                failed.cause = Cause::Unavailable;
            }
            failed.transient()
        })?;
        let is_known = |id: &String| self.members.iter().any(|(known, _)| known == id);
        match theirs.members.iter().any(|(id, _)| is_known(id)) {
            true => Ok(()),
            false => Err(Failed::new(exit::IO, "it is in another cluster").transient()),
        }
    }

    /// The connection is not used again, since CLUSTER SLOTS makes the node redirect it.
    fn ask(node: &Endpoint, command: &'static [&'static str]) -> Result<Self> {
        let reply = (node.connect(REPLY_TIME)).and_then(|mut client| client.call(command));
        let mut members: Vec<_> = match &accepted(reply.map_err(disconnected)?)? {
            Reply::Bulk(json) => {
                let status = serde_json::from_slice::<ClusterStatus>(json);
                let members = status.into_iter().flat_map(|status| status.members);
                members.map(|it| (it.id, it.client_addr)).collect()
            }
            ranges => (items(ranges).iter().flat_map(items))
                .filter_map(member)
                .collect(),
        };
        members.sort();
        members.dedup();
        Ok(Roster { command, members })
    }
}

/// A node in a range of CLUSTER SLOTS.
fn member(node: &Reply) -> Option<(String, String)> {
    match items(node) {
        [host, port, id, ..] => Some((text(id), address::join(&text(host), integer(port)?))),
        _ => None,
    }
}
