//! Turns a client's requests into a command batch, and proposes it.

use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use derive_new::new;
use kvd_core::keyspace::Db;
use kvd_core::level::{DATA_TYPES_LEVEL, DOCUMENTS_LEVEL};
use kvd_core::resp::Reply;

use super::blocked::{BlockedClients, Pusher, Yields};
use super::departed::{DepartedClients, Remainder, Submission, Turn};
use super::host::Host;
use super::proposed::{BatchError, Extent, Proposed};
use super::request::Request;
use super::session::{Arrival, Session, Watched};
use crate::admission::WorkClass;
use crate::metrics::command_times::CommandTimes;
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

impl Division {
    /// The mark of the command at `position`, also in a batch that has `steps` only by its division.
    pub(super) fn mark(self, steps: Option<&StepMarks>, position: usize) -> StepMark {
        match steps {
            Some(steps) => steps.at(position),
            None if position == 0 || self != Division::Forbidden => StepMark::Begins,
            None => StepMark::Continues,
        }
    }
}

/// How a connection proposes some of its steps.
pub(super) struct ProposalForm {
    pub(super) division: Division,
    pub(super) remainder: Remainder,
    /// See [`Group::is_heavy`].
    pub(super) is_heavy: bool,
    /// How long the requests have waited for their memory.
    pub(super) waited: Duration,
}

/// The steps of one connection.
struct OwnSteps<'s> {
    division: Division,
    marks: Option<StepMarks>,
    arrival: &'s Arrival,
}

impl Pusher for OwnSteps<'_> {
    fn step_at(&self, position: usize) -> Option<u64> {
        let mark = self.division.mark(self.marks.as_ref(), position);
        (position == 0 || mark != StepMark::Continues).then_some(self.arrival.ticket())
    }

    fn yields(&self) -> &Mutex<Yields> {
        &self.arrival.yields
    }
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
    /// Proposes requests as one step, and returns a reply and a time for each.
    pub(super) async fn propose_whole(
        &self,
        session: &mut Session,
        requests: &[Request],
        watched: &Watched,
    ) -> Result<(Vec<Reply>, CommandTimes), BatchError> {
        let logged = one_step(requests);
        let form = ProposalForm {
            division: Division::Forbidden,
            remainder: Remainder::Writes,
            is_heavy: false,
            waited: Duration::ZERO,
        };
        let proposed = self.propose(session, &logged, watched, form);
        proposed.await.map(|(_, replies, times)| (replies, times))
    }

    /// Returns the replies and the times of the requests that were executed.
    pub(super) async fn propose(
        &self,
        session: &mut Session,
        logged: &[LoggedRequest<'_>],
        watched: &Watched,
        form: ProposalForm,
    ) -> Result<(Extent, Vec<Reply>, CommandTimes), BatchError> {
        let division = form.division;
        if session.entry.cancellation.is_cancelled() {
            return Err(BatchError::Overloaded);
        }
        let (mut group, selects) = encode(logged, watched, division);
        // The first request was allowed by the oldest version of the user.
        group.grant = logged[0].request.grant;
        group.author = session.tracker.author();
        group.caller = session.script_caller(requests(logged));
        group.is_heavy = form.is_heavy;
        group.is_attempt = logged[0].mark == StepMark::BeginsAttempt;
        let mut ticket = session
            .entry
            .ticket(WorkClass::of_bytes(group.bytes()), group.bytes());
        ticket.arrived -= form.waited;
        group.ticket = Some(ticket);
        // A tracking client's scripts add a reply, which only its place distinguishes from a command's.
        // A batch with marks avoids that reply; see `submit`.
        if division != Division::Forbidden
            && group.len() > 1
            && self.host.feature_level() >= DOCUMENTS_LEVEL
            && (group.steps.is_some() || !adds_reply(&group))
        {
            group.set_divisible();
        }
        let commands = group.len();
        let proposed = self.submit(session, group, division, form.remainder).await;
        session.record_write(proposed.index());
        let (extent, mut replies, mut times) = match proposed {
            Proposed::Executed {
                extent,
                replies,
                times,
                script_reads,
                ..
            } => {
                session.tracker.note_script_reads(&script_reads);
                (extent, replies, times)
            }
            Proposed::Skipped { reason, .. } | Proposed::Failed(reason) => return Err(reason),
        };
        if !selects.is_empty() {
            let mut is_select =
                (0..commands).map(|position| selects.binary_search(&position).is_ok());
            replies.retain(|_| is_select.next() == Some(false));
            times.remove(|position| selects.binary_search(&position).is_ok());
        }
        Ok((extent, replies, times))
    }

    /// Proposes a blocking command that runs alone.
    pub(super) async fn submit_pop(&self, session: &Session, group: Group) -> Proposed {
        let remainder = Remainder::Writes;
        match self
            .admit(session, group, Division::Forbidden, remainder)
            .await
        {
            ControlFlow::Continue(group) => self.host.propose(group).await,
            ControlFlow::Break(proposed) => proposed,
        }
    }

    async fn submit(
        &self,
        session: &Session,
        mut group: Group,
        division: Division,
        remainder: Remainder,
    ) -> Proposed {
        // Boxed, because it would enlarge the future of every write.
        if self.departed.any() || group.is_attempt {
            group = match Box::pin(self.admit(session, group, division, remainder)).await {
                ControlFlow::Continue(group) => group,
                ControlFlow::Break(proposed) => return proposed,
            };
        }
        if let Some(steps) = &group.steps
            && adds_reply(&group)
        {
            // The client has closed, so it will cache nothing that its scripts read.
            let mut marks = steps.first(group.len());
            marks.details.senders.push(group.as_sender(0));
            group.steps = Some(marks.finish());
            group.author = None;
        }
        let steps = OwnSteps {
            division,
            marks: group.steps.clone(),
            arrival: &session.arrival,
        };
        self.blocked.propose(group, &steps).await
    }

    /// Waits for the earlier writes of closed connections, which may take the batch along. A blocking pop
    /// also needs a majority that has just answered.
    async fn admit(
        &self,
        session: &Session,
        mut group: Group,
        division: Division,
        remainder: Remainder,
    ) -> ControlFlow<Proposed, Group> {
        if self.departed.any() {
            let submission = Submission {
                group,
                division,
                remainder,
                arrival: session.arrival.ticket(),
            };
            match self
                .departed
                .wait_for_turn(&session.entry, submission)
                .await
            {
                Turn::Propose(same) => group = *same,
                Turn::Ended(proposed) => return ControlFlow::Break(proposed),
            }
        }
        if group.is_attempt && !self.host.confirm_majority().await {
            return ControlFlow::Break(Proposed::Failed(outcome::cluster_down().into()));
        }
        ControlFlow::Continue(group)
    }
}

/// Whether the leader adds a reply that lists what the batch's scripts have read.
fn adds_reply(group: &Group) -> bool {
    group.author.is_some() && has_scripts([group])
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
