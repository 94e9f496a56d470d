//! A released [`Service`] as a server's host.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kvd_core::level::FIRST_LEVEL;
use kvd_core::pubsub::Message;
use kvd_core::rdb::export;
use kvd_core::resp::Reply;
use kvd_core::storage;

use super::service::Service;
use crate::admission::Admission;
use crate::config::{Consistency, Values};
use crate::metrics::status::{EvictionStatus, Hang};
use crate::node::{CacheChange, ConfigLimits, Node, Reading, Status};
use crate::push::Audience;
use crate::raft::NodeId;
use crate::raft::entry::Group;
use crate::raft::snapshot::spool::Spool;
use crate::server::host::{Admin, Condition, Host, HostParts, InfoSection, MemberPort};
use crate::server::proposed::Proposed;

/// Operations that are newer than [`Service`] go to the node behind it, if there is one.
pub(super) struct Adapter<S>(pub(super) S);

/// Implements the methods that both traits have.
macro_rules! forward {
    ($(fn $name:ident($($arg:ident: $type:ty),*) $(-> $result:ty)?;)*) => {
        $(fn $name(&self, $($arg: $type),*) $(-> $result)? {
            self.0.$name($($arg),*)
        })*
    };
}

#[async_trait]
impl<S: Service> Host for Adapter<S> {
    forward! {
        fn engine_failed(error: &storage::Error);
        fn audience() -> &Audience;
        fn publish(message: Message) -> usize;
        fn reads_are_fast() -> bool;
        fn leading_runtime() -> Option<tokio::runtime::Handle>;
        fn status() -> Status;
        fn set_backend_option(option: &str) -> Result<(), String>;
        fn limits() -> ConfigLimits;
        fn client_capacity() -> usize;
    }

    async fn read(&self, level: Consistency, after: u64) -> Result<Reading, Reply> {
        match self.0.as_node() {
            Some(node) if level == Consistency::Lease => node.read_at(level, after).await,
            _ => self.0.read(level.into(), after).await,
        }
    }

    async fn topology(&self, hold: Duration) -> Result<Status, Reply> {
        self.0.topology(hold).await
    }

    async fn export(&self, options: export::Options) -> Result<(String, Spool), Reply> {
        self.0.export(options).await
    }

    fn has_failing_links(&self) -> bool {
        self.0
            .as_node()
            .is_some_and(|node| node.has_failing_links())
    }

    fn hang(&self) -> Option<Hang> {
        self.0.as_node()?.hang()
    }

    fn parts(&self) -> HostParts {
        let node = self.0.as_node();
        HostParts {
            scripts: self.0.scripts(),
            access: node.map_or_else(Arc::default, Node::access),
            routing: node.map_or_else(Arc::default, |node| node.routing().clone()),
            metrics: self.0.client_metrics(),
            admission: node.map_or_else(|| Admission::new(usize::MAX), Node::admission),
            reply_spool: node.map(Node::reply_spool),
        }
    }

    async fn propose(&self, group: Group) -> Proposed {
        Proposed::of(group, move |group| async move {
            match self.0.propose(group, None).await {
                // The released form of a batch that is kept out of the log.
                Ok(mut written)
                    if written.index == 0 && written.replies.iter().all(Reply::is_error) =>
                {
                    written.replies.pop().map_or(Ok(written), Err)
                }
                written => written,
            }
        })
        .await
    }

    fn commit_time(&self) -> Duration {
        self.0
            .as_node()
            .map_or(Duration::ZERO, |node| node.commit_time())
    }

    fn has_recent_majority(&self) -> bool {
        self.0
            .as_node()
            .is_some_and(|node| node.has_recent_majority())
    }

    async fn ensure(&self, condition: Condition) -> Result<(), Reply> {
        match condition {
            Condition::TimeAdvanced => self.0.tick().await?,
            Condition::Level(command, level) => self.0.require_level(command, level).await?,
            Condition::UsersConfirmed => self.0.confirm_users().await?,
            Condition::UsersRefreshed => self.0.refresh_users().await,
            Condition::UsersSpread(index) => self.0.spread_users(index).await,
            Condition::Applied(index) => {
                if let Some(node) = self.0.as_node() {
                    node.await_applied_briefly(index).await;
                }
            }
            Condition::Quorum => {
                if let Some(node) = self.0.as_node() {
                    node.await_quorum().await;
                }
            }
        }
        Ok(())
    }

    async fn absent_members(&self) -> Option<Vec<NodeId>> {
        self.0.as_node()?.absent_members().await
    }

    fn feature_level(&self) -> u16 {
        self.0.as_node().map_or(FIRST_LEVEL, Node::feature_level)
    }

    fn addr(&self, port: MemberPort<'_>) -> Option<String> {
        match port {
            MemberPort::Client { of, tls } => self.0.client_addr(of.id, &of.member, tls),
            MemberPort::OtherLeader { tls } => self.0.redirect_addr(tls),
            MemberPort::Sentinel { .. } => self.0.as_node()?.addr(port),
        }
    }

    fn info(&self, section: InfoSection) -> Vec<(String, String)> {
        match (section, self.0.as_node()) {
            (InfoSection::Raft, _) => self.0.raft_info(),
            (InfoSection::Backend, _) => self.0.backend_info(),
            (newer, Some(node)) => Host::info(node, newer),
            (_, None) => Vec::new(),
        }
    }

    async fn administer(&self, request: Admin) -> Reply {
        match request {
            Admin::Join(request) => self.0.join(request).await,
            Admin::Bootstrap => self.0.found().await,
            Admin::Enter(members) => self.0.enter(members).await,
            Admin::Leave(name) => self.0.leave(name).await,
            Admin::Transfer(to) => self.0.transfer(to).await,
            Admin::CountReplicas {
                index,
                wanted,
                patience,
            } => Reply::Int(self.0.replicas(index, wanted, patience).await as i64),
            Admin::Compare => self.0.compare().await,
            Admin::ClusterStatus => self.0.status_json().await,
            Admin::Compact => self.0.compact().await,
            Admin::ResetTime => self.0.reset_time().await,
            Admin::KillScript { function } => self.0.kill_script(function).await,
            Admin::Shard(request) => match self.0.as_node() {
                Some(node) => node.shard(request).await,
                None => Reply::error("ERR this service does not support shards"),
            },
            Admin::Shutdown => {
                self.0.shutdown();
                Reply::Ok
            }
        }
    }

    async fn backup(&self, spares_disk: bool) -> Result<(u64, Spool), Reply> {
        if spares_disk {
            self.0.guarded_backup().await
        } else {
            self.0.backup().await
        }
    }

    fn eviction_status(&self) -> Option<EvictionStatus> {
        self.0.as_node()?.eviction_status()
    }

    async fn check_cache_change(&self, change: CacheChange) -> Result<(), String> {
        match self.0.as_node() {
            Some(node) => node.check_cache_change(change).await,
            None => Err("this server cannot evict keys".to_owned()),
        }
    }

    fn reconfigure(&self, settings: &Values) -> usize {
        // The server may have been given other settings than the node.
        let set = |node: &Node| {
            let settings = Values {
                maxmemory: settings.maxmemory,
                maxmemory_policy: settings.maxmemory_policy,
                max_cache_bytes: settings.max_cache_bytes,
                cache_prefixes: settings.cache_prefixes.clone(),
                recovery_target: settings.recovery_target,
                ..node.released_settings().1.clone()
            };
            Host::reconfigure(node, &settings)
        };
        self.0.as_node().map_or(usize::MAX, set)
    }
}

#[cfg(test)]
mod tests {
    use kvd_core::command::session::shard;

    use super::*;
    use crate::node::{Early, JoinRequest, ReadLevel, Written};
    use crate::raft::Member;

    /// A service with only the methods that the first release required.
    #[derive(Clone)]
    struct FirstRelease;

    macro_rules! never_called {
        ($($($word:ident)+ ($($type:ty),*) $(-> $result:ty)?;)*) => {
            $($($word)+(&self, $(_: $type),*) $(-> $result)? { unreachable!() })*
        };
    }

    impl Service for FirstRelease {
        never_called! {
            async fn propose(Group, Option<Early>) -> Result<Written, Reply>;
            async fn read(ReadLevel, u64) -> Result<Reading, Reply>;
            fn engine_failed(&storage::Error);
            async fn tick() -> Result<(), Reply>;
            fn audience() -> &Audience;
            fn publish(Message) -> usize;
            fn reads_are_fast() -> bool;
            fn leading_runtime() -> Option<tokio::runtime::Handle>;
            fn status() -> Status;
            fn redirect() -> Option<Member>;
            async fn replicas(u64, u64, Option<Duration>) -> u64;
            async fn join(JoinRequest) -> Reply;
            async fn found() -> Reply;
            async fn enter(Vec<String>) -> Reply;
            async fn transfer(Option<NodeId>) -> Reply;
            async fn compare() -> Reply;
            async fn backup() -> Result<(u64, Spool), Reply>;
            async fn topology(Duration) -> Result<Status, Reply>;
            fn backend_info() -> Vec<(String, String)>;
            fn set_backend_option(&str) -> Result<(), String>;
            fn raft_info() -> Vec<(String, String)>;
            fn shutdown();
            fn limits() -> ConfigLimits;
        }

        async fn leave(&self, name: String) -> Reply {
            Reply::bulk(name)
        }
    }

    #[tokio::test]
    async fn a_service_gets_the_commands_that_it_has_and_refuses_later_ones() {
        let host = Adapter(FirstRelease);
        let left = host.administer(Admin::Leave("node1".to_owned())).await;
        assert_eq!(left, Reply::bulk("node1"));
        for (request, name) in [
            (Admin::Compact, "COMPACT"),
            (Admin::ResetTime, "RAFT.RESETTIME"),
            (Admin::ClusterStatus, "RAFT.STATUS"),
            (Admin::Shard(shard::Request::Sync), "shards"),
        ] {
            let refusal = Reply::error(format!("ERR this service does not support {name}"));
            assert_eq!(host.administer(request).await, refusal);
        }
    }
}
