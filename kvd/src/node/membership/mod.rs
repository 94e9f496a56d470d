//! Membership changes. The leader runs them one at a time; other nodes forward the request.
//!
//! A JOIN first replicates its intent. Every leader resumes it until the node is added or refused,
//! however long the catch-up takes and even if no client waits. Each step is idempotent.

pub(super) mod announce;
pub(super) mod feature_level;
mod intents;
mod join;
mod leave;
mod transfer;

use std::sync::Arc;
use std::time::Duration;

use derive_new::new;
use kvd_core::resp::Reply;
use openraft::ChangeMembers;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep, timeout_at};

use super::core::{AskError, Core, Leadership};
use super::messages::{Request, Response};
use super::read::Barrier;
use super::types::JoinRequest;
use super::users::Users;
use super::write::Proposer;
use crate::outcome::{self, Fate};
use crate::raft::{Member, NodeId, TypeConfig};

/// How long a client waits for a membership change. Catching up may take longer.
pub(super) const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

/// The name prefix of JOIN intents in the cluster's metadata.
pub const JOIN_INTENTS: &str = "join:";

/// The id in a LEAVE that cancels a JOIN whose node is not a member yet.
const NOBODY: NodeId = 0;

const RETRY_AFTER: Duration = Duration::from_millis(50);

/// The error for a JOIN of a removed member's directory.
pub(super) fn removed_error(name: &str) -> Reply {
    Reply::error(format!(
        "ERR '{name}' was removed from its cluster; start it on an empty data directory"
    ))
}

/// Why a membership change did not finish on this node.
pub(super) enum ChangeError {
    /// This node is not the leader. Changes are idempotent, so the request can be repeated there.
    NotLeader,
    /// The change is impossible.
    Refused(Reply),
    /// The target node is unreachable and has not seen the request.
    Away(Reply),
    /// The target node is unreachable, but the change continues.
    StillPending,
}

impl ChangeError {
    fn because(reason: impl std::fmt::Display) -> Self {
        ChangeError::Refused(Reply::error(format!("ERR {reason}")))
    }

    fn away(raft_addr: &str) -> Self {
        let reply = Reply::error(format!(
            "ERR no kvd node answers at {raft_addr}; check that the node runs, and that this is its \
             Raft address (--raft-addr), not its client port"
        ));
        ChangeError::Away(reply)
    }
}

impl From<RaftError<TypeConfig, ClientWriteError<TypeConfig>>> for ChangeError {
    fn from(error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> Self {
        match error {
            RaftError::APIError(
                ClientWriteError::ForwardToLeader(_) | ClientWriteError::LogEntryDiscarded(_),
            ) => ChangeError::NotLeader,
            other => {
                ChangeError::because(format_args!("the membership could not be changed: {other}"))
            }
        }
    }
}

/// A requested membership change.
enum Change {
    Join(JoinRequest),
    /// Bound to the id that had the name at the start, so that a retry cannot remove a new member
    /// of that name.
    Leave {
        id: NodeId,
        name: String,
    },
}

impl Change {
    /// The peer request for this change.
    fn request(&self) -> Request {
        match self {
            Change::Join(request) => Request::Join(request.clone()),
            Change::Leave { id, name } => Request::Leave {
                id: *id,
                name: name.clone(),
            },
        }
    }

    fn late(&self) -> Reply {
        match self {
            Change::Join(_) => outcome::join_goes_on(),
            Change::Leave { .. } => outcome::leave_goes_on(),
        }
    }

    /// The reply after a timeout. A JOIN continues only if its intent reached the log.
    fn timed_out(&self, begun: bool) -> Reply {
        match self {
            Change::Join(_) if !begun => outcome::no_majority(),
            _ => self.late(),
        }
    }

    /// The client's reply, given the last attempt's. A change that has `begun` must not be reported
    /// as not executed.
    fn answer(&self, begun: bool, reply: Reply) -> Reply {
        match outcome::fate(&reply) {
            Some(Fate::NotDone) if begun => self.late(),
            _ => reply,
        }
    }
}

/// Adds and removes members, and transfers leadership.
#[derive(new)]
pub(super) struct Membership {
    core: Arc<Core>,
    barrier: Arc<Barrier>,
    proposer: Arc<Proposer>,
    users: Arc<Users>,
    /// Serializes membership changes. The value is whether an unfinished JOIN may exist.
    #[new(value = "Mutex::new(true)")]
    change: Mutex<bool>,
}

impl Membership {
    /// Keeps other changes of the membership from beginning.
    async fn exclude_changes(&self) -> MutexGuard<'_, bool> {
        self.change.lock().await
    }

    /// JOIN, on any node.
    pub(super) async fn join(&self, request: JoinRequest) -> Reply {
        self.run_change(Change::Join(request)).await
    }

    /// LEAVE, on any node.
    pub(super) async fn leave(&self, name: String) -> Reply {
        let meant = self.find(&name);
        // This node may not have applied an acknowledged change yet.
        if let Err(down) = self.barrier.pass().await {
            return down;
        }
        match (meant, self.find(&name)) {
            (Some((meant, _)), Some((now, _))) if meant != now => Reply::error(format!(
                "ERR '{name}' now refers to a different member; nothing was done"
            )),
            (_, Some((id, _))) => self.leave_as(id, name).await,
            (_, None) if self.is_awaited(&name).await => self.leave_as(NOBODY, name).await,
            (_, None) => Reply::error(format!("ERR no member is called '{name}'")),
        }
    }

    /// Removes the member `id`, from any node.
    pub(super) async fn leave_as(&self, id: NodeId, name: String) -> Reply {
        self.run_change(Change::Leave { id, name }).await
    }

    /// Runs a change on the leader, following leadership changes.
    async fn run_change(&self, change: Change) -> Reply {
        let mut begun = false;
        let reply = self.attempt(&change, &mut begun).await;
        change.answer(begun, reply)
    }

    /// Sets `begun` once this node has made part of the change.
    async fn attempt(&self, change: &Change, begun: &mut bool) -> Reply {
        let mut deadline = Instant::now() + CHANGE_TIMEOUT;
        loop {
            // The leader's deadline starts later than this node's, and the leader responds when it
            // expires.
            let answered_by = deadline + self.core.settings.hold + self.core.script_wait_max();
            if let Some(reply) = self.at_leader(&change.request(), answered_by).await {
                return reply;
            }
            deadline += self.proposer.wait_for_scripts().await;
            let here = async {
                match change {
                    Change::Join(request) => self.join_here(request, begun).await,
                    Change::Leave { id, name } => self.leave_here(*id, name, begun).await,
                }
            };
            match timeout_at(deadline, here).await {
                Ok(Ok(())) => return Reply::Ok,
                Ok(Err(ChangeError::Refused(reply) | ChangeError::Away(reply))) => return reply,
                Ok(Err(ChangeError::NotLeader)) => {}
                Ok(Err(ChangeError::StillPending)) => return change.late(),
                Err(_) => return change.timed_out(*begun),
            }
            sleep(RETRY_AFTER).await;
            if Instant::now() >= deadline {
                return change.timed_out(*begun);
            }
        }
    }

    /// Forwards a request to the leader and returns its reply; `None` if this node is the leader.
    async fn at_leader(&self, request: &Request, deadline: Instant) -> Option<Reply> {
        let hold_until = Instant::now() + self.core.settings.hold;
        loop {
            match self.core.leadership() {
                Leadership::Mine { .. } => return None,
                Leadership::Other { id, member, .. } => {
                    match self.core.ask(id, &member, request, deadline).await {
                        Ok(Response::Reply(reply)) => return Some(reply),
                        Ok(Response::Refused) | Err(AskError::NotSent) => {}
                        Ok(_) | Err(AskError::Lost) => {
                            return Some(outcome::answer_lost());
                        }
                    }
                }
                Leadership::Nobody => {}
            }
            if Instant::now() >= hold_until {
                return Some(outcome::cluster_down());
            }
            sleep(RETRY_AFTER).await;
        }
    }

    /// Confirms that this node leads and that its membership is committed and current. The returned
    /// index covers every acknowledged change.
    async fn settled(&self) -> Result<u64, ChangeError> {
        loop {
            let point = self
                .barrier
                .confirm(None)
                .await
                .ok_or(ChangeError::NotLeader)?;
            if self.core.changed_at() <= point.index {
                return Ok(point.index);
            }
            sleep(RETRY_AFTER).await;
        }
    }

    /// Commits a change. A change of the voters also leaves a joint configuration.
    async fn change_members(
        &self,
        change: ChangeMembers<NodeId, Member>,
        retain: bool,
    ) -> Result<(), ChangeError> {
        loop {
            self.proposer.wait_for_scripts().await;
            match self
                .core
                .raft
                .change_membership(change.clone(), retain)
                .await
            {
                Ok(_) => return Ok(()),
                // An earlier leader's change, or this leader's first entry, is not committed yet.
                Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                    ChangeMembershipError::InProgress(_)
                    | ChangeMembershipError::UncommittedLeaderLog(_),
                ))) => {}
                Err(error) => return Err(error.into()),
            }
            sleep(RETRY_AFTER).await;
        }
    }

    fn find(&self, name: &str) -> Option<(NodeId, Member)> {
        self.core
            .members()
            .into_iter()
            .find(|(_, member)| member.name == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_started_change_fails_with_an_unknown_outcome() {
        let join = Change::Join(JoinRequest {
            name: "node1".to_owned(),
            raft_addr: "h:1".to_owned(),
            voter: true,
        });
        let leave = Change::Leave {
            id: 1,
            name: "node1".to_owned(),
        };
        for change in [join, leave] {
            let down = outcome::cluster_down;
            assert_eq!(change.answer(false, down()), down());
            assert_eq!(change.answer(true, down()), change.late());
            assert_eq!(outcome::fate(&change.late()), Some(Fate::Unknown));
            assert_eq!(change.answer(true, Reply::Ok), Reply::Ok);
        }
    }
}
