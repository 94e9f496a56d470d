//! Calls between shards.
//!
//! They use the peer port, whose handshake proves the cluster secret and the caller's cluster id. A
//! step also names the cluster that it is meant for, since addresses are reused.

use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kvd_core::command::session::shard::Request as Command;
use kvd_core::level::HISTORY_LEVEL;
use kvd_core::lock::Locked as _;
use kvd_core::resp::{Reply, refusal};
use kvd_core::shards::{Definitions, Holdings, Map, Member, Shard, ShardId, Step, Stock};
use kvd_core::wire::{Appended, Wire};
use kvd_core::{wire_enum, wire_struct};
use tokio::time::{Instant, sleep, timeout_at};

use super::{Outcome, RETRY_AFTER, ShardNode, reason};
use crate::node::messages::{Request, Response};
use crate::raft::transport::{CallError, RefusalCode};
use crate::routing::{Digests, Report};

/// The least speed of a copy that is assumed, in cost per second.
pub(super) const RATE_MIN: u64 = 1 << 20;

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Call {
    /// The reply is an encoded [`Description`].
    Describe(Question),
    /// A step for this cluster. `Ready` comes with the digest that the copy must have.
    Step(u128, Step, Option<u128>),
    /// From a follower of the same cluster.
    Command(Command),
    /// The reply is an encoded [`Definitions`].
    FetchDefinitions,
    /// Tells this cluster, which has no shards, that it has the address of that shard of the map.
    Displace(u128, ShardId, Map),
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Question {
    /// Of the caller's map. The answer has a map only if it differs.
    pub(super) fingerprint: u64,
    /// For the other shard to learn.
    pub(super) map: Option<Map>,
    pub(super) depth: Depth,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Depth {
    /// What the member knows without asking another.
    Local,
    /// After a read barrier, with [`Capacity`].
    Current,
    /// Also with [`Contents`].
    Full,
}

/// A cluster's answer. A later version may append fields.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Description {
    pub(super) report: Report,
    pub(super) members: Vec<Member>,
    /// Its set of shards, and its id there.
    pub(super) place: Option<(u128, ShardId)>,
    /// It is a restored copy of that shard, or is otherwise fenced until it replaces it.
    pub(super) is_copy: bool,
    pub(super) map: Option<Map>,
    /// `None` without a quorum.
    pub(super) capacity: Option<Capacity>,
    pub(super) contents: Option<Contents>,
    /// `None` from 0.3.0.
    pub(super) standing: Appended<Standing>,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Standing {
    pub(super) level: u64,
    /// Why it serves no keys.
    pub(super) fence: Option<String>,
    /// Every other shard has answered this member since its start, and none has fenced it.
    pub(super) has_heard_all: bool,
    /// With the contents: what a copy brings, or the doubted slots of a shard that serves.
    pub(super) stock: Option<Stock>,
    pub(super) digests: Digests,
}

impl Description {
    pub(super) fn is_from_leader(&self) -> bool {
        self.report.leader == Some(self.report.reporter)
    }

    pub(super) fn has_move_to(&self, id: ShardId) -> bool {
        (self.report.moving).is_some_and(|(phase, (_, peer))| phase.is_outgoing() && peer == id)
    }

    pub(super) fn keeps_history(&self) -> bool {
        (self.standing.0.as_ref()).is_some_and(|it| it.level >= HISTORY_LEVEL.into())
    }

    /// Only an answer with the map tells.
    pub(super) fn is_stand_in(&self) -> bool {
        self.map.as_ref().is_some_and(Map::is_of_stand_in)
    }

    pub(super) fn stock(&self) -> Option<&Stock> {
        self.standing.0.as_ref()?.stock.as_ref()
    }

    /// Whether it is from a cluster without shards that has both addresses of `member`, so that the
    /// clients of that member reach it.
    fn is_in_place_of(&self, member: &Member) -> bool {
        let has_port = |own: &Member| {
            let is_same = |tls| own.client_addr(tls) == member.client_addr(tls);
            [false, true]
                .into_iter()
                .any(|tls| own.client_addr(tls).is_some() && is_same(tls))
        };
        let own = self.members.iter().find(|it| it.id == self.report.reporter);
        self.place.is_none() && self.standing.0.is_some() && own.is_some_and(has_port)
    }
}

/// What a source checks before it moves slots to a shard.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Capacity {
    pub(super) level: u64,
    pub(super) time_ms: u64,
    pub(super) key_bytes_max: u64,
    pub(super) value_bytes_max: u64,
    /// Free disk space above the floor.
    pub(super) spare_bytes: u64,
    /// The digest of its function libraries.
    pub(super) libraries: u128,
    pub(super) is_importing: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Contents {
    /// Why it cannot become a new shard.
    pub(super) occupied: Option<String>,
    pub(super) holdings: Holdings,
    pub(super) login: DefaultLogin,
}

/// Where a member's `default` user has its password from.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct DefaultLogin {
    /// The digest of its `requirepass`.
    pub(super) requirepass: Option<Bytes>,
    /// The cluster stores that user, so `requirepass` is ignored.
    pub(super) is_stored: bool,
}

impl DefaultLogin {
    /// Checks a cluster that is to serve this one's clients. A shard receives the stored users, but
    /// `requirepass` is a setting of its own nodes.
    pub(super) fn admits(&self, new: &DefaultLogin) -> Result<(), &'static str> {
        match (&self.requirepass, &new.requirepass) {
            _ if self.is_stored => Ok(()),
            _ if new.is_stored => Err("it stores a default user, and the other shards do not"),
            (own, theirs) if own == theirs => Ok(()),
            (_, None) => Err("it has no requirepass; all shards need the same one"),
            _ => Err("it has another requirepass; all shards need the same one"),
        }
    }
}

wire_enum!(Call { 1 => Describe(question), 2 => Step(to, step, digest), 3 => Command(command), 4 => FetchDefinitions, 5 => Displace(to, id, map) });
wire_enum!(Depth { 1 => Local, 2 => Current, 3 => Full });
wire_struct!(Question {
    fingerprint,
    map,
    depth
});
wire_struct!(Description {
    report,
    members,
    place,
    is_copy,
    map,
    capacity,
    contents,
    standing
});
wire_struct!(Standing {
    level,
    fence,
    has_heard_all,
    stock,
    digests
});
wire_struct!(Capacity {
    level,
    time_ms,
    key_bytes_max,
    value_bytes_max,
    spare_bytes,
    libraries,
    is_importing
});
wire_struct!(Contents {
    occupied,
    holdings,
    login
});
wire_struct!(DefaultLogin {
    requirepass,
    is_stored
});

impl Call {
    pub(super) fn into_request(self) -> Request {
        Request::Shard(self.encode().into())
    }
}

impl Question {
    /// One that tells nothing, and gets the map.
    pub(super) fn bare(depth: Depth) -> Self {
        Question {
            fingerprint: 0,
            map: None,
            depth,
        }
    }
}

impl ShardNode {
    /// How long the target may take for a step on this much data, while writers wait.
    pub(super) fn patience(&self, cost: u64) -> Duration {
        (self.core.settings.hold / 2).max(self.core.peer_timeout())
            + Duration::from_secs_f64(cost as f64 / RATE_MIN as f64)
    }

    /// Waits for the resolver before a first contact, since a call has no time for a slow one.
    pub(super) async fn look_up(&self, addrs: impl IntoIterator<Item = &String>) {
        let mut look_ups = Vec::new();
        for addr in addrs {
            look_ups.push(self.core.env.net.look_up(addr));
        }
        futures_util::future::join_all(look_ups).await;
    }

    /// Sends an encoded request to whichever node is at `addr`. The error says why there is no reply.
    async fn call(&self, addr: &str, request: Bytes, patience: Duration) -> Result<Reply, String> {
        match self.core.peers.call(0, addr, request, patience).await {
            Ok(response) => match Response::decode(response) {
                Ok(Response::Reply(reply)) => Ok(reply),
                _ => Err("its version of kvd is too old for shards".to_owned()),
            },
            Err(CallError::Refused(refusal)) if refusal.code == RefusalCode::Auth => {
                Err("it does not have this cluster's secret (--cluster-secret-file)".to_owned())
            }
            Err(CallError::Refused(refusal)) => Err(refusal.text),
            Err(CallError::NotSent(cause) | CallError::Lost(cause)) => Err(cause),
        }
    }

    pub(super) async fn describe(
        &self,
        addr: &str,
        question: &Question,
    ) -> Result<Description, String> {
        let request = Call::Describe(question.clone()).into_request().encode();
        // The other side may wait for its quorum, and commit the map.
        let rounds =
            1 + u32::from(question.depth > Depth::Local) + u32::from(question.map.is_some());
        decoded(
            self.call(addr, request, rounds * self.core.peer_timeout())
                .await?,
        )
    }

    pub(super) async fn definitions_from(&self, addr: &str) -> Result<Definitions, String> {
        let request = Call::FetchDefinitions.into_request().encode();
        decoded(
            self.call(addr, request, self.core.settings.write_timeout)
                .await?,
        )
    }

    /// Asks a shard, if possible its leader, and records the answer.
    pub(super) async fn sight(
        &self,
        shard: &Shard,
        question: &Question,
    ) -> Result<Description, String> {
        let strangers = Mutex::new(Vec::new());
        let ask = async |member: &Member| {
            let answer = self.describe(&member.raft_addr, question).await?;
            let is_shard = answer.report.cluster == shard.cluster;
            self.routing().note_address(member.id, is_shard);
            if answer.is_in_place_of(member) {
                let stranger = (member.raft_addr.clone(), answer.report.cluster);
                strangers.locked().push(stranger);
            }
            if is_shard {
                return Ok(answer);
            }
            // The member's name may have another address by the next call.
            self.core.peers.redial(0, &member.raft_addr);
            // It may be that shard's replacement, and know of this shard's.
            answer.map.iter().for_each(|map| self.judge_succession(map));
            Err(format!("another cluster answers at {}", member.raft_addr))
        };
        let contacts = self.routing().contacts(shard);
        let mut best = Err("it has no members".to_owned());
        let from_leader = Description::is_from_leader;
        // The others are asked only if the first is not the leader.
        for members in [contacts.get(..1), contacts.get(1..)].into_iter().flatten() {
            let mut answers = FuturesUnordered::new();
            for member in members {
                answers.push(ask(member));
            }
            while !best.as_ref().is_ok_and(from_leader)
                && let Some(answer) = answers.next().await
            {
                let rank = |answer: &Result<Description, String>| {
                    let answer = answer.as_ref().ok()?;
                    Some((
                        from_leader(answer),
                        answer.report.term,
                        answer.report.leader.is_some(),
                    ))
                };
                if rank(&answer) >= rank(&best) {
                    best = answer;
                }
            }
        }
        let report = best.as_ref().ok().map(|answer| answer.report.clone());
        let standing = best.as_ref().ok().and_then(|it| it.standing.0.as_ref());
        let fence = standing.and_then(|it| it.fence.clone());
        let digests = standing.map(|it| it.digests);
        self.routing().record(shard, report, fence, digests);
        // While the shard has a member left, that member deals with one on an empty disk.
        if !best.as_ref().is_ok_and(|answer| answer.place.is_some()) {
            let strangers = std::mem::take(&mut *strangers.locked());
            for (addr, cluster) in strangers {
                Box::pin(self.displace(shard, &addr, cluster)).await;
            }
        }
        best
    }

    /// Has the cluster fence itself that answers in the place of a member of `shard`.
    async fn displace(&self, shard: &Shard, addr: &str, cluster: u128) {
        // Only a shard that serves is known to be up to date about the addresses.
        let table = self.routing().shared().filter(|it| {
            let is_current = it.state.others().any(|other| other == shard);
            is_current && it.fence.is_none() && !it.is_checking() && !it.state.is_removed()
        });
        if let Some(table) = table.filter(|_| self.leads()) {
            let call = Call::Displace(cluster, shard.id, table.state.map.clone());
            let (request, patience) = (call.into_request().encode(), self.core.peer_timeout());
            // The next contact tries again.
            drop(self.call(addr, request, patience).await);
        }
    }

    /// Has another shard apply a step, and repeats it until there is an outcome or `patience` ends.
    pub(super) async fn send(
        &self,
        shard: &Shard,
        step: Step,
        digest: Option<u128>,
        patience: Duration,
    ) -> Outcome {
        let request = Call::Step(shard.cluster, step, digest)
            .into_request()
            .encode();
        let mut deadline = Instant::now() + patience;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let cause = match self.contact(shard) {
                Some(member) => match self.call(&member.raft_addr, request.clone(), left).await {
                    Ok(reply) if !reply.is_error() => return Ok(()),
                    Ok(reply) if is_final(&reply) => return Err(reply),
                    Ok(reply) => reason(&reply).to_owned(),
                    Err(cause) => cause,
                },
                None => "it has no members".to_owned(),
            };
            // The time for a large step is no reason to wait longer for a shard that is down.
            deadline = deadline.min(Instant::now() + self.patience(0));
            sleep(RETRY_AFTER).await;
            let question = self.question(shard, Depth::Local);
            drop(timeout_at(deadline, self.sight(shard, &question)).await);
            if Instant::now() >= deadline {
                return refusal(format!("TRYAGAIN {} does not answer: {cause}", shard.name));
            }
        }
    }

    /// The member that has answered last. That is the leader if this node reaches it, and any other
    /// member passes a step on.
    fn contact<'s>(&self, shard: &'s Shard) -> Option<&'s Member> {
        let reporter = self.routing().sighting(shard).map(|it| it.report.reporter);
        let contacts = self.routing().contacts(shard).into_iter();
        contacts.min_by_key(|member| Some(member.id) != reporter)
    }
}

fn decoded<T: Wire>(reply: Reply) -> Result<T, String> {
    match reply {
        Reply::Bulk(bytes) => T::take(&mut &bytes[..]).ok_or("a malformed answer".into()),
        error => Err(reason(&error).to_owned()),
    }
}

/// Whether the other shard has refused a step, rather than failed to commit it.
fn is_final(error: &Reply) -> bool {
    matches!(error.error_prefix(), Some("ERR" | "TRYAGAIN" | "MISCONF"))
}

/// Checks that the decoders survive any input, and that what they accept is encoded the same again.
pub(in crate::node) fn fuzz_calls(data: &[u8]) {
    if let Some(call) = Call::decode(data) {
        assert_eq!(Call::decode(&call.encode()), Some(call));
    }
    if let Some(answer) = Description::decode(data) {
        assert_eq!(Description::decode(&answer.encode()), Some(answer));
    }
}
