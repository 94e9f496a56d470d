//! Taking members in and out. Only the leader does it, one change at a time; other nodes pass the
//! request on.
//!
//! The intent to take a node in is replicated before anything else happens. Whoever leads goes on
//! with it until the node is in or is refused, however long it takes to catch up, and whether or not
//! anybody still waits: each step looks at what is there first, so it may be taken again.

use std::collections::BTreeSet;
use std::net::{SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::type_config::async_runtime::watch::WatchReceiver as _;
use openraft::{ChangeMembers, RaftMetrics};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::core::{AskError, Core, Leadership};
use super::peer::{Request, Response};
use super::types::{JoinRequest, ReadLevel, Reading};
use crate::config::{is_loopback, is_wildcard, reachable};
use crate::env;
use crate::outcome::{self, Fate};
use crate::raft::entry::GroupBuilder;
use crate::raft::executor::{META_DELETE, META_SET};
use crate::raft::transport::{CallError, RefusalCode};
use crate::raft::{Member, NodeId, TypeConfig};
use crate::resp::Reply;

/// How long whoever asked for a membership change waits for it. A new member may take longer to catch
/// up.
pub(super) const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

/// How often a leader goes on with the JOINs that are not at their end.
const GO_ON_AFTER: Duration = Duration::from_secs(2);

/// A learner is level when it lacks at most this many entries of the leader's log.
pub(super) const LEVEL_ENTRIES: u64 = 1024;

/// How long a leader that hands over waits for a member that is level.
const LEVEL_PATIENCE: Duration = Duration::from_secs(1);

/// How long it waits for that member to lead, which takes milliseconds where it is there.
const TRANSFER_PATIENCE: Duration = Duration::from_secs(2);

/// What the cluster means to do about its members is kept under these names.
pub const JOIN_INTENTS: &str = "join:";

/// What the intent to take in a member without a vote ends with.
const NONVOTER: &str = " NONVOTER";

/// The value of an intent.
fn intended(raft_addr: &str, voter: bool) -> String {
    let suffix = if voter { "" } else { NONVOTER };
    format!("{raft_addr}{suffix}")
}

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
        let reply = Reply::error(format!("ERR no kvd node answers at {raft_addr}"));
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

/// Whether a member holds nearly all of the log, and with it the entry `added` that made it one. One
/// that is none any more has nothing to catch up with.
fn is_level(metrics: &RaftMetrics<TypeConfig>, id: NodeId, added: u64) -> Result<bool, Undone> {
    let Some(replication) = &metrics.replication else {
        return Err(Undone::NotLeader);
    };
    let membership = &metrics.membership_config;
    let changed = membership.log_id().as_ref().map_or(0, |id| id.index);
    if changed < added {
        // Raft has not told of it yet.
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
    Ok(matched >= changed && matched + LEVEL_ENTRIES >= last)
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
    fn changed_at(&self) -> u64 {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let id = metrics.membership_config.log_id();
        id.as_ref().map_or(0, |id| id.index)
    }

    /// Takes a node in; on the leader. Others may change the membership while it catches up.
    async fn join_here(&self, request: &JoinRequest, begun: &mut bool) -> Result<(), Undone> {
        let JoinRequest {
            name,
            raft_addr,
            voter,
        } = request;
        let mut open = self.change.lock().await;
        // Whoever asked for the same before may have been told that it goes on.
        let intents = self.intents().await?;
        let stood = intents.contains(request);
        if !stood && intents.iter().any(|other| other.name == *name) {
            return Err(Undone::because(format_args!(
                "'{name}' is being taken in otherwise; LEAVE {name} calls that off"
            )));
        }
        match self.has_joined(request).await {
            Ok(true) => return self.forget_intent(name).await,
            Ok(false) => {}
            Err(Undone::Away(_)) if stood || *begun => return Err(Undone::Adrift),
            Err(undone) => return Err(undone),
        }
        self.can_be_reached_from(raft_addr).await?;
        // From here on this cluster is not blank, so no other one will take this node over.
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
        let taken_in = match self.take_in(name, raft_addr).await {
            Err(Undone::Away(_)) if stood => Err(Undone::Adrift),
            // Nobody was told that it goes on.
            Err(Undone::Away(reply)) => Err(Undone::Refused(reply)),
            taken_in => taken_in,
        };
        let (id, added) = self.forget_refused(name, taken_in).await?;
        drop(open);
        self.level(id, added).await?;
        crash_point!("join_level");
        let _one = self.change.lock().await;
        let intents = self.intents().await?;
        // By now every change is applied here that was answered.
        if !self.machine.position().has_member(id) {
            return Err(Undone::because(format_args!(
                "'{name}' was taken out while it caught up"
            )));
        }
        if !intents.contains(request) {
            // `run_intents` was quicker.
            return Ok(());
        }
        let ended = self.end_join(id, request).await;
        self.forget_refused(name, ended).await
    }

    /// Goes on with a JOIN that was begun, as far as that can be done now; whether that is its end.
    async fn go_on(&self, request: &JoinRequest) -> Result<bool, Undone> {
        let _one = self.change.lock().await;
        if !self.intents().await?.contains(request) {
            // Whoever waits for it has ended it, or a LEAVE has.
            return Ok(true);
        }
        let gone_on = self.next_step(request).await;
        self.forget_refused(&request.name, gone_on).await
    }

    async fn next_step(&self, request: &JoinRequest) -> Result<bool, Undone> {
        let known = self.find(&request.name).map(|(id, _)| id);
        let Some(learner) = known.filter(|id| *id != self.id && !self.is_voter(*id)) else {
            if self.has_joined(request).await? {
                self.forget_intent(&request.name).await?;
                return Ok(true);
            }
            self.take_in(&request.name, &request.raft_addr).await?;
            return Ok(false);
        };
        // One that is away is not asked for: it may take its time.
        let added = self.changed_at();
        let is_level = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            is_level(&metrics, learner, added)?
        };
        if is_level {
            self.end_join(learner, request).await?;
        }
        Ok(is_level)
    }

    /// Gives a member that has caught up its vote, if it shall have one.
    async fn end_join(&self, id: NodeId, request: &JoinRequest) -> Result<(), Undone> {
        let JoinRequest {
            name,
            raft_addr,
            voter,
        } = request;
        if *voter {
            self.change_until_uniform(ChangeMembers::AddVoterIds(BTreeSet::from([id])), true)
                .await?;
        }
        crash_point!("join_voter");
        tracing::info!(member = %name, address = %raft_addr, voter, "member joined");
        self.forget_intent(name).await?;
        crash_point!("join_forgotten");
        Ok(())
    }

    /// Passes on what a step of a JOIN has led to. A leader's refusal is final: nobody goes on with the
    /// JOIN then. Where this node leads no more, the next leader finds the intent.
    async fn forget_refused<T>(&self, name: &str, step: Result<T, Undone>) -> Result<T, Undone> {
        if matches!(step, Err(Undone::Refused(_))) {
            self.settled().await?;
            self.forget_intent(name).await?;
        }
        step
    }

    /// Whether a node is a member already, as it is asked for.
    async fn has_joined(&self, request: &JoinRequest) -> Result<bool, Undone> {
        let JoinRequest {
            name,
            raft_addr,
            voter,
        } = request;
        let Some((id, member)) = self.find(name) else {
            let mut members = self.members().into_iter();
            return match members.find(|(_, member)| member.raft_addr == *raft_addr) {
                Some((_, member)) => Err(Undone::because(format_args!(
                    "{raft_addr} is the member '{}' already",
                    member.name
                ))),
                None => Ok(false),
            };
        };
        if member.raft_addr != *raft_addr {
            return Err(Undone::because(format_args!(
                "'{name}' is a member already, at {}; LEAVE it first",
                member.raft_addr
            )));
        }
        if (self.is_voter(id) || id == self.id) && !voter {
            return Err(Undone::because(format_args!(
                "'{name}' is a voter already; LEAVE it first"
            )));
        }
        if id == self.id {
            // It leads, so it has long come; an earlier leader died before the change of voters was at
            // its end.
            self.change_until_uniform(ChangeMembers::AddVoterIds(BTreeSet::from([id])), true)
                .await?;
            return Ok(true);
        }
        if self.is_voter(id) != *voter || !self.is_itself(id, name, raft_addr).await? {
            return Ok(false);
        }
        // Nothing is changed, so nothing else tells whether it still holds by now.
        self.settled().await?;
        match self.find(name) {
            Some((now, _)) if now == id => Ok(true),
            _ => Err(Undone::NotLeader),
        }
    }

    /// Whether a member is still the node that was taken in: one that lost its disk is another node at
    /// the same address.
    async fn is_itself(&self, id: NodeId, name: &str, raft_addr: &str) -> Result<bool, Undone> {
        match self.adopt(name, raft_addr).await {
            Ok(Response::Adopted { id: now, .. }) => Ok(now == id),
            Ok(Response::Reply(reply @ Reply::Error(_))) => Err(Undone::Refused(reply)),
            Err(refused @ Undone::Refused(_)) => Err(refused),
            Ok(_) | Err(_) => Err(Undone::away(raft_addr)),
        }
    }

    /// Refuses to take in a node on another machine while a member is known by an address that is of
    /// no use there: with that one as the leader it would hear of none.
    async fn can_be_reached_from(&self, raft_addr: &str) -> Result<(), Undone> {
        let members = self.members().into_iter().map(|(_, member)| member);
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
        let target = raft_addr.to_owned();
        let here = env::blocking(&*self.env.workers, move || is_here(&target));
        if here.await.unwrap_or(true) {
            return Ok(());
        }
        Err(Undone::because(format_args!(
            "{raft_addr} is on another machine, where {known} does not lead to '{name}': start that \
             one with --announce-raft-addr HOST:PORT"
        )))
    }

    /// The answer, or why there is none.
    async fn adopt(&self, name: &str, raft_addr: &str) -> Result<Response, Undone> {
        let request = Request::Adopt {
            cluster: self.cluster,
            name: name.to_owned(),
        };
        // The node may have to wipe what it founded.
        let patience = CHANGE_TIMEOUT / 2;
        let answer = self
            .peers
            .call(0, raft_addr, request.encode(), patience)
            .await;
        if let Err(CallError::Refused(refusal)) = &answer {
            let hint = match refusal.code {
                RefusalCode::Auth => "; do both have the same --cluster-secret-file?",
                RefusalCode::Target => {
                    "; a node that others do not find where it listens needs --announce-raft-addr"
                }
                _ => "",
            };
            let text = &refusal.text;
            return Err(Undone::because(format_args!(
                "the node at {raft_addr} is not taken in: {text}{hint}"
            )));
        }
        self.understand(answer).map_err(|error| match error {
            AskError::NotSent => Undone::away(raft_addr),
            // It may have given up what it was.
            AskError::Lost => Undone::Adrift,
        })
    }

    /// Refuses a node whose engine stores less than this cluster takes: the first longer value would
    /// end it, and again at each start.
    async fn can_hold_all(&self, name: &str, raft_addr: &str) -> Result<(), Undone> {
        let (request, patience) = (Request::Limits.encode(), CHANGE_TIMEOUT / 2);
        let answer = self.peers.call(0, raft_addr, request, patience).await;
        let engine = match self.understand(answer) {
            Ok(Response::Limits(engine)) => engine,
            // An earlier version, which does not know the question.
            Ok(_) => return Ok(()),
            Err(_) => return Err(Undone::Adrift),
        };
        let limits = self.settings.limits.keyspace();
        limits.fit(&engine).map_err(|misfit| {
            Undone::because(format_args!(
                "the engine of '{name}' {misfit}, by this cluster's --max-entry-bytes"
            ))
        })
    }

    /// Makes a node a member without a vote; its identity, and the entry that did so.
    async fn take_in(&self, name: &str, raft_addr: &str) -> Result<(NodeId, u64), Undone> {
        let (id, mut member, level, was_member) = match self.adopt(name, raft_addr).await? {
            Response::Adopted {
                id,
                member,
                level,
                was_member,
            } => (id, member, level, was_member),
            Response::Reply(reply @ Reply::Error(_)) => return Err(Undone::Refused(reply)),
            _ => return Err(Undone::away(raft_addr)),
        };
        crash_point!("join_adopted");
        if id == self.id {
            return Err(Undone::because(format_args!(
                "{raft_addr} is this node itself"
            )));
        }
        if level < crate::raft::entry::FEATURE_LEVEL {
            return Err(Undone::because(format_args!(
                "'{name}' runs an older version than the cluster has agreed on"
            )));
        }
        self.can_hold_all(name, raft_addr).await?;
        let mut members = self.members().into_iter();
        if let Some((_, known)) = members.find(|(known, _)| *known == id)
            && known.name != name
        {
            return Err(Undone::because(format_args!(
                "the node at {raft_addr} is the member '{}' already",
                known.name
            )));
        }
        let is_member = || self.members().iter().any(|(known, _)| *known == id);
        if was_member && !is_member() {
            // It may have been taken in by a later leader.
            self.settled().await?;
            if !is_member() {
                return Err(Undone::Refused(taken_out(name)));
            }
        }
        // The old one goes first: two members of one name and address would be hard to tell apart.
        if let Some((old, _)) = self.find(name)
            && old != id
        {
            tracing::warn!(member = %name, "replaced by a node with an empty data directory");
            self.take_out(old).await?;
            crash_point!("join_replaced");
        }
        (member.name, member.raft_addr) = (name.to_owned(), raft_addr.to_owned());
        member.client_addr = reachable(&member.client_addr, raft_addr);
        let learner = self.raft.add_learner(id, member, false).await?;
        crash_point!("join_learner");
        Ok((id, learner.log_id.index))
    }

    /// Waits until the member that was added by the entry `added` is level, or is none any more.
    async fn level(&self, id: NodeId, added: u64) -> Result<(), Undone> {
        let mut metrics = self.raft.metrics();
        loop {
            if is_level(&metrics.borrow_watched(), id, added)? {
                return Ok(());
            }
            // Where this node stops, another one leads.
            metrics.changed().await.map_err(|_| Undone::NotLeader)?;
        }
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
    fn configurations(&self) -> usize {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.get_joint_config().len()
    }

    /// Takes a member out; on the leader.
    async fn leave_here(&self, id: NodeId, name: &str, begun: &mut bool) -> Result<(), Undone> {
        let _one = self.change.lock().await;
        self.settled().await?;
        let id = match self.find(name) {
            Some((now, _)) if id == NOBODY => now,
            _ => id,
        };
        let mut members = self.members().into_iter();
        let Some((_, member)) = members.find(|(known, _)| *known == id) else {
            if id == NOBODY {
                *begun = true;
                self.forget_intent(name).await?;
            }
            // Or it was a member when this began.
            return Ok(());
        };
        let voters: BTreeSet<NodeId> = self
            .raft
            .server_metrics()
            .borrow_watched()
            .membership_config
            .voter_ids()
            .collect();
        if voters == BTreeSet::from([id]) {
            return Err(Undone::because(format_args!(
                "'{name}' is the last member and cannot leave"
            )));
        }
        if id == self.id {
            // The next leader takes this one out: it would not lead itself out of the cluster.
            self.hand_over(None).await.map_err(Undone::because)?;
            return Err(Undone::NotLeader);
        }
        // A JOIN of it that was not finished would take it in again.
        *begun = true;
        self.forget_intent(name).await?;
        crash_point!("leave_before");
        self.take_out(id).await?;
        crash_point!("leave_taken_out");
        tracing::info!(member = %name, "member left");
        // Raft does not tell a removed node; one that cannot be reached asks when it is back.
        let deadline = Instant::now() + self.settings.hold;
        if self
            .ask(id, &member, &Request::Removed, deadline)
            .await
            .is_err()
        {
            tracing::warn!(member = %name, "the removed member could not be told");
        }
        crash_point!("leave_told");
        Ok(())
    }

    /// Takes a member's vote, then the member itself; one that is not there is out already.
    async fn take_out(&self, id: NodeId) -> Result<(), Undone> {
        let known = |voters_only: bool| {
            let metrics = self.raft.server_metrics();
            let metrics = metrics.borrow_watched();
            let membership = &metrics.membership_config;
            match voters_only {
                true => membership.voter_ids().any(|voter| voter == id),
                false => membership.get_node(&id).is_some(),
            }
        };
        let one = BTreeSet::from([id]);
        if known(true) {
            self.change_until_uniform(ChangeMembers::RemoveVoters(one.clone()), false)
                .await?;
            crash_point!("leave_no_voter");
        }
        if known(false) {
            self.change_until_uniform(ChangeMembers::RemoveNodes(one), false)
                .await?;
        }
        Ok(())
    }

    /// Hands leadership to `to`, or to the member that is best placed; on any node.
    pub(super) async fn transfer(&self, to: Option<NodeId>) -> Reply {
        let request = Request::Transfer {
            to: to.unwrap_or(0),
        };
        let deadline = Instant::now() + self.settings.hold;
        match self.at_leader(&request, deadline).await {
            Some(reply) => reply,
            None => self.transfer_here(to).await,
        }
    }

    pub(super) async fn transfer_here(&self, to: Option<NodeId>) -> Reply {
        if let Some(to) = to {
            if to == self.id {
                return Reply::Ok;
            }
            if !self.is_voter(to) {
                return Reply::error("ERR invalid target node id");
            }
        }
        match self.hand_over(to).await {
            Ok(()) => Reply::Ok,
            Err(reason) => Reply::error(format!("ERR {reason}")),
        }
    }

    /// Hands leadership to a member that holds nearly the whole log and was heard lately.
    pub(super) async fn hand_over(&self, to: Option<NodeId>) -> Result<(), String> {
        // A leader of some milliseconds does not know yet how far the others are.
        let deadline = Instant::now() + LEVEL_PATIENCE;
        let next = loop {
            match self.successor(to) {
                Some(next) => break next,
                None if Instant::now() < deadline => sleep(RETRY_AFTER).await,
                None => {
                    return Err(match to {
                        Some(_) => "the member is not level enough to lead".to_owned(),
                        None => "no other member is level enough to lead".to_owned(),
                    });
                }
            }
        };
        crash_point!("transfer_before");
        self.raft
            .trigger()
            .transfer_leader(next)
            .await
            .map_err(|error| error.to_string())?;
        crash_point!("transfer_after");
        let mut changes = self.leadership_changes();
        let moved = changes.wait_for(|now| matches!(now, Leadership::Other { .. }));
        match timeout(self.settings.hold.min(TRANSFER_PATIENCE), moved).await {
            Ok(Ok(now)) => match (&*now, to) {
                (Leadership::Other { id, .. }, Some(to)) if *id != to => {
                    Err("different node elected leader".to_owned())
                }
                _ => Ok(()),
            },
            _ => Err("transfer timed out".to_owned()),
        }
    }

    /// The member that is best placed to lead next, or `to` if it could.
    fn successor(&self, to: Option<NodeId>) -> Option<NodeId> {
        let status = self.status();
        let candidates = status
            .members
            .iter()
            .filter(|member| member.voter && member.id != self.id)
            .filter(|member| to.is_none_or(|to| to == member.id))
            .filter(|member| member.heard_ms.is_some_and(|ms| ms < 1000))
            .filter_map(|member| Some((member.matched?, member.id)))
            .filter(|(matched, _)| matched + LEVEL_ENTRIES >= status.last_log);
        candidates.max().map(|(_, id)| id)
    }

    /// Finishes, as the leader, what an earlier one began, and what takes longer than anybody waits.
    pub(super) async fn run_intents(self: Arc<Self>) {
        let mut changes = self.leadership_changes();
        let mut told = BTreeSet::new();
        loop {
            let leads = matches!(*changes.borrow_and_update(), Leadership::Mine { .. });
            if leads {
                self.finish_change_of_voters().await;
                self.go_on_with_all(&mut told).await;
            }
            tokio::select! {
                biased;
                changed = changes.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    // Another leader may have begun some.
                    *self.change.lock().await = true;
                }
                () = sleep(GO_ON_AFTER), if leads => {}
            }
        }
    }

    /// Goes on with each JOIN that is not at its end; `told` are the names of those that the log
    /// speaks of already.
    async fn go_on_with_all(&self, told: &mut BTreeSet<String>) {
        let mut open = self.change.lock().await;
        if !*open {
            return;
        }
        let last = self.log.stats().last_index;
        let Ok(intents) = self.intents().await else {
            return;
        };
        // One may be in the log that is not committed yet.
        *open = !intents.is_empty() || self.machine.progress().borrow().index < last;
        drop(open);
        told.retain(|name| intents.iter().any(|request| request.name == *name));
        for request in &intents {
            let name = &request.name;
            match timeout(CHANGE_TIMEOUT, self.go_on(request)).await {
                // Where this node leads no more, the next leader goes on.
                Ok(Ok(true) | Err(Undone::NotLeader)) => {}
                Ok(Ok(false) | Err(Undone::Away(_) | Undone::Adrift)) | Err(_) => {
                    if told.insert(name.clone()) {
                        tracing::info!(member = %name, "its JOIN goes on until it has caught up");
                    }
                }
                Ok(Err(Undone::Refused(reply))) => {
                    let reason = match &reply {
                        Reply::Error(text) => text,
                        _ => "refused",
                    };
                    tracing::warn!(member = %name, %reason, "an interrupted JOIN was given up");
                }
            }
        }
    }

    /// Ends a change of the voters that an earlier leader left half done: until then majorities of
    /// both the old and the new voters are needed for everything.
    async fn finish_change_of_voters(&self) {
        if self.configurations() <= 1 {
            return;
        }
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        let finish = async {
            let _one = self.change.lock().await;
            self.settled().await?;
            if self.configurations() <= 1 {
                return Ok(());
            }
            // To the voters that were meant; who is none of them any more is no member either.
            let nobody_else = ChangeMembers::AddVoterIds(BTreeSet::new());
            self.change_until_uniform(nobody_else, false).await?;
            tracing::info!("an interrupted change of the voters is finished");
            Ok::<(), Undone>(())
        };
        match timeout_at(deadline, finish).await {
            // Where this node leads no more, the next leader goes on.
            Ok(Ok(()) | Err(Undone::NotLeader | Undone::Adrift)) => {}
            Ok(Err(Undone::Refused(reason) | Undone::Away(reason))) => {
                tracing::warn!(?reason, "an interrupted change of the voters is still open");
            }
            Err(_) => tracing::warn!("an interrupted change of the voters is still open"),
        }
    }

    /// The JOINs that were begun and are not at their end; on the leader.
    async fn intents(&self) -> Result<Vec<JoinRequest>, Undone> {
        let index = self.settled().await?;
        let mut progress = self.machine.progress();
        let applied = progress.wait_for(|progress| progress.index >= index);
        applied.await.map_err(|_| Undone::NotLeader)?;
        self.applied_intents().await
    }

    /// Whether a JOIN of this name is known here that is not at its end.
    async fn is_awaited(&self, name: &str) -> bool {
        let intents = self.applied_intents().await.unwrap_or_default();
        intents.iter().any(|request| request.name == name)
    }

    async fn applied_intents(&self) -> Result<Vec<JoinRequest>, Undone> {
        let store = self.machine.store().clone();
        let found = env::blocking(&*self.env.workers, move || {
            // Times matter to keys alone.
            let reading = Reading::new(store.read()?, 0, 0);
            reading.view()?.systems(JOIN_INTENTS)
        });
        // A node whose engine fails does not lead for long.
        let found = found.await.ok_or(Undone::NotLeader)?.map_err(|error| {
            tracing::error!(%error, "the cluster's bookkeeping could not be read");
            Undone::NotLeader
        })?;
        let requests = found.into_iter().map(|(name, intended)| {
            let intended = String::from_utf8_lossy(&intended).into_owned();
            let name = name.strip_prefix(JOIN_INTENTS).unwrap_or(&name).to_owned();
            match intended.strip_suffix(NONVOTER) {
                Some(addr) => JoinRequest {
                    name,
                    raft_addr: addr.to_owned(),
                    voter: false,
                },
                None => JoinRequest {
                    name,
                    raft_addr: intended,
                    voter: true,
                },
            }
        });
        Ok(requests.collect())
    }

    /// Where that finds no majority, whoever leads next is to do it.
    async fn forget_intent(&self, name: &str) -> Result<(), Undone> {
        let mut group = GroupBuilder::internal();
        group.command(&[META_DELETE, format!("{JOIN_INTENTS}{name}").as_bytes()]);
        self.bookkeep(group).await.map_err(|_| Undone::NotLeader)
    }

    async fn bookkeep(&self, group: GroupBuilder) -> Result<(), Undone> {
        self.propose(group.finish())
            .await
            .map_err(Undone::Refused)?;
        Ok(())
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

/// Whether an address is one of this machine's, or cannot be found.
fn is_here(addr: &str) -> bool {
    let found: Vec<SocketAddr> =
        { addr.to_socket_addrs() }.map_or_else(|_| Vec::new(), Iterator::collect);
    // Only a machine's own addresses can be bound.
    found.is_empty() || { found.iter() }.any(|addr| UdpSocket::bind((addr.ip(), 0)).is_ok())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::raft::{StoredMembership, log_id};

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

    #[test]
    fn a_member_is_level_with_nearly_all_of_the_log_and_what_made_it_a_member() {
        let level = |last: u64, matched: Option<u64>| {
            let members = BTreeMap::from([(1, Member::default()), (2, Member::default())]);
            let membership = StoredMembership::new(Some(log_id(1, 7)), members.into());
            let mut metrics = RaftMetrics::<TypeConfig>::new_initial(1);
            metrics.membership_config = Arc::new(membership);
            metrics.last_log_index = Some(last);
            let matched = matched.map(|index| log_id(1, index));
            metrics.replication = Some(BTreeMap::from([(2, matched)]));
            is_level(&metrics, 2, 7).ok()
        };
        assert_eq!(level(8, None), Some(false));
        assert_eq!(level(8, Some(6)), Some(false));
        assert_eq!(level(8, Some(7)), Some(true));
        assert_eq!(level(7 + LEVEL_ENTRIES, Some(7)), Some(true));
        assert_eq!(level(8 + LEVEL_ENTRIES, Some(7)), Some(false));
    }
}
