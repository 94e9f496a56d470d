//! Messages that return to the client's connection with their script's reply.
//!
//! The leader usually publishes a script's messages at apply, which keeps them in the order of the log.
//! They would then overtake an earlier PUBLISH of the same transaction, which the connection performs
//! afterwards. A transaction cannot be cut, so there the logged reply is
//!
//! ```text
//! push [ encoded reply, (is for a shard, channel, payload)* ]
//! ```
//!
//! No script can give a push reply. Its own reply stays encoded, since it may have the greatest depth.
//!
//! The leader answers a forwarded batch with such a transaction only after its earlier messages have
//! reached the follower (see `node::write::forwarded`).

use kvd_core::pubsub::Message;
use kvd_core::resp::Reply;

use crate::raft::codec::Reader;
use crate::raft::reply_codec::{put_reply, read_reply};

pub(super) fn attach(reply: Reply, messages: Vec<Message>) -> Reply {
    if messages.is_empty() {
        return reply;
    }
    let mut encoded = Vec::new();
    put_reply(&mut encoded, &reply);
    let mut parts = vec![Reply::Bulk(encoded.into())];
    for message in messages {
        parts.push(Reply::Bool(message.shard));
        parts.push(Reply::Bulk(message.channel));
        parts.push(Reply::Bulk(message.payload));
    }
    Reply::Push(parts)
}

/// Undoes [`attach`]. Any other reply has no messages.
#[inline]
pub(crate) fn detach(reply: Reply) -> (Reply, Vec<Message>) {
    match &reply {
        Reply::Push(parts) => decode(parts).unwrap_or((reply, Vec::new())),
        _ => (reply, Vec::new()),
    }
}

/// Whether a reply is an error once its messages are detached.
#[inline]
pub(crate) fn is_error(reply: &Reply) -> bool {
    match reply {
        Reply::Push(parts) => decode(parts).is_some_and(|(own, _)| own.is_error()),
        _ => reply.is_error(),
    }
}

fn decode(parts: &[Reply]) -> Option<(Reply, Vec<Message>)> {
    let [Reply::Bulk(encoded), fields @ ..] = parts else {
        return None;
    };
    let messages = fields.chunks(3).map(|fields| match fields {
        [
            Reply::Bool(shard),
            Reply::Bulk(channel),
            Reply::Bulk(payload),
        ] => Some(Message {
            shard: *shard,
            channel: channel.clone(),
            payload: payload.clone(),
        }),
        _ => None,
    });
    let reply = read_reply(&mut Reader::new(encoded.clone())).ok()?;
    Some((reply, messages.collect::<Option<_>>()?))
}
