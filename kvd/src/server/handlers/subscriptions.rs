//! A connection's Pub/Sub subscriptions, and the encoding of push messages.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use kvd_core::command::replicated::acl::User;
use kvd_core::command::{Flags, Role, Spec};
use kvd_core::keyspace::{Phase, slot};
use kvd_core::pubsub::sentinel_events::is_sentinel_channel;
use kvd_core::pubsub::{Family, Message};
use kvd_core::resp::{Protocol, Reply};

use crate::push::{Overflow, Push, Topics};
use crate::server::connection::Session;
use crate::server::request::Request;

/// The memory limit for one client's subscriptions.
const NAMES_BYTES_MAX: usize = 64 << 20;

/// The memory overhead of a subscription, here and in the node's table.
const NAME_BYTES: usize = 200;

/// The channel on which RESP2 clients receive invalidations.
const INVALIDATIONS: &str = "__redis__:invalidate";

/// The names that a connection is subscribed to.
#[derive(Default)]
pub(crate) struct Subscriptions {
    /// In the order of [`Family::ALL`].
    names: [BTreeSet<Bytes>; 3],
    bytes: usize,
    /// The version of the shard's state that the shard channels were last checked against.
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

    pub(crate) fn counts(&self) -> [usize; 3] {
        [0, 1, 2].map(|family: usize| self.names[family].len())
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

impl Session {
    /// Takes the pending push messages, as the client is to see them. Fails if the inbox has
    /// overflowed.
    pub(crate) fn pending_pushes(&mut self) -> Result<impl Iterator<Item = Reply>, Overflow> {
        let mut pushes = self.take_pushes()?;
        let mut confirmations = self.leave_moved_channels();
        if !confirmations.is_empty() {
            pushes.extend(self.take_pushes()?);
        }
        self.refresh_login();
        if self.closing {
            pushes.clear();
            confirmations.clear();
        }
        let shown = pushes.into_iter().filter_map(|push| self.shown(push));
        Ok(shown.chain(confirmations))
    }

    fn take_pushes(&self) -> Result<VecDeque<Push>, Overflow> {
        self.entry.inbox.take().inspect_err(|_| {
            tracing::warn!(client = %self.entry.addr, "closing a slow subscriber");
        })
    }

    /// Ends the subscriptions to shard channels whose slots have left, as Redis does.
    fn leave_moved_channels(&mut self) -> Vec<Reply> {
        let has_channels = !self.subscriptions.of(Family::Shard).is_empty();
        let Some(table) = has_channels.then(|| self.shared.routing.shared()).flatten() else {
            return Vec::new();
        };
        let ownership = &table.state.ownership;
        let version = ownership.state.version;
        if std::mem::replace(&mut self.subscriptions.checked_at, version) == version {
            return Vec::new();
        }
        let channels = self.subscriptions.of(Family::Shard).iter();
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

    /// Whether the client is limited to the commands with [`Flags::WHILE_SUBSCRIBED`].
    pub(crate) fn in_subscriber_mode(&self) -> bool {
        self.protocol == Protocol::Resp2 && self.subscriptions.any()
    }

    /// Rejects a command that subscriber mode does not allow.
    pub(crate) fn check_subscriber_mode(&self, spec: &Spec) -> Result<(), Reply> {
        let name = spec.name;
        if !self.in_subscriber_mode() || spec.has(Flags::WHILE_SUBSCRIBED) {
            return Ok(());
        }
        Err(Reply::error(format!(
            "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / \
             RESET are allowed in this context"
        )))
    }

    /// Returns one confirmation per name.
    pub(crate) fn subscribe(&mut self, family: Family, names: Vec<Bytes>) -> Vec<Reply> {
        if family == Family::Pattern || names.iter().any(|name| is_sentinel_channel(name)) {
            // A new subscriber must not hear of changes that happened before.
            self.shared.announce_changes(None);
        }
        let mut replies = Vec::with_capacity(names.len());
        for name in names {
            let bytes = NAME_BYTES + name.len();
            if !self.subscriptions.of(family).contains(&name) {
                if self.subscriptions.bytes + bytes > NAMES_BYTES_MAX {
                    replies.push(Reply::error(format!(
                        "ERR the names of subscriptions are longer than {NAMES_BYTES_MAX} bytes"
                    )));
                    break;
                }
                self.subscriptions.bytes += bytes;
                self.subscriptions.of(family).insert(name.clone());
                let inbox = self.entry.inbox.clone();
                self.topics()
                    .subscribe(family, name.clone(), self.entry.id, inbox);
            }
            let count = Reply::Int(self.subscriptions.count(family));
            let word = Reply::bulk(word(family, true));
            replies.push(Reply::Push(vec![word, Reply::Bulk(name), count]));
        }
        if family == Family::Shard && self.shared.routing.any() {
            // The slot may have left since the request was checked.
            self.subscriptions.checked_at = 0;
            self.entry.inbox.interrupt();
        }
        self.update_subscription_counts();
        replies
    }

    /// Returns one confirmation per name, and at least one.
    pub(crate) fn unsubscribe(&mut self, family: Family, mut names: Vec<Bytes>) -> Vec<Reply> {
        if names.is_empty() {
            names = self.subscriptions.of(family).iter().cloned().collect();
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
            replies.push(answer(Reply::Null, self.subscriptions.count(family)));
        }
        for name in names {
            if self.subscriptions.of(family).remove(&name) {
                self.subscriptions.bytes -= NAME_BYTES + name.len();
                self.topics().unsubscribe(family, &name, self.entry.id);
            }
            replies.push(answer(Reply::Bulk(name), self.subscriptions.count(family)));
        }
        self.update_subscription_counts();
        replies
    }

    /// Removes all subscriptions without confirmations.
    pub(crate) fn unsubscribe_all(&mut self) {
        if self.subscriptions.any() {
            for family in Family::ALL {
                drop(self.unsubscribe(family, Vec::new()));
            }
        }
    }

    /// The reply to PING in subscriber mode.
    pub(crate) fn subscriber_pong(&self, request: &Request) -> Option<Reply> {
        let args = request.args.slices();
        if !request.spec.is(Role::Ping) || args.len() > 2 || !self.in_subscriber_mode() {
            return None;
        }
        let message = args.get(1).copied().unwrap_or_default();
        Some(Reply::Array(vec![
            Reply::bulk("pong"),
            Reply::bulk_from(message),
        ]))
    }

    /// The Sentinel port has its own, so that no message of the applications reaches it.
    fn topics(&self) -> &Topics {
        match self.entry.is_sentinel {
            true => &self.shared.sentinel.topics,
            false => &self.shared.host.audience().topics,
        }
    }

    fn update_subscription_counts(&self) {
        let mut info = self.entry.info();
        info.subscriptions = self.subscriptions.counts();
    }

    /// A push message as a reply, if the client's protocol can express it.
    fn shown(&self, push: Push) -> Option<Reply> {
        let text = |text: &'static str| Reply::bulk(text);
        let is_resp3 = self.protocol == Protocol::Resp3;
        Some(Reply::Push(match push {
            Push::Message { pattern, message } => {
                let Message {
                    shard,
                    channel,
                    payload,
                } = message;
                let what = [Reply::Bulk(channel), Reply::Bulk(payload)];
                let head = match pattern {
                    Some(pattern) => vec![text("pmessage"), Reply::Bulk(pattern)],
                    None if shard => vec![text("smessage")],
                    None => vec![text("message")],
                };
                head.into_iter().chain(what).collect()
            }
            Push::Forget { keys, redirected } => {
                let keys = match keys {
                    Some(keys) => Reply::Array(keys.into_iter().map(Reply::Bulk).collect()),
                    None => Reply::Null,
                };
                match redirected {
                    _ if is_resp3 => vec![text("invalidate"), keys],
                    true if self.subscriptions.any() => {
                        vec![text("message"), text(INVALIDATIONS), keys]
                    }
                    _ => return None,
                }
            }
            Push::Orphaned { client } if is_resp3 => {
                vec![text("tracking-redir-broken"), Reply::Int(client as i64)]
            }
            Push::Orphaned { .. } => return None,
        }))
    }
}
