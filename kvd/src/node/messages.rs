//! Requests between nodes, other than Raft's own messages.
//!
//! ```text
//! request  = kind u8 | fields        response = kind u8 | fields
//! ```
//!
//! Integers are little-endian, as in all peer messages.

use bytes::Bytes;
use kvd_core::pubsub::Message;
use kvd_core::resp::Reply;
use kvd_core::storage::Limits;

use super::judge::report::Fitness;
use super::types::JoinRequest;
use crate::metrics::command_times::CommandTimes;
use crate::metrics::status::Hang;
use crate::raft::codec::{Malformed, Reader, put_list};
use crate::raft::entry::Group;
use crate::raft::reply_codec::{put_reply, read_reply};
use crate::raft::{Member, NodeId, codec};

/// A request to another node.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Request {
    /// Append these batches, but only as the leader of `term`.
    Forward {
        term: u64,
        groups: Vec<Group>,
        /// No other batch waits for the response, so the leader may keep these queued. Needs level 12.
        may_wait: bool,
    },
    /// The client of a forwarded batch has closed its connection, or is cancelled. From release 0.6.0.
    ClientGone { sequence: u64, is_cancelled: bool },
    /// Asks the leader for a read index. The sender has not voted in a term above `term`.
    Barrier { term: u64 },
    /// Asks the member to confirm that it has not voted in a term above `term`.
    Stand { term: u64 },
    /// Asks the member to promise that it will not vote in a term above `term` for a while. Needs
    /// level 13.
    Promise { term: u64 },
    /// Asks for the member's part of the cluster status.
    Status,
    /// Asks how well the member could lead.
    Fitness,
    /// Delivers the sender's report, and asks for the receiver's. From release 0.6.0.
    Report(Box<Fitness>),
    /// Tests the link. The response repeats the padding. From release 0.6.0.
    Probe(Bytes),
    /// Reports that the sender's disk hangs, or no longer does. The sender may be unable to answer
    /// requests meanwhile.
    Hang(Option<Hang>),
    /// Adds a member.
    Join(JoinRequest),
    /// Removes a member.
    Leave { id: NodeId, name: String },
    /// Asks a node outside the cluster to adopt this cluster id and name.
    Adopt { cluster: u128, name: String },
    /// Asks for the engine's size limits.
    Limits,
    /// Asks for the member's place in the queue for turns; see `upkeep::turns`.
    Ticket(Chore),
    /// SCRIPT KILL or FUNCTION KILL, for a script that runs on the receiver.
    KillScript { function: bool },
    /// Asks the leader for the users, if their version is above `known`.
    FetchUsers { known: u64 },
    /// Delivers committed users. The response waits until a restart would replay entry `index`.
    PushUsers { index: u64, stored: Bytes },
    /// Notifies a node of its removal.
    Removed,
    /// Wait until this many members besides the leader hold an entry.
    Replicas {
        index: u64,
        wanted: u64,
        patience_ms: u64,
    },
    /// Presents the sender's incarnation and asks for the wall clock. With `member`, the response
    /// may report the sender's removal.
    Greet { member: bool },
    /// The sender has moved to these addresses.
    Announce {
        raft_addr: String,
        client_addr: String,
    },
    /// Asks for the digest that the entry at `index` requested.
    Digest { index: u64 },
    /// Transfer leadership to this member, or to the most suitable one if it is 0.
    Transfer { to: NodeId },
    /// Asks the leader for the unreachable members.
    Absent,
    /// Delivers Pub/Sub messages.
    Publish { messages: Vec<Message> },
    /// A call from another shard, or a SHARD command for the leader; see `shards::link`.
    Shard(Bytes),
}

/// Background work at which members take turns. Each kind has its own queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Chore {
    Compaction,
    /// A checkpoint, or other work of the flusher that is as short.
    Checkpoint,
}

/// The response to a request.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Response {
    /// A result for each forwarded batch. Times need level 14.
    Done(Vec<BatchResult>),
    /// The request had no effect and never will.
    Refused,
    /// The outcome is unknown.
    Unknown,
    /// The member has not voted in a higher term.
    Stands,
    /// The member has made the promise; see `lease`.
    Promised,
    /// A read is linearizable once this index is applied. `time_ms` is the leader's time.
    Barrier { index: u64, time_ms: u64 },
    /// The reply for the client.
    Reply(Reply),
    /// The node waits to be added.
    Adopted {
        id: NodeId,
        member: Member,
        level: u16,
        /// Whether the node has been a member before.
        was_member: bool,
    },
    /// The engine's size limits.
    Limits(Limits),
    /// The wall clock.
    Greeting { wall_ms: u64 },
    /// The asking node was removed.
    Removed,
    /// The member addresses known to a node that is not the leader.
    MemberAddrs(Vec<(NodeId, String)>),
    /// The members that the leader cannot reach.
    Absent(Vec<NodeId>),
    /// The messages were delivered.
    Published,
}

/// What has become of a forwarded batch.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct BatchResult {
    /// The entry that has applied it. With 0, none has, and `write::responses` defines the replies.
    pub(super) index: u64,
    pub(super) replies: Vec<Reply>,
    pub(super) times: CommandTimes,
}

impl BatchResult {
    pub(super) fn untimed(index: u64, replies: Vec<Reply>) -> Self {
        BatchResult {
            index,
            replies,
            times: CommandTimes::default(),
        }
    }
}

const FORWARD: u8 = 1;
const BARRIER: u8 = 2;
const JOIN: u8 = 3;
const LEAVE: u8 = 4;
const ADOPT: u8 = 5;
const REMOVED: u8 = 6;
const REPLICAS: u8 = 7;
const GREET: u8 = 8;
const TRANSFER: u8 = 9;
const ANNOUNCE: u8 = 10;
const DIGEST: u8 = 11;
const STAND: u8 = 12;
const ABSENT: u8 = 13;
const LIMITS: u8 = 14;
const PUBLISH: u8 = 15;
const COMPACTING: u8 = 20;
const KILL_SCRIPT: u8 = 21;
const FETCH_USERS: u8 = 26;
const PUSH_USERS: u8 = 27;
const SHARD: u8 = 30;
const HANG: u8 = 31;
const FORWARD_ALONE: u8 = 32;
const CLIENT_GONE: u8 = 33;
const REPORT: u8 = 34;
const PROBE: u8 = 35;
const PROMISE: u8 = 36;

/// [`Request::Status`] travels as a `Stand` for this term. Release 0.1.0 answers that quietly, but
/// logs a warning for each request of an unknown kind.
const STATUS_TERM: u64 = u64::MAX;

/// The same for the ticket of [`Chore::Checkpoint`], which releases before 0.4.0 do not know.
const CHECKPOINT_TERM: u64 = u64::MAX - 1;

/// The same for [`Request::Fitness`], which releases before 0.5.0 do not know.
const FITNESS_TERM: u64 = u64::MAX - 2;

const DONE: u8 = 1;
const REFUSED: u8 = 2;
const UNKNOWN: u8 = 3;
const BARRIER_AT: u8 = 4;
const REPLY: u8 = 5;
const ADOPTED: u8 = 6;
const GREETING: u8 = 7;
const MEMBER_ADDRS: u8 = 8;
const WAS_REMOVED: u8 = 9;
const STANDS: u8 = 10;
const ABSENT_ARE: u8 = 11;
const LIMITS_ARE: u8 = 12;
const PUBLISHED: u8 = 13;
const PROMISED: u8 = 14;
const DONE_WITH_TIMES: u8 = 15;

/// Writes a message's kind and the numbers that follow it.
fn put(out: &mut Vec<u8>, kind: u8, numbers: &[u64]) {
    out.push(kind);
    for number in numbers {
        out.extend_from_slice(&number.to_le_bytes());
    }
}

impl Request {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        match self {
            Request::ClientGone {
                sequence,
                is_cancelled,
            } => {
                put(&mut out, CLIENT_GONE, &[*sequence]);
                out.push(u8::from(*is_cancelled));
            }
            Request::Forward {
                term,
                groups,
                may_wait,
            } => {
                let kind = if *may_wait { FORWARD_ALONE } else { FORWARD };
                put(&mut out, kind, &[*term]);
                put_list(&mut out, groups, |out, group| group.encode(out));
            }
            Request::Barrier { term } => put(&mut out, BARRIER, &[*term]),
            Request::Stand { term } => put(&mut out, STAND, &[*term]),
            Request::Promise { term } => put(&mut out, PROMISE, &[*term]),
            Request::Fitness => put(&mut out, STAND, &[FITNESS_TERM]),
            Request::Status => put(&mut out, STAND, &[STATUS_TERM]),
            Request::Join(JoinRequest {
                name,
                raft_addr,
                voter,
            }) => {
                out.push(JOIN);
                codec::put_text(&mut out, name);
                codec::put_text(&mut out, raft_addr);
                out.push(u8::from(*voter));
            }
            Request::Leave { id, name } => {
                put(&mut out, LEAVE, &[*id]);
                codec::put_text(&mut out, name);
            }
            Request::Adopt { cluster, name } => {
                out.push(ADOPT);
                out.extend_from_slice(&cluster.to_le_bytes());
                codec::put_text(&mut out, name);
            }
            Request::Hang(hang) => {
                out.push(HANG);
                let json = serde_json::to_vec(hang).expect("plain data serializes");
                codec::put_blob(&mut out, &json);
            }
            Request::Report(fitness) => {
                out.push(REPORT);
                let json = serde_json::to_vec(fitness).expect("plain data serializes");
                codec::put_blob(&mut out, &json);
            }
            Request::Probe(padding) => {
                out.push(PROBE);
                codec::put_blob(&mut out, padding);
            }
            Request::Limits => out.push(LIMITS),
            Request::Publish { messages } => {
                out.push(PUBLISH);
                put_list(&mut out, messages, |out, message| {
                    out.push(u8::from(message.shard));
                    codec::put_blob(out, &message.channel);
                    codec::put_blob(out, &message.payload);
                });
            }
            Request::Shard(call) => {
                out.push(SHARD);
                codec::put_blob(&mut out, call);
            }
            Request::Ticket(Chore::Compaction) => out.push(COMPACTING),
            Request::Ticket(Chore::Checkpoint) => put(&mut out, STAND, &[CHECKPOINT_TERM]),
            Request::KillScript { function } => out.extend([KILL_SCRIPT, u8::from(*function)]),
            Request::Removed => out.push(REMOVED),
            Request::FetchUsers { known } => put(&mut out, FETCH_USERS, &[*known]),
            Request::PushUsers { index, stored } => {
                put(&mut out, PUSH_USERS, &[*index]);
                codec::put_blob(&mut out, stored);
            }
            Request::Absent => out.push(ABSENT),
            Request::Greet { member } => out.extend_from_slice(&[GREET, u8::from(*member)]),
            Request::Announce {
                raft_addr,
                client_addr,
            } => {
                out.push(ANNOUNCE);
                codec::put_text(&mut out, raft_addr);
                codec::put_text(&mut out, client_addr);
            }
            Request::Transfer { to } => put(&mut out, TRANSFER, &[*to]),
            Request::Digest { index } => put(&mut out, DIGEST, &[*index]),
            Request::Replicas {
                index,
                wanted,
                patience_ms,
            } => put(&mut out, REPLICAS, &[*index, *wanted, *patience_ms]),
        }
        out.into()
    }

    pub(super) fn decode(bytes: Bytes) -> Result<Self, Malformed> {
        let mut r = Reader::new(bytes);
        let request = match r.u8("request")? {
            kind @ (FORWARD | FORWARD_ALONE) => Request::Forward {
                term: r.u64("request")?,
                groups: r.list("request", Group::decode)?,
                may_wait: kind == FORWARD_ALONE,
            },
            CLIENT_GONE => Request::ClientGone {
                sequence: r.u64("request")?,
                is_cancelled: r.u8("request")? != 0,
            },
            BARRIER => Request::Barrier {
                term: r.u64("request")?,
            },
            STAND => match r.u64("request")? {
                FITNESS_TERM => Request::Fitness,
                STATUS_TERM => Request::Status,
                CHECKPOINT_TERM => Request::Ticket(Chore::Checkpoint),
                term => Request::Stand { term },
            },
            PROMISE => Request::Promise {
                term: r.u64("request")?,
            },
            JOIN => Request::Join(JoinRequest {
                name: r.text("request")?,
                raft_addr: r.text("request")?,
                voter: r.u8("request")? != 0,
            }),
            LEAVE => Request::Leave {
                id: r.u64("request")?,
                name: r.text("request")?,
            },
            ADOPT => {
                let (low, high) = (r.u64("request")?, r.u64("request")?);
                let cluster = u128::from(high) << 64 | u128::from(low);
                Request::Adopt {
                    cluster,
                    name: r.text("request")?,
                }
            }
            HANG => Request::Hang(
                serde_json::from_slice(&r.blob("request")?).or(Err(Malformed("request")))?,
            ),
            REPORT => Request::Report(
                serde_json::from_slice(&r.blob("request")?).or(Err(Malformed("request")))?,
            ),
            PROBE => Request::Probe(r.blob("request")?),
            LIMITS => Request::Limits,
            PUBLISH => {
                let messages = r.list("request", |r| {
                    Ok(Message {
                        shard: r.u8("request")? != 0,
                        // Copied, or a message queued for a slow client would pin the whole
                        // request.
                        channel: Bytes::copy_from_slice(&r.blob("request")?),
                        payload: Bytes::copy_from_slice(&r.blob("request")?),
                    })
                })?;
                Request::Publish { messages }
            }
            SHARD => Request::Shard(r.blob("request")?),
            COMPACTING => Request::Ticket(Chore::Compaction),
            KILL_SCRIPT => Request::KillScript {
                function: r.u8("request")? != 0,
            },
            REMOVED => Request::Removed,
            FETCH_USERS => Request::FetchUsers {
                known: r.u64("request")?,
            },
            PUSH_USERS => Request::PushUsers {
                index: r.u64("request")?,
                stored: r.blob("request")?,
            },
            ABSENT => Request::Absent,
            GREET => Request::Greet {
                member: r.u8("request")? != 0,
            },
            ANNOUNCE => Request::Announce {
                raft_addr: r.text("request")?,
                client_addr: r.text("request")?,
            },
            TRANSFER => Request::Transfer {
                to: r.u64("request")?,
            },
            DIGEST => Request::Digest {
                index: r.u64("request")?,
            },
            REPLICAS => Request::Replicas {
                index: r.u64("request")?,
                wanted: r.u64("request")?,
                patience_ms: r.u64("request")?,
            },
            _ => return Err(Malformed("request: unknown kind")),
        };
        r.finish("request")?;
        Ok(request)
    }
}

impl Response {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        match self {
            Response::Done(results) => {
                let has_times = results
                    .iter()
                    .any(|result| !result.times.as_nanos().is_empty());
                out.push(if has_times { DONE_WITH_TIMES } else { DONE });
                put_list(&mut out, results, |out, result| {
                    out.extend_from_slice(&result.index.to_le_bytes());
                    put_list(out, &result.replies, put_reply);
                    if has_times {
                        put_list(out, result.times.as_nanos(), |out, time| {
                            out.extend_from_slice(&time.to_le_bytes())
                        });
                    }
                });
            }
            Response::Refused => out.push(REFUSED),
            Response::Unknown => out.push(UNKNOWN),
            Response::Stands => out.push(STANDS),
            Response::Promised => out.push(PROMISED),
            Response::Absent(members) => {
                out.push(ABSENT_ARE);
                put_list(&mut out, members, |out, id| out.extend(id.to_le_bytes()));
            }
            Response::Barrier { index, time_ms } => put(&mut out, BARRIER_AT, &[*index, *time_ms]),
            Response::Reply(reply) => {
                out.push(REPLY);
                put_reply(&mut out, reply);
            }
            Response::Adopted {
                id,
                member,
                level,
                was_member,
            } => {
                put(&mut out, ADOPTED, &[*id]);
                codec::put_member(&mut out, member);
                out.extend_from_slice(&level.to_le_bytes());
                out.push(u8::from(*was_member));
            }
            Response::Limits(it) => {
                let limits = [it.key_bytes_max, it.value_bytes_max, it.batch_bytes_max];
                put(&mut out, LIMITS_ARE, &limits);
            }
            Response::Removed => out.push(WAS_REMOVED),
            Response::Published => out.push(PUBLISHED),
            Response::Greeting { wall_ms } => put(&mut out, GREETING, &[*wall_ms]),
            Response::MemberAddrs(members) => {
                out.push(MEMBER_ADDRS);
                put_list(&mut out, members, |out, (id, addr)| {
                    out.extend_from_slice(&id.to_le_bytes());
                    codec::put_text(out, addr);
                });
            }
        }
        out.into()
    }

    pub(super) fn decode(bytes: Bytes) -> Result<Self, Malformed> {
        let mut r = Reader::new(bytes);
        let response = match r.u8("response")? {
            kind @ (DONE | DONE_WITH_TIMES) => Response::Done(r.list("response", |r| {
                let mut result =
                    BatchResult::untimed(r.u64("response")?, r.list("response", read_reply)?);
                if kind == DONE_WITH_TIMES {
                    result.times = r.list("response", |r| r.u64("response"))?.into();
                }
                Ok(result)
            })?),
            REFUSED => Response::Refused,
            UNKNOWN => Response::Unknown,
            STANDS => Response::Stands,
            PROMISED => Response::Promised,
            BARRIER_AT => Response::Barrier {
                index: r.u64("response")?,
                time_ms: r.u64("response")?,
            },
            REPLY => Response::Reply(read_reply(&mut r)?),
            ADOPTED => Response::Adopted {
                id: r.u64("response")?,
                member: codec::read_member(&mut r)?,
                level: r.u16("response")?,
                was_member: r.u8("response")? != 0,
            },
            LIMITS_ARE => Response::Limits(Limits {
                key_bytes_max: r.u64("response")?,
                value_bytes_max: r.u64("response")?,
                batch_bytes_max: r.u64("response")?,
            }),
            WAS_REMOVED => Response::Removed,
            PUBLISHED => Response::Published,
            GREETING => Response::Greeting {
                wall_ms: r.u64("response")?,
            },
            ABSENT_ARE => Response::Absent(r.list("response", |r| r.u64("response"))?),
            MEMBER_ADDRS => {
                let member = |r: &mut Reader| Ok((r.u64("response")?, r.text("response")?));
                Response::MemberAddrs(r.list("response", member)?)
            }
            _ => return Err(Malformed("response: unknown kind")),
        };
        r.finish("response")?;
        Ok(response)
    }
}

/// Fuzzes the request and response decoders, and checks that decoded values round-trip.
pub(super) fn fuzz(data: &[u8]) {
    let data = Bytes::copy_from_slice(data);
    if let Ok(request) = Request::decode(data.clone()) {
        assert_eq!(Request::decode(request.encode()), Ok(request));
    }
    if let Ok(response) = Response::decode(data) {
        // NaN is not equal to itself, so compare the bytes.
        let written = response.encode();
        let again = Response::decode(written.clone()).expect("an encoded message decodes");
        assert_eq!(again.encode(), written);
    }
}

#[cfg(test)]
mod tests;
