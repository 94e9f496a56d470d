//! A connection's Pub/Sub subscriptions.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use derive_new::new;
use kvd_core::command::replicated::acl::User;
use kvd_core::keyspace::{Phase, slot};
use kvd_core::pubsub::Family;
use kvd_core::pubsub::sentinel_events::is_sentinel_channel;
use kvd_core::resp::Reply;

use crate::push::Topics;
use crate::routing::Routing;
use crate::server::clients::ClientEntry;
use crate::server::sentinel::{Audience, Sentinel};

/// The memory limit for one client's subscriptions.
const NAMES_BYTES_MAX: usize = 64 << 20;

/// The memory overhead of a subscription, here and in the node's table.
const NAME_BYTES: usize = 200;

/// The names that a connection is subscribed to.
#[derive(new)]
pub(crate) struct Subscriptions {
    entry: Arc<ClientEntry>,
    sentinel: Arc<Sentinel>,
    routing: Arc<Routing>,
    /// In the order of [`Family::ALL`].
    #[new(default)]
    names: [BTreeSet<Bytes>; 3],
    #[new(default)]
    bytes: usize,
    /// The version of the shard's state that the shard channels were last checked against.
    #[new(default)]
    checked_at: u64,
}

impl Subscriptions {
    pub(crate) fn any(&self) -> bool {
        self.names.iter().any(|names| !names.is_empty())
    }

    pub(crate) fn are_allowed(&self, user: &User) -> bool {
        Family::ALL
            .into_iter()
            .zip(&self.names)
            .all(|(family, names)| {
                names
                    .iter()
                    .all(|name| user.may_subscribe(name, family == Family::Pattern))
            })
    }

    fn of(&mut self, family: Family) -> &mut BTreeSet<Bytes> {
        &mut self.names[family as usize]
    }

    /// The count in a confirmation. Channels and patterns are counted together.
    fn count(&self, family: Family) -> i64 {
        let [channels, patterns, shards] = &self.names;
        let count = match family {
            Family::Shard => shards.len(),
            Family::Channel | Family::Pattern => channels.len() + patterns.len(),
        };
        count as i64
    }

    /// Ends the subscriptions to shard channels whose slots have left, as Redis does.
    pub(super) fn leave_moved_channels(&mut self) -> Vec<Reply> {
        let has_channels = !self.of(Family::Shard).is_empty();
        let Some(table) = has_channels.then(|| self.routing.shared()).flatten() else {
            return Vec::new();
        };
        let ownership = &table.state.ownership;
        let version = ownership.state.version;
        if std::mem::replace(&mut self.checked_at, version) == version {
            return Vec::new();
        }
        let channels = self.of(Family::Shard).iter();
        // Until the move is closed, the other shards may still name this one as the owner.
        let leaving = ownership.state.range_in(Phase::Moved);
        let stays =
            |slot| ownership.owned.contains(slot) || leaving.is_some_and(|it| it.contains(slot));
        let moved = channels.filter(|name| table.fence.is_some() || !stays(slot(name)));
        match Vec::from_iter(moved.cloned()) {
            names if names.is_empty() => Vec::new(),
            names => self.unsubscribe(Family::Shard, names),
        }
    }

    /// The error for a subscription on a shard that gets no messages any more.
    fn refusal(&self, first_name: &[u8]) -> Option<Reply> {
        let table = self.routing.shared().filter(|table| table.is_forsaken())?;
        // After MOVED, node-redis asks this node for the slots, and loses its subscriptions without them.
        Some(table.fence.clone().unwrap_or_else(|| {
            let (slot, is_tls) = (slot(first_name), self.entry.is_tls);
            self.routing.redirect(&table.state, slot, is_tls)
        }))
    }

    /// Returns one confirmation per name, or one error.
    pub(crate) fn subscribe(&mut self, family: Family, names: Vec<Bytes>) -> Vec<Reply> {
        if let Some(refusal) = names.first().and_then(|name| self.refusal(name)) {
            self.entry.reliance.turn_away();
            return vec![refusal];
        }
        if family == Family::Pattern || names.iter().any(|name| is_sentinel_channel(name)) {
            // A new subscriber must not hear of changes that happened before.
            self.sentinel.announce_changes(None);
        }
        let mut replies = Vec::with_capacity(names.len());
        for name in names {
            let bytes = NAME_BYTES + name.len();
            if !self.of(family).contains(&name) {
                if self.bytes + bytes > NAMES_BYTES_MAX {
                    replies.push(Reply::error(format!(
                        "ERR the names of subscriptions are longer than {NAMES_BYTES_MAX} bytes"
                    )));
                    break;
                }
                self.bytes += bytes;
                self.of(family).insert(name.clone());
                let inbox = self.entry.inbox.clone();
                self.topics()
                    .subscribe(family, name.clone(), self.entry.id, inbox);
            }
            let count = Reply::Int(self.count(family));
            let word = Reply::bulk(word(family, true));
            replies.push(Reply::Push(vec![word, Reply::Bulk(name), count]));
        }
        if family == Family::Shard && self.routing.any() {
            // The slot may have left since the request was checked.
            self.checked_at = 0;
            self.entry.inbox.interrupt();
        }
        self.update_subscription_counts();
        replies
    }

    /// Returns one confirmation per name, and at least one.
    pub(crate) fn unsubscribe(&mut self, family: Family, mut names: Vec<Bytes>) -> Vec<Reply> {
        if names.is_empty() {
            names = self.of(family).iter().cloned().collect();
        }
        let mut replies = Vec::with_capacity(names.len());
        let answer = |name, count| {
            Reply::Push(vec![
                Reply::bulk(word(family, false)),
                name,
                Reply::Int(count),
            ])
        };
        if names.is_empty() {
            replies.push(answer(Reply::Null, self.count(family)));
        }
        for name in names {
            if self.of(family).remove(&name) {
                self.bytes -= NAME_BYTES + name.len();
                self.topics().unsubscribe(family, &name, self.entry.id);
            }
            replies.push(answer(Reply::Bulk(name), self.count(family)));
        }
        self.update_subscription_counts();
        replies
    }

    /// Removes all subscriptions without confirmations.
    pub(crate) fn unsubscribe_all(&mut self) {
        if self.any() {
            for family in Family::ALL {
                drop(self.unsubscribe(family, Vec::new()));
            }
        }
    }

    fn topics(&self) -> &Topics {
        self.sentinel.topics(Audience::of(&self.entry))
    }

    fn update_subscription_counts(&self) {
        self.entry.info().subscriptions = self.names.each_ref().map(BTreeSet::len);
    }
}

/// The message type of a confirmation.
fn word(family: Family, begins: bool) -> &'static str {
    match (family, begins) {
        (Family::Channel, true) => "subscribe",
        (Family::Channel, false) => "unsubscribe",
        (Family::Pattern, true) => "psubscribe",
        (Family::Pattern, false) => "punsubscribe",
        (Family::Shard, true) => "ssubscribe",
        (Family::Shard, false) => "sunsubscribe",
    }
}
