//! Presents the cluster to Sentinel clients: every member is a Sentinel, and the leader is the
//! master that they monitor.
//!
//! A [`View`] is what one kind of client sees. Replies describe it, and events are the differences
//! between successive views.

mod events;
mod replies;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use derive_new::new;
use kvd_core::lock::Locked as _;
use kvd_core::pubsub::Message;
use tokio::time::{Instant, sleep};

use self::events::Event;
use self::view::Health;
pub(super) use self::view::View;
use super::clients::{ClientEntry, Clients};
use super::cluster::for_transport;
use super::cut_off::CutOff;
use super::host::{Host, MemberPort};
use super::settings::LiveSettings;
use crate::env::next_poll;
use crate::node::{MemberStatus, Status};
use crate::push::Topics;
use crate::raft::NodeId;

/// How often the node's status is checked for a new leader.
const POLL: Duration = Duration::from_millis(50);

/// The election timeouts that a query waits for a leader: enough for a failover. After that, the
/// client should ask another node.
const WAIT_TIMEOUTS: u32 = 6;

/// The clients that know the members by the same addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Audience {
    Plain,
    Tls,
    SentinelPort,
}

impl Audience {
    pub(super) fn of(client: &ClientEntry) -> Self {
        match (client.is_sentinel, client.is_tls) {
            (true, _) => Audience::SentinelPort,
            (false, true) => Audience::Tls,
            (false, false) => Audience::Plain,
        }
    }
}

/// This node's Sentinel.
#[derive(new)]
pub(crate) struct Sentinel {
    host: Arc<dyn Host>,
    settings: Arc<LiveSettings>,
    clients: Arc<Clients>,
    cut_off: Arc<CutOff>,
    /// The subscriptions on the Sentinel port.
    #[new(default)]
    topics: Topics,
    #[new(default)]
    health: Mutex<Health>,
    /// The view that each audience's events have led to so far.
    #[new(default)]
    announced: Mutex<BTreeMap<Audience, View>>,
}

impl Sentinel {
    /// The Sentinel port has its own, so that no message of the applications reaches it.
    pub(super) fn topics(&self, audience: Audience) -> &Topics {
        match audience {
            Audience::SentinelPort => &self.topics,
            _ => &self.host.audience().topics,
        }
    }

    /// The status with a live leader or, after a wait, with none. The latter is not an error,
    /// because some clients do not try their next Sentinel after an error reply.
    pub(super) async fn status_after_election(&self) -> Status {
        let (host, values) = (&self.host, self.settings.get());
        // A client asks once for each of its connections, so a node that is cut off answers at once.
        let wait = match self.cut_off.is_cut_off() {
            true => Duration::ZERO,
            false => values.hold.min(WAIT_TIMEOUTS * values.election_timeout),
        };
        let deadline = Instant::now() + wait;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let Ok(status) = host.topology(left).await else {
                return Status {
                    leader: None,
                    ..host.status()
                };
            };
            // A killed leader keeps its lease for a moment, but not its connections.
            let is_live =
                |leader: &MemberStatus| leader.id == status.id || leader.connected_ms.is_some();
            if left.is_zero()
                || status
                    .members
                    .iter()
                    .filter(|member| member.leader)
                    .any(is_live)
            {
                return status;
            }
            sleep(POLL).await;
        }
    }

    /// Announces a new leader, or its loss, at once.
    pub(super) async fn watch_leader(self: Arc<Self>) {
        let mut known = None;
        loop {
            let status = self.host.status();
            let leader = status.leader;
            if std::mem::replace(&mut known, leader) != leader || leader.is_none() {
                self.announce_changes(None);
            }
            next_poll(status.poll_interval(POLL)).await;
        }
    }

    /// Announces the other changes. Only the leader notices members that go down or return.
    pub(super) async fn watch_members(self: Arc<Self>) {
        loop {
            if let Some(absent) = self.host.absent_members().await {
                self.announce_changes(Some(absent));
            }
            next_poll(self.settings.get().election_timeout).await;
        }
    }

    /// Publishes the changes since the last call. `absent` is a new report from the leader.
    pub(super) fn announce_changes(&self, absent: Option<Vec<NodeId>>) {
        let mut announced = self.announced.locked();
        let (status, settings) = (self.host.status(), self.settings.get());
        let is_cut_off = self.cut_off.is_cut_off();
        let leaderless = self
            .health
            .locked()
            .update(&status, absent, is_cut_off, Instant::now());
        // A transfer of leadership leaves a short gap, in which no master is down.
        if leaderless.is_some_and(|time| time < settings.election_timeout / 2) {
            return;
        }
        if leaderless.is_some() {
            self.health.locked().keep_down(&status, Instant::now());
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
            let view = self.view(status.clone(), audience);
            if let Some(old) = announced.get(&audience) {
                self.publish_events(events::between(old, &view), audience);
            }
            announced.insert(audience, view);
        }
    }

    pub(super) fn view(&self, status: Status, audience: Audience) -> View {
        let values = self.settings.get();
        let tls = match audience {
            Audience::SentinelPort => values.sentinel_names_tls(),
            _ => audience == Audience::Tls,
        };
        let status = for_transport(&*self.host, status, tls);
        let health = self.health.locked().clone();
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
            .clients
            .all()
            .iter()
            .filter_map(|(id, client)| (Audience::of(client) == audience).then_some(*id))
            .collect();
        let topics = self.topics(audience);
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
