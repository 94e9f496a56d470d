//! Creates the users of a node's configuration in a cluster that has none.
//!
//! From then on the cluster's users count, so that a restart undoes no ACL SETUSER or DELUSER.

use std::time::Duration;

use kvd_core::command::replicated::acl::{self, DEFAULT_USER, Declared, User};
use kvd_core::level::OPERATIONS_LEVEL;
use kvd_core::resp::Reply;

use super::host::{Condition, Host};
use super::proposed::{BatchError, Proposed};
use crate::access::Access;
use crate::config::NodeConfig;
use crate::raft::entry::{GroupBuilder, Rule};

const RETRY_AFTER: Duration = Duration::from_millis(200);

/// Returns once the cluster has users in place of the configured ones, which may need a quorum.
/// Until then the node is less protected than configured, and must not serve clients.
///
/// # Errors
///
/// The cluster cannot store the users.
pub(super) async fn create_first_users(
    host: &dyn Host,
    access: &Access,
    config: &NodeConfig,
) -> Result<(), String> {
    let mut said = None;
    while !missing(access, &config.users).is_empty() {
        match create(host, access, &config.users).await {
            Ok(Some(Reply::Error(text))) => return Err(text.into_owned()),
            Ok(_) => {}
            Err(reply) => {
                if let Reply::Error(reason) = &reply
                    && said.as_ref() != Some(&reply)
                {
                    tracing::warn!(%reason, "serving no clients until the configured users exist");
                }
                said = Some(reply);
                tokio::time::sleep(RETRY_AFTER).await;
            }
        }
    }
    warn_of_differences(access, config);
    Ok(())
}

/// An edited file looks as if a restart had applied it, while the old passwords go on working.
fn warn_of_differences(access: &Access, config: &NodeConfig) {
    if config.users.is_empty() {
        return;
    }
    let directory = access.directory();
    let file = config.values.aclfile.as_deref().or(config.file());
    let remedy = match file {
        Some(file) => format!("`kvd acl import {}`", file.display()),
        None => "ACL SETUSER".to_owned(),
    };
    let describe = |one: &Declared| {
        let stored = directory.user(&one.name);
        let difference = difference(one, stored.as_deref())?;
        Some(format!("user '{}' {difference}", acl::quoted(&one.name)))
    };
    let differences: Vec<_> = config.users.iter().filter_map(describe).collect();
    if !differences.is_empty() {
        tracing::warn!(
            "the cluster's users differ from the configured ones, and a restart does not change \
             them: {}; to apply the configuration, use {remedy} with a login that works now",
            differences.join("; ")
        );
    }
    let is_configured =
        |name: &[u8]| name == DEFAULT_USER || config.users.iter().any(|one| one.name == name);
    let others = directory
        .users
        .by_name
        .keys()
        .filter(|name| !is_configured(name));
    let others: Vec<_> = others.map(|name| acl::quoted(name)).collect();
    if !others.is_empty() {
        tracing::warn!(
            users = others.join(" "),
            "the cluster has users that are not configured; ACL DELUSER removes them"
        );
    }
}

/// The users to create, as far as this node knows. A configured `default` must not be left open
/// just because the cluster has other users. It cannot be deleted, so this too happens only once.
fn missing<'a>(access: &Access, users: &'a [Declared]) -> Vec<&'a Declared> {
    let directory = access.directory();
    let absent = users
        .iter()
        .filter(|one| directory.user(&one.name).is_none());
    let absent: Vec<_> = absent.collect();
    match directory.users.version == 0 || absent.iter().any(|one| one.name == DEFAULT_USER) {
        true => absent,
        false => Vec::new(),
    }
}

/// One attempt, which creates all missing users or none. Returns the refusal of a user, if any.
async fn create(
    host: &dyn Host,
    access: &Access,
    users: &[Declared],
) -> Result<Option<Reply>, Reply> {
    host.ensure(Condition::UsersConfirmed).await?;
    host.ensure(Condition::Level("acl|setuser", OPERATIONS_LEVEL))
        .await?;
    let mut batch = GroupBuilder::new(Rule::All);
    for user in missing(access, users) {
        batch.command(&user.logged());
    }
    let count = batch.len();
    if count == 0 {
        return Ok(None);
    }
    let (index, replies) = match host.propose(batch.finish()).await {
        Proposed::Executed { index, replies, .. } => (index, replies),
        Proposed::Failed(BatchError::DiskFull(refusal) | BatchError::Busy(refusal)) => {
            return Ok(Some(refusal));
        }
        Proposed::Skipped { reason, .. } | Proposed::Failed(reason) => {
            return Err(reason.into_reply());
        }
    };
    let refusal = replies.into_iter().find(Reply::is_error);
    if refusal.is_none() {
        host.ensure(Condition::UsersSpread(index)).await?;
        tracing::info!(count, "created the configured users");
    }
    Ok(refusal)
}

/// Completes the sentence "the user ...", if the cluster's version is not the configured one.
fn difference(configured: &Declared, stored: Option<&User>) -> Option<String> {
    let Some(stored) = stored else {
        return Some("is missing from the cluster".to_owned());
    };
    let (wanted, mut parts) = (&configured.user, Vec::new());
    let is_within = |a: &User, b: &User| a.passwords.iter().all(|it| b.passwords.contains(it));
    if wanted.nopass != stored.nopass || !is_within(wanted, stored) || !is_within(stored, wanted) {
        parts.push("has other passwords");
    }
    if wanted.enabled != stored.enabled {
        parts.push(if stored.enabled { "is on" } else { "is off" });
    }
    let mut rest = stored.clone();
    rest.passwords.clone_from(&wanted.passwords);
    rest.nopass = wanted.nopass;
    rest.enabled = wanted.enabled;
    if !configured.is_like(&rest) {
        parts.push("has other permissions");
    }
    (!parts.is_empty()).then(|| format!("{} in the cluster", parts.join(" and ")))
}
