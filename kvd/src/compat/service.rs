//! The released interface between a server and a node.

use std::sync::Arc;
use std::time::Duration;

use kvd_core::pubsub::Message;
use kvd_core::rdb::export;
use kvd_core::resp::Reply;
use kvd_core::storage;

use crate::config::Tuning;
use crate::metrics::Metrics;
use crate::node::{ConfigLimits, Early, JoinRequest, Node, ReadLevel, Reading, Status, Written};
use crate::push::Audience;
use crate::raft::entry::Group;
use crate::raft::snapshot::spool::Spool;
use crate::raft::{Member, NodeId};
use crate::scripting::{Scripts, not_busy};
use crate::server::host::forward;

/// The operations that connections need from a node. An error applies to every command of a batch.
pub trait Service: Clone + Send + Sync + 'static {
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
    /// The lines of INFO's `# Raft`.
    fn raft_info(&self) -> Vec<(String, String)>;
    /// Begins a graceful stop.
    fn shutdown(&self);
    /// Sizes that are checked before a command enters the log.
    fn limits(&self) -> ConfigLimits;
    /// As [`backup`](Self::backup), but fails rather than fill the disk.
    #[doc(hidden)]
    fn guarded_backup(&self) -> impl Future<Output = Result<(u64, Spool), Reply>> + Send {
        self.backup()
    }
    /// Compacts this node's engine, and replies when it is done.
    fn compact(&self) -> impl Future<Output = Reply> + Send {
        async { Reply::error("ERR this service does not support COMPACT") }
    }
    /// The state of all members, as JSON.
    fn status_json(&self) -> impl Future<Output = Reply> + Send {
        async { Reply::error("ERR this service does not support RAFT.STATUS") }
    }
    /// Sets replicated time back to the voters' clocks.
    fn reset_time(&self) -> impl Future<Output = Reply> + Send {
        async { Reply::error("ERR this service does not support RAFT.RESETTIME") }
    }
    /// Refuses the named command unless the cluster has this feature level.
    fn require_level(
        &self,
        _command: &str,
        _level: u16,
    ) -> impl Future<Output = Result<(), Reply>> + Send {
        async { Ok(()) }
    }
    /// The interpreters for read-only scripts. The server asks once.
    #[doc(hidden)]
    fn scripts(&self) -> Arc<Scripts> {
        Arc::new(Scripts::new(self.tuning().script_time_limit))
    }
    /// The counters that the server updates. It asks once.
    #[doc(hidden)]
    fn client_metrics(&self) -> Arc<Metrics> {
        Arc::default()
    }
    /// Writes an RDB file that holds everything acknowledged so far, and describes it in a line.
    #[doc(hidden)]
    fn export(
        &self,
        _options: export::Options,
    ) -> impl Future<Output = Result<(String, Spool), Reply>> + Send {
        async { Err(Reply::error("ERR this service does not support SYNC")) }
    }
    /// Waits until the node knows every acknowledged change of the users.
    #[doc(hidden)]
    fn confirm_users(&self) -> impl Future<Output = Result<(), Reply>> + Send {
        async { Ok(()) }
    }
    /// The same, but gives up quickly without a quorum.
    #[doc(hidden)]
    fn refresh_users(&self) -> impl Future<Output = ()> + Send {
        async {}
    }
    /// Waits until the reachable members enforce the change of the users at this log index.
    #[doc(hidden)]
    fn spread_users(&self, _index: u64) -> impl Future<Output = ()> + Send {
        async {}
    }
    /// Aborts a running script, or a running function.
    fn kill_script(&self, _function: bool) -> impl Future<Output = Reply> + Send {
        async { not_busy() }
    }
    /// The node's tuning, from which the server takes its connection limits.
    fn tuning(&self) -> Tuning {
        Tuning::default()
    }
    /// Where a member serves TLS clients, or else plain ones; `None` if it has no such port.
    #[doc(hidden)]
    fn client_addr(&self, _id: NodeId, member: &Member, tls: bool) -> Option<String> {
        (!tls).then(|| member.client_addr.clone())
    }
    /// The same for the leader, when that is known to be another node.
    #[doc(hidden)]
    fn redirect_addr(&self, tls: bool) -> Option<String> {
        Some(self.redirect().filter(|_| !tls)?.client_addr)
    }
    /// The most clients that leave the node enough file descriptors.
    fn client_capacity(&self) -> usize {
        usize::MAX
    }
    /// The node behind this service, for the operations that were added after this trait.
    #[doc(hidden)]
    fn as_node(&self) -> Option<&Node> {
        None
    }
}

impl Service for Node {
    forward! {
        fn propose(group: Group, early: Option<Early>) -> impl Future<Output = Result<Written, Reply>> + Send;
        fn read(level: ReadLevel, after: u64) -> impl Future<Output = Result<Reading, Reply>> + Send;
        fn engine_failed(error: &storage::Error);
        fn tick() -> impl Future<Output = Result<(), Reply>> + Send;
        fn audience() -> &Audience;
        fn publish(message: Message) -> usize;
        fn reads_are_fast() -> bool;
        fn leading_runtime() -> Option<tokio::runtime::Handle>;
        fn status() -> Status;
        fn redirect() -> Option<Member>;
        fn replicas(index: u64, wanted: u64, patience: Option<Duration>) -> impl Future<Output = u64> + Send;
        fn join(request: JoinRequest) -> impl Future<Output = Reply> + Send;
        fn found() -> impl Future<Output = Reply> + Send;
        fn enter(members: Vec<String>) -> impl Future<Output = Reply> + Send;
        fn leave(name: String) -> impl Future<Output = Reply> + Send;
        fn transfer(to: Option<NodeId>) -> impl Future<Output = Reply> + Send;
        fn compare() -> impl Future<Output = Reply> + Send;
        fn backup() -> impl Future<Output = Result<(u64, Spool), Reply>> + Send;
        fn topology(hold: Duration) -> impl Future<Output = Result<Status, Reply>> + Send;
        fn backend_info() -> Vec<(String, String)>;
        fn set_backend_option(option: &str) -> Result<(), String>;
        fn raft_info() -> Vec<(String, String)>;
        fn shutdown();
        fn limits() -> ConfigLimits;
        fn guarded_backup() -> impl Future<Output = Result<(u64, Spool), Reply>> + Send;
        fn reset_time() -> impl Future<Output = Reply> + Send;
        fn scripts() -> Arc<Scripts>;
        fn export(options: export::Options) -> impl Future<Output = Result<(String, Spool), Reply>> + Send;
        fn confirm_users() -> impl Future<Output = Result<(), Reply>> + Send;
        fn refresh_users() -> impl Future<Output = ()> + Send;
        fn spread_users(index: u64) -> impl Future<Output = ()> + Send;
        fn kill_script(function: bool) -> impl Future<Output = Reply> + Send;
        fn client_addr(id: NodeId, member: &Member, tls: bool) -> Option<String>;
        fn redirect_addr(tls: bool) -> Option<String>;
        fn client_capacity() -> usize;
    }

    fn compact(&self) -> impl Future<Output = Reply> + Send {
        self.compact_engine()
    }

    async fn status_json(&self) -> Reply {
        Reply::text(self.cluster_status().await.to_json())
    }

    async fn require_level(&self, command: &str, level: u16) -> Result<(), Reply> {
        self.await_level(command, level).await
    }

    fn client_metrics(&self) -> Arc<Metrics> {
        Node::client_metrics(self).clone()
    }

    fn tuning(&self) -> Tuning {
        Node::tuning(self).clone()
    }

    fn as_node(&self) -> Option<&Node> {
        Some(self)
    }
}
