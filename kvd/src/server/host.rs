//! The interface between the server and its node.

use std::sync::Arc;
use std::time::Duration;

use kvd_core::command::session::shard;
use kvd_core::pubsub::Message;
use kvd_core::rdb::export;
use kvd_core::resp::Reply;
use kvd_core::storage;

use crate::access::Access;
use crate::config::Tuning;
use crate::metrics::Metrics;
use crate::node::{
    ConfigLimits, Early, JoinRequest, Node, ReadLevel, Reading, ReplySpool, Status, Written,
};
use crate::push::Audience;
use crate::raft::entry::Group;
use crate::raft::snapshot::spool::Spool;
use crate::raft::{Member, NodeId};
use crate::routing::Routing;
use crate::scripting::Scripts;

/// The operations that connections need from a node. An error applies to every command of a batch.
///
/// No method has a default, because one that succeeded silently could skip a check.
pub trait Host: Clone + Send + Sync + 'static {
    /// Proposes a command batch. It is held while there is no leader, and forwarded on a follower.
    /// The server always passes `None` for `early`.
    fn propose(
        &self,
        group: Group,
        early: Option<Early>,
    ) -> impl Future<Output = Result<Written, Reply>> + Send;
    /// A consistent view at the freshness of `level`. A local view includes at least entry `after`.
    fn read(
        &self,
        level: ReadLevel,
        after: u64,
    ) -> impl Future<Output = Result<Reading, Reply>> + Send;
    /// Reports a failed engine read, which stops the node.
    fn engine_failed(&self, error: &storage::Error);
    /// Advances replicated time to now.
    fn tick(&self) -> impl Future<Output = Result<(), Reply>> + Send;
    /// The subscriptions and tracked keys of this node's clients.
    fn audience(&self) -> &Audience;
    /// Publishes a message on all nodes, and returns the number of local receivers.
    fn publish(&self, message: Message) -> usize;
    /// Whether point reads may run on an I/O thread.
    fn reads_are_fast(&self) -> bool;
    /// The Raft runtime, while this node is the leader. A lone writer's connection moves there.
    fn leading_runtime(&self) -> Option<tokio::runtime::Handle>;
    /// The node's state.
    fn status(&self) -> Status;
    /// The leader, when that is known to be another node.
    fn redirect(&self) -> Option<Member>;
    /// Waits up to `patience` until `wanted` members besides the leader hold entry `index`, and
    /// returns how many do.
    fn replicas(
        &self,
        index: u64,
        wanted: u64,
        patience: Option<Duration>,
    ) -> impl Future<Output = u64> + Send;
    /// Adds a member.
    fn join(&self, request: JoinRequest) -> impl Future<Output = Reply> + Send;
    /// Bootstraps a cluster, if this node has none.
    fn found(&self) -> impl Future<Output = Reply> + Send;
    /// Joins the cluster of the members at these Raft addresses, if this node has none.
    fn enter(&self, members: Vec<String>) -> impl Future<Output = Reply> + Send;
    /// Removes a member.
    fn leave(&self, name: String) -> impl Future<Output = Reply> + Send;
    /// Transfers leadership to a member, or to the most suitable one.
    fn transfer(&self, to: Option<NodeId>) -> impl Future<Output = Reply> + Send;
    /// Compares all members' contents at one log index.
    fn compare(&self) -> impl Future<Output = Reply> + Send;
    /// Writes a snapshot with every write acknowledged so far, and returns it with its last index.
    fn backup(&self) -> impl Future<Output = Result<(u64, Spool), Reply>> + Send;
    /// The node's status with the leader's view of the members. Waits up to `hold` for a leader.
    fn topology(&self, hold: Duration) -> impl Future<Output = Result<Status, Reply>> + Send;
    /// The lines of INFO's `# Backend`.
    fn backend_info(&self) -> Vec<(String, String)>;
    /// Sets an engine option, given as `name=value`.
    fn set_backend_option(&self, option: &str) -> Result<(), String>;
    /// Changes the memory budget and the recovery target.
    fn set_budgets(&self, maxmemory: Option<usize>, recovery_target: Duration);
    /// The memory budget in effect, in bytes.
    fn memory_budget(&self) -> usize;
    /// The disk space for replies that exceed their share of it. The server asks once.
    fn reply_spool(&self) -> Option<ReplySpool>;
    /// The lines of INFO's `# Raft`.
    fn raft_info(&self) -> Vec<(String, String)>;
    /// The archive's fields of INFO's `# Persistence`.
    fn archive_info(&self) -> Vec<(&'static str, String)>;
    /// Begins a graceful stop.
    fn shutdown(&self);
    /// Sizes that are checked before a command enters the log.
    fn limits(&self) -> ConfigLimits;
    /// As [`backup`](Self::backup), but fails rather than fill the disk.
    fn guarded_backup(&self) -> impl Future<Output = Result<(u64, Spool), Reply>> + Send;
    /// Compacts this node's engine, and replies when it is done.
    fn compact(&self) -> impl Future<Output = Reply> + Send;
    /// The state of all members, as JSON.
    fn status_json(&self) -> impl Future<Output = Reply> + Send;
    /// Sets replicated time back to the voters' clocks.
    fn reset_time(&self) -> impl Future<Output = Reply> + Send;
    /// Refuses the named command unless the cluster has this feature level.
    fn require_level(
        &self,
        command: &str,
        level: u16,
    ) -> impl Future<Output = Result<(), Reply>> + Send;
    /// The cluster's feature level, as far as this node has applied the log.
    fn feature_level(&self) -> u16;
    /// The interpreters for read-only scripts. The server asks once.
    fn scripts(&self) -> Arc<Scripts>;
    /// The node's users. The server asks once.
    fn access(&self) -> Arc<Access>;
    /// The node's copy of its shard's state. The server asks once.
    fn routing(&self) -> Arc<Routing>;
    /// The lines of INFO's `# Shards`; none without shards.
    fn shards_info(&self) -> Vec<(String, String)>;
    /// Executes a SHARD command.
    fn shard(&self, request: shard::Request) -> impl Future<Output = Reply> + Send;
    /// The counters that the server updates. It asks once.
    fn client_metrics(&self) -> Arc<Metrics>;
    /// Writes an RDB file that holds everything acknowledged so far, and describes it in a line.
    fn export(
        &self,
        options: export::Options,
    ) -> impl Future<Output = Result<(String, Spool), Reply>> + Send;
    /// Waits until the node knows every acknowledged change of the users.
    fn confirm_users(&self) -> impl Future<Output = Result<(), Reply>> + Send;
    /// The same, but gives up quickly without a quorum.
    fn refresh_users(&self) -> impl Future<Output = ()> + Send;
    /// Waits until the reachable members enforce the change of the users at this log index.
    fn spread_users(&self, index: u64) -> impl Future<Output = ()> + Send;
    /// Waits until a majority confirms a leader, or the node belongs to no cluster.
    fn await_quorum(&self) -> impl Future<Output = ()> + Send;
    /// Aborts a running script, or a running function.
    fn kill_script(&self, function: bool) -> impl Future<Output = Reply> + Send;
    /// The node's tuning, from which the server takes its connection limits.
    fn tuning(&self) -> Tuning;
    /// Where a member serves TLS clients, or else plain ones; `None` if it has no such port.
    fn client_addr(&self, id: NodeId, member: &Member, tls: bool) -> Option<String>;
    /// The same for the leader, when that is known to be another node.
    fn redirect_addr(&self, tls: bool) -> Option<String>;
    /// Where a member serves as a Sentinel; `None` if it has no such port.
    fn sentinel_addr(&self, id: NodeId, member: &Member) -> Option<String>;
    /// The members that the leader cannot reach; `None` if it does not answer.
    fn absent_members(&self) -> impl Future<Output = Option<Vec<NodeId>>> + Send;
    /// The most clients that leave the node enough file descriptors.
    fn client_capacity(&self) -> usize;
}

impl Host for Node {
    fn access(&self) -> Arc<Access> {
        Node::access(self)
    }

    fn routing(&self) -> Arc<Routing> {
        Node::routing(self).clone()
    }

    fn shards_info(&self) -> Vec<(String, String)> {
        Node::shards_info(self)
    }

    async fn shard(&self, request: shard::Request) -> Reply {
        Node::shard(self, request).await
    }

    fn client_metrics(&self) -> Arc<Metrics> {
        Node::client_metrics(self).clone()
    }

    fn scripts(&self) -> Arc<Scripts> {
        Node::scripts(self)
    }

    async fn export(&self, options: export::Options) -> Result<(String, Spool), Reply> {
        Node::export(self, options).await
    }

    async fn confirm_users(&self) -> Result<(), Reply> {
        Node::confirm_users(self).await
    }

    async fn refresh_users(&self) {
        Node::refresh_users(self).await;
    }

    async fn spread_users(&self, index: u64) {
        Node::spread_users(self, index).await;
    }

    async fn await_quorum(&self) {
        Node::await_quorum(self).await;
    }

    async fn kill_script(&self, function: bool) -> Reply {
        Node::kill_script(self, function).await
    }

    async fn require_level(&self, command: &str, level: u16) -> Result<(), Reply> {
        self.await_level(command, level).await
    }

    fn client_addr(&self, id: NodeId, member: &Member, tls: bool) -> Option<String> {
        Node::client_addr(self, id, member, tls)
    }

    fn redirect_addr(&self, tls: bool) -> Option<String> {
        Node::redirect_addr(self, tls)
    }

    fn sentinel_addr(&self, id: NodeId, member: &Member) -> Option<String> {
        Node::sentinel_addr(self, id, member)
    }

    async fn absent_members(&self) -> Option<Vec<NodeId>> {
        Node::absent_members(self).await
    }

    fn feature_level(&self) -> u16 {
        Node::feature_level(self)
    }

    fn tuning(&self) -> Tuning {
        Node::tuning(self).clone()
    }

    fn client_capacity(&self) -> usize {
        Node::client_capacity(self)
    }

    async fn propose(&self, group: Group, early: Option<Early>) -> Result<Written, Reply> {
        Node::propose(self, group, early).await
    }

    async fn read(&self, level: ReadLevel, after: u64) -> Result<Reading, Reply> {
        Node::read(self, level, after).await
    }

    fn engine_failed(&self, error: &storage::Error) {
        Node::engine_failed(self, error);
    }

    async fn tick(&self) -> Result<(), Reply> {
        Node::tick(self).await
    }

    fn audience(&self) -> &Audience {
        Node::audience(self)
    }

    fn publish(&self, message: Message) -> usize {
        Node::publish(self, message)
    }

    fn reads_are_fast(&self) -> bool {
        Node::reads_are_fast(self)
    }

    fn leading_runtime(&self) -> Option<tokio::runtime::Handle> {
        Node::leading_runtime(self)
    }

    fn status(&self) -> Status {
        Node::status(self)
    }

    fn redirect(&self) -> Option<Member> {
        Node::redirect(self)
    }

    async fn replicas(&self, index: u64, wanted: u64, patience: Option<Duration>) -> u64 {
        Node::replicas(self, index, wanted, patience).await
    }

    async fn join(&self, request: JoinRequest) -> Reply {
        Node::join(self, request).await
    }

    async fn found(&self) -> Reply {
        Node::found(self).await
    }

    async fn enter(&self, members: Vec<String>) -> Reply {
        Node::enter(self, members).await
    }

    async fn leave(&self, name: String) -> Reply {
        Node::leave(self, name).await
    }

    async fn transfer(&self, to: Option<NodeId>) -> Reply {
        Node::transfer(self, to).await
    }

    async fn status_json(&self) -> Reply {
        Reply::text(self.cluster_status().await.to_json())
    }

    async fn reset_time(&self) -> Reply {
        Node::reset_time(self).await
    }

    async fn compare(&self) -> Reply {
        Node::compare(self).await
    }

    async fn backup(&self) -> Result<(u64, Spool), Reply> {
        Node::backup(self).await
    }

    async fn guarded_backup(&self) -> Result<(u64, Spool), Reply> {
        Node::guarded_backup(self).await
    }

    async fn topology(&self, hold: Duration) -> Result<Status, Reply> {
        Node::topology(self, hold).await
    }

    async fn compact(&self) -> Reply {
        self.compact_engine().await
    }

    fn backend_info(&self) -> Vec<(String, String)> {
        Node::backend_info(self)
    }

    fn set_backend_option(&self, option: &str) -> Result<(), String> {
        Node::set_backend_option(self, option)
    }

    fn set_budgets(&self, maxmemory: Option<usize>, recovery_target: Duration) {
        Node::set_budgets(self, maxmemory, recovery_target);
    }

    fn memory_budget(&self) -> usize {
        Node::memory_budget(self)
    }

    fn reply_spool(&self) -> Option<ReplySpool> {
        Some(Node::reply_spool(self))
    }

    fn raft_info(&self) -> Vec<(String, String)> {
        Node::raft_info(self)
    }

    fn archive_info(&self) -> Vec<(&'static str, String)> {
        Node::archive_info(self)
    }

    fn shutdown(&self) {
        Node::shutdown(self);
    }

    fn limits(&self) -> ConfigLimits {
        Node::limits(self)
    }
}
