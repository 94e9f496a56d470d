//! Handlers for session commands: those about the connection, the node or the cluster.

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
use crate::node::JoinRequest;
use crate::scripting::pubsub_reply;
use crate::server::connection::{Connection, internal};
use crate::server::host::Admin;
use crate::server::{Host, cluster};

impl<S: Host> Connection<S> {
    /// Performs a session command and returns its reply, if it has one.
    pub(super) async fn perform(&mut self, action: Action) -> Option<Reply> {
        match action {
            Action::Effect(Effect::Exec) => Some(self.exec().await),
            other => self.perform_single(other).await,
        }
    }

    /// Performs any command but EXEC, which calls this for its queued commands.
    pub(super) async fn perform_single(&mut self, action: Action) -> Option<Reply> {
        let host = self.session.shared.host.clone();
        let effect = match action {
            Action::Effect(effect) => effect,
            Action::BackgroundSave => return Some(self.session.shared.start_backup()),
            Action::Sentinel(request) => return Some(self.session.sentinel(request).await),
            Action::ConfigureSync(options) => {
                self.session.sync.set(&options);
                return Some(Reply::Ok);
            }
            Action::Kill(filter, extra) => {
                return Some(self.session.kill_matching(&filter, &extra));
            }
            Action::Sync => return Box::pin(self.sync()).await,
            Action::WaitAof { replicas, timeout } => return self.wait_aof(replicas, timeout).await,
            Action::Acl(request) => return Some(self.session.acl(request).await),
            Action::Select(db) => {
                self.session.select(db);
                return Some(Reply::Ok);
            }
            // These run to completion even if the client disconnects.
            Action::Compact => return Some(host.administer(Admin::Compact).await),
            Action::KillScript { function } => {
                return Some(host.administer(Admin::KillScript { function }).await);
            }
            Action::Status => return Some(host.administer(Admin::ClusterStatus).await),
            Action::MemoryStats => return Some(self.session.shared.memory_stats().await),
            Action::Art => return Some(art(self.session.shared.reported_redis())),
            Action::NoEvict(on) => {
                self.session.entry.info().no_evict = on;
                return Some(Reply::Ok);
            }
            Action::NoTouch(on) => {
                self.session.entry.info().no_touch = on;
                return Some(Reply::Ok);
            }
            Action::ShardId => return Some(cluster::shard_id(&host.status())),
            Action::Shard(request) => {
                return self
                    .while_connected(host.administer(Admin::Shard(request)))
                    .await;
            }
            Action::SetSlot(slot, form) => return Some(self.session.set_slot(slot, form).await),
            Action::ResetTime => return Some(host.administer(Admin::ResetTime).await),
        };
        Some(match effect {
            Effect::Reply(reply) => reply,
            Effect::Refuse { cluster, single } => {
                let is_cluster = self.session.settings.cluster_enabled;
                Reply::error(if is_cluster { cluster } else { single })
            }
            Effect::Multi => self.session.multi(),
            Effect::Exec => internal(),
            Effect::Discard => self.session.discard(),
            Effect::Watch { keys } => self.session.watch(keys).await,
            Effect::Subscribe { family, names } => {
                let replies = self.session.subscribe(family, names);
                self.put_subscriptions(&replies);
                return None;
            }
            Effect::Unsubscribe { family, names } => {
                let replies = self.session.unsubscribe(family, names);
                // Deliver pending messages first: a RESP2 client would take a later one for the
                // reply to its next request.
                self.session.closing |= self.deliver().is_err();
                self.put_subscriptions(&replies);
                return None;
            }
            Effect::Publish(message) => Reply::Int(host.publish(message) as i64),
            Effect::Topics(what) => pubsub_reply(what, host.audience()),
            Effect::Unwatch => {
                self.session.watched.clear();
                Reply::Ok
            }
            Effect::Quit => {
                self.session.closing = true;
                Reply::Ok
            }
            Effect::Hello(hello) => self.hello(hello).await,
            Effect::Reset => self.reset(),
            Effect::Auth(credentials) => self.session.auth("AUTH", &credentials).await,
            Effect::ReplyMode(mode) => {
                // SKIP does not override OFF, and neither has a reply.
                if self.session.reply_mode != ReplyMode::Off || mode == ReplyMode::On {
                    self.session.reply_mode = mode;
                }
                if mode != ReplyMode::On {
                    return None;
                }
                Reply::Ok
            }
            Effect::Client(client) => self.session.client(client),
            // As in a real Sentinel it succeeds, for clients that always ask. Nothing is tracked.
            Effect::Caching(_) if self.session.entry.is_sentinel => Reply::Ok,
            Effect::Caching(what) => self.session.client_tracking(what).await,
            Effect::Config(config) => self.session.config(config),
            Effect::Info { sections } => self.session.info(&sections).await,
            Effect::Time => time_reply(self.session.shared.env.clock.wall_us()),
            Effect::Role if self.session.entry.is_sentinel => self.session.sentinel_role(),
            Effect::Role => cluster::role(&self.session.shown_status()),
            Effect::LastSave => Reply::Int(self.session.shared.backups().last_save() as i64),
            Effect::SlowLog(what) => self.session.slow_log(what),
            Effect::Latency(what) => self.session.latency(what),
            Effect::Monitor => {
                if self.session.monitor.is_none() {
                    self.session.monitor =
                        Some(self.session.shared.host.audience().monitors().subscribe());
                }
                Reply::Ok
            }
            Effect::TransferLeader(to) => self.session.transfer_leader(to).await,
            Effect::AddNode { addr } => self.session.add_node(addr).await,
            Effect::RemoveNode(id) => self.session.remove_node(id).await,
            Effect::Shutdown(shutdown) => {
                if shutdown.abort {
                    return Some(Reply::error("ERR No shutdown in progress."));
                }
                tracing::info!(client = %self.session.entry.addr, "shutdown requested");
                host.administer(Admin::Shutdown).await;
                self.close_at_exit().await;
                return None;
            }
            Effect::Sleep(time) => {
                self.while_connected(tokio::time::sleep(time)).await?;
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
            Effect::Enter { members } => {
                self.while_connected(host.administer(Admin::Enter(members)))
                    .await?
            }
            Effect::Compare => {
                self.while_connected(host.administer(Admin::Compare))
                    .await?
            }
            Effect::Backup(what) => return self.backup(what).await,
            Effect::Leave { name } => host.administer(Admin::Leave(name)).await,
            Effect::Cluster(what) => self.session.cluster(what).await,
            Effect::ReadOnly => self.session.set_readonly(true),
            Effect::ReadWrite => self.session.set_readonly(false),
            Effect::Asking => {
                self.session.cluster_aware = true;
                Reply::Ok
            }
            Effect::Wait { replicas, timeout } => self.wait(replicas, timeout).await?,
        })
    }
}
