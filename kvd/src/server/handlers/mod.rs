//! Handlers for session commands: those about the connection, the node or the cluster.
//!
//! A handler is a function of the session and the parts that it names. It returns a reply, and
//! cannot reach the socket.

mod acl;
mod backup;
mod client;
mod diagnostics;
pub(super) mod handshake;
mod info;
mod replication;
mod sentinel;
mod shards;
mod transaction;

use kvd_core::command::data::search::session::settings_reply;
use kvd_core::command::session::effect::Caching;
use kvd_core::command::session::server::art;
use kvd_core::command::{Action, Effect, time_reply};
use kvd_core::resp::Reply;

use self::replication::shown_status;
use super::cluster;
use super::host::{Admin, Host, internal};
use super::info::memory_stats;
use super::request::Request;
use super::session::Session;
use super::shared::Shared;
use crate::node::JoinRequest;
use crate::push::Message;
use crate::scripting::pubsub_reply;

/// Parses a session command.
pub(super) fn parse_action(session: &Session, request: &Request) -> Action {
    match session.subscriber_pong(request) {
        Some(pong) => Action::Effect(Effect::Reply(pong)),
        None => match session
            .settings()
            .renames
            .action(request.spec, &request.args.slices())
        {
            Some(Action::Select(db)) if db == session.db() => {
                Action::Effect(Effect::Reply(Reply::Ok))
            }
            action => action.expect("the caller passes only session commands"),
        },
    }
}

/// Performs a command whose row says that it prepares later requests. `None` for any other, and for
/// EXEC.
pub(super) fn prepare(session: &mut Session, action: &Action) -> Option<Reply> {
    Some(match action {
        Action::Effect(Effect::Multi) => transaction::multi(session),
        Action::Effect(Effect::Discard) => transaction::discard(session),
        Action::Effect(Effect::Unwatch) => {
            session.unwatch();
            Reply::Ok
        }
        Action::Effect(Effect::Caching(Caching::Next(wanted))) if !session.entry.is_sentinel => {
            session.tracker.set_caching_flag(*wanted)
        }
        Action::Select(db) => {
            session.select(*db);
            Reply::Ok
        }
        _ => return None,
    })
}

/// Performs a session command that needs nothing but its reply written.
pub(super) async fn handle(session: &mut Session, shared: &Shared, action: Action) -> Reply {
    if let Some(reply) = prepare(session, &action) {
        return reply;
    }
    let (host, settings, env) = (&*shared.host, &shared.settings, &shared.env);
    let (clients, logins, routing) = (&shared.clients, &shared.logins, &shared.routing);
    let (operations, redis) = (&shared.operations, || host.reported_redis(settings));
    match action {
        Action::Effect(effect) => handle_effect(session, shared, effect).await,
        Action::BackgroundSave => operations.backups.start_backup(),
        Action::Save => operations.backups.save().await,
        Action::Sentinel(request) => {
            sentinel::sentinel(
                session,
                host,
                &operations.sentinel,
                routing,
                logins,
                request,
            )
            .await
        }
        Action::ConfigureSync(options) => {
            session.sync.set(&options);
            Reply::Ok
        }
        Action::Kill(filter, extra) => {
            client::kill_matching(session, clients, logins, &filter, &extra)
        }
        Action::WaitAof { replicas, timeout } => {
            replication::wait_aof(session, host, replicas, timeout).await
        }
        Action::Acl(request) => acl::acl(session, host, logins, settings, env, request).await,
        Action::Compact => host.administer(Admin::Compact).await,
        Action::KillScript { function } => host.administer(Admin::KillScript { function }).await,
        Action::Status => host.administer(Admin::ClusterStatus).await,
        Action::Cursor(request) => Box::pin(shared.reader.cursors().handle(session, request))
            .await
            .unwrap_or_else(|error| error),
        Action::SearchSettings(pairs) => settings_reply(pairs, session.protocol()),
        Action::MemoryStats => memory_stats(shared).await,
        Action::Modules => kvd_core::command::module_list(host.feature_level()),
        Action::Art => art(redis()),
        Action::NoEvict(on) => {
            session.entry.info().no_evict = on;
            Reply::Ok
        }
        Action::NoTouch(on) => {
            session.entry.info().no_touch = on;
            Reply::Ok
        }
        Action::ShardId => cluster::shard_id(&host.status()),
        Action::Shard(request) => host.administer(Admin::Shard(request)).await,
        Action::SetSlot(slot, form) => shards::set_slot(host, routing, slot, form).await,
        Action::ResetTime => host.administer(Admin::ResetTime).await,
        // See `prepare` and `connection::execute::local`.
        Action::Select(_)
        | Action::Sync
        | Action::SaveAndShutdown(_)
        | Action::ShutdownWithoutSave(_)
        | Action::ConstantReply => internal(),
    }
}

pub(super) fn publish(host: &dyn Host, message: Message) -> Reply {
    Reply::Int(host.publish(message) as i64)
}

async fn handle_effect(session: &mut Session, shared: &Shared, effect: Effect) -> Reply {
    let (host, settings, env) = (&*shared.host, &shared.settings, &shared.env);
    let (clients, logins, routing) = (&shared.clients, &shared.logins, &shared.routing);
    let (operations, redis) = (&shared.operations, || host.reported_redis(settings));
    let stats = &shared.stats;
    match effect {
        Effect::Reply(reply) => reply,
        Effect::Refuse { cluster, .. } if session.settings().cluster_enabled => {
            Reply::error(cluster)
        }
        Effect::Refuse { single, .. } => Reply::error(single),
        Effect::Watch { keys } => {
            transaction::watch(session, host, &shared.reader.views, env, keys).await
        }
        Effect::Publish(message) => publish(host, message),
        Effect::Topics(what) => pubsub_reply(what, host.audience()),
        Effect::Quit => {
            session.close();
            Reply::Ok
        }
        Effect::Auth(credentials) => {
            handshake::auth(session, logins, settings, "AUTH", &credentials).await
        }
        Effect::Client(client) => {
            client::client(session, clients, &shared.departed, logins, redis(), client)
        }
        // As in a real Sentinel it succeeds, for clients that always ask. Nothing is tracked.
        Effect::Caching(_) if session.entry.is_sentinel => Reply::Ok,
        Effect::Caching(what) => session.tracker.handle(clients, env, what).await,
        Effect::Config(config) => Box::pin(operations.config.handle(&stats.metrics, config)).await,
        Effect::Info { sections } => info::info(session, shared, &sections).await,
        Effect::Time => time_reply(env.clock.wall_us()),
        Effect::Role if session.entry.is_sentinel => sentinel::role(session),
        Effect::Role => cluster::role(&shown_status(session, host, &operations.cut_off)),
        Effect::LastSave => Reply::Int(operations.backups.last_save() as i64),
        Effect::SlowLog(what) => diagnostics::slow_log(stats, what),
        Effect::Latency(what) => diagnostics::latency(stats, what),
        Effect::Monitor => {
            session.start_monitor(|| stats.monitor());
            Reply::Ok
        }
        Effect::TransferLeader(to) => replication::transfer_leader(host, to).await,
        Effect::AddNode { addr } => replication::add_node(host, addr).await,
        Effect::RemoveNode(id) => replication::remove_node(host, id).await,
        Effect::Shutdown(shutdown) if shutdown.abort => {
            Reply::error("ERR No shutdown in progress.")
        }
        Effect::Shutdown(_) => {
            tracing::info!(client = %session.entry.addr, "shutdown requested");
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
        Effect::Backup(what) => {
            backup::backup(&mut session.backup, host, &operations.downloads, what).await
        }
        Effect::Leave { name } => host.administer(Admin::Leave(name)).await,
        Effect::Cluster(what) => {
            replication::topology(session, host, routing, settings, env, what).await
        }
        Effect::ReadOnly => replication::set_readonly(session, true),
        Effect::ReadWrite => replication::set_readonly(session, false),
        Effect::Asking => {
            session.note_cluster_command();
            Reply::Ok
        }
        Effect::Wait { replicas, timeout } => {
            replication::wait(session, host, replicas, timeout).await
        }
        // See `prepare` and `connection::execute::local`.
        Effect::Multi
        | Effect::Discard
        | Effect::Unwatch
        | Effect::ReplyMode(_)
        | Effect::Exec
        | Effect::Subscribe { .. }
        | Effect::Unsubscribe { .. }
        | Effect::Hello(_)
        | Effect::Reset => internal(),
    }
}
