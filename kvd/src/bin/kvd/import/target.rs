//! The connection to the cluster, or to one shard. It follows redirects and failovers, and resends every unanswered
//! request, so all requests must be idempotent.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use kvd::env::stopwatch;
use kvd_core::address;
use kvd_core::keyspace::{KEY_BYTES_MAX, Limits};
use kvd_core::level::FEATURE_LEVEL;
use kvd_core::resp::Reply;

use super::redis::{integer, items, text};
use super::{Error, Requests, Result};
use crate::client::shards::Shard;
use crate::client::{Client, Endpoint, pause};

/// Longer than a node waits for a leader and then for a majority.
const REPLY_TIME: Duration = Duration::from_secs(20);

/// How long one request is retried.
const RETRY_TIME: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The errors after which a later attempt or another member may succeed.
const TRANSIENT: [&str; 8] = [
    "BUSY",
    "CLUSTERDOWN",
    "LOADING",
    "MASTERDOWN",
    "MOVED",
    "NOCLUSTER",
    "TIMEOUT",
    "UNKNOWN",
];

pub(super) struct Target {
    endpoint: Endpoint,
    /// Its name, if the cluster has shards.
    pub(super) shard: Option<String>,
    pub(super) limits: Limits,
    /// The cluster's feature level.
    pub(super) level: u16,
    pub(super) clock: Clock,
    /// It presents itself as a Redis Cluster.
    pub(super) is_cluster: bool,
    /// Applies to later connections.
    pub(super) reply_time: Duration,
    requests: Arc<Requests>,
    /// The members' addresses. The first is in use.
    members: VecDeque<String>,
    /// The connection, and how many of `unanswered` it has been given.
    link: Option<(Client, usize)>,
    unanswered: VecDeque<Vec<Vec<u8>>>,
}

/// The cluster's time. A wrong clock on the importer's machine must not expire keys.
#[derive(Clone, Copy)]
pub(super) struct Clock {
    origin_ms: u64,
}

impl Clock {
    pub(super) fn starting_at(now_ms: u64) -> Self {
        Clock {
            origin_ms: now_ms.saturating_sub(stopwatch().as_millis() as u64),
        }
    }

    pub(super) fn now_ms(self) -> u64 {
        self.origin_ms + stopwatch().as_millis() as u64
    }
}

/// The reply of IMPORT STATUS.
pub(super) struct Status {
    pub(super) state: String,
    pub(super) number: u64,
    pub(super) source: String,
    pub(super) sequence: u64,
    pub(super) position: String,
    pub(super) wants_cutover: bool,
    pub(super) is_vacant: bool,
}

impl Status {
    pub(super) fn is_running(&self) -> bool {
        matches!(&*self.state, "loading" | "following")
    }
}

impl Target {
    /// Learns the cluster's limits, level, time and members. A node that is unreachable now is not retried.
    pub(super) fn connect(endpoint: &Endpoint, requests: Arc<Requests>) -> Result<Self> {
        let failed =
            |error| Error::io(endpoint, error).hint("--addr names a node of the kvd cluster");
        let mut client = endpoint.connect(REPLY_TIME).map_err(failed)?;
        let mut ask = |args: &[&str]| match client.call(args).map_err(failed)? {
            Reply::Error(text) => Err(Error::refused(format!("{endpoint}: {text}"))),
            reply => Ok(reply),
        };
        let (limit, time) = (ask(&["CONFIG", "GET", "max-entry-bytes"])?, ask(&["TIME"])?);
        let number = |reply, at: usize| items(reply).get(at).and_then(integer);
        let (Some(limit @ 1..), Some(seconds), Some(micros)) =
            (number(&limit, 1), number(&time, 0), number(&time, 1))
        else {
            return Err(
                Error::refused(format!("{endpoint} is not a kvd node that can import"))
                    .hint("--addr names a node of the kvd cluster"),
            );
        };
        let clock = Clock::starting_at(seconds.saturating_mul(1000).saturating_add(micros / 1000));
        // A user who may not run INFO gets an error only if the source has data of a later level.
        let level = ask(&["INFO", "raft"])
            .ok()
            .and_then(|info| feature_level(&info));
        // This makes the node redirect the connection, which is therefore not used again.
        let slots = ask(&["CLUSTER", "SLOTS"]);
        let mut members = slots.as_ref().map_or(VecDeque::new(), members);
        members.push_front(endpoint.addr().to_owned());
        Ok(Target {
            endpoint: endpoint.clone(),
            shard: None,
            limits: Limits {
                key_bytes_max: limit.min(KEY_BYTES_MAX as u64),
                value_bytes_max: limit,
            },
            level: level.unwrap_or(FEATURE_LEVEL),
            clock,
            is_cluster: slots.is_ok(),
            reply_time: REPLY_TIME,
            requests,
            members,
            link: None,
            unanswered: VecDeque::new(),
        })
    }

    /// The same for one shard, whose members are known.
    pub(super) fn of_shard(shard: &Shard, requests: Arc<Requests>) -> Result<Self> {
        let member = shard.member().map_err(Error::unreachable)?;
        let target = Target::connect(member, requests).map_err(|error| error.at(shard.name()))?;
        let members = [member].into_iter().chain(&shard.members);
        Ok(Target {
            shard: Some(shard.name().to_owned()),
            members: members.map(|member| member.addr().to_owned()).collect(),
            ..target
        })
    }

    /// The shard's name and a colon, to begin a message with.
    pub(super) fn prefix(&self) -> String {
        (self.shard.as_ref()).map_or(String::new(), |name| format!("{name}: "))
    }

    /// The member that is in use.
    pub(super) fn member(&self) -> Endpoint {
        self.endpoint.at(&self.members[0])
    }

    pub(super) fn status(&mut self) -> Result<Status> {
        let reply = self.call(&["IMPORT", "STATUS"])?;
        let field = |name: &str| {
            let pair = items(&reply)
                .chunks_exact(2)
                .find(|pair| text(&pair[0]) == name);
            pair.map_or(&Reply::Null, |pair| &pair[1])
        };
        Ok(Status {
            state: text(field("state")),
            number: integer(field("number")).unwrap_or(0),
            source: text(field("source")).replace(char::is_control, " "),
            sequence: integer(field("sequence")).unwrap_or(0),
            position: text(field("position")),
            wants_cutover: integer(field("cutover")) == Some(1),
            is_vacant: integer(field("vacant")) == Some(1),
        })
    }

    /// Sends a request after all earlier ones have succeeded. An error reply is an error.
    pub(super) fn call(&mut self, args: &[impl AsRef<[u8]>]) -> Result<Reply> {
        self.settle(0)?;
        self.send(args);
        self.receive()
    }

    /// Sends a request whose reply [`Self::settle`] checks.
    pub(super) fn send(&mut self, args: &[impl AsRef<[u8]>]) {
        self.unanswered
            .push_back(args.iter().map(|arg| arg.as_ref().to_vec()).collect());
        if self.link.is_some() && self.transmit().is_err() {
            self.link = None;
        }
    }

    /// Waits until at most `count` requests are unanswered.
    pub(super) fn settle(&mut self, count: usize) -> Result<()> {
        while self.unanswered.len() > count {
            self.receive()?;
        }
        Ok(())
    }

    /// Gives up the unanswered requests. They may still take effect.
    pub(super) fn forget(&mut self) {
        self.link = None;
        self.unanswered.clear();
    }

    fn receive(&mut self) -> Result<Reply> {
        let deadline = stopwatch() + RETRY_TIME;
        loop {
            let problem = match self.transmit().and_then(Client::receive) {
                Ok(reply)
                    if reply
                        .error_prefix()
                        .is_some_and(|prefix| TRANSIENT.contains(&prefix)) =>
                {
                    text(&reply)
                }
                Ok(reply) => return self.answered(reply),
                Err(error) => error.to_string(),
            };
            self.requests.check_stop()?;
            if stopwatch() > deadline {
                return Err(Error::io(self.prefix() + &self.members[0], problem));
            }
            self.link = None;
            self.members.rotate_left(1);
            if let Some(leader) = redirection(&problem) {
                self.members.retain(|member| *member != leader);
                self.members.push_front(leader);
            }
            pause(RETRY_PAUSE);
        }
    }

    fn answered(&mut self, reply: Reply) -> Result<Reply> {
        self.unanswered.pop_front();
        if let Some((_, sent)) = &mut self.link {
            *sent -= 1;
        }
        match reply {
            Reply::Error(text) => Err(Error::refused(format!(
                "{}{}: {}",
                self.prefix(),
                self.members[0],
                text.trim_start_matches("ERR ")
            ))),
            reply => Ok(reply),
        }
    }

    /// Connects if necessary, and writes the requests that this connection has not had.
    fn transmit(&mut self) -> io::Result<&mut Client> {
        let (client, sent) = match &mut self.link {
            Some(link) => link,
            none => none.insert((
                self.endpoint
                    .at(&self.members[0])
                    .connect(self.reply_time)?,
                0,
            )),
        };
        for args in self.unanswered.range(*sent..) {
            client.send(args)?;
        }
        *sent = self.unanswered.len();
        client.flush()?;
        Ok(client)
    }
}

fn feature_level(info: &Reply) -> Option<u16> {
    let info = text(info);
    let (_, rest) = info.split_once("raft_feature_level:")?;
    rest.lines().next()?.parse().ok()
}

/// The addresses in a reply of CLUSTER SLOTS.
fn members(slots: &Reply) -> VecDeque<String> {
    let address = |node| match items(node) {
        [host, port, ..] => Some(address::join(&text(host), integer(port)?)),
        _ => None,
    };
    items(slots)
        .iter()
        .flat_map(items)
        .filter_map(address)
        .collect()
}

fn redirection(error: &str) -> Option<String> {
    let (_slot, addr) = error.strip_prefix("MOVED ")?.split_once(' ')?;
    let (host, port) = address::split_port(addr)?;
    Some(address::join(host, port))
}
