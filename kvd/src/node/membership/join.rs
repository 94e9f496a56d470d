//! JOIN on the leader: adopt the node, add it as a learner, and promote it once it has caught up.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use kvd_core::crash_point;
use kvd_core::resp::Reply;
use openraft::type_config::async_runtime::watch::WatchReceiver as _;
use openraft::{ChangeMembers, RaftMetrics};

use super::intents::intended;
use super::{CHANGE_TIMEOUT, ChangeError, JOIN_INTENTS, Membership, removed_error};
use crate::config::{is_loopback, is_wildcard, reachable};
use crate::env;
use crate::node::core::{AskError, CAUGHT_UP_LAG_MAX};
use crate::node::messages::{Request, Response};
use crate::node::types::JoinRequest;
use crate::raft::apply::entries::executor::META_SET;
use crate::raft::entry::GroupBuilder;
use crate::raft::transport::{CallError, RefusalCode};
use crate::raft::{Member, NodeId, TypeConfig};

impl Membership {
    /// Adds a node, on the leader. Other membership changes may run while it catches up.
    pub(super) async fn join_here(
        &self,
        request: &JoinRequest,
        begun: &mut bool,
    ) -> Result<(), ChangeError> {
        let JoinRequest {
            name,
            raft_addr,
            voter,
        } = request;
        let found = self.core.env.net.look_up(raft_addr).await;
        let mut open = self.change.lock().await;
        // An earlier caller may have been told that the same JOIN continues.
        let intents = self.intents().await?;
        let stood = intents.contains(request);
        if !stood && intents.iter().any(|other| other.name == *name) {
            return Err(ChangeError::because(format_args!(
                "'{name}' is already joining with other arguments; LEAVE {name} cancels that"
            )));
        }
        match self.has_joined(request).await {
            Ok(true) => return self.forget_intent(name).await,
            Ok(false) => {}
            Err(ChangeError::Away(_)) if stood || *begun => return Err(ChangeError::StillPending),
            Err(undone) => return Err(undone),
        }
        self.can_be_reached_from(raft_addr, &found)?;
        // From here on this cluster is not blank, so no other cluster can adopt this node.
        let mut intent = GroupBuilder::internal();
        intent.command(&[
            META_SET,
            format!("{JOIN_INTENTS}{name}").as_bytes(),
            intended(raft_addr, *voter).as_bytes(),
        ]);
        crash_point!("join_before");
        *open = true;
        self.bookkeep(intent).await?;
        *begun = true;
        crash_point!("join_intended");
        let learner_added = match self.add_as_learner(name, raft_addr).await {
            Err(ChangeError::Away(_)) if stood => Err(ChangeError::StillPending),
            // No caller was told that the JOIN continues, so it can be refused.
            Err(ChangeError::Away(reply)) => Err(ChangeError::Refused(reply)),
            learner_added => learner_added,
        };
        let (id, added) = self.forget_refused(name, learner_added).await?;
        drop(open);
        self.wait_caught_up(id, added).await?;
        crash_point!("join_level");
        let _one = self.change.lock().await;
        let intents = self.intents().await?;
        // Every acknowledged change is applied here by now.
        if !self.core.machine.position().has_member(id) {
            return Err(ChangeError::because(format_args!(
                "'{name}' was removed while it caught up"
            )));
        }
        if !intents.contains(request) {
            // `run_intents` has already finished the JOIN.
            return Ok(());
        }
        let ended = self.end_join(id, request).await;
        self.forget_refused(name, ended).await
    }

    /// Advances a pending JOIN as far as possible, and returns whether it has ended.
    pub(super) async fn resume_join(&self, request: &JoinRequest) -> Result<bool, ChangeError> {
        let _one = self.change.lock().await;
        if !self.intents().await?.contains(request) {
            // Its caller has finished it, or a LEAVE has cancelled it.
            return Ok(true);
        }
        let gone_on = self.next_step(request).await;
        self.forget_refused(&request.name, gone_on).await
    }

    async fn next_step(&self, request: &JoinRequest) -> Result<bool, ChangeError> {
        let known = self.find(&request.name).map(|(id, _)| id);
        let Some(learner) = known.filter(|id| *id != self.core.id && !self.core.is_voter(*id))
        else {
            if self.has_joined(request).await? {
                self.forget_intent(&request.name).await?;
                return Ok(true);
            }
            self.add_as_learner(&request.name, &request.raft_addr)
                .await?;
            return Ok(false);
        };
        // Do not contact the learner: it may be down for a long time.
        let added = self.core.changed_at();
        let is_caught_up = {
            let metrics = self.core.raft.metrics();
            let metrics = metrics.borrow_watched();
            is_caught_up(&metrics, learner, added)?
        };
        if is_caught_up {
            self.end_join(learner, request).await?;
        }
        Ok(is_caught_up)
    }

    /// Finishes a JOIN, promoting the learner if it is to vote.
    async fn end_join(&self, id: NodeId, request: &JoinRequest) -> Result<(), ChangeError> {
        let JoinRequest {
            name,
            raft_addr,
            voter,
        } = request;
        if *voter {
            self.change_members(ChangeMembers::AddVoterIds(BTreeSet::from([id])), true)
                .await?;
        }
        crash_point!("join_voter");
        tracing::info!(member = %name, address = %raft_addr, voter, "member joined");
        self.forget_intent(name).await?;
        crash_point!("join_forgotten");
        Ok(())
    }

    /// Drops the intent if `step` was refused, which is final. After a loss of leadership the
    /// intent stays for the next leader.
    async fn forget_refused<T>(
        &self,
        name: &str,
        step: Result<T, ChangeError>,
    ) -> Result<T, ChangeError> {
        if matches!(step, Err(ChangeError::Refused(_))) {
            self.settled().await?;
            self.forget_intent(name).await?;
        }
        step
    }

    /// Whether the node is already a member as requested.
    async fn has_joined(&self, request: &JoinRequest) -> Result<bool, ChangeError> {
        let JoinRequest {
            name,
            raft_addr,
            voter,
        } = request;
        let Some((id, member)) = self.find(name) else {
            let mut members = self.core.members().into_iter();
            return match members.find(|(_, member)| member.raft_addr == *raft_addr) {
                Some((_, member)) => Err(ChangeError::because(format_args!(
                    "{raft_addr} is the member '{}' already",
                    member.name
                ))),
                None => Ok(false),
            };
        };
        if member.raft_addr != *raft_addr {
            return Err(ChangeError::because(format_args!(
                "'{name}' is a member already, at {}; LEAVE it first",
                member.raft_addr
            )));
        }
        if (self.core.is_voter(id) || id == self.core.id) && !voter {
            return Err(ChangeError::because(format_args!(
                "'{name}' is a voter already; LEAVE it first"
            )));
        }
        if id == self.core.id {
            // The node is the leader, so it has joined. Its predecessor may have left a joint
            // configuration.
            self.change_members(ChangeMembers::AddVoterIds(BTreeSet::from([id])), true)
                .await?;
            return Ok(true);
        }
        if self.core.is_voter(id) != *voter || !self.is_itself(id, name, raft_addr).await? {
            return Ok(false);
        }
        // No entry is committed on this path, so confirm that the membership is current.
        self.settled().await?;
        match self.find(name) {
            Some((now, _)) if now == id => Ok(true),
            _ => Err(ChangeError::NotLeader),
        }
    }

    /// Whether a member is still the node that was added. A node that lost its disk has a new id at
    /// the same address.
    async fn is_itself(
        &self,
        id: NodeId,
        name: &str,
        raft_addr: &str,
    ) -> Result<bool, ChangeError> {
        match self.adopt(name, raft_addr).await {
            Ok(Response::Adopted { id: now, .. }) => Ok(now == id),
            Ok(Response::Reply(reply @ Reply::Error(_))) => Err(ChangeError::Refused(reply)),
            Err(refused @ ChangeError::Refused(_)) => Err(refused),
            Ok(_) | Err(_) => Err(ChangeError::away(raft_addr)),
        }
    }

    /// Refuses a remote node while a member's address is only valid locally: the node could not
    /// reach that member as its leader. `found` is what `raft_addr` resolves to.
    fn can_be_reached_from(
        &self,
        raft_addr: &str,
        found: &[SocketAddr],
    ) -> Result<(), ChangeError> {
        let members = self.core.members().into_iter().map(|(_, member)| member);
        let mut hidden = members
            .filter(|member| is_loopback(&member.raft_addr) || is_wildcard(&member.raft_addr));
        let Some(Member {
            name,
            raft_addr: known,
            ..
        }) = hidden.next()
        else {
            return Ok(());
        };
        if found.is_empty() || found.iter().copied().any(env::is_local) {
            return Ok(());
        }
        Err(ChangeError::because(format_args!(
            "{raft_addr} is on another machine, from which '{name}' is not reachable at {known}: start \
             '{name}' with --announce-raft-addr HOST:PORT"
        )))
    }

    /// Asks the node to adopt this cluster's id.
    async fn adopt(&self, name: &str, raft_addr: &str) -> Result<Response, ChangeError> {
        let request = Request::Adopt {
            cluster: self.core.cluster,
            name: name.to_owned(),
        };
        // The node may have to wipe its own cluster first.
        let patience = CHANGE_TIMEOUT / 2;
        let answer = self
            .core
            .peers
            .call(0, raft_addr, request.encode(), patience)
            .await;
        if let Err(CallError::Refused(refusal)) = &answer {
            let hint = match refusal.code {
                RefusalCode::Auth => "; do both have the same --cluster-secret-file?",
                RefusalCode::Target => {
                    "; a node that is not reachable at its listen address needs --announce-raft-addr"
                }
                _ => "",
            };
            let text = &refusal.text;
            return Err(ChangeError::because(format_args!(
                "cannot add the node at {raft_addr}: {text}{hint}"
            )));
        }
        if let Err(CallError::NotSent(why)) = &answer
            && let Some(at) = why.find(crate::tls::ERROR_PREFIX)
        {
            let text = format!("ERR cannot add the node at {raft_addr}: {}", &why[at..]);
            return Err(ChangeError::Away(Reply::error(text)));
        }
        self.core.understand(answer).map_err(|error| match error {
            AskError::NotSent => ChangeError::away(raft_addr),
            // The node may already have dropped its own cluster.
            AskError::Lost => ChangeError::StillPending,
        })
    }

    /// Refuses a node whose engine limits are below the cluster's: the first larger value would
    /// stop it, at every start.
    async fn can_hold_all(&self, name: &str, raft_addr: &str) -> Result<(), ChangeError> {
        let (request, patience) = (Request::Limits.encode(), CHANGE_TIMEOUT / 2);
        let answer = self.core.peers.call(0, raft_addr, request, patience).await;
        let engine = match self.core.understand(answer) {
            Ok(Response::Limits(engine)) => engine,
            // An older version, which does not know the request.
            Ok(_) => return Ok(()),
            Err(_) => return Err(ChangeError::StillPending),
        };
        let level = self.core.feature_level();
        if crate::node::membership::feature_level::storable(&engine) < level {
            return Err(ChangeError::because(format_args!(
                "the engine of '{name}' has a value_bytes_max that is too low for feature level {level}"
            )));
        }
        let limits = self.core.settings.limits.keyspace();
        limits.fit(&engine).map_err(|misfit| {
            ChangeError::because(format_args!(
                "the engine of '{name}' {misfit}, given this cluster's --max-entry-bytes"
            ))
        })
    }

    /// Adds a learner. Returns its id and the index of the membership entry.
    async fn add_as_learner(
        &self,
        name: &str,
        raft_addr: &str,
    ) -> Result<(NodeId, u64), ChangeError> {
        let (id, mut member, level, was_member) = match self.adopt(name, raft_addr).await? {
            Response::Adopted {
                id,
                member,
                level,
                was_member,
            } => (id, member, level, was_member),
            Response::Reply(reply @ Reply::Error(_)) => return Err(ChangeError::Refused(reply)),
            _ => return Err(ChangeError::away(raft_addr)),
        };
        crash_point!("join_adopted");
        if id == self.core.id {
            return Err(ChangeError::because(format_args!(
                "{raft_addr} is this node itself"
            )));
        }
        let agreed = self.core.feature_level();
        if level < agreed {
            return Err(ChangeError::because(format_args!(
                "'{name}' runs an older version than the cluster has agreed on: it supports feature \
                 level {level}, the cluster is at {agreed}; upgrade it first"
            )));
        }
        self.can_hold_all(name, raft_addr).await?;
        if let Some(known) = self.core.member(id)
            && known.name != name
        {
            return Err(ChangeError::because(format_args!(
                "the node at {raft_addr} is the member '{}' already",
                known.name
            )));
        }
        let is_member = || self.core.member(id).is_some();
        if was_member && !is_member() {
            // It may have been added by a later leader.
            self.settled().await?;
            if !is_member() {
                return Err(ChangeError::Refused(removed_error(name)));
            }
        }
        // Remove the old member first, because two members with the same name and address would be
        // ambiguous.
        if let Some((old, _)) = self.find(name)
            && old != id
        {
            tracing::warn!(member = %name, "replaced by a node with an empty data directory");
            self.remove_member(old).await?;
            crash_point!("join_replaced");
        }
        (member.name, member.raft_addr) = (name.to_owned(), raft_addr.to_owned());
        member.client_addr = reachable(&member.client_addr, raft_addr);
        // It must not stay open to clients while it catches up.
        self.users.push(id, &member, 0).await;
        self.proposer.wait_for_scripts().await;
        let learner = self.core.raft.add_learner(id, member, false).await?;
        crash_point!("join_learner");
        Ok((id, learner.log_id.index))
    }

    /// Waits until the member added at index `added` has caught up or was removed.
    async fn wait_caught_up(&self, id: NodeId, added: u64) -> Result<(), ChangeError> {
        let mut metrics = self.core.raft.metrics();
        loop {
            if is_caught_up(&metrics.borrow_watched(), id, added)? {
                return Ok(());
            }
            // If this node stops, another one leads.
            metrics
                .changed()
                .await
                .map_err(|_| ChangeError::NotLeader)?;
        }
    }
}

/// Whether a member has nearly all of the log, including the entry `added`. True for a removed
/// member.
fn is_caught_up(
    metrics: &RaftMetrics<TypeConfig>,
    id: NodeId,
    added: u64,
) -> Result<bool, ChangeError> {
    let Some(replication) = &metrics.replication else {
        return Err(ChangeError::NotLeader);
    };
    let membership = &metrics.membership_config;
    let changed = membership.log_id().as_ref().map_or(0, |id| id.index);
    if changed < added {
        // Raft's metrics do not show the change yet.
        return Ok(false);
    }
    if membership.get_node(&id).is_none() {
        return Ok(true);
    }
    let matched = replication
        .get(&id)
        .and_then(|id| id.as_ref())
        .map_or(0, |id| id.index);
    let last = metrics.last_log_index.unwrap_or(0);
    Ok(matched >= changed && matched + CAUGHT_UP_LAG_MAX >= last)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use super::*;
    use crate::raft::{StoredMembership, log_id};

    #[test]
    fn caught_up_requires_low_lag_and_the_membership_entry() {
        let level = |last: u64, matched: Option<u64>| {
            let members = BTreeMap::from([(1, Member::default()), (2, Member::default())]);
            let membership = StoredMembership::new(Some(log_id(1, 7)), members.into());
            let mut metrics = RaftMetrics::<TypeConfig>::new_initial(1);
            metrics.membership_config = Arc::new(membership);
            metrics.last_log_index = Some(last);
            let matched = matched.map(|index| log_id(1, index));
            metrics.replication = Some(BTreeMap::from([(2, matched)]));
            is_caught_up(&metrics, 2, 7).ok()
        };
        assert_eq!(level(8, None), Some(false));
        assert_eq!(level(8, Some(6)), Some(false));
        assert_eq!(level(8, Some(7)), Some(true));
        assert_eq!(level(7 + CAUGHT_UP_LAG_MAX, Some(7)), Some(true));
        assert_eq!(level(8 + CAUGHT_UP_LAG_MAX, Some(7)), Some(false));
    }
}
