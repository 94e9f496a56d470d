//! A node's Raft instance, log and state machine. They live from the opening of the data directory
//! until the node stops or joins another cluster.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use kvd_core::crash_point;
use kvd_core::resp::Reply;
use openraft::ServerState;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::type_config::async_runtime::watch::WatchReceiver as _;
use tokio::sync::watch;
use tokio::time::Instant;

use super::lifecycle::announce::Moved;
use super::membership::feature_level::Offers;
use super::peer::publish::Published;
use super::peer::{Request, Response};
use super::read::Barrier;
use super::shards::Mover;
use super::time::Timekeeper;
use super::upkeep::archive::Archiver;
use super::upkeep::compaction::Compaction;
use super::upkeep::disk::DiskGuard;
use super::upkeep::turns::Turns;
use super::write::Proposer;
use super::{NodeMetrics, OnFatal, Settings};
use crate::access::Access;
use crate::config::Tuning;
use crate::env::{Env, Watched as _};
use crate::metrics::status::Election;
use crate::push::Audience;
use crate::raft::apply::state_machine::{Observer, StateMachine};
use crate::raft::log::LogStore;
use crate::raft::transport::{CallError, RaftSlot, RequestClient};
use crate::raft::{Member, NodeId, Raft, TypeConfig};
use crate::routing::Routing;
use crate::scripting::Scripts;

/// The most bytes that a sole member syncs inline on the Raft thread. A longer sync is better
/// overlapped with the next batch.
const ALONE_SYNCED_MAX: usize = 64 << 10;

/// The same for a follower. It is lower because a follower has the next entries to read meanwhile.
const FOLLOWER_SYNCED_MAX: usize = 4 << 10;

/// The leader, as far as this node knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Leadership {
    /// This node, in this term.
    Mine { term: u64 },
    /// Another member.
    Other {
        term: u64,
        id: NodeId,
        member: Member,
    },
    /// No leader is known.
    Nobody,
}

/// Why a request to another node got no response.
#[derive(Debug)]
pub(super) enum AskError {
    /// It was never sent, or was refused before it was read, so it had no effect.
    NotSent,
    /// It may have been applied.
    Lost,
}

/// Raft's watch channel for leader and membership.
pub(super) type ServerMetricsWatch = WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>;

pub(super) struct Core {
    pub(super) id: NodeId,
    pub(super) cluster: u128,
    pub(super) settings: Settings,
    pub(super) tuning: Tuning,
    pub(super) env: Env,
    /// Raft's runtime.
    pub(super) runtime: tokio::runtime::Handle,
    pub(super) raft: Raft,
    pub(super) log: LogStore,
    pub(super) machine: StateMachine,
    pub(super) peers: RequestClient,
    /// Routes incoming Raft messages to this node's Raft.
    pub(super) slot: RaftSlot,
    pub(super) proposer: Arc<Proposer>,
    pub(super) barrier: Barrier,
    pub(super) scripts: Arc<Scripts>,
    pub(super) access: Arc<Access>,
    pub(super) routing: Arc<Routing>,
    pub(super) mover: Mover,
    pub(super) audience: Arc<Audience>,
    pub(super) published: Published,
    pub(super) metrics: Arc<NodeMetrics>,
    pub(super) time: Timekeeper,
    /// The commit index at startup. Local reads wait until it is applied.
    pub(super) recover_to: AtomicU64,
    pub(super) recovered: AtomicBool,
    /// The last attempt to confirm the users has timed out.
    pub(super) users_unavailable: AtomicBool,
    /// Serializes membership changes. The value is whether an unfinished JOIN may exist.
    pub(super) change: tokio::sync::Mutex<bool>,
    pub(super) leadership: watch::Sender<Leadership>,
    /// The most recent elections, newest first.
    pub(super) elections: Mutex<VecDeque<Election>>,
    /// Raft's latest report of leader and membership.
    pub(super) raft_state: ServerMetricsWatch,
    pub(super) disk: Arc<DiskGuard>,
    pub(super) compaction: Compaction,
    pub(super) turns: Turns,
    pub(super) archiver: Archiver,
    /// Ends the process.
    pub(super) fatal: OnFatal,
    pub(super) offers: Offers,
    pub(super) moved: Arc<Moved>,
}

/// Completes waiting proposals from the state machine's notifications.
pub(super) struct Watcher {
    pub(super) id: NodeId,
    pub(super) proposer: Arc<Proposer>,
    pub(super) fatal: OnFatal,
}

impl Observer for Watcher {
    fn applied(&self, origin: u64, sequence: u64, index: u64, replies: &[Reply]) {
        if origin == self.id {
            self.proposer.origins().applied(sequence, index, replies);
        }
    }

    fn stopped(&self, code: i32, reason: &str) {
        (self.fatal)(code, reason);
    }
}

impl Core {
    pub(super) fn leadership(&self) -> Leadership {
        self.leadership.current()
    }

    pub(super) fn leadership_changes(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    /// The term, if this node is the leader and the only voter.
    ///
    /// No other node can then be elected or commit without it. Raft publishes its metrics before it
    /// handles the next message, so they lag by at most one membership change. That is safe: the
    /// joint configuration that adds a voter needs this node's vote, and so does the resulting one
    /// of two voters.
    pub(super) fn alone(&self) -> Option<u64> {
        let raft_state = self.raft_state.borrow_watched();
        let leads =
            raft_state.state == ServerState::Leader && raft_state.current_leader == Some(self.id);
        let configs = raft_state.membership_config.membership().get_joint_config();
        let [voters] = &configs[..] else { return None };
        let alone = voters.len() == 1 && voters.contains(&self.id);
        (leads && alone).then_some(raft_state.vote.leader_id.term)
    }

    /// Whether there are other members.
    pub(super) fn has_peers(&self) -> bool {
        let raft_state = self.raft_state.borrow_watched();
        raft_state.membership_config.membership().nodes().count() > 1
    }

    /// Tracks leadership changes until Raft stops.
    pub(super) async fn run_leadership(self: Arc<Self>) {
        let mut metrics = self.raft.server_metrics();
        loop {
            // In a single-node cluster, Raft's thread has no peers to serve, so it may block.
            let alone = self.alone().is_some() && !self.has_peers();
            // A leader has entries to send during a sync; a follower only has to acknowledge them.
            let leads = metrics.borrow_watched().state == ServerState::Leader;
            self.log.sync_in_place(match (alone, leads) {
                (true, _) => ALONE_SYNCED_MAX,
                (false, false) => FOLLOWER_SYNCED_MAX,
                (false, true) => 0,
            });
            self.machine.apply_in_place(alone);
            let now = {
                let metrics = metrics.borrow_watched();
                let term = metrics.vote.leader_id.term;
                match metrics.current_leader {
                    Some(id) if id == self.id && metrics.state == ServerState::Leader => {
                        Leadership::Mine { term }
                    }
                    Some(id) if id != self.id => match metrics.membership_config.get_node(&id) {
                        Some(member) => Leadership::Other {
                            term,
                            id,
                            member: member.clone(),
                        },
                        None => Leadership::Nobody,
                    },
                    _ => Leadership::Nobody,
                }
            };
            self.leadership.send_if_modified(|before| {
                let changed = *before != now;
                if changed {
                    log_change(&now);
                    *before = now;
                }
                changed
            });
            self.record_election();
            if metrics.changed().await.is_err() {
                self.leadership.send_replace(Leadership::Nobody);
                return;
            }
        }
    }

    /// Sends a request to another member.
    pub(super) async fn ask(
        &self,
        id: NodeId,
        member: &Member,
        request: &Request,
        deadline: Instant,
    ) -> Result<Response, AskError> {
        let patience = deadline.saturating_duration_since(Instant::now());
        let answer = self
            .peers
            .call(id, &member.raft_addr, request.encode(), patience)
            .await;
        self.understand(answer)
    }

    pub(super) fn understand(
        &self,
        answer: Result<Bytes, CallError>,
    ) -> Result<Response, AskError> {
        match answer {
            Ok(bytes) => Response::decode(bytes).map_err(|error| {
                tracing::warn!(%error, "cannot decode a peer's response");
                AskError::Lost
            }),
            Err(CallError::Lost(_)) => Err(AskError::Lost),
            Err(_) => Err(AskError::NotSent),
        }
    }

    /// Whether entries that were committed before the start are still being applied.
    pub(super) fn is_loading(&self) -> bool {
        if self.recovered.load(Ordering::Acquire) {
            return false;
        }
        crash_point!("loading_checked");
        let reached =
            self.machine.progress().current().index >= self.recover_to.load(Ordering::Acquire);
        if reached {
            self.recovered.store(true, Ordering::Release);
        }
        !reached
    }
}

fn log_change(now: &Leadership) {
    match now {
        Leadership::Mine { term } => tracing::info!(term, "this node leads"),
        Leadership::Other { term, member, .. } => {
            tracing::info!(term, leader = %member.name, "following");
        }
        Leadership::Nobody => tracing::info!("no leader is known"),
    }
}
