//! The ACL subcommands that need the node's users.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use bytes::Bytes;
use kvd_core::command::replicated::acl::{self, AclRequest, Change, DEFAULT_USER, User};
use kvd_core::resp::Reply;

use crate::env::{self, Env};
use crate::raft::entry::{GroupBuilder, Rule};
use crate::server::host::{Condition, Host, internal};
use crate::server::logins::Logins;
use crate::server::proposed::BatchError;
use crate::server::session::Session;
use crate::server::settings::LiveSettings;

pub(super) async fn acl(
    session: &mut Session,
    host: &dyn Host,
    logins: &Logins,
    settings: &LiveSettings,
    env: &Env,
    request: AclRequest,
) -> Reply {
    let redis = host.redis();
    match request {
        AclRequest::Change(change) => change_users(session, host, settings, change).await,
        AclRequest::GetUser(name) => users(host, logins)
            .await
            .get(&name)
            .map_or(Reply::Null, |user| user.reply(redis)),
        AclRequest::List => {
            let users = users(host, logins).await;
            let lines = move || {
                users
                    .iter()
                    .map(|(name, user)| user.line(name, redis))
                    .collect()
            };
            env::blocking(&*env.workers, lines)
                .await
                .map_or_else(internal, Reply::Array)
        }
        AclRequest::Names => Reply::Array(
            users(host, logins)
                .await
                .into_keys()
                .map(Reply::Bulk)
                .collect(),
        ),
        AclRequest::WhoAmI => Reply::Bulk(session.login().name.clone()),
        AclRequest::DryRun { user: name, args } => match users(host, logins).await.get(&name) {
            Some(user) => {
                let args = Vec::from_iter(args.iter().map(|arg| &arg[..]));
                acl::dry_run(&name, user, &args, redis)
            }
            None => Reply::error(format!("ERR User '{}' not found", acl::quoted(&name))),
        },
        AclRequest::GeneratePassword { digits } => {
            Reply::bulk_from(&kvd_core::hex::text(&env::secret_bytes(digits.div_ceil(2)))[..digits])
        }
        AclRequest::Log { count } => {
            let wall_ms = env.clock.wall_ms();
            logins
                .access
                .log
                .latest(count, wall_ms, host.reported_redis(settings))
        }
        AclRequest::ResetLog => {
            logins.access.log.clear();
            Reply::Ok
        }
    }
}

/// All users, including `default`: the leader's if there is a quorum.
async fn users(host: &dyn Host, logins: &Logins) -> BTreeMap<Bytes, Arc<User>> {
    host.refresh_users().await;
    let mut users = logins.access.directory().users.by_name.clone();
    users.extend(
        logins
            .user(DEFAULT_USER)
            .map(|user| (DEFAULT_USER.into(), user)),
    );
    users
}

async fn change_users(
    session: &mut Session,
    host: &dyn Host,
    settings: &LiveSettings,
    change: Change,
) -> Reply {
    let settings = settings.get();
    let args = change.logged(settings.requirepass.as_deref(), settings.acl_pubsub_default);
    let mut batch = GroupBuilder::new(Rule::Each);
    batch.command(&args);
    let mut batch = batch.finish();
    batch.grant = session.login().grant();
    session.entry.login.spared.store(true, SeqCst);
    let proposed = host.propose(batch).await;
    let index = proposed.index();
    let reply = proposed
        .into_single()
        .unwrap_or_else(BatchError::into_reply);
    if let Some(index) = index
        && !reply.is_error()
    {
        tracing::info!(
            client = %session.entry.addr,
            by = acl::quoted(&session.login().name).as_str(),
            command = %acl::quoted(&args[1]),
            user = acl::quoted(&args[2]).as_str(),
            "users changed"
        );
        session.record_write(Some(index));
        drop(host.ensure(Condition::UsersSpread(index)).await);
    }
    session.entry.login.spared.store(false, SeqCst);
    session.refresh_login();
    reply
}
