//! The interface between the server and its node.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kvd_core::command::session::shard;
use kvd_core::level::Redis;
use kvd_core::pubsub::Message;
use kvd_core::rdb::export;
use kvd_core::resp::Reply;
use kvd_core::storage;
use tokio::time::timeout;

use super::proposed::Proposed;
use super::settings::LiveSettings;
use crate::access::Access;
use crate::admission::Admission;
use crate::config::{Consistency, NO_EVICTION, Values};
use crate::metrics::Metrics;
use crate::metrics::status::{EvictionStatus, Hang};
use crate::node::{
    CacheChange, ConfigLimits, JoinRequest, MemberStatus, Node, Reading, ReplySpool, Status,
};
use crate::push::Audience;
use crate::raft::NodeId;
use crate::raft::entry::Group;
use crate::raft::snapshot::spool::Spool;
use crate::routing::Routing;
use crate::scripting::Scripts;

/// The operations that connections need from a node. An error applies to every command of a batch.
///
/// No method has a default, because one that succeeded silently could skip a check. A new
/// operation is usually a variant of one of the enums below.
///
/// The server holds it as a trait object, which costs one allocation for each batch.
#[async_trait]
pub trait Host: Send + Sync + 'static {
    /// What the server asks for once, when it is created.
    fn parts(&self) -> HostParts;

    /// Proposes a command batch. It is held while there is no leader, and forwarded on a follower.
    async fn propose(&self, group: Group) -> Proposed;
    /// Whether a commit or a round of the read barrier has just shown that a majority answers.
    fn has_recent_majority(&self) -> bool;
    /// The least time of a commit: a sync and a round trip.
    fn commit_time(&self) -> Duration;

    /// A consistent view at the freshness of `level`. A local view includes at least entry `after`.
    async fn read(&self, level: Consistency, after: u64) -> Result<Reading, Reply>;
    /// Waits until `condition` holds. The error is the reply of a command that depends on it.
    async fn ensure(&self, condition: Condition) -> Result<(), Reply>;
    /// Reports a failed engine read, which stops the node.
    fn engine_failed(&self, error: &storage::Error);
    /// The subscriptions and tracked keys of this node's clients.
    fn audience(&self) -> &Audience;
    /// Publishes a message on all nodes, and returns the number of local receivers.
    fn publish(&self, message: Message) -> usize;
    /// Whether point reads may run on an I/O thread.
    fn reads_are_fast(&self) -> bool;
    /// The Raft runtime, while this node is the leader. A lone writer's connection moves there.
    fn leading_runtime(&self) -> Option<tokio::runtime::Handle>;
    /// Sizes that are checked before a command enters the log.
    fn limits(&self) -> ConfigLimits;

    /// The node's state.
    fn status(&self) -> Status;
    /// The call to the node's disk that hangs, if there is one.
    fn hang(&self) -> Option<Hang>;
    /// Whether the node's requests to other members fail, while those members serve.
    fn has_failing_links(&self) -> bool;
    /// The node's status with the leader's view of the members. Waits up to `hold` for a leader.
    async fn topology(&self, hold: Duration) -> Result<Status, Reply>;
    /// The members that the leader cannot reach; `None` if it does not answer.
    async fn absent_members(&self) -> Option<Vec<NodeId>>;
    /// The cluster's feature level, as far as this node has applied the log.
    fn feature_level(&self) -> u16;
    /// The address of a port; `None` if there is no such port.
    fn addr(&self, port: MemberPort<'_>) -> Option<String>;
    /// `None` if the node's settings leave eviction off.
    fn eviction_status(&self) -> Option<EvictionStatus>;
    /// The node's fields for a section of INFO.
    fn info(&self, section: InfoSection) -> Vec<(String, String)>;

    /// Executes a command about the node or its cluster, and returns the client's reply.
    async fn administer(&self, request: Admin) -> Reply;
    /// Writes a snapshot with every write acknowledged so far, and returns it with its last index.
    /// With `spares_disk` it fails rather than fill the disk.
    async fn backup(&self, spares_disk: bool) -> Result<(u64, Spool), Reply>;
    /// Writes an RDB file that holds everything acknowledged so far, and describes it in a line.
    async fn export(&self, options: export::Options) -> Result<(String, Spool), Reply>;
    /// Sets an engine option, given as `name=value`.
    fn set_backend_option(&self, option: &str) -> Result<(), String>;
    /// Passes a CONFIG SET through the guard of eviction. The error is the reason for a refusal.
    async fn check_cache_change(&self, change: CacheChange) -> Result<(), String>;
    /// Takes over the settings after CONFIG SET. Returns the memory budget in effect, in bytes.
    fn reconfigure(&self, settings: &Values) -> usize;
    /// The most clients that leave the node enough file descriptors.
    fn client_capacity(&self) -> usize;
}

impl dyn Host {
    /// The release of Redis that the cluster follows.
    pub(super) fn redis(&self) -> Redis {
        Redis::at(self.feature_level())
    }

    /// The release that clients are told.
    pub(super) fn reported_redis(&self, settings: &LiveSettings) -> Redis {
        self.redis().min(settings.get().redis_version)
    }

    /// The eviction policy in force.
    pub(super) fn eviction_policy(&self) -> String {
        let status = self.eviction_status().filter(EvictionStatus::is_in_force);
        status.map_or_else(|| NO_EVICTION.to_owned(), |status| status.policy)
    }

    /// Learns every acknowledged change of the users, unless there is no quorum.
    pub(super) async fn refresh_users(&self) {
        drop(self.ensure(Condition::UsersRefreshed).await);
    }

    /// Returns true just after a majority has answered, or false if none does within a second.
    pub(super) async fn confirm_majority(&self) -> bool {
        const PATIENCE: Duration = Duration::from_secs(1);
        self.has_recent_majority()
            || timeout(PATIENCE, self.ensure(Condition::Quorum))
                .await
                .is_ok()
    }

    /// Reports a failure of the engine, which stops the node, and returns the client's reply.
    pub(super) fn read_failed(&self, error: &storage::Error) -> Reply {
        self.engine_failed(error);
        internal()
    }
}

pub(super) fn internal() -> Reply {
    Reply::error("ERR internal error")
}

/// What a server takes from its node when it is created.
pub struct HostParts {
    /// The interpreters for read-only scripts.
    pub scripts: Arc<Scripts>,
    pub access: Arc<Access>,
    pub routing: Arc<Routing>,
    /// The counters that the server updates.
    pub metrics: Arc<Metrics>,
    pub admission: Arc<Admission>,
    /// The disk space for replies that exceed their share of the memory budget.
    pub reply_spool: Option<ReplySpool>,
}

/// What [`Host::ensure`] waits for.
pub enum Condition {
    /// Replicated time has advanced to now.
    TimeAdvanced,
    /// The cluster has the feature level that the named command needs.
    Level(&'static str, u16),
    /// The node knows every acknowledged change of the users.
    UsersConfirmed,
    /// The same, but it gives up quickly without a quorum. It never fails.
    UsersRefreshed,
    /// The reachable members enforce the change of the users at this log index. It never fails.
    UsersSpread(u64),
    /// A majority confirms a leader, or the node belongs to no cluster. It never fails.
    Quorum,
    /// The node has applied the entry at this index. It gives up quickly, and never fails.
    Applied(u64),
}

/// A port on which a member serves clients.
pub enum MemberPort<'a> {
    /// Its port for TLS clients, or else for plain ones.
    Client { of: &'a MemberStatus, tls: bool },
    /// The same for the leader, when that is known to be another node.
    OtherLeader { tls: bool },
    /// Where it serves as a Sentinel.
    Sentinel { of: &'a MemberStatus },
}

/// The sections of INFO to which the node contributes.
pub enum InfoSection {
    Raft,
    Backend,
    /// The archive's fields.
    Persistence,
    /// Empty in a cluster without shards.
    Shards,
}

/// A command about the node or its cluster.
#[derive(Debug)]
pub enum Admin {
    /// Adds a member.
    Join(JoinRequest),
    /// Bootstraps a cluster, if this node has none.
    Bootstrap,
    /// Joins the cluster of the members at these Raft addresses, if this node has none.
    Enter(Vec<String>),
    /// Removes the named member.
    Leave(String),
    /// Transfers leadership to a member, or to the most suitable one.
    Transfer(Option<NodeId>),
    /// Waits up to `patience` until `wanted` members besides the leader hold entry `index`, and
    /// replies how many do.
    CountReplicas {
        index: u64,
        wanted: u64,
        patience: Option<Duration>,
    },
    /// Compares all members' contents at one log index.
    Compare,
    /// The state of all members, as JSON.
    ClusterStatus,
    /// Compacts this node's engine, and replies when it is done.
    Compact,
    /// Sets replicated time back to the voters' clocks.
    ResetTime,
    /// Aborts a running script, or a running function.
    KillScript { function: bool },
    /// A SHARD command.
    Shard(shard::Request),
    /// Begins a graceful stop.
    Shutdown,
}

/// Implements methods by the node's own of the same name.
macro_rules! forward {
    ($(fn $name:ident($($arg:ident: $type:ty),*) $(-> $result:ty)?;)*) => {
        $(fn $name(&self, $($arg: $type),*) $(-> $result)? {
            Node::$name(self, $($arg),*)
        })*
    };
}
pub(crate) use forward;

#[async_trait]
impl Host for Node {
    forward! {
        fn engine_failed(error: &storage::Error);
        fn audience() -> &Audience;
        fn publish(message: Message) -> usize;
        fn reads_are_fast() -> bool;
        fn leading_runtime() -> Option<tokio::runtime::Handle>;
        fn limits() -> ConfigLimits;
        fn status() -> Status;
        fn hang() -> Option<Hang>;
        fn has_failing_links() -> bool;
        fn eviction_status() -> Option<EvictionStatus>;
        fn has_recent_majority() -> bool;
        fn commit_time() -> Duration;
        fn feature_level() -> u16;
        fn set_backend_option(option: &str) -> Result<(), String>;
        fn client_capacity() -> usize;
    }

    fn parts(&self) -> HostParts {
        HostParts {
            scripts: self.scripts(),
            access: self.access(),
            routing: self.routing().clone(),
            metrics: self.client_metrics().clone(),
            admission: self.admission(),
            reply_spool: Some(self.reply_spool()),
        }
    }

    async fn propose(&self, group: Group) -> Proposed {
        Proposed::by(self, group).await
    }

    async fn read(&self, level: Consistency, after: u64) -> Result<Reading, Reply> {
        Node::read_at(self, level, after).await
    }

    async fn ensure(&self, condition: Condition) -> Result<(), Reply> {
        match condition {
            Condition::TimeAdvanced => self.tick().await?,
            Condition::Level(command, level) => self.await_level(command, level).await?,
            Condition::UsersConfirmed => self.confirm_users().await?,
            Condition::UsersRefreshed => self.refresh_users().await,
            Condition::UsersSpread(index) => self.spread_users(index).await,
            Condition::Quorum => self.await_quorum().await,
            Condition::Applied(index) => self.await_applied_briefly(index).await,
        }
        Ok(())
    }

    async fn topology(&self, hold: Duration) -> Result<Status, Reply> {
        Node::topology(self, hold).await
    }

    async fn absent_members(&self) -> Option<Vec<NodeId>> {
        Node::absent_members(self).await
    }

    fn addr(&self, port: MemberPort<'_>) -> Option<String> {
        match port {
            MemberPort::Client { of, tls } => self.client_addr(of.id, &of.member, tls),
            MemberPort::OtherLeader { tls } => self.redirect_addr(tls),
            MemberPort::Sentinel { of } => self.sentinel_addr(of.id, &of.member),
        }
    }

    fn info(&self, section: InfoSection) -> Vec<(String, String)> {
        match section {
            InfoSection::Raft => self.raft_info(),
            InfoSection::Backend => self.backend_info(),
            InfoSection::Persistence => {
                let fields = self.archive_info().into_iter();
                fields
                    .map(|(name, value)| (name.to_owned(), value))
                    .collect()
            }
            InfoSection::Shards => self.shards_info(),
        }
    }

    async fn administer(&self, request: Admin) -> Reply {
        match request {
            Admin::Join(request) => self.join(request).await,
            Admin::Bootstrap => self.found().await,
            Admin::Enter(members) => self.enter(members).await,
            Admin::Leave(name) => self.leave(name).await,
            Admin::Transfer(to) => self.transfer(to).await,
            Admin::CountReplicas {
                index,
                wanted,
                patience,
            } => Reply::Int(self.replicas(index, wanted, patience).await as i64),
            Admin::Compare => self.compare().await,
            Admin::ClusterStatus => Reply::text(self.cluster_status().await.to_json()),
            Admin::Compact => self.compact_engine().await,
            Admin::ResetTime => self.reset_time().await,
            Admin::KillScript { function } => self.kill_script(function).await,
            Admin::Shard(request) => self.shard(request).await,
            Admin::Shutdown => {
                self.shutdown();
                Reply::Ok
            }
        }
    }

    async fn backup(&self, spares_disk: bool) -> Result<(u64, Spool), Reply> {
        if spares_disk {
            self.guarded_backup().await
        } else {
            Node::backup(self).await
        }
    }

    async fn export(&self, options: export::Options) -> Result<(String, Spool), Reply> {
        Node::export(self, options).await
    }

    async fn check_cache_change(&self, change: CacheChange) -> Result<(), String> {
        Node::check_cache_change(self, change).await
    }

    fn reconfigure(&self, settings: &Values) -> usize {
        Node::reconfigure(self, settings);
        self.memory_budget()
    }
}
