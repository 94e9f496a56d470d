//! Taking members in and out. Only the leader does it, one change at a time; other nodes pass the
//! request on.
//!
//! The intent to take a node in is replicated before anything else happens. Whoever leads goes on
//! with it until the node is in or is refused, however long it takes to catch up, and whether or not
//! anybody still waits: each step looks at what is there first, so it may be taken again.

mod intents;
mod join;
mod leave;
mod transfer;

use std::sync::Arc;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::type_config::async_runtime::watch::WatchReceiver as _;
use tokio::time::{Instant, sleep, timeout_at};

use super::core::{AskError, Core, Leadership};
use super::peer::{Request, Response};
use super::types::{JoinRequest, ReadLevel};
use crate::outcome::{self, Fate};
use crate::raft::{Member, NodeId, TypeConfig};
use crate::resp::Reply;

/// How long whoever asked for a membership change waits for it. A new member may take longer to catch
/// up.
pub(super) const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

/// A learner is level when it lacks at most this many entries of the leader's log.
pub(super) const LEVEL_ENTRIES: u64 = 1024;

/// What the cluster means to do about its members is kept under these names.
pub const JOIN_INTENTS: &str = "join:";

/// The identity, in a LEAVE, of who was to be taken in and has not come yet.
const NOBODY: NodeId = 0;

const RETRY_AFTER: Duration = Duration::from_millis(50);

/// Why a node is not taken in with what it holds.
pub(super) fn taken_out(name: &str) -> Reply {
    Reply::error(format!(
        "ERR '{name}' was removed from its cluster; start it on an empty data directory"
    ))
}

/// Why a membership change did not come to its end here.
pub(super) enum Undone {
    /// This node does not lead, or does not any more: whoever does goes on with it. Changes name
    /// what shall be, so one that was half done, or done, can be asked for again.
    NotLeader,
    /// It cannot be done.
    Refused(Reply),
    /// The node that it is about cannot be reached now, and knows nothing of it.
    Away(Reply),
    /// It cannot be reached, but this goes on.
    Adrift,
}

impl Undone {
    fn because(reason: impl std::fmt::Display) -> Self {
        Undone::Refused(Reply::error(format!("ERR {reason}")))
    }

    fn away(raft_addr: &str) -> Self {
        let reply = Reply::error(format!(
            "ERR no kvd node answers at {raft_addr}; check that the node runs, and that this is its \
             Raft address (--raft-addr), not its client port"
        ));
        Undone::Away(reply)
    }
}

impl From<RaftError<TypeConfig, ClientWriteError<TypeConfig>>> for Undone {
    fn from(error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> Self {
        match error {
            RaftError::APIError(
                ClientWriteError::ForwardToLeader(_) | ClientWriteError::LogEntryDiscarded(_),
            ) => Undone::NotLeader,
            other => Undone::because(format_args!("the membership could not be changed: {other}")),
        }
    }
}

/// A change of the membership that was asked for.
enum Change {
    Join(JoinRequest),
    /// Bound to the member that had the name when this began: another one that comes in under the
    /// name while the outcome is open stays.
    Leave {
        id: NodeId,
        name: String,
    },
}

impl Change {
    /// The same, as another node is asked for it.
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

    /// The answer when nobody waits any longer. A JOIN goes on by what is in the log, and nothing may be.
    fn timed_out(&self, begun: bool) -> Reply {
        match self {
            Change::Join(_) if !begun => outcome::no_majority(),
            _ => self.late(),
        }
    }

    /// The client's answer, when the last attempt gave `reply`. What was `begun` before is not undone
    /// because nobody leads now.
    fn answer(&self, begun: bool, reply: Reply) -> Reply {
        match outcome::fate(&reply) {
            Some(Fate::NotDone) if begun => self.late(),
            _ => reply,
        }
    }
}

impl Core {
    /// JOIN, on any node.
    pub(super) async fn join(self: &Arc<Self>, request: JoinRequest) -> Reply {
        self.carry_out(Change::Join(request)).await
    }

    /// LEAVE, on any node.
    pub(super) async fn leave(self: &Arc<Self>, name: String) -> Reply {
        let meant = self.find(&name);
        // This node may not have heard of a change that was answered.
        if let Err(down) = self.read(ReadLevel::Linearizable, 0).await {
            return down;
        }
        match (meant, self.find(&name)) {
            (Some((meant, _)), Some((now, _))) if meant != now => Reply::error(format!(
                "ERR '{name}' is another member by now; nothing was done"
            )),
            (_, Some((id, _))) => self.leave_as(id, name).await,
            (_, None) if self.is_awaited(&name).await => self.leave_as(NOBODY, name).await,
            (_, None) => Reply::error(format!("ERR no member is called '{name}'")),
        }
    }

    /// Takes out the member `id`, on any node.
    pub(super) async fn leave_as(self: &Arc<Self>, id: NodeId, name: String) -> Reply {
        self.carry_out(Change::Leave { id, name }).await
    }

    /// Carries a change out on the leader, whoever that is and becomes in the meantime.
    async fn carry_out(self: &Arc<Self>, change: Change) -> Reply {
        let mut begun = false;
        let reply = self.attempt(&change, &mut begun).await;
        change.answer(begun, reply)
    }

    /// `begun` turns true when part of the change is done here.
    async fn attempt(self: &Arc<Self>, change: &Change, begun: &mut bool) -> Reply {
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        loop {
            // The leader begins to wait later than this node does, and answers when it gives up.
            let answered_by = deadline + self.settings.hold;
            if let Some(reply) = self.at_leader(&change.request(), answered_by).await {
                return reply;
            }
            let here = async {
                match change {
                    Change::Join(request) => self.join_here(request, begun).await,
                    Change::Leave { id, name } => self.leave_here(*id, name, begun).await,
                }
            };
            match timeout_at(deadline, here).await {
                Ok(Ok(())) => return Reply::Ok,
                Ok(Err(Undone::Refused(reply) | Undone::Away(reply))) => return reply,
                Ok(Err(Undone::NotLeader)) => {}
                Ok(Err(Undone::Adrift)) => return change.late(),
                Err(_) => return change.timed_out(*begun),
            }
            sleep(RETRY_AFTER).await;
            if Instant::now() >= deadline {
                return change.timed_out(*begun);
            }
        }
    }

    /// Passes a request on to the leader and gives its reply; none where that is this node.
    async fn at_leader(&self, request: &Request, deadline: Instant) -> Option<Reply> {
        let hold_until = Instant::now() + self.settings.hold;
        loop {
            match self.leadership() {
                Leadership::Mine { .. } => return None,
                Leadership::Other { id, member, .. } => {
                    match self.ask(id, &member, request, deadline).await {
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

    /// Makes sure that this node leads, and that the membership it knows is the cluster's: a leader
    /// that was deposed may not have heard of a change, and one of its own may not be committed.
    /// Whatever was answered is in the log up to the index that is returned.
    async fn settled(&self) -> Result<u64, Undone> {
        loop {
            let point = self.confirm(None).await.ok_or(Undone::NotLeader)?;
            if self.changed_at() <= point.index {
                return Ok(point.index);
            }
            sleep(RETRY_AFTER).await;
        }
    }

    /// The entry that made the membership what it is.
    pub(super) fn changed_at(&self) -> u64 {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let id = metrics.membership_config.log_id();
        id.as_ref().map_or(0, |id| id.index)
    }

    async fn change_until_uniform(
        &self,
        change: ChangeMembers<NodeId, Member>,
        retain: bool,
    ) -> Result<(), Undone> {
        loop {
            match self.raft.change_membership(change.clone(), retain).await {
                Ok(_) if self.configurations() <= 1 => return Ok(()),
                Ok(_) => {}
                // An earlier leader's change is not committed yet.
                Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                    ChangeMembershipError::InProgress(_),
                ))) => {}
                Err(error) => return Err(error.into()),
            }
            sleep(RETRY_AFTER).await;
        }
    }

    /// Two while a change of the voters is under way.
    pub(super) fn configurations(&self) -> usize {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.get_joint_config().len()
    }

    pub(super) fn members(&self) -> Vec<(NodeId, Member)> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics
            .membership_config
            .nodes()
            .map(|(id, member)| (*id, member.clone()))
            .collect()
    }

    fn find(&self, name: &str) -> Option<(NodeId, Member)> {
        self.members()
            .into_iter()
            .find(|(_, member)| member.name == name)
    }

    fn is_voter(&self, id: NodeId) -> bool {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let mut voters = metrics.membership_config.voter_ids();
        voters.any(|voter| voter == id) && metrics.membership_config.get_joint_config().len() <= 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_begun_is_not_said_to_have_not_happened() {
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
