//! The ACL subcommands that need the node's users.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use bytes::Bytes;
use kvd_core::command::replicated::acl::{self, AclRequest, Change, DEFAULT_USER, User};
use kvd_core::resp::Reply;

use crate::env;
use crate::raft::entry::{GroupBuilder, Rule};
use crate::server::connection::{Session, internal};
use crate::server::host::Condition;
use crate::server::proposed::Proposed;

impl Session {
    pub(super) async fn acl(&mut self, request: AclRequest) -> Reply {
        let redis = self.shared.redis();
        match request {
            AclRequest::Change(change) => self.change_users(change).await,
            AclRequest::GetUser(name) => self
                .users()
                .await
                .get(&name)
                .map_or(Reply::Null, |user| user.reply(redis)),
            AclRequest::List => {
                let users = self.users().await;
                let lines = move || {
                    users
                        .iter()
                        .map(|(name, user)| user.line(name, redis))
                        .collect()
                };
                env::blocking(&*self.shared.env.workers, lines)
                    .await
                    .map_or_else(internal, Reply::Array)
            }
            AclRequest::Names => {
                Reply::Array(self.users().await.into_keys().map(Reply::Bulk).collect())
            }
            AclRequest::WhoAmI => Reply::Bulk(self.login.name.clone()),
            AclRequest::DryRun { user: name, args } => match self.users().await.get(&name) {
                Some(user) => {
                    let args = Vec::from_iter(args.iter().map(|arg| &arg[..]));
                    acl::dry_run(&name, user, &args, redis)
                }
                None => Reply::error(format!("ERR User '{}' not found", acl::quoted(&name))),
            },
            AclRequest::GeneratePassword { digits } => Reply::bulk_from(
                &kvd_core::hex::text(&env::secret_bytes(digits.div_ceil(2)))[..digits],
            ),
            AclRequest::Log { count } => {
                let wall_ms = self.shared.env.clock.wall_ms();
                self.shared
                    .access()
                    .log
                    .latest(count, wall_ms, self.shared.reported_redis())
            }
            AclRequest::ResetLog => {
                self.shared.access().log.clear();
                Reply::Ok
            }
        }
    }

    /// All users, including `default`: the leader's if there is a quorum.
    async fn users(&mut self) -> BTreeMap<Bytes, Arc<User>> {
        self.shared.refresh_users().await;
        let mut users = self.shared.access().directory().users.by_name.clone();
        users.extend(
            self.shared
                .user(DEFAULT_USER)
                .map(|user| (DEFAULT_USER.into(), user)),
        );
        users
    }

    async fn change_users(&mut self, change: Change) -> Reply {
        let (host, settings) = (self.shared.host.clone(), self.shared.settings());
        let args = change.logged(settings.requirepass.as_deref(), settings.acl_pubsub_default);
        let mut batch = GroupBuilder::new(Rule::Each);
        batch.command(&args);
        let mut batch = batch.finish();
        batch.grant = self.login.grant();
        self.entry.login.spared.store(true, SeqCst);
        let proposed = host.propose(batch).await;
        let index = proposed.index();
        let reply = match proposed {
            Proposed::Executed { mut replies, .. } => replies.pop().unwrap_or_else(internal),
            Proposed::Skipped { reason, .. } | Proposed::Failed(reason) => reason.into_reply(),
        };
        if let Some(index) = index
            && !reply.is_error()
        {
            tracing::info!(
                client = %self.entry.addr,
                by = acl::quoted(&self.login.name).as_str(),
                command = %acl::quoted(&args[1]),
                user = acl::quoted(&args[2]).as_str(),
                "users changed"
            );
            self.record_write(Some(index));
            drop(host.ensure(Condition::UsersSpread(index)).await);
        }
        self.entry.login.spared.store(false, SeqCst);
        self.refresh_login();
        reply
    }
}
