//! Handlers for session commands: those about the connection, the node or the cluster.
//!
//! A handler takes the `Session` and returns a reply. It cannot reach the socket.

mod acl;
mod backup;
mod client;
mod config;
mod diagnostics;
mod handshake;
mod info;
mod replication;
mod sentinel;
mod shards;
mod subscriptions;
mod tracking;

use kvd_core::command::session::effect::ReplyMode;
use kvd_core::command::session::server::art;
use kvd_core::command::{Action, Effect, time_reply};
use kvd_core::resp::Reply;

pub(super) use self::backup::OpenBackup;
pub(super) use self::subscriptions::Subscriptions;
pub(super) use self::tracking::TrackingState;
use super::cluster;
use super::connection::{Session, internal};
use super::host::Admin;
use crate::node::JoinRequest;
use crate::scripting::pubsub_reply;

impl Session {
    /// Performs a session command that needs nothing but its reply written.
    pub(super) async fn handle(&mut self, action: Action) -> Reply {
        let host = &self.shared.host;
        match action {
            Action::Effect(effect) => self.handle_effect(effect).await,
            Action::BackgroundSave => self.shared.start_backup(),
            Action::Sentinel(request) => self.sentinel(request).await,
            Action::ConfigureSync(options) => {
                self.sync.set(&options);
                Reply::Ok
            }
            Action::Kill(filter, extra) => self.kill_matching(&filter, &extra),
            Action::WaitAof { replicas, timeout } => self.wait_aof(replicas, timeout).await,
            Action::Acl(request) => self.acl(request).await,
            Action::Select(db) => {
                self.select(db);
                Reply::Ok
            }
            Action::Compact => host.administer(Admin::Compact).await,
            Action::KillScript { function } => {
                host.administer(Admin::KillScript { function }).await
            }
            Action::Status => host.administer(Admin::ClusterStatus).await,
            Action::MemoryStats => self.shared.memory_stats().await,
            Action::Modules => kvd_core::command::module_list(host.feature_level()),
            Action::Art => art(self.shared.reported_redis()),
            Action::NoEvict(on) => {
                self.entry.info().no_evict = on;
                Reply::Ok
            }
            Action::NoTouch(on) => {
                self.entry.info().no_touch = on;
                Reply::Ok
            }
            Action::ShardId => cluster::shard_id(&host.status()),
            Action::Shard(request) => host.administer(Admin::Shard(request)).await,
            Action::SetSlot(slot, form) => self.set_slot(slot, form).await,
            Action::ResetTime => host.administer(Admin::ResetTime).await,
            // See `connection::dispatch`.
            Action::Sync => internal(),
        }
    }

    async fn handle_effect(&mut self, effect: Effect) -> Reply {
        let host = &self.shared.host;
        match effect {
            Effect::Reply(reply) => reply,
            Effect::Refuse { cluster, .. } if self.settings.cluster_enabled => {
                Reply::error(cluster)
            }
            Effect::Refuse { single, .. } => Reply::error(single),
            Effect::Multi => self.multi(),
            Effect::Discard => self.discard(),
            Effect::Watch { keys } => self.watch(keys).await,
            Effect::Publish(message) => Reply::Int(host.publish(message) as i64),
            Effect::Topics(what) => pubsub_reply(what, host.audience()),
            Effect::Unwatch => {
                self.watched.clear();
                Reply::Ok
            }
            Effect::Quit => {
                self.closing = true;
                Reply::Ok
            }
            Effect::Auth(credentials) => self.auth("AUTH", &credentials).await,
            Effect::ReplyMode(mode) => {
                // SKIP does not override OFF.
                if self.reply_mode != ReplyMode::Off || mode == ReplyMode::On {
                    self.reply_mode = mode;
                }
                Reply::Ok
            }
            Effect::Client(client) => self.client(client),
            // As in a real Sentinel it succeeds, for clients that always ask. Nothing is tracked.
            Effect::Caching(_) if self.entry.is_sentinel => Reply::Ok,
            Effect::Caching(what) => self.client_tracking(what).await,
            Effect::Config(config) => Box::pin(self.config(config)).await,
            Effect::Info { sections } => self.info(&sections).await,
            Effect::Time => time_reply(self.shared.env.clock.wall_us()),
            Effect::Role if self.entry.is_sentinel => self.sentinel_role(),
            Effect::Role => cluster::role(&self.shown_status()),
            Effect::LastSave => Reply::Int(self.shared.backups().last_save() as i64),
            Effect::SlowLog(what) => self.slow_log(what),
            Effect::Latency(what) => self.latency(what),
            Effect::Monitor => {
                self.monitor
                    .get_or_insert_with(|| host.audience().monitors().subscribe());
                Reply::Ok
            }
            Effect::TransferLeader(to) => self.transfer_leader(to).await,
            Effect::AddNode { addr } => self.add_node(addr).await,
            Effect::RemoveNode(id) => self.remove_node(id).await,
            Effect::Shutdown(shutdown) if shutdown.abort => {
                Reply::error("ERR No shutdown in progress.")
            }
            Effect::Shutdown(_) => {
                tracing::info!(client = %self.entry.addr, "shutdown requested");
                host.administer(Admin::Shutdown).await
            }
            Effect::Sleep(time) => {
                tokio::time::sleep(time).await;
                Reply::Ok
            }
            Effect::Join { name, addr, voter } => {
                let request = JoinRequest {
                    name,
                    raft_addr: addr,
                    voter,
                };
                host.administer(Admin::Join(request)).await
            }
            Effect::Found => host.administer(Admin::Bootstrap).await,
            Effect::Enter { members } => host.administer(Admin::Enter(members)).await,
            Effect::Compare => host.administer(Admin::Compare).await,
            Effect::Backup(what) => self.backup(what).await,
            Effect::Leave { name } => host.administer(Admin::Leave(name)).await,
            Effect::Cluster(what) => self.cluster(what).await,
            Effect::ReadOnly => self.set_readonly(true),
            Effect::ReadWrite => self.set_readonly(false),
            Effect::Asking => {
                self.cluster_aware = true;
                Reply::Ok
            }
            Effect::Wait { replicas, timeout } => self.wait(replicas, timeout).await,
            // See `connection::dispatch`.
            Effect::Exec
            | Effect::Subscribe { .. }
            | Effect::Unsubscribe { .. }
            | Effect::Hello(_)
            | Effect::Reset => internal(),
        }
    }
}
