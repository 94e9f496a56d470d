//! The Pub/Sub subscriptions of this node's clients.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU16;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use kvd_core::keyspace::Db;
use kvd_core::lock::Locked as _;
use kvd_core::pubsub::{Family, Message};
use kvd_core::resp::glob;

use super::Monitors;
use super::backlog::{PushBacklog, QueuedPush};
use super::events::Events;
use super::inbox::{Inbox, OutputLimit, Push};

/// Inboxes by client id.
type Subscribers = BTreeMap<u64, Arc<Inbox>>;

/// The subscriptions of this node's clients.
#[derive(Default)]
pub struct Topics {
    subscriptions: Mutex<Subscriptions>,
    /// The enabled keyspace notifications.
    events: AtomicU16,
    limit: Mutex<OutputLimit>,
    pub(crate) backlog: Arc<PushBacklog>,
    pub(super) monitors: Monitors,
}

#[derive(Default)]
struct Subscriptions {
    /// Subscribers by name, in the order of [`Family::ALL`].
    names: [BTreeMap<Bytes, Subscribers>; 3],
    /// A cached list of the patterns, so that matching runs without the lock.
    patterns: Option<Arc<[Bytes]>>,
}

impl Topics {
    /// Adds a subscription.
    pub fn subscribe(&self, family: Family, name: Bytes, client: u64, inbox: Arc<Inbox>) {
        let mut subscriptions = self.subscriptions.locked();
        let names = &mut subscriptions.names[family as usize];
        names.entry(name).or_default().insert(client, inbox);
        if family == Family::Pattern {
            subscriptions.patterns = None;
        }
    }

    /// Removes a subscription. None of its messages reach the inbox after this returns.
    pub fn unsubscribe(&self, family: Family, name: &Bytes, client: u64) {
        let mut subscriptions = self.subscriptions.locked();
        let names = &mut subscriptions.names[family as usize];
        if let Some(subscribers) = names.get_mut(name) {
            subscribers.remove(&client);
            if subscribers.is_empty() {
                names.remove(name);
            }
        }
        if family == Family::Pattern {
            subscriptions.patterns = None;
        }
    }

    /// Delivers a message, and returns the number of matching subscriptions.
    ///
    /// A Sentinel event is dropped. PUBLISH refuses those, but a member of an older version relays them.
    pub fn publish(&self, message: &Message) -> usize {
        if message.is_sentinel_event() {
            return 0;
        }
        self.publish_to(message, |_| true)
    }

    /// Delivers one of the node's own messages, on any channel, to the clients whose id is `wanted`.
    pub(crate) fn publish_to(&self, message: &Message, wanted: impl Fn(u64) -> bool) -> usize {
        let limit = self.output_limit();
        // The receivers of one channel or pattern come together, and share their message.
        let mut last: Option<(Option<Bytes>, QueuedPush)> = None;
        self.for_each_receiver(message, wanted, |inbox, pattern| {
            let other = last.take_if(|(known, _)| known.as_ref() != pattern);
            let (_, push) = last.get_or_insert_with(|| {
                let push = Push::Message {
                    pattern: pattern.cloned(),
                    message: message.clone(),
                };
                let queued = match &other {
                    Some((_, original)) => self.backlog.add_variant(push, original),
                    None => self.backlog.add(push),
                };
                (pattern.cloned(), queued)
            });
            inbox.put_within(push.clone(), Some(&limit));
        })
    }

    /// When a subscriber counts as too slow.
    pub(crate) fn output_limit(&self) -> OutputLimit {
        *self.limit.locked()
    }

    pub(crate) fn set_output_limit(&self, limit: OutputLimit) {
        *self.limit.locked() = limit;
    }

    /// Wakes the subscribers of shard channels, whose slots may have moved.
    pub(crate) fn interrupt_shard_subscribers(&self) {
        let subscriptions = self.subscriptions.locked();
        let subscribers = subscriptions.names[Family::Shard as usize].values();
        subscribers
            .flatten()
            .for_each(|(_, inbox)| inbox.interrupt());
    }

    /// What [`Self::publish`] would return.
    pub(crate) fn receivers(&self, message: &Message) -> usize {
        self.for_each_receiver(message, |_| true, |_, _| {})
    }

    fn for_each_receiver(
        &self,
        message: &Message,
        wanted: impl Fn(u64) -> bool,
        mut each: impl FnMut(&Inbox, Option<&Bytes>),
    ) -> usize {
        let patterns = match message.shard {
            true => Arc::default(),
            false => self.patterns(),
        };
        let fits = |pattern: &&Bytes| glob::matches(pattern, &message.channel, false);
        let patterns: Vec<&Bytes> = patterns.iter().filter(fits).collect();
        let subscriptions = self.subscriptions.locked();
        let family = match message.shard {
            true => Family::Shard,
            false => Family::Channel,
        };
        let named = [(family, &message.channel, None)].into_iter();
        let matched = patterns
            .into_iter()
            .map(|pattern| (Family::Pattern, pattern, Some(pattern)));
        let mut heard = 0;
        for (family, name, pattern) in named.chain(matched) {
            let subscribers = subscriptions.names[family as usize].get(name);
            for (_, inbox) in subscribers
                .into_iter()
                .flatten()
                .filter(|(id, _)| wanted(**id))
            {
                each(inbox, pattern);
                heard += 1;
            }
        }
        heard
    }

    fn patterns(&self) -> Arc<[Bytes]> {
        let subscriptions = &mut *self.subscriptions.locked();
        let patterns = &subscriptions.names[Family::Pattern as usize];
        let known = &mut subscriptions.patterns;
        known
            .get_or_insert_with(|| patterns.keys().cloned().collect())
            .clone()
    }

    /// Sets the enabled keyspace notifications.
    pub fn tell_events(&self, events: Events) {
        self.events.store(events.bits(), Relaxed);
    }

    /// The enabled keyspace notifications.
    pub fn events(&self) -> Events {
        Events::from_bits(self.events.load(Relaxed))
    }

    /// Whether a keyspace notification could reach a subscriber.
    pub fn hear_events(&self) -> bool {
        let listens = |family: &Family| self.count(*family) > 0;
        self.events().any() && [Family::Channel, Family::Pattern].iter().any(listens)
    }

    /// Publishes a keyspace notification of database 0.
    pub fn tell(&self, event: &'static str, key: &Bytes) {
        self.notify(Db::FIRST, event, key);
    }

    pub(crate) fn notify(&self, db: Db, event: &'static str, key: &Bytes) {
        for message in self.events().messages(db, event, key) {
            self.publish(&message);
        }
    }

    /// The subscribed names in order, optionally filtered by `pattern`.
    pub fn names(&self, family: Family, pattern: Option<&[u8]>) -> Vec<Bytes> {
        let mut names: Vec<Bytes> = {
            let subscriptions = self.subscriptions.locked();
            let names = subscriptions.names[family as usize].keys();
            names.cloned().collect()
        };
        if let Some(pattern) = pattern {
            names.retain(|name| glob::matches(pattern, name, false));
        }
        names
    }

    /// The number of subscribed names.
    pub fn count(&self, family: Family) -> usize {
        self.subscriptions.locked().names[family as usize].len()
    }

    /// The number of subscribers of a name.
    pub fn subscribers(&self, family: Family, name: &[u8]) -> usize {
        self.subscriptions.locked().names[family as usize]
            .get(name)
            .map_or(0, BTreeMap::len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(name: &'static str) -> Bytes {
        Bytes::from_static(name.as_bytes())
    }

    fn said(shard: bool, channel: &'static str) -> Message {
        Message {
            shard,
            channel: name(channel),
            payload: name("hello"),
        }
    }

    fn heard(inbox: &Inbox) -> Vec<Option<Bytes>> {
        let pushes = inbox.take().unwrap().into_iter();
        let by = |push| match push {
            Push::Message { pattern, .. } => pattern,
            other => panic!("{other:?}"),
        };
        pushes.map(by).collect()
    }

    #[test]
    fn a_message_is_delivered_once_per_matching_subscription() {
        let topics = Topics::default();
        let (a, b) = (
            Arc::new(Inbox::new(Arc::default())),
            Arc::new(Inbox::new(Arc::default())),
        );
        topics.subscribe(Family::Channel, name("news"), 1, a.clone());
        topics.subscribe(Family::Pattern, name("n*"), 1, a.clone());
        topics.subscribe(Family::Pattern, name("x*"), 1, a.clone());
        topics.subscribe(Family::Shard, name("news"), 2, b.clone());
        assert_eq!(topics.publish(&said(false, "news")), 2);
        assert_eq!(heard(&a), [None, Some(name("n*"))]);
        assert!(!b.any());
        assert_eq!(topics.publish(&said(true, "news")), 1);
        assert_eq!((heard(&a).len(), heard(&b)), (0, vec![None]));
        assert_eq!(topics.publish(&said(false, "other")), 0);
    }

    #[test]
    fn only_the_node_itself_publishes_sentinel_events() {
        let topics = Topics::default();
        let inbox = Arc::new(Inbox::new(Arc::default()));
        topics.subscribe(Family::Channel, name("+switch-master"), 1, inbox.clone());
        topics.subscribe(Family::Pattern, name("*"), 1, inbox.clone());
        let event = said(false, "+switch-master");
        assert_eq!(topics.publish(&event), 0);
        assert!(!inbox.any());
        assert_eq!(topics.publish_to(&event, |_| true), 2);
    }

    #[test]
    fn a_channel_is_removed_with_its_last_subscriber() {
        let topics = Topics::default();
        let inbox = Arc::new(Inbox::new(Arc::default()));
        for client in [1, 2] {
            topics.subscribe(Family::Channel, name("news"), client, inbox.clone());
        }
        topics.subscribe(Family::Channel, name("art"), 1, inbox.clone());
        assert_eq!(
            topics.names(Family::Channel, None),
            [name("art"), name("news")]
        );
        assert_eq!(topics.names(Family::Channel, Some(b"n*")), [name("news")]);
        assert_eq!(topics.subscribers(Family::Channel, b"news"), 2);
        topics.unsubscribe(Family::Channel, &name("news"), 1);
        assert_eq!(topics.subscribers(Family::Channel, b"news"), 1);
        topics.unsubscribe(Family::Channel, &name("news"), 2);
        assert_eq!(
            (topics.count(Family::Channel), topics.count(Family::Pattern)),
            (1, 0)
        );
        assert_eq!(topics.publish(&said(false, "news")), 0);
    }
}
