//! Turns a client's requests into a command batch, and proposes it.

use std::sync::Arc;

use derive_new::new;
use kvd_core::command::{self, Flags};
use kvd_core::keyspace::Db;
use kvd_core::level::{DATA_TYPES_LEVEL, DOCUMENTS_LEVEL};
use kvd_core::resp::Reply;

use super::blocked::BlockedClients;
use super::host::{Condition, Host, internal};
use super::large_writes::{LARGE_BYTES, LargeWrites};
use super::logins::Logins;
use super::proposed::{BatchError, Extent, Proposed};
use super::request::Request;
use super::session::{Session, Watched};
use crate::raft::apply::scripts::rehearsal::has_scripts;
use crate::raft::entry::{Group, GroupBuilder, Rule};

/// Whether apply may execute only the first requests of a batch; see `apply::entries::deferral`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Division {
    /// See [`Group::is_heavy`].
    Allowed {
        is_heavy: bool,
    },
    Forbidden,
}

#[derive(new)]
pub(crate) struct Writer {
    host: Arc<dyn Host>,
    logins: Arc<Logins>,
    blocked: Arc<BlockedClients>,
    #[new(value = "LargeWrites::new()")]
    large: LargeWrites,
}

impl Writer {
    /// Returns one reply per request.
    pub(super) async fn propose<'r>(
        &self,
        session: &mut Session,
        requests: impl Iterator<Item = &'r Request> + Clone,
        watched: &Watched,
    ) -> Result<Vec<Reply>, BatchError> {
        let proposed = self.propose_as(session, Division::Forbidden, requests, watched);
        proposed.await.map(|(_, replies)| replies)
    }

    /// Returns the replies of the requests that were executed.
    pub(super) async fn propose_as<'r>(
        &self,
        session: &mut Session,
        division: Division,
        requests: impl Iterator<Item = &'r Request> + Clone,
        watched: &Watched,
    ) -> Result<(Extent, Vec<Reply>), BatchError> {
        // The first request was allowed by the oldest version of the user.
        let grant = requests.clone().next().and_then(|first| first.grant);
        match self
            .propose_once(session, division, requests.clone(), watched, grant)
            .await
        {
            Err(BatchError::UserChanged) => {
                let retried =
                    self.retry_with_current_user(session, division, requests.collect(), watched);
                Box::pin(retried).await
            }
            result => result,
        }
    }

    /// The confirmed users include every change that was acknowledged before the requests arrived, so
    /// the leader need not check again.
    async fn retry_with_current_user(
        &self,
        session: &mut Session,
        division: Division,
        requests: Vec<&Request>,
        watched: &Watched,
    ) -> Result<(Extent, Vec<Reply>), BatchError> {
        self.host.ensure(Condition::UsersConfirmed).await?;
        session.refresh_login();
        let (mut allowed, mut denials) = (Vec::new(), Vec::new());
        for request in requests {
            let denial = self.logins.recheck(session, request).err();
            allowed.extend(denial.is_none().then_some(request));
            denials.push(denial);
        }
        let replies = match allowed.is_empty() {
            true => (Extent::Whole, Vec::new()),
            false => {
                let allowed = allowed.into_iter();
                self.propose_once(session, division, allowed, watched, None)
                    .await?
            }
        };
        Ok(interleave(denials, replies))
    }

    async fn propose_once<'r>(
        &self,
        session: &mut Session,
        division: Division,
        requests: impl Iterator<Item = &'r Request> + Clone,
        watched: &Watched,
        grant: Option<u64>,
    ) -> Result<(Extent, Vec<Reply>), BatchError> {
        let bytes: usize = requests.clone().map(Request::bytes).sum();
        let mut room = None;
        if bytes >= LARGE_BYTES {
            let has_leader = || self.host.status().leader.is_some();
            room = Box::pin(self.large.room_for(bytes, has_leader)).await;
        }
        let (mut group, selects) = encode(requests.clone(), watched);
        group.grant = grant;
        group.author = session.tracker.author();
        group.caller = session.script_caller(requests.clone());
        group.is_heavy = std::mem::take(&mut session.has_spooled_write)
            || division == Division::Allowed { is_heavy: true };
        // A tracking client's scripts add a reply, which only its place distinguishes from a command's.
        if division != Division::Forbidden
            && group.len() > 1
            && self.host.feature_level() >= DOCUMENTS_LEVEL
            && (group.author.is_none() || !has_scripts([&group]))
        {
            group.set_divisible();
        }
        let commands = group.len();
        let proposed = self.host.propose(group).await;
        if room.take().is_some() {
            self.large
                .record(matches!(proposed, Proposed::Executed { .. }));
        }
        session.record_write(proposed.index());
        let (extent, mut replies) = match proposed {
            Proposed::Executed {
                extent,
                replies,
                script_reads,
                ..
            } => {
                session.tracker.note_script_reads(&script_reads);
                (extent, replies)
            }
            Proposed::Skipped { reason, .. } | Proposed::Failed(reason) => return Err(reason),
        };
        if !selects.is_empty() {
            let mut is_select =
                (0..commands).map(|position| selects.binary_search(&position).is_ok());
            replies.retain(|_| is_select.next() == Some(false));
        }
        // As in Redis, the clients that a write unblocks come before the writer's next command.
        if self.blocked.awaited().any() && self.signal_written(requests) {
            Box::pin(self.blocked.yield_to_waiters()).await;
        }
        Ok((extent, replies))
    }

    /// Returns whether a client waits for a key that these requests have written. A follower may
    /// not have applied them yet, so this cannot rely on the signals of the apply worker.
    fn signal_written<'r>(&self, requests: impl Iterator<Item = &'r Request>) -> bool {
        let mut awaited = false;
        for request in requests.filter(|request| request.spec.is_write()) {
            let args = request.args.slices();
            let (spec, args) = command::unwrapped(request.spec, &args);
            awaited |= self
                .blocked
                .awaited()
                .signal(spec.keys_of(args).map(|key| (request.db, key)));
        }
        awaited
    }

    /// A pipeline is not atomic, so a full disk must refuse only its commands that may grow the
    /// data. Proposes the others again.
    pub(super) async fn retry_without_growth(
        &self,
        session: &mut Session,
        division: Division,
        requests: &[Request],
        refusal: &Reply,
    ) -> (Extent, Vec<Reply>) {
        fn is_allowed(request: &&Request) -> bool {
            !request.spec.has(Flags::DENYOOM)
        }
        let allowed = requests.iter().filter(is_allowed);
        let retried = match allowed.clone().count() {
            0 => (Extent::Whole, Vec::new()),
            count => {
                let proposed = self
                    .propose_as(session, division, allowed, &Watched::new())
                    .await;
                proposed.unwrap_or_else(|error| (Extent::Whole, vec![error.into_reply(); count]))
            }
        };
        let refused = |request| (!is_allowed(&request)).then(|| refusal.clone());
        interleave(requests.iter().map(refused), retried)
    }
}

/// Fills the gaps between the `known` replies with those of the commands that were `executed`.
/// Ends before the first command that was deferred.
fn interleave(
    known: impl IntoIterator<Item = Option<Reply>>,
    (extent, executed): (Extent, Vec<Reply>),
) -> (Extent, Vec<Reply>) {
    let mut executed = executed.into_iter();
    let missing = || matches!(extent, Extent::Whole).then(internal);
    let reply = |known: Option<Reply>| known.or_else(|| executed.next()).or_else(missing);
    let replies = known.into_iter().map_while(reply).collect();
    (extent, replies)
}

/// Builds a command batch. Also returns the positions of the SELECT commands that it inserted.
pub(super) fn encode<'r>(
    requests: impl Iterator<Item = &'r Request> + Clone,
    watched: &Watched,
) -> (Group, Vec<usize>) {
    let mut builder = GroupBuilder::new(Rule::Each);
    builder.reserve(requests.clone().map(Request::bytes).sum());
    for ((_, key), token) in watched {
        builder.require(key, *token);
    }
    let (first_db, level) = requests
        .clone()
        .next()
        .map_or((Db::FIRST, 0), |first| (first.db, first.level));
    // A leading SELECT keeps the null array of a lone command, such as BLPOP, from looking like an
    // abort. It also subjects the tokens of other databases to the check of the feature level.
    let leads_with_select = watched
        .keys()
        .any(|(db, _)| level >= DATA_TYPES_LEVEL || *db != Db::FIRST);
    let (mut selected, mut selects) = ((!leads_with_select).then_some(first_db), Vec::new());
    for request in requests {
        if selected.replace(request.db) != Some(request.db) {
            selects.push(builder.len());
            builder.command(&["SELECT", &request.db.to_string()]);
        }
        builder.command(&request.args.slices());
    }
    let mut group = builder.finish();
    group.db = first_db;
    (group, selects)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retry_that_is_cut_short_answers_only_the_commands_before_the_cut() {
        let known = || Some(Reply::Ok);
        let executed = (Extent::Part, vec![Reply::pong()]);
        let (_, replies) = interleave([known(), None, known(), None, known()], executed);
        assert_eq!(replies, [Reply::Ok, Reply::pong(), Reply::Ok]);
    }
}
