//! A cluster as `kvd shard` names it, and the replies of its commands.

use std::time::Duration;

use kvd::exit;
use kvd::metrics::status::ClusterStatus;
use kvd_core::address;
use kvd_core::resp::Reply;
use serde::de::DeserializeOwned;

use super::probe::is_plain_port;
use crate::client::{Cause, Cluster, Endpoint, PING_TIME, field, integer, text};
use crate::{Failed, Result};

pub(super) struct Link {
    /// What messages call the cluster.
    name: String,
    /// `None` if no member has the user's kind of port.
    cluster: Option<Cluster>,
    members: Vec<Endpoint>,
    /// The node whose `requirepass` is tried if the members refuse the login.
    sponsor: Option<Endpoint>,
}

impl Link {
    /// To the node that the user has named, with exactly that login.
    pub(super) fn to_seed(seed: &Endpoint) -> Self {
        Link::with(seed.addr(), std::slice::from_ref(seed), false)
    }

    /// `requirepass` is a setting of each node, so a new or restored cluster may need no login.
    pub(super) fn new(name: &str, members: Vec<Endpoint>) -> Self {
        Link::with(name, &members, true)
    }

    fn with(name: &str, members: &[Endpoint], may_skip_login: bool) -> Self {
        let cluster = members.split_first().map(|(first, others)| {
            let mut cluster = Cluster::new(first, others);
            // A forced move has no bound.
            cluster.reply_time = Duration::MAX;
            cluster.may_skip_login = may_skip_login;
            cluster
        });
        Link {
            name: name.to_owned(),
            cluster,
            members: members.to_vec(),
            sponsor: None,
        }
    }

    /// For a cluster that may lack the users of `seed`. All shards have the same `requirepass`, and
    /// it is the password of `default` until that user is changed.
    pub(super) fn or_requirepass_of(mut self, seed: &Endpoint) -> Self {
        self.sponsor = Some(seed.clone());
        self
    }

    /// Returns whether the members are now tried with the sponsor's `requirepass` too.
    fn add_requirepass(&mut self) -> bool {
        let ask =
            |node: Endpoint| (node.connect(PING_TIME)?).call(&["CONFIG", "GET", "requirepass"]);
        let reply = self.sponsor.take().and_then(|node| ask(node).ok());
        let password = reply.map(|reply| text(field(&reply, "requirepass")));
        let Some(password) = password.filter(|password| !password.is_empty()) else {
            return false;
        };
        let login = Endpoint::new(&self.name).or_login(None, Some(&password));
        let further = self.members.iter().map(|it| it.with_login_of(&login));
        *self = Link::new(&self.name, further.chain(self.members.clone()).collect());
        true
    }

    /// To a cluster outside the shards. What `HOST:PORT` or a URL does not say is as for `seed`.
    pub(super) fn to_outsider(seed: &Endpoint, addr: &str) -> Result<Self> {
        if !addr.contains("://") {
            let member = seed.at(host_and_port(addr)?);
            return Ok(Link::new(addr, vec![member]).or_requirepass_of(seed));
        }
        let url = Endpoint::from_url(addr).map_err(|error| Failed::line(exit::USAGE, error))?;
        let like_seed = seed.at(url.addr());
        // A TLS port must never get a password in plain text.
        let is_tls = url.is_tls() || seed.is_tls() && !is_plain_port(url.addr());
        let members = match is_tls == seed.is_tls() {
            true => vec![like_seed.with_login_of(&url), like_seed],
            false => vec![url.clone(), url.with_login_of(seed)],
        };
        Ok(Link::new(url.addr(), members).or_requirepass_of(seed))
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Finds the other members of the cluster that has answered.
    pub(super) fn discover(&mut self) {
        self.cluster.iter_mut().for_each(Cluster::discover_shard);
    }

    /// Sends a command once. An error reply is an error.
    pub(super) fn call(&mut self, args: &[impl AsRef<[u8]>]) -> Result<Reply> {
        match self.call_once(args) {
            Err(failed) if failed.cause == Cause::Login && self.add_requirepass() => {
                self.call_once(args)
            }
            reply => reply,
        }
    }

    fn call_once(&mut self, args: &[impl AsRef<[u8]>]) -> Result<Reply> {
        let name = &self.name;
        let Some(cluster) = &mut self.cluster else {
            return Err(
                Failed::refused(format!("{name} has no port for this client")).hint(
                    "add --tls if the shard has only TLS ports; omit it if it has no TLS port",
                ),
            );
        };
        (cluster.call(args)).map_err(|failed| explain(failed, name, cluster.member().addr()))
    }

    /// Sends a command whose reply is JSON.
    pub(super) fn json<T: DeserializeOwned>(&mut self, args: &[&str]) -> Result<T> {
        match self.call(args)? {
            Reply::Bulk(json) => serde_json::from_slice(&json).map_err(|_| unexpected()),
            _ => Err(unexpected()),
        }
    }

    /// The cluster's status, and the Raft address of the member that has answered.
    pub(super) fn describe(&mut self) -> Result<(ClusterStatus, String)> {
        // A restored node lists default addresses until it has announced its own. This check waits
        // for that, whatever it finds afterwards.
        match self.call(&["SHARD", "REPLACE", "CHECK"]) {
            Err(error) if error.is_transient => return Err(error),
            _ => {}
        }
        let status: ClusterStatus = self.json(&["RAFT.STATUS"])?;
        let own = status.members.iter().find(|it| it.name == status.node);
        match own.map(|member| member.raft_addr.clone()) {
            Some(raft_addr) => Ok((status, raft_addr)),
            None => Err(Failed::refused(format!("{} is in no cluster", self.name))
                .hint("start it without --no-bootstrap or --join, so that it forms its own")),
        }
    }
}

/// Checks `HOST:PORT`. The error does not quote it, since it may be a mistyped URL with a password.
pub(super) fn host_and_port(addr: &str) -> Result<&str> {
    match address::parse(addr) {
        Some((host, 1..)) if !host.is_empty() && !host.contains(['@', '/', ' ']) => Ok(addr),
        _ => Err(Failed::line(
            exit::USAGE,
            "a cluster's address is HOST:PORT, or a redis:// or rediss:// URL",
        )),
    }
}

/// Words a failure of the cluster `name`, whose member at `addr` was asked.
fn explain(mut failed: Failed, name: &str, addr: &str) -> Failed {
    let member = match addr == name {
        true => addr.to_owned(),
        false => format!("{name} at {addr}"),
    };
    match failed.cause {
        Cause::Disconnected => failed.at(member),
        Cause::Login => failed
            .at(member)
            .hint("use --password-file or --password, and --user; all shards need the same login"),
        Cause::ClusterDisabled => Failed::refused(format!("{name} runs with cluster-enabled no"))
            .hint(
                "shards need Redis Cluster clients; switch your clients first, then restart every member \
                 with --cluster-enabled yes",
            ),
        Cause::UnknownCommand => {
            Failed::refused(format!("{name} is too old for shards, or is not kvd"))
        }
        _ => {
            if failed.cause == Cause::Busy {
                failed.code = exit::LOCKED;
            }
            if let Some((_prefix, reason)) = failed.message.split_once(' ') {
                failed.message = reason.to_owned();
            }
            failed.at(name)
        }
    }
}

pub(super) fn unexpected() -> Failed {
    Failed::refused("unexpected reply; is this a kvd node?")
}

pub(super) fn number<T: TryFrom<u64>>(reply: &Reply) -> Result<T> {
    let number = integer(reply).and_then(|number| T::try_from(number).ok());
    number.ok_or_else(unexpected)
}
