//! A node's Raft instance, log and state machine. They live from the opening of the data directory
//! until the node stops or joins another cluster. The parts sit above it, and it knows none of them.

mod board;
pub(super) mod cache_settings;
pub(super) mod fitness;
mod status;
mod timeline;
mod transfer;
pub(super) mod vitals;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kvd_core::crash_point;
use kvd_core::keyspace::{Failure, View};
use kvd_core::level::FIRST_LEVEL;
use kvd_core::resp::Reply;
use kvd_core::storage::{self, ErrorKind};
use openraft::ServerState;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::type_config::async_runtime::watch::WatchReceiver as _;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use self::board::ProgressBoard;
use self::cache_settings::CacheSettings;
use self::fitness::Willingness;
pub(super) use self::transfer::CAUGHT_UP_LAG_MAX;
use self::vitals::{Sidelined, Vitals};
use super::disk::DiskGuard;
use super::judge::BEHIND_MS;
use super::messages::{Request, Response};
use super::setup::OnFatal;
use super::timeouts::peer_timeout;
use crate::admission::Admission;
use crate::config::Values;
use crate::env::{self, Env, Watched as _};
use crate::exit_code;
use crate::outcome;
use crate::raft::apply::scripts::rehearsal::batch_time;
use crate::raft::apply::state_machine::{ApplyProgress, StateMachine};
use crate::raft::apply::throttle::DebtSource;
use crate::raft::log::LogStore;
use crate::raft::transport::{CallError, RaftSlot, RequestClient};
use crate::raft::{Member, NodeId, Raft, TypeConfig};

/// The most bytes that a sole member syncs inline on the Raft thread. A longer sync is better
/// overlapped with the next batch.
const ALONE_SYNCED_MAX: usize = 64 << 10;

/// The same for a follower. It is lower because a follower has the next entries to read meanwhile.
const FOLLOWER_SYNCED_MAX: usize = 4 << 10;

/// A member that lacks more entries has a backlog, and not only a long command.
const LONG_APPLY_ENTRIES_MAX: u64 = 4;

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

/// A leader that is the only voter.
pub(super) struct SoleVoter {
    pub(super) term: u64,
    /// See [`Core::has_peers`].
    pub(super) has_peers: bool,
    /// See [`Core::changed_at`].
    pub(super) changed_at: u64,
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
    pub(super) settings: Values,
    pub(super) env: Env,
    pub(super) raft: Raft,
    pub(super) log: LogStore,
    pub(super) machine: StateMachine,
    pub(super) peers: RequestClient,
    /// Routes incoming Raft messages to this node's Raft.
    pub(super) slot: RaftSlot,
    pub(super) disk: Arc<DiskGuard>,
    pub(super) vitals: Vitals,
    pub(super) board: ProgressBoard,
    pub(super) willingness: Arc<Willingness>,
    pub(super) cache_settings: Arc<CacheSettings>,
    pub(super) admission: Arc<Admission>,
    /// The commit index at startup. Local reads wait until it is applied.
    pub(super) recover_to: u64,
    pub(super) recovered: AtomicBool,
    pub(super) leadership: watch::Sender<Leadership>,
    /// Raft's latest report of leader and membership.
    pub(super) raft_state: ServerMetricsWatch,
    /// Changes with the vote, the role or the membership. `raft_state` also changes with each message
    /// from the leader.
    pub(super) raft_changes: watch::Sender<()>,
    /// Ends the process.
    pub(super) fatal: OnFatal,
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
    /// No other node can then be elected or commit without it. Raft publishes its metrics between
    /// two membership changes, so they lag by at most one. That is safe: a change adds one voter,
    /// and a majority of two voters includes this node.
    pub(super) fn alone(&self) -> Option<u64> {
        self.sole_voter().map(|sole| sole.term)
    }

    /// As [`Self::alone`], with the membership of the same moment.
    pub(super) fn sole_voter(&self) -> Option<SoleVoter> {
        let raft_state = self.raft_state.borrow_watched();
        let leads =
            raft_state.state == ServerState::Leader && raft_state.current_leader == Some(self.id);
        let stored = &raft_state.membership_config;
        let [voters] = &stored.membership().get_joint_config()[..] else {
            return None;
        };
        let alone = voters.len() == 1 && voters.contains(&self.id);
        (leads && alone).then(|| SoleVoter {
            term: raft_state.vote.leader_id.term,
            has_peers: stored.nodes().any(|(id, _)| *id != self.id),
            changed_at: stored.log_id().as_ref().map_or(0, |id| id.index),
        })
    }

    /// Whether there are other members.
    pub(super) fn has_peers(&self) -> bool {
        let raft_state = self.raft_state.borrow_watched();
        raft_state.membership_config.membership().nodes().count() > 1
    }

    pub(super) fn members(&self) -> Vec<(NodeId, Member)> {
        let raft_state = self.raft_state.borrow_watched();
        let nodes = raft_state.membership_config.nodes();
        nodes.map(|(id, member)| (*id, member.clone())).collect()
    }

    pub(super) fn member(&self, id: NodeId) -> Option<Member> {
        let raft_state = self.raft_state.borrow_watched();
        raft_state.membership_config.get_node(&id).cloned()
    }

    /// In a joint configuration, both the old and the new ones.
    pub(super) fn voters(&self) -> BTreeSet<NodeId> {
        let raft_state = self.raft_state.borrow_watched();
        raft_state.membership_config.voter_ids().collect()
    }

    /// Whether a member votes, and the configuration is not joint.
    pub(super) fn is_voter(&self, id: NodeId) -> bool {
        let raft_state = self.raft_state.borrow_watched();
        let configs = raft_state.membership_config.get_joint_config();
        matches!(&configs[..], [voters] if voters.contains(&id))
    }

    /// Whether the members that `counts` accepts are a majority of each set of voters.
    pub(super) fn is_majority(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        let membership = self.raft_state.borrow_watched().membership_config.clone();
        let mut configs = membership.get_joint_config().iter();
        configs.all(|voters| voters.iter().filter(|id| counts(**id)).count() > voters.len() / 2)
    }

    /// The number of voter sets: two in a joint configuration, which only a leader up to 0.5.0
    /// enters.
    pub(super) fn configurations(&self) -> usize {
        let raft_state = self.raft_state.borrow_watched();
        raft_state.membership_config.get_joint_config().len()
    }

    /// The index of the current membership's entry.
    pub(super) fn changed_at(&self) -> u64 {
        let raft_state = self.raft_state.borrow_watched();
        let id = raft_state.membership_config.log_id();
        id.as_ref().map_or(0, |id| id.index)
    }

    /// The cluster's level, as far as this node has applied.
    pub(super) fn feature_level(&self) -> u16 {
        self.machine.level().max(FIRST_LEVEL)
    }

    /// Tracks leadership until Raft stops, and calls `on_change` with each of the `raft_changes`.
    pub(super) async fn run_leadership(&self, on_change: impl Fn()) {
        let mut metrics = self.raft.server_metrics();
        let mut last_report = None;
        loop {
            let mut report = metrics.borrow_watched().clone();
            report.last_leader_contact = None;
            if last_report.as_ref() != Some(&report) {
                self.place_blocking_work(report.state == ServerState::Leader);
                self.publish_leadership();
                self.raft_changes.send_replace(());
                on_change();
                last_report = Some(report);
            }
            if metrics.changed().await.is_err() {
                self.leadership.send_replace(Leadership::Nobody);
                return;
            }
        }
    }

    /// Decides what Raft's thread syncs and applies itself, and whether it ticks.
    fn place_blocking_work(&self, leads: bool) {
        // In a single-node cluster, Raft's thread has no peers to serve, so it may block.
        let alone = self.alone().is_some() && !self.has_peers();
        // A leader has entries to send during a sync; a follower only has to acknowledge them.
        self.log.sync_in_place(match (alone, leads) {
            (true, _) => ALONE_SYNCED_MAX,
            (false, false) => FOLLOWER_SYNCED_MAX,
            (false, true) => 0,
        });
        self.machine.apply_in_place(alone);
        // Raft's ticks serve only heartbeats and elections.
        self.raft.runtime_config().tick(!alone);
    }

    fn publish_leadership(&self) {
        // Computed under the channel's lock, since the watchdog publishes too.
        self.leadership.send_if_modified(|before| {
            let now = self.named_leader();
            let changed = *before != now;
            if changed {
                log_change(&now);
                *before = now;
            }
            changed
        });
    }

    fn named_leader(&self) -> Leadership {
        let sidelined = self.vitals.sidelined();
        let metrics = self.raft_state.borrow_watched();
        let by_raft = metrics
            .current_leader
            .map(|id| (metrics.vote.leader_id.term, id));
        match sidelined.map_or(by_raft, |it| it.leader) {
            Some((term, id)) if id == self.id && metrics.state == ServerState::Leader => {
                Leadership::Mine { term }
            }
            Some((term, id)) if id != self.id => match metrics.membership_config.get_node(&id) {
                Some(member) => Leadership::Other {
                    term,
                    id,
                    member: member.clone(),
                },
                None => Leadership::Nobody,
            },
            _ => Leadership::Nobody,
        }
    }

    /// The term, if Raft takes this node for the leader. A sidelined member may still be that.
    pub(super) fn term_led_by_raft(&self) -> Option<u64> {
        let metrics = self.raft_state.borrow_watched();
        let term = metrics.vote.leader_id.term;
        (metrics.state == ServerState::Leader && self.log.standing().term() == term).then_some(term)
    }

    pub(super) fn set_sidelined(&self, sidelined: Option<Sidelined>) {
        self.vitals.set_sidelined(sidelined);
        self.log.standing().set_sidelined(sidelined.is_some());
        self.publish_leadership();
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
        let reached = self.machine.progress().current().index >= self.recover_to;
        if reached {
            self.recovered.store(true, Ordering::Release);
        }
        !reached
    }

    /// Waits until the entry at `index` is applied.
    pub(super) async fn applied(&self, index: u64, deadline: Instant) -> Option<ApplyProgress> {
        let mut progress = self.machine.progress();
        if progress.current().index >= index {
            return Some(progress.current());
        }
        let applied = timeout_at(deadline, progress.wait_for(|now| now.index >= index));
        let reached = applied.await.ok()?.ok()?;
        Some(*reached)
    }

    /// As [`Self::applied`], but a long apply extends the deadline, unless it is part of a backlog.
    pub(super) async fn readable(
        &self,
        index: u64,
        mut deadline: Instant,
    ) -> Option<ApplyProgress> {
        loop {
            let applied = self.applied(index, deadline).await;
            let missing = index.saturating_sub(self.machine.progress().current().index);
            let has_backlog = missing > LONG_APPLY_ENTRIES_MAX && self.lag_ms() >= BEHIND_MS;
            if applied.is_some() || !self.is_in_long_apply() || has_backlog {
                return applied;
            }
            deadline = Instant::now() + self.peer_timeout();
        }
    }

    /// Reads the applied state on a worker, without a barrier. `None` if that fails.
    pub(super) async fn read_state<T: Send + 'static>(
        &self,
        read: impl FnOnce(&View<'_>) -> Result<T, Failure> + Send + 'static,
    ) -> Option<T> {
        let store = self.machine.store().clone();
        let result = env::blocking(&*self.env.workers, move || {
            let state = store.read().ok()?;
            read(&View::new(&state, 0, 0).ok()?).ok()
        });
        result.await.flatten()
    }

    /// Handles a failed engine read. An I/O error or corruption would recur, so the node stops. The
    /// engine may also merely be closed for shutdown, or have too many readers.
    pub(super) fn engine_failed(&self, error: &storage::Error) {
        match error.kind() {
            ErrorKind::Io | ErrorKind::NoSpace | ErrorKind::Corruption | ErrorKind::Panic => {
                (self.fatal)(
                    exit_code::of_engine(error),
                    &format!("engine read: {error}"),
                );
            }
            ErrorKind::Closed => {}
            _ => tracing::error!(%error, "an engine read failed"),
        }
    }

    /// Lets a loop sleep while this node is a sole member without writes. It returns with the next
    /// applied entry, and at once on any other node.
    pub(super) async fn until_active(&self) {
        const IDLE_AFTER: Duration = Duration::from_secs(1);
        let mut progress = self.machine.progress();
        if !self.has_peers() && progress.current().at.elapsed() >= IDLE_AFTER {
            // The state machine keeps the sender alive, so this cannot fail.
            drop(progress.changed().await);
        }
    }

    /// The delay of writes while the majority's lag causes it; otherwise zero.
    pub(super) fn pacing(&self) -> Duration {
        let delay = self.machine.flusher().write_delay();
        let pacing = delay.filter(|delay| delay.source == DebtSource::Majority);
        pacing.map_or(Duration::ZERO, |delay| delay.time)
    }

    /// Measures the engine's files, its reserve and the volume now.
    pub(super) async fn measure_disk(&self) {
        let workers = &*self.env.workers;
        self.disk.measure(&self.machine, &self.log, workers).await;
    }

    /// The longest that the scripts of one entry hold up the proposer.
    pub(super) fn script_wait_max(&self) -> Duration {
        let limit = self.settings.script_time_limit;
        batch_time(limit) + 2 * limit
    }

    /// How long a member may take to answer a small request, connecting included.
    pub(super) fn peer_timeout(&self) -> Duration {
        peer_timeout(&self.settings)
    }

    /// How long a leader counts as alive after its last contact.
    pub(super) fn leader_lease(&self) -> Duration {
        2 * self.settings.election_timeout
    }

    /// Whether the apply worker is behind because of a long command or the writes of a slow script.
    pub(super) fn is_in_long_apply(&self) -> bool {
        self.machine
            .is_in_long_apply(self.script_wait_max(), self.vitals.hang().is_some())
    }

    /// The command to blame for a missed deadline, if it has taken much of that time.
    pub(super) fn long_command(&self) -> Option<&'static str> {
        let (name, time) = self.machine.running_command()?;
        let deadline = self.settings.hold.min(self.settings.write_timeout);
        (time >= deadline / 2 && self.has_leader() && self.vitals.hang().is_none()).then_some(name)
    }

    /// The error for a request that was not executed in time.
    pub(super) fn busy_or(&self, otherwise: fn() -> Reply) -> Reply {
        self.long_command()
            .map_or_else(otherwise, outcome::busy_with)
    }

    /// The error for a read that has waited in vain for this node to apply.
    pub(super) fn behind_or(&self, otherwise: fn() -> Reply) -> Reply {
        let lag_ms = self.lag_ms();
        let is_cause = lag_ms >= BEHIND_MS || lag_ms >= 1000 && self.long_command().is_none();
        if is_cause && self.has_leader() {
            return outcome::behind(lag_ms / 1000);
        }
        self.busy_or(otherwise)
    }

    /// The longest round trip that lets a heartbeat's answer arrive within the election timeout.
    pub(super) fn round_trip_max(&self) -> Duration {
        self.settings.election_timeout * 3 / 4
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
