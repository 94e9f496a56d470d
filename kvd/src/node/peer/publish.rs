//! Forwards Pub/Sub messages to the other members, and those of PUBLISH also to the other shards.
//!
//! As in Redis Cluster, messages are not logged: delivery is at most once, and an unreachable
//! member misses them. The messages of one connection arrive in order.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use derive_new::new;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kvd_core::lock::Locked as _;
use kvd_core::pubsub::Message;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout};

use crate::node::core::{AskError, Core};
use crate::node::messages::Request;
use crate::push::Audience;
use crate::raft::{Member, NodeId};
use crate::routing::Routing;

/// The size limit of one request, unless a single message is larger.
const REQUEST_BYTES_MAX: usize = 1 << 20;

/// The size limit of a member's outbox is that of a subscriber, within these bounds. Further messages
/// are dropped.
const WAITING_BYTES_MIN: usize = 32 << 20;
const WAITING_BYTES_MAX: usize = 1 << 30;

/// The request timeout. The transport detects a dead member sooner.
const PATIENCE: Duration = Duration::from_secs(30);

/// The delay before an unsent request is retried.
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// Sends the messages that are published on this node to the others.
#[derive(new)]
pub(in crate::node) struct Publisher {
    core: Arc<Core>,
    audience: Arc<Audience>,
    routing: Arc<Routing>,
    /// Those that are not in the outboxes yet.
    #[new(default)]
    messages: Mutex<Vec<Message>>,
    /// The callers of [`Publisher::flush`] that are not in the outboxes yet.
    #[new(default)]
    flushes: Mutex<Vec<(NodeId, oneshot::Sender<()>)>>,
    #[new(default)]
    wake: Notify,
}

impl Publisher {
    pub(in crate::node) fn add(&self, message: Message) {
        let mut messages = self.messages.locked();
        messages.push(message);
        if messages.len() == 1 {
            self.wake.notify_one();
        }
    }

    /// Waits until `member` has delivered the messages that were added so far, or has missed them. A
    /// member that is far behind is not waited for beyond the peer timeout.
    pub(in crate::node) async fn flush(&self, member: NodeId) {
        let (waiter, flushed) = oneshot::channel();
        self.flushes.locked().push((member, waiter));
        self.wake.notify_one();
        // The waiter is dropped when no earlier message is left.
        drop(timeout(self.core.peer_timeout(), flushed).await);
    }

    fn take(&self) -> Vec<Message> {
        std::mem::take(&mut *self.messages.locked())
    }
}

/// The messages queued for one member.
#[derive(Default)]
struct Outbox {
    messages: Vec<Message>,
    bytes: usize,
    /// The number of messages in flight. The next request waits for them, so that the order is kept.
    sending: usize,
    /// The number of messages whose requests have ended.
    sent: usize,
    /// Each waiter is dropped when `sent` reaches its number.
    flushes: Vec<(usize, oneshot::Sender<()>)>,
    /// Messages were dropped since the outbox was last empty.
    losing: bool,
}

impl Outbox {
    fn add(&mut self, message: &Message, member: &str, bytes_max: usize) {
        let bytes = message.bytes();
        if self.bytes > 0 && self.bytes + bytes > bytes_max {
            if !std::mem::replace(&mut self.losing, true) {
                tracing::warn!(%member, "dropping published messages: the member is too slow");
            }
            return;
        }
        self.bytes += bytes;
        self.messages.push(message.clone());
    }

    /// Takes the messages of the next request.
    fn take(&mut self) -> Vec<Message> {
        let (mut bytes, mut count) = (0, 0);
        for message in &self.messages {
            if count > 0 && bytes + message.bytes() > REQUEST_BYTES_MAX {
                break;
            }
            (bytes, count) = (bytes + message.bytes(), count + 1);
        }
        self.bytes -= bytes;
        self.sending = count;
        let rest = self.messages.split_off(count);
        self.losing &= !rest.is_empty();
        std::mem::replace(&mut self.messages, rest)
    }

    /// Keeps `waiter` until the requests of all present messages have ended.
    fn add_flush(&mut self, waiter: oneshot::Sender<()>) {
        let unsent = self.sending + self.messages.len();
        if unsent > 0 {
            self.flushes.push((self.sent + unsent, waiter));
        }
    }

    fn end_request(&mut self) {
        self.sent += std::mem::take(&mut self.sending);
        self.flushes
            .retain(|(until, waiter)| *until > self.sent && !waiter.is_closed());
    }
}

impl Publisher {
    /// Publishes the messages of committed scripts on all members.
    pub(in crate::node) fn publish_all(&self, messages: Vec<Message>) {
        for message in messages {
            self.audience.topics.publish(&message);
            self.add(message);
        }
    }

    fn members_of_other_shards(&self) -> Vec<(NodeId, Member)> {
        let Some(table) = self.routing.shared().filter(|table| table.fence.is_none()) else {
            return Vec::new();
        };
        let members = table.state.others().flat_map(|shard| &shard.members);
        Vec::from_iter(members.map(|member| {
            let described = Member {
                name: member.name.clone(),
                raft_addr: member.raft_addr.clone(),
                client_addr: String::new(),
            };
            (member.id, described)
        }))
    }

    /// Forwards published messages until the node stops.
    pub(in crate::node) async fn run(self: Arc<Self>) {
        let core = &*self.core;
        let mut outboxes: BTreeMap<NodeId, Outbox> = BTreeMap::new();
        let mut sending = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                // First, because requests progress only while this is polled.
                Some(to) = sending.next(), if !sending.is_empty() => {
                    if let Some(outbox) = outboxes.get_mut(&to) {
                        outbox.end_request();
                    }
                }
                // Yield, to batch further messages and let other tasks run.
                () = self.wake.notified() => tokio::task::yield_now().await,
            }
            // In this order, so that no flush misses a message that was added before it.
            let flushes = std::mem::take(&mut *self.flushes.locked());
            let messages = self.take();
            let limit = self.audience.topics.output_limit();
            let bytes_max = limit
                .bytes_max()
                .clamp(WAITING_BYTES_MIN, WAITING_BYTES_MAX);
            let mut members = core.members();
            members.retain(|(id, _)| *id != core.id);
            let own = members.len();
            members.extend(self.members_of_other_shards());
            outboxes.retain(|id, _| members.iter().any(|(member, _)| member == id));
            for (position, (id, member)) in members.into_iter().enumerate() {
                let (outbox, is_own) = (outboxes.entry(id).or_default(), position < own);
                // A node of another cluster admits only calls that are meant for any node.
                let target = if is_own { id } else { 0 };
                for message in messages.iter().filter(|message| is_own || !message.shard) {
                    outbox.add(message, &member.name, bytes_max);
                }
                if outbox.sending > 0 || outbox.messages.is_empty() {
                    continue;
                }
                let messages = outbox.take();
                sending.push(async move {
                    let request = Request::Publish { messages };
                    // Retry an unsent request once: the connection may just have closed.
                    for _ in 0..2 {
                        let deadline = Instant::now() + PATIENCE;
                        let answer = core.ask(target, &member, &request, deadline).await;
                        if !matches!(answer, Err(AskError::NotSent)) {
                            break;
                        }
                        sleep(RETRY_AFTER).await;
                    }
                    id
                });
            }
            for (member, waiter) in flushes {
                if let Some(outbox) = outboxes.get_mut(&member) {
                    outbox.add_flush(waiter);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(bytes: usize) -> Message {
        Message {
            shard: false,
            channel: "news".into(),
            payload: vec![0; bytes].into(),
        }
    }

    #[test]
    fn messages_go_out_in_order_as_many_as_fit() {
        let mut outbox = Outbox::default();
        for bytes in [1, 2, REQUEST_BYTES_MAX, 3] {
            outbox.add(&message(bytes), "node1", WAITING_BYTES_MIN);
        }
        let lengths = |messages: Vec<Message>| -> Vec<usize> {
            messages
                .iter()
                .map(|message| message.payload.len())
                .collect()
        };
        assert_eq!(lengths(outbox.take()), [1, 2]);
        assert_eq!(lengths(outbox.take()), [REQUEST_BYTES_MAX]);
        assert_eq!(lengths(outbox.take()), [3]);
        assert_eq!((outbox.take().len(), outbox.bytes), (0, 0));
    }

    #[test]
    fn a_flush_waits_for_the_earlier_messages_only() {
        let flush = |outbox: &mut Outbox| {
            let (waiter, flushed) = oneshot::channel();
            outbox.add_flush(waiter);
            flushed
        };
        let waits = |flushed: &mut oneshot::Receiver<()>| {
            flushed.try_recv() == Err(oneshot::error::TryRecvError::Empty)
        };
        let large = message(REQUEST_BYTES_MAX);
        let mut outbox = Outbox::default();
        assert!(!waits(&mut flush(&mut outbox)));

        outbox.add(&large, "node1", WAITING_BYTES_MIN);
        outbox.take();
        let mut behind_one = flush(&mut outbox);
        outbox.add(&large, "node1", WAITING_BYTES_MIN);
        let mut behind_two = flush(&mut outbox);
        outbox.add(&large, "node1", WAITING_BYTES_MIN);
        assert!(waits(&mut behind_one) && waits(&mut behind_two));

        outbox.end_request();
        assert!(!waits(&mut behind_one) && waits(&mut behind_two));
        outbox.take();
        outbox.end_request();
        assert!(!waits(&mut behind_two));
        assert_eq!(outbox.messages.len(), 1);
    }

    #[test]
    fn the_outbox_of_a_member_is_bounded() {
        let mut outbox = Outbox::default();
        for _ in 0..100 {
            outbox.add(&message(1 << 20), "node1", WAITING_BYTES_MIN);
        }
        assert!(outbox.losing && outbox.bytes <= WAITING_BYTES_MIN);
        let kept = outbox.messages.len();
        while !outbox.take().is_empty() {}
        assert!(kept < 32 && !outbox.losing);
    }
}
