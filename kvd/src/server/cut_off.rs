//! Closes client connections when the node has lost contact with its cluster, its disk hangs, or its
//! shard has left.
//!
//! Most clients look for another node only after a connection has ended. An error reply keeps them
//! on this node, and some workers exit on one. The connections therefore close shortly before held
//! commands would fail. Those opened after the loss stay, and get definite refusals.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use derive_new::new;
use kvd_core::command::session::effect::ClientKind;
use tokio::time::{Instant, sleep, timeout};

use super::clients::Clients;
use super::host::{Condition, Host};
use super::settings::LiveSettings;
use crate::env::next_poll;
use crate::node::Role;
use crate::routing::Routing;

/// How often the node's status is checked for a leader.
const POLL: Duration = Duration::from_millis(50);

/// A new client that only writes and closes has done so after this time, and keeps its writes.
const CLOSE_TIME: Duration = Duration::from_millis(100);

/// A subscriber that is sent to another shard is closed this much later. Some clients move only after
/// a close, and others need the replies to all their subscriptions first.
const REDIRECT_TIME: Duration = Duration::from_millis(250);

/// The election timeouts without a quorum after which the node counts as cut off.
const CUT_OFF_TIMEOUTS: u32 = 4;

/// The least election timeouts before connections close, so that they survive a failover even with a
/// short hold.
const DISCONNECT_TIMEOUTS_MIN: u32 = 6;

/// Whether a connection depends on a cluster that the node cannot reach.
#[derive(Default)]
pub(crate) struct Reliance {
    /// Its last read or write needed the leader.
    uses_leader: AtomicBool,
    /// It was open when the node lost contact, and closes as soon as it needs the leader.
    is_stranded: AtomicBool,
    /// When a subscription was first refused, because the shard has left.
    turned_away_at: OnceLock<Instant>,
}

impl Reliance {
    pub(super) fn record(&self, uses_leader: bool) {
        self.uses_leader.store(uses_leader, SeqCst);
    }

    pub(super) fn turn_away(&self) {
        self.turned_away_at.get_or_init(Instant::now);
    }

    pub(super) fn must_close(&self) -> bool {
        self.is_stranded.load(SeqCst) && self.uses_leader.load(SeqCst)
    }
}

/// Watches the node's contact with its cluster.
#[derive(new)]
pub(crate) struct CutOff {
    host: Arc<dyn Host>,
    settings: Arc<LiveSettings>,
    routing: Arc<Routing>,
    clients: Arc<Clients>,
    #[new(default)]
    is_cut_off: AtomicBool,
}

impl CutOff {
    /// Whether the node has been without a quorum for longer than an election takes.
    pub(super) fn is_cut_off(&self) -> bool {
        self.is_cut_off.load(SeqCst)
    }

    /// Whether a node appears as a primary whatever its role. In standalone mode every node accepts
    /// writes, unless it is cut off.
    pub(super) fn poses_as_primary(&self) -> bool {
        !self.settings.get().cluster_enabled && !self.is_cut_off()
    }

    /// Whether INFO and ROLE call the node a primary.
    pub(super) fn appears_as_primary(&self) -> bool {
        self.poses_as_primary() || self.host.status().role == Role::Leader
    }

    pub(super) async fn watch_quorum(self: Arc<Self>) {
        // Clients up to this id connected while there was a leader.
        let mut last_early_id = 0;
        while !self.clients.is_stopping() {
            let last_id = self.clients.last_id();
            let status = self.host.status();
            match status.leader {
                Some(_) => last_early_id = last_id,
                None => self.ride_out_quorum_loss(last_early_id).await,
            }
            self.ride_out_hang().await;
            self.ride_out_failing_links().await;
            self.close_forsaken_subscribers();
            next_poll(status.poll_interval(POLL)).await;
        }
    }

    /// Closes the connections of a member that has been sidelined for long, and waits until it is back.
    async fn ride_out_hang(&self) {
        let sidelined = || self.host.hang().filter(|hang| hang.sidelined);
        if sidelined().is_some_and(|hang| hang.has_blocked_for(self.disconnect_after())) {
            let last_early_id = self.clients.last_id();
            sleep(CLOSE_TIME).await;
            self.strand_clients(last_early_id, "this node's disk hangs");
            while sidelined().is_some() {
                sleep(POLL).await;
            }
            self.release_clients();
        }
    }

    /// Closes the connections of a member that hears the leader, but whose requests keep failing.
    async fn ride_out_failing_links(&self) {
        let mut ended = std::pin::pin!(async {
            while self.host.has_failing_links() && self.host.status().leader.is_some() {
                sleep(POLL).await;
            }
        });
        if timeout(self.disconnect_after(), &mut ended).await.is_err() {
            self.strand_clients(self.clients.last_id(), "this node's links fail");
            ended.await;
            self.release_clients();
        }
    }

    fn disconnect_after(&self) -> Duration {
        let values = self.settings.get();
        (values.hold / 5 * 3).max(DISCONNECT_TIMEOUTS_MIN * values.election_timeout)
    }

    fn close_forsaken_subscribers(&self) {
        let table = self.routing.shared();
        if table.is_some_and(|it| it.is_forsaken()) {
            for client in self.clients.all().values() {
                let turned_away_at = client.reliance.turned_away_at.get();
                if client.kind() == ClientKind::PubSub
                    || turned_away_at.is_some_and(|at| at.elapsed() >= REDIRECT_TIME)
                {
                    client.kill();
                }
            }
        }
    }

    /// Returns when the node has a quorum again.
    async fn ride_out_quorum_loss(&self, last_early_id: u64) {
        let cut_off_after = CUT_OFF_TIMEOUTS * self.settings.get().election_timeout;
        // A leader without a majority is heard now and then, so only a confirmed one counts.
        let mut quorum = std::pin::pin!(self.host.ensure(Condition::Quorum));
        if timeout(cut_off_after, &mut quorum).await.is_ok() {
            return;
        }
        self.is_cut_off.store(true, SeqCst);
        let waited = timeout(self.disconnect_after() - cut_off_after, &mut quorum).await;
        if waited.is_err() {
            self.strand_clients(last_early_id, "this node reaches no majority");
            drop(quorum.await);
            self.release_clients();
        }
        self.is_cut_off.store(false, SeqCst);
    }

    fn release_clients(&self) {
        for client in self.clients.all().values() {
            client.reliance.is_stranded.store(false, SeqCst);
        }
    }

    fn strand_clients(&self, last_early_id: u64, reason: &str) {
        if !self.settings.get().disconnect_when_cut_off {
            return;
        }
        let mut closed = 0;
        for (_, client) in self.clients.all().range(..=last_early_id) {
            // This client cannot move, and closing its connection would only drop its writes.
            if client.cancellation.is_closed() {
                continue;
            }
            client.reliance.is_stranded.store(true, SeqCst);
            // A subscriber would silently miss the other nodes' messages.
            if client.reliance.must_close() || client.kind() == ClientKind::PubSub {
                client.kill();
                closed += 1;
            }
        }
        if closed > 0 {
            tracing::warn!(
                connections = closed,
                "{reason}; closing client connections so that they move to another node"
            );
        }
    }
}
