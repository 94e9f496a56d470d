//! Presents the cluster to Sentinel clients: every member is a Sentinel, and the leader is the
//! master that they monitor.
//!
//! A [`View`] is what one kind of client sees. Replies describe it, and events are the differences
//! between successive views.

mod events;
mod replies;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use kvd_core::pubsub::Message;
use tokio::time::{Instant, sleep};

use self::events::Event;
use self::view::Health;
pub(super) use self::view::View;
use super::Shared;
use super::clients::ClientEntry;
use super::cluster::for_transport;
use super::host::MemberPort;
use crate::node::Status;
use crate::push::Topics;
use crate::raft::NodeId;

/// How often the node's status is checked for a new leader.
pub(super) const POLL: Duration = Duration::from_millis(50);

/// The state of a node's Sentinel.
#[derive(Default)]
pub(super) struct Sentinel {
    /// The subscriptions on the Sentinel port.
    pub(super) topics: Topics,
    health: Mutex<Health>,
    /// The view that each audience's events have led to so far.
    announced: Mutex<BTreeMap<Audience, View>>,
}

/// The clients that know the members by the same addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Audience {
    Plain,
    Tls,
    SentinelPort,
}

impl Audience {
    pub(super) fn of(client: &ClientEntry) -> Self {
        match (client.is_sentinel, client.info().is_tls) {
            (true, _) => Audience::SentinelPort,
            (false, true) => Audience::Tls,
            (false, false) => Audience::Plain,
        }
    }
}

impl Sentinel {
    fn health(&self) -> MutexGuard<'_, Health> {
        self.health.lock().expect("no panic while held")
    }
}

impl Shared {
    /// Announces a new leader, or its loss, at once.
    pub(super) async fn watch_leader(self: Arc<Self>) {
        let mut known = None;
        while !self.is_stopping() {
            let leader = self.host.status().leader;
            if std::mem::replace(&mut known, leader) != leader || leader.is_none() {
                self.announce_changes(None);
            }
            sleep(POLL).await;
        }
    }

    /// Announces the other changes. Only the leader notices members that go down or return.
    pub(super) async fn watch_members(self: Arc<Self>) {
        while !self.is_stopping() {
            if let Some(absent) = self.host.absent_members().await {
                self.announce_changes(Some(absent));
            }
            sleep(self.settings().election_timeout).await;
        }
    }

    /// Publishes the changes since the last call. `absent` is a new report from the leader.
    pub(super) fn announce_changes(&self, absent: Option<Vec<NodeId>>) {
        let mut announced = self.sentinel.announced.lock().expect("no panic while held");
        let (status, settings) = (self.host.status(), self.settings());
        let is_cut_off = self.is_cut_off.load(SeqCst);
        let leaderless = self
            .sentinel
            .health()
            .update(&status, absent, is_cut_off, Instant::now());
        // A transfer of leadership leaves a short gap, in which no master is down.
        if leaderless.is_some_and(|time| time < settings.election_timeout / 2) {
            return;
        }
        if leaderless.is_some() {
            self.sentinel.health().keep_down(&status, Instant::now());
        }
        let values = &settings;
        for (audience, has_port) in [
            (Audience::Plain, !values.is_tls_only()),
            (Audience::Tls, values.tls_addr.is_some()),
            (Audience::SentinelPort, values.sentinel_addr.is_some()),
        ] {
            if !has_port || leaderless.is_some() && !announced.contains_key(&audience) {
                continue;
            }
            let view = self.sentinel_view(status.clone(), audience);
            if let Some(old) = announced.get(&audience) {
                self.publish_events(events::between(old, &view), audience);
            }
            announced.insert(audience, view);
        }
    }

    pub(super) fn sentinel_view(&self, status: Status, audience: Audience) -> View {
        let values = self.settings();
        let tls = match audience {
            Audience::SentinelPort => values.sentinel_names_tls(),
            _ => audience == Audience::Tls,
        };
        let status = for_transport(&*self.host, status, tls);
        let health = self.sentinel.health().clone();
        View::new(&status, &health, &values, |peer| match audience {
            Audience::SentinelPort => self.host.addr(MemberPort::Sentinel { of: peer }),
            _ => Some(peer.member.client_addr.clone()),
        })
    }

    fn publish_events(&self, events: Vec<Event>, audience: Audience) {
        if events.is_empty() {
            return;
        }
        let clients: BTreeSet<u64> = self
            .clients()
            .iter()
            .filter_map(|(id, client)| (Audience::of(client) == audience).then_some(*id))
            .collect();
        let topics = match audience {
            Audience::SentinelPort => &self.sentinel.topics,
            _ => &self.host.audience().topics,
        };
        for (channel, text) in events {
            let message = Message {
                shard: false,
                channel: Bytes::from_static(channel.as_bytes()),
                payload: text.into(),
            };
            topics.publish_to(&message, |id| clients.contains(&id));
        }
    }
}
