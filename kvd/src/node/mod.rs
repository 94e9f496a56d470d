//! A running member: owns its components, and handles proposals, reads, membership and shutdown.
//!
//! [`Node`] is the server's only interface to consensus. It passes each call to a part of `services`.

mod core;
mod disk;
pub(crate) mod error;
mod eviction;
mod judge;
mod lease;
mod lifecycle;
mod membership;
mod messages;
mod peer;
mod port;
mod read;
mod report;
mod scripts;
mod services;
mod setup;
mod shards;
mod shared_dir;
mod time;
mod timeouts;
mod types;
mod upkeep;
mod users;
mod watchdog;
mod write;

use std::sync::Arc;
use std::time::Duration;

use kvd_core::command::session::shard;
use kvd_core::pubsub::Message;
use kvd_core::rdb::export;
use kvd_core::resp::Reply;
use kvd_core::storage::{self, Caps};
use tokio::sync::watch;
use tokio::time::timeout;

use self::core::Leadership;
pub use self::error::StartError;
pub(crate) use self::eviction::CacheChange;
use self::judge::StopRefusal;
use self::lifecycle::Lifecycle;
pub use self::membership::JOIN_INTENTS;
pub(crate) use self::membership::feature_level::offered_level;
use self::port::PeerPort;
pub(crate) use self::read::spool::{ReplySpool, SpooledPiece};
use self::services::{Resources, Services};
#[doc(hidden)]
pub use self::setup::Components;
pub use self::setup::{ELECTION, HEARTBEAT, NodeMetrics, OnFatal, OpenEngine, OpenLog};
pub use self::types::{
    ConfigLimits, Early, JoinRequest, MemberStatus, ReadLevel, Reading, RedirectMode, Role, Status,
    Written,
};
use crate::access::Access;
use crate::admission::Admission;
pub use crate::compat::node::Parts;
pub use crate::compat::settings::Settings;
use crate::config::{Consistency, Released, Values};
use crate::env::Watched as _;
use crate::metrics::Metrics;
use crate::metrics::shards::ShardsStatus;
use crate::metrics::status::{ClusterStatus, EvictionStatus, Hang};
use crate::metrics::timing::Histogram;
use crate::outcome;
use crate::push::Audience;
use crate::raft::apply::entries::outcome::AppliedBatch;
use crate::raft::entry::Group;
use crate::raft::snapshot::spool::Spool;
use crate::raft::{Member, NodeId};
use crate::routing::Routing;
use crate::scripting::Scripts;

/// A running node; cheap to clone.
#[derive(Clone)]
pub struct Node {
    lifecycle: Arc<Lifecycle>,
}

impl Node {
    /// Starts a node: recovers the log and the state, bootstraps a cluster of one if the directory
    /// is new, and serves peers on `listener`.
    #[doc(hidden)]
    pub async fn launch(
        components: Components,
        settings: Values,
        listener: Box<dyn crate::env::Listener>,
    ) -> Result<Self, StartError> {
        let lifecycle = Arc::new(Lifecycle::new(components, settings));
        let (setup, metrics) = (&lifecycle.setup, &lifecycle.resources.metrics);
        let sampler = Metrics::sample_rates(Arc::downgrade(&metrics.clients));
        setup.scope.spawn_on(&setup.io_runtime, sampler);
        let port = Arc::new(PeerPort::new(lifecycle.clone()));
        lifecycle.start(listener, port).await?;
        Ok(Node { lifecycle })
    }

    /// Begins a graceful stop; [`stopping`](Self::stopping) notifies all waiters.
    pub fn shutdown(&self) {
        self.resources().willingness.stop();
        self.lifecycle.stopping.send_replace(true);
    }

    /// Becomes true when a shutdown is requested.
    pub fn stopping(&self) -> watch::Receiver<bool> {
        self.lifecycle.stopping.subscribe()
    }

    /// Transfers leadership to another member, if this one leads and there is one.
    pub async fn step_down(&self) {
        if let Some(core) = self.lifecycle.core() {
            core.step_down().await;
        }
    }

    /// Simulates a crash: drops everything without syncing, after the tasks have ended.
    pub fn abandon(&self) {
        self.lifecycle.abandon();
    }

    /// Makes everything durable, and stops Raft.
    pub async fn stop(&self) {
        self.lifecycle.stop().await;
    }

    pub(crate) fn released_settings(&self) -> (&Released, &Values) {
        let setup = &self.lifecycle.setup;
        (&setup.released, &setup.settings)
    }

    /// The most clients that leave enough file descriptors for the log, the engine and peers.
    pub(crate) fn client_capacity(&self) -> usize {
        let log_files =
            crate::raft::log::open_files_max(self.lifecycle.setup.settings.max_log_bytes);
        crate::env::DescriptorBudget::current().clients(log_files)
    }

    /// The counters of this node's server.
    pub(crate) fn client_metrics(&self) -> &Arc<Metrics> {
        &self.resources().metrics.clients
    }

    /// This node's identity.
    pub fn identity(&self) -> crate::data_dir::Identity {
        self.lifecycle.identity()
    }

    /// Sizes that are checked before a command enters the log.
    pub fn limits(&self) -> ConfigLimits {
        self.lifecycle.setup.settings.limits
    }

    /// Proposes a batch. A follower forwards it, and it is held while there is no leader. `early`
    /// may see the replies first; they are still returned.
    ///
    /// # Errors
    ///
    /// One error for every command of the batch; its prefix gives the outcome.
    pub async fn propose(&self, group: Group, early: Option<Early>) -> Result<Written, Reply> {
        let AppliedBatch { index, outcome, .. } = self.submit(group).await?;
        let replies = outcome.encode();
        if let Some(early) = early {
            early(&replies);
        }
        Ok(Written { replies, index })
    }

    /// As [`propose`](Self::propose), with the outcome as an enum.
    pub(crate) async fn submit(&self, group: Group) -> Result<AppliedBatch, Reply> {
        if !group.is_internal() {
            match &*self.lifecycle.borrow_services() {
                Some(services) => services.levels.check_commands(&group)?,
                None => return Err(self.lifecycle.no_member()),
            }
            self.lifecycle.mark_used();
        }
        self.serving()?.proposer.propose(group).await
    }

    /// The least time of a commit, as it was measured during the last writes.
    pub(crate) fn commit_time(&self) -> Duration {
        self.serving()
            .map_or(Duration::ZERO, |services| services.proposer.commit_time())
    }

    /// Whether a commit or a round has just shown that a majority answers.
    pub(crate) fn has_recent_majority(&self) -> bool {
        self.serving().is_ok_and(|services| {
            services.core.log.standing().has_recent_majority() || services.core.alone().is_some()
        })
    }

    /// Refuses the command `name` unless the cluster has feature level `level`.
    pub(crate) async fn await_level(&self, name: &str, level: u16) -> Result<(), Reply> {
        self.serving()?.levels.await_level(name, level).await
    }

    /// A consistent view at the freshness of `level`. A local view includes at least entry `after`.
    ///
    /// # Errors
    ///
    /// `CLUSTERDOWN` when no leader confirms in time, `LOADING`, `NOCLUSTER`.
    pub async fn read(&self, level: ReadLevel, after: u64) -> Result<Reading, Reply> {
        self.read_at(level.into(), after).await
    }

    /// As [`read`](Self::read), at any of the read levels.
    pub(crate) async fn read_at(&self, level: Consistency, after: u64) -> Result<Reading, Reply> {
        match &*self.lifecycle.borrow_services() {
            Some(services) => services.barrier.read(level, after).await,
            None => Err(self.lifecycle.no_member()),
        }
    }

    /// Waits until a majority confirms a leader, or this node belongs to no cluster.
    pub(crate) async fn await_quorum(&self) {
        // The node may join another cluster meanwhile.
        while let Ok(services) = self.serving()
            && timeout(services.core.peer_timeout(), services.barrier.round())
                .await
                .is_err()
        {}
    }

    /// Gives this node a moment to apply entry `index`.
    pub(crate) async fn await_applied_briefly(&self, index: u64) {
        /// Enough for a follower that keeps up. One that does not must still answer INFO.
        const PATIENCE: Duration = Duration::from_millis(100);
        if let Some(core) = self.lifecycle.core() {
            let mut progress = core.machine.progress();
            drop(timeout(PATIENCE, progress.wait_for(|now| now.index >= index)).await);
        }
    }

    /// Advances replicated time to the leader's clock.
    ///
    /// # Errors
    ///
    /// As for [`propose`](Self::propose).
    pub async fn tick(&self) -> Result<(), Reply> {
        self.serving()?.ticker.tick().await
    }

    /// This node's subscribers and tracking clients.
    pub fn audience(&self) -> &Audience {
        &self.resources().audience
    }

    /// Publishes a message on all members without waiting for them. Returns the number of local
    /// receivers.
    pub fn publish(&self, message: Message) -> usize {
        let heard = self.resources().audience.topics.publish(&message);
        if let Ok(services) = self.serving()
            && (services.core.has_peers() || self.routing().any())
        {
            services.publisher.add(message);
        }
        heard
    }

    /// Whether an I/O thread may read the engine now. It may always read the table.
    pub fn reads_are_fast(&self) -> bool {
        let are_fast = self.lifecycle.with_core(|core| {
            let store = core.machine.store();
            store.engine().caps().contains(Caps::FAST_READ)
                && !core.machine.reads_may_wait()
                && core.vitals.hang().is_none()
        });
        are_fast.unwrap_or(false)
    }

    /// Raft's runtime, if this node is the leader.
    pub fn leading_runtime(&self) -> Option<tokio::runtime::Handle> {
        let core = self.lifecycle.core()?;
        matches!(core.leadership(), Leadership::Mine { .. })
            .then(|| self.lifecycle.setup.raft_runtime.clone())
    }

    /// The leader, when that is another node.
    pub fn redirect(&self) -> Option<Member> {
        Some(self.lifecycle.core()?.other_leader()?.1)
    }

    /// The leader's [client address](Self::client_addr), when that is known to be another node.
    pub(crate) fn redirect_addr(&self, tls: bool) -> Option<String> {
        let (id, member) = self.lifecycle.core()?.other_leader()?;
        self.client_addr(id, &member, tls)
    }

    /// Where a member serves TLS clients, or else plain ones; `None` if it has no such port.
    pub(crate) fn client_addr(&self, id: NodeId, member: &Member, tls: bool) -> Option<String> {
        self.resources().addrs.client_addr(id, member, tls)
    }

    /// Where a member serves as a Sentinel; `None` if it has no such port.
    pub(crate) fn sentinel_addr(&self, id: NodeId, member: &Member) -> Option<String> {
        self.resources().addrs.sentinel_addr(id, member)
    }

    /// The node's status, with the leader's view of the members.
    ///
    /// # Errors
    ///
    /// `CLUSTERDOWN` when there is no leader for `hold`, `NOCLUSTER`.
    pub async fn topology(&self, hold: Duration) -> Result<Status, Reply> {
        let core = &self.serving()?.core;
        let status = core
            .topology(hold)
            .await
            .ok_or_else(outcome::cluster_down)?;
        self.resources().addrs.learn_addrs(core, &status).await;
        Ok(status)
    }

    /// The cluster's feature level, as far as this node has applied the log.
    pub(crate) fn feature_level(&self) -> u16 {
        self.lifecycle
            .with_core(|core| core.feature_level())
            .unwrap_or(kvd_core::level::FIRST_LEVEL)
    }

    /// The members that the leader cannot reach; `None` if it does not answer.
    pub(crate) async fn absent_members(&self) -> Option<Vec<NodeId>> {
        let core = self.lifecycle.core()?;
        core.leaders_absent(&core.status()).await
    }

    /// Reports a failed engine read, which may stop the node.
    pub fn engine_failed(&self, error: &storage::Error) {
        if let Some(core) = self.lifecycle.core() {
            core.engine_failed(error);
        }
    }

    /// Sets replicated time to the voters' wall clocks, even backwards.
    pub(crate) async fn reset_time(&self) -> Reply {
        let reset = async { self.serving()?.ticker.reset_time().await };
        reset.await.err().unwrap_or(Reply::Ok)
    }

    /// Adds a member.
    pub async fn join(&self, request: JoinRequest) -> Reply {
        match self.serving() {
            Ok(services) => services.membership.join(request).await,
            Err(reply) => reply,
        }
    }

    /// Removes a member.
    pub async fn leave(&self, name: String) -> Reply {
        match self.serving() {
            Ok(services) => services.membership.leave(name).await,
            Err(reply) => reply,
        }
    }

    /// Compares all members' contents after one entry of the log.
    pub async fn compare(&self) -> Reply {
        match self.serving() {
            Ok(services) => report::compare::compare(&services.core, &services.proposer).await,
            Err(reply) => reply,
        }
    }

    /// Transfers leadership to a member, or to the most suitable one.
    pub async fn transfer(&self, to: Option<NodeId>) -> Reply {
        match self.serving() {
            Ok(services) => services.membership.transfer(to).await,
            Err(reply) => reply,
        }
    }

    /// Waits up to `patience` until `wanted` members besides the leader have the entry at `index`,
    /// and returns how many do; 0 if this node belongs to no cluster.
    pub async fn replicas(&self, index: u64, wanted: u64, patience: Option<Duration>) -> u64 {
        match self.serving() {
            Ok(services) => read::replicas::replicas(&services.core, index, wanted, patience).await,
            Err(_) => 0,
        }
    }

    /// Writes a snapshot with every write acknowledged so far, and returns it with its last index.
    ///
    /// # Errors
    ///
    /// `CLUSTERDOWN` if no leader confirms in time, or an error if the disk failed.
    pub async fn backup(&self) -> Result<(u64, Spool), Reply> {
        self.serving()?.exporter.backup().await
    }

    /// The node's state.
    pub fn status(&self) -> Status {
        match self.serving() {
            Ok(services) => services.core.status(),
            Err(_) => {
                let identity = self.identity();
                Status {
                    id: identity.node,
                    cluster: identity.cluster,
                    member: self.lifecycle.setup.settings.member(),
                    role: Role::Outside,
                    leader: None,
                    term: 0,
                    members: Vec::new(),
                    last_log: 0,
                    committed: 0,
                    applied: 0,
                    snapshot: 0,
                    purged: 0,
                    loading: false,
                    disk_full: self.resources().disk.is_below(),
                    expired: 0,
                }
            }
        }
    }

    /// Changes an engine option, given as `name=value`.
    ///
    /// # Errors
    ///
    /// The reason why the option was refused.
    pub fn set_backend_option(&self, option: &str) -> Result<(), String> {
        let (name, value) = option
            .split_once('=')
            .ok_or_else(|| "argument must be name=value".to_owned())?;
        let core = self.lifecycle.core().ok_or("the engine is not open")?;
        let engine = core.machine.store().engine().clone();
        engine
            .set_option(name, value)
            .map_err(|error| error.to_string())
    }

    /// Bootstraps a cluster of one on a node that has no cluster, and replies with its id.
    pub async fn found(&self) -> Reply {
        self.lifecycle.bootstrap().await
    }

    /// Asks the members at these Raft addresses to add this node, if it has no cluster. Returns the
    /// first definite reply.
    pub async fn enter(&self, members: Vec<String>) -> Reply {
        self.lifecycle.enter(members).await
    }

    /// The lines of INFO's `# Backend`.
    pub fn backend_info(&self) -> Vec<(String, String)> {
        self.serving().map_or(Vec::new(), |services| {
            report::backend::backend_info(&services.core, &services.compactor, self.memory_budget())
        })
    }

    /// The lines of INFO's `# Raft`.
    pub fn raft_info(&self) -> Vec<(String, String)> {
        let Resources {
            disk,
            addrs,
            metrics,
            ..
        } = self.resources();
        let mut lines = report::info::raft_info(&self.status(), disk, addrs, metrics);
        if let Ok(services) = self.serving() {
            lines.extend(report::info::member_info(&services.core, &services.levels));
            lines.extend(report::info::read_info(&services.barrier, &services.lease));
        }
        lines
    }

    /// The archive's fields of INFO's `# Persistence`.
    pub(crate) fn archive_info(&self) -> Vec<(&'static str, String)> {
        let services = self.lifecycle.services();
        let status = services.and_then(|it| Some(it.archiver.as_ref()?.status()));
        report::info::archive_info(
            self.lifecycle.setup.settings.archive_settings.as_ref(),
            status,
        )
    }

    /// The fields of INFO's `# Shards`; none in a cluster without shards.
    pub(crate) fn shards_info(&self) -> Vec<(String, String)> {
        let info = |status| report::shards::shards_info(&status, self.routing());
        self.shards_status().map_or(Vec::new(), info)
    }

    /// From what the node has last heard; `None` without shards.
    pub(crate) fn shards_status(&self) -> Option<ShardsStatus> {
        self.lifecycle.services()?.shard_port.last_status()
    }

    /// The call to this node's disk that hangs, if there is one.
    pub(crate) fn hang(&self) -> Option<Hang> {
        self.lifecycle.core()?.vitals.hang()
    }

    /// Fails once a hung disk has blocked the member for `--disk-hang-timeout`.
    pub(crate) fn check_live(&self) -> Result<(), &'static str> {
        match (self.hang(), self.lifecycle.setup.settings.disk_hang_timeout) {
            (Some(hang), Some(limit)) if hang.has_blocked_for(limit) => Err("the disk hangs"),
            _ => Ok(()),
        }
    }

    /// Checks that a linearizable read would succeed now. The error reveals no names or addresses.
    pub(crate) async fn check_ready(&self) -> Result<(), String> {
        if self.lifecycle.stopping.current() {
            return Err("stopping".to_owned());
        }
        let services = self.lifecycle.services().ok_or("no cluster")?;
        // A restored copy is fenced too, but waits for an operator who must be able to reach it.
        if self.routing().shared().is_some_and(|it| it.is_replaced) {
            return Err("replaced".to_owned());
        }
        services.reporter.check_ready().await
    }

    pub(crate) fn has_failing_links(&self) -> bool {
        self.serving()
            .is_ok_and(|services| services.reporter.has_failing_links())
    }

    /// Fails while a stop of this node would end the quorum. It changes nothing.
    pub(crate) async fn check_stop(&self) -> Result<(), StopRefusal> {
        match self.serving() {
            Ok(services) if services.reporter.stop_refusal().await == Some(StopRefusal::Needed) => {
                Err(StopRefusal::Needed)
            }
            _ => Ok(()),
        }
    }

    /// Takes the cluster's one grant to stop. With `or_all`, voters that all ask so need none.
    pub(crate) async fn grant_stop(&self, or_all: bool) -> Result<(), StopRefusal> {
        match self.serving() {
            Ok(services) if or_all => services.reporter.grant_stop_or_all().await,
            Ok(services) => services.reporter.grant_stop().await,
            Err(_) => Ok(()),
        }
    }

    /// Asks all members for their state. Takes at most three seconds.
    pub(crate) async fn cluster_status(&self) -> ClusterStatus {
        match self.serving() {
            Ok(services) => services.reporter.cluster_status(self.shards_status()).await,
            Err(_) => report::health::without_cluster(self.identity()),
        }
    }

    /// The latencies of the write phases fsync, quorum, apply and engine.
    pub(crate) fn phase_latencies(&self) -> [Histogram; 4] {
        self.lifecycle.core().map_or_else(Default::default, |core| {
            let phases = core.log.phases();
            [&phases.fsync, &phases.quorum, &phases.apply, &phases.engine].map(Histogram::of)
        })
    }

    #[doc(hidden)]
    pub fn routing(&self) -> &Arc<Routing> {
        &self.resources().routing
    }

    /// Executes a SHARD command. It goes on if the client disconnects.
    pub(crate) async fn shard(&self, command: shard::Request) -> Reply {
        let shard = match self.serving() {
            Ok(services) => services.shard_port.clone(),
            Err(reply) => return reply,
        };
        let work = async move { shard.execute(command).await };
        self.lifecycle.detached(work).await
    }

    pub(crate) fn scripts(&self) -> Arc<Scripts> {
        self.resources().scripts.clone()
    }

    pub(crate) async fn kill_script(&self, function: bool) -> Reply {
        let core = self.lifecycle.core();
        scripts::kill_script(core.as_deref(), &self.resources().scripts, function).await
    }

    pub(crate) fn admission(&self) -> Arc<Admission> {
        self.resources().admission.clone()
    }

    pub(crate) fn access(&self) -> Arc<Access> {
        self.resources().access.clone()
    }

    pub(crate) async fn confirm_users(&self) -> Result<(), Reply> {
        self.serving()?.users.confirm_in_time().await
    }

    pub(crate) async fn refresh_users(&self) {
        if let Ok(services) = self.serving() {
            services.users.refresh().await;
        }
    }

    pub(crate) async fn spread_users(&self, index: u64) {
        if let Ok(services) = self.serving() {
            services.users.spread(index).await;
        }
    }

    pub(crate) async fn export(&self, options: export::Options) -> Result<(String, Spool), Reply> {
        let _one_at_a_time = self.resources().exporting.lock().await;
        let phase = if self.lifecycle.stopping.current() {
            disk::FilePhase::Stopping
        } else {
            disk::FilePhase::Serving
        };
        self.serving()?.exporter.export(options, phase).await
    }

    pub(crate) async fn guarded_backup(&self) -> Result<(u64, Spool), Reply> {
        self.serving()?.exporter.guarded_backup().await
    }

    pub(crate) async fn compact_engine(&self) -> Reply {
        let compactor = self.serving().map(|services| services.compactor.clone());
        match compactor {
            Ok(compactor) => compactor.compact().await,
            Err(reply) => reply,
        }
    }

    /// Gives the archive of a stopping leader a moment to catch up.
    #[doc(hidden)]
    pub async fn flush_archive(&self) {
        if let Some(archiver) = self.lifecycle.services().and_then(|it| it.archiver.clone()) {
            archiver.flush().await;
        }
    }

    /// Takes over the settings that CONFIG SET may change.
    pub(crate) fn reconfigure(&self, settings: &Values) {
        self.resources().reconfigure(settings);
        self.lifecycle.impose_budgets();
    }

    /// `None` if this node's settings leave eviction off, or it belongs to no cluster.
    pub(crate) fn eviction_status(&self) -> Option<EvictionStatus> {
        self.lifecycle.services()?.cache.status()
    }

    /// Passes a CONFIG SET through the guard of eviction. A node without a cluster has no keys to lose.
    pub(crate) async fn check_cache_change(&self, change: CacheChange) -> Result<(), String> {
        match self.lifecycle.services() {
            Some(services) => services.cache.check(change).await,
            None => Ok(()),
        }
    }

    /// The memory budget in effect, in bytes.
    pub(crate) fn memory_budget(&self) -> usize {
        self.resources().budgets().memory()
    }

    pub(crate) fn reply_spool(&self) -> ReplySpool {
        let Resources { dir, disk, .. } = self.resources();
        ReplySpool::new(
            dir.lock().path().to_owned(),
            disk.clone(),
            self.lifecycle.setup.env.workers.clone(),
        )
    }

    fn serving(&self) -> Result<Arc<Services>, Reply> {
        self.lifecycle.serving()
    }

    fn resources(&self) -> &Resources {
        &self.lifecycle.resources
    }
}

/// Fuzzes the decoders of the messages between members and between shards.
#[doc(hidden)]
pub fn fuzz_requests(data: &[u8]) {
    messages::fuzz(data);
    shards::fuzz_calls(data);
}
