//! Turns a client's requests into a command batch, and proposes it.

use std::sync::Arc;
use std::time::Duration;

use derive_new::new;
use kvd_core::keyspace::Db;
use kvd_core::level::{DATA_TYPES_LEVEL, DOCUMENTS_LEVEL};
use kvd_core::resp::Reply;

use super::blocked::BlockedClients;
use super::clients::ClientEntry;
use super::departed::{DepartedClients, Turn};
use super::host::Host;
use super::proposed::{BatchError, Extent, Proposed};
use super::request::Request;
use super::session::{Session, Watched};
use crate::admission::WorkClass;
use crate::outcome;
use crate::raft::apply::scripts::rehearsal::has_scripts;
use crate::raft::entry::{Group, GroupBuilder, Rule};
use crate::raft::steps::{StepMark, StepMarks};

/// Where apply may cut a batch; see `apply::entries::deferral`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Division {
    Forbidden,
    BetweenCommands,
    /// The batch marks its steps, which needs feature level 12.
    BetweenSteps,
}

/// A request with its place in a command batch.
pub(super) struct LoggedRequest<'r> {
    pub(super) request: &'r Request,
    pub(super) mark: StepMark,
    /// The watched keys belong to its step.
    pub(super) is_watched: bool,
}

#[derive(new)]
pub(crate) struct Writer {
    host: Arc<dyn Host>,
    blocked: Arc<BlockedClients>,
    departed: Arc<DepartedClients>,
}

impl Writer {
    /// Proposes requests as one step, and returns a reply for each.
    pub(super) async fn propose_whole(
        &self,
        session: &mut Session,
        requests: &[Request],
        watched: &Watched,
    ) -> Result<Vec<Reply>, BatchError> {
        let logged = one_step(requests);
        let proposed = self.propose(
            session,
            &logged,
            watched,
            Division::Forbidden,
            false,
            Duration::ZERO,
        );
        proposed.await.map(|(_, replies)| replies)
    }

    /// Returns the replies of the requests that were executed. For `is_heavy`, see [`Group::is_heavy`].
    /// They have already `waited` for their memory.
    pub(super) async fn propose(
        &self,
        session: &mut Session,
        logged: &[LoggedRequest<'_>],
        watched: &Watched,
        division: Division,
        is_heavy: bool,
        waited: Duration,
    ) -> Result<(Extent, Vec<Reply>), BatchError> {
        if session.entry.cancellation.is_cancelled() {
            return Err(BatchError::Overloaded);
        }
        let (mut group, selects) = encode(logged, watched, division);
        // The first request was allowed by the oldest version of the user.
        group.grant = logged[0].request.grant;
        group.author = session.tracker.author();
        group.caller = session.script_caller(requests(logged));
        group.is_heavy = is_heavy;
        group.is_attempt = logged[0].mark == StepMark::BeginsAttempt;
        let mut ticket = session
            .entry
            .ticket(WorkClass::of_bytes(group.bytes()), group.bytes());
        ticket.arrived -= waited;
        group.ticket = Some(ticket);
        // A tracking client's scripts add a reply, which only its place distinguishes from a command's.
        if division != Division::Forbidden
            && group.len() > 1
            && self.host.feature_level() >= DOCUMENTS_LEVEL
            && (group.author.is_none() || !has_scripts([&group]))
        {
            group.set_divisible();
        }
        let commands = group.len();
        let writes = requests(logged).filter(|request| request.spec.is_write());
        let proposed = self.submit(&session.entry, group, writes.count()).await;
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
        if self.blocked.awaited().any() {
            let requests: Vec<&Request> = requests(logged).collect();
            Box::pin(
                self.blocked
                    .yield_after_write(&requests, session.last_write()),
            )
            .await;
        }
        Ok((extent, replies))
    }

    /// Proposes a batch with this many `writes`, after the earlier writes of closed connections. A
    /// blocking pop also needs a majority that has just answered.
    pub(super) async fn submit(
        &self,
        client: &Arc<ClientEntry>,
        mut group: Group,
        writes: usize,
    ) -> Proposed {
        if self.departed.any() {
            match Box::pin(self.departed.wait_for_turn(client, group, writes)).await {
                Turn::Propose(same) => group = *same,
                Turn::Ended(proposed) => return proposed,
            }
        }
        if group.is_attempt && !Box::pin(self.host.confirm_majority()).await {
            return Proposed::Failed(outcome::cluster_down().into());
        }
        self.host.propose(group).await
    }
}

fn requests<'r>(logged: &[LoggedRequest<'r>]) -> impl Iterator<Item = &'r Request> {
    logged.iter().map(|logged| logged.request)
}

/// Requests for a batch that is not divided.
pub(super) fn one_step(requests: &[Request]) -> Vec<LoggedRequest<'_>> {
    let mark = StepMark::Continues;
    requests
        .iter()
        .map(|request| LoggedRequest {
            request,
            mark,
            is_watched: true,
        })
        .collect()
}

/// Builds a command batch. Also returns the positions of the SELECT commands that it inserted.
pub(super) fn encode(
    logged: &[LoggedRequest<'_>],
    watched: &Watched,
    division: Division,
) -> (Group, Vec<usize>) {
    let mut builder = GroupBuilder::new(Rule::Each);
    builder.reserve(requests(logged).map(Request::bytes).sum());
    for ((_, key), token) in watched {
        builder.require(key, *token);
    }
    let (first_db, level) = requests(logged)
        .next()
        .map_or((Db::FIRST, 0), |first| (first.db, first.level));
    // A leading SELECT keeps the null array of a lone command, such as BLPOP, from looking like an
    // abort. It also subjects the tokens of other databases to the check of the feature level.
    let leads_with_select = watched
        .keys()
        .any(|(db, _)| level >= DATA_TYPES_LEVEL || *db != Db::FIRST);
    let mut selected = (!leads_with_select).then_some(first_db);
    let mut selects = Vec::new();
    let mut marks = (division == Division::BetweenSteps).then(Vec::new);
    let mut watched_at = None;
    let mut follows_watched = false;
    for LoggedRequest {
        request,
        mark,
        is_watched,
    } in logged
    {
        if *is_watched {
            watched_at.get_or_insert(builder.len());
        } else if follows_watched && !selects.is_empty() {
            // An abort skips a SELECT too.
            selected = None;
        }
        follows_watched = *is_watched;
        if selected.replace(request.db) != Some(request.db) {
            selects.push(builder.len());
            builder.command(&["SELECT", &request.db.to_string()]);
        }
        builder.command(&request.args.slices());
        if let Some(marks) = &mut marks {
            // A SELECT is in the step of the request that needs it.
            marks.push(*mark);
            marks.resize(builder.len(), StepMark::Continues);
        }
    }
    let mut group = builder.finish();
    group.db = first_db;
    group.steps = marks.map(|marks| StepMarks::new(&marks, watched_at));
    (group, selects)
}
