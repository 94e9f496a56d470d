//! PUBSUB, which both scripts and connections answer from the node's subscriptions.

use kvd_core::command::session::effect::Topics;
use kvd_core::pubsub::Family;
use kvd_core::resp::Reply;

use crate::push::Audience;

pub(crate) fn pubsub_reply(what: Topics, audience: &Audience) -> Reply {
    let topics = &audience.topics;
    match what {
        Topics::Names { family, pattern } => {
            let names = topics.names(family, pattern.as_deref());
            Reply::Array(names.into_iter().map(Reply::Bulk).collect())
        }
        Topics::Subscribers { family, names } => {
            let pairs = names.into_iter().flat_map(|name| {
                let count = topics.subscribers(family, &name);
                [Reply::Bulk(name), Reply::Int(count as i64)]
            });
            Reply::Array(pairs.collect())
        }
        Topics::Patterns => Reply::Int(topics.count(Family::Pattern) as i64),
    }
}
