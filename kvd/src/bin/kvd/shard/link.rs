//! A connection to whichever member of a cluster answers.

use std::io::{self, ErrorKind};
use std::time::Duration;

use kvd::exit;
use kvd::metrics::status::ClusterStatus;
use kvd_core::address;
use kvd_core::resp::Reply;
use serde::de::DeserializeOwned;

use super::error::{Error, Result};
use crate::client::{Client, Endpoint};

/// A node that does not answer PING in this time is hung. Any other reply may take as long as the
/// node answers that, since a forced move has no bound.
pub(super) const PING_TIME: Duration = Duration::from_secs(3);

pub(super) struct Link {
    /// What messages call the cluster.
    name: String,
    /// The first is the one to try next, or the one that is connected.
    members: Vec<Endpoint>,
    /// Whether a member that refuses the login is tried without one. `requirepass` is a setting of
    /// each node, so a new or restored cluster may lack it.
    may_skip_login: bool,
    client: Option<Client>,
}

impl Link {
    /// To the node that the user has named, with exactly that login.
    pub(super) fn to_seed(seed: &Endpoint) -> Self {
        Link {
            may_skip_login: false,
            ..Link::new(seed.addr(), vec![seed.clone()])
        }
    }

    pub(super) fn new(name: &str, members: Vec<Endpoint>) -> Self {
        Link {
            name: name.to_owned(),
            members,
            may_skip_login: true,
            client: None,
        }
    }

    /// To a cluster outside the shards. What `HOST:PORT` or a URL does not say is as for `seed`.
    pub(super) fn to_outsider(seed: &Endpoint, addr: &str) -> Result<Self> {
        if !addr.contains("://") {
            return Ok(Link::new(addr, vec![seed.at(host_and_port(addr)?)]));
        }
        let url = Endpoint::from_url(addr).map_err(|error| Error::new(exit::USAGE, error))?;
        let like_seed = seed.at(url.addr());
        let members = match url.is_tls() == seed.is_tls() {
            true => vec![like_seed.with_login_of(&url), like_seed],
            false => vec![url.clone(), url.with_login_of(seed)],
        };
        Ok(Link::new(url.addr(), members))
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Sends a command. An error reply is an error, and a transient one moves on to the next member.
    pub(super) fn call(&mut self, args: &[&str]) -> Result<Reply> {
        let mut client = self.client.take().map_or_else(|| self.connect(), Ok)?;
        let error = match exchange(&mut client, &self.members[0], args) {
            Ok(Reply::Error(text)) => refusal(&self.name, &text),
            Ok(reply) => {
                self.client = Some(client);
                return Ok(reply);
            }
            Err(error) => self.failure(&error),
        };
        if error.is_transient {
            self.members.rotate_left(1);
        }
        Err(error)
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
            None => Err(Error::refused(format!("{} is in no cluster", self.name))
                .hint("start it without --no-bootstrap or --join, so that it forms its own")),
        }
    }

    fn connect(&mut self) -> Result<Client> {
        let mut failure = Error::refused(format!("{} has no port for this client", self.name))
            .hint(
                "use --tls for shards that have only TLS ports, and only for those that have one",
            );
        for _ in 0..self.members.len() {
            let member = &self.members[0];
            let greeted = greet(member).or_else(|error| match error.kind() {
                ErrorKind::PermissionDenied if self.may_skip_login => {
                    greet(&anonymous(member)).or(Err(error))
                }
                _ => Err(error),
            });
            match greeted {
                Ok(client) => return Ok(client),
                Err(error) => failure = self.failure(&error),
            }
            self.members.rotate_left(1);
        }
        Err(failure)
    }

    fn failure(&self, error: &io::Error) -> Error {
        let message = match self.members[0].addr() {
            addr if addr == self.name => format!("{addr}: {error}"),
            addr => format!("{} at {addr}: {error}", self.name),
        };
        match error.kind() {
            ErrorKind::PermissionDenied => Error::refused(message).hint(
                "use --password-file or --password, and --user; all shards need the same login",
            ),
            _ => Error::unavailable(message),
        }
    }
}

/// Checks `HOST:PORT`. The error does not quote it, since it may be a mistyped URL with a password.
pub(super) fn host_and_port(addr: &str) -> Result<&str> {
    match address::parse(addr) {
        Some((host, 1..)) if !host.is_empty() && !host.contains(['@', '/', ' ']) => Ok(addr),
        _ => Err(Error::new(
            exit::USAGE,
            "a cluster's address is HOST:PORT, or a redis:// or rediss:// URL",
        )),
    }
}

fn anonymous(member: &Endpoint) -> Endpoint {
    member.with_login_of(&Endpoint::new(member.addr()))
}

fn greet(member: &Endpoint) -> io::Result<Client> {
    let mut client = member.connect(PING_TIME)?;
    match client.call(&["PING"])? {
        Reply::Error(text) if text.starts_with("NOAUTH") || text.starts_with("DENIED") => {
            Err(io::Error::new(ErrorKind::PermissionDenied, text))
        }
        _ => Ok(client),
    }
}

fn exchange(client: &mut Client, member: &Endpoint, args: &[&str]) -> io::Result<Reply> {
    // A refusal is a sign of life too.
    let is_alive = || greet(&anonymous(member)).err().is_none_or(is_denial);
    client.send(args)?;
    loop {
        match client.receive() {
            Err(error) if error.kind() == ErrorKind::TimedOut && is_alive() => {}
            received => return received,
        }
    }
}

fn is_denial(error: io::Error) -> bool {
    error.kind() == ErrorKind::PermissionDenied
}

fn refusal(name: &str, text: &str) -> Error {
    let (prefix, reason) = text.split_once(' ').unwrap_or((text, text));
    let message = format!("{name}: {reason}");
    match prefix {
        "TRYAGAIN" | "TIMEOUT" | "UNKNOWN" | "CLUSTERDOWN" | "NOCLUSTER" | "LOADING" => {
            Error::unavailable(message)
        }
        "BUSY" => Error::new(exit::LOCKED, message).transient(),
        _ if reason.contains("cluster support disabled") => {
            Error::refused(format!("{name} runs with cluster-enabled no")).hint(
                "shards need Redis Cluster clients; once yours are, restart every member with \
                 --cluster-enabled yes",
            )
        }
        _ if reason.starts_with("unknown command") => {
            Error::refused(format!("{name} is too old for shards, or is not kvd"))
        }
        _ => Error::refused(message),
    }
}

pub(super) fn unexpected() -> Error {
    Error::refused("unexpected reply; is this a kvd node?")
}

/// A value in a reply of names and values.
pub(super) fn field<'r>(reply: &'r Reply, name: &str) -> Result<&'r Reply> {
    let mut pairs = items(reply)?.chunks_exact(2);
    let pair = pairs.find(|pair| matches!(&pair[0], Reply::Bulk(found) if found == name));
    pair.map(|pair| &pair[1]).ok_or_else(unexpected)
}

pub(super) fn items(reply: &Reply) -> Result<&[Reply]> {
    match reply {
        Reply::Array(items) => Ok(items),
        _ => Err(unexpected()),
    }
}

pub(super) fn number<T: TryFrom<i64>>(reply: &Reply) -> Result<T> {
    match reply {
        Reply::Int(number) => T::try_from(*number).map_err(|_| unexpected()),
        _ => Err(unexpected()),
    }
}

pub(super) fn text(reply: &Reply) -> Result<String> {
    match reply {
        Reply::Bulk(bytes) => Ok(String::from_utf8_lossy(bytes).into_owned()),
        _ => Err(unexpected()),
    }
}
